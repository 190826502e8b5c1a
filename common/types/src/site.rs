//! Sites: sets of nodes that reach each other at their own addresses. Traffic between sites uses the tunnels.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};

use crate::NodeId;
use crate::assignment::{Assignments, Peer};
use crate::node::Node;

/// Name of the site of all nodes that have no other. The state stores it as an empty text.
pub const DEFAULT: &str = "default";
/// In a standby's constraint, this name stands for the site of the volume's owner.
pub const OF_OWNER: &str = "owner";
/// Maximum length of a site's name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;
/// Addresses at which hosts reach the hosts of other sites. The range is reserved (RFC 1112), so no LAN has it.
pub const LINK_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(247, 94, 0, 0), 16);

/// Returns a node's address in [`LINK_SUBNET`].
#[must_use]
pub fn link_address(number: u16) -> IpAddr {
    Ipv4Addr::from(u32::from(LINK_SUBNET.addr()) | u32::from(number)).into()
}

#[must_use]
pub fn is_on_link(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if LINK_SUBNET.contains(&address))
}

/// Addresses that the internet does not route: those of LANs, of providers' routers (RFC 6598), of links and of loopback.
pub const PRIVATE_SUBNETS: [IpNet; 9] = {
    const fn v4(first: u8, second: u8, bits: u8) -> IpNet {
        IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(first, second, 0, 0)), bits)
    }
    const fn v6(first: u16, last: u16, bits: u8) -> IpNet {
        IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, last)), bits)
    }
    let (unique_local, link_local, loopback) = (v6(0xfc00, 0, 7), v6(0xfe80, 0, 10), v6(0, 1, 128));
    [
        v4(10, 0, 8),
        v4(172, 16, 12),
        v4(192, 168, 16),
        v4(100, 64, 10),
        v4(169, 254, 16),
        v4(127, 0, 8),
        unique_local,
        link_local,
        loopback,
    ]
};

/// Returns whether packets to this address may cross the internet.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    !PRIVATE_SUBNETS.iter().any(|subnet| subnet.contains(&address))
}

/// Returns whether a router has put `source` in the place of one of a host's `own` addresses.
#[must_use]
pub fn is_translated(source: IpAddr, own: &[IpAddr]) -> bool {
    !(own.is_empty() || own.contains(&source) || source.is_loopback())
}

/// Returns a site's name for users.
#[must_use]
pub fn shown(name: &str) -> &str {
    if name.is_empty() { DEFAULT } else { name }
}

/// Returns the stored form of a name that a user has given.
///
/// # Errors
/// Returns the rule that the name breaks.
pub fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    match name {
        DEFAULT => Ok(String::new()),
        OF_OWNER => Err(format!("{name:?}: the constraints of standbys use this word; choose another name")),
        _ if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) => Ok(name.to_owned()),
        _ => Err(format!("{name:?}: must have 1-{NAME_BYTES_MAX} of a-z, 0-9 and - _ .")),
    }
}

/// A change of a node's site or public address. `None` keeps a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteChange {
    pub node: NodeId,
    pub site: Option<String>,
    /// The unspecified address removes the setting.
    pub public_address: Option<IpAddr>,
    pub seen_address: Option<IpAddr>,
    pub doubt: Option<Doubt>,
    /// Ends the node's doubt.
    pub is_proved: bool,
}

/// Why a node may not reach the other nodes of its site at their own addresses. An answer to its pings ends the doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Doubt {
    /// The node has a new address in the subnet of its site. It keeps its paths, whose packets pass no router.
    Unchecked,
    /// The node uses the tunnels.
    Unproved,
}

/// State of the path to a node at another site, from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PathState {
    #[default]
    Direct,
    Relayed,
    Unreachable,
}

impl fmt::Display for PathState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Direct => "direct",
            Self::Relayed => "relayed",
            Self::Unreachable => "unreachable",
        })
    }
}

/// The worst path from a node to the running nodes of another site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SitePath {
    pub site: String,
    pub state: PathState,
}

/// Measurements of the path to a node at another site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteProbe {
    pub state: PathState,
    pub round_trip_us: u64,
    /// Size of the largest packet inside the tunnel, in bytes.
    pub mtu: u32,
}

