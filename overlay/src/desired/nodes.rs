//! The entries that the kernel has for each node of the cluster. They are kept between plans, so that a plan processes
//! only the nodes that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use imbl::{OrdMap, OrdSet};
use rswarm_netd::tunnel::address::inner_address;
use rswarm_types::assignment::{Endpoint, Peer};
use rswarm_types::edge::network::edge_of;
use rswarm_types::site;
use rswarm_types::{NodeId, Table as Rows};

use super::View;
use super::host::{ingress_kind, ingress_route, reachable};
use super::rules::mark;
use crate::model::ruleset::{Elements, Value};
use crate::model::{LinkKind, Mac, Route, Version, names, octets};

/// See the module comment.
#[derive(Clone, Debug, Default)]
pub struct Nodes {
    /// The rows that the entries are based on.
    peers: Rows<Peer>,
    endpoints: Rows<Endpoint>,
    /// Kind of the ingress device that the entries are based on, if the node has one.
    kind: Option<LinkKind>,
    /// Data path addresses of the other nodes to which frames can be sent.
    pub vteps: AddressSet,
    /// These addresses, and all further ones of all nodes.
    pub addresses: AddressSet,
    /// Entries of the ingress device.
    pub forwarding: OrdMap<(String, Mac), IpAddr>,
    pub neighbours: OrdMap<(String, IpAddr), Mac>,
    /// Maps from a node's MAC address to its conntrack zone, from there to its mark, and from there to its MAC address.
    pub zones: Elements,
    pub marks: Elements,
    pub macs: Elements,
    /// Addresses of the edges on their network.
    pub edges: Elements,
}

/// Addresses that several nodes may have.
#[derive(Clone, Debug, Default)]
pub struct AddressSet {
    counts: BTreeMap<IpAddr, usize>,
    pub all: OrdSet<IpAddr>,
    elements: BTreeMap<Version, Elements>,
}

impl AddressSet {
    fn set(&mut self, address: IpAddr, is_there: bool) {
        let count = self.counts.remove(&address).unwrap_or(0);
        let count = if is_there { count + 1 } else { count.saturating_sub(1) };
        let elements = self.elements.entry(Version::of(address)).or_default();
        put(elements, octets(address), Value::None, count > 0);
        if count > 0 {
            self.counts.insert(address, count);
            self.all.insert(address);
        } else {
            self.all.remove(&address);
        }
    }

    /// Returns whether several nodes have the address.
    pub fn is_shared(&self, address: IpAddr) -> bool {
        self.counts.get(&address).is_some_and(|count| *count > 1)
    }

    /// Returns these addresses and one more as elements of sets.
    pub fn elements_with(&self, address: IpAddr) -> BTreeMap<Version, Elements> {
        let mut elements = self.elements.clone();
        elements.entry(Version::of(address)).or_default().insert(octets(address), Value::None);
        elements
    }
}

fn put<K: Clone + Ord, V: Clone>(map: &mut OrdMap<K, V>, key: K, value: V, is_there: bool) {
    if is_there {
        map.insert(key, value);
    } else {
        map.remove(&key);
    }
}

impl Nodes {
    /// Applies the differences from the last view. `routes` contains the routes over the ingress network.
    pub(super) fn follow(&mut self, view: &View<'_>, routes: &mut OrdSet<Route>) {
        let now = view.assignments;
        let kind = view.ingress().map(|(network, _)| ingress_kind(view, network));
        let mut dirty = BTreeSet::new();
        if kind != self.kind {
            dirty.extend(self.peers.iter().map(|peer| peer.id));
        }
        let peers = std::mem::replace(&mut self.peers, now.peers.clone());
        let endpoints = std::mem::replace(&mut self.endpoints, now.endpoints.clone());
        dirty.extend(now.peers.changes(&peers).filter_map(|c| c.before().or(c.after())).map(|peer| peer.id));
        let changed = now.endpoints.changes(&endpoints).filter_map(|c| c.before().or(c.after()));
        dirty.extend(changed.filter(|endpoint| endpoint.task == edge_of(endpoint.node)).map(|endpoint| endpoint.node));
        // Remove first, because a new node may have the number or the addresses of a removed one.
        for peer in dirty.iter().filter_map(|node| peers.get(*node)) {
            self.set(view, peer, edge_address(&endpoints, peer.id), routes, false);
        }
        self.kind = kind;
        for peer in dirty.iter().filter_map(|node| now.peers.get(*node)) {
            self.set(view, peer, edge_address(&now.endpoints, peer.id), routes, true);
        }
    }

