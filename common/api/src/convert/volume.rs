//! Conversions for managed volumes: their settings, records, changes, orders and reports.

use rswarm_types::NodeId;
use rswarm_types::service::RegistryAuth;
use rswarm_types::volume::*;

use crate::pb;
use crate::wire::{Wire, WireError, required, wire_enum, wire_struct};

wire_enum!(DrainPolicy { Move = 0, Wait = 1, Leave = 2 });
wire_enum!(Consistency { Pause = 0, None = 1 });
wire_struct!(VolumePolicy => pb::VolumePolicy { name, stack; settings });
wire_struct!(VolumeSettings => pb::VolumeSettings { drain, max_pause, backup, standby, failover, writers });
wire_enum!(Writers { One = 0, Many = 1 });
wire_struct!(BackupSettings => pb::BackupSettings { target, consistency, paths, before, after; schedule, keep });
wire_struct!(Retention => pb::Retention { last, hourly, daily, weekly, monthly, yearly });
wire_struct!(Hook => pb::Hook { service, command, timeout });
wire_struct!(StandbySettings => pb::StandbySettings { copies, every, constraints });
wire_struct!(FailoverSettings => pb::FailoverSettings { max_loss });

wire_struct!(EntryId => pb::EntryId { era, index });
wire_struct!(VolumeGroup => pb::VolumeGroup {
    id, name, volumes, owner, is_marked, has_lease, since, progressed, replicas, kept, size, outcome, problem,
    needs_lease, holders, hook_error, protected, former, pause, host_path, failed_restore;
    sent, extended, owned_since, origin, phase, entry, progress, backup
});
wire_struct!(FormerGroups => pb::FormerGroups { names });
wire_struct!(MarkAnswer => pb::MarkAnswer { node, mark });
wire_struct!(Move => pb::Move { to, limit, is_drain, is_drafted, has_images; began });
wire_struct!(Restore => pb::Restore { to, is_delivered, is_filled, is_sealed, problem, stack, is_full, places; began, source });
wire_struct!(Place => pb::FolderPlace { project, is_arriving, refusal, spared, replaces; folder });
wire_struct!(SnapshotSource => pb::SnapshotSource { target, repository, id, volumes, volume, paths, reader, older, replaces, copies });
wire_struct!(CopiedFrom => pb::CopiedFrom { volume, source, labels, options });
wire_struct!(SnapshotPart => pb::SnapshotPart { id, volumes });
wire_struct!(Replica => pb::Replica { node, copy, problem; purpose });
wire_struct!(CopyId => pb::CopyId { number; owned_since });
wire_struct!(CopyLabel => pb::CopyLabel { at, wall, seal, backup, is_unpaused, has_placeholders; id });
wire_struct!(KeptCopy => pb::KeptCopy { id, node, volumes, wall, size, reason, is_removing, refreshed });
wire_struct!(Progress => pb::Progress { pass, done, total, last_pass });
wire_struct!(Outcome => pb::Outcome { at, is_success, message; began });

wire_struct!(BackupTarget => pb::BackupTarget { name, url, node, credentials, image, is_paused, is_default, is_claimed, holds_alerts; recovery_key, cluster });
wire_struct!(BackupStatus => pb::BackupStatus {
    running, last, last_success, scheduled_from, maintained, repositories, damage, shared_on, repeats, restless, folders,
    pinned, keeps_failing, unfinished
});
wire_struct!(Damage => pb::Damage { target, message });
wire_struct!(BackupRun => pb::BackupRun { since, target, node, maintains, round, is_save_point, is_whole, items, except, skips_disks; entry, progress });
wire_struct!(BackupResult => pb::BackupResult { wall, snapshot, size, error, has_repository, damage, changed, missing, is_gone; entry });
wire_struct!(Round => pb::BackupRound { stack, is_save_point, members });
wire_struct!(RoundMember => pb::RoundMember { group, node, maintains, is_whole });
wire_struct!(BackupItem => pb::BackupItem { volume, reading });
wire_enum!(Reading { Copied = 0, Checked = 1, Rechecked = 2, CopiedIfItFits = 3, Tolerated = 4, Unchecked = 5, LeftOut = 6 });
wire_struct!(FolderIdentity => pb::FolderIdentity { volume, identity, has_files });
wire_struct!(SeenFolders => pb::SeenFolders { folders, disks; run });
wire_struct!(Operation => pb::StackOperation {
    phase, wall, is_move, volumes, created, home, rollback, replaced, author, failure, from, is_of_deploy, replaces_unprepared; began
});
wire_enum!(OperationPhase { Filling = 0, Stopping = 1, Placing = 2, Moving = 3, Done = 4, Failed = 5 });
wire_struct!(NewOperation => pb::NewOperation { stack, adoptions, folders, restores; operation });
wire_struct!(Adoption => pb::volume_change::Adopt { id, volumes, owner });
wire_struct!(GroupRestore => pb::GroupRestore { group, from, to; source });

