//! Computes the desired kernel state of this node from the managers' orders.

pub mod bridges;
pub mod callers;
mod claims;
pub mod egress;
pub mod fast;
mod frames;
pub mod here;
mod host;
mod interfaces;
pub mod met;
mod neighbours;
mod network;
mod network_balancer;
mod nodes;
pub mod order;
pub mod pools;
pub mod port_backends;
mod port_lists;
mod reach;
pub mod rules;
mod sandbox;
mod sandboxes;
pub mod self_managed;
pub mod sites;
#[cfg(test)]
mod tests;
mod tunnels;
mod uplinks;
pub mod way_back;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use fast::{FastFacts, FastPlan};
use here::Here;
use imbl::{OrdMap, OrdSet};
pub use interfaces::gateway_interface;
use interfaces::interface;
use ipnet::IpNet;
use order::Slots;
use reach::Reach;
use rswarm_types::assignment::{AssignedNetwork, AssignedService, AssignedTask, Assignments, Endpoint, Peer};
use rswarm_types::network::Addresses;
use rswarm_types::network::bridge_name;
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::spec::{MacvlanParent, NetworkAttachment, NetworkDriver, PortConfig, Protocol};
use rswarm_types::standalone::{MAC_OPTION, parse_mac};
use rswarm_types::task::EndpointState;
use rswarm_types::{NetworkId, NodeId, Table as Rows, TaskId, TunnelKey, limits};
use sandboxes::Sandboxes;

use crate::gateway::Gateway;
use crate::model::ruleset::Table;
use crate::model::setup::Setup;
use crate::model::{ForeignChain, LinkEnd, Mac, NamespaceKey, Version, World};
use crate::nfnl::expression::Draw;
use rswarm_netd::PublishedPort;
use rswarm_netd::{KeyFile, ServiceNames};

/// Length of the IPv4, UDP, VXLAN and inner Ethernet headers, in octets.
const VXLAN_OVERHEAD: u32 = 50;
/// Length of the IPv4 and UDP headers and of WireGuard's header and tag, in octets.
const TUNNEL_OVERHEAD: u32 = 60;
const IPV4_HEADER: u32 = 20;
const IPV6_HEADER: u32 = 40;
/// Minimum MTU of networks with IPv6 (RFC 8200 §5). If a path has a smaller MTU, frames are fragmented.
const INNER_MTU_MIN: u32 = limits::OVERLAY_MTU_MIN_IPV6;
/// MTU of a path unless a smaller one is known, in octets.
pub const PATH_MTU: u32 = 1_500;

