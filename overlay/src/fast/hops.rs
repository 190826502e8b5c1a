//! Finds out how the host would send packets to each node, and whether the programs can do the same.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use crate::netlink::{Message, NetlinkError, Socket, Writer, attribute};

const GET_LINK: u16 = 18;
const GET_ROUTE: u16 = 26;
const GET_POLICY: u16 = 0x15;

const ROUTE_BYTES: usize = 12;
const DESTINATION: u16 = 1;
const SOURCE: u16 = 2;
const INTERFACE: u16 = 4;
const GATEWAY: u16 = 5;
const METRICS: u16 = 8;
const METRIC_MTU: u16 = 2;
/// Attributes of routes with several next hops, an IPv6 next hop, or their own encapsulation.
const UNUSUAL: [u16; 3] = [9, 18, 22];
/// Asks for the route as it was added, instead of the result for one packet.
const WHOLE_ROUTE: u32 = 0x2000;

const LINK_BYTES: usize = 16;
const LINK_MTU: u16 = 4;
const LINK_MASK: u16 = 29;
const WITHOUT_STATISTICS: u32 = 8;

/// Offset of the direction in `struct xfrm_userpolicy_info`. Directions from 3 are policies of single sockets.
const POLICY_DIRECTION: usize = 160;

/// The first step of packets to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    /// Index of the host's interface.
    pub uplink: u32,
    pub next: Ipv4Addr,
    pub mtu: u16,
}

/// Why frames to and from a node pass through the kernel's VXLAN device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Detour {
    #[error("the nodes communicate over IPv6")]
    Ipv6,
    #[error("the host has IPsec policies, which the fast path would bypass")]
    Ipsec,
    #[error("the host has no route to the node")]
    NoRoute,
    #[error("the route has several next hops, an IPv6 next hop or its own encapsulation")]
    UnusualRoute,
    #[error("the route uses an interface without Ethernet, such as a VPN's")]
    NotEthernet,
}

/// The way to each node, by its data path address.
pub type Hops = imbl::OrdMap<IpAddr, Result<Hop, Detour>>;

/// Returns whether IPsec policies apply to the packets of a namespace. `socket` has the protocol `NETLINK_XFRM`.
pub fn has_ipsec(socket: &mut Socket) -> Result<bool, NetlinkError> {
    let policies = socket.dump(&Message { kind: GET_POLICY, flags: 0, body: Vec::new() })?;
    Ok(policies.iter().any(|policy| policy.get(POLICY_DIRECTION).is_none_or(|direction| *direction < 3)))
}

/// Asks the kernel for the routes from `own` to the nodes.
pub fn find(socket: &mut Socket, own: IpAddr, nodes: impl Iterator<Item = IpAddr>) -> Hops {
    let mut mtus = BTreeMap::new();
    let hop_to = |node| match (own, node) {
        (IpAddr::V4(own), IpAddr::V4(to)) => (node, hop(socket, own, to, &mut mtus)),
        _ => (node, Err(Detour::Ipv6)),
    };
    nodes.map(hop_to).collect()
}

fn hop(
    socket: &mut Socket,
    own: Ipv4Addr,
    node: Ipv4Addr,
    mtus: &mut BTreeMap<u32, Option<u32>>,
) -> Result<Hop, Detour> {
    let found = route(socket, own, node, 0).ok_or(Detour::NoRoute)?;
    let gateway = word(&found, GATEWAY).map(Ipv4Addr::from);
    let whole = if gateway.is_some() { route(socket, own, node, WHOLE_ROUTE) } else { None };
    if whole.iter().chain([&found]).any(|route| UNUSUAL.iter().any(|kind| attribute(route, *kind).is_some())) {
        return Err(Detour::UnusualRoute);
    }
    let uplink = word(&found, INTERFACE).map(u32::from_ne_bytes).ok_or(Detour::NoRoute)?;
    let of_link = mtus.entry(uplink).or_insert_with(|| ethernet_mtu(socket, uplink)).ok_or(Detour::NotEthernet)?;
    // The route has an MTU if an administrator has set one, or the kernel has learned that the path is narrow.
    let of_route = attribute(&found, METRICS).and_then(|metrics| word(metrics, METRIC_MTU)).map(u32::from_ne_bytes);
    let mtu = u16::try_from(of_link.min(of_route.unwrap_or(u32::MAX))).unwrap_or(u16::MAX);
    Ok(Hop { uplink, next: gateway.unwrap_or(node), mtu })
}

fn word(attributes: &[u8], kind: u16) -> Option<[u8; 4]> {
    attribute(attributes, kind)?.try_into().ok()
}

/// Returns the attributes of the route, if it leads to another machine.
fn route(socket: &mut Socket, own: Ipv4Addr, node: Ipv4Addr, flags: u32) -> Option<Vec<u8>> {
    let mut body = Writer::after(&[[libc::AF_INET as u8, 32, 32, 0], [0; 4], flags.to_ne_bytes()].concat());
    body.bytes(DESTINATION, &node.octets()).bytes(SOURCE, &own.octets());
    let answer = socket.get(&Message { kind: GET_ROUTE, flags: 0, body: body.0 }).ok()?;
    let (header, attributes) = answer.split_at_checked(ROUTE_BYTES)?;
    (header[7] == libc::RTN_UNICAST).then(|| attributes.to_vec())
}

/// Returns the MTU of an interface, if it is an Ethernet device.
fn ethernet_mtu(socket: &mut Socket, index: u32) -> Option<u32> {
    let mut body = Writer::after(&[0, index, 0, 0].map(u32::to_ne_bytes).concat());
    body.bytes(LINK_MASK, &WITHOUT_STATISTICS.to_ne_bytes());
    let answer = socket.get(&Message { kind: GET_LINK, flags: 0, body: body.0 }).ok()?;
    let (header, attributes) = answer.split_at_checked(LINK_BYTES)?;
    word(attributes, LINK_MTU).map(u32::from_ne_bytes).filter(|_| header[2..4] == libc::ARPHRD_ETHER.to_ne_bytes())
}
