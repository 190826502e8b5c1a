//! Records which tasks of a project stand in for its home, and which ones return there.

use std::sync::Arc;

use rswarm_types::NodeId;
use rswarm_types::command::StackChange;
use rswarm_types::level::stored::HOME_LEVEL;
use rswarm_types::stack::Starting;
use rswarm_types::task::{Failover, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::Draft;
use crate::State;

impl State {
    /// Returns whether a task on a lost node stays wanted beside a running stand-in, because its container may still
    /// serve there.
    pub fn is_spare(&self, task: &Task) -> bool {
        let stands_in = |other: &Arc<Task>| other.id != task.id && other.is_stand_in() && other.is_live();
        task.spec.is_compose()
            && task.is_live()
            && task.node.and_then(|id| self.node(id)).is_some_and(|node| node.is_lost())
            && self.tasks_of_slot(task.service, task.slot).any(stands_in)
    }
}

impl Draft {
    /// Returns the part in a failover that a task gets with this node.
    pub(super) fn failover_on(&self, task: &Task, node: NodeId) -> Option<Failover> {
        let state = &self.state;
        let home = state.node(state.preferred_home(&task.spec).filter(|_| state.level() >= HOME_LEVEL)?)?;
        let earlier =
            || state.tasks_of_slot(task.service, task.slot).filter(|other| other.status.state >= TaskState::Assigned);
        let last = earlier().max_by_key(|other| other.created);
        if node == home.id {
            let has_served = last.is_some_and(|last| last.is_stand_in() && last.desired != DesiredState::Remove);
            return (has_served || earlier().any(|other| other.is_stand_in() && other.is_live()))
                .then_some(Failover::Return);
        }
        let is_under_way =
            last.is_some_and(|last| last.is_stand_in() || last.failover.is_some() && last.ended_by_itself());
        (task.spec.allows(home) && (!home.is_schedulable() || is_under_way)).then_some(Failover::StandIn)
    }

    /// Lets `up` try again to bring services back to their home.
    pub(super) fn forget_failed_returns(&mut self, change: &StackChange) {
        if change.starting != Starting::All {
            return;
        }
        let state = self.state.clone();
        for task in state.users_of_data(&change.name).flat_map(|service| state.tasks_of_service(service.id)) {
            if task.failover == Some(Failover::Return) && task.status.state.is_terminal() {
                self.put_task(Task { failover: None, ..Task::clone(task) });
            }
        }
    }
}
