//! Desired state of a task's namespace: an interface for each network, one on the gateway, virtual addresses and DNS.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::network::Addresses;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{MacvlanMode, MacvlanParent, NetworkDriver};
use rswarm_types::standalone::{gateway_priority, link_local_addresses};

use super::{
    Isolation, View, bridges, gateway_interface, hardware_address, has_gateway, has_way_out, interface, isolation,
    rules,
};
use crate::model::ruleset::Table;
use crate::model::{Link, LinkEnd, LinkKind, Mac, Namespace, NamespaceKey, Route, RoutingRule, Version, names};

/// MTU of the gateway's interfaces. The host itself discovers paths with a smaller MTU.
pub const GATEWAY_MTU: u32 = 1_500;
const TABLE_MAIN: u32 = 254;
/// Routing table for replies through the gateway, if another network has the default route.
const TABLE_GATEWAY: u32 = 4097;
const GATEWAY_PRIORITY: u32 = 100;

/// Returns the subnet of the network that contains an address.
fn block_of(network: &AssignedNetwork, address: IpAddr) -> Option<IpNet> {
    network.blocks.iter().map(|b| b.subnet).find(|s| s.contains(&address))
}

/// Returns the additional link-local addresses that the user has requested for a container on a network.
pub(super) fn link_local(task: &AssignedTask, network: &AssignedNetwork) -> impl Iterator<Item = IpAddr> {
    super::wanted_on(task, network).into_iter().flat_map(|wanted| link_local_addresses(&wanted.driver_opts))
}

/// Returns the prefix length of link-local subnets: 169.254.0.0/16 (RFC 3927), and a /64 of fe80::/10 (RFC 4291).
fn link_local_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 16 } else { 64 }
}

/// Returns a task's sandbox and its addresses from [`bridges::add_to_sandbox`], and adds its interface pairs to `veths`.
/// The sandbox does not yet contain the rules for virtual addresses: `add_balancer` adds them, because containers on the
/// same networks share these rules.
pub(super) fn sandbox(
    view: &View<'_>,
    task: &AssignedTask,
    mut redirection: Option<Arc<Table>>,
    veths: &mut Vec<(LinkEnd, LinkEnd)>,
) -> Result<(Namespace, Addresses), String> {
    let mut namespace = Namespace::new_born();
    view.facts.setup(task.id).record_in(&mut namespace);
    if let Some(loopback) = namespace.links.get_mut(names::LOOPBACK) {
        loopback.is_up = true;
    }
    match isolation(task, &view.assignments.networks) {
        Isolation::Host => return Err("a task on the host's network has no sandbox".into()),
        Isolation::Shared => return Err("a container that uses another container's network has no sandbox".into()),
        Isolation::Alone => return Ok((namespace, Addresses::default())),
        Isolation::Networked => {}
    }
    for attachment in &task.attachments {
        let network = view.assignments.networks.get(attachment.network);
        let network =
            network.ok_or_else(|| format!("this node's orders do not contain network {}", attachment.network))?;
        let device = interface(task, &view.assignments.networks, network.id);
        add_interface(view, task, network, (&device, attachment.addresses), &mut namespace, veths);
        let mut own = BTreeSet::new();
        for address in attachment.addresses.iter() {
            let block = block_of(network, address)
                .ok_or_else(|| format!("{address} is in no subnet of network {}", network.name))?;
            own.insert(block);
            let address = IpNet::new(address, block.prefix_len()).unwrap_or(IpNet::from(address));
            namespace.addresses.insert((device.clone(), address));
        }
        let more = link_local(task, network).filter_map(|address| IpNet::new(address, link_local_bits(address)).ok());
        namespace.addresses.extend(more.map(|address| (device.clone(), address)));
        let versions: BTreeSet<_> = attachment.addresses.iter().map(Version::of).collect_tree();
        let others = network.blocks.iter().map(|b| b.subnet).filter(|s| !own.contains(s));
        let others = others.filter(|subnet| versions.contains(&Version::of(subnet.addr())));
        namespace.routes.extend(others.map(|to| Route {
            table: TABLE_MAIN,
            to: to.trunc(),
            via: None,
            device: device.clone(),
            is_onlink: false,
            source: None,
        }));
    }
    let entrance = bridges::add_to_sandbox(view, task, &mut namespace);
    if has_gateway(task, &view.assignments.networks) {
        add_gateway(view, task, &mut namespace)?;
        if let Some(table) = redirection.as_mut() {
            lead_to_host(view, task, table, &mut namespace);
        }
    }
    namespace.tables.extend(redirection.map(|table| (names::dns_table(), table)));
    Ok((namespace, entrance))
}

/// Returns the gateway addresses at which a project's container reaches its node, as on Compose's bridges. Each comes
/// with its network's VNI and the node's real address. The host cannot have these addresses, because its LAN may use them.
pub(super) fn ways_to_host<'a>(
    view: &'a View<'_>,
    task: &'a AssignedTask,
) -> impl Iterator<Item = (u32, IpAddr, IpAddr)> {
    let places = task.chosen_attachments().filter(|_| task.spec.is_compose());
    let networks = places.filter_map(|place| view.assignments.networks.get(place.network));
    let networks = networks.filter(|network| network.driver == NetworkDriver::Overlay && !network.internal);
    let gateways = networks.flat_map(|network| network.blocks.iter().map(|block| (network.vni, block.gateway)));
    gateways.filter_map(|(vni, address)| {
        let mut hosts = view.facts.gateway.nets().map(|net| net.addr());
        Some((vni, address, hosts.find(|host| Version::of(*host) == Version::of(address))?))
    })
}

