//! A step that changes the kernel's state, and its effect.
//!
//! [`World::apply`] simulates the kernel in memory. Plans and tests use it to predict the effect of a step, and the
//! shell uses it to record the steps that were executed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use rswarm_types::{TaskId, TunnelKey};

use super::ruleset::{RulesetChange, Table, TableName, Value};
use super::sharing::{retain, retain_members};
use super::{
    ForeignChain, Link, LinkEnd, LinkKind, Mac, Namespace, NamespaceKey, Route, RoutingRule, WireGuard, WireGuardPeer,
    World, names,
};
use crate::desired::pools::Frontend;
use rswarm_netd::KeyFile;

/// A change in one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    pub namespace: NamespaceKey,
    pub change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    AddNamespace,
    /// Also removes the content of the namespace, and the outer ends of its interfaces.
    RemoveNamespace,
    SetSysctl {
        name: String,
        value: String,
    },
    /// Adds an interface that is not part of a pair. It is still down, and not yet a port of a bridge.
    AddLink {
        name: String,
        link: Link,
    },
    /// Adds an interface pair. Both ends are still down.
    AddVeth {
        name: String,
        link: Link,
        inner: NamespaceKey,
        inner_name: String,
        inner_link: Link,
    },
    /// Sets the MAC address, MTU, bridge and flags, and whether the interface is up.
    ///
    /// Without a MAC address, the interface keeps its own one, and its neighbours.
    SetLink {
        name: String,
        link: Link,
    },
    DeleteLink {
        name: String,
    },
    AddAddress {
        device: String,
        address: IpNet,
    },
    DeleteAddress {
        device: String,
        address: IpNet,
    },
    /// Adds a route, and replaces our other routes to the same destination.
    AddRoute(Route),
    DeleteRoute(Route),
    AddRule(RoutingRule),
    DeleteRule(RoutingRule),
    SetNeighbour {
        device: String,
        address: IpAddr,
        mac: Mac,
    },
    DeleteNeighbour {
        device: String,
        address: IpAddr,
    },
    SetForwarding {
        device: String,
        mac: Mac,
        to: IpAddr,
    },
    DeleteForwarding {
        device: String,
        mac: Mac,
        to: IpAddr,
    },
    /// Sets the key and port of the WireGuard device. Packets that peers have encrypted for the previous key can still
    /// be decrypted.
    SetTunnelKey {
        file: KeyFile,
        port: u16,
    },
    /// Adds these addresses to the peer, and removes them from all other peers.
    SetTunnelPeer {
        key: TunnelKey,
        peer: WireGuardPeer,
    },
    DeleteTunnelPeer {
        key: TunnelKey,
    },
    /// Changes tables in one transaction, and contains the resulting state of each changed table.
    Ruleset {
        /// Namespaces with the same changes share them.
        changes: Arc<Vec<RulesetChange>>,
        tables: Vec<(TableName, Option<Arc<Table>>)>,
    },
    /// Lets our packets pass another program's chain.
    OpenChain(ForeignChain),
    CloseChain(ForeignChain),
    /// Ends connections that these addresses answer.
    FlushBackends(BTreeSet<IpAddr>),
    /// Ends flows to these published ports, except for those that the listed backends answer.
    FlushPorts(Vec<(Frontend, BTreeSet<SocketAddr>)>),
}

/// A step that the kernel would reject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{namespace}: {reason}")]
pub struct Impossible {
    pub namespace: NamespaceKey,
    pub reason: String,
}

