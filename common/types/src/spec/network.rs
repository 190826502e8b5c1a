//! Spec of a network.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

/// Network driver. Other drivers are refused by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NetworkDriver {
    #[default]
    Overlay,
    /// The host's own network. Predefined, one per cluster.
    Host,
    /// Loopback interface only. Predefined, one per cluster.
    Null,
    /// A bridge on a single node. The network belongs to this node, and managers do not know about it.
    Bridge,
    /// Containers get an interface in the LAN of their host. This network also belongs to a single node.
    Macvlan,
}

impl NetworkDriver {
    /// Returns whether networks of this driver belong to a single node, without the managers knowing about them.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Bridge | Self::Macvlan)
    }
}

impl fmt::Display for NetworkDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Overlay => "overlay",
            Self::Host => "host",
            Self::Null => "null",
            Self::Bridge => "bridge",
            Self::Macvlan => "macvlan",
        })
    }
}

/// Mode of a macvlan network: how containers on the same parent interface reach each other. Names and meanings are the
/// kernel's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MacvlanMode {
    /// Containers on the same parent reach each other directly.
    #[default]
    Bridge,
    /// Containers on the same parent cannot reach each other.
    Private,
    /// Containers reach each other only if the external switch sends their frames back.
    Vepa,
    /// A single container takes over the parent interface.
    Passthru,
}

impl MacvlanMode {
    pub const ALL: [Self; 4] = [Self::Bridge, Self::Private, Self::Vepa, Self::Passthru];
}

impl fmt::Display for MacvlanMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Bridge => "bridge",
            Self::Private => "private",
            Self::Vepa => "vepa",
            Self::Passthru => "passthru",
        })
    }
}

/// Parent interface of a macvlan network.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MacvlanParent {
    /// Interface of the host: `eth0`, or `eth0.100` for VLAN 100 on `eth0`.
    pub interface: String,
    pub mode: MacvlanMode,
}

impl MacvlanParent {
    /// Returns the base interface and the VLAN id if the name denotes a VLAN, such as `eth0.100`.
    pub fn vlan(&self) -> Option<(&str, u16)> {
        let (base, number) = self.interface.rsplit_once('.')?;
        let number: u16 = number.parse().ok()?;
        ((1..=4094).contains(&number) && !base.is_empty()).then_some((base, number))
    }
}

/// Subnet that the user specified.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SubnetSpec {
    pub subnet: IpNet,
    /// Address of the gateway; default: the first address of the subnet.
    pub gateway: Option<IpAddr>,
    /// Range from which containers get their addresses.
    pub range: Option<IpNet>,
    /// Addresses of other machines, by name. Containers never get them.
    pub aux_addresses: BTreeMap<String, IpAddr>,
}

impl From<IpNet> for SubnetSpec {
    fn from(subnet: IpNet) -> Self {
        Self { subnet, gateway: None, range: None, aux_addresses: BTreeMap::new() }
    }
}

/// IP address management.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ipam {
    /// If a required address family has no subnet here, the network gets one from the cluster's address pools.
    pub subnets: Vec<SubnetSpec>,
    /// Options for the IPAM driver. Like Docker's default driver, rswarm only stores and shows them.
    pub options: BTreeMap<String, String>,
}

/// Driver option that encrypts the network. An empty value means true.
pub const ENCRYPTED_OPTION: &str = "encrypted";
/// Driver option for the MTU, in bytes.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// Option of bridge networks: `false` prevents their containers from reaching each other.
pub const ICC_OPTION: &str = "com.docker.network.bridge.enable_icc";
/// Option of bridge networks for NAT, which is always on.
pub const MASQUERADE_OPTION: &str = "com.docker.network.bridge.enable_ip_masquerade";
/// Option of macvlan networks: the parent interface on the host.
pub const PARENT_OPTION: &str = "parent";
/// Option of macvlan networks: the [`MacvlanMode`].
pub const MODE_OPTION: &str = "macvlan_mode";

/// Spec of a network, as set by `network create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NetworkSpec {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub driver: NetworkDriver,
    /// `--opt`, as the user wrote it. The constants above list the known options.
    pub driver_opts: BTreeMap<String, String>,
    pub ipam: Ipam,
    /// Gives containers IPv6 addresses too, from a subnet in [`Ipam`] or from an allocated one.
    pub ipv6: bool,
    /// Containers cannot reach anything outside the network.
    pub internal: bool,
    /// Standalone containers may join the network.
    pub attachable: bool,
    /// The routing mesh uses this network. A cluster has at most one.
    pub ingress: bool,
    /// The network only contains settings for other networks of its node. Its driver is [`NetworkDriver::Null`].
    pub config_only: bool,
    /// Name of the `config_only` network with the settings of this network.
    pub config_from: String,
    /// Managers know about the network, although it connects only containers on the same node or LAN (`--scope swarm`).
    /// Each node has its own `config_from`. Always false for overlay networks.
    pub is_clusterwide: bool,
}

impl NetworkSpec {
    /// Returns whether the network has all subnets that `wanted` names.
    #[must_use]
    pub fn has_subnets_of(&self, wanted: &Self) -> bool {
        wanted.ipam.subnets.iter().all(|subnet| self.ipam.subnets.contains(subnet))
    }

    /// Returns whether the network belongs to a single node, without the managers knowing about it.
    pub fn is_of_node(&self) -> bool {
        self.config_only || self.driver.is_local() && !self.is_clusterwide
    }

    /// Returns this spec with the settings of a `config_only` network.
    #[must_use]
    pub fn configured(&self, config: &Self) -> Self {
        let Self { labels, driver_opts, ipam, ipv6, .. } = config.clone();
        Self { labels, driver_opts, ipam, ipv6, ..self.clone() }
    }

    /// Returns the driver options in the form that every release understands. Any value of `encrypted` but `false`
    /// encrypts, because Docker looks only for that option's name.
    #[must_use]
    pub fn normal_options(mut options: BTreeMap<String, String>) -> BTreeMap<String, String> {
        if let Some(value) = options.get_mut(ENCRYPTED_OPTION).filter(|value| !value.is_empty()) {
            *value = (!value.eq_ignore_ascii_case("false")).to_string();
        }
        options
    }

    /// Returns whether traffic between nodes is encrypted.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.driver_opts.get(ENCRYPTED_OPTION).map(String::as_str), Some("" | "true"))
    }

    /// Returns the requested MTU, in bytes.
    pub fn mtu(&self) -> Option<u32> {
        self.driver_opts.get(MTU_OPTION).and_then(|mtu| mtu.parse().ok())
    }

    /// Returns whether containers on this network are isolated from each other.
    pub fn is_isolating(&self) -> bool {
        self.driver_opts.get(ICC_OPTION).is_some_and(|icc| icc == "false")
    }

    /// Returns the parent interface of a macvlan network.
    pub fn parent(&self) -> Option<MacvlanParent> {
        let interface = self.driver_opts.get(PARENT_OPTION).filter(|_| self.driver == NetworkDriver::Macvlan)?;
        let mode = self.driver_opts.get(MODE_OPTION);
        let mode = mode.and_then(|mode| MacvlanMode::ALL.into_iter().find(|m| m.to_string() == *mode));
        Some(MacvlanParent { interface: interface.clone(), mode: mode.unwrap_or_default() })
    }

    /// Returns whether the network has IPv6 addresses. The ingress network always has them.
    pub fn has_ipv6(&self) -> bool {
        self.ipv6 || self.ingress
    }
}
