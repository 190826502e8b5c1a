//! Desired state of the host's namespace: the gateway, the ingress device, published ports and filters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::network::Addresses;
use rswarm_types::spec::PublishMode;

use super::bridges::{self, host_address};
use super::network::carrier;
use super::nodes::Nodes;
use super::pools::{Backend, Frontend, versions};
use super::reach::Reach;
use super::rules::{self, HostSets};
use super::sandbox::GATEWAY_MTU;
use super::sandboxes::Sandboxes;
use super::way_back::Priorities;
use super::{Desired, Subject, View, may_only_answer, neighbours, uplinks, way_back};
use crate::model::{Link, LinkKind, Mac, Namespace, NamespaceKey, Route, RoutingRule, Version, closed, names};
use rswarm_netd::PublishedPort;

pub const TABLE_MAIN: u32 = 254;
/// Routing table for the gateway's subnets. Its routing rules come after those that route replies by their marks.
pub(super) const TABLE_GATEWAY: u32 = 4097;

pub(super) fn add(view: &View<'_>, reach: &mut Reach, sandboxes: &Sandboxes, desired: &mut Desired) {
    reach.set_host_ports(host_ports(view, sandboxes));
    let mut host = Namespace::default();
    host.backends.clone_from(&reach.backends.set);
    host.port_backends.clone_from(reach.port_backends());
    let on_gateway = view.tasks.iter().filter_map(|t| view.gateway_addresses(t.id));
    for address in on_gateway.chain(sandboxes.entrances.values().copied()).flat_map(Addresses::iter) {
        // Insert only missing addresses, because each insertion copies parts of the set that are otherwise shared.
        if !host.backends.contains(&address) {
            host.backends.insert(address);
        }
    }
    host.neighbours.clone_from(&sandboxes.neighbours.map);
    add_gateway(view, desired, &mut host);
    add_vlans(view, &mut host);
    neighbours::add(view, reach, &mut host);
    let ingress = view.ingress();
    if let Some((network, addresses)) = ingress {
        host.routes.clone_from(&reach.routes.set);
        add_ingress(view, &reach.nodes, network, addresses, &mut host);
        desired.failures.extend(carrier(view, network).err().map(|reason| (Subject::Network(network.id), reason)));
    }
    if view.assignments.node.has_sites {
        super::sites::add_link(view, &mut host);
        let problem =
            view.facts.tunnel_problem.iter().map(|problem| format!("this node cannot reach other sites: {problem}"));
        desired.failures.extend(problem.map(|problem| (Subject::Network(super::sites::LINK_NETWORK), problem)));
    }
    host.forwarding.clone_from(&reach.nodes.forwarding);
    // Extend the larger map, which then shares most of its entries with the last plan.
    let mut smaller = reach.nodes.neighbours.clone();
    if smaller.len() > host.neighbours.len() {
        std::mem::swap(&mut smaller, &mut host.neighbours);
    }
    host.neighbours.extend(smaller);
    bridges::add_to_host(view, desired, &mut host);
    keep_way_to_containers(view, ingress.map(|(network, _)| network), &mut host);
    let sets = host_sets(view, &reach.nodes, sandboxes, ingress.is_some());
    let mut table = rules::host(&sets, &reach.published.table, view.facts.gateway, view.data_path_port());
    way_back::add_to_table(view, &mut table);
    super::port_lists::add(view, &mut table);
    table.sets.extend(uplinks::maps(view));
    uplinks::add(view, &mut host);
    host.tables.insert(names::host_table(), Arc::new(table));
    host.tables.extend(super::egress::table(view, &sets.nodes).map(|table| (names::egress_table(), Arc::new(table))));
    host.opened.clone_from(&view.facts.foreign_drops);
    host.opened
        .retain(|chain| view.assignments.node.has_sites || chain.place != crate::nfnl::foreign::ChainPosition::Input);
    desired.world.namespaces.insert(NamespaceKey::Host, host.into());
}

