//! Distributes new connections over backends with nftables rules.
//!
//! The backends of a virtual address or published port have positions, starting with 0. A chain selects a position for
//! each new connection, and a map contains the backend at this position. Virtual addresses with the same *number* of
//! backends share a chain, and so do published ports. If a backend is replaced, only elements of the map change. Chains
//! and maps exist once for each IP version.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

use super::rules::{
    HOOK_OUTPUT, PRIORITY_DNAT, TCP, VERDICT, asked_again, base, key, kind, map, number, of, plain, protocol, rule,
};
use crate::model::ruleset::{Chain, ChainKind, RulesetChange, Set, Table, Value};
use crate::model::{Version, from_octets, octets};
use crate::nfnl::expression::{Draw, Expressions, Front};
use rswarm_netd::{LOOPBACK_STAND_IN, PublishedPort};

/// Address and port of a server behind a virtual address or a published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backend {
    pub address: IpAddr,
    pub port: u16,
}

/// Backends in the order of their positions, and how a position is selected for a new connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pool<T> {
    pub draw: Draw,
    pub slots: Vec<T>,
}

/// A published port in one IP version.
pub type Frontend = (PublishedPort, Version);

/// Returns the port for each IP version in which clients can connect to it.
pub fn versions(port: PublishedPort) -> impl Iterator<Item = Frontend> {
    let is_wildcard = port.address.is_some_and(|address| address.is_unspecified());
    let is_it = move |version: &Version| port.address.is_none_or(|a| Version::of(translated(a)) == *version);
    let in_table = PublishedPort { address: port.address.filter(|_| !is_wildcard), ..port };
    // netd passes connections to `::1` on over IPv4.
    let loopback = PublishedPort { address: Some(Ipv6Addr::LOCALHOST.into()), ..port };
    let loopback = (is_wildcard && port.is_at_loopback_v6()).then_some((loopback, Version::V4));
    Version::BOTH.into_iter().filter(is_it).map(move |version| (in_table, version)).chain(loopback)
}

/// Names of the maps of published ports and of their backends: for ports on all addresses, and for ports on one
/// address.
pub const PORT_MAPS: [(Front, &str, &str); 2] = [(Front::Port, "pub", "be"), (Front::AddressAndPort, "at", "atbe")];

/// Chain and elements of one pool in its table.
#[derive(Clone, Debug)]
pub struct Share {
    /// Name of the chain, which all pools of this size share.
    class: String,
    chain: Chain,
    /// Elements by the name of their map and their key.
    elements: BTreeMap<(String, Vec<u8>), Value>,
}

/// Maximum number of unused chains to keep. While a task is replaced, its service has fewer backends and uses another
/// chain for a moment. Adding the previous chain again would be slow, because the kernel then checks all backends in
/// each container.
const SPARE_MAX: usize = 8;

/// A table to which pools can be added.
#[derive(Clone, Debug)]
pub struct Pools {
    pub table: Table,
    /// Number of pools that use each chain.
    sizes: BTreeMap<String, usize>,
    /// Unused chains, starting with the oldest.
    spare: VecDeque<String>,
}

impl Pools {
    /// Returns the table for a sandbox's virtual addresses.
    pub fn of_virtual_addresses() -> Self {
        let mut table = Table::default();
        let mut rules = Vec::new();
        for version in Version::BOTH {
            let (backends, vips) = (of(version, "be"), of(version, "vips"));
            let (kind, bytes) = (kind::address(version), version.octets());
            let slot_kind = kind::concatenation(&[kind, kind::MARK]);
            rules.push(rule().go_by_destination(version, &vips).rule());
            table.sets.insert(backends, map(slot_kind, bytes + 4, (kind, bytes), Default::default()));
            table.sets.insert(vips, map(kind, bytes, VERDICT, Default::default()));
        }
        table.chains.insert("out".into(), base(ChainKind::Nat, HOOK_OUTPUT, PRIORITY_DNAT, asked_again(rules)));
        Self { table, sizes: BTreeMap::new(), spare: VecDeque::new() }
    }

