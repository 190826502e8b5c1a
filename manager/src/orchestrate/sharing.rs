//! Finds the services that share volumes, so that they start on one node. Later tasks follow the record of volumes.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Slot;

/// The services that mount each volume in their first slot.
pub(crate) struct Sharing<'a>(pub BTreeMap<String, Vec<&'a Service>>);

impl<'a> Sharing<'a> {
    pub fn of(state: &'a State) -> Self {
        let mut users: BTreeMap<String, Vec<&Service>> = BTreeMap::new();
        for service in state.services().filter(|service| !service.removing) {
            names(service).into_iter().for_each(|name| users.entry(name).or_default().push(service));
        }
        Self(users)
    }

    /// Returns a service and all that share a volume with it, also through others.
    pub fn circle(&self, service: &'a Service) -> BTreeMap<ServiceId, &'a Service> {
        let (mut found, mut seen, mut open) = (BTreeMap::new(), BTreeSet::new(), vec![service]);
        while let Some(next) = open.pop() {
            found.insert(next.id, next);
            let new = names(next).into_iter().filter(|name| seen.insert(name.clone()));
            open.extend(new.flat_map(|name| self.0.get(&name)).flatten());
        }
        found
    }
}

fn names(service: &Service) -> BTreeSet<String> {
    let spec = &service.spec;
    // A sidecar and its leader meet under a name that no volume can have.
    let linked =
        [&spec.name, &spec.task.container.host.leader].into_iter().filter(|name| spec.is_compose() && !name.is_empty());
    let volumes = spec.located_volumes(service.id, Slot::Number(1)).into_iter().map(|(name, _)| name);
    volumes.chain(linked.map(|name| format!("service {name}"))).collect()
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
