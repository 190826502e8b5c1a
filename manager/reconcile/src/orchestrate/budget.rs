//! Limits for the work of the reconcilers. The unit of work is one look at a task, which takes about 2 µs.

use std::time::Duration;

/// Number of nodes that the scheduler checks for one unit of work.
pub(super) const NODES_PER_WORK: usize = 8;
/// Work up to which a check is repeated after every change that may concern it.
pub(super) const CHEAP_WORK: usize = 1_000;
/// Work of one step of the sweep over all services.
pub(super) const SWEEP_WORK: usize = 2_500;
/// Time between two sweeps.
pub const SWEEP_PAUSE: Duration = Duration::from_secs(10);
/// Number of slots from which the check of a whole service would hold up other work on its thread.
pub(super) const HUGE_SLOTS: usize = 10_000;
/// Number of passes in which even the largest service gets all its tasks. Each of them reads the whole service.
pub(super) const PASSES_MAX: usize = 64;

/// The amounts at which a pass begins nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Budget {
    pub work: usize,
    /// Number of decisions. A new task with its addresses and its node counts as one.
    pub changes: usize,
}

impl Budget {
    /// A pass takes about 20 ms, and its plan fills about ten log entries. The next change waits no longer than that.
    pub const LEADER: Self = Self { work: 10_000, changes: 600 };

    pub fn is_limited(self) -> bool {
        self != Self::default()
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self { work: usize::MAX, changes: usize::MAX }
    }
}

/// Returns the pause after which repeating this work takes a tenth of a processor.
pub(super) fn rest(work: usize) -> Duration {
    Duration::from_micros(20 * work as u64)
}

/// Returns the pause after which repeating this work takes a hundredth of a processor.
pub(super) fn sweep_pause(work: usize) -> Duration {
    10 * rest(work)
}
