//! The slots of a service, as they will be after this pass's changes.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::message::Reason;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Availability;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

/// A task in a slot.
#[derive(Debug)]
pub(super) struct TaskView<'a> {
    pub task: &'a Arc<Task>,
    /// The desired state after this pass's changes.
    pub desired: DesiredState,
    /// Whether this pass removes the task's record.
    pub is_removed: bool,
    /// Whether the task's node is down or removed. Nothing waits for such a task to stop.
    pub is_lost: bool,
    /// Whether the task's node is drained. A running task stays there until it is its turn to move. Not set
    /// for a task that moves with its volumes.
    pub is_drained: bool,
    /// The reason for replacing the task, if its node is down or shutting down. The task stays wanted until the
    /// replacement runs. If the node comes back before that, the task continues.
    pub is_given_up: Option<Reason>,
}

/// A slot with its tasks.
#[derive(Debug)]
pub(super) struct SlotView<'a> {
    pub slot: Slot,
    /// The slot's tasks, oldest first.
    pub views: Vec<TaskView<'a>>,
    /// Whether the service should have a task in this slot.
    pub is_wanted: bool,
    /// Whether a task may be created here now. `false` on a paused node.
    pub can_fill: bool,
    /// Whether this pass creates a task here, or a later one will do so after the restart delay.
    pub is_filled: bool,
    /// Whether the slot's task stays on a node that is down, because its data is there, or its managed volumes
    /// let no other task start. It is not replaced for now.
    pub is_held: bool,
}

impl TaskView<'_> {
    /// Returns whether the task occupies its slot: it is wanted, not finished, and not marked for replacement.
    pub fn is_live(&self) -> bool {
        self.is_wanted() && self.is_given_up.is_none()
    }

    fn is_wanted(&self) -> bool {
        self.desired <= DesiredState::Running && !self.task.status.state.is_terminal()
    }

    /// Returns whether the task is marked for replacement, but has not been told to stop yet.
    pub fn is_spare(&self) -> bool {
        self.is_wanted() && self.is_given_up.is_some()
    }

    pub fn is_finished(&self) -> bool {
        self.task.status.state.is_terminal()
    }

    pub fn is_running(&self) -> bool {
        self.task.status.state == TaskState::Running
    }

    /// Returns whether the task has been told to stop, but may still be running.
    pub fn is_stopping(&self) -> bool {
        let is_told = !self.is_wanted() && !self.is_finished();
        is_told && !self.is_lost && self.task.status.state >= TaskState::Assigned
    }

    /// Returns whether the task ended without being told to, so that the restart policy applies.
    pub fn ended_by_itself(&self) -> bool {
        self.task.ended_by_itself()
    }
}

impl<'a> SlotView<'a> {
    /// Returns a slot without tasks.
    pub fn vacant(slot: Slot) -> Self {
        Self { slot, views: Vec::new(), is_wanted: true, can_fill: true, is_filled: false, is_held: false }
    }

    pub fn live(&self) -> impl Iterator<Item = &TaskView<'a>> {
        self.views.iter().filter(|view| view.is_live())
    }

    pub fn is_live(&self) -> bool {
        self.live().next().is_some()
    }

    /// Returns the task that is marked for replacement because its node is down or shutting down.
    pub fn spare(&self) -> Option<&TaskView<'a>> {
        self.views.iter().find(|view| view.is_spare())
    }

    pub fn is_stopping(&self) -> bool {
        self.views.iter().any(TaskView::is_stopping)
    }

    pub fn last(&self) -> Option<&TaskView<'a>> {
        self.views.last()
    }

    /// Returns the version of the slot's newest live task, or else of its newest task that is not about to be removed.
    pub fn version(&self) -> Option<u64> {
        let kept = || self.views.iter().rfind(|view| view.desired < DesiredState::Remove);
        self.live().last().or_else(kept).map(|view| view.task.spec_version)
    }

    /// Returns whether the slot still has a task that is not about to be removed.
    pub fn is_kept(&self) -> bool {
        self.views.iter().any(|view| view.desired < DesiredState::Remove)
    }
}

/// Returns the slots of these tasks, which must belong to one service and be ordered by slot.
pub(super) fn of_tasks<'a>(state: &State, tasks: &mut dyn Iterator<Item = &'a Arc<Task>>) -> Vec<SlotView<'a>> {
    let mut slots: Vec<SlotView<'a>> = Vec::new();
    for task in tasks {
        let node = task.node.map(|node| state.node(node));
        let is_lost = node.is_some_and(|node| node.is_none_or(|node| node.is_lost()));
        let is_drained = node.flatten().is_some_and(|node| node.spec.availability == Availability::Drain);
        let view = TaskView { task, desired: task.desired, is_removed: false, is_lost, is_drained, is_given_up: None };
        match slots.last_mut().filter(|slot| slot.slot == task.slot) {
            Some(slot) => slot.views.push(view),
            None => slots.push(SlotView { views: vec![view], ..SlotView::vacant(task.slot) }),
        }
    }
    for slot in &mut slots {
        slot.views.order_by_key(|view| (view.task.spec_version, view.task.created, view.task.id));
    }
    slots
}
