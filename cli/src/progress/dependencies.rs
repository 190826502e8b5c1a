//! Dependencies of the services that a command waits for. Pure.

use std::collections::BTreeSet;

use rswarm_types::TimestampMs;
use rswarm_types::message::lists_unmet;
use rswarm_types::spec::{Dependency, DependencyCondition};

use super::{Tracker, Verdict};

/// Adjusts the verdicts on services that wait for their dependencies, and returns dependencies that must be watched
/// too.
///
/// The first `asked` services belong to the command. The other services only matter while one of these waits for them.
pub fn weigh(names: &[String], trackers: &[Option<Tracker>], asked: usize, verdicts: &mut [Verdict]) -> Vec<String> {
    let (mut needed, mut unknown) = (BTreeSet::new(), BTreeSet::new());
    for at in 0..verdicts.len() {
        let (Verdict::Blocked { why, .. }, Some(tracker)) = (&verdicts[at], &trackers[at]) else { continue };
        let why = why.clone();
        let is_unmet = |one: &&Dependency| lists_unmet(&why, one);
        for dependency in tracker.dependencies().iter().filter(is_unmet) {
            let Some(other) = names.iter().position(|name| *name == dependency.service) else {
                unknown.insert(dependency.service.clone());
                // The managers have not sent the dependency's state yet.
                verdicts[at] = Verdict::Wait(None);
                continue;
            };
            needed.insert(other);
            // The service waits until this dependency completes, which may take any time. While the dependency runs,
            // nothing is wrong.
            let is_running = verdicts[other] == Verdict::Converged
                && trackers[other].as_ref().is_some_and(Tracker::is_running)
                && dependency.condition == DependencyCondition::Completed;
            if is_running {
                verdicts[at] = Verdict::Wait(None);
            }
        }
    }
    for (at, verdict) in verdicts.iter_mut().enumerate().skip(asked) {
        match verdict {
            _ if !needed.contains(&at) => *verdict = Verdict::Converged,
            // Only a failure of the command's own services ends the wait immediately.
            Verdict::Failed(why) => *verdict = Verdict::Struggles { since: TimestampMs(0), why: std::mem::take(why) },
            _ => {}
        }
    }
    unknown.into_iter().collect()
}