wire_enum!(MarkRole { Standby = 0, Owner = 1, Sealed = 2 });
wire_struct!(VolumeOrders => pb::VolumeOrders { images, exclusive, in_place, pinned; group, settings });
wire_struct!(FolderInPlace => pb::FolderInPlace { volume, path, is_file, is_of_host });
wire_struct!(HostData => pb::HostData { path, found });
wire_struct!(FoundPath => pb::FoundPath { kind, size });
wire_enum!(PathKind { Folder = 0, File = 1, WithoutData = 2 });
wire_struct!(SavedPath => pb::SavedPath { volume, source });
wire_struct!(MountBackup => pb::MountBackup { path, target });
wire_struct!(Mark => pb::Mark { group, name, volumes, role, needs_lease, in_place, cluster; entry, sent });
wire_struct!(VolumeReport => pb::VolumeReport {
    group, mark, copy, kept, size, has_lease, work, failed_sends, backup, problem, hook_error, doubt, pause,
    folders, refused, found; seen
});

impl Wire for Origin {
    type Pb = pb::Origin;
    fn to_pb(&self) -> pb::Origin {
        use pb::origin::Kind;
        let kind = match self {
            Self::Adopted => Kind::Adopted(pb::Plain {}),
            Self::Moved { copy } => Kind::Moved(copy.to_pb()),
            Self::Promoted { copy } => Kind::Promoted(copy.to_pb()),
            Self::Restored { entry } => Kind::Restored(entry.to_pb()),
            Self::Converted { entry } => Kind::Converted(entry.to_pb()),
            Self::Confirmed => Kind::Confirmed(pb::Plain {}),
        };
        pb::Origin { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Origin) -> Result<Self, WireError> {
        use pb::origin::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("Origin.kind"))? {
            Kind::Adopted(_) => Self::Adopted,
            Kind::Moved(copy) => Self::Moved { copy: Wire::from_pb(copy)? },
            Kind::Promoted(copy) => Self::Promoted { copy: Wire::from_pb(copy)? },
            Kind::Restored(entry) => Self::Restored { entry: Wire::from_pb(entry)? },
            Kind::Converted(entry) => Self::Converted { entry: Wire::from_pb(entry)? },
            Kind::Confirmed(_) => Self::Confirmed,
        })
    }
}