/// Adds the gateway, which connects containers to the host and to other machines, like Docker's `docker_gwbridge`.
///
/// The gateway is an interface pair and not a bridge. Containers reach each other over their networks, and the host's
/// bridge filter, which other programs may need, does not affect the pair.
fn add_gateway(view: &View<'_>, desired: &mut Desired, host: &mut Namespace) {
    let gateway = view.facts.gateway;
    let device = names::GATEWAY.to_owned();
    let mac = Some(Mac::of_address(gateway.v4.addr().into()));
    host.links.insert(device.clone(), Link::new(LinkKind::Veth, mac, GATEWAY_MTU));
    let inner = Link::new(LinkKind::Veth, Some(Mac::GATEWAY_INNER), GATEWAY_MTU);
    host.links.insert(names::GATEWAY_INNER.into(), inner);
    let (inner, outer) = (names::GATEWAY_INNER.to_owned(), device.clone());
    desired.veths.insert((NamespaceKey::Host, inner), (NamespaceKey::Host, outer));
    let nets = gateway.nets().chain(view.bridge_blocks().map(|(block, _)| host_address(block)));
    host.addresses.extend(nets.map(|net| (device.clone(), net)));
    // Record which IP versions the host did not forward before rswarm was started, for the next daemon. The setting is
    // removed with the interface.
    set(host, closed::SETTING, &closed::number(&view.facts.closed));
    set(host, "net/ipv4/ip_forward", "1");
    if view.facts.closed.contains(&Version::V4) {
        // Other programs may have disabled forwarding for single interfaces. Enable it there too, but keep these
        // settings if the host already forwarded packets before rswarm was started.
        for interface in &view.facts.outside {
            set(host, &format!("net/ipv4/conf/{interface}/forwarding"), "1");
        }
    }
    set(host, "net/ipv4/conf/rswarm_gw/route_localnet", "1");
    set(host, "net/ipv6/conf/rswarm_gwp/disable_ipv6", "1");
    if gateway.v6.is_some() {
        // With a value of 1, a host that forwards packets ignores router advertisements.
        for interface in &view.facts.advertised {
            set(host, &format!("net/ipv6/conf/{interface}/accept_ra"), "2");
        }
        set(host, "net/ipv6/conf/all/forwarding", "1");
        silence(host, names::GATEWAY);
    }
}

/// Adds routing rules for packets to containers. They come before the rules of other programs, so that a VPN, for
/// example, cannot send these packets elsewhere.
///
/// The subnets of the gateway and of bridge networks have their own routing table, because the main table may contain
/// routes of other programs to parts of these subnets. The ingress network uses the main table, which has a route for
/// each of its addresses.
fn keep_way_to_containers(view: &View<'_>, ingress: Option<&AssignedNetwork>, host: &mut Namespace) {
    let mut look = |to: IpNet, table| {
        let (version, priority, input) = (Version::of(to.addr()), Priorities::of(view).inside, String::new());
        host.rules.insert(RoutingRule { version, priority, input, from: None, to: Some(to), mark: 0, mask: 0, table });
    };
    if view.assignments.node.has_sites {
        look(rswarm_types::site::LINK_SUBNET.into(), TABLE_GATEWAY);
    }
    let own = view.facts.gateway.nets().map(|net| (net.trunc(), None, names::GATEWAY.to_owned()));
    let bridges = view.bridge_blocks().map(|(block, device)| (block.subnet.trunc(), Some(block.gateway), device));
    for (to, source, device) in own.chain(bridges) {
        look(to, TABLE_GATEWAY);
        host.routes.insert(Route { table: TABLE_GATEWAY, to, via: None, device, is_onlink: false, source });
    }
    let blocks = ingress.iter().flat_map(|network| &network.blocks).map(|block| block.subnet.trunc());
    blocks
        .filter(|subnet| subnet.addr().is_ipv4() || view.facts.gateway.v6.is_some())
        .for_each(|to| look(to, TABLE_MAIN));
}

/// Adds the VLANs that macvlan networks need as their parents, unless others have created them.
fn add_vlans(view: &View<'_>, host: &mut Namespace) {
    for network in view.assignments.networks.iter().filter(|network| view.is_here(network.id)) {
        let Some(parent) = &network.parent else { continue };
        let Some((base, number)) = view.own_vlan(parent) else { continue };
        let Some(mtu) = view.parent_mtu(parent) else { continue };
        let kind = LinkKind::Vlan { on: base.to_owned(), number };
        host.links.insert(parent.interface.clone(), Link::new(kind, None, mtu));
    }
}

pub(super) fn set(host: &mut Namespace, name: &str, value: &str) {
    host.sysctls.insert(name.into(), value.into());
}

/// Keeps the kernel from adding IPv6 addresses and routes to the interface by itself.
pub(super) fn silence(host: &mut Namespace, interface: &str) {
    set(host, &format!("net/ipv6/conf/{interface}/disable_ipv6"), "0");
    set(host, &format!("net/ipv6/conf/{interface}/accept_ra"), "0");
    set(host, &format!("net/ipv6/conf/{interface}/addr_gen_mode"), "1");
}

/// Returns the kind of the ingress device. If this node cannot encrypt, frames end in a TAP device that nobody reads.
/// Its own tasks stay reachable.
pub(super) fn ingress_kind(view: &View<'_>, network: &AssignedNetwork) -> LinkKind {
    carrier(view, network).map_or(LinkKind::Tap, |(_, kind)| kind)
}

fn add_ingress(view: &View<'_>, nodes: &Nodes, network: &AssignedNetwork, own: Addresses, host: &mut Namespace) {
    let device = names::INGRESS.to_owned();
    let mac = Some(Mac::of_node(view.assignments.node.number));
    host.links.insert(device.clone(), Link::new(ingress_kind(view, network), mac, view.mtu(network)));
    let own = reachable(view, own);
    host.addresses.extend(own.iter().map(|address| (device.clone(), IpNet::from(address))));
    set(host, "net/ipv4/conf/rswarm_vxi/src_valid_mark", "1");
    set(host, "net/ipv4/conf/rswarm_vxi/route_localnet", "1");
    if own.v6.is_some() {
        silence(host, names::INGRESS);
    } else {
        set(host, "net/ipv6/conf/rswarm_vxi/disable_ipv6", "1");
    }

    way_back::add(view, nodes, network, own, host);
}