/// Facts about this node that are not part of its orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFacts {
    /// Address that sends and receives VXLAN frames.
    pub data_path: IpAddr,
    /// MTU of the data path's interface, in octets.
    pub path_mtu: u32,
    /// Path MTUs to other nodes, in octets, if they are smaller than the networks need.
    pub narrow_paths: BTreeMap<NodeId, u32>,
    pub gateway: Gateway,
    /// IPv4 addresses of sandboxes on the gateway. Their IPv6 addresses are derived from these.
    pub gateway_addresses: BTreeMap<TaskId, Ipv4Addr>,
    /// Ports of each sandbox's DNS server.
    pub dns: BTreeMap<TaskId, DnsPorts>,
    /// DNS redirections found in the kernel, for sandboxes whose server has not reported its ports yet.
    pub dns_found: BTreeMap<TaskId, Arc<Table>>,
    /// Ports of the routing mesh whose sockets netd holds. Only connections to these ports are sent to backends.
    pub held: OrdSet<PublishedPort>,
    /// Numbers of host-mode ports, whose sockets netd also holds.
    pub host_ports: BTreeMap<(TaskId, PortConfig), u16>,
    /// Published ports on which another program listens at a loopback address.
    pub shared_ports: BTreeSet<(Protocol, u16)>,
    /// Positions of backends in the kernel's maps when this daemon started. Backends keep them where possible.
    pub slots: Slots,
    /// Chains of other programs that would drop our packets.
    pub foreign_drops: BTreeSet<ForeignChain>,
    /// Why this node cannot encrypt, if an attempt failed.
    pub tunnel_problem: Option<String>,
    /// Whether the kernel's WireGuard encrypts networks instead of netd.
    pub is_sealed_by_kernel: bool,
    /// This node's tunnel keys, starting with the one in use.
    pub tunnel_keys: Vec<KeyFile>,
    /// Tunnel keys of other nodes with which the kernel has a WireGuard session. The value is the start of the session,
    /// as the time since 1970.
    pub met: BTreeMap<TunnelKey, Duration>,
    /// Interfaces of the host that get their routes from router advertisements, and still need them when the host
    /// forwards packets.
    pub advertised: BTreeSet<String>,
    /// Interfaces of the host that can be the parent of macvlan networks, with their MTUs. Our own interfaces are left
    /// out.
    pub parents: BTreeMap<String, u32>,
    /// Subnets of bridge networks in which the host has routes to other machines.
    pub used_elsewhere: BTreeSet<IpNet>,
    /// Interfaces of the host with other machines behind them.
    pub outside: BTreeSet<String>,
    /// Priority of the first routing rule of other programs, not counting rules with priority 0.
    pub first_rule: u32,
    /// Routing tables for replies from the host's addresses. Each uplink may have its own table.
    pub uplinks: BTreeMap<IpAddr, u32>,
    /// IP versions that the host did not forward before rswarm was started.
    pub closed: BTreeSet<Version>,
    /// IP versions for which other programs' firewall rules now decide which packets are forwarded.
    pub decided: BTreeSet<Version>,
    /// Whether the kernel can modify outgoing frames (Linux 5.16 or newer).
    pub has_egress_hook: bool,
    pub fast: FastFacts,
    /// Sandboxes with [`Setup::Earlier`].
    pub earlier: BTreeSet<TaskId>,
    /// Sandboxes that a container with `NET_ADMIN` uses or has used. Its rules and routes stay after it has ended.
    pub self_managed: BTreeSet<TaskId>,
    /// Paths that the tunnels to other sites should take.
    pub paths: crate::site_paths::Choices,
}

/// Ports of a DNS server on 127.0.0.11.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DnsPorts {
    pub udp: u16,
    pub tcp: u16,
}

/// Object that a failure affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Node,
    Network(NetworkId),
    Task(TaskId),
}

impl HostFacts {
    pub fn new(data_path: IpAddr, gateway: Gateway) -> Self {
        Self {
            data_path,
            path_mtu: PATH_MTU,
            narrow_paths: BTreeMap::new(),
            gateway,
            gateway_addresses: BTreeMap::new(),
            dns: BTreeMap::new(),
            dns_found: BTreeMap::new(),
            held: OrdSet::new(),
            host_ports: BTreeMap::new(),
            shared_ports: BTreeSet::new(),
            slots: Slots::default(),
            foreign_drops: BTreeSet::new(),
            tunnel_problem: None,
            is_sealed_by_kernel: false,
            tunnel_keys: Vec::new(),
            met: BTreeMap::new(),
            advertised: BTreeSet::new(),
            parents: BTreeMap::new(),
            used_elsewhere: BTreeSet::new(),
            outside: BTreeSet::new(),
            first_rule: u32::MAX,
            uplinks: BTreeMap::new(),
            closed: BTreeSet::new(),
            decided: BTreeSet::new(),
            has_egress_hook: true,
            fast: FastFacts::default(),
            earlier: BTreeSet::new(),
            self_managed: BTreeSet::new(),
            paths: BTreeMap::new(),
        }
    }

    fn setup(&self, task: TaskId) -> Setup {
        match (self.earlier.contains(&task), self.self_managed.contains(&task)) {
            (true, _) => Setup::Earlier,
            (false, true) => Setup::SelfManaged,
            (false, false) => Setup::Ordinary,
        }
    }

    /// Returns whether the socket hooks translate the sandbox's addresses. They would run before a container's own rules.
    fn is_hooked(&self, task: TaskId) -> bool {
        self.fast.is_hooked(task) && self.setup(task) != Setup::SelfManaged
    }
}

impl From<NamespaceKey> for Subject {
    fn from(key: NamespaceKey) -> Self {
        match key {
            NamespaceKey::Host | NamespaceKey::Tunnels => Self::Node,
            NamespaceKey::Network(id) => Self::Network(id),
            NamespaceKey::Sandbox(id) => Self::Task(id),
        }
    }
}