impl Wire for Phase {
    type Pb = pb::Phase;
    fn to_pb(&self) -> pb::Phase {
        use pb::phase::{self as m, Kind};
        let kind = match self {
            Self::Ready => Kind::Ready(pb::Plain {}),
            Self::Copying(moving) => Kind::Copying(moving.to_pb()),
            Self::Stopping(moving) => Kind::Stopping(moving.to_pb()),
            Self::Restoring(restore) => Kind::Restoring(restore.to_pb()),
            Self::Fencing { to } => Kind::Fencing(m::Fencing { to: to.to_pb() }),
            Self::Unconfirmed { reason, answers } => {
                Kind::Unconfirmed(m::Unconfirmed { reason: reason.clone(), answers: answers.to_pb() })
            }
            Self::Releasing { removes_data } => Kind::Releasing(m::Releasing { removes_data: *removes_data }),
        };
        pb::Phase { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Phase) -> Result<Self, WireError> {
        use pb::phase::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("Phase.kind"))? {
            Kind::Ready(_) => Self::Ready,
            Kind::Copying(moving) => Self::Copying(Wire::from_pb(moving)?),
            Kind::Stopping(moving) => Self::Stopping(Wire::from_pb(moving)?),
            Kind::Restoring(restore) => Self::Restoring(Wire::from_pb(restore)?),
            Kind::Fencing(m) => Self::Fencing { to: Wire::from_pb(m.to)? },
            Kind::Unconfirmed(m) => Self::Unconfirmed { reason: m.reason, answers: Wire::from_pb(m.answers)? },
            Kind::Releasing(m) => Self::Releasing { removes_data: m.removes_data },
        })
    }
}

impl Wire for RestoreSource {
    type Pb = pb::RestoreSource;
    fn to_pb(&self) -> pb::RestoreSource {
        use pb::restore_source::{self as m, Kind};
        let kind = match self {
            Self::Backup { target, repository, at, volume } => Kind::Backup(m::Backup {
                target: target.clone(),
                repository: repository.clone(),
                at: at.to_pb(),
                volume: volume.clone(),
            }),
            Self::Folder { volume } => Kind::Folder(volume.clone()),
            Self::Volumes { volumes, takes_folders } => {
                Kind::Volumes(m::Volumes { volumes: volumes.clone(), takes_folders: *takes_folders })
            }
            Self::Snapshot(source) => Kind::Snapshot(source.to_pb()),
            Self::Kept { id, volume } => Kind::Kept(m::Kept { id: id.to_pb(), volume: volume.clone() }),
        };
        pb::RestoreSource { kind: Some(kind) }
    }
    fn from_pb(pb: pb::RestoreSource) -> Result<Self, WireError> {
        use pb::restore_source::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("RestoreSource.kind"))? {
            Kind::Backup(m) => {
                Self::Backup { target: m.target, repository: m.repository, at: Wire::from_pb(m.at)?, volume: m.volume }
            }
            Kind::Folder(volume) => Self::Folder { volume },
            Kind::Volumes(m) => Self::Volumes { volumes: m.volumes, takes_folders: m.takes_folders },
            Kind::Snapshot(m) => Self::Snapshot(Wire::from_pb(m)?),
            Kind::Kept(m) => Self::Kept { id: Wire::from_pb(m.id)?, volume: m.volume },
        })
    }
}

impl Wire for Purpose {
    type Pb = pb::Purpose;
    fn to_pb(&self) -> pb::Purpose {
        use pb::purpose::Kind;
        let kind = match self {
            Self::Standby => Kind::Standby(pb::Plain {}),
            Self::Move => Kind::ForMove(pb::Plain {}),
            Self::Backup => Kind::Backup(pb::Plain {}),
            Self::Former { until } => Kind::FormerUntil(until.to_pb()),
        };
        pb::Purpose { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Purpose) -> Result<Self, WireError> {
        use pb::purpose::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("Purpose.kind"))? {
            Kind::Standby(_) => Self::Standby,
            Kind::ForMove(_) => Self::Move,
            Kind::Backup(_) => Self::Backup,
            Kind::FormerUntil(until) => Self::Former { until: Wire::from_pb(until)? },
        })
    }
}

