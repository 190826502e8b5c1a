//! Connects bridge networks to the host, which is their router, as in Docker.
//!
//! In Docker, the bridge is an interface of the host. Here, each bridge has its own network namespace, and an interface
//! pair leads to the host. Internal networks have no such pair. Their containers, and those with [`Setup::Earlier`],
//! reach the host over the gateway interface, which therefore also has the gateway address of each bridge network.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv6Net};
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::network::{Addresses, SubnetBlock};
use rswarm_types::spec::{NetworkDriver, Protocol, PublishMode};

use super::host::{TABLE_GATEWAY, TABLE_MAIN, set, silence};
use super::sandbox::is_preferred;
use super::{Desired, View, interface};
use crate::gateway::holds;
use crate::model::setup::Setup;
use crate::model::{Link, LinkKind, Mac, Namespace, NamespaceKey, Route, Version, names};

/// The kernel's table that contains the multicast routes of IPv6.
const TABLE_LOCAL: u32 = 255;
/// All valid multicast addresses of IPv6. It is more specific than the kernel's route for each interface.
const MULTICAST: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 9);

/// Returns the subnets of bridge networks in which the host has routes to other machines. The host keeps these routes,
/// and therefore cannot reach the containers at their addresses in these subnets.
pub fn used_elsewhere<'a>(
    networks: impl Iterator<Item = &'a AssignedNetwork>,
    host_routes: &[IpNet],
) -> impl Iterator<Item = IpNet> {
    let bridges = networks.filter(|network| network.driver == NetworkDriver::Bridge);
    let subnets = bridges.flat_map(|network| &network.blocks).map(|block| block.subnet.trunc());
    subnets.filter(|subnet| host_routes.iter().any(|route| holds(*subnet, route)))
}

impl<'a> View<'a> {
    /// Returns the subnets of a network in which the host can reach containers.
    fn open_blocks(&self, network: &'a AssignedNetwork) -> impl Iterator<Item = &'a SubnetBlock> {
        let is_bridge = network.driver == NetworkDriver::Bridge;
        let (elsewhere, has_ipv6) = (&self.facts.used_elsewhere, self.facts.gateway.v6.is_some());
        network.blocks.iter().filter(move |block| {
            is_bridge && (block.gateway.is_ipv4() || has_ipv6) && !elsewhere.contains(&block.subnet.trunc())
        })
    }

    /// Returns the subnets of this node's bridge networks, each with the host's interface that leads there. Those without
    /// containers are included, because a server on the host may start before its clients.
    pub(super) fn bridge_blocks(&self) -> impl Iterator<Item = (&'a SubnetBlock, String)> {
        self.assignments.networks.iter().flat_map(|network| {
            let device = if self.has_host(network) { names::bridge_veth(network.id) } else { names::GATEWAY.into() };
            self.open_blocks(network).map(move |block| (block, device.clone()))
        })
    }

    /// Returns whether the host has an interface on the network.
    pub(super) fn has_host(&self, network: &'a AssignedNetwork) -> bool {
        !network.internal && self.open_blocks(network).next().is_some() && self.is_here(network.id)
    }

    pub(super) fn bridges_with_host(&self) -> impl Iterator<Item = &'a AssignedNetwork> {
        self.assignments.networks.iter().filter(|network| self.has_host(network))
    }

    /// Returns the container's addresses on bridge networks that the host reaches over the gateway interface, each with
    /// the host's address on the same network and whether the network is internal.
    pub(super) fn bridge_addresses(&self, task: &'a AssignedTask) -> impl Iterator<Item = (IpAddr, IpAddr, bool)> {
        let is_earlier = self.facts.setup(task.id) == Setup::Earlier;
        task.attachments.iter().flat_map(move |attachment| {
            let network = self.assignments.networks.get(attachment.network);
            let network = network.filter(|network| network.internal || is_earlier);
            let blocks = network.into_iter().flat_map(move |network| self.open_blocks(network));
            let is_internal = network.is_some_and(|network| network.internal);
            blocks.flat_map(move |block| {
                let own = attachment.addresses.iter().filter(move |address| block.subnet.contains(address));
                own.map(move |address| (address, block.gateway, is_internal))
            })
        })
    }
}

/// Returns the host's address on a bridge network, with the subnet.
pub(super) fn host_address(block: &SubnetBlock) -> IpNet {
    IpNet::new(block.gateway, block.subnet.prefix_len()).unwrap_or(IpNet::from(block.gateway))
}

