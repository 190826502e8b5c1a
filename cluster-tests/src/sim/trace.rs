//! Trace of a run. It is equal for equal seeds.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Fault or recovery step. The simulation counts them, so that a run without any faults is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    Killed,
    PowerCut,
    StoppedInOrder,
    LinkCut,
    MessageLost,
    ContainerDied,
    WorkFailed,
    LeaderLost,
    SnapshotInstalled,
    /// A node left the cluster and joined again.
    Left,
    /// A node was removed while it was off.
    Removed,
    /// A manager restarted without its Raft folder.
    FolderLost,
    /// A call was denied, because the caller had no permission.
    Denied,
    /// A manager encrypted or decrypted its secrets, because the cluster's unlock key had changed.
    Sealed,
    /// A locked manager was unlocked.
    Unlocked,
    /// A manager recreated the cluster with itself as the only manager.
    Forced,
    /// The cluster was restored from a backup.
    Restored,
    /// A node started an ended container again without managers.
    RestartedAlone,
}

impl Event {
    pub const ALL: [Self; 18] = [
        Self::Killed,
        Self::PowerCut,
        Self::StoppedInOrder,
        Self::LinkCut,
        Self::MessageLost,
        Self::ContainerDied,
        Self::WorkFailed,
        Self::LeaderLost,
        Self::SnapshotInstalled,
        Self::Left,
        Self::Removed,
        Self::FolderLost,
        Self::Denied,
        Self::Sealed,
        Self::Unlocked,
        Self::Forced,
        Self::Restored,
        Self::RestartedAlone,
    ];
}

/// Number of occurrences of each event.
pub type Events = BTreeMap<Event, u64>;

/// Lines of a trace. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Trace {
    began: Instant,
    lines: Arc<Mutex<Vec<String>>>,
    events: Arc<Mutex<Events>>,
    /// The time by which all wall clocks were set forward.
    skipped: Arc<Mutex<Duration>>,
}

impl Default for Trace {
    fn default() -> Self {
        Self { began: Instant::now(), lines: Arc::default(), events: Arc::default(), skipped: Arc::default() }
    }
}

impl Trace {
    fn lock(&self) -> MutexGuard<'_, Vec<String>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a line with the virtual time.
    pub fn note(&self, text: impl Display) {
        let at = self.elapsed().as_millis();
        self.lock().push(format!("{:>3}.{:03} {text}", at / 1_000, at % 1_000));
    }

    /// Counts an event.
    pub fn count(&self, event: Event) {
        *self.events.lock().unwrap_or_else(PoisonError::into_inner).entry(event).or_default() += 1;
    }

    pub fn events(&self) -> Events {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the virtual time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Sets all wall clocks forward. Simulating each heartbeat of a day would take too long.
    pub fn skip(&self, time: Duration) {
        *self.skipped.lock().unwrap_or_else(PoisonError::into_inner) += time;
    }

    pub fn skipped(&self) -> Duration {
        *self.skipped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all lines and clears the trace.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.lock())
    }
}

/// Returns the hash of a whole trace (FNV-1a).
pub fn hash(lines: &[String]) -> u64 {
    let bytes = lines.iter().flat_map(|line| line.bytes().chain(std::iter::once(b'\n')));
    bytes.fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Returns a short hash to identify a message in the trace.
pub fn print_of(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |sum: u32, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}
