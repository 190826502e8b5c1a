//! Starts and stops the containers of projects while this node has no managers.
//!
//! The node changes its own copy of the orders, as if managers had never ended these tasks. The next orders of a
//! manager replace that copy.

use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments, Endpoint};
use rswarm_types::message::Cause;
use rswarm_types::spec::{Control, Role};
use rswarm_types::task::{EndpointState, Switch, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::{Agent, CallError};
use crate::plan::{Local, Orders, SandboxState, revival};

impl Agent {
    /// Makes a task wanted again, with an endpoint.
    pub(super) fn take_back_end(&mut self, id: TaskId) {
        let Some(mut orders) = self.orders.as_deref().cloned() else { return };
        let Some(task) = orders.tasks.get(id).cloned() else { return };
        // Only the first daemon knows of a boot.
        let is_empty = || !orders.tasks.iter().any(|own| self.is_running(own.id));
        if self.trust == Orders::Remembered && (self.host.is_after_boot() || is_empty()) {
            // The managers may have given the addresses of other nodes' tasks to other services by now.
            let runs = |own: &&Endpoint| self.tasks.get(own.task).is_some_and(|it| it.is_running() || it.is_reviving);
            orders.endpoints = orders.endpoints.iter().filter(runs).cloned().collect();
        } else if task.state.is_terminal() {
            // The task's own addresses are free again, so it must not meet other nodes with them.
            let stays = |other: &&Endpoint| !revival::is_peer(&task, other, &orders);
            orders.endpoints = orders.endpoints.iter().filter(stays).cloned().collect();
        }
        orders.endpoints.extend(endpoint(&task, &orders, self.tasks.get(id)));
        // The node reports its own state again to the next session.
        let state = if task.state.is_terminal() { TaskState::Running } else { task.state };
        orders.tasks.insert(AssignedTask {
            desired: DesiredState::Running,
            state,
            stop_at: 0,
            may_resume: false,
            ..task
        });
        self.ledger.put_orders(&orders);
        self.adopt(orders, true);
    }

    /// Takes the addresses from containers that run here, although the managers have ended their tasks. Other tasks may
    /// have these addresses by now.
    pub(super) fn detach_ended(&self, orders: &mut Assignments) {
        let is_there = |local: &Local| local.is_running() || local.is_reviving;
        let has_ended = |task: &&AssignedTask| {
            task.state.is_terminal() && task.spec.is_compose() && self.tasks.get(task.id).is_some_and(is_there)
        };
        let detach =
            |task: &AssignedTask| AssignedTask { attachments: Vec::new(), ingress: Default::default(), ..task.clone() };
        let ended: Vec<AssignedTask> = orders.tasks.iter().filter(has_ended).map(detach).collect();
        orders.tasks.extend(ended);
    }

    /// Records a user's `stop` or `start`, which the managers get with the task's next status. Also starts the container.
    pub(super) fn switch(&mut self, task: &AssignedTask, switch: Switch) -> Result<(), CallError> {
        let (orders, local) = (self.merged.clone().unwrap_or_default(), self.local(task.id).clone());
        let refusal = |why: &str| {
            CallError::Unreachable(format!("the managers do not answer, and {why}\n       look at: rswarm status"))
        };
        if orders.node.role != Role::Manager && orders.node.control != Control::Full {
            return Err(refusal("this worker may not change services"));
        }
        if orders
            .tasks
            .iter()
            .any(|other| other.service == task.service && other.slot != task.slot && other.starts_alone)
        {
            return Err(refusal("its replicas stop and start together"));
        }
        let must_start = switch == Switch::Start && !local.is_running() && !local.is_reviving;
        if must_start || !task.starts_alone {
            if let Some(why) = revival::obstacle(task, &local, (&orders, &self.tasks), self.trust) {
                return Err(refusal(&why));
            }
            if !local.status.state.is_terminal() || local.work.is_some() || local.sandbox != SandboxState::Absent {
                return Err(CallError::Conflict(format!("{} is still stopping; try again", task.spec.name)));
            }
            self.revive(task.id);
            self.local(task.id).revivals = 0;
        }
        let mut status = TaskStatus { switched: Some(switch), ..self.local(task.id).status.clone() };
        if must_start {
            status.error.clear();
        }
        self.report(task.id, status);
        if switch == Switch::Stop && local.is_reviving {
            self.local(task.id).stopped_by_hand = Some(crate::plan::grace(task));
        }
        Ok(())
    }

    /// Fails with a task's error if it has ended before its program ran.
    pub(super) fn check_start(&mut self, id: TaskId) -> Result<(), CallError> {
        let Local { status, was_seen_running, .. } = &*self.local(id);
        let has_failed = matches!(status.state, TaskState::Failed | TaskState::Rejected) && !was_seen_running;
        let error = if Cause::NoProgram.is_in(&status.error) { CallError::NotExecutable } else { CallError::Conflict };
        if has_failed { Err(error(status.error.clone())) } else { Ok(()) }
    }

    /// Returns why a project's container that its policy would restart stays down.
    pub(super) fn why_down(&self, id: TaskId, orders: &Assignments) -> Option<String> {
        let (task, local) = (orders.tasks.get(id)?, self.tasks.get(id)?);
        let is_alone = self.shared.news.borrow().connected.is_none();
        let is_wanted = task.starts_alone || task.desired == DesiredState::Running;
        let waits = is_alone && is_wanted && task.spec.is_compose() && revival::is_down(local);
        revival::obstacle(task, local, (orders, &self.tasks), self.trust).filter(|_| waits)
    }
}

fn endpoint(task: &AssignedTask, orders: &Assignments, local: Option<&Local>) -> Option<Endpoint> {
    let hostname = &task.spec.task.container.hostname;
    (!task.attachments.is_empty() || !task.ingress.is_empty()).then(|| Endpoint {
        task: task.id,
        service: task.service,
        node: orders.node.id,
        node_number: orders.node.number,
        slot: task.slot,
        spec_version: orders.endpoints.get(task.id).map_or(0, |known| known.spec_version),
        state: EndpointState::Ready,
        addresses: task.attachments.iter().map(|own| (own.network, own.addresses)).collect(),
        ingress: task.ingress,
        hostname: if hostname.contains("{{") { String::new() } else { hostname.clone() },
        container: local.and_then(|local| local.status.container),
    })
}