impl Wire for VolumeChange {
    type Pb = pb::VolumeChange;
    fn to_pb(&self) -> pb::VolumeChange {
        use pb::volume_change::{self as m, Kind};
        let kind = match self {
            Self::SetPolicy(policy) => Kind::SetPolicy(policy.to_pb()),
            Self::Adopt { id, volumes, owner } => {
                Kind::Adopt(m::Adopt { id: id.to_pb(), volumes: volumes.clone(), owner: owner.to_pb() })
            }
            Self::Step { group, after, step } => {
                Kind::Step(m::GroupStep { group: group.to_pb(), after: Some(after.to_pb()), step: Some(step.to_pb()) })
            }
            Self::Report { node, epoch, reports } => {
                Kind::Report(m::Report { node: node.to_pb(), epoch: *epoch, reports: reports.to_pb() })
            }
            Self::RemoveKept { id } => Kind::RemoveKept(id.to_pb()),
            Self::SetTarget(target) => Kind::SetTarget(target.to_pb()),
            Self::RemoveTarget { name } => Kind::RemoveTarget(name.clone()),
            Self::Verified { group, target, damage } => {
                Kind::Verified(m::Verified { group: group.to_pb(), target: target.clone(), damage: damage.clone() })
            }
            Self::ClusterBackup { target, node, result } => Kind::ClusterBackup(m::ClusterBackup {
                target: target.clone(),
                node: node.to_pb(),
                result: result.to_pb(),
            }),
            Self::Deleted { stack, node, volumes, problem } => {
                let (stack, volumes, problem) = (stack.clone(), volumes.clone(), problem.clone());
                Kind::Deleted(m::Deleted { stack, node: node.to_pb(), volumes, problem })
            }
            Self::EndRemoval { stack } => Kind::EndRemoval(stack.clone()),
            Self::AskRound { stack } => Kind::AskRound(stack.clone()),
            Self::StartRound(round) => Kind::StartRound(round.to_pb()),
            Self::BeginOperation(new) => Kind::BeginOperation(new.to_pb()),
            Self::Operate { stack, began, step } => {
                Kind::Operate(m::Operate { stack: stack.clone(), began: Some(began.to_pb()), step: Some(step.to_pb()) })
            }
        };
        pb::VolumeChange { kind: Some(kind) }
    }
    fn from_pb(pb: pb::VolumeChange) -> Result<Self, WireError> {
        use pb::volume_change::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("VolumeChange.kind"))? {
            Kind::SetPolicy(policy) => Self::SetPolicy(Wire::from_pb(policy)?),
            Kind::Adopt(m) => {
                Self::Adopt { id: Wire::from_pb(m.id)?, volumes: m.volumes, owner: Wire::from_pb(m.owner)? }
            }
            Kind::Step(m) => Self::Step {
                group: Wire::from_pb(m.group)?,
                after: required(m.after, "GroupStep.after")?,
                step: required(m.step, "GroupStep.step")?,
            },
            Kind::Report(m) => {
                Self::Report { node: Wire::from_pb(m.node)?, epoch: m.epoch, reports: Wire::from_pb(m.reports)? }
            }
            Kind::RemoveKept(id) => Self::RemoveKept { id: Wire::from_pb(id)? },
            Kind::SetTarget(target) => Self::SetTarget(Wire::from_pb(target)?),
            Kind::RemoveTarget(name) => Self::RemoveTarget { name },
            Kind::Verified(m) => Self::Verified { group: Wire::from_pb(m.group)?, target: m.target, damage: m.damage },
            Kind::Deleted(m) => {
                Self::Deleted { stack: m.stack, node: Wire::from_pb(m.node)?, volumes: m.volumes, problem: m.problem }
            }
            Kind::EndRemoval(stack) => Self::EndRemoval { stack },
            Kind::AskRound(stack) => Self::AskRound { stack },
            Kind::StartRound(round) => Self::StartRound(Wire::from_pb(round)?),
            Kind::BeginOperation(new) => Self::BeginOperation(Wire::from_pb(new)?),
            Kind::Operate(m) => Self::Operate {
                stack: m.stack,
                began: required(m.began, "Operate.began")?,
                step: required(m.step, "Operate.step")?,
            },
            Kind::ClusterBackup(m) => {
                Self::ClusterBackup { target: m.target, node: Wire::from_pb(m.node)?, result: Wire::from_pb(m.result)? }
            }
        })
    }
}

