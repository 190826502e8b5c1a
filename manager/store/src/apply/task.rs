//! Commands for tasks, from creation to removal. After the assignment, the node's agent moves the task forward.

use std::sync::Arc;

use rswarm_types::command::{NewTask, RestartHistory};
use rswarm_types::constraint::Constraint;
use rswarm_types::level::stored::HEALING_LEVEL;
use rswarm_types::message::{StopReason, TaskFailure};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::spec::{Availability, Placement, RestartPolicy, ServiceSpec};
use rswarm_types::task::{Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, TaskId, TimestampMs};

use super::Draft;
use crate::home;
use crate::indexes::{fixed_host_ports, held_addresses};

/// Returns the spec for a task that keeps an earlier version of its service. It has the placement of `current`.
/// Only the platforms belong to the earlier image.
pub fn kept_spec(former: &Arc<ServiceSpec>, current: &ServiceSpec) -> Arc<ServiceSpec> {
    let placement = Placement { platforms: former.task.placement.platforms.clone(), ..current.task.placement.clone() };
    let mut spec = Arc::clone(former);
    if spec.task.placement != placement {
        Arc::make_mut(&mut spec).task.placement = placement;
    }
    spec
}

impl Draft {
    /// Creates a task. Does nothing if the service has changed, or if the slot has a live task other than the one to be
    /// replaced.
    pub(super) fn create_task(&mut self, new: &NewTask) {
        let Some(service) = self.state.service(new.service).filter(|service| !service.removing) else { return };
        let is_stray = new.node.is_some_and(|node| self.state.node(node).is_none());
        if service.spec_version != new.spec_version || self.state.task(new.id).is_some() || is_stray {
            return;
        }
        let is_taken = |mate: &Arc<Task>| mate.is_live() && Some(mate.id) != new.replaces && !self.state.is_spare(mate);
        if self.state.tasks_of_slot(new.service, new.slot).any(is_taken) {
            return;
        }
        let (spec, spec_version) = match new.spec_of.map(|id| self.state.task(id)) {
            None => (Arc::clone(&service.spec), service.spec_version),
            Some(Some(former)) if former.service == new.service => {
                (kept_spec(&former.spec, &self.state.spec_of_old_tasks(service)), former.spec_version)
            }
            Some(_) => return,
        };
        if new.is_restart {
            self.count_restart(new, spec_version, &spec.task.restart);
        }
        self.put_task(Task {
            id: new.id,
            meta: self.made(),
            service: new.service,
            slot: new.slot,
            node: new.node,
            spec,
            spec_version,
            status: TaskStatus { message: "created".into(), at: self.wall, applied: self.at, ..TaskStatus::default() },
            desired: new.desired,
            start_after: new.start_after,
            replaces: new.replaces,
            cause: new.cause.clone(),
            cause_kind: new.cause_kind,
            created: self.at,
            ..Task::default()
        });
    }

    fn count_restart(&mut self, new: &NewTask, spec_version: u64, policy: &RestartPolicy) {
        let mut history = self.history(new.service, new.slot, spec_version);
        history.attempts += 1;
        // The times matter only if the restart policy limits the attempts within a window.
        let window_ms = u64::try_from(policy.window.as_millis()).unwrap_or(u64::MAX);
        let is_inside = |time: &TimestampMs| self.at.0.saturating_sub(time.0) <= window_ms;
        history.times.retain(is_inside);
        if window_ms > 0 && policy.max_attempts > 0 {
            history.times.push(self.at);
            let surplus = (history.times.len() as u64).saturating_sub(policy.max_attempts);
            history.times.drain(..usize::try_from(surplus).unwrap_or(0));
        } else {
            history.times.clear();
        }
        self.state.put_restarts(history);
    }

    /// Returns the slot's restart history. The counts start over with each new version of the service.
    pub(super) fn history(
        &self,
        service: rswarm_types::ServiceId,
        slot: rswarm_types::task::Slot,
        spec_version: u64,
    ) -> RestartHistory {
        let known = self.state.restarts(service, slot).map(|history| history.as_ref().clone());
        match known {
            Some(history) if history.spec_version == spec_version => history,
            other => {
                let RestartHistory { home, succeeded_at, failed_at, .. } = other.unwrap_or_default();
                RestartHistory { service, slot, spec_version, home, succeeded_at, failed_at, ..Default::default() }
            }
        }
    }

