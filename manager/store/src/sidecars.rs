//! Pairs the tasks of a sidecar with those of its leader, the service whose network or volumes it uses.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::service::Service;
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

use crate::State;

impl State {
    #[must_use]
    pub fn leader_of(&self, spec: &ServiceSpec) -> Option<&Arc<Service>> {
        let name = Some(&spec.task.container.host.leader).filter(|name| !name.is_empty())?;
        self.service(*self.indexes.service_names.get(name)?).filter(|leader| leader.spec.stack() == spec.stack())
    }

    #[must_use]
    pub fn sidecars_of(&self, spec: &ServiceSpec) -> Vec<&Arc<Service>> {
        let stack = spec.stack().filter(|_| spec.is_compose());
        let all = stack.into_iter().flat_map(|stack| self.services_labelled_with_stack(stack));
        all.filter(|other| !other.removing && other.spec.task.container.host.leader == spec.name).collect()
    }

    /// Returns the task with a node beside which a sidecar's slot must run. Volumes also come from a task that has ended.
    #[must_use]
    pub fn leading_task(&self, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Option<&Arc<Task>> {
        let leader = self.leader_of(spec)?;
        let tasks = self.tasks_of_slot(leader.id, self.paired_slot(service, slot, leader)?);
        let task = tasks.max_by_key(|task| (task.is_live(), task.created))?;
        let is_usable = task.is_live() || !spec.task.container.host.joins_leader() && task.ended_by_itself();
        (is_usable && task.status.state >= TaskState::Assigned).then_some(task)
    }

    /// Pairs slots with the same number, and then the others in their order, because scaling down leaves gaps.
    fn paired_slot(&self, service: ServiceId, slot: Slot, leader: &Service) -> Option<Slot> {
        let is_kept = |task: &&Arc<Task>| task.desired < DesiredState::Remove;
        if matches!(slot, Slot::Node(_)) || self.tasks_of_slot(leader.id, slot).any(|task| is_kept(&task)) {
            return Some(slot);
        }
        let slots = |id| self.tasks_of_service(id).filter(is_kept).map(|task| task.slot).collect::<BTreeSet<Slot>>();
        let (own, theirs) = (slots(service), slots(leader.id));
        if matches!(leader.spec.mode, ServiceMode::Replicated { replicas } if (theirs.len() as u64) < replicas) {
            return None;
        }
        let rank = own.difference(&theirs).filter(|other| **other < slot).count();
        theirs.difference(&own).chain(theirs.iter().cycle()).nth(rank).copied()
    }
}
