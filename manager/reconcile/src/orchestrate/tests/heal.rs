//! Tests that an update which waits or fails neither stops the replacement of tasks nor hangs.

use std::time::Duration;

use rswarm_types::service::UpdateState;
use rswarm_types::spec::{
    Availability, Dependency, DependencyCondition, FailureAction, ServiceSpec, UpdateConfig, UpdateOrder,
};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NanoCpus, NodeId, ServiceId, TaskId};

use super::update::{bump, lab, with_update};
use super::{MINUTE, SECOND};
use crate::harness::{Fate, Lab, global, replicated};

const ORDERS: [UpdateOrder; 2] = [UpdateOrder::StopFirst, UpdateOrder::StartFirst];

fn web(replicas: u64, order: UpdateOrder) -> ServiceSpec {
    with_update(replicas, UpdateConfig { order, ..UpdateConfig::default() })
}

/// Returns the `force_update` of each running task.
fn versions(lab: &Lab, id: ServiceId) -> Vec<u64> {
    lab.running(id).iter().map(|task| task.spec.task.force_update).collect()
}

/// Lets all running tasks crash. Later tasks of the first version run, and those of other versions meet `fate`.
fn crash(lab: &mut Lab, id: ServiceId, fate: Fate) {
    let running: Vec<TaskId> = lab.running(id).iter().map(|task| task.id).collect();
    lab.fate = Box::new(move |task| match task.spec.task.force_update {
        _ if running.contains(&task.id) => Fate::Ends(0, TaskState::Failed),
        0 => Fate::Runs,
        _ => fate,
    });
}

/// Starts an update that waits for a service without tasks, and returns that service.
fn update_that_waits(lab: &mut Lab, id: ServiceId) -> ServiceId {
    let db = lab.create(60, replicated("db", 0));
    lab.update(id, |spec| {
        spec.task.force_update = 1;
        spec.depends_on = vec![Dependency { service: "db".into(), condition: DependencyCondition::Healthy }];
    });
    lab.settle();
    db
}

#[test]
fn while_an_update_waits_crashes_lost_nodes_and_drains_are_healed_with_the_old_version() {
    for (order, batch) in ORDERS.into_iter().zip([200, 1]) {
        let (mut lab, web) = lab(web(3, order));
        lab.batch = batch;
        let db = update_that_waits(&mut lab, web);
        // More crashes than the history keeps.
        for _ in 0..7 {
            crash(&mut lab, web, Fate::Runs);
            lab.run_for(2 * SECOND);
            assert_eq!(versions(&lab, web), [0; 0], "the restart delay applies");
            lab.new_leader();
            lab.run_for(5 * SECOND);
            assert_eq!(versions(&lab, web), [0; 3], "{order}");
        }
        lab.lose(NodeId(2));
        lab.avail(NodeId(3), Availability::Drain);
        lab.run_for(5 * SECOND);
        assert_eq!((versions(&lab, web), lab.running_nodes(web)), (vec![0; 3], vec![4; 3]), "{order}");
        lab.assert_converged();
        lab.scale(db, 1);
        lab.run_for(MINUTE);
        assert_eq!((versions(&lab, web), lab.status(web).state), (vec![1; 3], UpdateState::Completed));
    }
}

#[test]
fn a_replacement_of_the_old_version_follows_the_present_constraints() {
    let mut spec = web(1, UpdateOrder::StopFirst);
    spec.task.placement.constraints = vec!["node.hostname==n2".into()];
    let (mut lab, web) = lab(spec);
    update_that_waits(&mut lab, web);
    for node in ["nowhere", "n4"] {
        lab.update(web, |spec| spec.task.placement.constraints = vec![format!("node.hostname=={node}")]);
        lab.run_for(SECOND);
    }
    assert_eq!((versions(&lab, web), lab.running_nodes(web)), (vec![0], vec![4]));
    lab.assert_converged();
}

