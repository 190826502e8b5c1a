//! Settings for canaries: tasks of a new version that run beside the old ones before an update replaces any.

use std::fmt;
use std::time::Duration;

use crate::limits::CANARY_MAX_ERRORS_MILLIONTHS;
use crate::parse::format_duration;
use crate::units::Ratio;

/// The value of `--update-canary`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Canary {
    pub tasks: CanaryTasks,
    /// Share of the edge's requests; see [`Canary::percent`].
    pub traffic_percent: Option<u8>,
    /// Time after which the update continues; `None` = it waits for `service promote`.
    pub duration: Option<Duration>,
    /// How far the canaries' share of failed requests may exceed that of the old tasks.
    pub max_errors: Ratio,
    /// Requests with this header and value always go to the canaries. The name is in lower case.
    pub header: Option<(String, String)>,
    /// Like `header`, for a cookie.
    pub cookie: Option<(String, String)>,
}

/// Number of canaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CanaryTasks {
    Count(u32),
    /// One for each replica (blue/green).
    All,
}

impl Default for Canary {
    fn default() -> Self {
        Self {
            tasks: CanaryTasks::Count(1),
            traffic_percent: None,
            duration: None,
            max_errors: Ratio(CANARY_MAX_ERRORS_MILLIONTHS),
            header: None,
            cookie: None,
        }
    }
}

impl Canary {
    /// Returns the number of canaries for a service with this many replicas.
    pub fn count(&self, replicas: u64) -> u64 {
        match self.tasks {
            CanaryTasks::Count(count) if replicas > 0 => count.into(),
            _ => replicas,
        }
    }

    /// Returns the canaries' share of the edge's requests; `None` = each gets as many as any other task. A complete
    /// second set of tasks gets none by default, because it is meant to take over in one step.
    pub fn percent(&self) -> Option<u8> {
        self.traffic_percent.or((self.tasks == CanaryTasks::All).then_some(0))
    }
}

/// Prints the syntax of `--update-canary`.
impl fmt::Display for Canary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tasks, traffic_percent, duration, max_errors, header, cookie } = self;
        match tasks {
            CanaryTasks::Count(count) => write!(f, "tasks={count}")?,
            CanaryTasks::All => f.write_str("tasks=all")?,
        }
        if let Some(percent) = traffic_percent {
            write!(f, ",traffic={percent}%")?;
        }
        if let Some(duration) = duration {
            write!(f, ",for={}", format_duration(*duration))?;
        }
        write!(f, ",max-errors={}", max_errors.in_percent())?;
        for (key, pair) in [("header", header), ("cookie", cookie)] {
            if let Some((name, value)) = pair {
                write!(f, ",{key}={name}:{value}")?;
            }
        }
        Ok(())
    }
}
