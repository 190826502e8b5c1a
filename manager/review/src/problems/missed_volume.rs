//! A task may start on another node than the one with its volume.

use rswarm_types::node::Node;

use rswarm_reconcile::orchestrate::home;
use rswarm_reconcile::volumes::drain;
use rswarm_store::{SLOTS_MAX, State};
use rswarm_types::service::Service;
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::volume::{DrainPolicy, VolumeLocation};

use super::Problem;

pub(super) fn in_state(state: &State, service: &Service) -> Vec<Problem> {
    let (spec, mut found) = (&service.spec, Vec::new());
    let slots = if spec.named_volumes().next().is_some() { spec.tasks_at_most().clamp(1, SLOTS_MAX) } else { 0 };
    for slot in (1..=slots).map(Slot::Number) {
        for location in state.data_locations(service.id, slot, spec) {
            let Some(node) = state.host_of(location.node).and_then(|id| state.node(id)) else { continue };
            let Some(why) = explain_miss(state, service, slot, location, node) else { continue };
            let (name, node) = (&location.volume, node.display_name());
            let fact = format!("volume {name} is on node {node}, but {why}");
            let text = format!("{fact}; it may start with an empty or older volume");
            found.push(Problem::of_service(service, &text).with_subject(fact));
        }
    }
    found
}

/// Returns why a slot may not start on the node with one of its volumes.
fn explain_miss(
    state: &State,
    service: &Service,
    slot: Slot,
    location: &VolumeLocation,
    node: &Node,
) -> Option<&'static str> {
    let name = &location.volume;
    let follows_drain = || {
        node.spec.availability == Availability::Drain
            && drain::policy(state, std::slice::from_ref(name)) != DrainPolicy::Leave
    };
    let follows_constraints =
        || !state.excluded_data(service, slot).is_empty() && home::tether(state, service, slot).is_some();
    match state.home(service.id, slot, &service.spec) {
        _ if state.group_of_volume(name).is_some() => None,
        Some(home) if home != node.id => Some("its other volumes are on another node"),
        _ if is_in_doubt(state, location, &service.spec) => Some("other nodes have a volume of this name too"),
        _ if home::waits_without_limit(state, service, slot) => None,
        _ if node.is_lost() => Some("that node is down"),
        _ if follows_drain() || follows_constraints() => None,
        _ => home::is_sent_away(state, service, node).then_some("its tasks may not run there"),
    }
}

/// Returns whether another node may have the data that a service is about to take over from this location.
fn is_in_doubt(state: &State, chosen: &VolumeLocation, spec: &ServiceSpec) -> bool {
    let is_rival = |other: &VolumeLocation| {
        chosen.is_report()
            || other.has_run && other.at > chosen.at && other.service != spec.name && !state.is_in_use(other)
    };
    state.locations_of(&chosen.volume).any(|other| other.node != chosen.node && is_rival(other))
}

#[cfg(test)]
mod tests {

    use rswarm_types::NodeId;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_service_that_does_not_wait_is_told_that_its_node_is_down() {
        let mut lab = Lab::new(1);
        let db = lab.create(50, crate::harness::cache());
        lab.settle();
        lab.lose(NodeId(2));
        let said = warnings(&lab, update(&lab, db, |spec| spec.task.force_update += 1));
        assert!(said.contains("volume pgdata is on node n2, but that node is down"), "{said}");
    }
}
