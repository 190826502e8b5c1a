//! Creates requests for rtnetlink.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use ipnet::IpNet;
use netlink_packet_core::NetlinkSerializable;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, CacheInfo};
use netlink_packet_route::link::{
    InfoBridgePort, InfoData, InfoKind, InfoMacVlan, InfoPortData, InfoPortKind, InfoVeth, InfoVlan, InfoVxlan,
    LinkAttribute, LinkExtentMask, LinkFlags, LinkInfo, LinkMessage, MacVlanMode,
};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Request};

use rswarm_types::spec::MacvlanMode;

use crate::model::{BEHIND_TAP, Link, LinkKind, Mac, Route, RoutingRule, Version};
use crate::netlink::Message;
use rswarm_netd::tunnel::VXLAN_PORT;

/// Protocol number that marks our routes and rules. No routing daemon uses it.
pub const PROTOCOL: u8 = 171;

const NLM_F_REPLACE: u16 = 0x100;
const NLM_F_EXCL: u16 = 0x200;
const NLM_F_CREATE: u16 = 0x400;

/// Creates an object, and fails if it exists.
const NEW: u16 = NLM_F_CREATE | NLM_F_EXCL;
/// Creates or replaces an object.
const PUT: u16 = NLM_F_CREATE | NLM_F_REPLACE;

fn message(request: &Request, flags: u16) -> Message {
    let mut body = vec![0; request.buffer_len()];
    request.serialize(&mut body);
    Message { kind: request.message_type(), flags, body }
}

fn link(attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes = attributes;
    link
}

fn family(address: IpAddr) -> AddressFamily {
    family_of(Version::of(address))
}

fn family_of(version: Version) -> AddressFamily {
    match version {
        Version::V4 => AddressFamily::Inet,
        Version::V6 => AddressFamily::Inet6,
    }
}

fn to_route(address: IpAddr) -> RouteAddress {
    match address {
        IpAddr::V4(address) => RouteAddress::Inet(address),
        IpAddr::V6(address) => RouteAddress::Inet6(address),
    }
}

/// Creates a device in `namespace`, which is down. For a VXLAN device, use a socket in the namespace that should
/// contain its UDP socket. For a device with a parent (`base` is its index), use a socket in the parent's namespace.
pub fn add_link(name: &str, what: &Link, base: Option<u32>, namespace: BorrowedFd<'_>) -> Option<Message> {
    let (kind, data) = match &what.kind {
        LinkKind::Bridge => (InfoKind::Bridge, None),
        LinkKind::Vxlan { vni, local, port } => {
            let local = match local {
                IpAddr::V4(local) => InfoVxlan::Local(*local),
                IpAddr::V6(local) => InfoVxlan::Local6(*local),
            };
            let data = vec![InfoVxlan::Id(*vni), local, InfoVxlan::Port(*port), InfoVxlan::Learning(false)];
            (InfoKind::Vxlan, Some(InfoData::Vxlan(data)))
        }
        // The route determines the source address of the packets, and the tunnel authenticates every byte, so no
        // checksum is needed.
        LinkKind::SealedVxlan { vni } => {
            let data = vec![
                InfoVxlan::Id(*vni),
                InfoVxlan::Port(VXLAN_PORT),
                InfoVxlan::Learning(false),
                InfoVxlan::UDPCsum(false),
            ];
            (InfoKind::Vxlan, Some(InfoData::Vxlan(data)))
        }
        LinkKind::WireGuard => (InfoKind::Wireguard, None),
        LinkKind::Macvlan { mode, .. } => {
            let mode = match mode {
                MacvlanMode::Bridge => MacVlanMode::Bridge,
                MacvlanMode::Private => MacVlanMode::Private,
                MacvlanMode::Vepa => MacVlanMode::Vepa,
                MacvlanMode::Passthru => MacVlanMode::Passthrough,
            };
            (InfoKind::MacVlan, Some(InfoData::MacVlan(vec![InfoMacVlan::Mode(mode)])))
        }
        LinkKind::Vlan { number, .. } => (InfoKind::Vlan, Some(InfoData::Vlan(vec![InfoVlan::Id(*number)]))),
        LinkKind::Loopback | LinkKind::Veth | LinkKind::Tap => return None,
    };
    let mut attributes = own_attributes(name, what);
    let info = [Some(LinkInfo::Kind(kind)), data.map(LinkInfo::Data)];
    attributes.push(LinkAttribute::LinkInfo(info.into_iter().flatten().collect()));
    attributes.extend(base.map(LinkAttribute::Link));
    attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
    Some(message(&Request::NewLink(link(attributes)), NEW))
}

/// Creates an interface pair with one end in the socket's namespace and the other one in `namespace`. Both are down.
/// The other end gets `group`.
pub fn add_veth(
    name: &str,
    what: &Link,
    (inner_name, inner, group): (&str, &Link, Option<u32>),
    namespace: BorrowedFd<'_>,
) -> Message {
    let mut peer = own_attributes(inner_name, inner);
    peer.extend(group.map(LinkAttribute::Group));
    peer.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
    let mut attributes = own_attributes(name, what);
    attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::Veth),
        LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(link(peer)))),
    ]));
    message(&Request::NewLink(link(attributes)), NEW)
}

