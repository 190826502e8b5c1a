//! Computes which endpoints can be reached across the cluster, and how.
//!
//! The result is kept between orders. New orders are compared with the previous ones, and only changed rows and those
//! that depend on them are processed. The cost therefore depends on the size of the change, and not on the size of the
//! cluster. A new [`Reach`] processes all rows in the same way.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use imbl::OrdSet;
use ipnet::IpNet;
use rswarm_types::assignment::{AssignedNetwork, AssignedService, Endpoint, NodeOrders, Peer};
use rswarm_types::network::Addresses;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{NetworkDriver, PortConfig, Protocol};
use rswarm_types::table::Row;
use rswarm_types::{NetworkId, NodeId, ServiceId, Table as Rows, TaskId};

use super::claims::{ClaimedMap, ClaimedSet, Claims, Turned};
use super::host::{ingress_route, reachable};
use super::nodes::Nodes;
use super::order::{Slots, known, settle};
use super::pools::{self, Backend, Frontend, Pool, Pools, versions};
use super::port_backends::{PortBackends, listed};
use super::{View, draw_of, network_balancer};
use crate::gateway::Gateway;
use crate::model::ruleset::Table;
use crate::model::{BEHIND_TAP, Mac, Route, Version, names};
use crate::name_table;
use crate::nfnl::expression::Draw;
use rswarm_netd::PublishedPort;
use rswarm_netd::ServiceNames;
use rswarm_netd::tunnel::address::inner_address;

/// The reachable endpoints; see the module comment.
#[derive(Clone, Debug)]
pub struct Reach {
    /// Input on which all results are based. If it changes, they are computed again.
    ground: Option<Ground>,
    seen: Seen,
    /// Endpoints of each service.
    members: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    /// Previous positions of backends in nftables maps, which are only needed while results are computed again.
    slots: Slots,
    pub nodes: Nodes,
    /// Overlay networks on this node.
    pub networks: BTreeMap<NetworkId, Remotes>,
    /// Services that a sandbox can reach, by its networks.
    pub sandboxes: BTreeMap<BTreeSet<NetworkId>, Inside>,
    /// Version of `sandboxes`, which grows with each change.
    pub version: u64,
    /// The virtual addresses of all networks on this node, for the socket hooks.
    pub virtual_addresses: ClaimedMap<ServiceId, IpAddr, (u32, Pool<IpAddr>)>,
    /// Addresses that may answer connections to `virtual_addresses`.
    pub on_overlays: ClaimedSet<TaskId, IpAddr>,
    /// Routes over the ingress network to endpoints on other nodes. `nodes` adds those to the nodes themselves.
    pub routes: ClaimedSet<TaskId, Route>,
    /// Addresses that may answer connections to published ports of this node.
    pub backends: ClaimedSet<TaskId, IpAddr>,
    ports: Claims<Owner, Frontend, Pool<Backend>>,
    port_backends: ClaimedMap<Owner, Frontend, BTreeSet<SocketAddr>>,
    pub published: Pools,
    /// Names of the services on each network.
    pub names: BTreeMap<NetworkId, Rows<ServiceNames>>,
}

/// Input on which all results are based, apart from the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ground {
    node: NodeOrders,
    data_path: IpAddr,
    gateway: Gateway,
    is_sealed_by_kernel: bool,
    can_encrypt: bool,
}

/// Rows that were processed last.
#[derive(Clone, Debug, Default)]
struct Seen {
    networks: Rows<AssignedNetwork>,
    services: Rows<AssignedService>,
    endpoints: Rows<Endpoint>,
    peers: Rows<Peer>,
    gateway_addresses: BTreeMap<TaskId, Ipv4Addr>,
    held: OrdSet<PublishedPort>,
}

/// Endpoints of an overlay network on other nodes, and its virtual addresses.
#[derive(Clone, Debug, Default)]
pub struct Remotes {
    pub forwarding: ClaimedMap<TaskId, (String, Mac), IpAddr>,
    pub neighbours: ClaimedMap<TaskId, (String, IpAddr), Mac>,
    /// Why nothing can be sent to a node.
    pub faults: ClaimedMap<TaskId, NodeId, String>,
    /// The virtual addresses, as addresses of the network's namespace.
    pub virtual_addresses: ClaimedSet<ServiceId, (String, IpNet)>,
}

