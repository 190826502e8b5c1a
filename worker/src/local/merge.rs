//! Merges the managers' orders with this node's own containers and networks. This module is pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::assignment::{AssignedNetwork, AssignedService, AssignedTask, Assignments, Endpoint};
use rswarm_types::parse::network::is_exclusive;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{EndpointMode, NetworkAttachment, ServiceSpec};
use rswarm_types::standalone::{
    ADDRESS_OPTION, ContainerNetworks, Standalone, WantedState, names_on, wanted_addresses,
};
use rswarm_types::task::{Attachment, EndpointState, Slot};
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NetworkId, ServiceId, TaskId};

/// Containers and networks that this node manages itself.
pub struct Own<'a> {
    pub records: Vec<&'a Standalone>,
    /// Networks of this node.
    pub networks: Vec<AssignedNetwork>,
    /// Ids of the cluster networks among `networks`. Managers track the containers on them, but assign no addresses.
    pub parts: BTreeSet<NetworkId>,
    /// Attachments of its containers to these networks, including those of service tasks.
    pub places: BTreeMap<TaskId, Vec<Attachment>>,
}

/// Returns the desired state of this node: the managers' orders, the node's own containers and networks, and the
/// attachments of these containers to networks of the cluster.
pub fn merge(orders: &Assignments, own: &Own<'_>) -> Assignments {
    let in_cluster: BTreeMap<TaskId, &[Attachment]> =
        orders.tasks.iter().filter(|t| t.is_standalone()).map(|t| (t.id, t.attachments.as_slice())).collect_tree();
    let mut merged = orders.clone();
    in_cluster.keys().for_each(|id| merged.tasks.remove(*id));
    merged.networks.extend(own.networks.iter().cloned());
    for record in &own.records {
        let here = own.places.get(&record.id).map(Vec::as_slice).unwrap_or_default();
        let there = in_cluster.get(&record.id).copied().unwrap_or_default();
        merged.tasks.insert(task(record, here, there));
        if let Some((service, endpoint)) = names(record, here, orders) {
            merged.services.insert(service);
            merged.endpoints.insert(endpoint);
        }
    }
    for (id, places) in own.places.iter().filter(|(_, places)| !places.is_empty()) {
        if let Some(task) = merged.tasks.get(*id).filter(|task| !task.is_standalone()) {
            let attachments = [&task.attachments[..], places].concat();
            let task = AssignedTask { attachments, ..task.clone() };
            add_task_names(&mut merged, &task, places);
            merged.tasks.insert(task);
        }
    }
    merged
}

/// Adds the names of a service's task on networks of this node. Only containers on this node can look them up.
fn add_task_names(merged: &mut Assignments, task: &AssignedTask, here: &[Attachment]) {
    let mut endpoint = match merged.endpoints.get(task.id) {
        Some(endpoint) => endpoint.clone(),
        // Managers only send endpoints of tasks that have an address in the cluster.
        None if task.attachments.len() == here.len()
            && task.ingress.is_empty()
            && task.desired == DesiredState::Running =>
        {
            ready_endpoint(merged, task.id, task.service, task.slot)
        }
        None => return,
    };
    endpoint.addresses.extend(here.iter().map(|place| (place.network, place.addresses)));
    merged.endpoints.insert(endpoint);
    let mut service = service_or_new(merged, task.service, &task.spec.name);
    for place in here {
        if service.aliases.iter().all(|(network, _)| *network != place.network) {
            service.aliases.push((place.network, place.aliases.clone()));
        }
    }
    merged.services.insert(service);
}

fn service_or_new(orders: &Assignments, id: ServiceId, name: &str) -> AssignedService {
    let new = || AssignedService { id, name: name.to_owned(), mode: EndpointMode::DnsRr, ..AssignedService::default() };
    orders.services.get(id).cloned().unwrap_or_else(new)
}

/// Returns the endpoint of a container on this node, without addresses.
fn ready_endpoint(orders: &Assignments, task: TaskId, service: ServiceId, slot: Slot) -> Endpoint {
    Endpoint {
        task,
        service,
        node: orders.node.id,
        node_number: orders.node.number,
        slot,
        spec_version: 0,
        state: EndpointState::Ready,
        addresses: Vec::new(),
        hostname: String::new(),
        container: None,
        ingress: Default::default(),
    }
}

/// Returns the networks of a container that have addresses, in the order of its spec.
pub fn addressed(spec: &ServiceSpec) -> impl Iterator<Item = NetworkId> {
    let targets = spec.task.networks.iter().filter(|network| !is_exclusive(&network.target));
    targets.filter_map(|network| network.target.parse().ok())
}

