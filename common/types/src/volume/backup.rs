//! Backup targets, and the state of a group's backups.

use super::{BackupItem, BackupSettings, Consistency, EntryId, FolderIdentity, Reading};
use crate::id::NodeId;
use crate::payload::Content;
use crate::units::{Bytes, TimestampMs};

/// Number of hexadecimal digits in a recovery key.
pub const RECOVERY_KEY_DIGITS: usize = 64;
/// Path of the empty repository that `backup-target create` makes in a target.
pub const CHECK_REPOSITORY: &str = "check";

/// A place for backups. Each group has its own restic repository there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupTarget {
    pub name: String,
    /// `s3:HOST/BUCKET[/PREFIX]`, or the absolute path of a folder.
    pub url: String,
    /// The node that has the folder; `None` = S3, or a folder that every node has mounted.
    pub node: Option<NodeId>,
    /// Name of the secret with the credentials; empty = none.
    pub credentials: String,
    /// Image with restic, for nodes that have no usable restic; empty = the default.
    pub image: String,
    /// Key from which the password of each repository is derived.
    pub recovery_key: Content,
    /// No backup runs and nothing is pruned. A restored cluster starts like this.
    pub is_paused: bool,
    /// New stacks get this target unless they name one. At most one target is the default.
    pub is_default: bool,
    /// A user has resumed the target since the cluster's last backup, so the next one may follow that of another
    /// cluster. Since level 7.
    pub is_claimed: bool,
    /// The cluster was restored and has resumed no target yet. It may be a rehearsal, so it sends no alerts.
    pub holds_alerts: bool,
    /// Backups of the cluster's own state.
    pub cluster: BackupStatus,
}

impl BackupTarget {
    /// Returns whether the target is a folder, and not a bucket.
    pub fn is_folder(&self) -> bool {
        self.url.starts_with('/')
    }
}

/// State of the backups of a group or of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupStatus {
    pub running: Option<BackupRun>,
    /// The last run that ended.
    pub last: Option<BackupResult>,
    pub last_success: Option<BackupResult>,
    /// Wall time from which the schedule counts: the start of the last run, or the moment when backups were turned on.
    pub scheduled_from: TimestampMs,
    /// Wall time of the last run that also pruned and checked the repository.
    pub maintained: TimestampMs,
    /// Targets on which the repository has been created. If it is missing there, it is not created again.
    pub repositories: Vec<String>,
    /// Repositories in which a check has found errors, until a check of all their data passes.
    pub damage: Vec<Damage>,
    /// The target that had a complete backup when the group last split. Another target or a new volume clears it.
    pub shared_on: Option<String>,
    /// The last run has left no result, and the leader repeats it at once. Since level 7, like the fields below.
    pub repeats: bool,
    /// The large items that have changed while restic read them, with the way in which the next run reads them.
    pub restless: Vec<BackupItem>,
    /// The folders in place at the last run.
    pub folders: Vec<FolderIdentity>,
    /// The last snapshots from before a folder was replaced. The retention keeps them.
    pub pinned: Vec<String>,
    /// The group's last two backups have failed.
    pub keeps_failing: bool,
    /// The latest runs that have failed after restic had begun. A snapshot of theirs may be incomplete. Since level 8.
    pub unfinished: Vec<EntryId>,
}

impl BackupStatus {
    /// Returns the known damage of the repository on a target.
    pub fn damage_on(&self, target: &str) -> Option<&Damage> {
        self.damage.iter().find(|damage| damage.target == target)
    }

    /// Records what a check has found on a target. An empty message ends the damage.
    pub fn set_damage(&mut self, target: &str, message: &str) {
        self.damage.retain(|damage| damage.target != target);
        if !message.is_empty() {
            self.damage.push(Damage { target: target.to_owned(), message: message.to_owned() });
        }
    }
}

/// Errors that restic has found in the repository on a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Damage {
    pub target: String,
    pub message: String,
}

/// A backup that has started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupRun {
    /// The `StartBackup` entry.
    pub entry: EntryId,
    /// Cluster time of that entry.
    pub since: TimestampMs,
    pub target: String,
    /// The node that runs restic.
    pub node: NodeId,
    /// The run also prunes the repository and checks a part of it.
    pub maintains: bool,
    pub progress: super::Progress,
    /// The stack whose round this is; empty = the group is backed up alone. Since level 7, like the fields below.
    pub round: String,
    /// A new image waits for the run, so a missing folder does not fail it.
    pub is_save_point: bool,
    /// The group's services are stopped. The run stores whole items, without hooks.
    pub is_whole: bool,
    /// The items that need not be copied.
    pub items: Vec<BackupItem>,
    /// The paths that the backup leaves out of its folders in place. Since level 8, like the next field.
    pub except: Vec<String>,
    /// The disks that are mounted inside these folders get groups of their own.
    pub skips_disks: bool,
}

impl BackupRun {
    pub fn reading(&self, volume: &str) -> Reading {
        self.items.iter().find(|item| item.volume == volume).map_or(Reading::Copied, |item| item.reading)
    }

    /// Returns the group's settings as they apply to this run.
    pub fn settings(&self, of_group: &BackupSettings) -> BackupSettings {
        let mut settings = of_group.clone();
        if self.is_whole {
            (settings.before, settings.after, settings.consistency) = (None, None, Consistency::Pause);
            settings.paths.clear();
        }
        settings
    }
}

/// How a backup ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupResult {
    /// The `StartBackup` entry.
    pub entry: EntryId,
    /// Wall time of the instant that the backup shows, or of the failure.
    pub wall: TimestampMs,
    /// Id of restic's snapshot; empty = none was stored.
    pub snapshot: String,
    pub size: Bytes,
    /// Empty = success. With a snapshot, it is about a later step, such as the `after` hook or the retention.
    pub error: String,
    /// The repository exists now.
    pub has_repository: bool,
    /// The errors that the run's check has found in the repository; empty = none, or no check.
    pub damage: String,
    /// Some of the files that changed while restic read them, as `VOLUME/PATH`. With a snapshot, that one is inexact;
    /// without one, it was rejected. Since level 7, like the fields below.
    pub changed: Vec<String>,
    /// The folders that are missing or newly empty. The snapshot, if any, lacks them.
    pub missing: Vec<String>,
    /// The target no longer has the group's repository.
    pub is_gone: bool,
}
