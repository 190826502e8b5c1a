//! Tests that a drain moves tasks as an update would, and always ends.

use rswarm_types::spec::{Availability, ServiceSpec, UpdateConfig, UpdateOrder};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::DrainPolicy;
use rswarm_types::{NodeId, ServiceId};

use super::update::{bump, with_update};
use super::{MINUTE, SECOND};
use crate::harness::{Fate, Lab, database};

const DRAINED: NodeId = NodeId(2);

fn start_first() -> UpdateConfig {
    UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() }
}

/// Returns a cluster in which all tasks of a service run on [`DRAINED`], and another node is empty.
fn crowded(spec: ServiceSpec) -> (Lab, ServiceId) {
    let mut lab = Lab::new(1);
    let service = lab.create(50, spec);
    lab.settle();
    lab.join(3);
    (lab, service)
}

/// Drains the node, and returns the minimum and the maximum number of tasks that serve meanwhile.
fn drain(lab: &mut Lab, id: ServiceId) -> (usize, usize) {
    lab.avail(DRAINED, Availability::Drain);
    let mut counts = Vec::new();
    for round in 0..100 {
        if round % 7 == 0 {
            lab.new_leader();
        }
        lab.pass();
        counts.push(lab.running(id).len());
        lab.agents();
        counts.push(lab.running(id).len());
    }
    counts.sort_unstable();
    (counts[0], counts[counts.len() - 1])
}

#[test]
fn order_and_parallelism_bound_what_is_missing_and_what_is_too_much() {
    for (order, parallelism, expected) in [
        (UpdateOrder::StopFirst, 1, (3, 4)),
        (UpdateOrder::StopFirst, 2, (2, 4)),
        (UpdateOrder::StopFirst, 0, (0, 4)),
        (UpdateOrder::StartFirst, 1, (4, 5)),
        (UpdateOrder::StartFirst, 3, (4, 7)),
    ] {
        let (mut lab, web) = crowded(with_update(4, UpdateConfig { order, parallelism, ..UpdateConfig::default() }));
        assert_eq!(drain(&mut lab, web), expected, "{order} {parallelism}");
        assert_eq!(lab.running_nodes(web), [3; 4]);
        let mut stopped = lab.tasks(web).into_iter().filter(|task| task.node == Some(DRAINED));
        assert!(stopped.all(|task| task.desired_reason == "node n2 is drained"));
        lab.assert_converged();
    }
}

#[test]
fn tasks_with_data_stop_first_and_a_rollback_does_not_change_the_order() {
    let (mut lab, db) = crowded(ServiceSpec { update: Some(start_first()), ..database(2) });
    lab.on_drain("pgdata", DrainPolicy::Leave);
    assert_eq!(drain(&mut lab, db), (1, 2));
    let (mut lab, web) = crowded(ServiceSpec { rollback: None, ..with_update(1, start_first()) });
    bump(&mut lab, web);
    lab.rollback(web);
    lab.run_for(MINUTE);
    assert_eq!(lab.running_nodes(web), [2]);
    assert_eq!(drain(&mut lab, web), (1, 2));
}

#[test]
fn a_drain_during_an_update_shares_its_parallelism() {
    let (mut lab, web) = crowded(with_update(4, UpdateConfig::default()));
    bump(&mut lab, web);
    lab.pass();
    assert_eq!(drain(&mut lab, web), (3, 4));
    assert_eq!(lab.running_nodes(web), [3; 4]);
}

#[test]
fn the_delay_separates_moves_and_an_active_node_keeps_the_rest() {
    let (mut lab, web) = crowded(with_update(3, UpdateConfig { delay: 10 * SECOND, ..start_first() }));
    lab.avail(DRAINED, Availability::Drain);
    lab.run_for(9 * SECOND);
    assert_eq!(lab.running_nodes(web), [2, 2, 3]);
    lab.run_for(2 * SECOND);
    assert_eq!(lab.running_nodes(web), [2, 3, 3]);
    lab.avail(DRAINED, Availability::Active);
    lab.run_for(MINUTE);
    assert_eq!(lab.running_nodes(web), [2, 3, 3]);
    lab.assert_converged();
}

#[test]
fn a_drain_ends_although_no_replacement_runs() {
    type Obstacle = fn(&mut Lab);
    let obstacles: [Obstacle; 4] = [
        |lab| lab.avail(NodeId(3), Availability::Pause),
        |lab| lab.fate = Box::new(|_| Fate::FailsAtOnce),
        |lab| lab.fate = Box::new(|_| Fate::Rejected),
        // The node accepts tasks, but never starts them.
        |lab| lab.cut.extend([NodeId(3)]),
    ];
    for (case, obstacle) in obstacles.into_iter().enumerate() {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let (mut lab, web) = crowded(with_update(2, UpdateConfig { order, ..UpdateConfig::default() }));
            obstacle(&mut lab);
            lab.avail(DRAINED, Availability::Drain);
            lab.run_for(10 * SECOND);
            let serving = if case == 0 { 0 } else { 1 + usize::from(order == UpdateOrder::StartFirst) };
            assert_eq!(lab.running(web).len(), serving, "case {case}, {order}");
            lab.run_for(11 * MINUTE);
            let is_empty = lab.state.tasks_on_node(DRAINED).all(|task| task.status.state == TaskState::Shutdown);
            assert!(is_empty, "case {case}, {order}: {:#?}", lab.tasks(web));
        }
    }
}

#[test]
fn a_replacement_that_fails_on_one_node_is_tried_on_another_while_the_old_task_serves() {
    let (mut lab, web) = crowded(with_update(1, start_first()));
    lab.join(4);
    lab.fate = Box::new(|task| if task.node == Some(NodeId(3)) { Fate::Rejected } else { Fate::Runs });
    lab.avail(DRAINED, Availability::Drain);
    for _ in 0..60 {
        lab.run_for(SECOND);
        assert_eq!(lab.running(web).len(), 1);
    }
    assert_eq!(lab.running_nodes(web), [4]);
}

#[test]
fn a_drain_ends_although_replacements_fail_slowly_and_the_history_is_short() {
    let mut spec = with_update(1, start_first());
    spec.task.restart.max_attempts = 2;
    let (mut lab, web) = crowded(spec);
    lab.fate = Box::new(|_| Fate::FailsAtOnce);
    lab.avail(DRAINED, Availability::Drain);
    for _ in 0..8 {
        // Each attempt takes two minutes, like a health check that never passes.
        lab.cut.extend([NodeId(3)]);
        lab.run_for(2 * MINUTE);
        lab.cut.clear();
        lab.settle();
    }
    let is_empty = lab.state.tasks_on_node(DRAINED).all(|task| task.status.state == TaskState::Shutdown);
    assert!(is_empty, "{:#?}", lab.tasks(web));
}
