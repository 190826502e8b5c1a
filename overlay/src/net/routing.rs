//! Determines which packets the host forwards between other machines, and which ones it forwarded before rswarm was
//! started.

use std::collections::BTreeSet;

use ipnet::IpNet;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage};
use rswarm_types::sort::CollectExt;

use super::namespaces::{read_sysctl, write_sysctl};
use super::readings::Links;
use crate::model::{Version, closed, names};

/// Returns the setting that enables forwarding for an IP version.
pub fn forwarding(version: Version) -> &'static str {
    match version {
        Version::V4 => "net/ipv4/ip_forward",
        Version::V6 => "net/ipv6/conf/all/forwarding",
    }
}

/// Returns the IP versions that the calling thread's namespace does not forward, or did not forward before rswarm was
/// started.
pub fn not_forwarded() -> BTreeSet<Version> {
    let is_off = |version: &Version| read_sysctl(forwarding(*version)).as_deref() == Some("0");
    let off: BTreeSet<_> = Version::BOTH.into_iter().filter(is_off).collect_tree();
    off.union(&opened_by_us()).copied().collect()
}

/// Returns the IP versions for which rswarm has enabled forwarding in the calling thread's namespace.
pub(super) fn opened_by_us() -> BTreeSet<Version> {
    read_sysctl(closed::SETTING).map(|number| closed::versions(&number)).unwrap_or_default()
}

/// Disables the forwarding that rswarm has enabled in the calling thread's namespace.
///
/// # Errors
///
/// If the kernel rejects the change.
pub fn close() -> std::io::Result<()> {
    opened_by_us().into_iter().try_for_each(|version| write_sysctl(forwarding(version), "0"))
}

/// What is behind an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind {
    /// Other machines, through a network card, a device on top of one, or a tunnel.
    Machines,
    /// The devices behind the ports of a bridge.
    Ports,
    /// The other end of a veth pair. It counts as other machines if the interface has an address in a subnet with
    /// others.
    Pair,
    /// Tunnels, containers or virtual machines of programs on this host.
    Programs,
}

/// Determines what is behind an interface from its kind.
pub fn behind(message: &LinkMessage) -> Behind {
    let infos = message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let kind = infos.and_then(|infos| {
        infos.iter().find_map(|info| match info {
            LinkInfo::Kind(kind) => Some(kind),
            _ => None,
        })
    });
    let name = message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    });
    if message.header.flags.contains(LinkFlags::Loopback) || name.is_some_and(|n| n.starts_with(names::HOST_PREFIX)) {
        return Behind::Programs;
    }
    match kind {
        None
        | Some(
            InfoKind::Vlan
            | InfoKind::Bond
            | InfoKind::Team
            | InfoKind::MacVlan
            | InfoKind::IpVlan
            | InfoKind::MacSec
            | InfoKind::Ipoib
            | InfoKind::Dsa
            | InfoKind::Wwan
            | InfoKind::Wireguard
            | InfoKind::Xfrm
            | InfoKind::Vti
            | InfoKind::Vti6,
        ) => Behind::Machines,
        // A TUN device belongs to a VPN, and a TAP device to a virtual machine.
        Some(InfoKind::Tun) if message.header.link_layer_type != LinkLayerType::Ether => Behind::Machines,
        Some(InfoKind::Bridge) => Behind::Ports,
        Some(InfoKind::Veth) => Behind::Pair,
        Some(_) => Behind::Programs,
    }
}

/// Returns the interfaces with other machines behind them, based on all interfaces and addresses.
pub fn outside(links: &Links, addresses: &[(u32, IpNet)]) -> BTreeSet<String> {
    let is_among_others = |index: u32| {
        let of_link = addresses.iter().filter(|(of, _)| *of == index).map(|(_, net)| net);
        of_link.into_iter().any(|net| net.prefix_len() < net.max_prefix_len() && !is_link_local(net))
    };
    let has_card =
        |bridge: u32| links.behind.values().any(|(is, master)| (*is, *master) == (Behind::Machines, Some(bridge)));
    let is_outside = |(index, (behind, _)): &(&u32, &(Behind, Option<u32>))| match behind {
        Behind::Machines => true,
        Behind::Ports => has_card(**index),
        Behind::Pair => is_among_others(**index),
        Behind::Programs => false,
    };
    let outside = links.behind.iter().filter(is_outside);
    outside.filter_map(|(index, _)| links.name(*index).map(str::to_owned)).collect()
}

/// Returns whether another program runs containers or virtual machines on this host, based on its bridges and pairs.
pub fn has_guests(links: &Links, outside: &BTreeSet<String>) -> bool {
    let is_outside = |index: u32| links.name(index).is_some_and(|name| outside.contains(name));
    links
        .behind
        .iter()
        .any(|(index, (behind, _))| matches!(behind, Behind::Ports | Behind::Pair) && !is_outside(*index))
}

fn is_link_local(net: &IpNet) -> bool {
    match net {
        IpNet::V4(net) => net.addr().is_link_local(),
        IpNet::V6(net) => net.addr().is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_interfaces_are_network_cards_their_bridges_and_veths_in_a_subnet() {
        let all = [
            (1, "eth0", Behind::Machines, None),
            (2, "br-lan", Behind::Ports, None),
            (3, "eth1", Behind::Machines, Some(2)),
            (4, "docker0", Behind::Ports, None),
            (5, "veth1", Behind::Pair, Some(4)),
            (6, "pair", Behind::Pair, None),
            (7, "cali1", Behind::Pair, None),
            (8, "vxlan.calico", Behind::Programs, None),
        ];
        let mut links = Links::default();
        for (index, name, behind, master) in all {
            links.names.insert(index, name.to_owned());
            links.behind.insert(index, (behind, master));
        }
        let address = |index: u32, net: &str| (index, net.parse::<IpNet>().unwrap());
        let addresses = [
            address(4, "172.17.0.1/16"),
            address(6, "10.1.0.1/24"),
            address(7, "10.2.0.1/32"),
            address(7, "fe80::1/64"),
        ];
        let found = outside(&links, &addresses);
        assert_eq!(found, ["br-lan", "eth0", "eth1", "pair"].map(str::to_owned).into());
        assert!(has_guests(&links, &found));
        links.behind.retain(|_, (behind, _)| *behind == Behind::Machines);
        assert!(!has_guests(&links, &found));
    }
}
