//! Devices that lead through the tunnels to other sites: one on the host, and one in each unencrypted network.

use std::net::IpAddr;

use ipnet::IpNet;
use rswarm_netd::tunnel::address::inner_address;
use rswarm_types::NetworkId;
use rswarm_types::assignment::Peer;
use rswarm_types::site::{LINK_SUBNET, link_address};

use super::host::{TABLE_GATEWAY, reachable, set, silence};
use super::{HostFacts, INNER_MTU_MIN, PATH_MTU, TUNNEL_OVERHEAD, VXLAN_OVERHEAD, View, overhead, tunnel_overhead};
use crate::model::{BEHIND_TAP, Link, LinkKind, Mac, Namespace, Route, names};

/// The hosts' link counts as a network inside the tunnels. Managers give out only higher VNIs.
pub const LINK_VNI: u32 = 1;
pub const LINK_NETWORK: NetworkId = NetworkId(1);

impl HostFacts {
    /// Returns the length of the headers that a packet to another site gets, in octets.
    #[must_use]
    pub fn link_overhead(&self) -> u32 {
        VXLAN_OVERHEAD + tunnel_overhead(self.data_path)
    }

    /// Returns the MTU of the hosts' link. A narrow path does not lower it, so that probes notice when the path widens.
    #[must_use]
    pub fn link_mtu(&self) -> u32 {
        self.path_mtu.min(PATH_MTU).saturating_sub(self.link_overhead()).max(INNER_MTU_MIN)
    }

    /// Returns the size of the largest packet that reaches a node at another site, with all headers.
    #[must_use]
    pub fn carried_to(&self, node: rswarm_types::NodeId) -> u32 {
        self.narrow_paths.get(&node).copied().unwrap_or(PATH_MTU).min(self.path_mtu)
    }
}

impl View<'_> {
    /// Returns the name in a network's namespace and the kind of a device to other sites. If this node cannot encrypt,
    /// frames end in a TAP device that nobody reads.
    pub(super) fn far_carrier(&self, vni: u32) -> (&'static str, LinkKind) {
        match self.facts.is_sealed_by_kernel && self.facts.tunnel_problem.is_none() {
            true => (names::FAR_VXLAN, LinkKind::SealedVxlan { vni }),
            false => (names::TAP, LinkKind::Tap),
        }
    }

    /// Returns the device and the destination for frames to a node at another site.
    pub(super) fn far_hop(&self, peer: &Peer) -> (&'static str, IpAddr) {
        match self.far_carrier(LINK_VNI) {
            (name, LinkKind::Tap) => (name, BEHIND_TAP),
            (name, _) => (name, inner_address(peer.number).into()),
        }
    }

    /// Returns the device over which the routing mesh reaches a node.
    pub(super) fn mesh_device(&self, peer: &Peer) -> &'static str {
        if self.assignments.is_far(peer) { names::SITE_LINK } else { names::INGRESS }
    }

    /// Returns the networks with an endpoint at another site, each with the room that the path leaves for its packets.
    pub(super) fn paths_to_sites(&self) -> impl Iterator<Item = (NetworkId, u32)> {
        let orders = self.assignments;
        let all = orders.endpoints.iter().take_while(|_| orders.node.has_sites);
        all.filter(|e| orders.is_far_node(e.node) && self.is_live(e)).flat_map(move |endpoint| {
            let networks = endpoint.addresses.iter().filter_map(|(id, _)| orders.networks.get(*id));
            let carries = self.facts.carried_to(endpoint.node);
            networks.map(move |own| (own.id, carries.saturating_sub(if own.encrypted { 0 } else { TUNNEL_OVERHEAD })))
        })
    }

    /// Returns the devices of the mesh whose paths are narrow, each with the largest packet that passes.
    pub(super) fn narrow_mesh(&self) -> Vec<(&'static str, u32)> {
        let Some((ingress, _)) = self.ingress() else { return Vec::new() };
        let near = self.narrow.get(&ingress.id).copied().unwrap_or(self.facts.path_mtu);
        let near =
            Some(near.saturating_sub(overhead(ingress, self.facts.data_path))).filter(|room| *room < self.mtu(ingress));
        let far = self.assignments.far_peers().map(|peer| self.facts.carried_to(peer.id)).min();
        let far = far
            .map(|carries| carries.saturating_sub(self.facts.link_overhead()))
            .filter(|room| *room < self.facts.link_mtu());
        [(names::INGRESS, near), (names::SITE_LINK, far)]
            .into_iter()
            .filter_map(|(device, room)| Some((device, room?)))
            .collect()
    }
}

/// Adds the device that carries gossip, copies of images and the routing mesh to other sites.
pub(super) fn add_link(view: &View<'_>, host: &mut Namespace) {
    let (device, number) = (names::SITE_LINK.to_owned(), view.assignments.node.number);
    let link = Link::new(view.far_carrier(LINK_VNI).1, Some(Mac::of_node(number)), view.facts.link_mtu());
    host.links.insert(device.clone(), link);
    host.addresses.insert((device.clone(), link_address(number).into()));
    // The check of the return path finds the ingress device for all clients of the mesh, so it must be the loose one.
    for (name, value) in [("rp_filter", "2"), ("src_valid_mark", "1"), ("route_localnet", "1")] {
        set(host, &format!("net/ipv4/conf/{device}/{name}"), value);
    }
    match view.ingress().and_then(|(_, own)| reachable(view, own).v6) {
        Some(own) => {
            host.addresses.insert((device.clone(), IpAddr::from(own).into()));
            silence(host, &device);
        }
        None => set(host, &format!("net/ipv6/conf/{device}/disable_ipv6"), "1"),
    }
    let to = IpNet::V4(LINK_SUBNET);
    host.routes.insert(Route { table: TABLE_GATEWAY, to, via: None, device, is_onlink: false, source: None });
}