/// Returns the MAC address of the host on a bridge network. It belongs to the subnet's own address, which no container has.
fn host_mac(network: &AssignedNetwork) -> Mac {
    network.blocks.first().map(|block| Mac::of_address(block.subnet.network())).unwrap_or_default()
}

/// Returns the link-local address that ends like this address. Linux needs one to find the neighbours for packets that it
/// forwards.
fn link_local(address: Ipv6Addr) -> IpNet {
    let address = Ipv6Addr::from_bits(0xfe80 << 112 | address.to_bits() & u128::from(u64::MAX));
    Ipv6Net::new_assert(address, 64).into()
}

fn direct(table: u32, to: IpNet, device: &str, source: Option<IpAddr>) -> Route {
    Route { table, to, via: None, device: device.to_owned(), is_onlink: false, source }
}

/// Adds the interface pairs between the host and its bridge networks.
pub(super) fn add_to_host(view: &View<'_>, desired: &mut Desired, host: &mut Namespace) {
    for network in view.bridges_with_host() {
        let (key, device) = (NamespaceKey::Network(network.id), names::bridge_veth(network.id));
        let Some(namespace) = desired.world.namespaces.get_mut(&key) else { continue };
        let link = |mac| Link::new(LinkKind::Veth, mac, view.mtu(network));
        namespace.links.insert(names::TO_HOST.into(), Link { master: Some(names::BRIDGE.into()), ..link(None) });
        host.links.insert(device.clone(), link(Some(host_mac(network))));
        desired.veths.insert((NamespaceKey::Host, device.clone()), (key, names::TO_HOST.into()));
        set(host, &format!("net/ipv4/conf/{device}/route_localnet"), "1");
        set(host, &format!("net/ipv6/conf/{device}/disable_ipv6"), "1");
        for block in view.open_blocks(network) {
            host.addresses.insert((device.clone(), host_address(block)));
            if let IpAddr::V6(gateway) = block.gateway {
                silence(host, &device);
                host.addresses.insert((device.clone(), link_local(gateway)));
            }
        }
    }
    for task in view.facts.earlier.iter().filter_map(|task| view.here.tasks.get(*task)) {
        let open = view.bridge_addresses(task).filter(|(.., is_internal)| !is_internal);
        let route = |(own, gateway, _)| direct(TABLE_GATEWAY, IpNet::from(own), names::GATEWAY, Some(gateway));
        host.routes.extend(open.map(route));
    }
}

/// Adds the default routes of a sandbox through its first bridge network, unless it has others. Returns the container's
/// addresses on these routes, at which it receives the connections to its host-mode ports.
pub(super) fn add_to_sandbox<'a>(view: &View<'a>, task: &AssignedTask, namespace: &mut Namespace) -> Addresses {
    let (mut entrance, setup) = (Addresses::default(), view.facts.setup(task.id));
    if setup == Setup::Earlier {
        return entrance;
    }
    // A UDP server replies from the address of the default route, and the routing mesh knows only that on the gateway.
    let needs_gateway = task.ports.iter().any(|p| p.mode == PublishMode::Ingress && p.protocol == Protocol::Udp);
    for attachment in &task.attachments {
        let network = view.assignments.networks.get(attachment.network);
        let Some(network) = network.filter(|network| view.has_host(network)) else { continue };
        let device = interface(task, &view.assignments.networks, network.id);
        for block in view.open_blocks(network) {
            let Some(own) = attachment.addresses.iter().find(|own| block.subnet.contains(own)) else { continue };
            namespace.neighbours.insert((device.clone(), block.gateway), host_mac(network));
            if let (IpAddr::V6(own), Setup::SelfManaged) = (own, setup) {
                namespace.addresses.insert((device.clone(), link_local(own)));
            }
            let to = Version::of(own).everywhere();
            if needs_gateway || !is_preferred(view, task, network) || namespace.routes.iter().any(|r| r.to == to) {
                continue;
            }
            namespace.routes.insert(Route { via: Some(block.gateway), ..direct(TABLE_MAIN, to, &device, None) });
            // Multicast follows the default route only in IPv4.
            namespace.routes.extend(own.is_ipv6().then(|| direct(TABLE_LOCAL, MULTICAST.into(), &device, None)));
            entrance.put(own);
        }
    }
    entrance
}
