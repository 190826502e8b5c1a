//! Stops the containers when the host shuts down, so that they return after the boot.

use std::collections::BTreeSet;

use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::message::HOST_RESTARTED;
use rswarm_types::standalone::{RestartRule, Standalone};

use super::Agent;
use crate::plan::{Container, is_awaited_at_shutdown, shutdown_grace};

impl Agent {
    /// Orders the running containers to stop, each after its dependents have ended. A container that has already got its
    /// stop signal gets no second one.
    pub(super) fn stop_running(&mut self, orders: &Assignments) {
        let local = |task: &AssignedTask| self.tasks.get(task.id).filter(|local| local.is_running());
        let running: Vec<&AssignedTask> = orders.tasks.iter().filter(|task| local(task).is_some()).collect();
        let waiting = || running.iter().filter(|task| local(task).is_some_and(|own| own.stopped_by_hand.is_none()));
        let awaited = running.iter().filter(|task| is_awaited_at_shutdown(task));
        let needed: BTreeSet<&String> = awaited.flat_map(|task| &task.spec.depends_on).map(|on| &on.service).collect();
        let mut due: Vec<_> = waiting().filter(|task| !needed.contains(&task.spec.name)).collect();
        // In a cycle of dependencies, nobody would stop first.
        if due.is_empty() && waiting().count() == running.len() {
            due = waiting().collect();
        }
        for task in due {
            self.host.mark_shut_down(task.id);
            self.local(task.id).stopped_by_hand = Some(shutdown_grace(task));
        }
    }

    /// Returns the state of a container for the plan. A container that a shutdown has stopped has not finished its work,
    /// even if it exits with 0. Wherever the exit code would decide about the next run, it counts as lost.
    pub(super) fn as_planned(&self, id: TaskId, container: &Container) -> Container {
        let heeds_code = |record: &Standalone| matches!(record.restart, RestartRule::OnFailure { .. });
        let is_interrupted = matches!(container, Container::Exited { .. })
            // Do not read the disk again for an exit that is known.
            && self.tasks.get(id).is_none_or(|local| local.container.as_ref() != Some(container))
            && self.standalones.records.get(id).is_none_or(heeds_code)
            && self.host.was_shut_down(id);
        if is_interrupted { Container::Lost(HOST_RESTARTED.into()) } else { container.clone() }
    }
}
