//! Settings that users give to a volume.

use std::time::Duration;

use crate::spec::Schedule;

/// Settings for one volume, or for the volumes of all replicas of a stateful service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumePolicy {
    /// Name of a volume. It may contain `{{.Task.Slot}}`, which stands for any number.
    pub name: String,
    /// Stack whose file has these settings; empty = they come from `volume update`.
    pub stack: String,
    pub settings: VolumeSettings,
}

/// How rswarm protects a volume. `None` = the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeSettings {
    pub drain: Option<DrainPolicy>,
    /// Maximum time for which a copy may freeze the tasks.
    pub max_pause: Option<Duration>,
    pub backup: Option<BackupSettings>,
    pub standby: Option<StandbySettings>,
    /// Turns automatic failover on.
    pub failover: Option<FailoverSettings>,
}

/// What happens to a task with a volume when its node is drained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DrainPolicy {
    /// The task moves with its data.
    #[default]
    Move,
    /// The task stops, and waits until the node is active again.
    Wait,
    /// The task starts on another node without its data.
    Leave,
}

/// When and where a volume is backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSettings {
    /// Name of a backup target.
    pub target: String,
    pub schedule: Schedule,
    pub keep: Retention,
    pub consistency: Consistency,
    /// Paths in the volume; empty = all of it.
    pub paths: Vec<String>,
    pub before: Option<Hook>,
    pub after: Option<Hook>,
}

/// Number of backups to keep: the latest ones, and the last one of so many hours, days, weeks, months and years.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// Whether tasks are frozen while their files are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The backup shows one instant.
    #[default]
    Pause,
    /// Tasks keep running. For a dump that a hook has written.
    None,
}

/// A command that runs before or after the instant of a backup, in a task on the volume's node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hook {
    /// Full name of a service; empty = the first service that mounts the volume.
    pub service: String,
    pub command: Vec<String>,
    pub timeout: Duration,
}

/// Copies of a volume on other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StandbySettings {
    pub copies: u32,
    pub every: Duration,
    /// Placement constraints for the nodes with the copies, as for a service.
    pub constraints: Vec<String>,
}

/// Automatic failover to a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailoverSettings {
    /// Maximum age of the standby's copy at the end of the owner's lease.
    pub max_loss: Duration,
}
