//! The bytes of managed volumes, their settings and backup targets.

use rswarm_types::history::StackRollback;
use rswarm_types::volume::Writers;
use rswarm_types::volume::{
    BackupItem, BackupResult, BackupRun, BackupSettings, BackupStatus, BackupTarget, Consistency, CopyId, CopyLabel,
    Damage, DrainPolicy, EntryId, FailoverSettings, FolderIdentity, FolderInPlace, FormerGroups, Hook, KeptCopy, Mark,
    MarkAnswer, MarkRole, Move, Operation, OperationPhase, Origin, Outcome, Phase, Place, Progress, Purpose, Reading,
    Replica, Restore, RestoreSource, Retention, SnapshotPart, SnapshotSource, StandbySettings, VolumeGroup,
    VolumePolicy, VolumeSettings,
};
use rswarm_types::volume::{FoundPath, HostData, MountBackup, PathKind, SavedPath};
use rswarm_types::{GroupId, KeptId};

use super::Canonical;

/// Writes the number of a variant, and then the listed fields.
macro_rules! variants {
    ($($type:ident { $($number:literal: $variant:pat => [$($field:ident),*]),* $(,)? })*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            match self {
                $($variant => {
                    out.push($number);
                    $($field.write(out);)*
                })*
            }
        }
    })* };
}

wrappers!(GroupId, KeptId);

unit_enums! {
    PathKind { Folder = 0, File = 1, WithoutData = 2 }
    MarkRole { Owner = 0, Sealed = 1, Standby = 2 }
    Writers { One = 0, Many = 1 }
    DrainPolicy { Move = 0, Wait = 1, Leave = 2 }
    Consistency { Pause = 0, None = 1 }
    Reading { Copied = 0, Checked = 1, Rechecked = 2, CopiedIfItFits = 3, Tolerated = 4, Unchecked = 5, LeftOut = 6 }
    OperationPhase { Filling = 0, Stopping = 1, Placing = 2, Moving = 3, Done = 4, Failed = 5 }
}

variants! {
    Origin {
        0: Origin::Adopted => [],
        1: Origin::Moved { copy } => [copy],
        2: Origin::Promoted { copy } => [copy],
        3: Origin::Restored { entry } => [entry],
        4: Origin::Confirmed => [],
        5: Origin::Converted { entry } => [entry],
    }
    Phase {
        0: Phase::Ready => [],
        1: Phase::Copying(moving) => [moving],
        2: Phase::Stopping(moving) => [moving],
        3: Phase::Restoring(restore) => [restore],
        4: Phase::Fencing { to } => [to],
        5: Phase::Unconfirmed { reason, answers } => [reason, answers],
        6: Phase::Releasing { removes_data } => [removes_data],
    }
    RestoreSource {
        0: RestoreSource::Backup { target, repository, at, volume } => [target, repository, at, volume],
        1: RestoreSource::Kept { id, volume } => [id, volume],
        2: RestoreSource::Snapshot(source) => [source],
        3: RestoreSource::Folder { volume } => [volume],
        4: RestoreSource::Volumes { volumes, takes_folders } => [volumes, takes_folders],
    }
    Purpose {
        0: Purpose::Standby => [],
        1: Purpose::Move => [],
        2: Purpose::Backup => [],
        3: Purpose::Former { until } => [until],
    }
}

records! {
    EntryId { era, index }
    VolumeGroup {
        id, name, volumes, owner, owned_since, origin, is_marked, sent, extended, needs_lease, has_lease, phase, entry,
        since, progressed, replicas, holders, kept, size, progress, outcome, problem, backup, hook_error;
        protected, former, pause, host_path
    }
    HostData { path, found }
    FoundPath { kind, size }
    SavedPath { volume, source }
    MountBackup { path, target }
    FormerGroups { names }
    MarkAnswer { node, mark }
    Mark { group, name, volumes, role, entry, sent, needs_lease; cluster;; in_place }
    FolderInPlace { volume, path, is_file;; is_of_host }
    Move { to, began, limit, is_drain, is_drafted, has_images }
    Restore { to, began, source, is_filled, is_sealed, problem;; is_delivered, is_full; stack, places }
    Place { folder, project, is_arriving, refusal;; replaces; spared }
    SnapshotSource { target, repository, id, volumes, volume, paths; reader; replaces; older }
    SnapshotPart { id, volumes }
    Replica { node, purpose, copy, problem }
    CopyId { owned_since, number }
    CopyLabel { id, at, wall, seal, backup, is_unpaused;; has_placeholders }
    KeptCopy { id, node, volumes, wall, size, reason, is_removing }
    Progress { pass, done, total, last_pass }
    Outcome { began, at, is_success, message }

    VolumePolicy { name, stack, settings }
    VolumeSettings { drain, max_pause, backup, standby, failover; writers }
    BackupSettings { target, schedule, keep, consistency, paths, before, after }
    Retention { last, hourly, daily, weekly, monthly, yearly }
    Hook { service, command, timeout }
    StandbySettings { copies, every, constraints }
    FailoverSettings { max_loss }

    BackupTarget { name, url, node, credentials, image, recovery_key, is_paused, cluster;; is_default, is_claimed, holds_alerts }
    BackupStatus { running, last, last_success, scheduled_from, maintained, repositories, damage; shared_on; repeats, keeps_failing; restless, folders, pinned, unfinished }
    Damage { target, message }
    BackupRun { entry, since, target, node, maintains, progress;; is_save_point, is_whole, skips_disks; round, items, except }
    BackupResult { entry, wall, snapshot, size, error, has_repository, damage;; is_gone; changed, missing }
    BackupItem { volume, reading }
    FolderIdentity { volume, identity, has_files }
    Operation { began, phase, wall, is_move, volumes, created, home, rollback, replaced, author, failure }
    StackRollback { name, to, basis, accept_data, with_data, skipped_volumes }
}