impl World {
    /// Executes the step in memory, as the kernel would.
    ///
    /// # Errors
    ///
    /// If the kernel would reject the step, for example because an object does not exist, or exists already.
    pub fn apply(&mut self, op: &Op) -> Result<(), Impossible> {
        let impossible = |reason: String| Impossible { namespace: op.namespace, reason };
        match &op.change {
            Change::AddNamespace => {
                if self.namespaces.insert(op.namespace, Namespace::new_born().into()).is_some() {
                    return Err(impossible("the namespace already exists".into()));
                }
            }
            Change::RemoveNamespace => {
                if self.namespaces.remove(&op.namespace).is_none() {
                    return Err(impossible("the namespace does not exist".into()));
                }
                match op.namespace {
                    NamespaceKey::Sandbox(task) => {
                        let end = names::network_veth(task);
                        let others = self.namespaces.range_mut(..NamespaceKey::Sandbox(TaskId(0)));
                        let others = others.filter(|(_, namespace)| namespace.links.contains_key(&end));
                        others.for_each(|(_, namespace)| namespace.forget_link(&end));
                    }
                    // VXLAN devices are removed with the namespace of their socket.
                    NamespaceKey::Tunnels => self.forget(|kind| matches!(kind, LinkKind::SealedVxlan { .. })),
                    NamespaceKey::Host | NamespaceKey::Network(_) => {}
                }
                let is_inside = |end: &LinkEnd| end.0 == op.namespace;
                let pairs = self.pairs.iter().filter(|(o, i)| is_inside(o) || is_inside(i));
                for outer in pairs.map(|(o, _)| o.clone()).collect::<Vec<_>>() {
                    self.forget_pair(&outer);
                }
            }
            Change::AddVeth { name, link, inner, inner_name, inner_link } => {
                let outer = self.namespaces.get(&op.namespace);
                let inside = self.namespaces.get(inner);
                let (Some(outer), Some(inside)) = (outer, inside) else {
                    return Err(impossible(format!("the namespaces of {name} and {inner_name} must exist")));
                };
                if outer.links.contains_key(name) || inside.links.contains_key(inner_name) {
                    return Err(impossible(format!("{name} or {inner_name} exists")));
                }
                let pair = ((op.namespace, name.clone()), (*inner, inner_name.clone()));
                self.pairs.insert(pair.0, pair.1);
                for (key, name, link) in [(op.namespace, name, link), (*inner, inner_name, inner_link)] {
                    let namespace = self.namespaces.entry(key).or_default();
                    namespace.forget_settings(name);
                    namespace.links.insert(name.clone(), fresh(link));
                }
            }
            _ => {
                if let Change::AddLink { link, .. } = &op.change
                    && let Some(base) = link.kind.base().filter(|base| base.starts_with(names::HOST_PREFIX))
                    && !self.host().links.contains_key(base)
                {
                    return Err(impossible(format!("there is no {base}")));
                }
                if let Change::AddLink { link: Link { kind: LinkKind::SealedVxlan { .. }, .. }, .. } = &op.change
                    && !self.namespaces.contains_key(&NamespaceKey::Tunnels)
                {
                    return Err(impossible("there are no tunnels".into()));
                }
                let namespace = self.namespaces.get_mut(&op.namespace);
                let namespace = namespace.ok_or_else(|| impossible("the namespace does not exist".into()))?;
                namespace.apply(&op.change).map_err(impossible)?;
                if let Change::DeleteLink { name } = &op.change {
                    self.forget_pair(&(op.namespace, name.clone()));
                    if op.namespace == NamespaceKey::Host {
                        self.forget_standing(name);
                    }
                    if !self.host().links.contains_key(names::GATEWAY_INNER) {
                        self.forget_standing(names::GATEWAY_INNER);
                    }
                }
            }
        }
        Ok(())
    }

    /// Forgets the interfaces that were created on an interface of the host, because they are removed with it.
    fn forget_standing(&mut self, base: &str) {
        self.forget(|kind| kind.base() == Some(base));
    }

    fn forget(&mut self, is_gone: impl Fn(&LinkKind) -> bool) {
        for namespace in self.namespaces.values_mut() {
            let gone = namespace.links.iter().filter(|(_, link)| is_gone(&link.kind));
            let names: Vec<_> = gone.map(|(name, _)| name.clone()).collect();
            for name in names {
                namespace.forget_link(&name);
            }
        }
    }

