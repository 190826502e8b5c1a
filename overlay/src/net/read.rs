//! Reads the state of a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use rswarm_types::TunnelKey;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::MacvlanMode;

use super::kernel::{Kernel, KernelError};
use super::readings::Links;
use super::{namespaces, readings, routing, thresholds};
use crate::model::ruleset::{Table, TableName};
use crate::model::{BEHIND_TAP, ForeignChain, Link, LinkKind, Mac, Namespace, NamespaceKey, names, setup};
use crate::nfnl::foreign::ForeignChains;
use crate::nfnl::{dump, transaction};

/// Maximum number of attempts to read a ruleset while other programs change it.
const READ_ATTEMPTS: usize = 5;

/// State of a namespace, with more facts if it is the host's.
#[derive(Debug, Default)]
pub struct Reading {
    pub namespace: Namespace,
    /// Chains of other programs, or `None` if the ruleset has not changed.
    pub foreign: Option<ForeignChains>,
    /// Destinations of routes through interfaces that are not ours.
    pub foreign_routes: Vec<IpNet>,
    /// Only for the host: other programs' interfaces that can be the parent of macvlan networks, with their MTUs.
    pub parents: BTreeMap<String, u32>,
    /// Only for the host: the interface of each address, with its MTU.
    pub interfaces: BTreeMap<IpAddr, (String, u32)>,
    /// Only for the host: interfaces with other machines behind them.
    pub outside: BTreeSet<String>,
    /// Whether another program runs containers or virtual machines on this host.
    pub has_guests: bool,
    /// Only for the host: MAC addresses of containers' interfaces on the gateway. This includes namespaces that were
    /// removed but still exist in the kernel.
    pub on_gateway: BTreeSet<Mac>,
    /// Only for the host: names of all interfaces, by index.
    names: BTreeMap<u32, String>,
    /// See [`crate::desired::HostFacts::first_rule`].
    pub first_rule: u32,
    /// See [`crate::desired::HostFacts::uplinks`].
    pub uplinks: BTreeMap<IpAddr, u32>,
    /// Only for the tunnels: peers with a session, and when the session started, since 1970.
    pub met: BTreeMap<TunnelKey, Duration>,
}