    /// Returns the maps for published ports, which are part of the host's table.
    pub fn of_published_ports() -> Self {
        let mut table = Table::default();
        for version in Version::BOTH {
            for (front, ports, backends) in PORT_MAPS {
                let sets = port_maps(version, front);
                table.sets.extend([(of(version, ports), sets.0), (of(version, backends), sets.1)]);
            }
        }
        Self { table, sizes: BTreeMap::new(), spare: VecDeque::new() }
    }

    /// Replaces one pool with another. Either of them can be missing.
    pub fn replace(&mut self, old: Option<Share>, new: Option<Share>) {
        if let Some(new) = &new {
            *self.sizes.entry(new.class.clone()).or_default() += 1;
            self.spare.retain(|class| *class != new.class);
            self.table.chains.entry(new.class.clone()).or_insert_with(|| new.chain.clone());
            for ((set, key), value) in &new.elements {
                let elements = self.table.sets.get_mut(set).map(|set| &mut set.elements);
                if let Some(elements) = elements.filter(|elements| elements.get(key) != Some(value)) {
                    elements.insert(key.clone(), value.clone());
                }
            }
        }
        let Some(old) = old else { return };
        for (place, _) in old.elements {
            if new.as_ref().is_none_or(|new| !new.elements.contains_key(&place)) {
                let (set, key) = place;
                self.table.sets.get_mut(&set).and_then(|set| set.elements.remove(&key));
            }
        }
        let left = self.sizes.get_mut(&old.class);
        if let Some(left) = left {
            *left -= 1;
            if *left == 0 {
                self.sizes.remove(&old.class);
                self.spare.push_back(old.class);
            }
            if self.spare.len() > SPARE_MAX
                && let Some(class) = self.spare.pop_front()
            {
                self.table.chains.remove(&class);
            }
        }
    }
}

/// Returns whether the change only adds virtual addresses without a backend.
pub fn refuses(change: &RulesetChange) -> bool {
    let chains = Version::BOTH.map(|version| class(Draw::Random, 0, version, ""));
    match change {
        RulesetChange::AddChain { name, .. } => chains.contains(name),
        RulesetChange::AddElements { elements, .. } => {
            elements.values().all(|value| matches!(value, Value::GoTo(chain) if chains.contains(chain)))
        }
        _ => false,
    }
}

/// Returns the name of the chain for all pools of a size.
fn class(draw: Draw, size: usize, version: Version, of_maps: &str) -> String {
    of(version, &format!("{}{of_maps}{size}v", letter(draw)))
}

fn slot(index: usize) -> [u8; 4] {
    u32::try_from(index).unwrap_or(u32::MAX).to_ne_bytes()
}

fn letter(draw: Draw) -> &'static str {
    match draw {
        Draw::Random => "n",
        Draw::ByClient => "h",
    }
}

impl<T> Pool<T> {
    fn size(&self) -> u32 {
        u32::try_from(self.slots.len()).unwrap_or(u32::MAX)
    }

    fn class(&self, version: Version, of_maps: &str) -> String {
        class(self.draw, self.slots.len(), version, of_maps)
    }
}

/// Returns the chain and elements for a virtual address. Without a backend, connections are rejected at once.
pub fn virtual_address(address: IpAddr, pool: &Pool<IpAddr>) -> Share {
    let version = Version::of(address);
    let (backends, class) = (of(version, "be"), pool.class(version, ""));
    let chain = match pool.size() {
        0 => plain(vec![rule().reject().rule()]),
        size => drawn(size, |slots| rule().dnat_by_slot(version, pool.draw, slots, &backends)),
    };
    let mut elements = BTreeMap::new();
    for (index, backend) in pool.slots.iter().enumerate() {
        let at = key(&[&octets(address), &slot(index)]);
        elements.insert((backends.clone(), at), Value::Bytes(octets(*backend)));
    }
    elements.insert((of(version, "vips"), octets(address)), Value::GoTo(class.clone()));
    Share { class, chain, elements }
}