#[test]
fn tasks_that_never_started_still_wait_when_their_service_is_updated() {
    let mut lab = Lab::new(1);
    lab.create(60, replicated("db", 0));
    let depends_on = vec![Dependency { service: "db".into(), condition: DependencyCondition::Started }];
    let web = lab.create(50, ServiceSpec { depends_on, ..replicated("web", 1) });
    lab.settle();
    bump(&mut lab, web);
    lab.run_for(MINUTE);
    assert_eq!(versions(&lab, web), [0; 0]);
}

#[test]
fn a_failed_update_does_not_spread_its_broken_version_through_crashes() {
    for (order, failure_action, untouched) in [
        (UpdateOrder::StopFirst, FailureAction::Pause, 2),
        (UpdateOrder::StartFirst, FailureAction::Pause, 3),
        (UpdateOrder::StartFirst, FailureAction::Continue, 3),
    ] {
        let (mut lab, web) = lab(with_update(3, UpdateConfig { order, failure_action, ..UpdateConfig::default() }));
        lab.fate = Box::new(|task| if task.spec.task.force_update == 1 { Fate::FailsAtOnce } else { Fate::Runs });
        bump(&mut lab, web);
        lab.run_for(MINUTE);
        for _ in 0..3 {
            crash(&mut lab, web, Fate::FailsAtOnce);
            lab.run_for(20 * SECOND);
            assert_eq!(versions(&lab, web), vec![0; untouched], "{order} {failure_action}");
        }
    }
}

#[test]
fn an_old_task_is_restarted_beside_a_new_one_that_finds_no_node() {
    let (mut lab, web) = lab(web(2, UpdateOrder::StartFirst));
    let reserve =
        |cpus: u64| move |spec: &mut ServiceSpec| spec.task.resources.reserve_cpu = NanoCpus(cpus * 1_000_000_000);
    bump(&mut lab, web);
    lab.update(web, reserve(9));
    lab.run_for(SECOND);
    crash(&mut lab, web, Fate::Runs);
    lab.run_for(10 * SECOND);
    assert_eq!(versions(&lab, web), [0, 0]);
    lab.assert_converged();
    lab.update(web, reserve(1));
    lab.run_for(MINUTE);
    assert_eq!((versions(&lab, web), lab.status(web).state), (vec![1, 1], UpdateState::Completed));
}

#[test]
fn an_update_moves_on_from_a_full_disk_or_ends_if_all_disks_are_full() {
    for (order, parallelism) in ORDERS.into_iter().flat_map(|order| [(order, 1), (order, 2)]) {
        let (mut lab, web) = lab(with_update(3, UpdateConfig { order, parallelism, ..UpdateConfig::default() }));
        lab.fate = Box::new(|task| if task.node == Some(NodeId(4)) { Fate::Runs } else { Fate::LacksSpace });
        bump(&mut lab, web);
        lab.run_for(2 * MINUTE);
        assert_eq!((lab.status(web).state, lab.running_nodes(web)), (UpdateState::Completed, vec![4; 3]), "{order}");
        lab.fate = Box::new(|_| Fate::LacksSpace);
        bump(&mut lab, web);
        lab.run_for(Duration::from_secs(120));
        assert_eq!(lab.status(web).state, UpdateState::Paused, "{order}");
    }
}

#[test]
fn a_node_that_missed_a_successful_update_gets_the_new_version_although_another_task_is_stuck() {
    let (mut lab, agent) = lab(global("agent"));
    lab.avail(NodeId(2), Availability::Drain);
    lab.settle();
    bump(&mut lab, agent);
    lab.run_for(MINUTE);
    assert_eq!(lab.status(agent).state, UpdateState::Completed);
    let slow = lab.join(5);
    lab.cut.extend([slow]);
    lab.run_for(MINUTE);
    lab.avail(NodeId(2), Availability::Active);
    lab.run_for(SECOND);
    assert_eq!(versions(&lab, agent), [1; 3]);
}
