//! Desired state of the fast path: the content of its maps, and its parts in the namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use imbl::{OrdMap, OrdSet};
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::network::Addresses;
use rswarm_types::spec::NetworkDriver;
use rswarm_types::{NetworkId, TaskId};

use super::pools::Pool;
use super::reach::Reach;
use super::sandboxes::Sandboxes;
use super::self_managed::is_admin;
use super::{Desired, DnsPorts, PATH_MTU, View};
use crate::model::{Link, LinkKind, Mac, NamespaceKey, names};
use crate::nfnl::expression::Draw;

/// Which parts of the fast path this node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastFacts {
    /// Whether programs carry the frames.
    pub has_programs: bool,
    /// Whether socket hooks translate virtual addresses and DNS.
    pub has_hooks: bool,
    /// Sandboxes that have used nftables instead of the hooks. They keep their rules, which their connections need.
    pub unhooked: BTreeSet<TaskId>,
    /// Sandboxes that need the rules for virtual addresses in addition to the hooks, because they use SCTP or raw
    /// sockets.
    pub with_balancer: BTreeSet<TaskId>,
}

impl FastFacts {
    pub fn is_hooked(&self, task: TaskId) -> bool {
        self.has_hooks && !self.unhooked.contains(&task)
    }
}

/// Nodes by the device and MAC address of their endpoints, as in the forwarding table of a VXLAN device.
pub type Forwarding = OrdMap<(String, Mac), IpAddr>;

/// The VNI and the backends of each virtual address. The subnets of a cluster's networks never overlap.
pub type VirtualAddresses = OrdMap<IpAddr, (u32, Pool<IpAddr>)>;

/// Content of the fast path's maps, with names instead of the kernel's numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastPlan {
    pub data_path: Option<IpAddr>,
    pub udp_port: u16,
    /// Data path addresses of the other nodes.
    pub nodes: OrdSet<IpAddr>,
    pub networks: BTreeMap<NetworkId, FastNetwork>,
    /// The ingress network, unless it is encrypted.
    pub mesh: Option<FastNetwork>,
    pub hooked: OrdMap<TaskId, Hooked>,
    /// Sandboxes whose desired state is unknown. Their entries stay as they are.
    pub untouched: BTreeSet<TaskId>,
    pub virtual_addresses: VirtualAddresses,
    /// Addresses that may answer connections.
    pub backends: OrdSet<IpAddr>,
}

/// An overlay network on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastNetwork {
    pub vni: u32,
    /// MAC address of the bridge, or of this node on the ingress network.
    pub mac: Mac,
    pub containers: OrdMap<TaskId, Station>,
    /// Empty if the network is encrypted.
    pub remotes: Forwarding,
}

/// The interface of a container on a network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Station {
    pub mac: Mac,
    pub addresses: Addresses,
    /// Whether the container can set up NAT, without which the packets that it forwards are dropped.
    pub may_forward: bool,
}

/// A sandbox whose sockets the hooks translate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hooked {
    pub vnis: Vec<u32>,
    /// `None` until netd has reported them.
    pub dns: Option<DnsPorts>,
    /// Selects the backend of services with affinity. It depends only on the container's address.
    pub seed: u32,
}

impl Station {
    pub(super) fn of(task: &AssignedTask, network: &AssignedNetwork, addresses: Addresses) -> Self {
        Self {
            mac: Mac::of_addresses(addresses),
            // Without addresses, all frames go to the bridge, whose filter isolates the containers.
            addresses: if network.is_isolating { Addresses::default() } else { addresses },
            may_forward: is_admin(task),
        }
    }
}

impl Hooked {
    pub(super) fn of(view: &View<'_>, task: &AssignedTask) -> Self {
        let networks =
            task.attachments.iter().filter_map(|attachment| view.assignments.networks.get(attachment.network));
        let addresses = task.attachments.first().map(|attachment| attachment.addresses).unwrap_or_default();
        let [_, _, address @ ..] = Mac::of_addresses(addresses).0;
        Self {
            vnis: networks.filter(|network| is_fast(network)).map(|network| network.vni).collect(),
            dns: view.facts.dns.get(&task.id).copied(),
            seed: u32::from_be_bytes(address).wrapping_mul(0x9e37_79b1) >> 8,
        }
    }
}

/// Returns whether the programs run on the network's ports. The edge's network has a filter that they would bypass.
pub(super) fn is_fast(network: &AssignedNetwork) -> bool {
    network.driver == NetworkDriver::Overlay && !network.ingress && network.id != EDGE_NETWORK
}

/// Adds the fast path to the desired state of all namespaces.
pub(super) fn add(view: &View<'_>, reach: &Reach, sandboxes: &Sandboxes, desired: &mut Desired) {
    if !view.facts.fast.has_programs {
        return;
    }
    let mut plan = FastPlan {
        data_path: Some(view.facts.data_path),
        udp_port: view.data_path_port(),
        nodes: reach.nodes.vteps.all.clone(),
        virtual_addresses: reach.virtual_addresses.map.clone(),
        backends: reach.on_overlays.set.clone(),
        hooked: sandboxes.hooked.clone(),
        ..FastPlan::default()
    };
    for network in view.assignments.networks.iter().filter(|network| is_fast(network)) {
        let Some(fast) = add_network(view, network, desired) else { continue };
        let containers = sandboxes.bridges.get(&network.id).map(|ports| ports.stations.clone()).unwrap_or_default();
        plan.networks.insert(network.id, FastNetwork { containers, ..fast });
    }
    // To the hooks, a gateway is a virtual address whose only backend is the node.
    for (vni, address, host) in view.tasks.iter().flat_map(|task| super::sandbox::ways_to_host(view, task)) {
        if !plan.virtual_addresses.contains_key(&address) {
            plan.virtual_addresses.insert(address, (vni, Pool { draw: Draw::Random, slots: vec![host] }));
            plan.backends.insert(host);
        }
    }
    plan.mesh = view.ingress().filter(|(network, _)| !network.encrypted).map(|(network, _)| FastNetwork {
        vni: network.vni,
        mac: Mac::of_node(view.assignments.node.number),
        containers: OrdMap::new(),
        remotes: desired.world.host().forwarding.clone(),
    });
    desired.fast = plan;
}

/// Adds the pair through which frames cross between the network's namespace and the host.
fn add_network(view: &View<'_>, network: &AssignedNetwork, desired: &mut Desired) -> Option<FastNetwork> {
    let key = NamespaceKey::Network(network.id);
    let namespace = desired.world.namespaces.get_mut(&key)?;
    let mut fast =
        FastNetwork { vni: network.vni, mac: namespace.links.get(names::BRIDGE)?.mac?, ..FastNetwork::default() };
    if network.encrypted || view.facts.data_path.is_ipv6() {
        return Some(fast);
    }
    fast.remotes = namespace.forwarding.clone();
    let (end, on_host) = (Link::new(LinkKind::Veth, None, PATH_MTU), names::fast_veth(network.id));
    namespace.links.insert(names::FAST.into(), end.clone());
    let host = desired.world.namespaces.get_mut(&NamespaceKey::Host)?;
    host.links.insert(on_host.clone(), end);
    host.sysctls.insert(format!("net/ipv6/conf/{on_host}/disable_ipv6"), "1".into());
    desired.veths.insert((NamespaceKey::Host, on_host), (key, names::FAST.into()));
    Some(fast)
}
