//! I22: an update that waits or fails never stops self-healing, and never hangs. After the end of all faults, no slot
//! that has run is left with only a task that may not start. An unfinished update has a cause, and `status` shows it.

use std::collections::BTreeMap;

use rswarm_store::State;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;

pub const NAME: &str = "I22";

/// Returns the violations in a cluster that has come to rest. `is_shown` tells whether `status` reports that a service's
/// update makes no progress.
pub fn unmet(state: &State, is_shown: impl Fn(&Service) -> bool) -> Vec<String> {
    let mut unmet = Vec::new();
    for service in state.services().filter(|service| !service.removing) {
        let name = &service.spec.name;
        let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
        for task in state.tasks_of_service(service.id).filter(|task| task.desired < DesiredState::Remove) {
            slots.entry(task.slot).or_default().push(task);
        }
        for (slot, tasks) in &slots {
            let wanted = tasks.iter().filter(|task| task.is_live()).map(|task| task.desired).max();
            let is_paused =
                matches!(slot, Slot::Node(id) if state.node(*id).is_some_and(|node| !node.is_schedulable()));
            if wanted == Some(DesiredState::Ready) && tasks.iter().any(|task| task.has_run()) && !is_paused {
                unmet.push(format!("{NAME}: slot {slot} of service {name} has run, and its replacement may not start"));
            }
        }
        let progress = service.update.as_ref().map(|status| status.state);
        if !matches!(progress, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
            continue;
        }
        let is_unplaced = slots.values().flatten().any(|task| task.is_live() && task.is_unplaced());
        if !is_unplaced && !waits_for_others(state, service) {
            unmet.push(format!("{NAME}: the update of service {name} waits for nothing"));
        } else if !is_shown(service) {
            unmet.push(format!("{NAME}: status does not show that the update of service {name} waits"));
        }
    }
    unmet
}

/// Returns whether the service's current version waits for another service to complete. In the simulation, only services
/// without replicas do.
pub fn waits_for_others(state: &State, service: &Service) -> bool {
    let is_unfinished = |name: &str| {
        let mut others = state.services().filter(|other| other.spec.name == name && !other.removing);
        others.any(|other| other.spec.mode != ServiceMode::Replicated { replicas: 0 })
    };
    let mut tasks = state.tasks_of_service(service.id);
    service.spec.depends_on.iter().any(|dependency| is_unfinished(&dependency.service))
        && !tasks.any(|task| task.spec_version == service.spec_version && task.has_run())
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;
    use rswarm_types::spec::{Dependency, DependencyCondition};
    use rswarm_types::task_state::TaskState;
    use rswarm_types::{RequestId, ServiceId, TimestampMs};

    use super::*;
    use crate::invariants::fixture::{Cluster, NODE, spec};

    /// Returns a cluster with a running task whose update depends on this service.
    fn updating(dependency: &str) -> Cluster {
        let mut cluster = Cluster::new();
        cluster.service(11, spec("migrate"));
        cluster.service(10, spec("web"));
        cluster.task(10, 1, |task| task.running_since = TimestampMs(1));
        let mut spec = spec("web");
        spec.task.force_update = 1;
        spec.depends_on = vec![Dependency { service: dependency.into(), condition: DependencyCondition::Completed }];
        let (id, spec) = (ServiceId(10), spec.into());
        let body = Body::UpdateService {
            id,
            version: 0,
            spec,
            auth: None,
            rollback: false,
            revision: 0,
            accept_data: Vec::new(),
        };
        cluster.request(NODE, RequestId(0), body);
        cluster
    }

    #[test]
    fn an_update_may_wait_only_with_a_cause_that_status_shows() {
        assert_eq!(unmet(&updating("migrate").state, |_| true), [""; 0]);
        assert!(unmet(&updating("migrate").state, |_| false)[0].contains("status does not show"));
        assert!(unmet(&updating("gone").state, |_| true)[0].contains("waits for nothing"));
    }

    #[test]
    fn a_crashed_task_whose_replacement_waits_is_caught() {
        let mut cluster = updating("migrate");
        cluster.task(10, 2, |task| (task.desired, task.status.state) = (DesiredState::Ready, TaskState::Ready));
        assert_eq!(unmet(&cluster.state, |_| true), [""; 0], "a new slot may wait");
        cluster.task(10, 2, |task| (task.running_since, task.status.state) = (TimestampMs(1), TaskState::Failed));
        assert!(unmet(&cluster.state, |_| true)[0].contains("slot 2 of service web has run"));
    }
}