    /// Gives a new task its addresses and moves it to `Pending`. If that fails, writes the reason to the task's status.
    pub(super) fn allocate_task(&mut self, id: TaskId) {
        let Some(mut task) = self.task(id) else { return };
        if task.allocated || task.status.state != TaskState::New || !task.is_live() {
            return;
        }
        match self.task_addresses(&task) {
            Ok(addresses) => {
                task.attachments = addresses.attachments;
                task.ingress = addresses.ingress;
                self.hand_over_addresses(&mut task);
                task.allocated = true;
                task.status.state = TaskState::Pending;
                task.status.message = "pending task scheduling".into();
                task.status.error.clear();
            }
            Err(refusal) => {
                let error = refusal.to_string();
                if task.status.error == error {
                    return;
                }
                (task.status.error, task.status.error_kind) = (error, self.state.storable(TaskFailure::Other));
            }
        }
        self.stamp(&mut task);
        self.put_task(task);
    }

    /// Assigns a task to a node. Does nothing if the node can no longer run the task.
    ///
    /// The scheduler checks the same conditions, but possibly on an older state.
    pub(super) fn assign_task(&mut self, id: TaskId, version: u64, node_id: NodeId) {
        let Some(mut task) = self.current_task(id, version) else { return };
        let is_elsewhere = task.node.is_some_and(|node| node != node_id);
        if task.status.state != TaskState::Pending || !task.is_live() || is_elsewhere {
            return;
        }
        if !self.state.node(node_id).is_some_and(|node| self.takes(node, &task)) {
            return;
        }
        if self.state.address_holder(&task).is_some() {
            return;
        }
        if !task.spec.task.container.host.leader.is_empty() {
            let leader = self.state.leading_task(task.service, task.slot, &task.spec);
            let Some(leader) = leader.filter(|leader| leader.node == Some(node_id)) else { return };
            task.leader = Some(leader.id);
        }
        self.hand_over_addresses(&mut task);
        task.failover = self.failover_on(&task, node_id);
        task.node = Some(node_id);
        task.status.state = TaskState::Assigned;
        task.status.message = "scheduler assigned task to node".into();
        task.status.error.clear();
        self.stamp(&mut task);
        self.put_task(task);
    }

    fn takes(&self, node: &Node, task: &Task) -> bool {
        let load = self.state.load(node.id);
        let wanted = task.spec.booked();
        let fits = |wanted: u64, reserved: u64, total: u64| {
            wanted == 0 || reserved.checked_add(wanted).is_some_and(|sum| sum <= total)
        };
        let constraints = &task.spec.task.placement.constraints;
        let matches = |expression: &String| Constraint::parse(expression).is_ok_and(|c| c.matches(node));
        let groups = self.state.groups_of(task.service, task.slot, &task.spec);
        // A drained node runs the tasks of its managed volumes until these have moved.
        let is_up = node.status.state == NodeState::Ready && !node.description.is_leaving;
        let keeps = !groups.is_empty() && is_up && node.spec.availability == Availability::Drain;
        (node.is_schedulable() || keeps)
            && groups.iter().all(|(_, group)| group.owner == Some(node.id) && group.may_start())
            && constraints.iter().all(matches)
            && fits(wanted.reserve_cpu.0, load.cpu.0, node.description.cpus.0)
            && fits(wanted.reserve_memory.0, load.memory.0, node.description.memory.0)
            && self.has_generic_resources(node, task)
            && fixed_host_ports(task).all(|port| !self.state.is_host_port_used(node.id, port))
            && !self.is_crowded(node.id, task)
    }

    /// Returns whether the node has enough generic resources left for the task.
    fn has_generic_resources(&self, node: &Node, task: &Task) -> bool {
        let is_there =
            |other: &&Arc<Task>| other.status.state >= TaskState::Assigned && !other.status.state.is_terminal();
        task.spec.task.generic_resources.iter().all(|(kind, wanted)| {
            let others = self.state.tasks_on_node(node.id).filter(is_there);
            let taken: u64 = others.filter_map(|other| other.spec.task.generic_resources.get(kind)).sum();
            taken.saturating_add(*wanted) <= node.description.generic(kind)
        })
    }

