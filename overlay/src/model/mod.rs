//! Model of the kernel state that rswarm manages: the desired state, the current state, and the steps between them.

mod change;
pub mod closed;
pub mod names;
pub mod ruleset;
pub mod setup;
pub mod sharing;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::MacvlanMode;
use rswarm_types::{NetworkId, TaskId};

use crate::desired::port_backends::PortBackends;
pub use crate::nfnl::foreign::{ChainPosition, ForeignChain};
pub use change::{Change, Impossible, Op};
pub use rswarm_netd::Mac;
use ruleset::{Table, TableName};
use sharing::Shared;
pub use wireguard::{WireGuard, WireGuardPeer};

/// A network namespace that rswarm manages, or the host's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NamespaceKey {
    Host,
    /// The kernel's tunnels to other nodes. No other route leads out of this namespace.
    Tunnels,
    /// The bridge of a network, and the device that connects it to other nodes.
    Network(NetworkId),
    /// The sandbox of a task.
    Sandbox(TaskId),
}

impl fmt::Display for NamespaceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => write!(f, "host"),
            Self::Tunnels => write!(f, "tunnels"),
            Self::Network(id) => write!(f, "network {id}"),
            Self::Sandbox(id) => write!(f, "sandbox of task {id}"),
        }
    }
}

/// An IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    V4,
    V6,
}

impl Version {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns the network that contains all addresses.
    pub fn everywhere(self) -> IpNet {
        match self {
            Self::V4 => IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0)),
            Self::V6 => IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 0)),
        }
    }

    /// Returns the length of an address in octets.
    pub fn octets(self) -> u32 {
        match self {
            Self::V4 => 4,
            Self::V6 => 16,
        }
    }
}

/// Returns the octets of an address.
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Reverses [`octets`].
pub fn from_octets(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).ok().map(IpAddr::from);
    v4.or_else(|| <[u8; 16]>::try_from(octets).ok().map(IpAddr::from))
}

/// Type of a link, with the properties that cannot be changed after its creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkKind {
    Loopback,
    Bridge,
    Vxlan {
        vni: u32,
        local: IpAddr,
        port: u16,
    },
    /// VXLAN device whose frames use the kernel's tunnels. Its UDP socket is in the namespace of the tunnels.
    SealedVxlan {
        vni: u32,
    },
    /// Sends encrypted packets to other nodes. Its UDP socket is in the host's namespace.
    WireGuard,
    Veth,
    /// Port of an encrypted network's bridge, through which netd receives and sends frames.
    Tap,
    /// Interface that was created on another interface in the host's namespace. This is either a container's interface
    /// on the gateway, where it can only reach the host, or an interface on the parent of a macvlan network.
    Macvlan {
        on: String,
        mode: MacvlanMode,
    },
    /// VLAN on another interface in the host's namespace.
    Vlan {
        on: String,
        number: u16,
    },
}

impl LinkKind {
    /// Returns the type of a container's interface on the gateway.
    pub fn on_gateway() -> Self {
        Self::Macvlan { on: names::GATEWAY_INNER.into(), mode: MacvlanMode::Private }
    }

    /// Returns the interface in the host's namespace on which this one was created.
    pub fn base(&self) -> Option<&str> {
        match self {
            Self::Macvlan { on, .. } | Self::Vlan { on, .. } => Some(on),
            _ => None,
        }
    }
}

/// Destination of frames that the kernel sends to a TAP device. Only netd's table contains the real destination.
pub const BEHIND_TAP: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub kind: LinkKind,
    /// `None` if the kernel chooses the address.
    pub mac: Option<Mac>,
    pub mtu: u32,
    pub is_up: bool,
    /// Bridge to which the link belongs as a port.
    pub master: Option<String>,
    /// Whether the bridge itself answers ARP requests for hosts behind this port.
    pub suppresses_neighbours: bool,
}

impl Link {
    pub fn new(kind: LinkKind, mac: Option<Mac>, mtu: u32) -> Self {
        Self { kind, mac, mtu, is_up: true, master: None, suppresses_neighbours: false }
    }
}

/// A route that rswarm has added.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub table: u32,
    pub to: IpNet,
    pub via: Option<IpAddr>,
    pub device: String,
    /// Whether the next hop is reached directly through the device, whatever its address is.
    pub is_onlink: bool,
    /// Source address of packets that do not have one yet.
    pub source: Option<IpAddr>,
}

/// A routing rule that rswarm has added.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutingRule {
    pub version: Version,
    pub priority: u32,
    /// Interface through which the packets arrive. Empty means all interfaces.
    pub input: String,
    /// Source address of the packets.
    pub from: Option<IpAddr>,
    /// Destination subnet of the packets.
    pub to: Option<IpNet>,
    pub mark: u32,
    /// Bits of the mark that must match. 0 means that all marks match.
    pub mask: u32,
    pub table: u32,
}

