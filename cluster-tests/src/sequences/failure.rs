//! A script that has failed, and its report.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{Played, Script};
use crate::invariants::Violation;

/// Time after which a failed script is not shortened any further.
const SHRINK_FOR: Duration = Duration::from_secs(600);

pub struct Failure {
    pub script: Script,
    pub played: Played,
    pub violation: Violation,
}

impl Failure {
    /// Returns the failure of a script, without the steps that it has not reached.
    pub fn of(script: &Script, played: &Played) -> Option<Self> {
        let (violation, mut script) = (played.violation.clone()?, script.clone());
        script.steps.truncate(played.steps);
        Some(Self { script, played: played.clone(), violation })
    }

    /// Returns the simplest script that still fails in the same way.
    #[must_use]
    pub fn shrink(mut self, play: &dyn Fn(&Script) -> Result<Played>) -> Self {
        let began = Instant::now();
        self.script = self.script.clone().shrink(|simpler| {
            let Some(Ok(again)) = (began.elapsed() < SHRINK_FOR).then(|| play(simpler)) else { return false };
            match again.violation.clone() {
                Some(same) if same.invariant == self.violation.invariant => {
                    (self.violation, self.played) = (same, again);
                    true
                }
                _ => false,
            }
        });
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n\nscript: {}\n{}", self.played.story.join("\n"), self.script, self.violation)
    }
}
