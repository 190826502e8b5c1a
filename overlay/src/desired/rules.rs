//! Builds the nftables rulesets from sets of addresses. For rulesets with pools of backends, see [`super::pools`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net};
use rswarm_netd::LOOPBACK_STAND_IN;
use rswarm_types::spec::firewall::Ports;
use rswarm_types::spec::{PortRange, Protocol};

use super::DnsPorts;
use super::frames::{frame, frames, raw_output};
use super::pools::PORT_MAPS;
use super::uplinks;
use crate::gateway::Gateway;
use crate::model::ruleset::{Chain, ChainKind, Elements, Hook, Rule, Set, SetShape, Table, Value};
use crate::model::{ChainPosition, Mac, Version, names, octets};
use crate::nfnl::expression::{Expressions, Front};
use crate::nfnl::foreign_rule::Sides;
use crate::nfnl::notation::{self, Part};

/// Upper 16 bits of our packet marks. The lower 16 bits are the number of a node.
pub const MARK: u32 = 0x1_0000;
pub const MARK_MASK: u32 = 0xffff_0000;

pub(super) const HOOK_PREROUTING: u32 = 0;
pub(super) const HOOK_INPUT: u32 = 1;
pub(super) const HOOK_FORWARD: u32 = 2;
pub(super) const HOOK_OUTPUT: u32 = 3;
pub(super) const HOOK_POSTROUTING: u32 = 4;
pub(super) const HOOK_BRIDGE_PREROUTING: u32 = 0;
const HOOK_BRIDGE_FORWARD: u32 = 2;
pub(super) const HOOK_BRIDGE_OUTPUT: u32 = 3;

pub(super) const PRIORITY_RAW: i32 = -300;
pub(super) const PRIORITY_MANGLE: i32 = -150;
/// Runs after other programs, such as VPNs, have copied the marks of connections to their packets.
const PRIORITY_MARKS: i32 = PRIORITY_MANGLE + 10;
pub(super) const PRIORITY_DNAT: i32 = -100;
pub(super) const PRIORITY_FILTER: i32 = 0;
pub(super) const PRIORITY_SNAT: i32 = 100;

pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
const SCTP: u8 = 132;
const ICMP: u8 = 1;
const DNS_PORT: u16 = 53;
pub const DNS_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

pub(super) const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_ARP: u16 = 0x0806;
pub(super) const ETHERTYPE_IPV6: u16 = 0x86dd;

/// Numbers of nftables types, as `nft` uses them. A concatenation has six bits for each type.
pub(super) mod kind {
    pub const INTEGER: u32 = 4;
    pub const IPV4: u32 = 7;
    pub const IPV6: u32 = 8;
    pub const ETHER: u32 = 9;
    pub const PROTOCOL: u32 = 12;
    pub const SERVICE: u32 = 13;
    pub const MARK: u32 = 19;
    pub const CLASS: u32 = 23;
    pub const INTERFACE: u32 = 41;

    pub fn address(version: super::Version) -> u32 {
        match version {
            super::Version::V4 => IPV4,
            super::Version::V6 => IPV6,
        }
    }

    pub const fn concatenation(kinds: &[u32]) -> u32 {
        let mut sum = 0;
        let mut at = 0;
        while at < kinds.len() {
            sum = sum << 6 | kinds[at];
            at += 1;
        }
        sum
    }
}

/// MAC address and IP address of a sender that a filter accepts.
pub type Sender = (Mac, IpAddr);