/// Desired state of the kernel.
#[derive(Clone, Debug, Default)]
pub struct Desired {
    pub world: World,
    /// Interface pairs: inner end → outer end.
    pub veths: OrdMap<LinkEnd, LinkEnd>,
    /// Key of the kernel's tunnels, if there are any.
    pub tunnel_key: Option<KeyFile>,
    /// Sandboxes that must stay, although their desired content is unknown.
    pub untouched: BTreeSet<NamespaceKey>,
    /// Objects that cannot be created, and why.
    pub failures: Vec<(Subject, String)>,
    pub fast: FastPlan,
    /// Keys of nodes at other sites with which the kernel has no session.
    pub without_session: BTreeSet<TunnelKey>,
}

impl Desired {
    /// Returns the inner and outer end of each interface pair.
    pub fn pairs(&self) -> impl Iterator<Item = (&LinkEnd, &LinkEnd)> {
        self.veths.iter()
    }

    /// Returns the interface pairs whose inner end is in this namespace.
    pub fn pairs_into(&self, key: NamespaceKey) -> impl Iterator<Item = (&LinkEnd, &LinkEnd)> {
        self.veths.range((key, String::new())..).take_while(move |(inner, _)| inner.0 == key)
    }
}

/// Computes the desired state, and keeps intermediate results for the next computation.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    pub here: Here,
    reach: Reach,
    sandboxes: Sandboxes,
    /// Tables that redirect to the DNS server of each sandbox. They are kept because every plan contains all of them.
    redirections: BTreeMap<TaskId, (DnsPorts, Arc<Table>)>,
}

impl Planner {
    /// Returns the desired state for these assignments and sandboxes. Apart from the positions of backends in nftables
    /// maps, the result does not depend on earlier calls.
    pub fn desired(&mut self, assignments: &Assignments, facts: &HostFacts, sandboxes: &BTreeSet<TaskId>) -> Desired {
        self.here.follow(assignments, sandboxes);
        let view = View::new(assignments, facts, &self.here);
        self.reach.follow(&view);
        self.redirections.retain(|task, (ports, _)| facts.dns.get(task) == Some(&*ports) && !facts.is_hooked(*task));
        for (task, ports) in facts.dns.iter().filter(|(task, _)| !facts.is_hooked(**task)) {
            self.redirections.entry(*task).or_insert_with(|| (*ports, Arc::new(rules::dns(*ports))));
        }
        let mut desired = Desired::default();
        let networks = network::make(&view, &self.reach, &mut desired.failures);
        let lost = networks.iter().filter(|(_, made)| made.is_err()).map(|(network, _)| network.id).collect();
        self.sandboxes.follow(&view, &self.reach, &self.redirections, lost);
        self.sandboxes.add_to(&mut desired);
        tunnels::add(&view, &mut desired);
        network::add(&view, &self.reach, networks, &self.sandboxes, &mut desired);
        host::add(&view, &mut self.reach, &self.sandboxes, &mut desired);
        fast::add(&view, &self.reach, &self.sandboxes, &mut desired);
        for task in sandboxes {
            let key = NamespaceKey::Sandbox(*task);
            if !desired.world.namespaces.contains_key(&key) {
                desired.untouched.insert(key);
                desired.fast.untouched.insert(*task);
            }
        }
        desired
    }

    /// Returns the names of services on each network that sandboxes use, as of the last call to [`Self::desired`].
    pub fn names(&self) -> &BTreeMap<NetworkId, Rows<ServiceNames>> {
        &self.reach.names
    }
}

/// Computes the desired state without earlier results.
#[cfg(test)]
pub fn desired(assignments: &Assignments, facts: &HostFacts, sandboxes: &BTreeSet<TaskId>) -> Desired {
    Planner::default().desired(assignments, facts, sandboxes)
}

/// Kind of network namespace that a task needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// The host's network, without a sandbox.
    Host,
    /// The sandbox of another container.
    Shared,
    /// Its own sandbox with only a loopback interface.
    Alone,
    Networked,
}

