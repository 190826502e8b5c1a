//! I12: after the end of all faults, the cluster reaches the desired state: the reconcilers have nothing left to do,
//! exactly the desired containers are running, and all managers have the same state.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::State;
use rswarm_types::constraint::Constraint;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::spec::{Availability, PortConfig, PublishMode, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, TaskId};

use super::i22_updates::waits_for_others;

pub const NAME: &str = "I12";

/// Containers and sandboxes that exist on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actual {
    /// Running containers.
    pub running: BTreeSet<TaskId>,
    /// All containers, including stopped ones.
    pub containers: BTreeSet<TaskId>,
    pub sandboxes: BTreeSet<TaskId>,
}

/// Facts for the check.
pub struct World<'a> {
    /// State of the leader.
    pub state: &'a State,
    /// Changes that the reconcilers would still make, as text.
    pub left_to_decide: Vec<String>,
    pub hosts: &'a BTreeMap<NodeId, Actual>,
}

/// Returns everything that differs from the desired state. Empty = the cluster has converged.
pub fn unmet(world: &World<'_>) -> Vec<String> {
    let state = world.state;
    let mut unmet: Vec<String> = world.left_to_decide.iter().map(|c| format!("left to decide: {c}")).collect();
    for node in state.nodes().filter(|n| n.status.state != NodeState::Ready) {
        unmet.push(format!("node {} is {}: {}", node.display_name(), node.status.state, node.status.message));
    }
    for network in state.networks().filter(|n| n.removing) {
        unmet.push(format!("network {} is still being removed", network.spec.name));
    }
    for service in state.services() {
        unmet.extend(of_service(state, service));
    }
    for task in state.tasks() {
        unmet.extend(of_task(state, task));
    }
    for (id, actual) in world.hosts {
        unmet.extend(of_host(state, *id, actual));
    }
    unmet
}

fn of_service(state: &State, service: &Service) -> Vec<String> {
    let name = &service.spec.name;
    if service.removing {
        return vec![format!("service {name} is still being removed")];
    }
    let mut unmet = Vec::new();
    let progress = service.update.as_ref().map(|u| u.state);
    // An update waits for its tasks. If no node accepts a task, the update cannot finish, and this is not an error.
    let in_vain = state.tasks_of_service(service.id).filter(|t| t.is_live() && waits_in_vain(state, t)).count();
    let waits = waits_for_others(state, service);
    if in_vain == 0 && !waits && matches!(progress, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
        unmet.push(format!("service {name} is still being updated"));
    }
    let is_paused = matches!(progress, Some(UpdateState::Paused | UpdateState::RollbackPaused));
    let held: Vec<&Task> = state.tasks_of_service(service.id).map(AsRef::as_ref).filter(|t| t.is_live()).collect();
    let slots: BTreeSet<Slot> = held.iter().map(|t| t.slot).collect();
    // In a start-first update, the new task shares its slot with the old one.
    if slots.len() != held.len() && slots.len() + in_vain < held.len() {
        unmet.push(format!("service {name} has {} live tasks in {} slots", held.len(), slots.len()));
    }
    // A paused node keeps its tasks but gets no new ones.
    let may_stay: BTreeSet<Slot> =
        state.nodes().filter(|n| n.spec.availability == Availability::Pause).map(|n| Slot::Node(n.id)).collect();
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => {
            let wanted = replicas + service.canary().map_or(0, |canary| canary.count(replicas));
            if slots.len() as u64 != wanted {
                unmet.push(format!("service {name} has {} of {wanted} slots filled", slots.len()));
            }
        }
        // The remaining tasks of a job end by themselves.
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {}
        ServiceMode::Global => {
            let wanted: BTreeSet<Slot> =
                state.nodes().filter(|n| belongs(&service.spec, n)).map(|n| Slot::Node(n.id)).collect();
            for missing in wanted.difference(&slots) {
                unmet.push(format!("global service {name} has no task on node {missing}"));
            }
            for surplus in slots.iter().filter(|s| !wanted.contains(s) && !may_stay.contains(s)) {
                unmet.push(format!("global service {name} has a task on node {surplus}"));
            }
        }
    }
    let is_old = |task: &&&Task| task.spec_version != service.spec_version && !may_stay.contains(&task.slot);
    let old = held.iter().filter(is_old).count();
    let is_rollback = matches!(progress, Some(UpdateState::RollbackStarted));
    let config = if is_rollback { service.spec.rollback } else { service.spec.update }.unwrap_or_default();
    let is_blocked = match config.parallelism {
        0 => old <= in_vain,
        at_once => at_once <= in_vain as u64,
    };
    // Canaries that cannot start keep all old tasks. If they could start, the update itself is reported above.
    if old > 0 && !is_paused && !is_blocked && !waits && service.canary().is_none() {
        unmet.push(format!("service {name} has {old} tasks of an older version"));
    }
    unmet
}

