//! Settings with which the leader chooses the number of a service's tasks.

use std::fmt;
use std::time::Duration;

use super::service::{ServiceMode, ServiceSpec};
use crate::parse::format_duration;

/// The value of `--autoscale`. The current number of tasks is in [`ServiceSpec::mode`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Autoscale {
    pub min: u32,
    pub max: u32,
    /// Target for the average processor use, in percent of a task's limit, else of its reservation, else of one CPU.
    pub cpu: Option<u32>,
    /// Target for the requests per second and task.
    pub requests: Option<u32>,
    /// Target for the requests in flight per task.
    pub active: Option<u32>,
    /// The entry whose time has come last replaces `min`.
    pub at: Vec<ScheduledMin>,
    /// IANA time zone of `at`; empty = UTC.
    pub time_zone: String,
    /// Time without requests after which the service has no tasks.
    pub idle: Option<Duration>,
}

/// A minimum number of tasks that applies from certain times on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ScheduledMin {
    /// Cron expression; see [`crate::parse::cron`].
    pub cron: String,
    pub min: u32,
}

impl Autoscale {
    /// Returns whether the number of tasks follows a measured value.
    pub fn has_target(&self) -> bool {
        self.cpu.or(self.requests).or(self.active).is_some()
    }

    /// Returns `max` for users who leave it out: the most that the other settings can ask for. Targets have no such
    /// limit.
    pub fn default_max(&self) -> Option<u32> {
        (!self.has_target()).then(|| self.at.iter().map(|entry| entry.min).fold(self.min.max(1), u32::max))
    }

    /// Returns the nearest number from `min` to `max`.
    pub fn within(&self, tasks: u64) -> u64 {
        tasks.max(self.min.into()).min(self.max.into())
    }
}

/// Prints the syntax of `--autoscale`.
impl fmt::Display for Autoscale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min, max, cpu, requests, active, at, time_zone, idle } = self;
        write!(f, "min={min},max={max}")?;
        for (key, target) in [("cpu", cpu), ("requests", requests), ("active", active)] {
            target.iter().try_for_each(|target| write!(f, ",{key}={target}"))?;
        }
        for ScheduledMin { cron, min } in at {
            let quote = if cron.contains(',') { "\"" } else { "" };
            write!(f, ",{quote}at={cron}:{min}{quote}")?;
        }
        if !time_zone.is_empty() {
            write!(f, ",time-zone={time_zone}")?;
        }
        idle.iter().try_for_each(|idle| write!(f, ",idle={}", format_duration(*idle)))
    }
}

impl ServiceSpec {
    /// Returns the settings and the current number of tasks of a service that scales automatically.
    pub fn autoscaled(&self) -> Option<(&Autoscale, u64)> {
        match self.mode {
            ServiceMode::Replicated { replicas } => Some((self.autoscale.as_ref()?, replicas)),
            _ => None,
        }
    }

    /// Returns whether the service has no tasks while nobody sends requests.
    pub fn can_sleep(&self) -> bool {
        self.autoscaled().is_some_and(|(autoscale, _)| autoscale.idle.is_some())
    }

    /// Returns whether the service wants no task until the next request.
    pub fn is_asleep(&self) -> bool {
        self.can_sleep() && self.mode == ServiceMode::Replicated { replicas: 0 }
    }

    /// Returns the mode that this spec gets if it replaces `current`; `None` = the service is new. With autoscaling,
    /// `replicas` only sets the first number of tasks.
    pub fn mode_after(&self, current: Option<&Self>) -> ServiceMode {
        match (self.autoscaled(), current.map_or(self.mode, |current| current.mode)) {
            (Some((autoscale, _)), ServiceMode::Replicated { replicas }) => {
                // Only a task shows whether the service works, and which port its image has.
                let least = u64::from(!current.is_some_and(Self::can_sleep));
                ServiceMode::Replicated { replicas: autoscale.within(replicas.max(least)) }
            }
            _ => self.mode,
        }
    }

    /// Returns why users cannot set the number of tasks, if they cannot.
    pub fn objection_to_scaling(&self) -> Option<String> {
        let (Autoscale { min, max, .. }, _) = self.autoscaled()?;
        Some(format!(
            "service \"{}\" scales automatically from {min} to {max} tasks; change the range with --autoscale, or set \
             a fixed number with --autoscale none --replicas N",
            self.name
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_autoscale;

    fn spec(replicas: u64, autoscale: &str) -> ServiceSpec {
        let autoscale = parse_autoscale(autoscale).unwrap();
        ServiceSpec { mode: ServiceMode::Replicated { replicas }, autoscale, ..ServiceSpec::default() }
    }

    #[test]
    fn a_new_spec_keeps_the_current_number_within_its_range() {
        let range = "min=2,max=10,cpu=70";
        for (current, new, expected) in [
            (None, spec(1, range), 2),
            (None, spec(4, range), 4),
            (None, spec(0, "min=0,idle=1m"), 1),
            (Some(spec(0, "min=0,idle=1m")), spec(1, "min=0,idle=2m"), 0),
            (Some(spec(7, range)), spec(3, range), 7),
            (Some(spec(7, "none")), spec(1, range), 7),
            (Some(spec(7, range)), spec(3, "max=5,cpu=70"), 5),
            (Some(spec(0, "min=0,idle=1m")), spec(3, range), 2),
            (Some(spec(7, range)), spec(3, "none"), 3),
        ] {
            assert_eq!(new.mode_after(current.as_ref()), ServiceMode::Replicated { replicas: expected });
        }
    }

    #[test]
    fn only_a_service_with_idle_sleeps() {
        assert!(spec(0, "min=0,idle=1m").is_asleep());
        assert!(!spec(1, "min=0,idle=1m").is_asleep() && !spec(0, "none").is_asleep());
    }
}