/// Returns the isolation that results from the networks in the task's spec.
pub fn isolation(task: &AssignedTask, networks: &Rows<AssignedNetwork>) -> Isolation {
    let driver = |target: &str| {
        let by_id = target.parse().ok().and_then(|id| networks.get(id));
        let found = by_id.or_else(|| networks.iter().find(|network| network.name == target));
        match found.map(|n| n.driver) {
            None if target == "host" => Some(NetworkDriver::Host),
            None if target == "none" => Some(NetworkDriver::Null),
            driver => driver,
        }
    };
    if task.spec.task.networks.iter().any(|network| network.target.starts_with(CONTAINER_PREFIX)) {
        return Isolation::Shared;
    }
    let drivers = task.spec.task.networks.iter().filter_map(|n| driver(&n.target));
    for driver in drivers {
        match driver {
            NetworkDriver::Host => return Isolation::Host,
            NetworkDriver::Null => return Isolation::Alone,
            NetworkDriver::Overlay | NetworkDriver::Bridge | NetworkDriver::Macvlan => {}
        }
    }
    Isolation::Networked
}

/// Input of a plan.
pub struct View<'a> {
    pub assignments: &'a Assignments,
    facts: &'a HostFacts,
    here: &'a Here,
    /// Assigned tasks with a sandbox.
    tasks: Vec<&'a AssignedTask>,
    /// See [`View::narrow`].
    narrow: BTreeMap<NetworkId, u32>,
}

impl<'a> View<'a> {
    fn new(assignments: &'a Assignments, facts: &'a HostFacts, here: &'a Here) -> Self {
        let mut view = Self { assignments, facts, here, tasks: here.tasks.iter().collect(), narrow: BTreeMap::new() };
        view.narrow = view.narrow();
        view
    }

    fn is_local(&self, endpoint: &Endpoint) -> bool {
        endpoint.node == self.assignments.node.id
    }

    pub fn is_node_up(&self, node: NodeId) -> bool {
        node == self.assignments.node.id || self.assignments.peers.get(node).is_none_or(|p| p.is_up)
    }

    /// Returns whether the endpoint may still answer connections. A draining endpoint on a dead node never will.
    fn is_live(&self, endpoint: &Endpoint) -> bool {
        match endpoint.state {
            EndpointState::Starting | EndpointState::Ready => true,
            EndpointState::Draining => self.is_node_up(endpoint.node),
            EndpointState::Dead => false,
        }
    }

    /// Returns whether the endpoint gets new connections.
    fn takes_new(&self, endpoint: &Endpoint) -> bool {
        endpoint.state == EndpointState::Ready && self.is_node_up(endpoint.node)
    }

    /// Returns whether this is another node that VXLAN packets reach directly. A VXLAN device supports only one IP version.
    fn is_other(&self, peer: &Peer) -> bool {
        peer.id != self.assignments.node.id
            && !self.assignments.is_far(peer)
            && peer.address.is_ipv4() == self.facts.data_path.is_ipv4()
    }

    /// Returns the MTU of a network's interfaces.
    ///
    /// The network's own setting is the upper limit. Macvlan networks are also limited by their parent, and overlay
    /// networks by the smallest path MTU to another node on the network, minus the headers of VXLAN and the tunnel.
    /// Overlay networks with IPv6 always keep the minimum for IPv6: if necessary, the host's interface sends their
    /// frames in fragments.
    fn mtu(&self, network: &AssignedNetwork) -> u32 {
        if let Some(parent) = &network.parent {
            return network.mtu.min(self.parent_mtu(parent).unwrap_or(network.mtu));
        }
        if network.driver.is_local() {
            return network.mtu;
        }
        let overhead = overhead(network, self.facts.data_path);
        let has_ipv6 = network.blocks.iter().any(|block| Version::of(block.gateway) == Version::V6);
        let of_path =
            self.narrow.get(&network.id).map_or(self.facts.path_mtu, |carries| self.facts.path_mtu.min(*carries));
        let inside = of_path.saturating_sub(overhead).max(if has_ipv6 { INNER_MTU_MIN } else { 0 });
        network.mtu.min(inside)
    }

