//! Arguments of the `volume` commands that move, protect and restore the cluster's volumes.

use std::time::Duration;

use clap::Args;

use super::service_flags::seconds_or_duration;

/// Flags of commands that wait for work on a volume.
#[derive(Args, Clone, Debug, Default)]
pub struct Waiting {
    /// Exit when the work has begun, instead of waiting for its end
    #[arg(long, short)]
    pub detach: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    /// Maximum time to wait, e.g. 90s or 2h; the work continues after it [default: until it ends]
    #[arg(long, value_name = "DURATION", value_parser = seconds_or_duration, conflicts_with = "detach")]
    pub timeout: Option<Duration>,
}

/// Move a volume and its tasks to another node
///
/// The data is copied while the tasks run. Then they stop, the last changes follow, and they start on the new node.
/// Volumes that share a task move together.
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm volume move shop_data n3
  rswarm volume move --limit 50m shop_data n3
  rswarm volume move --cancel shop_data")]
pub struct Move {
    /// Maximum bytes per second while the tasks run, e.g. 50m
    #[arg(long, value_name = "BYTES")]
    pub limit: Option<String>,
    /// Cancel the volume's move, restore or failover
    #[arg(long, conflicts_with_all = ["limit", "node"])]
    pub cancel: bool,
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of a volume
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// Name or ID of the new node, or self [default: a node that suits the tasks]
    #[arg(value_name = "NODE")]
    pub node: Option<String>,
}

/// Change how a volume is protected: backups, standby copies, failover and drains
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm volume update shop_data --backup offsite --standby 1
  rswarm volume update shop_data --backup-keep daily=14,monthly=12 --backup-before 'psql -U postgres -c checkpoint'")]
pub struct Update {
    #[command(flatten)]
    pub settings: SettingFlags,
    /// Stop managing the volume: keep its data on its node, and delete its settings and standby copies
    #[arg(long)]
    pub unmanage: bool,
    /// Accept the data on this node as the latest, if the volume is unconfirmed
    #[arg(long, value_name = "NODE", conflicts_with = "unmanage")]
    pub confirm: Option<String>,
    /// Name of a volume
    #[arg(value_name = "VOLUME")]
    pub volume: String,
}

/// Flags that change the settings of a volume.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingFlags {
    /// Number of containers that may write at once: one (a second is refused) or many (no warning)
    #[arg(long, value_name = "NUMBER")]
    pub writers: Option<String>,
    /// What a drain does with the volume's tasks: move (with the data), wait, or leave (without the data)
    #[arg(long = "drain", value_name = "POLICY")]
    pub drain_policy: Option<String>,
    /// Maximum time for which a copy may freeze the tasks [default: 5s]
    #[arg(long, value_name = "DURATION")]
    pub max_pause: Option<String>,
    /// Back up the volume to this backup target
    #[arg(long, value_name = "BACKUP_TARGET")]
    pub backup: Option<String>,
    /// Turn backups off; existing backups stay
    #[arg(long, conflicts_with = "backup")]
    pub no_backup: bool,
    /// When to back up, as a cron expression; the default is @daily
    #[arg(long, value_name = "CRON")]
    pub backup_schedule: Option<String>,
    /// Time zone of the schedule, e.g. Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub backup_time_zone: Option<String>,
    /// Backups to keep, by last, hourly, daily, weekly, monthly and yearly [default: last=3,daily=7,weekly=4,monthly=6]
    #[arg(long, value_name = "KEY=NUMBER,...")]
    pub backup_keep: Option<String>,
    /// Whether a backup freezes the tasks for an instant: pause, or none for a dump [default: pause]
    #[arg(long, value_name = "MODE")]
    pub backup_consistency: Option<String>,
    /// Back up only these paths in the volume; . for all of it
    #[arg(long, value_name = "PATH")]
    pub backup_path: Vec<String>,
    /// Command to run in a task before each backup; "" for none
    #[arg(long, value_name = "COMMAND")]
    pub backup_before: Option<String>,
    /// Command to run in a task after each backup's copy; "" for none
    #[arg(long, value_name = "COMMAND")]
    pub backup_after: Option<String>,
    /// Service in which these commands run [default: the first one that mounts the volume]
    #[arg(long, value_name = "SERVICE")]
    pub backup_hook_service: Option<String>,
    /// Maximum time for each of these commands [default: 1m]
    #[arg(long, value_name = "DURATION")]
    pub backup_hook_timeout: Option<String>,
    /// Number of standby copies on other nodes: 0, 1 or 2
    #[arg(long, value_name = "COPIES")]
    pub standby: Option<u32>,
    /// Time between two standby copies [default: 1m]
    #[arg(long, value_name = "DURATION")]
    pub standby_every: Option<String>,
    /// Replace the constraints for the nodes with standby copies; "" for none
    #[arg(long, value_name = "CONSTRAINT")]
    pub standby_constraint: Vec<String>,
    /// Fail over to a standby when the volume's node is down; its tasks then freeze while the managers have no majority
    #[arg(long)]
    pub auto_failover: bool,
    /// Turn automatic failover off
    #[arg(long, conflicts_with = "auto_failover")]
    pub no_auto_failover: bool,
    /// Maximum age of the standby copy for an automatic failover [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub max_loss: Option<String>,
}

