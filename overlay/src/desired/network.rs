//! Desired state of a network's namespace: a bridge, a VXLAN or TAP device if the network spans hosts, and the
//! locations of remote endpoints.

use std::sync::Arc;

use rswarm_types::assignment::AssignedNetwork;
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::spec::NetworkDriver;

use super::reach::Reach;
use super::sandboxes::Sandboxes;
use super::{Desired, INNER_MTU_MIN, Subject, View, network_balancer, rules};
use crate::model::{Link, LinkKind, Mac, Namespace, NamespaceKey, names};

/// Maximum VNI: VNIs have 24 bits, and 0 means none.
const VNI_MAX: u32 = (1 << 24) - 1;

/// Networks on this node, each with its namespace (without ports), if it needs one, or the reason why it cannot be
/// created.
pub(super) type Made<'a> = Vec<(&'a AssignedNetwork, Result<Option<Namespace>, String>)>;

pub(super) fn make<'a>(view: &View<'a>, reach: &Reach, failures: &mut Vec<(Subject, String)>) -> Made<'a> {
    let mut found = Vec::new();
    for network in view.assignments.networks.iter().filter(|network| !network.ingress && view.is_here(network.id)) {
        let made = match network.driver {
            NetworkDriver::Overlay => namespace(view, network, reach, failures).map(Some),
            NetworkDriver::Bridge => bridge(view, network).map(Some),
            NetworkDriver::Macvlan => check_parent(view, network).map(|()| None),
            NetworkDriver::Host | NetworkDriver::Null => continue,
        };
        found.push((network, made));
    }
    found
}

pub(super) fn add<'a>(
    view: &View<'a>,
    reach: &Reach,
    networks: Made<'a>,
    sandboxes: &Sandboxes,
    desired: &mut Desired,
) {
    for (network, made) in networks {
        match made {
            Ok(None) => {}
            Ok(Some(mut namespace)) => {
                add_ports(view, reach, network, &mut namespace, sandboxes);
                network_balancer::add(view, reach, network, sandboxes.bridges.get(&network.id), &mut namespace);
                desired.world.namespaces.insert(NamespaceKey::Network(network.id), namespace.into());
            }
            // The network only exists on this node, so report the problem for its tasks and not for the network.
            Err(reason) if network.driver.is_local() => {
                let tasks = view.tasks.iter().filter(|task| task.attachments.iter().any(|a| a.network == network.id));
                desired.failures.extend(tasks.map(|task| (Subject::Task(task.id), reason.clone())));
            }
            Err(reason) => desired.failures.push((Subject::Network(network.id), reason)),
        }
    }
}

fn namespace(
    view: &View<'_>,
    network: &AssignedNetwork,
    reach: &Reach,
    failures: &mut Vec<(Subject, String)>,
) -> Result<Namespace, String> {
    if network.vni == 0 || network.vni > VNI_MAX {
        return Err(format!("invalid VNI {}; must be 1 to {VNI_MAX}", network.vni));
    }
    let mut namespace = bridge(view, network)?;
    let far = (view.assignments.node.has_sites && !network.encrypted).then(|| view.far_carrier(network.vni));
    for (name, kind) in far.into_iter().chain([carrier(view, network)?]) {
        let mut carrier = Link::new(kind, None, view.mtu(network));
        carrier.master = Some(names::BRIDGE.into());
        carrier.suppresses_neighbours = true;
        namespace.links.insert(name.into(), carrier);
    }
    if let Some(remotes) = reach.networks.get(&network.id) {
        namespace.forwarding.clone_from(&remotes.forwarding.map);
        namespace.neighbours.clone_from(&remotes.neighbours.map);
        failures.extend(remotes.faults.map.values().map(|text| (Subject::Network(network.id), text.clone())));
    }
    Ok(namespace)
}

/// Returns a namespace with a bridge, which is sufficient for networks on a single host.
fn bridge(view: &View<'_>, network: &AssignedNetwork) -> Result<Namespace, String> {
    let block = network.blocks.first().ok_or("the network has no subnet")?;
    let mut namespace = Namespace::new_born();
    // Set a fixed MAC address. Otherwise, the bridge uses that of a port, and clears its neighbours whenever it
    // changes.
    let mac = Some(Mac::of_address(block.gateway));
    namespace.links.insert(names::BRIDGE.into(), Link::new(LinkKind::Bridge, mac, view.mtu(network)));
    Ok(namespace)
}

/// Checks the parent interface of a macvlan network on the host.
fn check_parent(view: &View<'_>, network: &AssignedNetwork) -> Result<(), String> {
    let parent = network.parent.as_ref().ok_or_else(|| format!("network {} has no parent", network.name))?;
    let has_ipv6 = network.blocks.iter().any(|block| block.gateway.is_ipv6());
    match view.parent_mtu(parent) {
        Some(mtu) if has_ipv6 && mtu < INNER_MTU_MIN => Err(format!(
            "interface {} has an MTU of {mtu}, but IPv6 on network {} needs {INNER_MTU_MIN}; raise the MTU",
            parent.interface, network.name
        )),
        Some(_) => Ok(()),
        None => Err(format!(
            "this host has no interface {}, which is the parent of network {}",
            parent.interface, network.name
        )),
    }
}

/// Returns the device that connects the bridge to other nodes. Encrypted networks do not have a VXLAN device that could
/// send unencrypted frames.
pub(super) fn carrier(view: &View<'_>, network: &AssignedNetwork) -> Result<(&'static str, LinkKind), String> {
    if !network.encrypted {
        let kind = LinkKind::Vxlan { vni: network.vni, local: view.facts.data_path, port: view.data_path_port() };
        return Ok((names::VXLAN, kind));
    }
    match &view.facts.tunnel_problem {
        Some(problem) => Err(format!("network {} is encrypted, and this node cannot encrypt: {problem}", network.name)),
        None if view.facts.is_sealed_by_kernel => Ok((names::VXLAN, LinkKind::SealedVxlan { vni: network.vni })),
        None => Ok((names::TAP, LinkKind::Tap)),
    }
}

/// Adds the host's side of the interfaces of local tasks, and the filter for their packets.
fn add_ports<'a>(
    view: &View<'a>,
    reach: &Reach,
    network: &'a AssignedNetwork,
    namespace: &mut Namespace,
    sandboxes: &Sandboxes,
) {
    let carriers =
        [names::VXLAN, names::TAP, names::FAR_VXLAN].into_iter().filter(|name| namespace.links.contains_key(*name));
    let ports = sandboxes.bridges.get(&network.id);
    let senders = ports.map(|ports| ports.senders.elements()).unwrap_or_default();
    let mut guard = rules::guard(carriers, &senders);
    if network.id == EDGE_NETWORK {
        rules::only_with_edges(&mut guard, reach.nodes.edges.clone());
    }
    if network.driver == NetworkDriver::Bridge {
        // As in Docker, containers with `NET_ADMIN` can be routers, or take further addresses.
        let here = view.facts.self_managed.iter().filter_map(|task| view.here.tasks.get(*task));
        let trusted = here.filter(|task| task.attachments.iter().any(|a| a.network == network.id));
        let to_host = view.has_host(network).then(|| names::TO_HOST.to_owned());
        rules::trust_ports(&mut guard, trusted.map(|task| names::network_veth(task.id)).chain(to_host));
        if network.is_isolating {
            rules::only_with_host(&mut guard);
        }
    }
    namespace.tables.insert(names::guard_table(), Arc::new(guard));
    let own = std::mem::take(&mut namespace.links);
    namespace.links = ports.map(|ports| ports.links.map.clone()).unwrap_or_default();
    namespace.links.extend(own);
}