    /// Returns the smallest path MTU of each network for which one is known.
    fn narrow(&self) -> BTreeMap<NetworkId, u32> {
        let mut narrow = BTreeMap::new();
        let mut note = |network: NetworkId, carries: u32| {
            let least = narrow.entry(network).or_insert(carries);
            *least = carries.min(*least);
        };
        self.paths_to_sites().for_each(|(network, carries)| note(network, carries));
        for (node, carries) in self.facts.narrow_paths.iter().filter(|(node, _)| !self.assignments.is_far_node(**node))
        {
            let there = self.assignments.endpoints.iter().filter(|e| e.node == *node && self.is_live(e));
            let networks = there.flat_map(|e| e.addresses.iter().map(|(network, _)| *network));
            // Every node is on the ingress network.
            let is_known = self.assignments.peers.contains(*node);
            let ingress = self.assignments.networks.iter().filter(|n| n.ingress && is_known);
            networks.chain(ingress.map(|n| n.id)).for_each(|network| note(network, *carries));
        }
        narrow
    }

    /// Returns the MTU of a macvlan network's parent, or `None` if this host has no such interface. For a VLAN that
    /// does not exist yet, this is the MTU of the interface below it.
    fn parent_mtu(&self, parent: &MacvlanParent) -> Option<u32> {
        let of = |name: &str| self.facts.parents.get(name).copied();
        of(&parent.interface).or_else(|| of(parent.vlan()?.0))
    }

    /// Returns the VLAN that must be created as the parent of a macvlan network. VLANs that others have created are
    /// left to them.
    fn own_vlan<'b>(&self, parent: &'b MacvlanParent) -> Option<(&'b str, u16)> {
        parent.vlan().filter(|_| !self.facts.parents.contains_key(&parent.interface))
    }

    /// Returns whether a sandbox on this node is on the network.
    fn is_here(&self, network: NetworkId) -> bool {
        self.here.sets.keys().any(|networks| networks.contains(&network))
    }

    fn data_path_port(&self) -> u16 {
        match self.assignments.node.data_path_port {
            0 => limits::DATA_PATH_PORT,
            port => port,
        }
    }

    /// Returns the ingress network and this node's addresses on it, once the node has some.
    fn ingress(&self) -> Option<(&'a AssignedNetwork, Addresses)> {
        let network = self.assignments.networks.iter().find(|n| n.ingress)?;
        let node = &self.assignments.node;
        (!node.ingress.is_empty() && node.number > 0).then_some((network, node.ingress))
    }

    /// Returns whether the node is part of the routing mesh. A VXLAN device supports only one IP version.
    fn is_on_mesh(&self, peer: &Peer) -> bool {
        let is_same_version = peer.address.is_ipv4() == self.facts.data_path.is_ipv4();
        (is_same_version || self.assignments.is_far(peer)) && peer.number > 0 && !peer.ingress.is_empty()
    }

    /// Returns the task's addresses on the gateway.
    fn gateway_addresses(&self, task: TaskId) -> Option<Addresses> {
        self.facts.gateway_addresses.get(&task).map(|address| self.facts.gateway.container(*address))
    }

    /// Returns the endpoints that get new connections from this node. The order is the same on all nodes.
    fn preferred(&self, service: &AssignedService, endpoints: &[&'a Endpoint]) -> Vec<&'a Endpoint> {
        let rank = |e: &&Endpoint| self.assignments.rank(service.balance, e.node);
        let lowest = endpoints.iter().map(rank).min();
        endpoints.iter().copied().filter(|e| Some(rank(e)) == lowest).collect()
    }
}

/// Returns the length of the headers that are added to a network's packets for other hosts, in octets. Inside a tunnel,
/// VXLAN always uses IPv4.
fn overhead(network: &AssignedNetwork, data_path: IpAddr) -> u32 {
    if network.encrypted { VXLAN_OVERHEAD + tunnel_overhead(data_path) } else { vxlan_overhead(data_path) }
}

/// Returns the length of the headers without a tunnel, for data path addresses of this IP version.
pub fn vxlan_overhead(data_path: IpAddr) -> u32 {
    VXLAN_OVERHEAD + outer_excess(data_path)
}

/// Returns the length of the headers that a tunnel adds, in octets, for data path addresses of this IP version.
fn tunnel_overhead(data_path: IpAddr) -> u32 {
    TUNNEL_OVERHEAD + outer_excess(data_path)
}

/// Returns how much longer the outer IP header is than an IPv4 header.
fn outer_excess(data_path: IpAddr) -> u32 {
    match Version::of(data_path) {
        Version::V4 => 0,
        Version::V6 => IPV6_HEADER - IPV4_HEADER,
    }
}

/// Returns the MTU that paths to other nodes should have, in octets: the size of the largest packet that these networks
/// send to other hosts, or the MTU of the host's interface if that is smaller.
pub fn needed_mtu(networks: &Rows<AssignedNetwork>, facts: &HostFacts) -> u32 {
    let overlays = networks.iter().filter(|network| network.driver == NetworkDriver::Overlay);
    let needed = overlays.map(|network| network.mtu.saturating_add(overhead(network, facts.data_path)));
    needed.max().unwrap_or(PATH_MTU).min(facts.path_mtu)
}

/// Returns how the service's new connections are distributed.
fn draw_of(service: &AssignedService) -> Draw {
    if service.balance.by_client { Draw::ByClient } else { Draw::Random }
}

/// Returns whether the task has an interface on the gateway: to reach other machines, to publish ports, or to
/// communicate with its host over a bridge network. Tasks that are only on macvlan networks are part of the LAN and do
/// not need one.
pub fn has_gateway(task: &AssignedTask, networks: &Rows<AssignedNetwork>) -> bool {
    let is_in_lan = has_networks(task) && behind_host(task, networks).next().is_none();
    isolation(task, networks) == Isolation::Networked
        && !is_in_lan
        && (has_way_out(task, networks) || is_on_bridge(task, networks))
}

/// Returns whether packets of the task to other machines use the gateway. If all its networks are internal, these are
/// only answers from published ports.
fn has_way_out(task: &AssignedTask, networks: &Rows<AssignedNetwork>) -> bool {
    !may_only_answer(task, networks) || !task.ports.is_empty()
}

/// Returns whether the user has put the task on a network. The edge's network changes nothing else about a task, because
/// a running task can join it.
fn has_networks(task: &AssignedTask) -> bool {
    task.chosen_attachments().next().is_some()
}

fn is_on_bridge(task: &AssignedTask, networks: &Rows<AssignedNetwork>) -> bool {
    behind_host(task, networks).flatten().any(|network| network.driver == NetworkDriver::Bridge)
}

/// Returns whether the task cannot open connections through its host: all its networks are internal, not counting
/// macvlan networks.
fn may_only_answer(task: &AssignedTask, networks: &Rows<AssignedNetwork>) -> bool {
    has_networks(task) && behind_host(task, networks).all(|network| network.is_some_and(|n| n.internal))
}

/// Returns the task's networks, except for macvlan networks. `None` stands for an unknown network.
fn behind_host<'a>(
    task: &AssignedTask,
    networks: &'a Rows<AssignedNetwork>,
) -> impl Iterator<Item = Option<&'a AssignedNetwork>> {
    let all = task.chosen_attachments().map(|a| networks.get(a.network));
    all.filter(|network| network.is_none_or(|n| n.driver != NetworkDriver::Macvlan))
}

