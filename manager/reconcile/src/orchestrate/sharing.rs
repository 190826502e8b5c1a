//! Finds the services that share volumes, so that they start on one node. Later tasks follow the record of volumes.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Slot;

/// Returns the services that mount a volume in their first slot.
pub fn users<'a>(state: &'a State, volume: &str) -> Vec<&'a Service> {
    let near = state.services_near(&[volume]).into_iter().map(|service| &**service);
    near.filter(|service| volumes(service).any(|name| name == volume)).collect()
}

/// Returns a service and all that share a volume with it or are its sidecars, also through others.
pub fn circle<'a>(state: &'a State, service: &'a Service) -> BTreeMap<ServiceId, &'a Service> {
    let (mut found, mut seen, mut open) = (BTreeMap::new(), BTreeSet::new(), vec![service]);
    while let Some(next) = open.pop() {
        if found.insert(next.id, next).is_some() {
            continue;
        }
        open.extend(volumes(next).filter(|name| seen.insert(name.clone())).flat_map(|name| users(state, &name)));
        let leader = state.leader_of(&next.spec).filter(|_| next.spec.is_compose());
        open.extend(state.sidecars_of(&next.spec).into_iter().chain(leader).map(|partner| &**partner));
    }
    found
}

fn volumes(service: &Service) -> impl Iterator<Item = String> {
    service.spec.located_volumes(service.id, Slot::Number(1)).into_iter().map(|(name, _)| name)
}

/// Returns a spec that fits only on a node with room for one task of each of the other services too.
pub(super) fn together<'a>(own: &ServiceSpec, others: impl Iterator<Item = &'a ServiceSpec>) -> ServiceSpec {
    let mut all = own.clone();
    for other in others {
        let (sum, more) = (&mut all.task, &other.task);
        sum.placement.constraints.extend_from_slice(&more.placement.constraints);
        sum.container.devices.extend_from_slice(&more.container.devices);
        sum.resources.reserve_cpu.0 = sum.resources.reserve_cpu.0.saturating_add(more.resources.reserve_cpu.0);
        sum.resources.reserve_memory.0 = sum.resources.reserve_memory.0.saturating_add(more.resources.reserve_memory.0);
        for (kind, count) in &more.generic_resources {
            let total = sum.generic_resources.entry(kind.clone()).or_default();
            *total = total.saturating_add(*count);
        }
        let platforms = &more.placement.platforms;
        if !platforms.is_empty()
            && (sum.placement.platforms.is_empty() || platforms.len() < sum.placement.platforms.len())
        {
            sum.placement.platforms.clone_from(platforms);
        }
    }
    all
}