/// Returns the advice for a node that does not reach another site.
#[must_use]
pub fn ports_to_open(encrypted_port: u16) -> String {
    let relay = crate::limits::GOSSIP_PORT;
    format!(
        "open or forward {encrypted_port}/udp at one of the two sites, or {relay}/tcp to a manager, which then relays the traffic"
    )
}

impl Node {
    /// Returns whether the node's site is known. A joining node finds it between its admission and its first session.
    #[must_use]
    pub fn has_site(&self) -> bool {
        self.session_epoch > 0 || !self.site.is_empty()
    }

    /// Returns the address at which nodes of the same site reach this one.
    #[must_use]
    pub fn data_path(&self) -> Option<IpAddr> {
        self.description.data_path_address.or(self.status.address)
    }

    /// Returns whether this node uses the tunnels to the nodes of its own site too. `encrypts_public` is the cluster's
    /// setting.
    #[must_use]
    pub fn is_apart(&self, encrypts_public: bool) -> bool {
        self.doubt == Some(Doubt::Unproved) || encrypts_public && self.data_path().is_some_and(is_public)
    }

    /// Returns whether two nodes reach each other only through the tunnels.
    #[must_use]
    pub fn is_far_from(&self, other: &Self, encrypts_public: bool) -> bool {
        let is_apart = self.is_apart(encrypts_public) || other.is_apart(encrypts_public);
        self.site != other.site || is_apart && self.id != other.id
    }

    /// Returns the address at which `sender` reaches this node's gossip port.
    #[must_use]
    pub fn address_for(&self, sender: &Self, encrypts_public: bool) -> Option<IpAddr> {
        if self.is_far_from(sender, encrypts_public) { Some(link_address(self.number)) } else { self.data_path() }
    }

    /// Returns the address that leads to this node from other sites, if the cluster knows one.
    #[must_use]
    pub fn public(&self) -> Option<IpAddr> {
        let advertised = self.description.control_address.map(|address| address.ip());
        let translated = advertised
            .filter(|address| Some(*address) != self.data_path() && !self.description.addresses.contains(address));
        self.public_address.or(translated).or(self.seen_address)
    }

    /// Describes the paths to other sites, such as `direct` or `relayed: attic`. Empty if none is known.
    #[must_use]
    pub fn site_paths(&self) -> String {
        let paths = &self.description.site_paths;
        match paths.iter().map(|path| path.state).max().filter(|_| !self.is_lost()) {
            None => String::new(),
            Some(PathState::Direct) => PathState::Direct.to_string(),
            Some(worst) => {
                let sites: Vec<&str> =
                    paths.iter().filter(|path| path.state == worst).map(|path| shown(&path.site)).collect();
                format!("{worst}: {}", sites.join(", "))
            }
        }
    }
}

/// Further addresses of a manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagerAliases {
    pub node: NodeId,
    pub addresses: Vec<SocketAddr>,
    /// At this site, the manager's advertised address belongs to another manager.
    pub is_shadowed: bool,
}

impl Peer {
    /// Returns the addresses that may lead to this node from another site: at most one for each IP version, the most
    /// likely one first.
    #[must_use]
    pub fn outside_addresses(&self) -> Vec<IpAddr> {
        let own = || {
            self.control
                .map(|address| address.ip())
                .into_iter()
                .chain([self.address])
                .chain(self.addresses.iter().copied())
        };
        let mut all = self.public.into_iter().chain(own().filter(|address| is_public(*address))).chain(own());
        let first = all.next().unwrap_or(self.address);
        [first].into_iter().chain(all.find(|other| other.is_ipv4() != first.is_ipv4())).collect()
    }
}

/// Returns the further addresses at which a node of `site` may reach the managers, by their advertised addresses.
#[must_use]
pub fn manager_aliases(site: &str, managers: &[Peer]) -> Vec<(SocketAddr, ManagerAliases)> {
    let is_used_here = |address| managers.iter().any(|other| other.site == site && other.addresses.contains(&address));
    let aliases = |manager: &Peer| {
        let (control, is_far) = (manager.control?, manager.site != site);
        let addresses = match is_far {
            true => manager.outside_addresses(),
            false if manager.addresses.contains(&control.ip()) => Vec::new(),
            // Many routers do not send packets back to the network from which they came.
            false => vec![manager.address],
        };
        let addresses = addresses
            .into_iter()
            .map(|address| SocketAddr::new(address, control.port()))
            .filter(|other| *other != control)
            .collect();
        Some((
            control,
            ManagerAliases { node: manager.id, addresses, is_shadowed: is_far && is_used_here(control.ip()) },
        ))
    };
    managers.iter().filter_map(aliases).collect()
}