/// Services that tasks on the same networks can reach.
#[derive(Clone, Debug)]
pub struct Inside {
    addresses: Claims<ServiceId, IpAddr, Pool<IpAddr>>,
    pools: Pools,
    /// Whether `pools` has changed since `balancer` was created.
    is_changed: bool,
    /// The table of `pools`, which sandboxes share.
    pub balancer: Arc<Table>,
    /// Addresses that may answer connections from these tasks.
    pub backends: ClaimedSet<TaskId, IpAddr>,
    /// Services that publish a port for SCTP.
    with_sctp: BTreeSet<ServiceId>,
}

/// Owner of a published port. Services take precedence over tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Service(ServiceId),
    Task(TaskId),
}

impl Default for Owner {
    fn default() -> Self {
        Self::Service(ServiceId::default())
    }
}

/// Rows that must be processed.
#[derive(Default)]
struct Dirty {
    services: BTreeSet<ServiceId>,
    endpoints: BTreeSet<TaskId>,
}

impl Default for Reach {
    fn default() -> Self {
        Self {
            ground: None,
            seen: Seen::default(),
            members: BTreeMap::new(),
            slots: Slots::default(),
            nodes: Nodes::default(),
            networks: BTreeMap::new(),
            sandboxes: BTreeMap::new(),
            version: 0,
            virtual_addresses: ClaimedMap::default(),
            on_overlays: ClaimedSet::default(),
            routes: ClaimedSet::default(),
            backends: ClaimedSet::default(),
            ports: Claims::default(),
            port_backends: ClaimedMap::default(),
            published: Pools::of_published_ports(),
            names: BTreeMap::new(),
        }
    }
}

impl Inside {
    fn new() -> Self {
        let pools = Pools::of_virtual_addresses();
        let balancer = Arc::new(pools.table.clone());
        let (backends, with_sctp) = (ClaimedSet::default(), BTreeSet::new());
        Self { addresses: Claims::default(), pools, is_changed: false, balancer, backends, with_sctp }
    }

    /// Returns whether these tasks can reach a service that is known to use SCTP.
    pub fn has_sctp(&self) -> bool {
        !self.with_sctp.is_empty()
    }
}

impl Ground {
    fn of(view: &View<'_>) -> Self {
        Self {
            node: view.assignments.node.clone(),
            data_path: view.facts.data_path,
            gateway: view.facts.gateway,
            is_sealed_by_kernel: view.facts.is_sealed_by_kernel,
            can_encrypt: view.facts.tunnel_problem.is_none(),
        }
    }
}

impl Reach {
    /// Applies the differences from the last view.
    pub(super) fn follow(&mut self, view: &View<'_>) {
        let ground = Ground::of(view);
        if self.ground.as_ref() != Some(&ground) {
            self.begin_anew(ground, view);
        }
        self.nodes.follow(view, &mut self.routes.set);
        let has_more = self.make_room(view);
        let mut dirty = self.dirty(view);
        if has_more || self.seen.networks != view.assignments.networks {
            dirty.services.extend(view.assignments.services.iter().map(Row::id));
            dirty.endpoints.extend(view.assignments.endpoints.iter().map(Row::id));
        }
        let last = std::mem::take(&mut self.seen);
        self.seen = Seen {
            networks: view.assignments.networks.clone(),
            services: view.assignments.services.clone(),
            endpoints: view.assignments.endpoints.clone(),
            peers: view.assignments.peers.clone(),
            gateway_addresses: view.facts.gateway_addresses.clone(),
            held: view.facts.held.clone(),
        };
        for task in dirty.endpoints {
            self.set_endpoint(view, task, last.endpoints.get(task));
        }
        for service in dirty.services {
            self.set_service(view, service);
        }
        for inside in self.sandboxes.values_mut().filter(|inside| inside.is_changed) {
            inside.balancer = Arc::new(inside.pools.table.clone());
            inside.is_changed = false;
            self.version += 1;
        }
        self.slots = Slots::default();
    }

    /// Discards everything except for the positions of backends.
    fn begin_anew(&mut self, ground: Ground, view: &View<'_>) {
        let slots = if self.ground.is_none() { view.facts.slots.clone() } else { self.slots() };
        *self = Self { slots, version: self.version + 1, ground: Some(ground), ..Self::default() };
    }