/// Variable content of the host's table.
#[derive(Clone, Debug, Default)]
pub struct HostSets {
    /// Data path addresses of all nodes. VXLAN frames are only accepted from these.
    pub vteps: BTreeMap<Version, Elements>,
    /// All addresses of all nodes. If a node connects to a published port of this node, the reply must return through
    /// this node.
    pub nodes: BTreeMap<Version, Elements>,
    /// Addresses of this node that another one has too. That node would drop packets from them.
    pub shared_addresses: BTreeSet<IpAddr>,
    /// VNIs of encrypted networks. Their frames must never be sent unencrypted.
    pub encrypted: BTreeSet<u32>,
    /// VNIs of the other networks on this node. Their frames are only accepted from nodes.
    pub plain: BTreeSet<u32>,
    /// Map from the MAC addresses of the other nodes to their numbers, which are also their conntrack zones.
    pub zones: Elements,
    /// Map from these zones to marks.
    pub marks: Elements,
    /// Containers on the gateway, encoded by [`sender`]. Packets from other senders are dropped there.
    pub senders: BTreeMap<Version, Elements>,
    /// Map from a local task's ingress address to its gateway address.
    pub inward: BTreeMap<IpAddr, IpAddr>,
    /// Addresses and ports of local tasks that other nodes may reach.
    pub targets: BTreeSet<(IpAddr, Protocol, u16)>,
    /// Gateway addresses that may answer connections but not open any.
    pub internal: BTreeSet<IpAddr>,
    /// Addresses of containers on internal bridge networks. From these addresses, containers can reach their host, but
    /// no other machines.
    pub enclosed: BTreeSet<IpAddr>,
    /// Subnets of bridge networks in which the host can reach containers.
    pub bridges: BTreeSet<IpNet>,
    /// Subnets of the networks of local tasks. To a client with an address in these subnets, a task would reply over
    /// its network instead of the gateway.
    pub shadowed: BTreeSet<IpNet>,
    /// Published ports that another program uses at loopback addresses.
    pub shared_ports: BTreeSet<(Protocol, u16)>,
    /// Interfaces with other machines behind them.
    pub outside: BTreeSet<String>,
    /// IP versions whose packets the host does not forward between the interfaces in `outside`. The host did not
    /// forward them before rswarm was started either, and no other program has changed this since.
    pub closed: BTreeSet<Version>,
    /// Devices of the mesh with a narrow path, and the size of the largest packet that passes.
    pub narrow_mesh: Vec<(&'static str, u32)>,
}

pub fn number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => TCP,
        Protocol::Udp => UDP,
        Protocol::Sctp => SCTP,
    }
}