impl Wire for Step {
    type Pb = pb::Step;
    fn to_pb(&self) -> pb::Step {
        use pb::step::{self as m, Kind};
        let kind = match self {
            Self::Extend { volumes } => Kind::Extend(m::Extend { volumes: volumes.clone() }),
            Self::Split { id, volumes } => Kind::Split(m::Split { id: id.to_pb(), volumes: volumes.clone() }),
            Self::SetReplicas { replicas } => Kind::SetReplicas(m::SetReplicas { replicas: replicas.to_pb() }),
            Self::Begin { to, limit, is_drain } => {
                Kind::Begin(m::Begin { to: to.to_pb(), limit: limit.to_pb(), is_drain: *is_drain })
            }
            Self::BeginRestore { to, source } => {
                Kind::BeginRestore(m::BeginRestore { to: to.to_pb(), source: Some(source.to_pb()) })
            }
            Self::Stop => Kind::Stop(pb::Plain {}),
            Self::Switch => Kind::Switch(pb::Plain {}),
            Self::Cancel { reason } => Kind::Cancel(m::Cancel { reason: reason.clone() }),
            Self::Revoke { to } => Kind::Revoke(m::Revoke { to: to.to_pb() }),
            Self::Promote { to, copy, is_owner_off } => {
                Kind::Promote(m::Promote { to: to.to_pb(), copy: Some(copy.to_pb()), is_owner_off: *is_owner_off })
            }
            Self::Confirm { owner } => Kind::Confirm(m::Confirm { owner: owner.to_pb() }),
            Self::StartBackup { node, maintains } => {
                Kind::StartBackup(m::StartBackup { node: node.to_pb(), maintains: *maintains })
            }
            Self::FailBackup { reason } => Kind::FailBackup(m::FailBackup { reason: reason.clone() }),
            Self::Release { removes_data } => Kind::Release(m::Release { removes_data: *removes_data }),
        };
        pb::Step { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Step) -> Result<Self, WireError> {
        use pb::step::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("Step.kind"))? {
            Kind::Extend(m) => Self::Extend { volumes: m.volumes },
            Kind::Split(m) => Self::Split { id: Wire::from_pb(m.id)?, volumes: m.volumes },
            Kind::SetReplicas(m) => Self::SetReplicas { replicas: Wire::from_pb(m.replicas)? },
            Kind::Begin(m) => {
                Self::Begin { to: Wire::from_pb(m.to)?, limit: Wire::from_pb(m.limit)?, is_drain: m.is_drain }
            }
            Kind::BeginRestore(m) => {
                Self::BeginRestore { to: Wire::from_pb(m.to)?, source: required(m.source, "BeginRestore.source")? }
            }
            Kind::Stop(_) => Self::Stop,
            Kind::Switch(_) => Self::Switch,
            Kind::Cancel(m) => Self::Cancel { reason: m.reason },
            Kind::Revoke(m) => Self::Revoke { to: Wire::from_pb(m.to)? },
            Kind::Promote(m) => Self::Promote {
                to: Wire::from_pb(m.to)?,
                copy: required(m.copy, "Promote.copy")?,
                is_owner_off: m.is_owner_off,
            },
            Kind::Confirm(m) => Self::Confirm { owner: Wire::from_pb(m.owner)? },
            Kind::StartBackup(m) => Self::StartBackup { node: Wire::from_pb(m.node)?, maintains: m.maintains },
            Kind::FailBackup(m) => Self::FailBackup { reason: m.reason },
            Kind::Release(m) => Self::Release { removes_data: m.removes_data },
        })
    }
}

impl Wire for OperationStep {
    type Pb = pb::OperationStep;

    fn to_pb(&self) -> pb::OperationStep {
        use pb::operation_step::Kind;
        let kind = match self {
            Self::Stop => Kind::Stop(pb::Plain {}),
            Self::Switch => Kind::Switch(pb::Plain {}),
            Self::Finish { moves_home } => Kind::FinishAndMoveHome(*moves_home),
            Self::Cancel { reason } => Kind::Cancel(reason.clone()),
        };
        pb::OperationStep { kind: Some(kind) }
    }

