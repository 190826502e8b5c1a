//! Computes the steps from the current state to the desired state. Their order never drops a packet that both states
//! accept, and never accepts a packet that both states drop.
//!
//! Filters come before interfaces, and routes and neighbours come before the maps that send packets to them. An object
//! is only removed when no map refers to it. Each step is computed for the state after all previous steps
//! ([`World::apply`]).

mod rulesets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use rswarm_types::sort::{CollectExt, SortExt};

use crate::desired::Desired;
use crate::desired::port_backends::to_flush;
use crate::model::ruleset::TableName;
use crate::model::sharing::{Shared, entries_beyond, keys_beyond, members_beyond};
use crate::model::{Change, Link, LinkKind, Namespace, NamespaceKey, Op, World, names};
use rulesets::{KnownSteps, Told, has_same_frame};

/// Steps in the order in which they must be executed.
#[derive(Debug, Default)]
pub struct Steps {
    pub ops: Vec<Op>,
    /// Index of the first step that removes unused objects. It requires that all steps before it are done.
    pub removals: usize,
}

/// Returns the steps that turn `observed` into `desired`, or none if the state is already as desired.
pub fn diff(desired: &Desired, observed: &World) -> Vec<Op> {
    steps(desired, observed).ops
}

/// Returns the steps, with the start of those that remove objects.
pub fn steps(desired: &Desired, observed: &World) -> Steps {
    let Some((world, told)) = part_that_differs(desired, observed) else { return Steps::default() };
    let mut plan = Plan { desired, world, ops: Vec::new(), known: KnownSteps::default() };
    plan.guard_host();
    plan.add_namespaces(observed);
    let furnished = plan.furnished_anew(&plan.changed());
    for key in &furnished {
        plan.add_links(*key);
    }
    for key in &furnished {
        plan.add_veths(*key);
    }
    // Compare again: if an interface pair was recreated, the namespace with its other end may differ only now.
    let changed = plan.changed();
    let furnished = plan.furnished_anew(&changed);
    for key in &furnished {
        plan.set_sysctls(*key);
        plan.set_tunnels(*key);
        plan.set_links(*key);
        plan.add_entries(*key);
    }
    for key in &changed {
        plan.switch_ruleset(*key);
    }
    for key in &changed {
        plan.flush_backends(*key);
        plan.flush_ports(*key);
    }
    let told = plan.known.tell(&told);
    plan.ops.extend(told);
    let removals = plan.ops.len();
    plan.remove_namespaces();
    for key in &furnished {
        plan.remove_entries(*key);
    }
    Steps { ops: plan.ops, removals }
}

/// Returns the namespaces that a plan must consider, or `None` if everything is as desired.
///
/// Sandboxes that are as desired are left out. Sandboxes in which only the rules for other containers change are
/// returned separately.
fn part_that_differs<'a>(desired: &'a Desired, observed: &'a World) -> Option<(World, Vec<Told<'a>>)> {
    let wanted = &desired.world.namespaces;
    let (mut namespaces, mut told) = (BTreeMap::new(), Vec::new());
    let (mut found, mut is_same) = (0, true);
    for (key, is) in &observed.namespaces {
        let is_sandbox = matches!(key, NamespaceKey::Sandbox(_));
        let differs = match wanted.get(key) {
            None => *key != NamespaceKey::Host && !desired.untouched.contains(key),
            Some(want) => {
                found += 1;
                if is_sandbox && !want.is_shared_with(is) && want.is_furnished_as(is) {
                    told.push(Told { key: *key, want, is });
                    continue;
                }
                is_other(want, is)
            }
        };
        is_same &= !differs;
        if differs || !is_sandbox {
            namespaces.insert(*key, is.clone());
        }
    }
    if is_same && told.is_empty() && found == wanted.len() {
        return None;
    }
    let mut world = World { namespaces, pairs: BTreeMap::new() };
    // Interface pairs of other namespaces do not change.
    let is_furnished_anew =
        |(key, is): &(&NamespaceKey, &Shared<Namespace>)| wanted.get(key).is_none_or(|want| !want.is_furnished_as(is));
    let furnished: BTreeSet<NamespaceKey> =
        world.namespaces.iter().filter(is_furnished_anew).map(|(key, _)| *key).collect_tree();
    let pairs = observed.pairs.iter().filter(|(_, inner)| furnished.contains(&inner.0));
    world.pairs = pairs.map(|(outer, inner)| (outer.clone(), inner.clone())).collect();
    world.forget_halves();
    world.assume_pairs(furnished.into_iter().flat_map(|key| desired.pairs_into(key)));
    Some((world, told))
}

