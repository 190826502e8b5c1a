//! Tests that the work of a pass follows the size of a change, and not the size of the cluster.

use std::time::Duration;

use proptest::prelude::*;
use rswarm_types::command::{Body, Change};
use rswarm_types::service::Rebalance;
use rswarm_types::spec::{Dependency, DependencyCondition, NetworkSpec, ServiceSpec, SubnetSpec, UpdateConfig};
use rswarm_types::task::{Task, TaskStatus};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NanoCpus, NodeId, ServiceId, TimestampMs};

use super::random::{cluster, heal_and_check, step, take};
use crate::harness::{Lab, global, join_network, replicated};
use crate::orchestrate::Memory;
use crate::orchestrate::budget::{Budget, SWEEP_PAUSE, SWEEP_WORK};

/// Returns the work that an event causes until the cluster is at rest, and the number of changes.
fn cost(lab: &mut Lab, event: impl FnOnce(&mut Lab)) -> (usize, usize) {
    lab.settle();
    let (work, proposed) = (lab.work, lab.proposed);
    event(lab);
    lab.settle();
    (lab.work - work, lab.proposed - proposed)
}

fn fail(lab: &mut Lab, task: &Task) {
    let node = task.node.expect("it runs");
    let statuses = vec![(task.id, TaskStatus { state: TaskState::Failed, ..TaskStatus::default() })];
    lab.run(Body::Report { node, epoch: lab.node(node).session_epoch, statuses }).expect("accepted");
}

/// Returns a service of which each node can run one task.
fn greedy(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = replicated(name, replicas);
    spec.task.resources.reserve_cpu = NanoCpus(3_000_000_000);
    spec
}

#[test]
fn events_cost_the_same_in_a_cluster_of_four_times_the_size() {
    let costs = |nodes: u64| {
        let mut lab = Lab::new(nodes.into());
        let agent = lab.create(50, global("agent"));
        let web = lab.create(51, replicated("web", 2 * nodes));
        let session = cost(&mut lab, |lab| lab.connect(NodeId(2)));
        assert_eq!(session, (0, 0), "a new session concerns no task");
        let label =
            cost(&mut lab, |lab| lab.update_node(NodeId(2), |spec| drop(spec.labels.insert("a".into(), "b".into()))));
        let join = cost(&mut lab, |lab| assert_eq!(lab.join(1_000), NodeId(1_000)));
        let mut crash = |service: ServiceId| {
            cost(&mut lab, |lab| {
                let task = lab.running(service).remove(0);
                fail(lab, &task);
                lab.run_for(Duration::from_secs(10));
            })
        };
        let (of_agent, (work, changes)) = (crash(agent), crash(web));
        assert_eq!((lab.running(agent).len() as u64, lab.running(web).len() as u64), (nodes + 1, 2 * nodes));
        let search = lab.memory.search_work();
        lab.assert_converged();
        [label, join, of_agent, (work - search, changes)]
    };
    let small = costs(25);
    assert!(small.iter().all(|(work, _)| (1..60).contains(work)), "{small:?}");
    assert_eq!(small, costs(100));
}

#[test]
fn waiting_tasks_are_tried_only_after_a_change_that_can_help_them() {
    let mut lab = Lab::new(2);
    lab.memory = Memory::paced();
    let big = lab.create(50, greedy("big", 3_000));
    lab.run_for(Duration::from_secs(1));
    assert_eq!(lab.tasks(big).iter().filter(|task| task.is_unplaced()).count(), 2_998);
    let (work, _) = cost(&mut lab, |lab| assert_eq!(lab.create(51, replicated("web", 2)), ServiceId(51)));
    assert!(work < 50, "another service: {work}");
    let (work, _) = cost(&mut lab, |lab| lab.scale(ServiceId(51), 1));
    assert!(work < 50, "too little room: {work}");
    let (work, changes) = cost(&mut lab, |lab| assert_eq!(lab.join(4), NodeId(4)));
    assert_eq!(lab.running_slots(big), [1, 2, 3], "the oldest task gets the new node");
    assert!(work < 2 * Budget::LEADER.changes && changes < 10, "a new node: {work}, {changes}");

    // The sweep brings the explanations up to date.
    lab.now += 60_000;
    while lab.memory.sweep(&lab.state) < SWEEP_PAUSE {}
    lab.assert_converged();
}