    /// Adds or removes the entries of a node.
    fn set(&mut self, view: &View<'_>, peer: &Peer, edge: Option<Ipv4Addr>, routes: &mut OrdSet<Route>, adds: bool) {
        let (is_far, device, mac) = (view.assignments.is_far(peer), view.mesh_device(peer), Mac::of_node(peer.number));
        // A client here may have the private address of a node at another site, which would drop its packets too.
        peer.addresses.iter().for_each(|address| self.addresses.set(*address, adds));
        if let Some(edge) = edge {
            put(&mut self.edges, edge.octets().to_vec(), Value::None, adds);
        }
        if is_far {
            put(&mut self.neighbours, (device.to_owned(), site::link_address(peer.number)), mac, adds);
            if let (names::FAR_VXLAN, to) = view.far_hop(peer) {
                put(&mut self.forwarding, (device.to_owned(), mac), to, adds);
            }
        } else if view.is_other(peer) {
            self.vteps.set(peer.address, adds);
            self.addresses.set(peer.address, adds);
        } else {
            return;
        }
        let Some(kind) = self.kind.as_ref().filter(|_| peer.number > 0) else { return };
        let zone = peer.number.to_ne_bytes().to_vec();
        put(&mut self.zones, mac.0.to_vec(), Value::Bytes(zone.clone()), adds);
        put(&mut self.marks, zone, Value::Bytes(mark(peer.number)), adds);
        put(&mut self.macs, mark(peer.number), Value::Bytes(mac.0.to_vec()), adds);
        if !view.is_on_mesh(peer) {
            return;
        }
        let to = match kind {
            LinkKind::SealedVxlan { .. } => Some(inner_address(peer.number).into()),
            LinkKind::Tap => None,
            _ => Some(peer.address),
        };
        if let Some(to) = to.filter(|_| !is_far) {
            put(&mut self.forwarding, (names::INGRESS.to_owned(), mac), to, adds);
        }
        for address in reachable(view, peer.ingress).iter() {
            put(&mut self.neighbours, (device.to_owned(), address), mac, adds);
            if adds {
                routes.insert(ingress_route(device, address, None));
            } else {
                routes.remove(&ingress_route(device, address, None));
            }
        }
    }
}

fn edge_address(endpoints: &Rows<Endpoint>, node: NodeId) -> Option<Ipv4Addr> {
    endpoints.get(edge_of(node))?.addresses.first()?.1.v4
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::{HostFacts, Planner, desired};
    use crate::fixture::Cluster;

    #[test]
    fn following_the_nodes_gives_the_same_plan_as_starting_anew() {
        type Edit = fn(&mut Cluster);
        let edits: [Edit; 8] = [
            |_| {},
            |cluster| cluster.peers[2].address = cluster.peers[1].address,
            |cluster| drop(cluster.peers.remove(1)),
            |cluster| cluster.peers[2].id = NodeId(0),
            |cluster| cluster.networks[0].encrypted = true,
            |cluster| cluster.networks[0].encrypted = false,
            |cluster| cluster.peers[1].ingress = Default::default(),
            |cluster| cluster.networks.clear(),
        ];
        let mut cluster = Cluster::new(&[1u8, 2, 3, 4].map(|n| [10, 99, 0, n].into()));
        let mut facts = HostFacts::new([10, 99, 0, 1].into(), crate::gateway::example());
        facts.fast.has_programs = true;
        let (mut planner, none) = (Planner::default(), BTreeSet::new());
        for (step, edit) in edits.into_iter().enumerate() {
            edit(&mut cluster);
            let orders = cluster.assignments(0);
            let (followed, anew) = (planner.desired(&orders, &facts, &none), desired(&orders, &facts, &none));
            assert_eq!(followed.world.host(), anew.world.host(), "step {step}");
            assert_eq!(followed.fast, anew.fast, "step {step}");
        }
    }

    #[test]
    fn a_plan_shares_the_entries_of_unchanged_nodes_with_the_last_one() {
        let orders = Cluster::new(&[1u8, 2, 3].map(|n| [10, 99, 0, n].into())).assignments(0);
        let facts = HostFacts::new([10, 99, 0, 1].into(), crate::gateway::example());
        let mut planner = Planner::default();
        let [first, second] = [(); 2].map(|()| planner.desired(&orders, &facts, &BTreeSet::new()));
        assert_eq!(first.world.host().forwarding.len(), 2);
        assert!(first.world.host().forwarding.ptr_eq(&second.world.host().forwarding));
    }
}