/// Back up a volume now
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm volume backup shop_data")]
pub struct Backup {
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of a volume that has a backup target
    #[arg(value_name = "VOLUME")]
    pub volume: String,
}

/// Restore a volume from a backup or a kept copy
///
/// The tasks run until the restored data is complete, and then restart with it. The previous data stays as a kept copy.
/// Volumes that share a task are restored together, if the backup contains them.
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm volume restore shop_data --at 2026-01-05T03:00
  rswarm volume restore shop_data --as shop_trial
  rswarm volume restore --all")]
pub struct Restore {
    /// Use the last backup up to this time, e.g. 2026-01-05T03:00 (UTC) or 36h (ago) [default: the latest]
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// Use the backup with this ID, also if another cluster has made it
    #[arg(long, value_name = "ID", conflicts_with_all = ["at", "kept", "all"])]
    pub snapshot: Option<String>,
    /// Restore only this file or folder into the new volume of --as
    #[arg(long, value_name = "PATH", requires = "new_name", conflicts_with = "kept")]
    pub path: Vec<String>,
    /// Show the backup and the volumes that it would replace, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Restore into a new volume with this name, and leave the original as it is
    #[arg(long = "as", value_name = "NAME")]
    pub new_name: Option<String>,
    /// Use this backup target [default: the one in the volume's settings]
    #[arg(long, value_name = "BACKUP_TARGET")]
    pub target: Option<String>,
    /// Use the kept copy with this ID instead of a backup
    #[arg(long, value_name = "ID", conflicts_with_all = ["at", "target", "node"])]
    pub kept: Option<String>,
    /// Restore on this node [default: the volume's node, or one that suits its tasks]
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Restore all managed volumes whose data is on no node
    #[arg(long, conflicts_with_all = ["volume", "new_name", "kept"])]
    pub all: bool,
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of a volume
    #[arg(value_name = "VOLUME")]
    pub volume: Option<String>,
}

/// Continue with a standby copy of a volume
///
/// If the volume's node is up, this is a move and nothing is lost. Otherwise, the writes since the standby's last copy
/// are missing, and the command says since when.
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm volume failover --dry-run shop_data
  rswarm volume failover --owner-is-off --to n3 shop_data")]
pub struct Failover {
    /// Use the standby on this node [default: the one with the newest copy]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// State that the volume's node is switched off, so that its tasks cannot write any more
    #[arg(long)]
    pub owner_is_off: bool,
    /// Show what would be lost, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub wait: Waiting,
    /// Name of a volume
    #[arg(value_name = "VOLUME")]
    pub volume: String,
}
