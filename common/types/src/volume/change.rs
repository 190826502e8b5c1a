//! Changes to the records of volumes. Each one is a log entry.

use super::{
    BackupResult, BackupTarget, CopyId, EntryId, NewOperation, OperationStep, Purpose, RestoreSource, Round,
    VolumePolicy, VolumeReport,
};
use crate::id::{GroupId, KeptId, NodeId};
use crate::units::Bytes;

/// A change to the records of volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeChange {
    /// Creates or replaces settings. Default settings remove the entry.
    SetPolicy(Box<VolumePolicy>),
    /// Creates a group with the node that has, or will create, its volumes. No owner = it waits for a restore.
    Adopt {
        id: GroupId,
        volumes: Vec<String>,
        owner: Option<NodeId>,
    },
    /// One step of a group. It is refused unless `after` is still the group's `entry`.
    Step {
        group: GroupId,
        after: EntryId,
        step: Step,
    },
    /// What a node has done. Ignored if the session with this epoch is no longer the current one.
    Report {
        node: NodeId,
        epoch: u64,
        reports: Vec<VolumeReport>,
    },
    RemoveKept {
        id: KeptId,
    },
    /// Creates or replaces a backup target.
    SetTarget(Box<BackupTarget>),
    RemoveTarget {
        name: String,
    },
    /// What a check of all data in a group's repository has found. An empty `damage` means that it passed.
    Verified {
        group: GroupId,
        target: String,
        damage: String,
    },
    /// Starts a backup of the cluster's state on a manager, or ends it with a result.
    ClusterBackup {
        target: String,
        node: NodeId,
        result: Option<Box<BackupResult>>,
    },
    /// Asks for a round of a stack. The leader starts it when the stack's earlier backups have ended.
    AskRound {
        stack: String,
    },
    /// Starts the backups of a round. A group that cannot start one is left out.
    StartRound(Round),
    BeginOperation(Box<NewOperation>),
    /// One step of the stack's operation that began with this entry.
    Operate {
        stack: String,
        began: EntryId,
        step: OperationStep,
    },
    /// A node has deleted these volumes of a removed stack, unless there is a problem. Since level 8, like the next one.
    Deleted {
        stack: String,
        node: NodeId,
        volumes: Vec<String>,
        problem: String,
    },
    /// Ends a stack's [`crate::preview::Removal`].
    EndRemoval {
        stack: String,
    },
}

/// A step of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "few steps exist at a time")]
pub enum Step {
    /// Adds volumes that now share a task with the group. Their groups, if any, have the same owner and end.
    Extend {
        volumes: Vec<String>,
    },
    /// Gives volumes that no longer share a task with the others to a new group with the same owner.
    Split {
        id: GroupId,
        volumes: Vec<String>,
    },
    /// Sets the nodes that receive copies.
    SetReplicas {
        replicas: Vec<(NodeId, Purpose)>,
    },
    /// Begins a move.
    Begin {
        to: NodeId,
        limit: Bytes,
        is_drain: bool,
    },
    BeginRestore {
        to: NodeId,
        source: RestoreSource,
    },
    /// Stops the tasks for the last pass of a move.
    Stop,
    /// Hands the group to the target of the move or restore.
    Switch,
    /// Ends a move, restore or failover, and leaves the owner as it is.
    Cancel {
        reason: String,
    },
    /// Stops renewing the owner's lease.
    Revoke {
        to: NodeId,
    },
    /// Hands the group to a standby, which has this copy. Needs `Revoke` and the end of the lease, unless the user has
    /// stated that the owner is off.
    Promote {
        to: NodeId,
        copy: CopyId,
        is_owner_off: bool,
    },
    /// Ends the state Unconfirmed with a node that has an owner's mark.
    Confirm {
        owner: NodeId,
    },
    /// Starts a backup, with restic on this node.
    StartBackup {
        node: NodeId,
        maintains: bool,
    },
    /// Ends a backup whose nodes will not report a result.
    FailBackup {
        reason: String,
    },
    /// Ends the management of the group. The owner's folders become ordinary volumes, or are deleted with `removes_data`.
    Release {
        removes_data: bool,
    },
}
