//! A network with its allocated subnets and VXLAN id.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::cluster::Meta;
use crate::id::{NetworkId, TaskId};
use crate::spec::{NetworkDriver, NetworkSpec};

/// Subnet of a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SubnetBlock {
    pub subnet: IpNet,
    pub gateway: IpAddr,
    /// Range from which containers get their addresses. Equal to `subnet` if the user specified none.
    pub range: IpNet,
}

impl SubnetBlock {
    /// Returns the address to which containers send replies to the routing mesh.
    ///
    /// Only the first block of each family in the ingress network uses it. It is the last host address of an IPv4
    /// subnet, or host `fffe` of an IPv6 subnet. Returns `None` if that is the gateway or not a host address.
    pub fn return_gateway(&self) -> Option<IpAddr> {
        let address = match self.subnet {
            IpNet::V4(net) => IpAddr::V4(Ipv4Addr::from_bits(net.broadcast().to_bits().checked_sub(1)?)),
            IpNet::V6(net) => IpAddr::V6(Ipv6Addr::from_bits(net.network().to_bits() | 0xfffe)),
        };
        let is_host = self.subnet.contains(&address) && address != self.subnet.network();
        (is_host && address != self.gateway).then_some(address)
    }
}

/// Addresses in one network: at most one per address family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Addresses {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

impl Addresses {
    /// Returns the addresses, IPv4 first.
    pub fn iter(self) -> impl Iterator<Item = IpAddr> {
        self.v4.map(IpAddr::V4).into_iter().chain(self.v6.map(IpAddr::V6))
    }

    pub fn is_empty(self) -> bool {
        self.v4.is_none() && self.v6.is_none()
    }

    /// Returns the address of the same family as `like`.
    pub fn of_family(self, like: IpAddr) -> Option<IpAddr> {
        self.iter().find(|address| address.is_ipv4() == like.is_ipv4())
    }

    /// Sets the address and replaces an existing one of the same family.
    pub fn put(&mut self, address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.v4 = Some(address),
            IpAddr::V6(address) => self.v6 = Some(address),
        }
    }
}

impl From<IpAddr> for Addresses {
    fn from(address: IpAddr) -> Self {
        let mut addresses = Self::default();
        addresses.put(address);
        addresses
    }
}

impl From<Ipv4Addr> for Addresses {
    fn from(address: Ipv4Addr) -> Self {
        Self { v4: Some(address), v6: None }
    }
}

impl FromIterator<IpAddr> for Addresses {
    fn from_iter<I: IntoIterator<Item = IpAddr>>(addresses: I) -> Self {
        let mut all = Self::default();
        addresses.into_iter().for_each(|address| all.put(address));
        all
    }
}

