//! How far a manager is behind the leader.

/// Maximum time since the last reply of a reachable manager, in milliseconds.
pub const SILENT_MS_MAX: u64 = 3_000;
/// Maximum time for which a healthy manager may lack log entries, in milliseconds.
pub const BEHIND_MS_MAX: u64 = 3_000;

/// The state of a manager, as the leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Number of log entries that the manager does not have yet.
    pub lacks: u64,
    /// Time since the last reply, in milliseconds. `None`: the manager has never replied.
    pub silent_ms: Option<u64>,
    /// Time since the manager last had all entries, in milliseconds.
    pub behind_ms: u64,
}

impl Standing {
    pub fn is_heard(&self) -> bool {
        self.silent_ms.is_some_and(|ms| ms <= SILENT_MS_MAX)
    }

    pub fn lags(&self) -> bool {
        self.behind_ms > BEHIND_MS_MAX
    }
}