fn task(record: &Standalone, here: &[Attachment], there: &[Attachment]) -> AssignedTask {
    let wanted: Vec<NetworkId> = addressed(&record.spec).collect();
    // An attachment without addresses waits for this node to assign them.
    let all = || here.iter().chain(there.iter().filter(|attachment| !attachment.addresses.is_empty()));
    let place = |id: &NetworkId| all().find(|attachment| attachment.network == *id).cloned();
    let attachments: Vec<Attachment> = wanted.iter().filter_map(place).collect();
    let is_whole = attachments.len() == wanted.len();
    AssignedTask {
        id: record.id,
        service: ServiceId::NONE,
        slot: Slot::Number(0),
        spec: spec(record),
        desired: match record.wanted_state {
            WantedState::Running if is_whole => DesiredState::Running,
            // The container is waiting for its addresses.
            WantedState::Created | WantedState::Running => DesiredState::Ready,
            WantedState::Stopped => DesiredState::Shutdown,
            WantedState::Removed => DesiredState::Remove,
        },
        attachments,
        ports: record.spec.endpoint.ports.clone(),
        host: Arc::clone(&record.host),
        ..AssignedTask::default()
    }
}

/// Returns the spec of the record, with the options of the current stop.
fn spec(record: &Standalone) -> Arc<ServiceSpec> {
    let stop = &record.stop;
    if stop.signal.is_empty() && stop.grace.is_none() {
        return Arc::clone(&record.spec);
    }
    let mut spec = ServiceSpec::clone(&record.spec);
    let container = &mut spec.task.container;
    if !stop.signal.is_empty() {
        container.stop_signal.clone_from(&stop.signal);
    }
    container.stop_grace = stop.grace.or(container.stop_grace);
    spec.into()
}

/// Returns the container's names on this node's networks, in the form of a service with one task. The managers provide
/// the names on networks of the cluster.
fn names(record: &Standalone, here: &[Attachment], orders: &Assignments) -> Option<(AssignedService, Endpoint)> {
    if here.is_empty() || record.wanted_state != WantedState::Running {
        return None;
    }
    let id = ServiceId(record.id.0);
    let mut service = service_or_new(orders, id, record.name());
    service.aliases.extend(here.iter().map(|place| (place.network, place.aliases.clone())));
    let new = || ready_endpoint(orders, record.id, id, Slot::Number(0));
    let mut endpoint = orders.endpoints.get(record.id).cloned().unwrap_or_else(new);
    endpoint.addresses.extend(here.iter().map(|place| (place.network, place.addresses)));
    Some((service, endpoint))
}

/// Removes all driver options from an attachment except the requested address, because managers need no others.
pub fn keep_addresses_only(network: &mut NetworkAttachment) {
    network.driver_opts.retain(|option, _| option == ADDRESS_OPTION);
}

/// Returns the attachments to networks of the cluster that must be changed for this node's containers. Call this again
/// after each answer until the list is empty. `is_held` returns whether a container's sandbox may still have addresses.
/// This function is pure.
pub fn misplaced(orders: &Assignments, own: &Own<'_>, is_held: impl Fn(TaskId) -> bool) -> Vec<ContainerNetworks> {
    let local: BTreeSet<NetworkId> =
        own.networks.iter().map(|network| network.id).filter(|id| !own.parts.contains(id)).collect_tree();
    let mut found = Vec::new();
    let mut known: BTreeMap<TaskId, &AssignedTask> =
        orders.tasks.iter().filter(|task| task.is_standalone()).map(|task| (task.id, task)).collect_tree();
    for record in &own.records {
        let told = known.remove(&record.id);
        let there = told.map(|task| task.attachments.as_slice()).unwrap_or_default();
        // Other containers find this container by its name, so managers must also know its new name.
        let is_named = told.is_none_or(|task| task.spec.name == record.name());
        let runs = record.wanted_state == WantedState::Running;
        if !runs && is_held(record.id) {
            continue;
        }
        let mut networks = record.spec.task.networks.clone();
        networks.retain(|n| n.target.parse().is_ok_and(|id: NetworkId| runs && !local.contains(&id)));
        for network in &mut networks {
            network.aliases = names_on(&record.spec, network);
            keep_addresses_only(network);
        }
        let is_placed = |(wanted, place): (&NetworkAttachment, &Attachment)| {
            let mut addresses = wanted_addresses(&wanted.driver_opts).iter();
            wanted.target == place.network.to_string()
                && wanted.aliases == place.aliases
                && (place.addresses.is_empty()
                    || addresses.all(|address| place.addresses.of_family(address) == Some(address)))
        };
        if !is_named || networks.len() != there.len() || !networks.iter().zip(there).all(is_placed) {
            let name = record.name().to_owned();
            found.push(ContainerNetworks { task: record.id, node: orders.node.id, name, networks });
        }
    }
    // These attachments belong to containers that were removed.
    let forgotten = known.into_values().filter(|task| !is_held(task.id));
    found.extend(forgotten.map(|task| ContainerNetworks {
        task: task.id,
        node: orders.node.id,
        name: task.spec.name.clone(),
        networks: Vec::new(),
    }));
    found
}