    /// Forgets both ends of a pair, because they are removed together.
    fn forget_pair(&mut self, end: &LinkEnd) {
        let outer = match self.pairs.contains_key(end) {
            true => Some(end.clone()),
            false => self.pairs.iter().find(|(_, inner)| *inner == end).map(|(o, _)| o.clone()),
        };
        let Some(outer) = outer else { return };
        let Some(inner) = self.pairs.remove(&outer) else { return };
        for (key, name) in [outer, inner] {
            if let Some(namespace) = self.namespaces.get_mut(&key) {
                namespace.forget_link(&name);
            }
        }
    }
}

/// Returns the state of a link right after its creation.
fn fresh(link: &Link) -> Link {
    Link { is_up: false, master: None, suppresses_neighbours: false, ..link.clone() }
}

impl Namespace {
    /// Returns a new namespace, which contains only a loopback device that is down.
    pub fn new_born() -> Self {
        let mut namespace = Self::default();
        let loopback = Link { is_up: false, ..Link::new(LinkKind::Loopback, None, 65_536) };
        namespace.links.insert(names::LOOPBACK.into(), loopback);
        namespace
    }

    fn has_up(&self, device: &str) -> bool {
        self.links.get(device).is_some_and(|l| l.is_up)
    }

    /// Forgets the settings of an interface, because the next interface with the same name has other ones.
    fn forget_settings(&mut self, name: &str) {
        let settings = format!("/conf/{name}/");
        self.sysctls.retain(|setting, _| !setting.contains(&settings));
    }

    /// Forgets an interface, and everything that is removed with it.
    fn forget_link(&mut self, name: &str) {
        match self.links.remove(name) {
            None => return,
            Some(Link { kind: LinkKind::WireGuard, .. }) => self.wireguard = WireGuard::default(),
            Some(_) => {}
        }
        self.forget_settings(name);
        retain_members(&mut self.addresses, |(device, _)| device != name);
        retain_members(&mut self.routes, |route| route.device != name);
        retain(&mut self.neighbours, |(device, _)| device != name);
        retain(&mut self.forwarding, |(device, _)| device != name);
        let ports = self.links.iter().filter(|(_, link)| link.master.as_deref() == Some(name));
        for port in ports.map(|(port, _)| port.clone()).collect::<Vec<_>>() {
            if let Some(link) = self.links.get_mut(&port) {
                link.master = None;
            }
        }
        for table in self.tables.values_mut() {
            let is_bound =
                |c: &super::ruleset::Chain| c.hook.as_ref().is_some_and(|h| h.device.as_deref() == Some(name));
            if table.chains.values().any(is_bound) {
                Arc::make_mut(table).chains.retain(|_, chain| !is_bound(chain));
            }
        }
    }

