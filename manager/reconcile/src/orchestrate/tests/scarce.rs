//! Tests who gets scarce room, and updates of services that do not fit.

use rswarm_types::pressure::Priority;
use rswarm_types::service::UpdateState;
use rswarm_types::spec::{Availability, ServiceSpec, UpdateConfig, UpdateOrder};
use rswarm_types::{Bytes, NodeId};

use super::MINUTE;
use super::update::{bump, lab};
use crate::harness::{Lab, replicated};

/// Returns a service with two replicas, each of which reserves half of a worker.
fn halves(lab: &Lab, name: &str) -> ServiceSpec {
    let mut spec = replicated(name, 2);
    spec.task.resources.reserve_memory = Bytes(lab.node(NodeId(2)).description.memory.0 / 2);
    spec
}

#[test]
fn each_service_gets_one_task_before_another_gets_two_unless_its_priority_is_lower() {
    for (priority, expected) in [(Priority::Normal, [1, 1]), (Priority::High, [0, 2]), (Priority::Low, [2, 0])] {
        let mut lab = Lab::new(1);
        lab.avail(NodeId(2), Availability::Pause);
        let older = lab.create(50, halves(&lab, "older"));
        lab.run_for(MINUTE);
        let younger = lab.create(51, ServiceSpec { priority, ..halves(&lab, "younger") });
        lab.run_for(MINUTE);
        lab.avail(NodeId(2), Availability::Active);
        lab.run_for(MINUTE);
        assert_eq!([older, younger].map(|id| lab.running(id).len()), expected, "{priority}");
    }
}

#[test]
fn the_task_with_the_fewest_possible_nodes_is_placed_first() {
    let mut lab = Lab::new(2);
    let app = lab.create(50, halves(&lab, "app"));
    let mut queue = replicated("queue", 1);
    queue.task.resources.reserve_memory = lab.node(NodeId(2)).description.memory;
    queue.task.placement.constraints.push(format!("node.id=={}", NodeId(2)));
    let queue = lab.create(51, queue);
    lab.settle();
    assert_eq!([lab.running_nodes(app), lab.running_nodes(queue)], [vec![3, 3], vec![2]]);
}

fn one_too_many() -> ServiceSpec {
    let mut spec = replicated("web", 4);
    spec.task.placement.max_replicas_per_node = 1;
    spec
}

#[test]
fn a_slot_that_found_no_node_holds_up_no_update() {
    let (mut lab, web) = lab(one_too_many());
    for order in [UpdateOrder::StopFirst, UpdateOrder::StopFirst, UpdateOrder::StartFirst, UpdateOrder::StartFirst] {
        lab.update(web, |spec| spec.update = Some(UpdateConfig { order, ..UpdateConfig::default() }));
        bump(&mut lab, web);
        lab.run_for(5 * MINUTE);
        let versions: Vec<u64> = lab.running(web).iter().map(|task| task.spec_version).collect();
        assert_eq!((versions, lab.status(web).state), (vec![lab.service(web).spec_version; 3], UpdateState::Completed));
    }
}

#[test]
fn a_version_that_fits_nowhere_still_stops_only_one_task() {
    let (mut lab, web) = lab(one_too_many());
    for bytes in [1 << 50, 1 << 51] {
        lab.update(web, |spec| spec.task.resources.reserve_memory = Bytes(bytes));
        lab.run_for(5 * MINUTE);
        assert_eq!((lab.running(web).len(), lab.status(web).state), (2, UpdateState::Updating));
    }
}

#[test]
fn an_update_that_also_scales_excuses_only_the_slots_beyond_those_that_had_a_node() {
    let (mut lab, web) = lab(one_too_many());
    lab.update(web, |spec| {
        spec.mode = replicated("web", 3).mode;
        spec.task.resources.reserve_memory = Bytes(1 << 50);
    });
    lab.run_for(5 * MINUTE);
    assert_eq!(lab.running(web).len(), 2);

    lab.update(web, |spec| *spec = ServiceSpec { mode: replicated("web", 5).mode, ..one_too_many() });
    lab.run_for(5 * MINUTE);
    assert_eq!((lab.running(web).len(), lab.status(web).state), (3, UpdateState::Completed));
}