#[test]
fn room_for_one_task_does_not_make_all_waiting_services_search_the_cluster() {
    let mut lab = Lab::new(200);
    lab.create(50, greedy("first", 200));
    lab.settle();
    for id in 100..200 {
        lab.create(id, greedy(&format!("s{id}"), 1));
    }
    let (work, _) = cost(&mut lab, |lab| assert_eq!(lab.join(1_000), NodeId(1_000)));
    assert_eq!(lab.running_nodes(ServiceId(100)), [1_000]);
    assert!(work < 4 * lab.memory.search_work(), "{work}");
}

#[test]
fn older_waiting_tasks_do_not_use_up_the_budget_of_every_pass() {
    let mut lab = Lab::new(1);
    lab.memory = Memory::with_budget(Budget { work: 10_000, changes: 5 });
    let [_, young] = [(50, "old", 10), (51, "young", 1)].map(|(id, name, replicas)| {
        let mut spec = replicated(name, replicas);
        spec.task.placement.constraints = vec![format!("node.labels.{name}==yes")];
        let id = lab.create(id, spec);
        lab.settle();
        id
    });
    // Each change of the node makes all waiting tasks due again.
    for label in ["young", "a", "b"] {
        lab.update_node(NodeId(2), |spec| drop(spec.labels.insert(label.into(), "yes".into())));
        lab.pass();
    }
    assert_eq!(lab.tasks(young)[0].status.state, TaskState::Assigned);
}

#[test]
fn a_rebalancing_keeps_its_limit_if_its_moves_take_several_passes() {
    let mut lab = Lab::new(1);
    let update = Some(UpdateConfig { parallelism: 0, ..UpdateConfig::default() });
    let web = lab.create(50, ServiceSpec { update, ..replicated("web", 20) });
    lab.settle();
    lab.join(3);
    lab.now += 1_000;
    lab.memory = Memory::with_budget(Budget { work: 10_000, changes: 4 });
    let rebalance = Rebalance { started: TimestampMs(lab.now), limit: 5, ..Rebalance::default() };
    let change = Change::SetRebalance { service: web, version: lab.service(web).meta.version, rebalance };
    lab.run(Body::Reconcile(vec![change])).expect("never refused");
    lab.run_for(Duration::from_secs(30));
    assert_eq!(lab.running_nodes(web).iter().filter(|node| **node == 3).count(), 5);
    assert_eq!(lab.service(web).rebalance.as_ref().map(|rebalance| rebalance.moved), Some(5));
}

#[test]
fn tasks_without_addresses_are_tried_only_when_one_may_be_free() {
    let mut lab = Lab::new(1);
    let subnet = "10.9.0.0/24".parse().expect("a subnet");
    let mut net = NetworkSpec { name: "net".into(), ..NetworkSpec::default() };
    net.ipam.subnets = vec![SubnetSpec { subnet, gateway: None, range: None, aux_addresses: Default::default() }];
    lab.network(9, net);
    let [first, second] = [(50, "first", 200), (51, "second", 1_000)].map(|(id, name, replicas)| {
        let mut spec = replicated(name, replicas);
        join_network(&mut spec, "net");
        let id = lab.create(id, spec);
        lab.settle();
        id
    });
    let running = lab.running(second).len();
    assert_eq!(cost(&mut lab, |lab| lab.connect(NodeId(2))), (0, 0));
    lab.scale(first, 100);
    lab.settle();
    assert_eq!(lab.running(second).len(), running + 100);
    lab.assert_converged();
}

#[test]
fn a_waiting_service_is_checked_only_when_its_dependency_changes() {
    let mut lab = Lab::new(1);
    let db = lab.create(50, replicated("db", 0));
    let depends_on = vec![Dependency { service: "db".into(), condition: DependencyCondition::Started }];
    let web = lab.create(51, ServiceSpec { depends_on, ..replicated("web", 100) });
    let (work, _) = cost(&mut lab, |lab| assert_eq!(lab.create(52, replicated("other", 1)), ServiceId(52)));
    assert!(work < 50 && lab.running(web).is_empty(), "{work}");
    lab.scale(db, 1);
    lab.settle();
    assert_eq!(lab.running(web).len(), 100);
}