    fn apply(&mut self, change: &Change) -> Result<(), String> {
        match change {
            Change::SetSysctl { name, value } => {
                self.sysctls.insert(name.clone(), value.clone());
            }
            Change::AddLink { name, link } => {
                if self.links.contains_key(name) {
                    return Err(format!("{name} exists"));
                }
                self.forget_settings(name);
                self.links.insert(name.clone(), fresh(link));
            }
            Change::SetLink { name, link } => self.set_link(name, link)?,
            Change::DeleteLink { name } => {
                if !self.links.contains_key(name) {
                    return Err(format!("there is no {name}"));
                }
                self.forget_link(name);
            }
            Change::AddAddress { device, address } => {
                if !self.links.contains_key(device) {
                    return Err(format!("there is no {device}"));
                }
                self.addresses.insert((device.clone(), *address));
            }
            Change::DeleteAddress { device, address } => {
                if self.addresses.remove(&(device.clone(), *address)).is_none() {
                    return Err(format!("{device} has no {address}"));
                }
            }
            Change::AddRoute(route) => {
                if !self.has_up(&route.device) {
                    return Err(format!("{} is not up", route.device));
                }
                for other in self.routes_to(route) {
                    self.routes.remove(&other);
                }
                self.routes.insert(route.clone());
            }
            Change::DeleteRoute(route) => {
                if self.routes.remove(route).is_none() {
                    return Err(format!("{} has no such route", route.to));
                }
            }
            Change::AddRule(rule) => {
                self.rules.insert(rule.clone());
            }
            Change::DeleteRule(rule) => {
                if !self.rules.remove(rule) {
                    return Err(format!("there is no rule {}", rule.priority));
                }
            }
            Change::SetNeighbour { device, address, mac } => {
                if !self.has_up(device) {
                    return Err(format!("{device} is not up"));
                }
                self.neighbours.insert((device.clone(), *address), *mac);
            }
            Change::DeleteNeighbour { device, address } => {
                if self.neighbours.remove(&(device.clone(), *address)).is_none() {
                    return Err(format!("{device} has no neighbour {address}"));
                }
            }
            Change::SetForwarding { device, mac, to } => {
                if !self.links.contains_key(device) {
                    return Err(format!("there is no {device}"));
                }
                self.forwarding.insert((device.clone(), *mac), *to);
            }
            Change::DeleteForwarding { device, mac, .. } => {
                if self.forwarding.remove(&(device.clone(), *mac)).is_none() {
                    return Err(format!("{device} has no {mac}"));
                }
            }
            Change::SetTunnelKey { file, port } => {
                let wireguard = self.wireguard_mut()?;
                (wireguard.key, wireguard.port) = (Some(file.public), *port);
            }
            Change::SetTunnelPeer { key, peer } => self.wireguard_mut()?.set_peer(*key, peer.clone()),
            Change::DeleteTunnelPeer { key } => {
                self.wireguard_mut()?.peers.remove(key).ok_or_else(|| format!("there is no peer {key}"))?;
            }
            Change::Ruleset { changes, tables } => {
                // Sandboxes share their tables. Simulating each step would copy the tables, so only tests do it.
                if cfg!(test) {
                    self.follow(changes, tables)?;
                }
                for (name, table) in tables {
                    match table {
                        Some(table) => self.tables.insert(name.clone(), table.clone()),
                        None => self.tables.remove(name),
                    };
                }
            }
            Change::OpenChain(chain) => {
                self.opened.insert(chain.clone());
            }
            Change::CloseChain(chain) => {
                self.opened.remove(chain);
            }
            Change::FlushBackends(gone) => {
                for backend in gone {
                    self.backends.remove(backend);
                }
            }
            Change::FlushPorts(ports) => self.port_backends.extend(ports.iter().cloned()),
            Change::AddNamespace | Change::RemoveNamespace | Change::AddVeth { .. } => {
                return Err("not a change within one namespace".into());
            }
        }
        Ok(())
    }

    /// Returns the routes to the same destination.
    fn routes_to(&self, route: &Route) -> Vec<Route> {
        // Routes are sorted by table and destination first.
        let least = Route { via: None, device: String::new(), is_onlink: false, source: None, ..route.clone() };
        let same = |other: &&Route| (other.table, other.to) == (route.table, route.to);
        self.routes.range(least..).take_while(same).cloned().collect()
    }

    fn wireguard_mut(&mut self) -> Result<&mut WireGuard, String> {
        let is_there = self.links.contains_key(names::WIREGUARD);
        is_there.then_some(&mut self.wireguard).ok_or_else(|| format!("there is no {}", names::WIREGUARD))
    }

    fn set_link(&mut self, name: &str, link: &Link) -> Result<(), String> {
        if let Some(master) = &link.master
            && !self.links.contains_key(master)
        {
            return Err(format!("there is no {master}"));
        }
        let is = self.links.get_mut(name).ok_or_else(|| format!("there is no {name}"))?;
        if is.kind != link.kind {
            return Err(format!("{name} is another kind of link"));
        }
        let goes_down = is.is_up && !link.is_up;
        *is = Link { mac: link.mac.or(is.mac), ..link.clone() };
        // When a device's MAC address is set, even to the same value, the kernel forgets even permanent neighbours.
        if link.mac.is_some() || goes_down {
            retain(&mut self.neighbours, |(device, _)| device != name);
        }
        if goes_down {
            retain_members(&mut self.routes, |route| route.device != name);
        }
        Ok(())
    }

