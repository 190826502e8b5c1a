//! Services that share a volume run on different nodes, so each node has other data under that name.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_reconcile::orchestrate::sharing;
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::service::Service;
use rswarm_types::task::Slot;

use super::Problem;
use crate::diagnose::shorten;

pub(super) fn without_common_node(state: &State, service: &Service) -> Vec<Problem> {
    if service.spec.named_volumes().next().is_none() {
        return Vec::new();
    }
    let circle = sharing::circle(state, service);
    if circle.len() < 2
        || state.nodes().any(|node| node.is_schedulable() && circle.values().all(|user| user.spec.allows(node)))
    {
        return Vec::new();
    }
    let names = service.spec.located_volumes(service.id, Slot::Number(1)).into_iter().map(|(name, _)| name);
    let describe = |name: String| {
        let text = format!("no node suits all services with volume {name}, so each node starts with an empty one");
        Problem::of_service(service, &text).with_subject(name)
    };
    names
        .filter(|name| sharing::users(state, name).len() > 1 && state.group_of_volume(name).is_none())
        .map(describe)
        .collect()
}

pub(super) fn in_state(state: &State, services: &[&Service]) -> Vec<Problem> {
    // Many services may share one volume, so the nodes of its writers are collected only once.
    let (mut found, mut writers) = (Vec::new(), BTreeMap::<String, BTreeSet<BTreeSet<NodeId>>>::new());
    let list = |nodes: &BTreeSet<NodeId>| shorten(&Vec::from_iter(nodes.iter().map(|node| state.node_name(*node))));
    for service in
        services.iter().filter(|service| !service.spec.is_stateful && service.spec.named_volumes().next().is_some())
    {
        let nodes = live_nodes(state, service);
        for (name, _) in service.spec.located_volumes(service.id, Slot::Number(1)) {
            let of_writers = || {
                let users = sharing::users(state, &name).into_iter();
                users.filter(|user| writes_volume(user, &name)).map(|user| live_nodes(state, user)).collect()
            };
            let mut places = writers.entry(name.clone()).or_insert_with(of_writers).iter();
            let apart = places.find(|others| !others.is_empty() && !nodes.is_subset(others));
            if let Some(others) = apart.filter(|_| state.group_of_volume(&name).is_none()) {
                let (here, there) = (list(&(&nodes - others)), list(others));
                let text = format!(
                    "volume {name} is split: this service has one on {here}, and another service writes one on {there}"
                );
                let remedy = "give the services the same constraint, or give each its own volume";
                found.push(Problem::of_service(service, &text).with_remedy(remedy));
            }
        }
    }
    found
}

pub(super) fn writes_volume(service: &Service, volume: &str) -> bool {
    let mounts = service.spec.located_volumes(service.id, Slot::Number(1));
    mounts.iter().any(|(name, mount)| name == volume && !mount.read_only)
}

pub(super) fn live_nodes(state: &State, service: &Service) -> BTreeSet<NodeId> {
    state.tasks_of_service(service.id).filter(|task| task.is_live()).filter_map(|task| task.node).collect()
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::Body;

    use rswarm_types::spec::ServiceSpec;

    use rswarm_types::ServiceId;

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn services_that_cannot_meet_get_a_warning_and_then_a_finding() {
        let on_node = |name: &str, node: &str| {
            let mut spec = ServiceSpec { name: name.into(), ..crate::harness::cache() };
            spec.task.container.image = format!("{name}:1");
            spec.task.placement.constraints = vec![format!("node.hostname == {node}")];
            spec
        };
        let mut lab = Lab::new(2);
        lab.create(50, on_node("web", "n2"));
        let second =
            Body::CreateService { id: ServiceId(51), spec: on_node("worker", "n3").into(), auth: Default::default() };
        assert!(warnings(&lab, second.clone()).contains("no node suits all services with volume pgdata"));
        force(&mut lab, second);
        assert!(findings(&lab).contains("volume-split service web: volume pgdata is split"), "{}", findings(&lab));
    }
}