    /// Adds and removes entries, so that they match the networks of the sandboxes. Returns whether all rows must be
    /// processed again: new entries are still empty, and a removed network leaves its addresses behind.
    fn make_room(&mut self, view: &View<'_>) -> bool {
        // A network that translates virtual addresses needs the same data as a sandbox on this network alone.
        let alone: Vec<_> = network_balancer::networks(view).into_iter().map(|id| BTreeSet::from([id])).collect();
        let sets: BTreeSet<_> = view.here.sets.keys().filter(|set| !set.is_empty()).chain(&alone).collect_tree();
        let used: BTreeSet<NetworkId> = sets.iter().copied().flatten().copied().collect_tree();
        let is_overlay = |id: &NetworkId| {
            view.assignments.networks.get(*id).is_some_and(|network| network.driver == NetworkDriver::Overlay)
        };
        if !self.sandboxes.is_empty() && !self.sandboxes.keys().eq(sets.iter().copied()) {
            self.slots = self.slots();
        }
        self.sandboxes.retain(|set, _| sets.contains(set));
        self.names.retain(|id, _| used.contains(id));
        let overlays = self.networks.len();
        self.networks.retain(|id, _| used.contains(id) && is_overlay(id));
        let known = (self.sandboxes.len(), self.names.len(), self.networks.len());
        for set in sets {
            self.sandboxes.entry(set.clone()).or_insert_with(Inside::new);
        }
        for id in used {
            self.names.entry(id).or_default();
            if is_overlay(&id) {
                self.networks.entry(id).or_default();
            }
        }
        known.2 != overlays || known != (self.sandboxes.len(), self.names.len(), self.networks.len())
    }

    fn slots(&self) -> Slots {
        let addresses = self.sandboxes.values().flat_map(|inside| inside.addresses.iter());
        Slots {
            virtual_addresses: addresses.map(|(address, pool)| (*address, pool.slots.clone())).collect(),
            published: self.ports.iter().map(|(port, pool)| (*port, pool.slots.clone())).collect(),
        }
    }

    fn dirty(&mut self, view: &View<'_>) -> Dirty {
        let mut dirty = Dirty::default();
        let (now, seen) = (view.assignments, &self.seen);
        for change in now.endpoints.changes(&seen.endpoints) {
            if let Some(old) = change.before() {
                dirty.endpoints.insert(old.task);
                dirty.services.insert(old.service);
                if let Entry::Occupied(mut members) = self.members.entry(old.service) {
                    members.get_mut().remove(&old.task);
                    if members.get().is_empty() {
                        members.remove();
                    }
                }
            }
            if let Some(new) = change.after() {
                dirty.endpoints.insert(new.task);
                dirty.services.insert(new.service);
                self.members.entry(new.service).or_default().insert(new.task);
            }
        }
        for change in now.services.changes(&seen.services) {
            dirty.services.extend(change.before().or(change.after()).map(Row::id));
        }
        let nodes: BTreeSet<NodeId> = now
            .peers
            .changes(&seen.peers)
            .filter_map(|change| change.before().or(change.after()).map(Row::id))
            .collect_tree();
        if !nodes.is_empty() {
            for endpoint in now.endpoints.iter().filter(|e| nodes.contains(&e.node)) {
                dirty.endpoints.insert(endpoint.task);
                dirty.services.insert(endpoint.service);
            }
        }
        let (given, had) = (&view.facts.gateway_addresses, &seen.gateway_addresses);
        let moved = given.iter().filter(|(task, address)| had.get(*task) != Some(*address)).map(|(task, _)| task);
        for task in moved.chain(had.keys().filter(|task| !given.contains_key(*task))) {
            if let Some(endpoint) = now.endpoints.get(*task) {
                dirty.endpoints.insert(endpoint.task);
                dirty.services.insert(endpoint.service);
            }
        }
        if view.facts.held != seen.held {
            let is_held = |held: &OrdSet<PublishedPort>, service: &AssignedService| -> Vec<bool> {
                service.ingress_ports().map(|port| held.contains(&PublishedPort::of(port))).collect()
            };
            let turned = now.services.iter().filter(|s| is_held(&view.facts.held, s) != is_held(&seen.held, s));
            dirty.services.extend(turned.map(Row::id));
        }
        dirty
    }