fn own_attributes(name: &str, what: &Link) -> Vec<LinkAttribute> {
    let mut attributes = vec![LinkAttribute::IfName(name.into()), LinkAttribute::Mtu(what.mtu)];
    attributes.extend(what.mac.map(|mac| LinkAttribute::Address(mac.0.to_vec())));
    attributes
}

/// Returns up to two requests that set all changeable properties. `master` is the index of the bridge, or 0.
pub fn set_link(index: u32, what: &Link, master: u32) -> Vec<Message> {
    let mut set = LinkMessage::default();
    set.header.index = index;
    set.header.change_mask = LinkFlags::Up;
    set.header.flags = if what.is_up { LinkFlags::Up } else { LinkFlags::empty() };
    if what.kind != LinkKind::Loopback {
        set.attributes.push(LinkAttribute::Mtu(what.mtu));
        set.attributes.push(LinkAttribute::Controller(master));
        set.attributes.extend(what.mac.map(|mac| LinkAttribute::Address(mac.0.to_vec())));
    }
    let mut messages = vec![message(&Request::SetLink(set), 0)];
    if master != 0 {
        let mut port = LinkMessage::default();
        port.header.index = index;
        port.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(InfoPortData::BridgePort(vec![InfoBridgePort::NeighSupress(
                what.suppresses_neighbours,
            )])),
        ]));
        messages.push(message(&Request::NewLink(port), 0));
    }
    messages
}

/// Renames an interface that is down, and sets its alias in the same step.
pub fn rename_link(index: u32, name: &str, alias: Option<&str>) -> Message {
    let mut attributes = vec![LinkAttribute::IfName(name.into())];
    attributes.extend(alias.map(|alias| LinkAttribute::IfAlias(alias.into())));
    let mut renamed = link(attributes);
    renamed.header.index = index;
    message(&Request::SetLink(renamed), 0)
}

pub fn delete_link(index: u32) -> Message {
    let mut gone = LinkMessage::default();
    gone.header.index = index;
    message(&Request::DelLink(gone), 0)
}

/// Requests the data of one interface.
pub fn get_link(name: &str) -> Message {
    message(&Request::GetLink(link(vec![LinkAttribute::IfName(name.into())])), 0)
}

/// Requests the data of one interface.
pub fn get_link_by_index(index: u32) -> Message {
    let mut wanted = LinkMessage::default();
    wanted.header.index = index;
    message(&Request::GetLink(wanted), 0)
}

/// Requests the data of all interfaces.
pub fn dump_links() -> Message {
    let mask = LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats]);
    message(&Request::GetLink(link(vec![mask])), 0)
}

fn address(index: u32, address: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address.addr());
    message.header.prefix_len = address.prefix_len();
    message.header.index = index;
    let ip = address.addr();
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    match address {
        IpNet::V4(net) if net.prefix_len() < 31 => {
            message.attributes.push(AddressAttribute::Broadcast(net.broadcast()));
        }
        IpNet::V4(_) => {}
        // Skip duplicate address detection, because managers assign each address only once.
        IpNet::V6(_) => message.header.flags = AddressHeaderFlags::Nodad,
    }
    message
}

pub fn add_address(index: u32, net: IpNet) -> Message {
    message(&Request::NewAddress(address(index, net)), PUT)
}

/// Adds or renews an address that the kernel removes after this time, and never chooses as a source.
pub fn add_passing_address(index: u32, ip: IpAddr, lifetime_s: u32) -> Message {
    let (mut request, mut times) = (address(index, ip.into()), CacheInfo::default());
    times.ifa_valid = lifetime_s;
    let flags = AddressFlags::Noprefixroute | if ip.is_ipv6() { AddressFlags::Nodad } else { AddressFlags::empty() };
    request.attributes.extend([AddressAttribute::CacheInfo(times), AddressAttribute::Flags(flags)]);
    message(&Request::NewAddress(request), PUT)
}

pub fn delete_address(index: u32, net: IpNet) -> Message {
    message(&Request::DelAddress(address(index, net)), 0)
}

pub fn dump_addresses() -> Message {
    message(&Request::GetAddress(AddressMessage::default()), 0)
}

fn route(route: &Route, index: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    header.address_family = family(route.to.addr());
    header.destination_prefix_length = route.to.prefix_len();
    header.protocol = RouteProtocol::Other(PROTOCOL);
    header.kind = RouteType::Unicast;
    header.scope = if route.via.is_some() { RouteScope::Universe } else { RouteScope::Link };
    if route.is_onlink {
        header.flags = RouteFlags::Onlink;
    }
    message.attributes = vec![
        RouteAttribute::Table(route.table),
        RouteAttribute::Oif(index),
        RouteAttribute::Destination(to_route(route.to.network())),
    ];
    message.attributes.extend(route.via.map(|v| RouteAttribute::Gateway(to_route(v))));
    message.attributes.extend(route.source.map(|s| RouteAttribute::PrefSource(to_route(s))));
    message
}