/// Prints `10.0.1.2, fd00::2`, or nothing if there are no addresses.
impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, address) in self.iter().enumerate() {
            write!(f, "{}{address}", if index == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

/// Returns the first host address of a subnet. This is the default address of the gateway.
pub fn first_host(subnet: IpNet) -> IpAddr {
    match subnet {
        IpNet::V4(net) => Ipv4Addr::from_bits(net.network().to_bits().saturating_add(1)).into(),
        IpNet::V6(net) => Ipv6Addr::from_bits(net.network().to_bits().saturating_add(1)).into(),
    }
}

/// Returns whether two subnets have an address in common. Subnets of different families never overlap.
pub fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

/// Name of the bridge network that exists on every node.
pub const DEFAULT_BRIDGE: &str = "bridge";
/// Start of the target of an attachment to another bridge network, which the project's home has under the rest as a name.
pub const HOME_BRIDGE_PREFIX: &str = "bridge:";

/// Returns the name under which a task's node finds a network that is unknown to the cluster.
pub fn bridge_name(target: &str) -> Option<&str> {
    target.strip_prefix(HOME_BRIDGE_PREFIX).or((target == DEFAULT_BRIDGE).then_some(target))
}

/// Returns whether only a task's node knows the target of an attachment: a bridge, or the network of another container.
pub fn is_known_to_node(target: &str) -> bool {
    bridge_name(target).is_some() || crate::host_access::joined_container(target).is_some()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// VXLAN network identifier (VNI); 0 for the networks host and none.
    pub vni: u32,
    /// Subnets of the network. Empty for host and none. A network gets another subnet when all its addresses are in
    /// use.
    pub blocks: Vec<SubnetBlock>,
    /// The network's stack was removed. The cluster deletes the network after its last user.
    pub removing: bool,
}

impl Network {
    /// Returns the addresses that no container gets: gateways and the user's `--aux-address`.
    pub fn kept_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let gateways = self.blocks.iter().map(|block| block.gateway);
        gateways.chain(self.spec.ipam.subnets.iter().flat_map(|subnet| subnet.aux_addresses.values().copied()))
    }
}

/// Returns the networks `host` and `none` for a node that is in no cluster. In a cluster, the managers define them.
pub fn without_cluster() -> [Network; 2] {
    [(1, "host", NetworkDriver::Host), (2, "none", NetworkDriver::Null)].map(|(id, name, driver)| Network {
        id: NetworkId(id),
        spec: NetworkSpec { name: name.into(), driver, ..NetworkSpec::default() },
        ..Network::default()
    })
}

/// Network of a single node, with its users. Managers do not know about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalNetwork {
    pub network: Network,
    /// Containers on the network, with their addresses.
    pub users: BTreeMap<TaskId, Addresses>,
    /// Addresses that were allocated last. The search for a free address starts after them.
    pub last: Addresses,
    /// The addresses that each container's name has had last. The latest change comes last.
    pub leases: Vec<Lease>,
}

/// Addresses that a container with this name gets again while they are free.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The name of a standalone container, or `SERVICE.SLOT`.
    pub name: String,
    pub addresses: Addresses,
}

impl LocalNetwork {
    /// Returns whether this is a node's part of a cluster network (`--scope swarm`). Users see only the whole network.
    pub fn is_part(&self) -> bool {
        self.network.spec.is_clusterwide
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_return_gateway_is_a_host_address_other_than_the_gateway() {
        for (subnet, gateway, expected) in [
            ("10.0.0.0/24", "10.0.0.1", Some("10.0.0.254")),
            ("10.0.0.0/24", "10.0.0.254", None),
            ("10.0.0.0/16", "10.0.0.1", Some("10.0.255.254")),
            ("10.0.0.0/32", "10.0.0.0", None),
            ("fd00::/64", "fd00::1", Some("fd00::fffe")),
            ("fd00::5:0/112", "fd00::5:1", Some("fd00::5:fffe")),
            ("fd00::/64", "fd00::fffe", None),
            ("fd00::/120", "fd00::1", None),
        ] {
            let subnet: IpNet = subnet.parse().unwrap();
            let block = SubnetBlock { subnet, gateway: gateway.parse().unwrap(), range: subnet };
            assert_eq!(block.return_gateway().map(|a| a.to_string()).as_deref(), expected, "{subnet}");
        }
    }

    #[test]
    fn one_address_of_each_family_is_kept() {
        let [four, six, other]: [IpAddr; 3] = ["10.0.0.2", "fd00::2", "10.0.0.3"].map(|a| a.parse().unwrap());
        let both: Addresses = [six, four].into_iter().collect();
        assert_eq!(both.iter().collect::<Vec<_>>(), [four, six]);
        assert_eq!(both.to_string(), "10.0.0.2, fd00::2");
        assert_eq!((both.of_family(other), both.of_family(six)), (Some(four), Some(six)));
        let mut changed = both;
        changed.put(other);
        assert_eq!(changed.to_string(), "10.0.0.3, fd00::2");
        assert!(Addresses::default().is_empty() && !Addresses::from(six).is_empty());
        assert_eq!(Addresses::default().to_string(), "");
    }
}