impl Kernel {
    /// Reads a namespace. `known` is the expected state. It determines which settings are read, and its ruleset is
    /// reused if the kernel's has not changed.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn read(&mut self, key: NamespaceKey, known: Option<&Namespace>) -> Result<Reading, KernelError> {
        let mut reading = Reading::default();
        self.read_links(key, &mut reading)?;
        if reading.namespace.links.contains_key(names::WIREGUARD) {
            self.read_wireguard(key, known, &mut reading)?;
        }
        let settings = known.map(|k| k.sysctls.clone()).unwrap_or_default();
        if !settings.is_empty() {
            // A setting that the kernel does not have counts as correct.
            let read = |(name, value): (String, String)| {
                let is = thresholds::get(&name, &value);
                (name, is.unwrap_or(value))
            };
            reading.namespace.sysctls = self.enter(key, move || Ok(settings.into_iter().map(read).collect()))?;
        }
        if known.is_none() && matches!(key, NamespaceKey::Sandbox(_)) {
            let found = self.enter(key, || Ok(namespaces::read_sysctl(setup::SETTING)))?;
            let found = found.filter(|value| value != "0");
            reading.namespace.sysctls.extend(found.map(|value| (setup::SETTING.to_owned(), value)));
        }
        match known {
            Some(known) if self.has_same_hooks(key, known)? && self.is_ruleset_ours(key)? => {
                reading.namespace.tables.clone_from(&known.tables);
                reading.namespace.opened.clone_from(&known.opened);
            }
            _ => self.read_ruleset(key, &mut reading)?,
        }
        Ok(reading)
    }

    /// Returns the host's interfaces with other machines behind them.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn outside(&mut self) -> Result<BTreeSet<String>, KernelError> {
        let socket = self.route_socket(NamespaceKey::Host)?;
        let (links, addresses) = (readings::links(socket)?, readings::addresses(socket)?);
        Ok(routing::outside(&links, &addresses))
    }

    /// Returns whether the interfaces to which chains are attached are the same as in the last call.
    ///
    /// Older kernels, such as 6.1, remove a chain with its interface, and do not count this as a change of the ruleset.
    fn has_same_hooks(&mut self, key: NamespaceKey, known: &Namespace) -> Result<bool, KernelError> {
        let open = self.opened(key)?;
        let chains = known.tables.values().flat_map(|table| table.chains.values());
        let devices = chains.filter_map(|chain| chain.hook.as_ref()?.device.clone());
        let now = devices.map(|device| (open.indexes.get(&device).copied(), device)).collect();
        let last = std::mem::replace(&mut open.hooks, now);
        Ok(last == open.hooks)
    }

    fn read_links(&mut self, key: NamespaceKey, reading: &mut Reading) -> Result<(), KernelError> {
        let mut links = readings::links(self.route_socket(key)?)?;
        self.name_bases(&mut links)?;
        let namespace = &mut reading.namespace;
        for (name, (_, link)) in &links.known {
            if is_ours(key, name, link, &links) {
                namespace.links.insert(name.clone(), normal(name, link));
            }
        }
        if key == NamespaceKey::Host {
            let others = links.parents.iter().filter(|(name, _)| !namespace.links.contains_key(*name));
            reading.parents = others.map(|(name, mtu)| (name.clone(), *mtu)).collect();
        }
        let socket = self.route_socket(key)?;
        let device = |index: u32| links.name(index).map(str::to_owned);
        let is_known = |name: &String| namespace.links.contains_key(name);
        let addresses = readings::addresses(socket)?;
        if key == NamespaceKey::Host {
            reading.outside = routing::outside(&links, &addresses);
            reading.has_guests = routing::has_guests(&links, &reading.outside);
            reading.names.clone_from(&links.names);
            let interface = |index: &u32| Some((links.name(*index)?.to_owned(), *links.mtus.get(index)?));
            let all = addresses.iter().filter_map(|(index, net)| Some((net.addr(), interface(index)?)));
            reading.interfaces = all.collect();
        }
        for (index, address) in addresses {
            let name = device(index).filter(is_known).filter(|n| n != names::LOOPBACK);
            namespace.addresses.extend(name.map(|name| (name, address)));
        }
        let routes = readings::routes(socket, &links)?;
        namespace.routes = routes.ours.into_iter().collect();
        reading.foreign_routes = routes.by_others;
        let rules = readings::rules(socket)?;
        (namespace.rules, reading.first_rule) = (rules.ours.into_iter().collect(), rules.first_of_others);
        let table_of = |address: &IpAddr| rules.by_source.iter().find(|(from, _)| from.contains(address));
        let uplinks = reading.interfaces.keys().filter_map(|address| Some((*address, table_of(address)?.1)));
        reading.uplinks = uplinks.collect();
        for (index, address, mac) in readings::neighbours(socket)? {
            if let Some(name) = device(index).filter(is_known) {
                namespace.neighbours.insert((name, address), mac);
            }
        }
        let forwarding = readings::forwarding(socket)?;
        if key == NamespaceKey::Host {
            let on_gateway =
                forwarding.taken.iter().filter(|(index, _)| links.name(*index) == Some(names::GATEWAY_INNER));
            reading.on_gateway = on_gateway.map(|(_, mac)| *mac).collect();
        }
        for (index, mac, to, is_port) in forwarding.static_entries {
            let Some(name) = device(index).filter(is_known) else { continue };
            let is_ours = match namespace.links.get(&name) {
                Some(Link { kind: LinkKind::Vxlan { .. } | LinkKind::SealedVxlan { .. }, master, .. }) => {
                    to != BEHIND_TAP && (is_port || master.is_none())
                }
                Some(Link { kind: LinkKind::Tap, .. }) => to == BEHIND_TAP,
                _ => false,
            };
            if is_ours {
                namespace.forwarding.insert((name, mac), to);
            }
        }
        self.opened(key)?.indexes = links.known.iter().map(|(name, (index, _))| (name.clone(), *index)).collect();
        Ok(())
    }

    fn read_wireguard(
        &mut self,
        key: NamespaceKey,
        known: Option<&Namespace>,
        reading: &mut Reading,
    ) -> Result<(), KernelError> {
        let found = self.wireguard_socket(key)?.read()?;
        (reading.namespace.wireguard, reading.met) = (found.device, found.met);
        for (key, peer) in &mut reading.namespace.wireguard.peers {
            // Ignore the current endpoint, because WireGuard changes it when the peer sends from another address.
            if let Some(known) = known.and_then(|known| known.wireguard.peers.get(key)) {
                (peer.endpoint, peer.attempt) = (known.endpoint, known.attempt);
            }
        }
        Ok(())
    }

    /// Adds the names of the parent interfaces, which are in the host's namespace.
    fn name_bases(&mut self, links: &mut Links) -> Result<(), KernelError> {
        for (link, base) in std::mem::take(&mut links.bases) {
            let found = readings::name(self.route_socket(NamespaceKey::Host)?, base)?;
            let Some((_, Link { kind, .. })) = links.known.get_mut(&link) else { continue };
            if let LinkKind::Macvlan { on, .. } | LinkKind::Vlan { on, .. } = kind {
                *on = found.unwrap_or_default();
            }
        }
        Ok(())
    }

    fn read_ruleset(&mut self, key: NamespaceKey, reading: &mut Reading) -> Result<(), KernelError> {
        let ours = names::tables(key);
        for _ in 0..READ_ATTEMPTS {
            let open = self.opened(key)?;
            let before = transaction::generation(&mut open.netfilter)?;
            let tables = dump::tables(&mut open.netfilter, &ours)?;
            let mut foreign = match key {
                NamespaceKey::Host => self.foreign_chains(key)?,
                _ => ForeignChains::default(),
            };
            foreign.forwarded.name(&reading.names);
            let open = self.opened(key)?;
            if transaction::generation(&mut open.netfilter)? == before {
                open.generation = Some(before);
                reading.namespace.opened = opened(&foreign);
                reading.foreign = (key == NamespaceKey::Host).then_some(foreign);
                let shared = |(name, table): (TableName, Table)| (name, Arc::new(table));
                reading.namespace.tables = tables.into_iter().map(shared).collect();
                return Ok(());
            }
        }
        Err(KernelError::RulesetRace)
    }
}