/// Returns the chain and elements for a published port. Without a backend, connections are rejected at once.
pub fn published_port((frontend, version): Frontend, pool: &Pool<Backend>) -> Share {
    let (front, ports, backends) = PORT_MAPS[usize::from(frontend.address.is_some())];
    let (class, backends) = (pool.class(version, ports), of(version, backends));
    let chain = match pool.size() {
        // Reject TCP connections with a reset, because firewalls may not pass ICMP messages to the client.
        0 => refusal(),
        size => drawn(size, |slots| rule().dnat_by_port_slot(version, front, pool.draw, slots, &backends)),
    };
    let port = port_key(frontend);
    let mut elements = BTreeMap::new();
    for (index, backend) in pool.slots.iter().enumerate() {
        let to = key(&[&octets(backend.address), &backend.port.to_be_bytes()]);
        let at = key(&[&port, &slot(index)]);
        elements.insert((backends.clone(), at), Value::Bytes(to));
    }
    elements.insert((of(version, ports), port), Value::GoTo(class.clone()));
    Share { class, chain, elements }
}

/// Encodes a published port as a key of the maps for its kind of [`Front`].
pub(super) fn port_key(port: PublishedPort) -> Vec<u8> {
    let address = port.address.map(|a| octets(translated(a))).unwrap_or_default();
    key(&[&address, &[number(port.protocol)], &port.port.to_be_bytes()])
}

fn refusal() -> Chain {
    plain(vec![rule().protocol_is(TCP).reset().rule(), rule().reject().rule()])
}

/// Returns chains for virtual addresses without a backend, by name, that reject TCP connections with a reset.
pub fn refusals() -> impl Iterator<Item = (String, Chain)> {
    let names = |draw| Version::BOTH.map(|version| class(draw, 0, version, ""));
    [Draw::Random, Draw::ByClient].into_iter().flat_map(names).map(|name| (name, refusal()))
}

/// Returns a chain that selects a position, and sends the connection to the backend there.
///
/// If backends are removed between the selection and the lookup, the selected position may be empty. The second rule
/// then uses the first position, which has a backend as long as there are any.
fn drawn(size: u32, to_one_of: impl Fn(u32) -> Expressions) -> Chain {
    plain(vec![to_one_of(size).rule(), to_one_of(1).rule()])
}

/// Returns the empty maps of ports and of their backends.
pub(super) fn port_maps(version: Version, front: Front) -> (Set, Set) {
    let mut kinds = vec![kind::address(version), kind::PROTOCOL, kind::SERVICE, kind::CLASS];
    let mut bytes = version.octets() + 12;
    if front == Front::Port {
        kinds.remove(0);
        bytes = 12;
    }
    let backend_type = kind::concatenation(&[kind::address(version), kind::SERVICE]);
    let value = (backend_type, version.octets() + 4);
    let backends = map(kind::concatenation(&kinds), bytes, value, Default::default());
    kinds.pop();
    let ports = map(kind::concatenation(&kinds), bytes - 4, VERDICT, Default::default());
    (ports, backends)
}

/// Returns the addresses to which a table of virtual addresses or of published ports sends new connections.
pub fn backends_in(table: &Table) -> BTreeSet<IpAddr> {
    let versions = Version::BOTH.into_iter();
    let maps = versions.flat_map(|version| PORT_MAPS.map(|(_, _, name)| (version, of(version, name))));
    let sets = maps.filter_map(|(version, name)| Some((version, table.sets.get(&name)?)));
    let values = sets.flat_map(|(version, set)| set.elements.values().map(move |value| (version, value)));
    values.filter_map(|(version, value)| address_in(version, value)).collect()
}

/// Returns the address at the start of a value.
fn address_in(version: Version, value: &Value) -> Option<IpAddr> {
    match value {
        Value::Bytes(bytes) => from_octets(bytes.get(..version.octets() as usize)?),
        _ => None,
    }
}