    /// Updates the results for an endpoint. `old` is its previous row.
    fn set_endpoint(&mut self, view: &View<'_>, task: TaskId, old: Option<&Endpoint>) {
        let endpoint = view.assignments.endpoints.get(task);
        let touched = old.into_iter().chain(endpoint).flat_map(|e| &e.addresses).map(|(network, _)| *network);
        let touched: BTreeSet<NetworkId> = touched.collect_tree();
        let endpoint = endpoint.filter(|endpoint| view.is_live(endpoint));
        let on = |network: &NetworkId| endpoint.and_then(|e| addresses_on(e, *network));
        let peer = endpoint.filter(|e| !view.is_local(e)).and_then(|e| view.assignments.peers.get(e.node));
        for id in &touched {
            if let Some(remotes) = self.networks.get_mut(id) {
                remotes.set(view, *id, task, peer.zip(on(id)));
            }
        }
        for (networks, inside) in self.sandboxes.iter_mut().filter(|(networks, _)| !networks.is_disjoint(&touched)) {
            inside.backends.set(task, networks.iter().filter_map(on).flat_map(Addresses::iter));
            self.version += 1;
        }
        let overlays = touched.iter().filter(|id| self.networks.contains_key(id));
        self.on_overlays.set(task, overlays.filter_map(on).flat_map(Addresses::iter));
        let ingress = endpoint.map(|e| e.ingress).unwrap_or_default();
        let here = endpoint.filter(|e| view.is_local(e)).and_then(|e| view.gateway_addresses(e.task));
        self.backends.set(task, ingress.iter().chain(here.unwrap_or_default().iter()));
        let via = peer.filter(|peer| view.ingress().is_some() && view.is_on_mesh(peer));
        let device = via.map_or(names::INGRESS, |peer| view.mesh_device(peer));
        let via = via.map(|peer| reachable(view, peer.ingress)).unwrap_or_default();
        let routes =
            reachable(view, ingress).iter().filter_map(|to| Some(ingress_route(device, to, Some(via.of_family(to)?))));
        self.routes.set(task, routes);
    }

    fn set_service(&mut self, view: &View<'_>, id: ServiceId) {
        let service = view.assignments.services.get(id);
        let members = self.members.get(&id).into_iter().flatten();
        let endpoints: Vec<&Endpoint> =
            members.filter_map(|task| view.assignments.endpoints.get(*task)).filter(|_| service.is_some()).collect();
        for (network, names) in &mut self.names {
            match service.and_then(|service| name_table::service(view, *network, service, &endpoints)) {
                Some(service) => names.insert(service),
                None => names.remove(id),
            }
        }
        let open: Vec<&Endpoint> = endpoints.iter().copied().filter(|endpoint| view.takes_new(endpoint)).collect();
        for (networks, inside) in &mut self.sandboxes {
            let mut pools = Vec::new();
            for (service, (network, vips)) in service.iter().flat_map(|s| s.vips.iter().map(move |vips| (s, vips))) {
                for vip in vips.iter().filter(|_| networks.contains(network)) {
                    let before = inside.addresses.get(&vip).map(|pool| &pool.slots);
                    let before = before.or(self.slots.virtual_addresses.get(&vip));
                    pools.push((vip, virtual_pool(view, service, *network, vip, &open, before)));
                }
            }
            if !pools.is_empty() && service.is_some_and(|s| s.ports.iter().any(|p| p.protocol == Protocol::Sctp)) {
                inside.with_sctp.insert(id);
            } else {
                inside.with_sctp.remove(&id);
            }
            inside.set(id, pools);
        }
        self.set_virtual_addresses(view, id, &open);
        let pools = service.map(|service| self.port_pools(view, service, &open)).unwrap_or_default();
        self.set_ports(Owner::Service(id), pools);
        // Draining tasks continue to answer their clients.
        let live: Vec<&Endpoint> = endpoints.into_iter().filter(|endpoint| view.is_live(endpoint)).collect();
        let ports = service.into_iter().flat_map(|service| held_ports(view, service));
        let backends = |(frontend, target)| (frontend, listed(frontend, backends(view, frontend, target, &live)));
        self.port_backends.set(Owner::Service(id), ports.map(backends).collect());
    }

