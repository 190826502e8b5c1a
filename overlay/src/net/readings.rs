//! What rtnetlink's dumps say.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::Parseable;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoBridgePort, InfoData, InfoKind, InfoMacVlan, InfoPortData, InfoVlan, InfoVxlan, LinkAttribute, LinkFlags,
    LinkInfo, LinkLayerType, LinkMessage, MacVlanMode,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};

use super::messages::{self, PROTOCOL};
use super::routing::{Behind, behind};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::MacvlanMode;

use crate::model::{BEHIND_TAP, Link, LinkKind, Mac, Route, RoutingRule, Version, from_octets, names};
use crate::netlink::{NetlinkError, Socket, attribute};

/// The links (network interfaces) of a namespace.
#[derive(Default)]
pub struct Links {
    /// Links of the kinds that rswarm creates, by name, with their indexes. The name of the parent interface is still
    /// missing; `bases` contains its index.
    pub known: BTreeMap<String, (u32, Link)>,
    /// Indexes of parent interfaces in the host's namespace, by the name of the link that was created on them.
    pub bases: BTreeMap<String, u32>,
    /// Names of the links with our alias, or in our group.
    pub ours: BTreeSet<String>,
    /// MTUs of all links, by index.
    pub mtus: BTreeMap<u32, u32>,
    /// MTUs of the links that can be the parent of a macvlan network, by name.
    pub parents: BTreeMap<String, u32>,
    /// What is behind each link, and the index of its bridge if it is a port of one. The key is the link's index.
    pub behind: BTreeMap<u32, (Behind, Option<u32>)>,
    /// Names of all links, by index.
    pub(super) names: BTreeMap<u32, String>,
}

impl Links {
    pub fn name(&self, index: u32) -> Option<&str> {
        self.names.get(&index).map(String::as_str)
    }
}