fn is_other(want: &Shared<Namespace>, is: &Shared<Namespace>) -> bool {
    !want.is_shared_with(is) && want != is
}

/// Returns the change that ends connections to addresses that are no longer backends.
fn flushed(want: &Namespace, is: &Namespace) -> Option<Change> {
    if is.backends.ptr_eq(&want.backends) {
        return None;
    }
    let gone = members_beyond(&is.backends, &want.backends);
    (!gone.is_empty()).then(|| Change::FlushBackends(gone.into_iter().collect()))
}

struct Plan<'a> {
    desired: &'a Desired,
    /// State after the steps so far.
    world: World,
    ops: Vec<Op>,
    known: KnownSteps,
}

impl<'a> Plan<'a> {
    fn push(&mut self, namespace: NamespaceKey, change: Change) {
        let op = Op { namespace, change };
        let applied = self.world.apply(&op);
        // If the model rejects a step, the plan has a bug. In release builds, the kernel's error names the step.
        debug_assert!(applied.is_ok(), "{applied:?} at {op:?}");
        self.ops.push(op);
    }

    fn wanted(&self, key: NamespaceKey) -> &'a Namespace {
        static EMPTY: std::sync::LazyLock<Shared<Namespace>> = std::sync::LazyLock::new(Shared::default);
        self.desired.world.namespaces.get(&key).unwrap_or(&EMPTY)
    }

    fn is(&self, key: NamespaceKey) -> &Namespace {
        static EMPTY: std::sync::LazyLock<Shared<Namespace>> = std::sync::LazyLock::new(Shared::default);
        self.world.namespaces.get(&key).unwrap_or(&EMPTY)
    }

    /// Returns the existing namespaces that differ from the desired state.
    fn changed(&self) -> Vec<NamespaceKey> {
        let stay = self.world.namespaces.iter().filter_map(|(key, is)| {
            let want = self.desired.world.namespaces.get(key)?;
            is_other(want, is).then_some(*key)
        });
        stay.collect()
    }

    /// Returns the namespaces in which more than the ruleset must change. A changed host is always one of them.
    fn furnished_anew(&self, changed: &[NamespaceKey]) -> Vec<NamespaceKey> {
        let is_it =
            |key: &&NamespaceKey| **key == NamespaceKey::Host || !self.wanted(**key).is_furnished_as(self.is(**key));
        changed.iter().filter(is_it).copied().collect()
    }

    /// Installs the host's filters before any packet can bypass them.
    fn guard_host(&mut self) {
        let name = names::host_table();
        let want = self.wanted(NamespaceKey::Host).tables.get(&name);
        let Some(want) = want else { return };
        let is = self.world.host().tables.get(&name);
        if is.is_none_or(|is| !has_same_frame(want, is)) {
            self.switch_tables(NamespaceKey::Host, &[name]);
        }
    }

    fn add_namespaces(&mut self, observed: &World) {
        for key in self.desired.world.namespaces.keys() {
            if !observed.namespaces.contains_key(key) {
                self.push(*key, Change::AddNamespace);
            }
        }
    }

    /// Adds bridges, VXLAN, TAP and WireGuard devices, and VLANs of the host.
    fn add_links(&mut self, key: NamespaceKey) {
        for (name, link) in &self.wanted(key).links {
            match link.kind {
                LinkKind::Loopback | LinkKind::Veth | LinkKind::Macvlan { .. } => {}
                _ => self.add_link(key, name, link),
            }
        }
    }

    fn add_link(&mut self, key: NamespaceKey, name: &str, link: &Link) {
        match self.is(key).links.get(name) {
            Some(is) if is.kind == link.kind => return,
            Some(_) => self.push(key, Change::DeleteLink { name: name.to_owned() }),
            None => {}
        }
        self.push(key, Change::AddLink { name: name.to_owned(), link: link.clone() });
    }

    /// Adds the macvlan interfaces of a namespace, and the interface pairs whose inner end is there.
    fn add_veths(&mut self, key: NamespaceKey) {
        // The namespace of a bridge contains only outer ends.
        if matches!(key, NamespaceKey::Network(_)) {
            return;
        }
        for (inner_name, inner_link) in &self.wanted(key).links {
            if matches!(inner_link.kind, LinkKind::Macvlan { .. }) {
                self.add_link(key, inner_name, inner_link);
            }
            let Some((outer, name)) = self.desired.veths.get(&(key, inner_name.clone())) else { continue };
            let pair = self.world.pairs.get(&(*outer, name.clone()));
            if pair == Some(&(key, inner_name.clone())) {
                continue;
            }
            // Delete a single remaining end, because pairs can only be created as a whole.
            if self.is(*outer).links.contains_key(name) {
                self.push(*outer, Change::DeleteLink { name: name.clone() });
            }
            if self.is(key).links.contains_key(inner_name) {
                self.push(key, Change::DeleteLink { name: inner_name.clone() });
            }
            let Some(link) = self.wanted(*outer).links.get(name) else { continue };
            let change = Change::AddVeth {
                name: name.clone(),
                link: link.clone(),
                inner: key,
                inner_name: inner_name.clone(),
                inner_link: inner_link.clone(),
            };
            self.push(*outer, change);
        }
    }

    /// Changes the sysctls before the interfaces are up.
    fn set_sysctls(&mut self, key: NamespaceKey) {
        // When forwarding is enabled, the host forgets its routes from router advertisements, unless `accept_ra` was
        // set before.
        let wanted = self.wanted(key).sysctls.iter();
        let (last, first): (Vec<_>, Vec<_>) = wanted.partition(|(name, _)| name.ends_with("/forwarding"));
        for (name, value) in first.into_iter().chain(last) {
            if self.is(key).sysctls.get(name) != Some(value) {
                let (name, value) = (name.clone(), value.clone());
                self.push(key, Change::SetSysctl { name, value });
            }
        }
    }

    /// Sets the peers, and then the device's own key. The key comes last, because the address that belongs to it is
    /// added after this step.
    fn set_tunnels(&mut self, key: NamespaceKey) {
        let want = &self.wanted(key).wireguard;
        // Start with the peers that have the most addresses. Setting a peer also removes its addresses from other
        // peers, so no address is without a peer in the meantime.
        let mut peers: Vec<_> = want.peers.iter().collect();
        peers.order_by_key(|(_, peer)| std::cmp::Reverse(peer.addresses.len()));
        for (of, peer) in peers {
            let is = self.is(key).wireguard.peers.get(of);
            // A new daemon starts with attempt 0, and must not undo a path that works.
            let is_inherited =
                is.is_some_and(|is| (is.attempt, peer.attempt) == (None, Some(0)) && is.addresses == peer.addresses);
            if is == Some(peer) || is_inherited {
                continue;
            }
            // If a peer loses an address, delete the whole peer and add it again. Removing a single address would leave
            // the other ones without a peer for a moment too.
            // A new peer also starts its handshake at once, where the old one would wait for 5 s.
            let starts_anew = |attempt| attempt != peer.attempt && self.desired.without_session.contains(of);
            if is.is_some_and(|is| !is.addresses.is_subset(&peer.addresses) || starts_anew(is.attempt)) {
                self.push(key, Change::DeleteTunnelPeer { key: *of });
            }
            self.push(key, Change::SetTunnelPeer { key: *of, peer: peer.clone() });
        }
        for of in self.is(key).wireguard.peers.clone().into_keys().filter(|of| !want.peers.contains_key(of)) {
            self.push(key, Change::DeleteTunnelPeer { key: of });
        }
        let is = &self.is(key).wireguard;
        if let Some(file) = &self.desired.tunnel_key
            && (want.key, want.port) != (is.key, is.port)
        {
            self.switch_tables(key, &[names::sender_table()]);
            self.push(key, Change::SetTunnelKey { file: file.clone(), port: want.port });
        }
    }

    /// Changes bridges before their ports.
    fn set_links(&mut self, key: NamespaceKey) {
        let wanted = entries_beyond(&self.wanted(key).links, &self.is(key).links).into_iter();
        let (ports, bridges): (Vec<_>, Vec<_>) = wanted.partition(|(_, l)| l.master.is_some());
        for (name, link) in bridges.into_iter().chain(ports) {
            let is = self.is(key).links.get(&name);
            if let Some(is) = is.filter(|is| is.kind == link.kind) {
                let mac = link.mac.filter(|_| is.mac != link.mac);
                self.push(key, Change::SetLink { name, link: Link { mac, ..link } });
            }
        }
    }

    fn add_entries(&mut self, key: NamespaceKey) {
        let want = self.wanted(key);
        for (device, address) in members_beyond(&want.addresses, &self.is(key).addresses) {
            self.push(key, Change::AddAddress { device, address });
        }
        for ((device, mac), to) in entries_beyond(&want.forwarding, &self.is(key).forwarding) {
            self.push(key, Change::SetForwarding { device, mac, to });
        }
        for ((device, address), mac) in entries_beyond(&want.neighbours, &self.is(key).neighbours) {
            self.push(key, Change::SetNeighbour { device, address, mac });
        }
        // Add on-link routes first, because gateways are reached through them.
        let missing = members_beyond(&want.routes, &self.is(key).routes);
        let (far, near): (Vec<_>, Vec<_>) = missing.into_iter().partition(|r| r.via.is_some());
        for route in near.into_iter().chain(far) {
            self.push(key, Change::AddRoute(route));
        }
        for rule in want.rules.difference(&self.is(key).rules.clone()) {
            self.push(key, Change::AddRule(rule.clone()));
        }
        for chain in want.opened.difference(&self.is(key).opened.clone()) {
            self.push(key, Change::OpenChain(chain.clone()));
        }
    }

    fn switch_ruleset(&mut self, key: NamespaceKey) {
        let (want, is) = (self.wanted(key), self.is(key));
        let is_shared = |name: &TableName| {
            want.tables.get(name).zip(is.tables.get(name)).is_some_and(|(want, is)| Arc::ptr_eq(want, is))
        };
        let names = want.tables.keys().chain(is.tables.keys()).filter(|name| !is_shared(name));
        let names: BTreeSet<TableName> = names.cloned().collect_tree();
        let names: Vec<_> = names.into_iter().filter(|name| !is_last(key, name, want)).collect();
        self.switch_tables(key, &names);
    }

    /// Changes these tables to their desired state in one transaction.
    fn switch_tables(&mut self, key: NamespaceKey, names: &[TableName]) {
        let (want, is) = (self.wanted(key), self.world.namespaces.get(&key));
        let turning = names.iter().map(|name| (name, want.tables.get(name), is.and_then(|is| is.tables.get(name))));
        if let Some(change) = self.known.transaction(turning) {
            self.push(key, change);
        }
    }

    fn flush_backends(&mut self, key: NamespaceKey) {
        if let Some(change) = flushed(self.wanted(key), self.is(key)) {
            self.push(key, change);
        }
    }

    /// Ends flows to published ports. This must happen after the ruleset has changed, so that new flows reach the right
    /// backends.
    fn flush_ports(&mut self, key: NamespaceKey) {
        let ports = to_flush(&self.wanted(key).port_backends, &self.is(key).port_backends);
        if !ports.is_empty() {
            self.push(key, Change::FlushPorts(ports));
        }
    }

    /// Removes sandboxes first, because this also removes their interfaces in other namespaces.
    fn remove_namespaces(&mut self) {
        let is_wanted = |key: &NamespaceKey| {
            self.desired.world.namespaces.contains_key(key) || self.desired.untouched.contains(key)
        };
        let gone = self.world.namespaces.keys().filter(|key| !is_wanted(key) && **key != NamespaceKey::Host);
        let gone: Vec<_> = gone.copied().collect();
        for key in gone.into_iter().rev() {
            // If a TCP connection in a namespace cannot end, the kernel keeps the namespace for minutes. Others may
            // need the VNI, the port, the name or the address in the LAN at once, so delete these interfaces now.
            //
            // Interfaces on the gateway can stay, because new containers get other addresses until then. Deleting an
            // interface takes the kernel at least 10 ms, and every container has one there.
            let held = self.is(key).links.iter().filter(|(name, link)| match &link.kind {
                LinkKind::Veth => *name == names::FAST || *name == names::TO_HOST,
                LinkKind::Vxlan { .. } | LinkKind::SealedVxlan { .. } | LinkKind::WireGuard => true,
                kind @ LinkKind::Macvlan { .. } => *kind != LinkKind::on_gateway(),
                _ => false,
            });
            for name in held.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
                self.push(key, Change::DeleteLink { name });
            }
            // On a bridge, the next container gets the same address, and another one may still be in this namespace.
            if let NamespaceKey::Sandbox(task) = key {
                let name = names::network_veth(task);
                let networks = self.world.namespaces.range(..NamespaceKey::Sandbox(rswarm_types::TaskId(0)));
                let bridges =
                    networks.filter(|(_, own)| own.links.contains_key(names::TO_HOST) && own.links.contains_key(&name));
                for bridge in Vec::from_iter(bridges.map(|(key, _)| *key)) {
                    self.push(bridge, Change::DeleteLink { name: name.clone() });
                }
            }
            self.push(key, Change::RemoveNamespace);
        }
    }

    fn remove_entries(&mut self, key: NamespaceKey) {
        let want = self.wanted(key);
        for rule in self.is(key).rules.clone().difference(&want.rules) {
            self.push(key, Change::DeleteRule(rule.clone()));
        }
        for route in members_beyond(&self.is(key).routes, &want.routes) {
            self.push(key, Change::DeleteRoute(route));
        }
        for chain in self.is(key).opened.clone().difference(&want.opened) {
            self.push(key, Change::CloseChain(chain.clone()));
        }
        // The container itself may have created other addresses and interfaces in its sandbox. Only remove those on the
        // gateway, because the gateway can move to another subnet.
        let is_sandbox = matches!(key, NamespaceKey::Sandbox(_));
        let links = &self.wanted(key).links;
        let on_gateway = |device: &String| links.get(device).is_some_and(|link| link.kind == LinkKind::on_gateway());
        self.remove_addresses(key, |device| !is_sandbox || on_gateway(device));
        self.remove_links(key, |link| !is_sandbox || link.kind == LinkKind::on_gateway());
        let name = names::host_table();
        if is_last(key, &name, want) && self.is(key).tables.contains_key(&name) {
            self.switch_tables(key, &[name]);
        }
    }

    fn remove_addresses(&mut self, key: NamespaceKey, is_ours: impl Fn(&String) -> bool) {
        let want = self.wanted(key);
        for ((device, address), _) in keys_beyond(&self.is(key).neighbours, &want.neighbours) {
            if is_ours(&device) {
                self.push(key, Change::DeleteNeighbour { device, address });
            }
        }
        for ((device, mac), to) in keys_beyond(&self.is(key).forwarding, &want.forwarding) {
            self.push(key, Change::DeleteForwarding { device, mac, to });
        }
        // A restarted container can have a new address in the same subnet. Remove the old one, because another
        // container may get it.
        let is_replaced = |device: &String, address: &IpNet| {
            want.addresses.iter().any(|(of, next)| of == device && next.trunc() == address.trunc())
        };
        for (device, address) in members_beyond(&self.is(key).addresses, &want.addresses) {
            if is_ours(&device) || is_replaced(&device, &address) {
                self.push(key, Change::DeleteAddress { device, address });
            }
        }
    }

    /// Removes ports before their bridge.
    fn remove_links(&mut self, key: NamespaceKey, is_ours: impl Fn(&Link) -> bool) {
        let want = self.wanted(key);
        let extra = keys_beyond(&self.is(key).links, &want.links).into_iter();
        let extra = extra.filter(|(_, link)| link.kind != LinkKind::Loopback && is_ours(link));
        let (ports, bridges): (Vec<_>, Vec<_>) = extra.partition(|(_, link)| link.master.is_some());
        for (name, _) in ports.into_iter().chain(bridges) {
            // Deleting one end of a pair also deletes the other end.
            if self.is(key).links.contains_key(&name) {
                self.push(key, Change::DeleteLink { name });
            }
        }
    }
}

/// Returns whether the table must be removed last: the host's filters stay as long as there is something to protect.
fn is_last(key: NamespaceKey, name: &TableName, want: &Namespace) -> bool {
    key == NamespaceKey::Host && *name == names::host_table() && !want.tables.contains_key(name)
}

#[cfg(test)]
mod tests;