/// Returns whether the task is pending because no node accepts it.
fn waits_in_vain(state: &State, task: &Task) -> bool {
    let is_unplaced = task.status.state == TaskState::Pending && !task.status.error.is_empty();
    is_unplaced && !state.nodes().any(|node| takes(state, node, task))
}

/// Returns whether a global service should have a task on the node.
fn belongs(spec: &ServiceSpec, node: &Node) -> bool {
    node.is_schedulable() && constraints_hold(spec, node)
}

fn constraints_hold(spec: &ServiceSpec, node: &Node) -> bool {
    spec.task.placement.constraints.iter().all(|text| Constraint::parse(text).is_ok_and(|c| c.matches(node)))
}

fn of_task(state: &State, task: &Task) -> Option<String> {
    let name = task.name();
    let now = task.status.state;
    let is_drained =
        task.node.and_then(|id| state.node(id)).is_some_and(|n| n.spec.availability == Availability::Drain);
    let why = match task.desired {
        _ if is_drained && task.is_live() => Some("is still on a drained node".to_owned()),
        DesiredState::Ready if state.service(task.service).is_some_and(|s| waits_for_others(state, s)) => None,
        DesiredState::Ready => Some(format!("is {now} and still waits to be wanted")),
        DesiredState::Running if now == TaskState::Running || now.is_terminal() => None,
        DesiredState::Running if now == TaskState::Pending && !task.status.error.is_empty() => {
            let taker = state.nodes().find(|n| takes(state, n, task));
            taker.map(|n| format!("is not placed ({}) and node {} would take it", task.status.error, n.display_name()))
        }
        DesiredState::Running => Some(format!("is wanted running and is {now}")),
        _ if now < TaskState::Assigned => Some(format!("is {now} and not wanted any more")),
        _ if !now.is_terminal() => Some(format!("is wanted stopped and is {now}")),
        _ if !task.status.sandbox_gone => Some(format!("is {now} and its sandbox is not known to be gone")),
        _ => None,
    };
    why.map(|why| format!("task {name} {why}"))
}

/// Returns whether a node accepts the task. Checks the same conditions as the scheduler, but with separate code.
fn takes(state: &State, node: &Node, task: &Task) -> bool {
    let spec = &task.spec;
    if !belongs(spec, node) || task.node.is_some_and(|wanted| wanted != node.id) {
        return false;
    }
    let here: Vec<&Task> = state
        .tasks_on_node(node.id)
        .map(AsRef::as_ref)
        .filter(|t| t.status.state >= TaskState::Assigned && !t.status.state.is_terminal())
        .collect();
    let wants = &spec.task.resources;
    let cpus: u64 = here.iter().map(|t| t.spec.task.resources.reserve_cpu.0).sum();
    let memory: u64 = here.iter().map(|t| t.spec.task.resources.reserve_memory.0).sum();
    let ports = |spec: &ServiceSpec| -> Vec<PortConfig> {
        spec.endpoint.ports.iter().filter(|p| p.mode == PublishMode::Host).copied().collect()
    };
    let wanted_ports = ports(spec);
    let is_met = |port: &PortConfig| wanted_ports.iter().any(|wanted| wanted.meets(port));
    let mates = here.iter().filter(|t| t.service == task.service && t.desired <= DesiredState::Running).count() as u64;
    let most = spec.task.placement.max_replicas_per_node;
    (wants.reserve_cpu.0 == 0 || cpus + wants.reserve_cpu.0 <= node.description.cpus.0)
        && (wants.reserve_memory.0 == 0 || memory + wants.reserve_memory.0 <= node.description.memory.0)
        && !here.iter().any(|t| ports(&t.spec).iter().any(is_met))
        && (most == 0 || mates < most)
}