#[cfg(test)]
mod tests {
    use rswarm_types::standalone::StopOrder;

    use super::*;

    const BACK: NetworkId = NetworkId(1);
    const BRIDGE: NetworkId = NetworkId(2);
    const BOX: TaskId = TaskId(7);

    fn record(wanted_state: WantedState, networks: &[String]) -> Standalone {
        let mut spec = ServiceSpec { name: "box".into(), ..ServiceSpec::default() };
        spec.task.networks = networks
            .iter()
            .map(|target| NetworkAttachment {
                target: target.clone(),
                aliases: vec!["db".into()],
                ..NetworkAttachment::default()
            })
            .collect();
        Standalone { id: BOX, spec: spec.into(), wanted_state, ..Standalone::default() }
    }

    fn place(network: NetworkId, last: u8) -> Attachment {
        let address: std::net::Ipv4Addr = [10, 0, 0, last].into();
        Attachment { network, addresses: address.into(), aliases: vec!["db".into()] }
    }

    fn orders(places: &[(TaskId, Attachment)]) -> Assignments {
        let task = |(id, place): &(TaskId, Attachment)| AssignedTask {
            id: *id,
            spec: ServiceSpec { name: "box".into(), ..ServiceSpec::default() }.into(),
            attachments: vec![place.clone()],
            ..AssignedTask::default()
        };
        let service = AssignedTask { id: TaskId(9), service: ServiceId(3), ..AssignedTask::default() };
        let tasks = places.iter().map(task).chain([service]).collect();
        let back = AssignedNetwork { id: BACK, name: "back".into(), ..AssignedNetwork::default() };
        Assignments { tasks, networks: [back].into(), ..Assignments::default() }
    }

