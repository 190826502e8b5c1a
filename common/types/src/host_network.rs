//! Addresses outside the cluster's networks that a host uses. Networks of the cluster should not contain them.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::limits::HOST_ROUTES_MAX;
use crate::network::{Network, overlap};
use crate::sort::SortExt;

/// Addresses that a host uses to reach other machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HostNetwork {
    /// Destinations of the host's routes, without default routes and rswarm's own ones. Sorted. Neighbouring subnets
    /// are not merged, see [`HostNetwork::used_in`].
    pub routes: Vec<IpNet>,
    /// The host's DNS servers on other machines.
    pub resolvers: Vec<IpAddr>,
    /// Next hops of the host's routes.
    pub gateways: Vec<IpAddr>,
}

impl HostNetwork {
    /// Leaves out default routes and addresses that cannot belong to a remote machine, such as loopback addresses, and
    /// sorts the rest. Keeps at most [`HOST_ROUTES_MAX`] routes, the largest subnets first.
    #[must_use]
    pub fn new(mut routes: Vec<IpNet>, resolvers: Vec<IpAddr>, gateways: Vec<IpAddr>) -> Self {
        routes.retain(|net| net.prefix_len() > 0 && is_on_others(net.network()));
        routes.order_by_key(|net| (net.prefix_len(), *net));
        routes.dedup();
        routes.truncate(HOST_ROUTES_MAX);
        routes.order();
        let sorted = |mut addresses: Vec<IpAddr>| {
            addresses.retain(|address| is_on_others(*address));
            addresses.order();
            addresses.dedup();
            addresses
        };
        Self { routes, resolvers: sorted(resolvers), gateways: sorted(gateways) }
    }

    /// Returns the routes' destinations, the DNS servers and the gateways, all as subnets.
    pub fn subnets(&self) -> impl Iterator<Item = IpNet> + '_ {
        let addresses = self.resolvers.iter().chain(&self.gateways).map(|address| IpNet::from(*address));
        self.routes.iter().copied().chain(addresses)
    }

    /// Returns the host's DNS servers, gateways and routes within a subnet, in this order. Leaves out routes to larger
    /// subnets, because they do not show that there are machines in this part.
    pub fn used_in(&self, subnet: IpNet) -> impl Iterator<Item = HostUse> + '_ {
        let resolvers = self.resolvers.iter().map(|address| HostUse::Resolver(*address));
        let gateways = self.gateways.iter().map(|address| HostUse::Gateway(*address));
        let routes = self.routes.iter().map(|net| HostUse::Route(*net));
        resolvers.chain(gateways).chain(routes).filter(move |part| subnet.contains(&part.subnet()))
    }

    /// Returns the first route, DNS server or gateway of the host that overlaps with a subnet, even a route to a larger
    /// subnet.
    #[must_use]
    pub fn overlapping(&self, subnet: IpNet) -> Option<HostUse> {
        let route = self.routes.iter().find(|net| overlap(**net, subnet));
        route.map(|net| HostUse::Route(*net)).or_else(|| self.used_in(subnet).next())
    }
}

/// Returns whether an address can belong to another machine beyond the local link.
fn is_on_others(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_local || address.is_loopback() || address.is_multicast() || address.is_unspecified())
}

/// Address or subnet outside the cluster that a host uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostUse {
    Resolver(IpAddr),
    Gateway(IpAddr),
    Route(IpNet),
}

impl HostUse {
    fn subnet(self) -> IpNet {
        match self {
            Self::Resolver(address) | Self::Gateway(address) => address.into(),
            Self::Route(net) => net,
        }
    }

    /// Returns whether this is a DNS server or a gateway. Without it, the host loses its connection to other machines.
    #[must_use]
    pub fn is_vital(self) -> bool {
        !matches!(self, Self::Route(_))
    }
}

impl fmt::Display for HostUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resolver(address) => write!(f, "DNS server {address}"),
            Self::Gateway(address) => write!(f, "gateway {address}"),
            Self::Route(net) => write!(f, "route to {net}"),
        }
    }
}

/// A host and a network of the cluster that use the same addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubnetClash {
    pub network: String,
    pub subnet: IpNet,
    pub is_ingress: bool,
    pub part: HostUse,
}