pub fn add_route(what: &Route, index: u32) -> Message {
    message(&Request::NewRoute(route(what, index)), PUT)
}

pub fn delete_route(what: &Route, index: u32) -> Message {
    message(&Request::DelRoute(route(what, index)), 0)
}

/// Requests the route to an address.
pub fn get_route(to: IpAddr) -> Message {
    let mut wanted = RouteMessage::default();
    wanted.header.address_family = family(to);
    wanted.header.destination_prefix_length = IpNet::from(to).prefix_len();
    wanted.attributes = vec![RouteAttribute::Destination(to_route(to))];
    message(&Request::GetRoute(wanted), 0)
}

pub fn dump_routes() -> Message {
    message(&Request::GetRoute(RouteMessage::default()), 0)
}

fn rule(rule: &RoutingRule) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family_of(rule.version);
    message.header.action = RuleAction::ToTable;
    message.attributes = vec![
        RuleAttribute::Priority(rule.priority),
        RuleAttribute::Table(rule.table),
        RuleAttribute::Protocol(RouteProtocol::Other(PROTOCOL)),
    ];
    if !rule.input.is_empty() {
        message.attributes.push(RuleAttribute::Iifname(rule.input.clone()));
    }
    if rule.mask != 0 {
        message.attributes.extend([RuleAttribute::FwMark(rule.mark), RuleAttribute::FwMask(rule.mask)]);
    }
    if let Some(from) = rule.from {
        message.header.src_len = IpNet::from(from).prefix_len();
        message.attributes.push(RuleAttribute::Source(from));
    }
    if let Some(to) = rule.to {
        message.header.dst_len = to.prefix_len();
        message.attributes.push(RuleAttribute::Destination(to.addr()));
    }
    message
}

pub fn add_rule(what: &RoutingRule) -> Message {
    message(&Request::NewRule(rule(what)), NEW)
}

pub fn delete_rule(what: &RoutingRule) -> Message {
    message(&Request::DelRule(rule(what)), 0)
}

pub fn dump_rules() -> Message {
    message(&Request::GetRule(RuleMessage::default()), 0)
}

fn neighbour(index: u32, address: IpAddr, mac: Option<Mac>) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    message.attributes = vec![NeighbourAttribute::Destination(address.into())];
    message.attributes.extend(mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.0.to_vec())));
    message
}

pub fn set_neighbour(index: u32, address: IpAddr, mac: Mac) -> Message {
    message(&Request::NewNeighbour(neighbour(index, address, Some(mac))), PUT)
}

pub fn delete_neighbour(index: u32, address: IpAddr) -> Message {
    message(&Request::DelNeighbour(neighbour(index, address, None)), 0)
}

pub fn dump_neighbours() -> Message {
    message(&Request::GetNeighbour(NeighbourMessage::default()), 0)
}

fn forwarding(index: u32, mac: Mac, flags: NeighbourFlags) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = index;
    message.header.flags = flags;
    message.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac.0.to_vec())];
    message
}

/// Adds an entry to the device's forwarding table, which sends frames for the MAC address to this host. For a TAP
/// device, the kernel only stores the entry. With `is_port`, the bridge also sends these frames to the device.
pub fn set_forwarding(index: u32, mac: Mac, to: IpAddr, is_port: bool) -> Vec<Message> {
    let mut messages = Vec::new();
    if to != BEHIND_TAP {
        let mut own = forwarding(index, mac, NeighbourFlags::Own);
        own.header.state = NeighbourState::Permanent;
        own.attributes.push(NeighbourAttribute::Destination(to.into()));
        messages.push(message(&Request::NewNeighbour(own), PUT));
    }
    if is_port {
        // Use `static`, because `permanent` would mean an address of the bridge itself.
        let mut port = forwarding(index, mac, NeighbourFlags::Controller);
        port.header.state = NeighbourState::Noarp;
        messages.push(message(&Request::NewNeighbour(port), PUT));
    }
    messages
}

pub fn delete_forwarding(index: u32, mac: Mac, to: IpAddr, is_port: bool) -> Vec<Message> {
    let mut messages = Vec::new();
    if to != BEHIND_TAP {
        let mut own = forwarding(index, mac, NeighbourFlags::Own);
        own.attributes.push(NeighbourAttribute::Destination(to.into()));
        messages.push(message(&Request::DelNeighbour(own), 0));
    }
    if is_port {
        let port = forwarding(index, mac, NeighbourFlags::Controller);
        messages.push(message(&Request::DelNeighbour(port), 0));
    }
    messages
}

pub fn dump_forwarding() -> Message {
    let mut all = NeighbourMessage::default();
    all.header.family = AddressFamily::Bridge;
    message(&Request::GetNeighbour(all), 0)
}