/// Returns whether all networks of the task are internal.
pub fn is_internal(task: &AssignedTask, networks: &Rows<AssignedNetwork>) -> bool {
    let is_internal = |id: NetworkId| networks.get(id).is_some_and(|n| n.internal);
    has_networks(task) && task.chosen_attachments().all(|a| is_internal(a.network))
}

/// Returns what a task's spec says about one of its networks. Services know the networks of a single node by name.
fn wanted_on<'a>(task: &'a AssignedTask, network: &AssignedNetwork) -> Option<&'a NetworkAttachment> {
    let (id, name) = (network.id.to_string(), network.driver.is_local().then_some(network.name.as_str()));
    task.spec.task.networks.iter().find(|own| own.target == id || name.is_some() && bridge_name(&own.target) == name)
}

fn hardware_address(task: &AssignedTask, network: &AssignedNetwork, addresses: Addresses) -> Mac {
    // Users can only choose a MAC address on networks of a single node.
    let wanted = wanted_on(task, network).filter(|_| network.driver.is_local());
    wanted.map_or_else(|| Mac::of_addresses(addresses), |wanted| mac_on(wanted, addresses))
}

/// Returns an interface's MAC address: the requested one, or the one that is derived from its IP addresses.
pub fn mac_on(network: &NetworkAttachment, addresses: Addresses) -> Mac {
    let named = network.driver_opts.get(MAC_OPTION).and_then(|text| parse_mac(text));
    named.map_or_else(|| Mac::of_addresses(addresses), Mac)
}