    /// Returns whether the node already runs the maximum number of replicas of the task's service.
    fn is_crowded(&self, node: NodeId, task: &Task) -> bool {
        let max = task.spec.task.placement.max_replicas_per_node;
        let is_counted = |mate: &&Arc<Task>| {
            let state = mate.status.state;
            let is_here = state >= TaskState::Assigned && !state.is_terminal();
            mate.service == task.service && is_here && mate.desired <= DesiredState::Running
        };
        // Check the limit first: most services have none, and then counting is unnecessary.
        max > 0 && self.state.tasks_on_node(node).filter(is_counted).count() as u64 >= max
    }

    pub(super) fn explain_task(&mut self, id: TaskId, version: u64, error: &str, kind: Option<TaskFailure>) {
        let Some(mut task) = self.current_task(id, version) else { return };
        if task.status.state <= TaskState::Pending && task.status.error != error {
            (task.status.error, task.status.error_kind) = (error.into(), kind);
            self.stamp(&mut task);
            self.put_task(task);
        }
    }

    pub(super) fn set_desired(
        &mut self,
        id: TaskId,
        version: u64,
        desired: DesiredState,
        reason: &str,
        kind: Option<StopReason>,
    ) {
        let Some(mut task) = self.current_task(id, version) else { return };
        if desired <= task.desired {
            return;
        }
        if task.desired < DesiredState::Shutdown && desired >= DesiredState::Shutdown {
            task.stop_at = self.index;
            (task.desired_reason, task.reason_kind) = (reason.into(), kind);
        }
        task.desired = desired;
        self.put_task(task);
    }

    /// Removes a task's record. Does nothing if an agent still works on the task, or if the task holds an address.
    pub(super) fn remove_task(&mut self, id: TaskId) {
        let Some(task) = self.task(id) else { return };
        let is_assigned = task.status.state >= TaskState::Assigned;
        let holds_address = held_addresses(&task, self.state.indexes.ingress).next().is_some();
        if is_assigned && (!task.status.state.is_terminal() || holds_address) {
            return;
        }
        self.note_task(&task);
        self.state.remove_task(id);
        self.keep_addresses(&task);
        self.remember_home(&task);
        self.remember_run(&task);
        self.remember_image_port(&task);
        if self.state.tasks_of_slot(task.service, task.slot).next().is_none() {
            // This was the slot's last task. Delete the restart history, except for the node that has the slot's data.
            let home = self.state.restarts(task.service, task.slot).and_then(|history| history.home.clone());
            self.state.remove_restarts(task.service, task.slot);
            if home.is_some() {
                let Task { service, slot, spec_version, .. } = task;
                self.state.put_restarts(RestartHistory { service, slot, spec_version, home, ..Default::default() });
            }
        }
    }

    /// Remembers on which node the task left its data, for later tasks of the same slot.
    fn remember_home(&mut self, task: &Task) {
        if self.state.level() < 2 || self.state.service(task.service).is_none_or(|service| service.removing) {
            return;
        }
        let Some(home) = home::of_task(task) else { return };
        let &Task { service, slot, spec_version, .. } = task;
        let known = self.state.restarts(service, slot).map(|history| history.as_ref().clone());
        let history = known.unwrap_or_else(|| RestartHistory { service, slot, spec_version, ..Default::default() });
        if history.home.as_ref().is_none_or(|known| known.at <= home.at) {
            self.state.put_restarts(RestartHistory { home: Some(home), ..history });
        }
    }

    /// Remembers when a job's task succeeded or failed. Otherwise, a series of failures would hide the last success.
    fn remember_run(&mut self, task: &Task) {
        if self.state.level() < HEALING_LEVEL || !task.spec.runs_to_an_end() || !task.ended_by_itself() {
            return;
        }
        let &Task { service, slot, spec_version, .. } = task;
        let known = self.state.restarts(service, slot).map(|history| history.as_ref().clone());
        let mut history = known.unwrap_or_else(|| RestartHistory { service, slot, spec_version, ..Default::default() });
        let is_success = task.status.state == TaskState::Complete;
        let at = if is_success { &mut history.succeeded_at } else { &mut history.failed_at };
        *at = task.status.at.max(*at);
        self.state.put_restarts(history);
    }

    /// Returns a service's task if it still has this version, on which a reconciler based its decision. Earlier changes
    /// in the same log entry are allowed.
    fn current_task(&self, id: TaskId, version: u64) -> Option<Task> {
        let is_current = |task: &Task| task.meta.version == version || task.meta.version == self.index;
        self.task(id).filter(|task| is_current(task) && !task.is_attachment())
    }

    fn stamp(&self, task: &mut Task) {
        task.status.at = self.wall;
        task.status.applied = self.at;
    }
}