#[test]
fn a_new_task_gets_its_node_in_the_next_pass_in_spite_of_a_huge_backlog() {
    let mut lab = Lab::new(5);
    lab.memory = Memory::paced();
    lab.settle();
    lab.create(50, replicated("huge", 3_000));
    for id in 100..200 {
        lab.create(id, replicated(&format!("s{id}"), 30));
    }
    for id in 1_000..1_003 {
        let (proposed, new) = (lab.proposed, lab.create(id, replicated(&format!("new{id}"), 1)));
        lab.pass();
        assert_eq!(lab.tasks(new)[0].status.state, TaskState::Assigned);
        assert!(lab.proposed - proposed <= 3 * 2 * Budget::LEADER.changes, "{}", lab.proposed - proposed);
    }
    assert!(lab.state.task_count() < 6_000, "the backlog was there all the time");
    lab.run_for(Duration::from_secs(1));
    assert_eq!(lab.state.tasks().filter(|task| task.status.state == TaskState::Running).count(), 6_003);
    lab.assert_converged();
}

/// Returns a cluster with 100 services of 30 tasks.
fn crowded() -> Lab {
    let mut lab = Lab::new(10);
    for id in 100..200 {
        lab.create(id, replicated(&format!("s{id}"), 30));
    }
    lab.settle();
    lab
}

#[test]
fn a_new_leader_reads_and_checks_the_cluster_in_small_steps() {
    let mut lab = crowded();
    lab.lose(NodeId(2));
    lab.memory = Memory::with_budget(Budget { work: 500, changes: 50 });
    for _ in 0..5 {
        assert!(!lab.pass(), "the scheduler does not know all tasks yet");
    }
    while lab.wake_at.is_some_and(|at| at.0 <= lab.now) {
        let work = lab.work;
        lab.pass();
        assert!(lab.work - work < 600, "{}", lab.work - work);
    }
    lab.settle();
    assert!((100..200).all(|id| lab.running(ServiceId(id)).len() == 30));
    lab.assert_converged();
}

#[test]
fn the_sweep_takes_small_steps_and_finds_a_missed_change() {
    let mut lab = crowded();
    let task = lab.running(ServiceId(100)).remove(0);
    fail(&mut lab, &task);
    lab.dirty = Default::default();
    assert!(!lab.pass());
    let (mut steps, mut time) = (0, Duration::ZERO);
    while time < SWEEP_PAUSE {
        let work = lab.work;
        time += lab.memory.sweep(&lab.state);
        lab.pass();
        assert!(lab.work - work < SWEEP_WORK, "{}", lab.work - work);
        steps += 1;
    }
    assert_eq!((steps, lab.tasks(ServiceId(100)).len()), (3, 31));
    assert!(time > SWEEP_PAUSE + Duration::from_secs(1), "{time:?}");
}

#[test]
fn a_large_service_rests_between_the_checks_of_its_update() {
    let mut lab = Lab::new(4);
    lab.memory = Memory::paced();
    let web = lab.create(50, replicated("web", 2_000));
    lab.run_for(Duration::from_secs(1));
    lab.update(web, |spec| {
        spec.task.force_update += 1;
        spec.update = Some(UpdateConfig { monitor: Duration::ZERO, ..UpdateConfig::default() });
    });
    let work = lab.work;
    lab.run_for(Duration::from_secs(1));
    assert!(lab.work - work < 60_000, "a tenth of the second: {}", lab.work - work);
    let version = lab.service(web).spec_version;
    assert!(lab.running(web).iter().filter(|task| task.spec_version == version).count() >= 3);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_random_history_converges_with_a_tiny_budget(
        steps in proptest::collection::vec(step(), 1..120),
        work in 2..20usize,
        changes in 2..6usize,
    ) {
        let mut lab = cluster();
        lab.memory = Memory::with_budget(Budget { work, changes });
        for step in steps {
            take(&mut lab, step);
        }
        heal_and_check(&mut lab);
    }
}