/// Translates the [`ways_to_host`] in a sandbox that does not use the socket hooks.
fn lead_to_host(view: &View<'_>, task: &AssignedTask, table: &mut Arc<Table>, namespace: &mut Namespace) {
    for (_, address, host) in ways_to_host(view, task) {
        rules::redirect(Arc::make_mut(table), address, host);
        // The route gives these connections the container's address on the gateway as their source.
        let (via, device) = (Some(host), gateway_interface(task, &view.assignments.networks));
        namespace.routes.insert(Route {
            table: TABLE_MAIN,
            to: address.into(),
            via,
            device,
            is_onlink: false,
            source: None,
        });
    }
}

/// Returns whether no other network of the task has a higher priority for the default route (`--gw-priority`). Internal
/// networks do not count.
pub(super) fn is_preferred(view: &View<'_>, task: &AssignedTask, network: &AssignedNetwork) -> bool {
    let priority = |network: &AssignedNetwork| {
        super::wanted_on(task, network).map_or(0, |wanted| gateway_priority(&wanted.driver_opts))
    };
    let all = task.chosen_attachments().filter_map(|place| view.assignments.networks.get(place.network));
    all.filter(|other| !other.internal).all(|other| priority(other) <= priority(network))
}

/// Adds the interface on a network: one end of a pair, or a macvlan interface on the network's parent.
fn add_interface(
    view: &View<'_>,
    task: &AssignedTask,
    network: &AssignedNetwork,
    (device, addresses): (&str, Addresses),
    namespace: &mut Namespace,
    veths: &mut Vec<(LinkEnd, LinkEnd)>,
) {
    let mac = Some(hardware_address(task, network, addresses));
    let Some(MacvlanParent { interface, mode }) = &network.parent else {
        namespace.links.insert(device.into(), Link::new(LinkKind::Veth, mac, view.mtu(network)));
        let (inner, outer) = (NamespaceKey::Sandbox(task.id), NamespaceKey::Network(network.id));
        veths.push(((inner, device.into()), (outer, names::network_veth(task.id))));
        return;
    };
    // In passthru mode, setting the interface's MAC address would change that of the parent.
    let mac = mac.filter(|_| *mode != MacvlanMode::Passthru);
    let kind = LinkKind::Macvlan { on: interface.clone(), mode: *mode };
    namespace.links.insert(device.into(), Link::new(kind, mac, view.mtu(network)));
    if network.internal || !is_preferred(view, task, network) {
        return;
    }
    for block in network.blocks.iter().filter(|block| addresses.iter().any(|a| block.subnet.contains(&a))) {
        let to = Version::of(block.gateway).everywhere();
        // The first network that is not internal gets the default route.
        if !namespace.routes.iter().any(|route| route.to == to) {
            let (via, device) = (Some(block.gateway), device.to_owned());
            namespace.routes.insert(Route { table: TABLE_MAIN, to, via, device, is_onlink: false, source: None });
        }
    }
}

/// Adds the interface on the gateway, which carries outgoing connections and those to published ports. It connects the
/// container only to the host.
///
/// If a macvlan or bridge network has the default route, a routing rule still sends replies from the gateway address
/// through the gateway.
fn add_gateway(view: &View<'_>, task: &AssignedTask, namespace: &mut Namespace) -> Result<(), String> {
    let gateway = view.facts.gateway;
    let full = || format!("no address is free on the gateway ({})", gateway.v4.trunc());
    let addresses = view.gateway_addresses(task.id).ok_or_else(full)?;
    let device = gateway_interface(task, &view.assignments.networks);
    let mac = Some(Mac::of_addresses(addresses));
    namespace.links.insert(device.clone(), Link::new(LinkKind::on_gateway(), mac, GATEWAY_MTU));
    let of_host = Mac::of_address(gateway.v4.addr().into());
    for (own, net) in gateway.nets().filter_map(|net| Some((addresses.of_family(net.addr())?, net))) {
        let address = IpNet::new(own, net.prefix_len()).unwrap_or(IpNet::from(own));
        namespace.addresses.insert((device.clone(), address));
        namespace.neighbours.insert((device.clone(), net.addr()), of_host);
        let version = Version::of(own);
        let to = version.everywhere();
        if !has_way_out(task, &view.assignments.networks) {
            continue;
        }
        let is_only_way = !namespace.routes.iter().any(|route| route.to == to);
        let by_gateway = |table| {
            let (via, device) = (Some(net.addr()), device.clone());
            Route { table, to, via, device, is_onlink: false, source: None }
        };
        if is_only_way {
            namespace.routes.insert(by_gateway(TABLE_MAIN));
        } else {
            let (input, priority, table) = (String::new(), GATEWAY_PRIORITY, TABLE_GATEWAY);
            namespace.rules.insert(RoutingRule {
                version,
                priority,
                input,
                from: Some(own),
                to: None,
                mark: 0,
                mask: 0,
                table,
            });
            namespace.routes.insert(by_gateway(TABLE_GATEWAY));
        }
    }
    for (own, host, _) in view.bridge_addresses(task) {
        namespace.neighbours.insert((device.clone(), host), of_host);
        namespace.routes.insert(Route {
            table: TABLE_MAIN,
            to: IpNet::from(host),
            via: None,
            device: device.clone(),
            is_onlink: false,
            source: Some(own),
        });
    }
    Ok(())
}
