//! Collects the decisions of a pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_scheduler::{Decision, Outcome};
use rswarm_store::{State, kept_spec};
use rswarm_types::command::{Change, NewTask};
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{TaskId, TimestampMs};

use super::slots::{SlotView, TaskView};

/// Stands for the version of a task that the same log entry creates. Stored tasks never have this version. If the
/// change ends up in a later entry, the state therefore ignores it, and the next pass decides again.
const BORN_IN_THIS_ENTRY: u64 = 0;

/// A pass in progress.
pub(super) struct Proposal<'a> {
    pub state: &'a State,
    pub now: TimestampMs,
    pub ids: &'a mut dyn FnMut() -> u128,
    changes: Vec<Change>,
    /// The tasks that this pass creates, in order.
    pub born: Vec<Born>,
    /// Tasks that this pass stops or removes. They need no node, and no longer influence the placement of others.
    pub stopped: BTreeSet<TaskId>,
    /// New tasks of the current service that may not be needed, because the node of the task that they replace has just
    /// come back. They get no node until the next pass over the service.
    pub undecided: BTreeSet<TaskId>,
    /// Time of the next pass over the current service.
    pub wake_at: Option<TimestampMs>,
    /// What new tasks of the current service wait for after they have been prepared.
    pub waits_for: Option<String>,
    /// Whether the current service's update waits or fails. Slots that it has not reached then keep their version.
    pub is_halted: bool,
}

/// A task that a pass creates, with the spec and the version that it will have.
pub(super) struct Born {
    pub task: NewTask,
    pub spec: Arc<ServiceSpec>,
    pub spec_version: u64,
}

/// Why a task is created, and when it starts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Birth<'a> {
    pub start_after: TimestampMs,
    pub replaces: Option<TaskId>,
    pub is_restart: bool,
    /// The task starts while the one that it replaces is still running.
    pub is_start_first: bool,
    /// Task whose version the new task keeps. `None`: it gets the current version.
    pub spec_of: Option<&'a Task>,
}

impl<'a> Proposal<'a> {
    pub fn new(state: &'a State, now: TimestampMs, ids: &'a mut dyn FnMut() -> u128) -> Self {
        Self {
            state,
            now,
            ids,
            changes: Vec::new(),
            born: Vec::new(),
            stopped: BTreeSet::new(),
            undecided: BTreeSet::new(),
            wake_at: None,
            waits_for: None,
            is_halted: false,
        }
    }

    pub fn push(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Requests another pass over the current service. Ignores times in the past, because this pass has already
    /// considered them.
    pub fn wake(&mut self, at: TimestampMs) {
        if at > self.now {
            self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
        }
    }

    /// Tells a task to stop or to be removed. If the task has no node yet, removes its record immediately.
    pub fn stop(&mut self, view: &mut TaskView<'_>, desired: DesiredState, reason: &str) {
        if view.is_removed {
            return;
        }
        if view.task.status.state < TaskState::Assigned {
            self.remove(view);
        } else if desired > view.desired {
            self.set_desired(view, desired, reason);
            self.stopped.insert(view.task.id);
        }
    }

    pub fn set_desired(&mut self, view: &mut TaskView<'_>, desired: DesiredState, reason: &str) {
        let TaskView { task, .. } = view;
        self.push(Change::SetDesired { task: task.id, version: task.meta.version, desired, reason: reason.into() });
        view.desired = desired;
    }

    /// Removes a task's record.
    pub fn remove(&mut self, view: &mut TaskView<'_>) {
        self.push(Change::RemoveTask { task: view.task.id });
        self.stopped.insert(view.task.id);
        view.desired = DesiredState::Remove;
        view.is_removed = true;
    }

    /// Creates a task in a slot. The task starts immediately, or is prepared and waits if it must not start yet.
    pub fn create(&mut self, service: &Service, slot: &mut SlotView<'_>, birth: Birth<'_>) {
        let Birth { start_after, replaces, is_restart, is_start_first, spec_of } = birth;
        let waits = start_after > self.now || slot.is_stopping() || self.waits_for.is_some() && spec_of.is_none();
        let desired = if waits && !is_start_first { DesiredState::Ready } else { DesiredState::Running };
        let node = match slot.slot {
            Slot::Node(node) => Some(node),
            Slot::Number(_) => None,
        };
        let start_after = if start_after > self.now { start_after } else { TimestampMs(0) };
        // If the slot has a task on a lost or leaving node, the new task replaces that one.
        let replaces = slot.spare().map(|view| view.task.id).or(replaces);
        let task = NewTask {
            id: TaskId((self.ids)()),
            service: service.id,
            spec_version: service.spec_version,
            slot: slot.slot,
            node,
            desired,
            start_after,
            replaces,
            is_restart,
            spec_of: spec_of.map(|former| former.id),
        };
        self.wake(start_after);
        slot.is_filled = true;
        self.push(Change::CreateTask(Box::new(task.clone())));
        self.born.push(match spec_of {
            Some(former) => {
                Born { task, spec: kept_spec(&former.spec, &service.spec), spec_version: former.spec_version }
            }
            None => Born { task, spec: Arc::clone(&service.spec), spec_version: service.spec_version },
        });
    }

    /// Returns the changes in order. The changes for a new task follow each other, so that one log entry can contain
    /// all of them.
    pub fn assemble(self, unallocated: Vec<TaskId>, decisions: Vec<Decision>) -> Vec<Change> {
        let mut outcomes: BTreeMap<TaskId, Outcome> = decisions.into_iter().map(|d| (d.task, d.outcome)).collect_tree();
        let mut out = Vec::with_capacity(self.changes.len() + 2 * self.born.len() + outcomes.len());
        for change in self.changes {
            let born = match &change {
                Change::CreateTask(task) => Some(task.id),
                _ => None,
            };
            out.push(change);
            if let Some(task) = born {
                out.push(Change::AllocateTask { task });
                out.extend(outcomes.remove(&task).map(|o| placed(task, BORN_IN_THIS_ENTRY, o)));
            }
        }
        out.extend(
            unallocated.into_iter().filter(|t| !self.stopped.contains(t)).map(|task| Change::AllocateTask { task }),
        );
        for (id, outcome) in outcomes {
            let Some(task) = self.state.task(id) else { continue };
            let is_news = match &outcome {
                Outcome::Node(_) => true,
                Outcome::Unplaced { explanation } => task.status.error != **explanation,
            };
            if is_news {
                out.push(placed(id, task.meta.version, outcome));
            }
        }
        out
    }
}

fn placed(task: TaskId, version: u64, outcome: Outcome) -> Change {
    match outcome {
        Outcome::Node(node) => Change::AssignTask { task, version, node },
        Outcome::Unplaced { explanation } => Change::ExplainTask { task, version, error: explanation.to_string() },
    }
}