fn of_host(state: &State, id: NodeId, actual: &Actual) -> Vec<String> {
    let mut unmet = Vec::new();
    let Some(node) = state.node(id) else { return vec![format!("host {id} is no node")] };
    let name = node.display_name();
    let wanted: BTreeSet<TaskId> = state
        .tasks_on_node(id)
        .filter(|t| t.status.state == TaskState::Running && t.desired == DesiredState::Running)
        .map(|t| t.id)
        .collect();
    for task in wanted.difference(&actual.running) {
        unmet.push(format!("task {task} is running says the state, and has no running container on {name}"));
    }
    for task in actual.running.difference(&wanted) {
        unmet.push(format!("a container of task {task} runs on {name} and should not"));
    }
    for task in wanted.symmetric_difference(&actual.sandboxes) {
        unmet.push(format!("the sandbox of task {task} on {name} is not as wanted"));
    }
    for task in actual.containers.iter().filter(|task| state.task(**task).is_none()) {
        unmet.push(format!("what is left of task {task} on {name} is not removed"));
    }
    unmet
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;
    use rswarm_types::spec::NodeSpec;
    use rswarm_types::{RequestId, ServiceId};

    use super::*;
    use crate::invariants::fixture::{Cluster, NODE, spec};

    const TASK: TaskId = TaskId(500);

    /// Creates a converged cluster, lets the test change it, and returns the differences.
    fn check(spoil: impl FnOnce(&mut Cluster, &mut Actual, &mut Vec<String>)) -> Vec<String> {
        let mut cluster = Cluster::new();
        cluster.service(10, spec("s"));
        let mut actual = Actual { running: [TASK].into(), containers: [TASK].into(), sandboxes: [TASK].into() };
        let mut left = Vec::new();
        spoil(&mut cluster, &mut actual, &mut left);
        let hosts = BTreeMap::from([(NODE, actual)]);
        unmet(&World { state: &cluster.state, left_to_decide: left, hosts: &hosts })
    }

    fn run(task: &mut Task) {
        task.spec_version = 1;
    }

    #[test]
    fn a_cluster_in_its_desired_state_has_converged() {
        assert_eq!(check(|cluster, _, _| cluster.task_as(TASK, 10, 1, run)), [""; 0]);
    }

    #[test]
    fn every_difference_from_the_desired_state_is_caught() {
        type Spoil = fn(&mut Cluster, &mut Actual, &mut Vec<String>);
        let cases: [(&str, Spoil); 9] = [
            ("left to decide", |cluster, _, left| {
                cluster.task_as(TASK, 10, 1, run);
                left.push("something".into());
            }),
            ("0 of 1 slots", |_, actual, _| *actual = Actual::default()),
            ("no running container", |cluster, actual, _| {
                cluster.task_as(TASK, 10, 1, run);
                actual.running.clear();
            }),
            ("runs on", |cluster, actual, _| {
                cluster.task_as(TASK, 10, 1, run);
                actual.running.insert(TaskId(7));
            }),
            ("is not removed", |cluster, actual, _| {
                cluster.task_as(TASK, 10, 1, run);
                actual.containers.insert(TaskId(7));
            }),
            ("sandbox of task", |cluster, actual, _| {
                cluster.task_as(TASK, 10, 1, run);
                actual.sandboxes.clear();
            }),
            ("older version", |cluster, _, _| cluster.task_as(TASK, 10, 1, |task| task.spec_version = 0)),
            ("wanted stopped", |cluster, _, _| {
                cluster.task_as(TASK, 10, 1, |task| task.desired = DesiredState::Shutdown);
            }),
            ("would take it", |cluster, actual, _| {
                cluster.task_as(TASK, 10, 1, |task| {
                    run(task);
                    task.node = None;
                    task.status.state = TaskState::Pending;
                    task.status.error = "no suitable node".into();
                });
                *actual = Actual::default();
            }),
        ];
        for (expected, spoil) in cases {
            let unmet = check(spoil);
            assert!(unmet.iter().any(|u| u.contains(expected)), "{expected}: {unmet:?}");
        }
    }

    #[test]
    fn a_task_that_no_node_takes_may_wait() {
        let unmet = check(|cluster, actual, _| {
            let mut greedy = spec("s");
            greedy.task.resources.reserve_cpu = rswarm_types::units::NanoCpus(9_000_000_000);
            cluster.service(11, greedy);
            cluster.task_as(TASK, 10, 1, run);
            cluster.task_as(TaskId(501), 11, 1, |task| {
                run(task);
                task.node = None;
                task.status.state = TaskState::Pending;
                task.status.error = "no suitable node (insufficient resources on 1 node)".into();
            });
            actual.sandboxes = [TASK].into();
        });
        assert_eq!(unmet, [""; 0]);
    }

    #[test]
    fn an_update_may_wait_for_a_node_that_takes_its_task() {
        let unmet = |cpus| {
            check(|cluster, _, _| {
                cluster.task_as(TASK, 10, 1, run);
                let service = cluster.state.service(ServiceId(10)).unwrap();
                let mut spec = service.spec.as_ref().clone();
                spec.task.resources.reserve_cpu = rswarm_types::units::NanoCpus(cpus);
                let (id, version, spec) = (service.id, service.meta.version, spec.into());
                cluster.request(
                    NODE,
                    RequestId(0),
                    Body::UpdateService {
                        id,
                        version,
                        spec,
                        auth: None,
                        rollback: false,
                        revision: 0,
                        accept_data: Vec::new(),
                    },
                );
                let now = cluster.state.service(id).unwrap().spec_version;
                cluster.task_as(TaskId(501), 10, 1, |task| {
                    (task.spec_version, task.node) = (now, None);
                    task.status.state = TaskState::Pending;
                    task.status.error = "no suitable node".into();
                });
            })
        };
        assert_eq!(unmet(9_000_000_000), [""; 0]);
        let stands_still = unmet(1);
        assert!(stands_still.iter().any(|u| u.contains("is still being updated")), "{stands_still:?}");
    }

    #[test]
    fn a_paused_node_keeps_the_old_task_of_a_global_service_that_was_updated() {
        let unmet = |availability| {
            check(|cluster, actual, _| {
                cluster.task_as(TASK, 10, 1, run);
                cluster.service(11, ServiceSpec { mode: ServiceMode::Global, ..spec("everywhere") });
                cluster.task_as(TaskId(501), 11, 1, |task| task.slot = Slot::Node(NODE));
                let both = BTreeSet::from([TASK, TaskId(501)]);
                *actual = Actual { running: both.clone(), containers: both.clone(), sandboxes: both };
                let node = cluster.state.node(NODE).unwrap();
                let spec = NodeSpec { availability, ..node.spec.clone() };
                let body = Body::UpdateNode { node: NODE, version: node.meta.version, spec };
                cluster.request(NODE, RequestId(0), body);
            })
        };
        assert_eq!(unmet(Availability::Pause), [""; 0]);
        assert_eq!(unmet(Availability::Active), ["service everywhere has 1 tasks of an older version"]);
    }
}