    fn set_virtual_addresses(&mut self, view: &View<'_>, id: ServiceId, open: &[&Endpoint]) {
        let service = view.assignments.services.get(id);
        let mut pools = Vec::new();
        for (network, remotes) in &mut self.networks {
            let vips = service.and_then(|s| s.vips.iter().find(|(of, _)| of == network)).map(|(_, vips)| *vips);
            let vips = vips.unwrap_or_default();
            let Some(of) = view.assignments.networks.get(*network) else { continue };
            // A device loses its IPv4 neighbours with its last IPv4 address, so these addresses are not on the bridge.
            let device = |vip: IpAddr| if vip.is_ipv4() { carrier_name(view, of) } else { names::BRIDGE }.to_owned();
            remotes.virtual_addresses.set(id, vips.iter().map(|vip| (device(vip), IpNet::from(vip))));
            let (Some(service), vni) = (service, of.vni) else { continue };
            for vip in vips.iter() {
                let before = self.virtual_addresses.map.get(&vip).map(|(_, pool)| &pool.slots);
                pools.push((vip, (vni, virtual_pool(view, service, *network, vip, open, before))));
            }
        }
        self.virtual_addresses.set(id, pools);
    }

    /// See [`Namespace::port_backends`](crate::model::Namespace).
    pub fn port_backends(&self) -> &PortBackends {
        &self.port_backends.map
    }

    /// Returns the backends of the service's ports on the routing mesh, for each IP version.
    fn port_pools(
        &self,
        view: &View<'_>,
        service: &AssignedService,
        open: &[&Endpoint],
    ) -> Vec<(Frontend, Pool<Backend>)> {
        let (endpoints, draw) = (view.preferred(service, open), draw_of(service));
        let pool_of = |(frontend, target)| {
            let before = self.ports.get(&frontend).map(|pool| &pool.slots);
            let before = before.or(self.slots.published.get(&frontend));
            (frontend, pool(draw, before, backends(view, frontend, target, &endpoints).collect()))
        };
        held_ports(view, service).map(pool_of).collect()
    }

    fn set_ports(&mut self, owner: Owner, pools: Vec<(Frontend, Pool<Backend>)>) {
        for (frontend, before) in self.ports.set(owner, pools) {
            let after = self.ports.get(&frontend);
            let share = |pool: &Pool<Backend>| pools::published_port(frontend, pool);
            self.published.replace(before.as_ref().map(share), after.map(share));
        }
    }

    /// Replaces all host-mode ports of local tasks.
    pub fn set_host_ports(&mut self, mut ports: BTreeMap<TaskId, Vec<(Frontend, Backend)>>) {
        for owner in self.ports.owners_from(Owner::Task(TaskId::default())) {
            if let Owner::Task(task) = owner {
                ports.entry(task).or_default();
            }
        }
        for (task, ports) in ports {
            let backends = ports.iter().map(|(frontend, backend)| (*frontend, listed(*frontend, [*backend])));
            self.port_backends.set(Owner::Task(task), backends.collect());
            let pool = |(frontend, backend)| (frontend, Pool { draw: Draw::Random, slots: vec![backend] });
            self.set_ports(Owner::Task(task), ports.into_iter().map(pool).collect());
        }
    }
}