    /// Checks whether the steps of a transaction are possible and lead to the expected tables.
    fn follow(&self, changes: &[RulesetChange], tables: &[(TableName, Option<Arc<Table>>)]) -> Result<(), String> {
        let mut after = self.clone();
        changes.iter().try_for_each(|change| after.change_ruleset(change))?;
        after.check_references()?;
        match tables.iter().find(|(name, table)| after.tables.get(name) != table.as_ref()) {
            Some((name, _)) => Err(format!("the steps do not lead to table {name:?}")),
            None => Ok(()),
        }
    }

    fn table_mut(&mut self, name: &TableName) -> Result<&mut Table, String> {
        let table = self.tables.get_mut(name).ok_or_else(|| format!("no table {name:?}"))?;
        Ok(Arc::make_mut(table))
    }

    fn change_ruleset(&mut self, change: &RulesetChange) -> Result<(), String> {
        match change {
            RulesetChange::CreateTable { name, table } => {
                let devices = table.chains.values().filter_map(|c| c.hook.as_ref()?.device.as_ref());
                if let Some(device) = devices.into_iter().find(|d| !self.links.contains_key(*d)) {
                    return Err(format!("there is no {device}"));
                }
                if self.tables.insert(name.clone(), table.clone()).is_some() {
                    return Err(format!("table {name:?} exists"));
                }
            }
            RulesetChange::DeleteTable { name } => {
                self.tables.remove(name).ok_or_else(|| format!("no table {name:?}"))?;
            }
            RulesetChange::AddChain { table, name, chain } => {
                if self.table_mut(table)?.chains.insert(name.clone(), chain.clone()).is_some() {
                    return Err(format!("chain {name} exists"));
                }
            }
            RulesetChange::ReplaceRules { table, name, chain } => {
                let chains = &mut self.table_mut(table)?.chains;
                let is = chains.get_mut(name).ok_or_else(|| format!("no chain {name}"))?;
                is.rules.clone_from(&chain.rules);
            }
            RulesetChange::DeleteChain { table, name } => {
                let chains = &mut self.table_mut(table)?.chains;
                chains.remove(name).ok_or_else(|| format!("no chain {name}"))?;
            }
            RulesetChange::AddSet { table, name, set } => {
                if self.table_mut(table)?.sets.insert(name.clone(), set.clone()).is_some() {
                    return Err(format!("set {name} exists"));
                }
            }
            RulesetChange::DeleteSet { table, name } => {
                self.table_mut(table)?.sets.remove(name).ok_or_else(|| format!("no set {name}"))?;
            }
            RulesetChange::AddElements { table, set, elements } => {
                let sets = &mut self.table_mut(table)?.sets;
                let is = sets.get_mut(set).ok_or_else(|| format!("no set {set}"))?;
                for (key, value) in elements {
                    if is.elements.insert(key.clone(), value.clone()).is_some() {
                        return Err(format!("set {set} has {key:?}"));
                    }
                }
            }
            RulesetChange::DeleteElements { table, set, elements } => {
                let sets = &mut self.table_mut(table)?.sets;
                let is = sets.get_mut(set).ok_or_else(|| format!("no set {set}"))?;
                for key in elements.keys() {
                    is.elements.remove(key).ok_or_else(|| format!("set {set} has no {key:?}"))?;
                }
            }
            RulesetChange::InsertRules { .. } | RulesetChange::DeleteRules { .. } => {
                return Err("only possible in other programs' chains".into());
            }
        }
        Ok(())
    }

    /// Checks that no element refers to a chain that does not exist.
    fn check_references(&self) -> Result<(), String> {
        for table in self.tables.values() {
            for (name, set) in &table.sets {
                for value in set.elements.values() {
                    if let Value::GoTo(chain) = value
                        && !table.chains.contains_key(chain)
                    {
                        return Err(format!("map {name} names chain {chain}"));
                    }
                }
            }
        }
        Ok(())
    }
}