/// Content of a namespace. Collections that grow with the cluster share their unchanged parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    /// Names under /proc/sys, with their values.
    pub sysctls: BTreeMap<String, String>,
    pub links: OrdMap<String, Link>,
    pub addresses: OrdSet<(String, IpNet)>,
    pub routes: OrdSet<Route>,
    pub rules: BTreeSet<RoutingRule>,
    /// Settings of the WireGuard device, if there is one.
    pub wireguard: WireGuard,
    /// Permanent neighbours, by device and IP address.
    pub neighbours: OrdMap<(String, IpAddr), Mac>,
    /// Static entries of a VXLAN device: the host to which frames for a MAC address are sent. For a TAP device, the
    /// host is always [`BEHIND_TAP`].
    pub forwarding: OrdMap<(String, Mac), IpAddr>,
    pub tables: BTreeMap<TableName, Arc<Table>>,
    /// Chains of other programs that would drop our packets, and to which rswarm has added rules that accept them.
    pub opened: BTreeSet<ForeignChain>,
    /// Addresses that may answer connections.
    pub backends: OrdSet<IpAddr>,
    /// Only for the host: its published ports; see [`PortBackends`].
    pub port_backends: PortBackends,
}

impl Namespace {
    /// Returns whether both namespaces share everything except for tables and backends, and are therefore equal in
    /// these parts.
    pub fn is_furnished_as(&self, other: &Self) -> bool {
        self.links.ptr_eq(&other.links)
            && self.addresses.ptr_eq(&other.addresses)
            && self.routes.ptr_eq(&other.routes)
            && self.neighbours.ptr_eq(&other.neighbours)
            && self.forwarding.ptr_eq(&other.forwarding)
            && self.sysctls == other.sysctls
            && self.rules == other.rules
            && self.wireguard == other.wireguard
            && self.opened == other.opened
    }

    /// Returns whether both namespaces share all tables.
    pub fn shares_tables_with(&self, other: &Self) -> bool {
        let mut pairs = self.tables.iter().zip(&other.tables);
        self.tables.len() == other.tables.len()
            && pairs.all(|((name, table), (other, known))| Arc::ptr_eq(table, known) && name == other)
    }
}

/// The network namespaces that rswarm manages, with their content. The host's namespace always exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct World {
    pub namespaces: BTreeMap<NamespaceKey, Shared<Namespace>>,
    /// Known interface pairs, by their outer ends.
    pub pairs: BTreeMap<LinkEnd, LinkEnd>,
}

/// An interface and its namespace.
pub type LinkEnd = (NamespaceKey, String);

impl Default for World {
    fn default() -> Self {
        let namespaces = BTreeMap::from([(NamespaceKey::Host, Shared::default())]);
        Self { namespaces, pairs: BTreeMap::new() }
    }
}

impl World {
    /// Returns the host's namespace.
    pub fn host(&self) -> &Namespace {
        static EMPTY: std::sync::LazyLock<Shared<Namespace>> = std::sync::LazyLock::new(Shared::default);
        self.namespaces.get(&NamespaceKey::Host).unwrap_or(&EMPTY)
    }

    pub fn has(&self, key: NamespaceKey) -> bool {
        self.namespaces.contains_key(&key)
    }

    /// Forgets pairs if one of their ends no longer exists.
    pub fn forget_halves(&mut self) {
        let namespaces = &self.namespaces;
        self.pairs.retain(|outer, inner| is_veth(namespaces, outer) && is_veth(namespaces, inner));
    }

    /// Records pairs whose ends exist, based only on the names of the interfaces. `pairs` contains the inner and outer
    /// ends.
    pub fn assume_pairs<'a>(&mut self, pairs: impl Iterator<Item = (&'a LinkEnd, &'a LinkEnd)>) {
        let is_there = |end: &LinkEnd| is_veth(&self.namespaces, end);
        let is_unknown = |(inner, outer): &(&LinkEnd, &LinkEnd)| {
            !self.pairs.contains_key(*outer) && is_there(inner) && is_there(outer)
        };
        let unknown: Vec<_> = pairs.filter(is_unknown).collect();
        if unknown.is_empty() {
            return;
        }
        let mut paired: BTreeSet<LinkEnd> = self.pairs.values().cloned().collect_tree();
        for (inner, outer) in unknown {
            if !self.pairs.contains_key(outer) && paired.insert(inner.clone()) {
                self.pairs.insert(outer.clone(), inner.clone());
            }
        }
    }

    /// Returns the namespaces of pairs with a missing end. If the gateway is gone, also returns the namespaces that had
    /// an interface on it.
    pub fn broken_pairs(&self) -> BTreeSet<NamespaceKey> {
        let is_veth = |end: &LinkEnd| is_veth(&self.namespaces, end);
        let broken = self.pairs.iter().filter(|(outer, inner)| !is_veth(outer) || !is_veth(inner));
        let mut keys: BTreeSet<_> = broken.flat_map(|(outer, inner)| [outer.0, inner.0]).collect_tree();
        if !self.host().links.contains_key(names::GATEWAY_INNER) {
            let stands = |n: &Namespace| n.links.values().any(|l| l.kind.base() == Some(names::GATEWAY_INNER));
            keys.extend(self.namespaces.iter().filter(|(_, n)| stands(n)).map(|(key, _)| *key));
        }
        keys
    }

    /// Returns the tasks with a sandbox.
    pub fn sandboxes(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.namespaces.keys().filter_map(|key| match key {
            NamespaceKey::Sandbox(task) => Some(*task),
            _ => None,
        })
    }
}

fn is_veth(namespaces: &BTreeMap<NamespaceKey, Shared<Namespace>>, end: &LinkEnd) -> bool {
    let link = namespaces.get(&end.0).and_then(|n| n.links.get(&end.1));
    link.is_some_and(|l| l.kind == LinkKind::Veth)
}
