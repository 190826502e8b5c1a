//! Collects the decisions of a pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_scheduler::{Decision, Outcome};
use rswarm_store::{State, kept_spec};
use rswarm_types::command::{Change, NewTask};
use rswarm_types::message::{Reason, TaskFailure};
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
    /// The slot whose own rules are being applied. `None`: the rules concern the whole service.
    pub slot: Option<Slot>,
    /// Time of the next pass over each slot of the current service, and over all of it.
    wakes: BTreeMap<Option<Slot>, TimestampMs>,
    /// Number of changes at which the current service has used up its share of the plan.
    limit: usize,
    /// Whether the plan lacks the later decisions about the current service, because of that limit.
    pub is_cut: bool,
    /// The work so far, in the unit of [`super::budget`].
    pub work: usize,
    /// What new tasks of the current service wait for after they have been prepared.
    pub waits_for: Option<Reason>,
    /// The tasks that the gate has kept from getting a node, until the user acts.
    pub held: BTreeSet<TaskId>,
    /// Whether the current service's update waits or fails. Slots that it has not reached then keep their version.
    pub is_halted: bool,
    /// See [`super::Memory::heard`].
    pub heard: BTreeMap<rswarm_types::NodeId, bool>,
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
    /// With `is_start_first`, the reason for the replacement.
    pub cause: Option<&'a Reason>,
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
            slot: None,
            wakes: BTreeMap::new(),
            limit: usize::MAX,
            is_cut: false,
            work: 0,
            heard: BTreeMap::new(),
            waits_for: None,
            held: BTreeSet::new(),
            is_halted: false,
        }
    }

    /// Begins the turn of a service, which may add about this many changes.
    pub fn begin_service(&mut self, share: usize) {
        self.limit = self.changes.len().saturating_add(share);
        (self.waits_for, self.is_halted) = (None, false);
    }

    /// Ends the turn of a service, and returns its timers.
    pub fn end_service(&mut self) -> BTreeMap<Option<Slot>, TimestampMs> {
        (self.limit, self.is_cut) = (usize::MAX, false);
        std::mem::take(&mut self.wakes)
    }

    /// Returns the number of changes so far.
    pub fn count(&self) -> usize {
        self.changes.len()
    }

    pub fn push(&mut self, change: Change) {
        self.is_cut |= self.changes.len() >= self.limit;
        if !self.is_cut {
            self.changes.push(change);
        }
    }

    /// Like [`Self::push`], also beyond the service's share, for a change that counts earlier ones of the plan.
    pub fn push_in_any_case(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Requests another pass over the current slot or service. Ignores times in the past, because this pass has already
    /// considered them.
    pub fn wake(&mut self, at: TimestampMs) {
        if at > self.now {
            let known = self.wakes.entry(self.slot).or_insert(at);
            *known = at.min(*known);
        }
    }

    /// Tells a task to stop or to be removed. If the task has no node yet, removes its record immediately.
    pub fn stop(&mut self, view: &mut TaskView<'_>, desired: DesiredState, reason: &Reason) {
        if view.is_removed {
            return;
        }
        if view.task.status.state < TaskState::Assigned {
            self.remove(view);
        } else if desired > view.desired {
            self.set_desired(view, desired, reason);
            self.stopped.extend((!self.is_cut).then_some(view.task.id));
        }
    }

    pub fn set_desired(&mut self, view: &mut TaskView<'_>, desired: DesiredState, reason: &Reason) {
        self.push_desired(view.task, desired, reason);
        view.desired = desired;
    }

    /// Like [`Self::set_desired`], for a task that has no view in this pass.
    pub fn push_desired(&mut self, task: &Task, desired: DesiredState, reason: &Reason) {
        let (reason, kind) = (reason.text.clone(), (!reason.text.is_empty()).then_some(reason.kind));
        self.push(Change::SetDesired { task: task.id, version: task.meta.version, desired, reason, kind });
    }

    /// Removes a task's record.
    pub fn remove(&mut self, view: &mut TaskView<'_>) {
        self.push(Change::RemoveTask { task: view.task.id });
        self.stopped.extend((!self.is_cut).then_some(view.task.id));
        view.desired = DesiredState::Remove;
        view.is_removed = true;
    }

    /// Creates a task in a slot. The task starts immediately, or is prepared and waits if it must not start yet.
    pub fn create(&mut self, service: &Service, slot: &mut SlotView<'_>, birth: Birth<'_>) {
        // One more change is allowed here, so that the limit never separates a stop from the replacement.
        self.is_cut |= self.changes.len() > self.limit;
        if self.is_cut {
            slot.is_filled = true;
            return;
        }
        let Birth { start_after, replaces, is_restart, is_start_first, spec_of, cause } = birth;
        let is_occupied = slot.is_stopping() || slot.live().any(|view| view.task.is_stand_in());
        let waits = start_after > self.now
            || is_occupied
            || service.is_stopped()
            || self.waits_for.is_some() && spec_of.is_none();
        let desired = if waits && !is_start_first { DesiredState::Ready } else { DesiredState::Running };
        let node = match slot.slot {
            Slot::Node(node) => Some(node),
            Slot::Number(_) => None,
        };
        let start_after = if start_after > self.now { start_after } else { TimestampMs(0) };
        // If the slot has a task on a lost or leaving node, the new task replaces that one.
        let spare = slot.spare().filter(|_| !slot.live().any(|view| view.task.is_stand_in()));
        let replaces = spare.map(|view| view.task.id).or(replaces);
        let cause = spare.and_then(|view| view.is_given_up.as_ref()).or(cause.filter(|_| is_start_first));
        let task = NewTask {
            cause: cause.map(|own| own.text.clone()).unwrap_or_default(),
            cause_kind: cause.map(|own| own.kind),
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
        self.changes.push(Change::CreateTask(Box::new(task.clone())));
        self.born.push(match spec_of {
            Some(former) => Born {
                task,
                spec: kept_spec(&former.spec, &self.state.spec_of_old_tasks(service)),
                spec_version: former.spec_version,
            },
            None => Born { task, spec: Arc::clone(&service.spec), spec_version: service.spec_version },
        });
    }

    /// Returns the changes in order. The changes for a new task follow each other, so that one log entry can contain
    /// all of them. An explanation that is younger than `kept_for` is not replaced.
    pub fn assemble(self, unallocated: Vec<TaskId>, decisions: Vec<Decision>, kept_for: Duration) -> Vec<Change> {
        let mut outcomes: BTreeMap<TaskId, Outcome> = decisions.into_iter().map(|d| (d.task, d.outcome)).collect_tree();
        let mut out = Vec::with_capacity(self.changes.len() + 2 * self.born.len() + outcomes.len());
        let placed = |task: TaskId, version: u64, outcome: Outcome| match outcome {
            Outcome::Node(node) => Change::AssignTask { task, version, node },
            Outcome::Unplaced { explanation } => {
                let kind = Some(if self.held.contains(&task) { TaskFailure::Held } else { TaskFailure::Other });
                Change::ExplainTask { task, version, error: explanation.to_string(), kind }
            }
        };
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
                Outcome::Unplaced { explanation } => {
                    let is_kept = task.is_unplaced() && self.now.since(task.status.applied) < kept_for;
                    !is_kept && task.status.error != **explanation
                }
            };
            if is_news {
                out.push(placed(id, task.meta.version, outcome));
            }
        }
        out
    }
}