/// Returns the backends of virtual addresses in a sandbox's table, in the order of their positions.
pub fn balanced_in(table: &Table) -> BTreeMap<IpAddr, Vec<IpAddr>> {
    let mut found: BTreeMap<_, BTreeMap<u32, IpAddr>> = BTreeMap::new();
    for version in Version::BOTH {
        for (key, value) in table.sets.get(&of(version, "be")).into_iter().flat_map(|set| &set.elements) {
            let split = key.split_at_checked(version.octets() as usize);
            let Some((address, slot)) = split.and_then(|(a, slot)| Some((from_octets(a)?, slot.try_into().ok()?)))
            else {
                continue;
            };
            let backend = address_in(version, value);
            found.entry(address).or_default().extend(backend.map(|b| (u32::from_ne_bytes(slot), b)));
        }
    }
    found.into_iter().map(|(address, slots)| (address, slots.into_values().collect())).collect()
}

/// Returns the backends of published ports in the host's table, in the order of their positions.
pub fn published_in(table: &Table) -> BTreeMap<Frontend, Vec<Backend>> {
    let mut found: BTreeMap<_, BTreeMap<u32, Backend>> = BTreeMap::new();
    for version in Version::BOTH {
        for (front, _, name) in PORT_MAPS {
            let elements = table.sets.get(&of(version, name)).into_iter().flat_map(|set| &set.elements);
            for (key, value) in elements {
                let slot = |rest: &[u8]| rest.try_into().ok().map(u32::from_ne_bytes);
                let read = frontend_in(version, front, key).and_then(|(port, rest)| Some((port, slot(rest)?)));
                if let Some(((frontend, slot), backend)) = read.zip(backend_in(version, value)) {
                    found.entry((frontend, version)).or_default().insert(slot, backend);
                }
            }
        }
    }
    found.into_iter().map(|(port, slots)| (port, slots.into_values().collect())).collect()
}

/// Returns the published ports in the host's table, including those without a backend.
pub fn ports_in(table: &Table) -> BTreeSet<Frontend> {
    let mut found = BTreeSet::new();
    for version in Version::BOTH {
        for (front, name, _) in PORT_MAPS {
            let keys = table.sets.get(&of(version, name)).into_iter().flat_map(|set| set.elements.keys());
            found.extend(keys.filter_map(|key| Some((frontend_in(version, front, key)?.0, version))));
        }
    }
    found
}

/// Returns the address that the kernel translates for a published address. For `::1`, this is the address to which netd
/// forwards the connections.
pub fn translated(address: IpAddr) -> IpAddr {
    if address == Ipv6Addr::LOCALHOST { LOOPBACK_STAND_IN.into() } else { address }
}

/// Reverses [`translated`].
fn published_at(address: IpAddr) -> IpAddr {
    if address == LOOPBACK_STAND_IN { Ipv6Addr::LOCALHOST.into() } else { address }
}

/// Splits a key into the frontend at its start and the rest.
fn frontend_in(version: Version, front: Front, key: &[u8]) -> Option<(PublishedPort, &[u8])> {
    let (address, rest) = match front {
        Front::Port => (None, key),
        Front::AddressAndPort => {
            let (address, rest) = key.split_at_checked(version.octets() as usize)?;
            (Some(from_octets(address).map(published_at)?), rest)
        }
    };
    let (port, rest) = rest.split_first_chunk::<8>()?;
    let number = u16::from_be_bytes([port[4], port[5]]);
    Some((PublishedPort { protocol: protocol(port[0])?, port: number, address }, rest))
}

fn backend_in(version: Version, value: &Value) -> Option<Backend> {
    let Value::Bytes(bytes) = value else { return None };
    let port = bytes.get(version.octets() as usize..)?.first_chunk()?;
    Some(Backend { address: address_in(version, value)?, port: u16::from_be_bytes(*port) })
}