impl Assignments {
    /// Returns whether only the tunnels lead to the peer; see [`Node::is_far_from`].
    #[must_use]
    pub fn is_far(&self, peer: &Peer) -> bool {
        let is_apart = (self.node.is_apart || peer.is_apart) && peer.id != self.node.id;
        self.node.has_sites && (peer.site != self.node.site || is_apart)
    }

    /// Returns whether the node with this id is at another site.
    #[must_use]
    pub fn is_elsewhere(&self, node: NodeId) -> bool {
        self.node.has_sites && self.peers.get(node).is_some_and(|peer| peer.site != self.node.site)
    }

    /// Like [`Self::is_far`], for the node with this id.
    #[must_use]
    pub fn is_far_node(&self, node: NodeId) -> bool {
        self.node.has_sites && self.peers.get(node).is_some_and(|peer| self.is_far(peer))
    }

    /// Returns the nodes to which only the tunnels lead.
    pub fn far_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().take_while(|_| self.node.has_sites).filter(|peer| self.is_far(peer))
    }

    /// Returns the address at which this host reaches the peer's host.
    #[must_use]
    pub fn address_of(&self, peer: &Peer) -> IpAddr {
        if self.is_far(peer) { link_address(peer.number) } else { peer.address }
    }

    /// Ranks a service's task on `node`. Ports, virtual addresses and domains use the tasks with the lowest rank.
    #[must_use]
    pub fn rank(&self, balance: crate::spec::Balance, node: NodeId) -> u8 {
        // A client keeps its task only if all sites choose among the same tasks.
        let prefers_site = !balance.ignores_sites && !balance.by_client;
        u8::from(balance.prefers_local && node != self.node.id) + u8::from(prefers_site && self.is_elsewhere(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Balance;

    fn manager(id: u128, site: &str, own: &str, control: &str, public: &str) -> Peer {
        let address = own.parse().unwrap();
        Peer {
            id: NodeId(id),
            number: 1,
            address,
            addresses: vec![address],
            is_up: true,
            ingress: Default::default(),
            tunnel_keys: Vec::new(),
            path_mtu: 0,
            site: site.into(),
            is_apart: false,
            public: public.parse().ok(),
            control: control.parse().ok(),
        }
    }

    #[test]
    fn a_private_address_that_this_site_has_too_is_not_dialled() {
        let managers = [
            manager(1, "a", "10.0.0.5", "10.0.0.5:2377", "203.0.113.1"),
            manager(2, "b", "10.0.0.5", "203.0.113.2:2377", "203.0.113.2"),
        ];
        let found = manager_aliases("b", &managers);
        assert_eq!((found[0].1.addresses[0].to_string().as_str(), found[0].1.is_shadowed), ("203.0.113.1:2377", true));
        assert_eq!((found[1].1.addresses[0].to_string().as_str(), found[1].1.is_shadowed), ("10.0.0.5:2377", false));
    }

    #[test]
    fn tasks_are_ranked_by_node_and_then_by_site() {
        let mut orders = Assignments::default();
        (orders.node.id, orders.node.has_sites) = (NodeId(1), true);
        orders.peers =
            [(1, ""), (2, ""), (3, "b")].into_iter().map(|(id, site)| manager(id, site, "10.0.0.1", "", "")).collect();
        let ranks = |balance| [1, 2, 3].map(|node| orders.rank(balance, NodeId(node)));
        assert_eq!(ranks(Balance::default()), [0, 0, 1]);
        assert_eq!(ranks(Balance { prefers_local: true, ..Balance::default() }), [0, 1, 2]);
        assert_eq!(ranks(Balance { ignores_sites: true, ..Balance::default() }), [0, 0, 0]);
        assert_eq!(ranks(Balance { by_client: true, ..Balance::default() }), [0, 0, 0]);
    }

    #[test]
    fn a_name_must_fit_into_a_constraint() {
        assert_eq!((parse_name("default"), parse_name("fra-1")), (Ok(String::new()), Ok("fra-1".into())));
        for name in ["", "Home", "a b", "owner", &"x".repeat(64)] {
            assert!(parse_name(name).is_err(), "{name}");
        }
    }
}
