//! A restore or move of a whole stack, which the managers finish without the client. It needs feature level 7.

use super::{EntryId, RestoreSource};
use crate::history::StackRollback;
use crate::id::{GroupId, NodeId};
use crate::units::TimestampMs;

/// The last restore or move of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The entry that began it. For a restore, this is also [`super::Restore::began`] of all its groups.
    pub began: EntryId,
    pub phase: OperationPhase,
    /// Wall time at which the phase began.
    pub wall: TimestampMs,
    pub is_move: bool,
    /// One volume of each group.
    pub volumes: Vec<String>,
    /// Those of `volumes` whose records the restore has created without data. A failure removes these records.
    pub created: Vec<String>,
    /// The destination of a move, or the new home that a restore gives its stack.
    pub home: Option<NodeId>,
    /// The rollback that comes with the restored data.
    pub rollback: Option<StackRollback>,
    /// The services whose tasks the rollback replaces. They stop before the data changes.
    pub replaced: Vec<String>,
    /// The name of the user who began it.
    pub author: String,
    /// Why it has failed.
    pub failure: String,
    /// The stack whose backups a restore reads; empty = the stack's own. Since level 8, like the fields below.
    pub from: String,
    /// A deploy has begun this copy for its new data. No task of the stack starts until that has arrived.
    pub is_of_deploy: bool,
    /// The copy replaces an earlier one that the stack's jobs have never prepared. That data does not stay as a kept copy.
    pub replaces_unprepared: bool,
}

/// State of an [`Operation`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum OperationPhase {
    /// All groups fill their new folders, while the services run.
    #[default]
    Filling,
    /// The tasks stop, and the owners seal their folders.
    Stopping,
    /// The restored data counts. Tasks wait until all owners have put it in place.
    Placing,
    /// The groups move, one after the other.
    Moving,
    Done,
    Failed,
}

/// A request for an [`Operation`], as the manager has checked it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewOperation {
    pub stack: String,
    /// The groups to create first.
    pub adoptions: Vec<Adoption>,
    /// The paths of the project's folders that a copy adds to groups. Since level 8.
    pub folders: Vec<String>,
    /// Empty for a move.
    pub restores: Vec<GroupRestore>,
    /// The entry sets `began`, `phase`, `wall`, `created`, `replaced` and `author`.
    pub operation: Operation,
}

/// See [`super::VolumeChange::Adopt`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Adoption {
    pub id: GroupId,
    pub volumes: Vec<String>,
    pub owner: Option<NodeId>,
}

/// See [`super::Step::BeginRestore`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupRestore {
    pub group: GroupId,
    /// The owner that the plan has seen.
    pub from: Option<NodeId>,
    pub to: NodeId,
    pub source: RestoreSource,
}

/// A step of an open [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationStep {
    /// Stops the tasks, once all groups are full.
    Stop,
    /// Switches all groups to their restored data, applies the rollback, and sets the home.
    Switch,
    /// Ends the operation with success. `moves_home` gives the stack the destination of its move as its home.
    Finish { moves_home: bool },
    /// Ends the operation, and the work of its groups. An empty reason only dismisses an earlier failure.
    Cancel { reason: String },
}

impl Operation {
    pub fn is_open(&self) -> bool {
        !matches!(self.phase, OperationPhase::Done | OperationPhase::Failed)
    }

    /// Returns whether a failure would still leave all data as it was.
    pub fn is_before_switch(&self) -> bool {
        matches!(self.phase, OperationPhase::Filling | OperationPhase::Stopping)
    }

    /// Returns whether no task of the stack may start, so that no program sees old and new data together.
    pub fn holds_tasks(&self) -> bool {
        matches!(self.phase, OperationPhase::Stopping | OperationPhase::Placing)
    }

    /// Returns the operation's name in messages.
    pub fn noun(&self) -> &'static str {
        match (self.is_move, &self.rollback) {
            (true, _) => "move",
            (false, Some(_)) => "rollback",
            (false, None) if self.from.is_empty() => "restore",
            (false, None) => "copy",
        }
    }
}