impl Remotes {
    /// Sets the node and the addresses of an endpoint on the network, or removes the endpoint if `place` is `None`.
    fn set(&mut self, view: &View<'_>, id: NetworkId, task: TaskId, place: Option<(&Peer, Addresses)>) {
        let network = view.assignments.networks.get(id);
        let way = network.zip(place).map(|(network, (peer, addresses))| (hop(view, network, peer), peer, addresses));
        let (mut forwarding, mut neighbours, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        match way {
            Some((Ok((device, to)), _, addresses)) => {
                let mac = Mac::of_addresses(addresses);
                forwarding.push(((device.to_owned(), mac), to));
                neighbours.extend(addresses.iter().map(|address| ((names::BRIDGE.to_owned(), address), mac)));
            }
            Some((Err(fault), peer, _)) => faults.push((peer.id, fault)),
            None => {}
        }
        self.forwarding.set(task, forwarding);
        self.neighbours.set(task, neighbours);
        self.faults.set(task, faults);
    }
}

impl Inside {
    fn set(&mut self, service: ServiceId, pools: Vec<(IpAddr, Pool<IpAddr>)>) {
        let turned: Vec<Turned<IpAddr, _>> = self.addresses.set(service, pools);
        self.is_changed |= !turned.is_empty();
        for (address, before) in turned {
            let share = |pool: &Pool<IpAddr>| pools::virtual_address(address, pool);
            self.pools.replace(before.as_ref().map(share), self.addresses.get(&address).map(share));
        }
    }
}

fn carrier_name(view: &View<'_>, network: &AssignedNetwork) -> &'static str {
    if network.encrypted && !view.facts.is_sealed_by_kernel { names::TAP } else { names::VXLAN }
}

/// Returns the device that sends the network's frames to a node, and the destination address.
fn hop(view: &View<'_>, network: &AssignedNetwork, peer: &Peer) -> Result<(&'static str, IpAddr), String> {
    let (host, data_path) = (peer.address, view.facts.data_path);
    if network.encrypted && peer.tunnel_keys.is_empty() {
        return Err(format!(
            "node {} has not published a tunnel key yet, so encrypted networks cannot reach it",
            peer.id
        ));
    }
    let is_far = view.assignments.is_far(peer);
    if !is_far && host.is_ipv4() != data_path.is_ipv4() {
        return Err(format!(
            "node {} has the data path address {host}, and this node has {data_path}; all nodes must use the same IP \
             version",
            peer.id
        ));
    }
    Ok(match (network.encrypted, view.facts.is_sealed_by_kernel) {
        (false, _) if is_far => view.far_hop(peer),
        (false, _) => (names::VXLAN, host),
        (true, false) => (names::TAP, BEHIND_TAP),
        (true, true) => (names::VXLAN, inner_address(peer.number).into()),
    })
}

fn addresses_on(endpoint: &Endpoint, network: NetworkId) -> Option<Addresses> {
    endpoint.addresses.iter().find(|(id, _)| *id == network).map(|(_, addresses)| *addresses)
}

/// Returns the service's ports on the routing mesh that this node answers, for each IP version, with the port on which
/// the containers listen.
fn held_ports<'a>(view: &'a View<'_>, service: &'a AssignedService) -> impl Iterator<Item = (Frontend, u16)> + 'a {
    let is_held = |port: &&PortConfig| view.facts.held.contains(&PublishedPort::of(port));
    let ports = service.ingress_ports().filter(|_| view.ingress().is_some()).filter(is_held);
    ports.flat_map(|port| versions(PublishedPort::of(port)).map(|frontend| (frontend, port.target)))
}

/// Returns the backends of a published port on these endpoints.
fn backends<'a>(
    view: &'a View<'_>,
    frontend: Frontend,
    port: u16,
    endpoints: &'a [&Endpoint],
) -> impl Iterator<Item = Backend> + 'a {
    let of_version = move |e: &&Endpoint| ingress_addresses(view, e).iter().find(|a| Version::of(*a) == frontend.1);
    endpoints.iter().filter_map(of_version).map(move |address| Backend { address, port })
}

/// Returns the addresses for new connections to a published port of the endpoint's service.
fn ingress_addresses(view: &View<'_>, endpoint: &Endpoint) -> Addresses {
    if view.is_local(endpoint) {
        return view.gateway_addresses(endpoint.task).unwrap_or_default();
    }
    let is_known = view.assignments.peers.contains(endpoint.node);
    if is_known { reachable(view, endpoint.ingress) } else { Addresses::default() }
}

/// Returns the backends of a virtual address on a network.
fn virtual_pool(
    view: &View<'_>,
    service: &AssignedService,
    network: NetworkId,
    vip: IpAddr,
    open: &[&Endpoint],
    before: Option<&Vec<IpAddr>>,
) -> Pool<IpAddr> {
    let there: Vec<&Endpoint> = open.iter().copied().filter(|e| addresses_on(e, network).is_some()).collect();
    let address = |e: &Endpoint| addresses_on(e, network)?.of_family(vip);
    let known = known(view.assignments.node.number, view.preferred(service, &there), |endpoint| endpoint.task);
    let backends = known.into_iter().filter_map(address).collect();
    pool(draw_of(service), before, backends)
}

/// Assigns positions to the backends. If the client's address selects the position, the backends have the order of the
/// endpoints, so that all nodes send a client to the same endpoint.
fn pool<T: Copy + Ord>(draw: Draw, before: Option<&Vec<T>>, backends: Vec<T>) -> Pool<T> {
    let slots = match draw {
        Draw::Random => settle(before.map(Vec::as_slice).unwrap_or_default(), &backends),
        Draw::ByClient => backends,
    };
    Pool { draw, slots }
}
