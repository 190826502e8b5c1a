//! Counts the objects of the cluster, for metrics.

use rswarm_domains::status;
use rswarm_metrics::{Cluster, ServiceTasks};
use rswarm_raft::MemberId as RaftMember;
use rswarm_store::State;
use rswarm_types::node::NodeState;
use rswarm_types::payload::PayloadKind;
use rswarm_types::task_state::TaskState;

use super::services::running_and_desired;
use crate::core::Core;
use crate::standings::Standing;

const NODE_STATES: [NodeState; 4] = [NodeState::Unknown, NodeState::Down, NodeState::Ready, NodeState::Disconnected];

impl Core {
    /// Counts the cluster's objects. Returns `None` on other managers than the leader, so that each object is counted
    /// once, and on a leader without a majority, whose state may be outdated.
    pub fn census(&self) -> Option<Cluster> {
        let snapshot = (self.consensus.leads() && self.consensus.hears_leader()).then(|| self.consensus.local())?;
        let (status, standings) = (self.consensus.engine().status(), self.standings.all());
        let is_reachable = |member: &&RaftMember| {
            **member == status.member
                || standings.get(&rswarm_types::MemberId(member.0)).is_some_and(Standing::is_heard)
        };
        let managers_reachable = status.voters.keys().filter(is_reachable).count();
        let managers_unreachable = status.voters.len() - managers_reachable;
        let certificates = status::certificates(&snapshot.state, snapshot.edge(), self.consensus.wall()).into_iter();
        let certificates = certificates.filter_map(|(name, status)| Some((name.into(), status.validity?.1.0 / 1_000)));
        let certificates = certificates.collect();
        Some(Cluster { managers_reachable, managers_unreachable, certificates, ..count(&snapshot.state) })
    }
}

fn count(state: &State) -> Cluster {
    let mut nodes = NODE_STATES.map(|state| (state, 0));
    for node in state.nodes() {
        nodes.iter_mut().filter(|(state, _)| *state == node.status.state).for_each(|(_, count)| *count += 1);
    }
    let mut tasks = TaskState::ALL.map(|state| (state, 0));
    for task in state.tasks().filter(|task| !task.is_attachment()) {
        tasks.iter_mut().filter(|(state, _)| *state == task.status.state).for_each(|(_, count)| *count += 1);
    }
    let payloads = |kind| state.payloads().filter(|payload| payload.spec.kind == kind).count();
    let services = state.services().map(|service| {
        let (running, desired) = running_and_desired(state, service);
        let has_goal = !service.spec.mode.is_job() && !service.removing;
        ServiceTasks { name: service.spec.name.clone(), running, desired: has_goal.then_some(desired) }
    });
    Cluster {
        nodes: nodes.map(|(state, count)| (state.to_string(), count)).into(),
        tasks: tasks.map(|(state, count)| (state.to_string(), count)).into(),
        networks: state.networks().count(),
        secrets: payloads(PayloadKind::Secret),
        configs: payloads(PayloadKind::Config),
        services: services.collect(),
        ..Cluster::default()
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::ServiceMode;

    use super::*;
    use crate::orchestrate::harness::{Lab, replicated};

    #[test]
    fn tasks_on_a_lost_node_are_not_running_and_jobs_have_no_goal() {
        let mut lab = Lab::new(2);
        lab.create(50, replicated("web", 2));
        let job = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
        lab.create(51, rswarm_types::spec::ServiceSpec { mode: job, ..replicated("backup", 1) });
        lab.settle();
        let counted = count(&lab.state);
        let of = |all: &[(String, usize)], state: &str| all.iter().find(|(name, _)| name == state).map(|(_, n)| *n);
        assert_eq!((of(&counted.nodes, "ready"), of(&counted.nodes, "down")), (Some(2), Some(0)));
        assert_eq!(of(&counted.tasks, "running"), Some(3));
        let web = ServiceTasks { name: "web".into(), running: 2, desired: Some(2) };
        let backup = ServiceTasks { name: "backup".into(), running: 1, desired: None };
        assert_eq!(counted.services, [web.clone(), backup]);
        let lost = lab.state.tasks_of_service(rswarm_types::ServiceId(50)).next().unwrap().node.unwrap();
        lab.lose(lost);
        assert_eq!(count(&lab.state).services[0], ServiceTasks { running: 1, ..web });
    }
}