fn is_ours(key: NamespaceKey, name: &str, link: &Link, links: &Links) -> bool {
    match key {
        NamespaceKey::Host => {
            let is_vlan = matches!(link.kind, LinkKind::Vlan { .. });
            name.starts_with(names::HOST_PREFIX) || is_vlan && links.ours.contains(name)
        }
        NamespaceKey::Tunnels | NamespaceKey::Network(_) => true,
        // A container may create its own interfaces.
        NamespaceKey::Sandbox(_) => match link.kind {
            LinkKind::Loopback => true,
            LinkKind::Veth | LinkKind::Macvlan { .. } => names::is_usual_inner(name) || links.ours.contains(name),
            _ => false,
        },
    }
}

/// Removes values that the kernel has chosen by itself.
fn normal(name: &str, link: &Link) -> Link {
    let mut link = link.clone();
    match link.kind {
        LinkKind::Loopback => (link.mac, link.mtu) = (None, 65_536),
        _ if name.starts_with(names::MESH_PREFIX) => {}
        LinkKind::Vxlan { .. } if name == names::VXLAN => link.mac = None,
        LinkKind::SealedVxlan { .. } | LinkKind::Tap | LinkKind::Vlan { .. } => link.mac = None,
        // The interface has the MAC address of its parent.
        LinkKind::Macvlan { mode: MacvlanMode::Passthru, .. } => link.mac = None,
        LinkKind::Veth if name.starts_with(names::HOST_PREFIX) && !name.starts_with(names::GATEWAY) => link.mac = None,
        _ => {}
    }
    link
}

/// Returns the chains that contain each of our rules exactly once.
fn opened(foreign: &ForeignChains) -> BTreeSet<ForeignChain> {
    let is_open = |(chain, rules): &(&ForeignChain, &Vec<(u64, u64)>)| {
        let opening = foreign.openings.get(*chain).copied().unwrap_or_default();
        let mut wanted: Vec<_> = opening.rules(chain.place).concat().iter().map(|r| r.fingerprint()).collect();
        let mut is: Vec<_> = rules.iter().map(|(_, fingerprint)| *fingerprint).collect();
        wanted.order();
        is.order();
        // A chain that needs none of our rules counts as open while it has any, so that they are removed.
        is == wanted && !opening.is_overriding || !foreign.dropping.contains(*chain)
    };
    foreign.opened.iter().filter(is_open).map(|(chain, _)| chain.clone()).collect()
}