    fn from_pb(pb: pb::OperationStep) -> Result<Self, WireError> {
        use pb::operation_step::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("OperationStep.kind"))? {
            Kind::Stop(_) => Self::Stop,
            Kind::Switch(_) => Self::Switch,
            Kind::FinishAndMoveHome(moves_home) => Self::Finish { moves_home },
            Kind::Cancel(reason) => Self::Cancel { reason },
        })
    }
}

impl Wire for Work {
    type Pb = pb::Work;
    fn to_pb(&self) -> pb::Work {
        use pb::work::Kind;
        let kind = match self {
            Self::Running(progress) => Kind::Running(progress.to_pb()),
            Self::Done(progress) => Kind::Done(progress.to_pb()),
            Self::Failed(reason) => Kind::Failed(reason.clone()),
        };
        pb::Work { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Work) -> Result<Self, WireError> {
        use pb::work::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("Work.kind"))? {
            Kind::Running(progress) => Self::Running(Wire::from_pb(progress)?),
            Kind::Done(progress) => Self::Done(Wire::from_pb(progress)?),
            Kind::Failed(reason) => Self::Failed(reason),
        })
    }
}

impl Wire for BackupWork {
    type Pb = pb::BackupWork;
    fn to_pb(&self) -> pb::BackupWork {
        use pb::backup_work::Kind;
        let kind = match self {
            Self::Running(progress) => Kind::Running(progress.to_pb()),
            Self::Ended(result) => Kind::Ended(result.to_pb()),
        };
        pb::BackupWork { kind: Some(kind) }
    }
    fn from_pb(pb: pb::BackupWork) -> Result<Self, WireError> {
        use pb::backup_work::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("BackupWork.kind"))? {
            Kind::Running(progress) => Self::Running(Wire::from_pb(progress)?),
            Kind::Ended(result) => Self::Ended(Wire::from_pb(result)?),
        })
    }
}

/// A node that receives copies.
impl Wire for (NodeId, Purpose) {
    type Pb = pb::step::Receiver;
    fn to_pb(&self) -> Self::Pb {
        pb::step::Receiver { node: self.0.to_pb(), purpose: Some(self.1.to_pb()) }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.node)?, required(pb.purpose, "Receiver.purpose")?))
    }
}

/// An image with its credentials.
impl Wire for (String, RegistryAuth) {
    type Pb = pb::volume_orders::Image;
    fn to_pb(&self) -> Self::Pb {
        pb::volume_orders::Image { name: self.0.clone(), auth: self.1.to_pb() }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        Ok((pb.name, Wire::from_pb(pb.auth)?))
    }
}

/// A node's work for a move or restore.
impl Wire for (EntryId, Work) {
    type Pb = pb::volume_report::WorkFor;
    fn to_pb(&self) -> Self::Pb {
        pb::volume_report::WorkFor { began: Some(self.0.to_pb()), work: Some(self.1.to_pb()) }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        Ok((required(pb.began, "WorkFor.began")?, required(pb.work, "WorkFor.work")?))
    }
}

/// A node's work for a backup.
impl Wire for (EntryId, BackupWork) {
    type Pb = pb::volume_report::BackupWorkFor;
    fn to_pb(&self) -> Self::Pb {
        pb::volume_report::BackupWorkFor { began: Some(self.0.to_pb()), work: Some(self.1.to_pb()) }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        Ok((required(pb.began, "BackupWorkFor.began")?, required(pb.work, "BackupWorkFor.work")?))
    }
}

/// The error of the hook of a backup.
impl Wire for (EntryId, String) {
    type Pb = pb::volume_report::HookError;
    fn to_pb(&self) -> Self::Pb {
        pb::volume_report::HookError { began: Some(self.0.to_pb()), reason: self.1.clone() }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        Ok((required(pb.began, "HookError.began")?, pb.reason))
    }
}

/// The error of a transfer to a node.
impl Wire for (NodeId, String) {
    type Pb = pb::volume_report::FailedSend;
    fn to_pb(&self) -> Self::Pb {
        pb::volume_report::FailedSend { node: self.0.to_pb(), reason: self.1.clone() }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        Ok((Wire::from_pb(pb.node)?, pb.reason))
    }
}