/// Returns the index of a link, or `None` if the link does not exist.
///
/// # Errors
///
/// If the kernel does not answer.
pub fn index(socket: &mut Socket, name: &str) -> Result<Option<u32>, NetlinkError> {
    match socket.get(&messages::get_link(name)) {
        // The index follows the family and the type.
        Ok(body) => body
            .get(4..8)
            .and_then(|b| b.try_into().ok())
            .map(u32::from_ne_bytes)
            .map(Some)
            .ok_or(NetlinkError::Malformed("an interface without an index")),
        Err(error) if error.errno() == Some(libc::ENODEV) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns all links in the socket's namespace.
///
/// # Errors
///
/// If the kernel does not answer. The same applies to all functions below.
pub fn links(socket: &mut Socket) -> Result<Links, NetlinkError> {
    let mut links = Links::default();
    let mut ports = Vec::new();
    for body in socket.dump(&messages::dump_links())? {
        let Ok(message) = LinkMessage::parse(&body[..]) else { continue };
        let Some(name) = message.attributes.iter().find_map(|a| match a {
            LinkAttribute::IfName(name) => Some(name.clone()),
            _ => None,
        }) else {
            continue;
        };
        links.names.insert(message.header.index, name.clone());
        links.behind.insert(message.header.index, (behind(&message), master(&message)));
        if has_alias(&message, names::OURS) || message.attributes.contains(&LinkAttribute::Group(names::OUR_GROUP)) {
            links.ours.insert(name.clone());
        }
        if let Some(mtu) = mtu(&message) {
            links.mtus.insert(message.header.index, mtu);
            if may_be_parent(&message) {
                links.parents.insert(name.clone(), mtu);
            }
        }
        if let Some((link, master)) = link(&message) {
            ports.extend(master.map(|m| (name.clone(), m)));
            links.bases.extend(link.kind.base().and(base(&message)).map(|base| (name.clone(), base)));
            links.known.insert(name, (message.header.index, link));
        }
    }
    for (port, master) in ports {
        let master = links.names.get(&master).cloned();
        if let Some((_, link)) = links.known.get_mut(&port) {
            link.master = master;
        }
    }
    Ok(links)
}

fn has_alias(message: &LinkMessage, ours: &str) -> bool {
    message.attributes.iter().any(|a| matches!(a, LinkAttribute::IfAlias(alias) if alias == ours))
}

fn master(message: &LinkMessage) -> Option<u32> {
    message.attributes.iter().find_map(|a| match a {
        LinkAttribute::Controller(index) if *index != 0 => Some(*index),
        _ => None,
    })
}

fn mtu(message: &LinkMessage) -> Option<u32> {
    message.attributes.iter().find_map(|a| match a {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

/// Returns the index of the interface on which the link was created. The index is valid in the namespace of that
/// interface.
fn base(message: &LinkMessage) -> Option<u32> {
    message.attributes.iter().find_map(|a| match a {
        LinkAttribute::Link(index) => Some(*index),
        _ => None,
    })
}

/// Returns whether the link can be the parent of a macvlan network: it must be an Ethernet device, and not a macvlan
/// interface itself. On a macvlan interface, the kernel would use the parent of that interface instead, which may be in
/// another namespace.
fn may_be_parent(message: &LinkMessage) -> bool {
    let is_macvlan = |a: &LinkAttribute| match a {
        LinkAttribute::LinkInfo(infos) => infos.iter().any(|i| matches!(i, LinkInfo::Kind(InfoKind::MacVlan))),
        _ => false,
    };
    message.header.link_layer_type == LinkLayerType::Ether && !message.attributes.iter().any(is_macvlan)
}

/// Returns the name of the link with this index, or `None` if the link does not exist.
pub fn name(socket: &mut Socket, index: u32) -> Result<Option<String>, NetlinkError> {
    match socket.get(&messages::get_link_by_index(index)) {
        Ok(body) => {
            let message = LinkMessage::parse(&body[..]).map_err(|_| NetlinkError::Malformed("a link"))?;
            Ok(message.attributes.into_iter().find_map(|a| match a {
                LinkAttribute::IfName(name) => Some(name),
                _ => None,
            }))
        }
        Err(error) if error.errno() == Some(libc::ENODEV) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the link and the index of its bridge, or `None` if rswarm does not create links of this kind.
fn link(message: &LinkMessage) -> Option<(Link, Option<u32>)> {
    let is_loopback = message.header.flags.contains(LinkFlags::Loopback);
    let mut kind = is_loopback.then_some(LinkKind::Loopback);
    let mut link = Link::new(LinkKind::Loopback, None, 0);
    link.is_up = message.header.flags.contains(LinkFlags::Up);
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Address(mac) => link.mac = mac.as_slice().try_into().ok().map(Mac),
            LinkAttribute::LinkInfo(infos) => {
                for info in infos {
                    match info {
                        LinkInfo::Kind(InfoKind::Bridge) => kind = Some(LinkKind::Bridge),
                        LinkInfo::Kind(InfoKind::Veth) => kind = Some(LinkKind::Veth),
                        LinkInfo::Kind(InfoKind::Wireguard) => kind = Some(LinkKind::WireGuard),
                        LinkInfo::Kind(InfoKind::Tun) => kind = Some(LinkKind::Tap),
                        LinkInfo::Data(InfoData::MacVlan(data)) => kind = macvlan(data),
                        LinkInfo::Data(InfoData::Vlan(data)) => kind = vlan(data),
                        LinkInfo::Data(InfoData::Vxlan(data)) => kind = Some(vxlan(data)),
                        LinkInfo::PortData(InfoPortData::BridgePort(flags)) => {
                            read_port(&mut link, flags);
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    link.kind = kind?;
    Some((link, master(message)))
}

/// Returns `None` for modes that rswarm never uses.
fn macvlan(data: &[InfoMacVlan]) -> Option<LinkKind> {
    let mode = data.iter().find_map(|item| match item {
        InfoMacVlan::Mode(MacVlanMode::Bridge) => Some(MacvlanMode::Bridge),
        InfoMacVlan::Mode(MacVlanMode::Private) => Some(MacvlanMode::Private),
        InfoMacVlan::Mode(MacVlanMode::Vepa) => Some(MacvlanMode::Vepa),
        InfoMacVlan::Mode(MacVlanMode::Passthrough) => Some(MacvlanMode::Passthru),
        _ => None,
    })?;
    Some(LinkKind::Macvlan { on: String::new(), mode })
}

fn vlan(data: &[InfoVlan]) -> Option<LinkKind> {
    let number = data.iter().find_map(|item| match item {
        InfoVlan::Id(number) => Some(*number),
        _ => None,
    })?;
    Some(LinkKind::Vlan { on: String::new(), number })
}

fn vxlan(data: &[InfoVxlan]) -> LinkKind {
    let (mut vni, mut local, mut port) = (0, None, 0);
    for item in data {
        match item {
            InfoVxlan::Id(id) => vni = *id,
            InfoVxlan::Local(address) => local = Some(IpAddr::from(*address)),
            InfoVxlan::Local6(address) => local = Some(IpAddr::from(*address)),
            InfoVxlan::Port(number) => port = *number,
            _ => {}
        }
    }
    match local {
        Some(local) => LinkKind::Vxlan { vni, local, port },
        None => LinkKind::SealedVxlan { vni },
    }
}

fn read_port(link: &mut Link, flags: &[InfoBridgePort]) {
    for flag in flags {
        if let InfoBridgePort::NeighSupress(is) = flag {
            link.suppresses_neighbours = *is;
        }
    }
}

/// Returns all addresses, each with the index of its link.
pub fn addresses(socket: &mut Socket) -> Result<Vec<(u32, IpNet)>, NetlinkError> {
    let bodies = socket.dump(&messages::dump_addresses())?;
    let messages = bodies.iter().filter_map(|body| AddressMessage::parse(&body[..]).ok());
    Ok(messages.filter_map(|message| address(&message)).collect())
}

/// Returns the address in a message, with the index of its link.
pub fn address(message: &AddressMessage) -> Option<(u32, IpNet)> {
    let address = message.attributes.iter().find_map(|a| match a {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    // IPv6 messages without a peer address only contain this attribute.
    let address = address.or_else(|| {
        message.attributes.iter().find_map(|a| match a {
            AddressAttribute::Address(address) => Some(*address),
            _ => None,
        })
    })?;
    let net = IpNet::new(address, message.header.prefix_len).ok()?;
    Some((message.header.index, net))
}

/// Returns the name of a link, and its MTU if the link is up.
pub fn link_state(message: &LinkMessage) -> Option<(String, Option<u32>)> {
    let mtu = mtu(message).filter(|_| message.header.flags.contains(LinkFlags::Up));
    message.attributes.iter().find_map(|a| match a {
        LinkAttribute::IfName(name) => Some((name.clone(), mtu)),
        _ => None,
    })
}

/// Returns the MTU of the link with this address, or `None` if no link has it.
pub fn mtu_of(socket: &mut Socket, address: IpAddr) -> Result<Option<u32>, NetlinkError> {
    let holder = addresses(socket)?.into_iter().find(|(_, net)| net.addr() == address);
    let Some((index, _)) = holder else { return Ok(None) };
    let links = socket.dump(&messages::dump_links())?;
    let links = links.iter().filter_map(|body| LinkMessage::parse(&body[..]).ok());
    Ok(links.into_iter().find(|link| link.header.index == index).as_ref().and_then(mtu))
}

/// Returns the routing table and the destination of a route, if rswarm has added the route.
pub fn own_route(message: &RouteMessage) -> Option<(u32, IpNet)> {
    let header = &message.header;
    let version = version(header.address_family).filter(|_| header.protocol == RouteProtocol::Other(PROTOCOL))?;
    let (mut to, mut table) = (version.everywhere().addr(), u32::from(header.table));
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = address_of(address).unwrap_or(to),
            RouteAttribute::Table(number) => table = *number,
            _ => {}
        }
    }
    Some((table, IpNet::new(to, header.destination_prefix_length).ok()?))
}

/// The unicast routes of a namespace.
#[derive(Default)]
pub struct Routes {
    pub ours: Vec<Route>,
    /// Destinations of routes through our interfaces. `by_others` contains those of all other routes.
    pub by_ours: Vec<IpNet>,
    pub by_others: Vec<IpNet>,
    /// The destinations in `by_others` that lead to a bridge without ports, such as an unused network of Docker.
    pub to_nobody: Vec<IpNet>,
    /// Next hops of the routes in `by_others`.
    pub gateways: Vec<IpAddr>,
}

pub fn routes(socket: &mut Socket, links: &Links) -> Result<Routes, NetlinkError> {
    let mut routes = Routes::default();
    for body in socket.dump(&messages::dump_routes())? {
        let Ok(message) = RouteMessage::parse(&body[..]) else { continue };
        let header = &message.header;
        let Some(version) = version(header.address_family) else { continue };
        // Skip cloned routes. The kernel creates them to store the MTU of a path.
        if header.kind != RouteType::Unicast || header.flags.contains(RouteFlags::Cloned) {
            continue;
        }
        let (mut to, mut via, mut source, mut index, mut table) = (None, None, None, 0, u32::from(header.table));
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Destination(address) => to = address_of(address),
                RouteAttribute::Gateway(address) => via = address_of(address),
                RouteAttribute::PrefSource(address) => source = address_of(address),
                RouteAttribute::Oif(oif) => index = *oif,
                RouteAttribute::Table(number) => table = *number,
                _ => {}
            }
        }
        let to = to.unwrap_or_else(|| version.everywhere().addr());
        let Ok(to) = IpNet::new(to, header.destination_prefix_length) else { continue };
        let device = links.name(index).unwrap_or_default();
        if device.starts_with(names::HOST_PREFIX) {
            routes.by_ours.push(to);
        } else {
            routes.by_others.push(to);
            routes.gateways.extend(via);
            let is_bridge = links.behind.get(&index).is_some_and(|(behind, _)| matches!(behind, Behind::Ports));
            if is_bridge && links.behind.values().all(|(_, bridge)| *bridge != Some(index)) {
                routes.to_nobody.push(to);
            }
        }
        if header.protocol == RouteProtocol::Other(PROTOCOL) {
            let is_onlink = header.flags.contains(RouteFlags::Onlink);
            routes.ours.push(Route { table, to, via, device: device.to_owned(), is_onlink, source });
        }
    }
    Ok(routes)
}

/// Returns the destination of a route that rswarm has not added, and the host's source address for it. Returns `None`
/// for default routes.
pub fn foreign_route(message: &RouteMessage) -> Option<(IpNet, Option<IpAddr>)> {
    let header = &message.header;
    let is_foreign = header.kind == RouteType::Unicast
        && !header.flags.contains(RouteFlags::Cloned)
        && header.protocol != RouteProtocol::Other(PROTOCOL);
    let (mut to, mut source) = (None, None);
    for attribute in message.attributes.iter().filter(|_| is_foreign) {
        match attribute {
            RouteAttribute::Destination(address) => to = address_of(address),
            RouteAttribute::PrefSource(address) => source = address_of(address),
            _ => {}
        }
    }
    Some((IpNet::new(to?, header.destination_prefix_length).ok()?, source))
}

/// Returns whether the route leads to one of the namespace's own addresses.
pub fn is_to_itself(route: &[u8]) -> bool {
    RouteMessage::parse(route).is_ok_and(|message| message.header.kind == RouteType::Local)
}

fn version(family: AddressFamily) -> Option<Version> {
    match family {
        AddressFamily::Inet => Some(Version::V4),
        AddressFamily::Inet6 => Some(Version::V6),
        _ => None,
    }
}

fn address_of(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

/// The routing rules of a namespace.
pub struct Rules {
    pub ours: Vec<RoutingRule>,
    /// Priority of the first rule that is not ours, not counting rules with priority 0.
    pub first_of_others: u32,
    /// Rules of other programs that select a routing table only by the packet's source address, ordered by priority.
    pub by_source: Vec<(IpNet, u32)>,
}

pub fn rules(socket: &mut Socket) -> Result<Rules, NetlinkError> {
    let bodies = socket.dump(&messages::dump_rules())?;
    let all: Vec<_> = bodies.iter().filter_map(|body| RuleMessage::parse(&body[..]).ok()).collect();
    let others = || all.iter().filter(|rule| own_rule(rule).is_none());
    let first_of_others = others().filter_map(priority).filter(|priority| *priority > 0).min();
    let mut by_source: Vec<_> = others().filter_map(|rule| Some((priority(rule)?, by_source(rule)?))).collect();
    by_source.order_by_key(|(priority, _)| *priority);
    Ok(Rules {
        ours: all.iter().filter_map(own_rule).collect(),
        first_of_others: first_of_others.unwrap_or(u32::MAX),
        by_source: by_source.into_iter().map(|(_, rule)| rule).collect(),
    })
}

/// Returns the source address and the routing table of a rule without other conditions. Rules for the kernel's own
/// tables are ignored, because every packet is looked up there anyway.
fn by_source(message: &RuleMessage) -> Option<(IpNet, u32)> {
    // An inverted rule applies to all other addresses.
    if message.header.action != RuleAction::ToTable || message.header.flags.contains(RuleFlags::Invert) {
        return None;
    }
    let (mut from, mut table) = (None, u32::from(message.header.table));
    for attribute in &message.attributes {
        match attribute {
            RuleAttribute::Source(address) => from = Some(*address),
            RuleAttribute::Table(number) => table = *number,
            RuleAttribute::Priority(_)
            | RuleAttribute::Protocol(_)
            | RuleAttribute::SuppressPrefixLen(_)
            | RuleAttribute::SuppressIfGroup(_) => {}
            _ => return None,
        }
    }
    let own = u32::from(libc::RT_TABLE_DEFAULT)..=u32::from(libc::RT_TABLE_LOCAL);
    Some((IpNet::new(from?, message.header.src_len).ok()?, table)).filter(|_| !own.contains(&table))
}

/// Returns the priority of a routing rule.
fn priority(message: &RuleMessage) -> Option<u32> {
    message.attributes.iter().find_map(|a| if let RuleAttribute::Priority(it) = a { Some(*it) } else { None })
}

/// Returns the priority of a routing rule, if rswarm has not added the rule.
pub fn foreign_rule(message: &RuleMessage) -> Option<u32> {
    if own_rule(message).is_some() { None } else { priority(message) }
}

/// Parses a notification about the forwarding setting for all interfaces. Returns the IP version, and whether
/// forwarding is now enabled.
pub fn forwards(body: &[u8]) -> Option<(Version, bool)> {
    // Format in `linux/netconf.h`: the family, padded to four bytes, and then attributes.
    const INTERFACE: u16 = 1;
    const FORWARDING: u16 = 2;
    const ALL: i32 = -1;
    let family = version(AddressFamily::from(*body.first()?))?;
    let attributes = body.get(4..)?;
    attribute(attributes, INTERFACE).filter(|index| **index == ALL.to_ne_bytes())?;
    attribute(attributes, FORWARDING).map(|value| (family, value.iter().any(|byte| *byte != 0)))
}

/// Returns a routing rule, if rswarm has added it.
pub fn own_rule(message: &RuleMessage) -> Option<RoutingRule> {
    let mut is_ours = false;
    let table = u32::from(message.header.table);
    let version = version(message.header.family)?;
    let mut rule =
        RoutingRule { version, priority: 0, input: String::new(), from: None, to: None, mark: 0, mask: 0, table };
    for attribute in &message.attributes {
        match attribute {
            RuleAttribute::Protocol(p) => is_ours = *p == RouteProtocol::Other(PROTOCOL),
            RuleAttribute::Priority(priority) => rule.priority = *priority,
            RuleAttribute::Iifname(name) => rule.input.clone_from(name),
            RuleAttribute::Source(from) => rule.from = Some(*from),
            RuleAttribute::Destination(to) => rule.to = IpNet::new(*to, message.header.dst_len).ok(),
            RuleAttribute::FwMark(mark) => rule.mark = *mark,
            RuleAttribute::FwMask(mask) => rule.mask = *mask,
            RuleAttribute::Table(table) => rule.table = *table,
            _ => {}
        }
    }
    is_ours.then_some(rule)
}

/// Returns the permanent neighbours: the index of the link, the IP address and the MAC address.
pub fn neighbours(socket: &mut Socket) -> Result<Vec<(u32, IpAddr, Mac)>, NetlinkError> {
    let bodies = socket.dump(&messages::dump_neighbours())?;
    let read = |body: &Vec<u8>| {
        let message = NeighbourMessage::parse(&body[..]).ok()?;
        let (address, mac) = destination(&message);
        let is_permanent = message.header.state == NeighbourState::Permanent;
        Some((message.header.ifindex, address.filter(|_| is_permanent)?, mac?))
    };
    Ok(bodies.iter().filter_map(read).collect())
}

/// MAC addresses that the kernel knows behind its devices, each with the index of the device.
#[derive(Default)]
pub struct Forwarding {
    /// Static entries of VXLAN devices: index, MAC address, host, and whether a bridge has a static entry for the MAC
    /// address too.
    pub static_entries: Vec<(u32, Mac, IpAddr, bool)>,
    /// MAC addresses that a device receives frames for in addition to its own: those of its active macvlan interfaces
    /// in all namespaces.
    pub taken: Vec<(u32, Mac)>,
}

pub fn forwarding(socket: &mut Socket) -> Result<Forwarding, NetlinkError> {
    let (mut own, mut ports, mut taken) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
    for body in socket.dump(&messages::dump_forwarding())? {
        let Ok(message) = NeighbourMessage::parse(&body[..]) else { continue };
        let index = message.header.ifindex;
        match destination(&message) {
            (Some(to), Some(mac)) if message.header.flags.contains(NeighbourFlags::Own) => {
                own.insert((index, mac), to);
            }
            (None, Some(mac)) if message.header.flags.contains(NeighbourFlags::Own) => taken.push((index, mac)),
            (None, Some(mac)) if message.header.state == NeighbourState::Noarp => {
                ports.insert((index, mac));
            }
            _ => {}
        }
    }
    let behind_ports: Vec<_> =
        ports.iter().filter(|key| !own.contains_key(*key)).map(|k| (k.0, k.1, BEHIND_TAP, true)).collect();
    let is_port = |key: &(u32, Mac)| ports.contains(key);
    let of_devices = own.into_iter().map(|(key, to)| (key.0, key.1, to, is_port(&key)));
    Ok(Forwarding { static_entries: of_devices.chain(behind_ports).collect(), taken })
}

fn destination(message: &NeighbourMessage) -> (Option<IpAddr>, Option<Mac>) {
    let (mut address, mut mac) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(to)) => address = Some((*to).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(to)) => address = Some((*to).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => address = from_octets(bytes),
            NeighbourAttribute::LinkLayerAddress(bytes) => {
                mac = bytes.as_slice().try_into().ok().map(Mac);
            }
            _ => {}
        }
    }
    (address, mac)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inverted_source_rule_does_not_mark_an_uplink() {
        let address: IpAddr = [10, 0, 0, 7].into();
        let (version, input) = (Version::V4, String::new());
        let rule =
            RoutingRule { version, priority: 9, input, from: Some(address), to: None, mark: 0, mask: 0, table: 200 };
        let body = messages::add_rule(&rule).body;
        let mut message = RuleMessage::parse(&body[..]).unwrap();
        assert_eq!(by_source(&message), Some((address.into(), 200)));
        message.header.flags |= RuleFlags::Invert;
        assert_eq!(by_source(&message), None);
    }
}