/// Removes the IPv6 address if the gateway has no IPv6, because its packets could not be forwarded to a container.
pub(super) fn reachable(view: &View<'_>, addresses: Addresses) -> Addresses {
    Addresses { v6: addresses.v6.filter(|_| view.facts.gateway.v6.is_some()), ..addresses }
}

/// Returns the route to an address on the ingress network, which belongs to a node or an endpoint.
pub(super) fn ingress_route(device: &str, to: IpAddr, via: Option<IpAddr>) -> Route {
    route(device, TABLE_MAIN, IpNet::from(to), via)
}

pub(super) fn route(device: &str, table: u32, to: IpNet, via: Option<IpAddr>) -> Route {
    Route { table, to, via, device: device.into(), is_onlink: via.is_some(), source: None }
}

fn host_sets(view: &View<'_>, nodes: &Nodes, sandboxes: &Sandboxes, has_ingress: bool) -> HostSets {
    let own_addresses = view.assignments.peers.get(view.assignments.node.id).into_iter().flat_map(|own| &own.addresses);
    let mut sets = HostSets {
        vteps: nodes.vteps.elements_with(view.facts.data_path),
        nodes: nodes.addresses.elements_with(view.facts.data_path),
        zones: nodes.zones.clone(),
        marks: nodes.marks.clone(),
        narrow_mesh: view.narrow_mesh(),
        shared_addresses: own_addresses.copied().filter(|address| nodes.addresses.is_shared(*address)).collect(),
        ..HostSets::default()
    };
    let overlays = view.assignments.networks.iter().filter(|network| !network.driver.is_local());
    let (encrypted, plain): (Vec<_>, Vec<_>) = overlays.partition(|network| network.encrypted);
    sets.encrypted = encrypted.iter().map(|network| network.vni).collect();
    sets.plain = plain.iter().map(|network| network.vni).collect();
    sets.outside.clone_from(&view.facts.outside);
    sets.shared_ports.clone_from(&view.facts.shared_ports);
    sets.closed = view.facts.closed.difference(&view.facts.decided).copied().collect();
    if has_ingress {
        for task in &view.tasks {
            add_target(view, task, &mut sets);
        }
    }
    sets.senders = sandboxes.senders.elements();
    let mut networks = BTreeSet::new();
    for task in &view.tasks {
        let Some(addresses) = sandboxes.on_gateway.get(&task.id) else { continue };
        if may_only_answer(task, &view.assignments.networks) {
            sets.internal.extend(addresses.iter());
        }
        sets.enclosed.extend(view.bridge_addresses(task).filter(|(.., is_internal)| *is_internal).map(|(own, ..)| own));
        networks.extend(task.attachments.iter().map(|a| a.network));
    }
    sets.bridges = view.bridge_blocks().map(|(block, _)| block.subnet.trunc()).collect();
    let networks = networks.into_iter().filter_map(|network| view.assignments.networks.get(network));
    sets.shadowed.extend(networks.flat_map(|n| &n.blocks).map(|block| block.subnet.trunc()));
    sets
}

/// Lets other nodes reach the published ports of a local task.
fn add_target(view: &View<'_>, task: &AssignedTask, sets: &mut HostSets) {
    let Some(gateway) = view.gateway_addresses(task.id) else { return };
    for address in task.ingress.iter() {
        let Some(inside) = gateway.of_family(address) else { continue };
        sets.inward.insert(address, inside);
        let ports = task.ports.iter().filter(|p| p.mode == PublishMode::Ingress);
        sets.targets.extend(ports.map(|p| (inside, p.protocol, p.target)));
    }
}

/// Returns the host-mode ports of this node's tasks, with their backends.
fn host_ports(view: &View<'_>, sandboxes: &Sandboxes) -> BTreeMap<TaskId, Vec<(Frontend, Backend)>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in view.tasks.iter().filter(|task| !task.ports.is_empty()) {
        let Some(addresses) = sandboxes.on_gateway.get(&task.id) else { continue };
        let on_bridge = sandboxes.entrances.get(&task.id).copied().unwrap_or_default();
        for port in task.ports.iter().filter(|p| p.mode == PublishMode::Host) {
            let Some(number) = view.facts.host_ports.get(&(task.id, *port)) else { continue };
            let called = PublishedPort { port: *number, ..PublishedPort::of(port) };
            for frontend in versions(called) {
                let address = on_bridge.iter().chain(addresses.iter()).find(|a| Version::of(*a) == frontend.1);
                let backend = address.map(|address| Backend { address, port: port.target });
                found.entry(task.id).or_default().extend(backend.map(|backend| (frontend, backend)));
            }
        }
    }
    found
}