    fn own<'a>(records: &'a [Standalone], places: &[Attachment]) -> Own<'a> {
        let bridge = AssignedNetwork { id: BRIDGE, name: "bridge".into(), ..AssignedNetwork::default() };
        let places = if places.is_empty() { BTreeMap::new() } else { [(BOX, places.to_vec())].into() };
        Own { records: records.iter().collect(), networks: vec![bridge], parts: BTreeSet::new(), places }
    }

    fn row(merged: &Assignments) -> &AssignedTask {
        merged.tasks.get(BOX).unwrap()
    }

    #[test]
    fn names_on_cluster_and_local_networks_belong_to_one_service() {
        let records = [record(WantedState::Running, &[BRIDGE.to_string(), BACK.to_string()])];
        let mut orders = orders(&[(BOX, place(BACK, 3))]);
        let there = merge(&orders, &own(&records, &[place(BACK, 3)]));
        (orders.services, orders.endpoints) = (there.services, there.endpoints);
        let merged = merge(&orders, &own(&records, &[place(BRIDGE, 2)]));
        let (service, endpoint) = (merged.services.get(ServiceId(BOX.0)).unwrap(), merged.endpoints.get(BOX).unwrap());
        assert_eq!(service.aliases.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [BACK, BRIDGE]);
        let addresses = [place(BACK, 3), place(BRIDGE, 2)].map(|place| (place.network, place.addresses));
        assert_eq!(endpoint.addresses, addresses);
    }

    #[test]
    fn a_container_runs_once_it_has_all_its_addresses_in_its_own_order() {
        let records = [record(WantedState::Running, &[BRIDGE.to_string(), BACK.to_string()])];
        let waiting = merge(&orders(&[]), &own(&records, &[place(BRIDGE, 2)]));
        assert_eq!((row(&waiting).desired, row(&waiting).attachments.len()), (DesiredState::Ready, 1));
        let merged = merge(&orders(&[(BOX, place(BACK, 3))]), &own(&records, &[place(BRIDGE, 2)]));
        assert_eq!(merged.tasks.iter().map(|t| t.id).collect::<Vec<_>>(), [BOX, TaskId(9)]);
        let task = row(&merged);
        assert_eq!(task.attachments, [place(BRIDGE, 2), place(BACK, 3)]);
        assert_eq!((task.desired, task.is_standalone()), (DesiredState::Running, true));
        assert_eq!(merged.networks.iter().map(|n| n.id).collect::<Vec<_>>(), [BACK, BRIDGE]);
        // Managers provide the names on their networks. On this node's own networks, the names come from here.
        let names: Vec<_> = merged.services.iter().map(|s| (s.name.as_str(), s.aliases[0].0)).collect();
        assert_eq!(names, [("box", BRIDGE)]);
        assert_eq!(merged.endpoints.get(BOX).unwrap().addresses, [(BRIDGE, place(BRIDGE, 2).addresses)]);
    }

    #[test]
    fn a_service_task_also_gets_addresses_on_local_networks() {
        let places = [(TaskId(9), vec![place(BRIDGE, 4)])].into();
        let merged = merge(&orders(&[]), &Own { places, ..own(&[], &[]) });
        assert_eq!(merged.tasks.get(TaskId(9)).unwrap().attachments, [place(BRIDGE, 4)]);
    }

    #[test]
    fn host_none_and_container_network_modes_need_no_address() {
        for target in ["host", "none", "container:0000000000000000000000001"] {
            let records = [record(WantedState::Running, &[target.into()])];
            assert_eq!(row(&merge(&orders(&[]), &own(&records, &[]))).desired, DesiredState::Running, "{target}");
            assert_eq!(misplaced(&orders(&[]), &own(&records, &[]), |_| false), []);
        }
    }

    #[test]
    fn wanted_states_become_desired_states_and_a_stop_can_have_its_own_options() {
        for (wanted_state, desired) in [
            (WantedState::Created, DesiredState::Ready),
            (WantedState::Stopped, DesiredState::Shutdown),
            (WantedState::Removed, DesiredState::Remove),
        ] {
            assert_eq!(row(&merge(&orders(&[]), &own(&[record(wanted_state, &[])], &[]))).desired, desired);
        }
        let grace = Some(std::time::Duration::from_secs(3));
        let stop = StopOrder { signal: "SIGINT".into(), grace };
        let records = [Standalone { stop, ..record(WantedState::Stopped, &[]) }];
        let merged = merge(&orders(&[]), &own(&records, &[]));
        let container = &row(&merged).spec.task.container;
        assert_eq!((container.stop_signal.as_str(), container.stop_grace), ("SIGINT", grace));
    }

    #[test]
    fn an_attachment_without_a_container_creates_no_task() {
        let merged = merge(&orders(&[(BOX, place(BACK, 3))]), &own(&[], &[]));
        assert_eq!(merged.tasks.iter().map(|t| t.id).collect::<Vec<_>>(), [TaskId(9)]);
    }

    #[test]
    fn attachments_are_requested_and_released_as_containers_need_them() {
        let asked = |records: &[Standalone], orders: &Assignments, is_held: bool| -> Vec<(TaskId, Vec<String>)> {
            let found = misplaced(orders, &own(records, &[]), |_| is_held);
            found.into_iter().map(|p| (p.task, p.networks.into_iter().map(|n| n.target).collect())).collect()
        };
        let running = [record(WantedState::Running, &[BRIDGE.to_string(), BACK.to_string()])];
        let (none, placed) = (orders(&[]), orders(&[(BOX, place(BACK, 3))]));
        assert_eq!(asked(&running, &none, true), [(BOX, vec![BACK.to_string()])]);
        assert_eq!(asked(&running, &placed, true), []);
        let stopped = [record(WantedState::Stopped, &[BACK.to_string()])];
        assert_eq!(asked(&stopped, &placed, true), [], "not while the sandbox has the address");
        assert_eq!(asked(&stopped, &placed, false), [(BOX, vec![])]);
        assert_eq!(asked(&stopped, &none, false), []);
        assert_eq!(asked(&[], &placed, false), [(BOX, vec![])], "of a container that is no more");
        assert_eq!(asked(&[], &placed, true), []);
        // New aliases and names are reported.
        let changed = |change: fn(&mut ServiceSpec)| {
            let mut record = record(WantedState::Running, &[BACK.to_string()]);
            change(Arc::make_mut(&mut record.spec));
            asked(&[record], &placed, true).len()
        };
        assert_eq!(changed(|_| {}), 0);
        assert_eq!(changed(|spec| spec.task.networks[0].aliases.push("www".into())), 1);
        assert_eq!(changed(|spec| spec.name = "other".into()), 1);
        fn at(spec: &mut ServiceSpec, address: &str) {
            spec.task.networks[0].driver_opts.insert(ADDRESS_OPTION.into(), address.into());
        }
        assert_eq!(changed(|spec| at(spec, "10.0.0.3")), 0, "it has the address");
        assert_eq!(changed(|spec| at(spec, "10.0.0.9")), 1);
        assert_eq!(changed(|spec| spec.task.container.hostname = "db-1".into()), 1, "it is a name, too");
    }
}
