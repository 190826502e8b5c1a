//! The shortages of a node, and the order in which the kernel kills containers.

use std::fmt;
use std::time::Duration;

use crate::id::{ServiceId, TaskId};

/// Maximum number of kills in a node's description. Each service has at most one.
pub const KILLS_MAX: usize = 50;
/// Maximum length of a consumer's name, in bytes.
pub const CONSUMER_BYTES_MAX: usize = 300;

/// Something that a node can run out of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    #[default]
    Memory,
    /// Bytes on the disk of the data folder, or on one with a container's folder.
    Disk,
    Inodes,
    Processes,
}

impl Resource {
    pub const ALL: [Self; 4] = [Self::Memory, Self::Disk, Self::Inodes, Self::Processes];
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Memory => "memory",
            Self::Disk => "disk space",
            Self::Inodes => "inodes",
            Self::Processes => "processes",
        })
    }
}

/// The conditions of a node. They contain no measurements, so that they change rarely.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Pressure {
    pub shortages: Vec<Shortage>,
    /// The kills of the last hour.
    pub kills: Vec<MemoryKill>,
    /// How often 2 GiB must be halved to get the available memory, at most 4. It breaks ties in the scheduler.
    pub tightness: u32,
}

impl Pressure {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub fn shortage(&self, resource: Resource) -> Option<&Shortage> {
        self.shortages.iter().find(|shortage| shortage.resource == resource)
    }

    /// Cuts off whatever a node reports beyond the limits.
    pub fn limit(&mut self) {
        self.shortages.truncate(Resource::ALL.len());
        self.shortages.retain(|shortage| shortage.largest.len() + shortage.growing.len() <= 2 * CONSUMER_BYTES_MAX);
        self.kills.truncate(KILLS_MAX);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Shortage {
    pub resource: Resource,
    /// Nearly nothing is left, so programs fail.
    pub is_exhausted: bool,
    /// The largest consumer, such as `web.1` or `volume db`; empty = unknown.
    pub largest: String,
    /// The container whose memory keeps growing; empty = none.
    pub growing: String,
    /// The disk has a container's folder, but not the node's data folder.
    pub is_other_disk: bool,
}

impl Shortage {
    /// Returns a sentence such as `n1 is short of memory: db.1 uses most, and web.1 keeps growing`.
    #[must_use]
    pub fn words(&self, node: &str) -> String {
        let Self { resource, is_exhausted, largest, growing, .. } = self;
        let lack = format!("{node} {} {resource}", if *is_exhausted { "has run out of" } else { "is short of" });
        match (largest.as_str(), growing.as_str()) {
            ("", _) => lack,
            (_, "") => format!("{lack}: {largest} uses most"),
            _ if largest == growing => format!("{lack}: {largest} uses most, and keeps growing"),
            _ => format!("{lack}: {largest} uses most, and {growing} keeps growing"),
        }
    }
}

/// The kernel has killed a process of a task for lack of memory. The task may still run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemoryKill {
    pub service: ServiceId,
    pub task: TaskId,
    /// The task had reached its own limit. Otherwise, its node was full.
    pub is_at_limit: bool,
}

/// How much a service matters when memory or room is scarce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    Low,
    #[default]
    Normal,
    High,
}

impl Priority {
    /// Returns whether this is the default.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::Normal
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Low => "low",
            Self::Normal => "normal",
            Self::High => "high",
        })
    }
}

/// The OOM score of a build's steps. The kernel kills the process with the highest sum of this score and of its share
/// of the memory in thousandths.
pub const BUILD_SCORE: i32 = 1_000;
pub const LOW_PRIORITY_SCORE: i32 = 950;
pub const HIGH_PRIORITY_SCORE: i32 = -800;
/// A reservation protects at most this much, so that it never outranks a high priority.
const RESERVATION_SCORE_MAX: u64 = 500;

/// Returns the OOM score of a container. Without settings it is 0, as in Docker, so the largest process dies first.
#[must_use]
pub fn oom_score(priority: Priority, reserved_bytes: u64, host_bytes: u64) -> i32 {
    let share = reserved_bytes.saturating_mul(1_000).checked_div(host_bytes).unwrap_or(0);
    match priority {
        Priority::High => HIGH_PRIORITY_SCORE,
        Priority::Low => LOW_PRIORITY_SCORE,
        Priority::Normal => -i32::try_from(share.min(RESERVATION_SCORE_MAX)).unwrap_or(0),
    }
}

/// The settings with which nodes remove their own leftovers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CleanupSpec {
    /// Percentage of the disk in use; [`Self::NEVER`] turns cleaning off. `None` = the default.
    pub clean_at: Option<u32>,
    /// Time for which nodes keep the logs of removed tasks. `None` = the default.
    pub keep_logs: Option<Duration>,
}

impl CleanupSpec {
    pub const NEVER: u32 = 100;
    pub const CLEAN_AT: u32 = 85;
    const KEEP_LOGS: Duration = Duration::from_secs(7 * 24 * 3_600);
    /// By default, a disk with this much room is not cleaned, however large it is.
    const ENOUGH_BYTES: u64 = 10 << 30;

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub fn is_on(&self) -> bool {
        self.clean_at != Some(Self::NEVER)
    }

    #[must_use]
    pub fn log_age(&self) -> Duration {
        self.keep_logs.unwrap_or(Self::KEEP_LOGS)
    }

    /// Returns the number of bytes that should be free on a disk of this size.
    #[must_use]
    pub fn wanted_room(&self, size: u64) -> u64 {
        let share = |percent: u32| size / 100 * u64::from(Self::NEVER.saturating_sub(percent));
        self.clean_at.map_or(share(Self::CLEAN_AT).min(Self::ENOUGH_BYTES), share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_priority_or_a_reservation_changes_the_oom_score() {
        let normal = [0, 400, 3_000].map(|reserved| oom_score(Priority::Normal, reserved, 4_000));
        assert_eq!(normal, [0, -100, -500]);
        assert_eq!([Priority::Low, Priority::High].map(|priority| oom_score(priority, 400, 4_000)), [950, -800]);
    }

    #[test]
    fn only_a_chosen_percentage_cleans_a_large_disk_with_much_room() {
        let chosen = |percent| CleanupSpec { clean_at: Some(percent), keep_logs: None };
        assert_eq!([1_000, 1 << 42].map(|size| CleanupSpec::default().wanted_room(size)), [150, 10 << 30]);
        assert_eq!([50, 100].map(|percent| chosen(percent).wanted_room(100 << 40)), [50 << 40, 0]);
    }
}