impl SubnetClash {
    /// Returns the conflicts between the networks of the cluster and a host. For each subnet, returns only the most
    /// important one.
    pub fn all<'a>(networks: impl Iterator<Item = &'a Network>, host: &HostNetwork) -> Vec<Self> {
        let of_network = |network: &'a Network| network.blocks.iter().map(move |block| (network, block.subnet));
        let clash = |(network, subnet): (&Network, IpNet)| {
            let is_ingress = network.spec.ingress;
            // Containers reach DNS servers and gateways through their host. Only the ingress network can make these
            // unreachable, because the host itself is connected to it.
            let part = host.used_in(subnet).find(|part| is_ingress || !part.is_vital())?;
            Some(Self { network: network.spec.name.clone(), subnet, is_ingress, part })
        };
        networks.flat_map(of_network).filter_map(clash).collect()
    }

    /// Returns whether the host loses its DNS server or its gateway.
    #[must_use]
    pub fn cuts_off(&self) -> bool {
        self.is_ingress && self.part.is_vital()
    }

    /// Returns the consequence, for display after the names of the two sides.
    #[must_use]
    pub fn consequence(&self) -> &'static str {
        match (self.cuts_off(), self.is_ingress) {
            (true, _) => "the host cannot reach it while the network uses this address",
            (false, true) => "the host cannot reach machines there whose addresses the network uses",
            (false, false) => "containers on the network cannot reach machines there",
        }
    }

    /// Returns the commands that move the network to another subnet. `free` is a subnet for the
    /// ingress network, if the cluster does not know the host's routes.
    #[must_use]
    pub fn advice(&self, free: Option<IpNet>) -> String {
        let name = &self.network;
        if self.is_ingress {
            let subnet = free.map_or_else(|| "auto".to_owned(), |subnet| subnet.to_string());
            return format!(
                "give the network another subnet, on a manager: rswarm network update --subnet {subnet} {name}"
            );
        }
        format!(
            "recreate the network, which then gets a free subnet: rswarm network rm {name}; rswarm network create -d \
             overlay {name}"
        )
    }
}

impl fmt::Display for SubnetClash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { network, subnet, part, .. } = self;
        write!(f, "{part} is in subnet {subnet} of network \"{network}\": {}", self.consequence())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::SubnetBlock;

    fn host(routes: &[&str], resolvers: &[&str], gateways: &[&str]) -> HostNetwork {
        let addresses = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        HostNetwork::new(
            routes.iter().map(|text| text.parse().unwrap()).collect(),
            addresses(resolvers),
            addresses(gateways),
        )
    }

    fn network(name: &str, subnet: &str) -> Network {
        let subnet: IpNet = subnet.parse().unwrap();
        let mut network = Network {
            blocks: vec![SubnetBlock { subnet, gateway: subnet.addr(), range: subnet }],
            ..Network::default()
        };
        network.spec.name = name.into();
        network.spec.ingress = name == "ingress";
        network
    }

    #[test]
    fn only_addresses_of_other_machines_count() {
        let routes = ["0.0.0.0/0", "::/0", "fe80::/64", "169.254.0.0/16", "10.0.1.0/24", "10.0.0.0/24", "10.0.0.9/32"];
        let host = host(&routes, &["127.0.0.53", "10.0.0.2", "10.0.0.2"], &["fe80::1", "10.0.0.1"]);
        let found: Vec<String> = host.subnets().map(|net| net.to_string()).collect();
        assert_eq!(found, ["10.0.0.0/24", "10.0.0.9/32", "10.0.1.0/24", "10.0.0.2/32", "10.0.0.1/32"]);
    }

    #[test]
    fn of_many_routes_the_largest_are_kept() {
        let small = (0..HOST_ROUTES_MAX).map(|n| format!("10.{}.{}.0/24", n / 128, n % 128));
        let routes: Vec<String> = small.chain(["172.16.0.0/12".to_owned()]).collect();
        let host = host(&routes.iter().map(String::as_str).collect::<Vec<_>>(), &[], &[]);
        assert_eq!(host.routes.len(), HOST_ROUTES_MAX);
        assert_eq!(host.routes.last().unwrap().to_string(), "172.16.0.0/12");
    }

    #[test]
    fn ingress_overlaps_can_cut_off_a_host_and_other_overlaps_affect_only_containers() {
        let networks =
            [network("ingress", "10.0.0.0/24"), network("back", "10.0.1.0/24"), network("far", "10.9.0.0/24")];
        let told = |host: &HostNetwork| {
            let clashes = SubnetClash::all(networks.iter(), host);
            clashes.iter().map(|clash| (clash.cuts_off(), clash.to_string())).collect::<Vec<_>>()
        };
        let corporate = host(&["10.0.0.0/8"], &["10.0.1.5"], &["10.0.1.1"]);
        assert_eq!(told(&corporate), [], "the route is larger, and containers do not need these addresses");
        let near = host(&["10.0.0.0/8", "10.0.0.0/24", "10.0.1.0/24"], &["10.0.0.2"], &["10.0.0.1"]);
        let of_host = "DNS server 10.0.0.2 is in subnet 10.0.0.0/24 of network \"ingress\": the host cannot reach it \
                       while the network uses this address";
        let of_containers = "route to 10.0.1.0/24 is in subnet 10.0.1.0/24 of network \"back\": containers on the \
                             network cannot reach machines there";
        assert_eq!(told(&near), [(true, of_host.to_owned()), (false, of_containers.to_owned())]);
    }
}
