//! Gives containers their OOM scores, also on a host that refuses negative ones.

use std::sync::LazyLock;
use std::{fs, io};

use rswarm_metrics::Room;
use rswarm_runtime::Runtime;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::pressure::{HIGH_PRIORITY_SCORE, LOW_PRIORITY_SCORE, Priority, oom_score};

use crate::upgrade::FORMER_SCORES;

const OWN_SCORE: &str = "/proc/self/oom_score_adj";

/// Only an attempt can tell, because the kernel does not show a process's lower limit.
static ALLOWS_NEGATIVE: LazyLock<bool> = LazyLock::new(|| {
    let attempt = |own| fs::write(OWN_SCORE, HIGH_PRIORITY_SCORE.to_string()).and_then(|()| fs::write(OWN_SCORE, own));
    fs::read(OWN_SCORE).and_then(attempt).is_ok()
});
/// The kernel measures a process's share against memory and swap together.
static HOST_BYTES: LazyLock<u64> = LazyLock::new(|| Room::of_memory_and_swap().total);

/// The scores of the containers that run together.
pub struct Scores {
    /// The amount that lifts the lowest score to 0, if the host needs that.
    shift: i32,
}

impl Scores {
    pub fn among<'a>(tasks: impl IntoIterator<Item = &'a AssignedTask>) -> Self {
        let scores = tasks.into_iter().filter(|task| chosen(task).is_none()).map(|task| unshifted(task, task.priority));
        Self { shift: if *ALLOWS_NEGATIVE { 0 } else { -scores.fold(0, i32::min) } }
    }

    pub fn of(&self, task: &AssignedTask) -> i32 {
        chosen(task).unwrap_or_else(|| (unshifted(task, task.priority) + self.shift).min(LOW_PRIORITY_SCORE))
    }

    /// Corrects a running container, and updates the score that this daemon has `given` to it. A process that has chosen
    /// its own score keeps it. Blocks the thread.
    pub fn correct(&self, runtime: &Runtime, task: &AssignedTask, given: &mut Option<i32>) -> io::Result<()> {
        let score = self.of(task);
        let last = given.replace(score);
        if chosen(task).is_some() || last == Some(score) {
            return Ok(());
        }
        let is_ours = |present: i32| {
            let may_be_shifted = last.is_none() && !*ALLOWS_NEGATIVE && (0..=-HIGH_PRIORITY_SCORE).contains(&present);
            let of_priorities = [HIGH_PRIORITY_SCORE, unshifted(task, Priority::Normal)];
            may_be_shifted
                || last == Some(present)
                || FORMER_SCORES.contains(&present)
                || of_priorities.contains(&present)
        };
        runtime.set_oom_score(&task.id.to_string(), score, &is_ours)
    }
}

/// Returns the user's `oom_score_adj`.
fn chosen(task: &AssignedTask) -> Option<i32> {
    Some(task.spec.task.container.oom_score_adj).filter(|score| *score != 0)
}

fn unshifted(task: &AssignedTask, priority: Priority) -> i32 {
    oom_score(priority, task.spec.task.resources.reserve_memory.0, *HOST_BYTES)
}