pub(super) fn protocol(number: u8) -> Option<Protocol> {
    [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find(|p| self::number(*p) == number)
}

/// Joins the parts of a key. Each part starts at a multiple of 4 bytes.
pub(super) fn key(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend_from_slice(part);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}

pub(super) fn set(key_type: u32, key_bytes: u32, elements: Elements) -> Set {
    Set { shape: SetShape { key_type, key_bytes, ..SetShape::default() }, elements }
}

pub(super) fn map(key_type: u32, key_bytes: u32, value: (u32, u32), elements: Elements) -> Set {
    Set { shape: SetShape { key_type, key_bytes, value: Some(value), ..SetShape::default() }, elements }
}

/// Tells `nft` what a set of the host contains, if the numbers of its types are not enough.
pub(super) fn noted(key: Part, value: Option<Part>, mut set: Set) -> Set {
    set.shape.notes = notation::notes(key, value);
    set
}

pub(super) const VERDICT: (u32, u32) = (SetShape::VERDICT, SetShape::VERDICT_BYTES);

pub(super) fn base(kind: ChainKind, number: u32, priority: i32, rules: Vec<Rule>) -> Chain {
    Chain { hook: Some(Hook { kind, number, priority, device: None }), rules }
}

pub(super) fn plain(rules: Vec<Rule>) -> Chain {
    Chain { hook: None, rules }
}

pub(super) fn rule() -> Expressions {
    Expressions::new()
}

/// Returns the rules that tell a sender at once that its packet is refused.
pub(super) fn refusal() -> Vec<Rule> {
    vec![rule().protocol_is(TCP).reset().rule(), rule().reject().rule()]
}

/// Returns the starts of the rules for some ports: one for each protocol, or one for all packets.
pub(super) fn for_ports(ports: Option<Ports>, port_in: fn(Expressions, PortRange) -> Expressions) -> Vec<Expressions> {
    let Some(ports) = ports else { return vec![rule()] };
    ports.protocols().into_iter().map(|protocol| port_in(rule().protocol_is(number(protocol)), ports.range)).collect()
}

/// Appends the number of the IP version to a name.
pub(super) fn of(version: Version, name: &str) -> String {
    match version {
        Version::V4 => format!("{name}4"),
        Version::V6 => format!("{name}6"),
    }
}

/// Returns the DNS table of a sandbox. It redirects port 53 of 127.0.0.11 to the server's port, so that a container can
/// use port 53 itself.
pub fn dns(ports: DnsPorts) -> Table {
    let redirect = |protocol, port| {
        let matched = rule().destination_is(DNS_ADDRESS).protocol_is(protocol).port_is(DNS_PORT);
        matched.dnat_to(DNS_ADDRESS, port).rule()
    };
    let rules = vec![redirect(UDP, ports.udp), redirect(TCP, ports.tcp)];
    let out = base(ChainKind::Nat, HOOK_OUTPUT, PRIORITY_DNAT, rules);
    Table { chains: BTreeMap::from([("out".into(), out)]), sets: BTreeMap::new() }
}

/// Adds a rule to a table from [`dns`] that sends the container's connections for one address to another one.
pub(super) fn redirect(dns: &mut Table, from: IpAddr, to: IpAddr) {
    let new = rule().destination_is(from).dnat_to_address(to).rule();
    // A table that was read from the kernel may have it already.
    dns.chains.values_mut().filter(|chain| !chain.rules.contains(&new)).for_each(|chain| chain.rules.push(new.clone()));
}

pub(super) fn mark(node: u16) -> Vec<u8> {
    (MARK | u32::from(node)).to_ne_bytes().to_vec()
}

/// Returns a table for the kernel's tunnels that is needed while a node replaces its tunnel key.
///
/// Each key has its own address, and peers only accept packets from the address of the key that encrypted them. Packets
/// from the address of the other key are therefore sent twice: unchanged, and from the address of the key in use.
pub fn both_senders(other: Ipv4Addr, in_use: Ipv4Addr) -> Table {
    let rules = vec![
        // The copy passes this chain too, and must not be copied again.
        rule().mark_masked_is(u32::MAX, MARK).accept().rule(),
        rule().source_in(IpNet::from(IpAddr::from(other))).set_mark(MARK).send_copy().set_source(in_use).rule(),
    ];
    let out = base(ChainKind::Filter, HOOK_OUTPUT, PRIORITY_FILTER, rules);
    Table { chains: BTreeMap::from([("out".into(), out)]), sets: BTreeMap::new() }
}

/// Encodes a sender on a port of a bridge as an element of the filter's set.
pub fn port_sender(port: &str, (mac, address): Sender) -> Vec<u8> {
    key(&[&interface(port), &mac.0, &octets(address)])
}

/// Encodes a sender on the gateway as an element of the filter's set.
pub fn sender((mac, address): Sender) -> Vec<u8> {
    key(&[&mac.0, &octets(address)])
}

/// Returns the bridge table of a network. Each container can only send from its own addresses. Containers therefore
/// cannot advertise themselves as routers or answer for their neighbours.
///
/// `carriers` are the ports that lead to other nodes. `senders` contains elements from [`port_sender`].
pub fn guard(carriers: impl Iterator<Item = &'static str>, senders: &BTreeMap<Version, Elements>) -> Table {
    let mut table = Table::default();
    for version in Version::BOTH {
        let elements = senders.get(&version).cloned().unwrap_or_default();
        let kinds = kind::concatenation(&[kind::INTERFACE, kind::ETHER, kind::address(version)]);
        let set = set(kinds, 24 + version.octets(), elements);
        table.sets.insert(of(version, "senders"), set);
    }
    let (v4, v6) = (of(Version::V4, "senders"), of(Version::V6, "senders"));
    let mut rules: Vec<_> = carriers.map(|name| rule().input_is(name).accept().rule()).collect();
    rules.extend([
        rule().holds(ETHERTYPE_IPV4).port_sender_in_set(Version::V4, &v4).accept().rule(),
        rule().holds(ETHERTYPE_IPV6).port_sender_in_set(Version::V6, &v6).accept().rule(),
        rule().holds(ETHERTYPE_ARP).port_arp_sender_in_set(&v4).accept().rule(),
        rule().count().drop().rule(),
    ]);
    table.chains.insert("pre".into(), base(ChainKind::Filter, HOOK_BRIDGE_PREROUTING, PRIORITY_RAW, rules));
    table
}

/// Extends the guard of a bridge network, so that these ports may send from any address.
pub fn trust_ports(guard: &mut Table, ports: impl Iterator<Item = String>) {
    let elements = ports.map(|name| (interface(&name), Value::None)).collect();
    guard.sets.insert("trusted".into(), set(kind::INTERFACE, 16, elements));
    if let Some(chain) = guard.chains.get_mut("pre") {
        chain.rules.insert(0, rule().input_in_set("trusted").accept().rule());
    }
}

/// Extends the guard of a bridge network, so that containers can reach only the host.
pub fn only_with_host(guard: &mut Table) {
    let rules = vec![
        rule().input_is(names::TO_HOST).accept().rule(),
        rule().output_is(names::TO_HOST).accept().rule(),
        rule().count().drop().rule(),
    ];
    guard.chains.insert("apart".into(), base(ChainKind::Filter, HOOK_BRIDGE_FORWARD, PRIORITY_FILTER, rules));
}

/// Extends the guard of the edge's network, so that tasks cannot reach each other on it. The network has no IPv6.
pub fn only_with_edges(guard: &mut Table, edges: Elements) {
    guard.sets.insert("edges".into(), set(kind::IPV4, 4, edges));
    let between_tasks = rule().holds(ETHERTYPE_IPV4).neither_end_in_set(Version::V4, "edges").count().drop().rule();
    let chain = base(ChainKind::Filter, HOOK_BRIDGE_PREROUTING, PRIORITY_FILTER, vec![between_tasks]);
    guard.chains.insert("edges".into(), chain);
}

/// Returns the host's table, including the pools of published ports.
pub fn host(sets: &HostSets, ports: &Table, gateway: Gateway, data_path_port: u16) -> Table {
    let mut table = ports.clone();
    table.sets.extend(host_maps(sets));
    let from_inside = |chain| vec![rule().input_begins(names::FORWARD_PREFIX).go_to(chain).rule()];
    let chains: [(&str, Chain); 10] = [
        ("raw", raw(data_path_port)),
        ("frames", frames(sets)),
        ("inside", inside(data_path_port)),
        ("rawout", raw_output(sets, data_path_port)),
        ("mangle", base(ChainKind::Filter, HOOK_PREROUTING, PRIORITY_MARKS, from_inside("marks"))),
        ("marks", marks()),
        ("pre", {
            let inward =
                |version| rule().input_begins(names::MESH_PREFIX).dnat_by_destination(version, &of(version, "in"));
            let mut rules: Vec<_> = Version::BOTH.map(|version| inward(version).rule()).into();
            rules.push(rule().input_begins(names::MESH_PREFIX).accept().rule());
            rules.extend(published());
            base(ChainKind::Nat, HOOK_PREROUTING, PRIORITY_DNAT, rules)
        }),
        ("out", {
            // Do not translate connections to `::1`, because netd accepts them.
            let mut rules = vec![rule().destination_is(Ipv6Addr::LOCALHOST.into()).accept().rule()];
            let at_loopback = rule().destination_in(LOOPBACK_NET).destination_differs(LOOPBACK_STAND_IN.into());
            rules.push(at_loopback.port_in_set("shared").accept().rule());
            rules.extend(published());
            base(ChainKind::Nat, HOOK_OUTPUT, PRIORITY_DNAT, rules)
        }),
        ("post", postrouting(gateway, sets)),
        ("filt", forward(&sets.closed, &sets.narrow_mesh)),
    ];
    table.chains.extend(chains.map(|(name, chain)| (name.to_owned(), chain)));
    table
}

/// Encodes an interface's name as a key of a set.
fn interface(name: &str) -> Vec<u8> {
    let mut padded = name.as_bytes().to_vec();
    padded.resize(16, 0);
    padded
}

/// Encodes a VNI as in a frame: in the upper 24 bits of a 32-bit word.
fn vni_word(vni: u32) -> Vec<u8> {
    (vni << 8).to_be_bytes().to_vec()
}

fn host_maps(sets: &HostSets) -> BTreeMap<String, Set> {
    let vnis = |all: &BTreeSet<u32>| {
        noted(Part::Vni, None, set(kind::INTEGER, 4, all.iter().map(|vni| (vni_word(*vni), Value::None)).collect()))
    };
    let zones = map(kind::ETHER, 6, (kind::INTEGER, 2), sets.zones.clone());
    let marks = map(kind::INTEGER, 2, (kind::MARK, 4), sets.marks.clone());
    let outside = sets.outside.iter().map(|name| (interface(name), Value::None));
    let shared = sets.shared_ports.iter().map(|(protocol, port)| key(&[&[number(*protocol)], &port.to_be_bytes()]));
    let shared = shared.map(|port| (port, Value::None)).collect();
    let mut found = BTreeMap::from([
        ("node_id".to_owned(), noted(Part::Mac, Some(Part::Zone), zones)),
        ("zone_mark".to_owned(), noted(Part::Zone, Some(Part::Mark), marks)),
        ("encrypted".to_owned(), vnis(&sets.encrypted)),
        ("plain".to_owned(), vnis(&sets.plain)),
        ("shared".to_owned(), set(kind::concatenation(&[kind::PROTOCOL, kind::SERVICE]), 8, shared)),
        ("outside".to_owned(), noted(Part::Interface, None, set(kind::INTERFACE, 16, outside.collect()))),
    ]);
    for version in Version::BOTH {
        found.extend(versioned_maps(version, sets).map(|(name, set)| (of(version, name), set)));
    }
    found
}

fn versioned_maps(version: Version, sets: &HostSets) -> [(&'static str, Set); 7] {
    let is_of = |address: &IpAddr| Version::of(*address) == version;
    let addresses = |all: &BTreeSet<IpAddr>| -> Elements {
        all.iter().filter(|a| is_of(a)).map(|a| (octets(*a), Value::None)).collect()
    };
    let inward = sets.inward.iter().filter(|(to, by)| is_of(to) && is_of(by));
    let inward = inward.map(|(to, by)| (octets(*to), Value::Bytes(octets(*by))));
    let targets = sets.targets.iter().filter(|(a, ..)| is_of(a)).map(|(address, protocol, port)| {
        (key(&[&octets(*address), &[number(*protocol)], &port.to_be_bytes()]), Value::None)
    });
    let ready = |all: &BTreeMap<Version, Elements>| all.get(&version).cloned().unwrap_or_default();
    let (kind, bytes) = (kind::address(version), version.octets());
    let target_kind = kind::concatenation(&[kind, kind::PROTOCOL, kind::SERVICE]);
    [
        ("vteps", set(kind, bytes, ready(&sets.vteps))),
        ("nodes", set(kind, bytes, ready(&sets.nodes))),
        ("internal", set(kind, bytes, addresses(&sets.internal))),
        ("enclosed", set(kind, bytes, addresses(&sets.enclosed))),
        ("in", map(kind, bytes, (kind, bytes), inward.collect())),
        ("local", set(target_kind, bytes + 8, targets.collect())),
        ("senders", set(kind::concatenation(&[kind::ETHER, kind]), bytes + 8, ready(&sets.senders))),
    ]
}

/// Returns the chain for incoming packets before connection tracking. Most of them are VXLAN frames, which therefore
/// pass the fewest rules.
fn raw(data_path_port: u16) -> Chain {
    let rules = vec![
        rule().input_begins(names::FORWARD_PREFIX).go_to("inside").rule(),
        frame(data_path_port).go_to("frames").rule(),
        // Published ports on 127.0.0.1 need `route_localnet`, which would otherwise open loopback addresses to other
        // machines.
        rule().input_is_not(names::LOOPBACK).destination_in(LOOPBACK_NET).drop().rule(),
    ];
    base(ChainKind::Filter, HOOK_PREROUTING, PRIORITY_RAW, rules)
}

/// Returns the rules for packets from containers and the ingress network, before connection tracking. They drop packets
/// with a wrong sender, and record through which node a connection arrived.
fn inside(data_path_port: u16) -> Chain {
    let mut rules = vec![
        rule().destination_in(LOOPBACK_NET).drop().rule(),
        // Drop VXLAN frames from containers. The host would masquerade them, and other nodes would accept them as
        // frames from this node.
        frame(data_path_port).count().drop().rule(),
    ];
    for version in Version::BOTH {
        // On the host's interfaces on bridge networks, the bridge has checked the senders.
        let from_gateway = rule().input_is(names::GATEWAY);
        rules.push(from_gateway.sender_not_in_set(version, &of(version, "senders")).count().drop().rule());
    }
    rules.push(rule().input_begins(names::MESH_PREFIX).set_zone_by_source_mac("node_id").rule());
    plain(rules)
}

const LOOPBACK_NET: IpNet = match Ipv4Net::new(Ipv4Addr::new(127, 0, 0, 0), 8) {
    Ok(net) => IpNet::V4(net),
    Err(_) => panic!("8 is a prefix length"),
};

/// Returns the rules for packets from containers and the ingress network, after connection tracking.
fn marks() -> Chain {
    let from_gateway = || rule().input_begins(names::GATEWAY);
    let mut rules = vec![
        // For the reverse path check, mark requests from the ingress network, so that their return path is the same
        // network. Replies keep their mark, because another program may use it to route them to the client.
        rule().input_begins(names::MESH_PREFIX).is_original().set_mark(MARK).rule(),
        from_gateway().is_reply().has_zone().set_mark_by_zone("zone_mark").rule(),
    ];
    rules.extend(uplinks::rules());
    for version in Version::BOTH {
        let internal = from_gateway().source_in_set(version, &of(version, "internal"));
        rules.push(internal.is_original().count().drop().rule());
    }
    plain(rules)
}

/// Repeats the rules. Before version 6.17, Linux may not find an element while it is being replaced, but finds it at
/// the second attempt.
pub(super) fn asked_again(rules: Vec<Rule>) -> Vec<Rule> {
    [rules.clone(), rules].concat()
}

/// Returns the rules for published ports. Ports on one address come before ports on all addresses.
fn published() -> Vec<Rule> {
    let fronts = [PORT_MAPS[1], PORT_MAPS[0]];
    let by =
        |version, (front, map, _): (Front, &str, &str)| rule().go_by_port(version, front, &of(version, map)).rule();
    let mut rules = vec![rule().destination_is_foreign().accept().rule()];
    let ways: Vec<Rule> =
        fronts.into_iter().flat_map(|front| Version::BOTH.map(|version| by(version, front))).collect();
    rules.extend(asked_again(ways));
    rules
}

/// Returns the chain that masquerades packets if the replies would not return through this host otherwise. For example,
/// if a client's address is in the subnet of one of the container's own networks, the container would send the reply to
/// that network. All other clients keep their addresses.
fn postrouting(gateway: Gateway, sets: &HostSets) -> Chain {
    let mut rules = Vec::new();
    let inside: Vec<IpNet> = gateway.subnets().chain(sets.bridges.iter().copied()).collect();
    for device in [names::MESH_PREFIX, names::GATEWAY] {
        for source in std::iter::once(&LOOPBACK_NET).chain(&inside) {
            let matched = rule().output_begins(device).is_dnat().source_in(*source);
            rules.push(matched.masquerade().rule());
        }
    }
    for version in Version::BOTH {
        let a_node = rule().output_begins(names::MESH_PREFIX).is_dnat().source_in_set(version, &of(version, "nodes"));
        rules.push(a_node.source_is_foreign().masquerade().rule());
    }
    for address in &sets.shared_addresses {
        rules.push(rule().output_begins(names::MESH_PREFIX).is_dnat().source_in((*address).into()).masquerade().rule());
    }
    for subnet in sets.shadowed.difference(&sets.bridges) {
        rules.push(rule().output_begins(names::GATEWAY).is_dnat().source_in(*subnet).masquerade().rule());
    }
    for source in inside {
        let outward = rule().output_begins_not(names::FORWARD_PREFIX);
        rules.push(outward.source_in(source).masquerade().rule());
    }
    base(ChainKind::Nat, HOOK_POSTROUTING, PRIORITY_SNAT, rules)
}

/// Returns the filter for forwarded packets. Other nodes and machines can only reach published ports. rswarm enables
/// forwarding, but does not turn the host into a router for other machines.
fn forward(closed: &BTreeSet<Version>, narrow: &[(&str, u32)]) -> Chain {
    let from_mesh = || rule().input_begins(names::MESH_PREFIX);
    let to_mesh = || rule().output_begins(names::MESH_PREFIX);
    let to_gateway = || rule().output_begins(names::GATEWAY);
    let mut rules = vec![to_mesh().is_tcp_syn().clamp_segment_size().rule()];
    // IPv6 keeps the MTU of these devices at 1280 or more, even if their paths carry less.
    for (device, mtu) in narrow {
        const HEADERS_MAX: u32 = 60;
        let size = u16::try_from(mtu.saturating_sub(HEADERS_MAX)).unwrap_or(u16::MAX);
        rules.extend(
            [rule().input_is(device), rule().output_is(device)]
                .map(|own| own.is_tcp_syn().limit_segment_size(size).rule()),
        );
    }
    rules.push(rule().is_established().accept().rule());
    for version in Version::BOTH {
        let enclosed = rule().input_begins(names::GATEWAY).source_in_set(version, &of(version, "enclosed"));
        rules.push(enclosed.count().drop().rule());
        let inward = from_mesh().output_is(names::GATEWAY).destination_in_set(version, &of(version, "local"));
        rules.push(inward.accept().rule());
    }
    rules.extend([
        from_mesh().count().drop().rule(),
        to_mesh().is_dnat().accept().rule(),
        to_mesh().count().drop().rule(),
        to_gateway().is_dnat().accept().rule(),
        to_gateway().count().drop().rule(),
    ]);
    let between = |version: &Version| rule().is_version(*version).input_in_set("outside").output_in_set("outside");
    rules.extend(closed.iter().map(|version| between(version).count().drop().rule()));
    base(ChainKind::Filter, HOOK_FORWARD, PRIORITY_FILTER, rules)
}

/// Returns the rules that let our packets pass another program's chain. Accepting packets in our own chain does not
/// have this effect. In the directions of `listed`, the administrator's rules decide alone.
pub fn accepts(place: ChainPosition, listed: Sides) -> Vec<Rule> {
    if place == ChainPosition::Input {
        let with = |protocol| rule().input_is(names::SITE_LINK).protocol_is(protocol);
        let gossip = [TCP, UDP].map(|protocol| with(protocol).port_is(rswarm_types::limits::GOSSIP_PORT));
        return gossip.into_iter().chain([with(ICMP)]).map(|matched| matched.count().accept().rule()).collect();
    }
    let from_us = (!listed.input).then(|| rule().input_begins(names::FORWARD_PREFIX));
    let to_us =
        (place == ChainPosition::Forward && !listed.output).then(|| rule().output_begins(names::FORWARD_PREFIX));
    from_us.into_iter().chain(to_us).map(|matched| matched.count().accept().rule()).collect()
}

/// Returns the rule that sends the packets for containers through Docker's chain for administrators.
pub fn user_chain_call() -> Rule {
    rule().output_begins(names::FORWARD_PREFIX).count().jump_to(names::USER_CHAIN).rule()
}
