//! Reads the kernel's state, and detects changes by other programs.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::sort::CollectExt;

use super::Shell;
use crate::desired::bridges::used_elsewhere;
use crate::desired::{pools, port_backends};
use crate::model::ruleset::{Table, TableName};
use crate::model::{NamespaceKey, World, names};
use crate::net::namespaces;
use crate::overlay::OverlayError;

/// Maximum number of sandboxes and networks whose interfaces a repair reads again. It keeps repairs on full hosts
/// cheap: with many containers, reading interfaces is slow, because the kernel searches the neighbours of all of them.
const READ_PER_REPAIR: usize = 4;
/// Maximum number of namespaces in which a repair checks whether the ruleset has changed. Each check is one short
/// request.
const ASKED_PER_REPAIR: usize = 100;
/// For each so many nodes, one more repair leaves out the host, which has routes and neighbours for every node. The
/// cost of an idle node then does not grow with the cluster.
const NODES_PER_SKIP: usize = 250;

impl Shell {
    /// Returns whether the interfaces with other machines behind them have changed since the host was read.
    pub fn has_other_neighbours(&mut self) -> bool {
        self.facts.is_some() && self.kernel.outside().is_ok_and(|now| now != self.outside)
    }

    /// Returns whether the host has started or stopped to use the subnet of a bridge network for other machines.
    fn has_other_subnets(&self) -> bool {
        let now = used_elsewhere(self.assignments.networks.iter(), &self.host_routes);
        self.facts.as_ref().is_some_and(|facts| facts.used_elsewhere != now.collect())
    }

    /// Reads every mounted namespace.
    pub(super) fn read_all(&mut self) -> Result<(), OverlayError> {
        let mounted = self.kernel.mounted().map_err(OverlayError::Pins)?;
        (self.mirror, self.paired) = (World::default(), None);
        self.was_read = false;
        self.stale = mounted.into_iter().collect();
        self.read_stale()?;
        self.was_read = true;
        if self.kernel.enter(NamespaceKey::Host, || Ok(namespaces::drops_by_old_iptables()))? {
            tracing::warn!(
                "rules of iptables-legacy drop forwarded packets, blocking published ports and outgoing connections; \
                 allow ours: iptables-legacy -I FORWARD -i rswarm_+ -j ACCEPT && \
                 iptables-legacy -I FORWARD -o rswarm_+ -j ACCEPT, and the same with ip6tables-legacy"
            );
        }
        Ok(())
    }

    /// Reads the namespaces whose state is uncertain. Returns whether one of them differs from the expected state.
    pub(super) fn read_stale(&mut self) -> Result<bool, OverlayError> {
        let mut is_news = false;
        let mut read = BTreeSet::new();
        while let Some(key) = self.stale.first().copied() {
            if self.kernel.is_mounted(key).map_err(OverlayError::Pins)? {
                is_news |= self.read(key)?;
            } else {
                let was_there = self.mirror.namespaces.remove(&key).is_some();
                is_news |= was_there;
                self.disturbed.extend(was_there.then_some(key));
                self.half_done.remove(&key);
                self.paired = None;
                self.kernel.close(key);
            }
            self.stale.remove(&key);
            read.insert(key);
            if self.stale.is_empty() {
                // If one end of a pair is missing, the other end's namespace has probably changed too.
                let halves = self.mirror.broken_pairs().into_iter().filter(|key| !read.contains(key));
                self.stale.extend(halves);
            }
        }
        Ok(is_news)
    }

    fn read(&mut self, key: NamespaceKey) -> Result<bool, OverlayError> {
        let is_half_done = self.half_done.remove(&key);
        let known = self.mirror.namespaces.get(&key).filter(|_| self.was_read);
        let mut reading = self.kernel.read(key, known.map(|known| &**known))?;
        let mut namespace = reading.namespace;
        if let Some(known) = known {
            self.overlook_changes(key, &mut namespace, known);
        }
        namespace.backends = known.map(|k| k.backends.clone()).unwrap_or_default();
        let is_known = |name: &TableName, table: &Arc<Table>| {
            known.and_then(|known| known.tables.get(name)).is_some_and(|known| Arc::ptr_eq(known, table))
        };
        let new = namespace.tables.iter().filter(|(name, table)| !is_known(name, table));
        namespace.backends.extend(new.flat_map(|(_, table)| pools::backends_in(table)));
        if let Some(table) = namespace.tables.get(&names::host_table()) {
            let last = known.map(|known| known.port_backends.clone()).unwrap_or_default();
            let is_as_before = is_known(&names::host_table(), table);
            namespace.port_backends = if is_as_before { last } else { port_backends::found_in(table, &last) };
        }
        let mut is_news = false;
        if key == NamespaceKey::Tunnels {
            is_news |= self.met != reading.met;
            self.met = reading.met;
        }
        if key == NamespaceKey::Host {
            self.host_routes = reading.foreign_routes;
            self.on_gateway = reading.on_gateway;
            is_news |= self.next_gateway().is_some() || self.has_other_subnets();
            is_news |= self.parents != reading.parents;
            self.parents = reading.parents;
            if let Some(path) = reading.interfaces.remove(&self.data_path) {
                is_news |= self.path.as_ref() != Some(&path);
                self.path = Some(path);
            }
            (self.outside, self.has_guests) = (reading.outside, reading.has_guests);
            is_news |= self.first_rule != reading.first_rule || self.uplinks != reading.uplinks;
            (self.first_rule, self.uplinks) = (reading.first_rule, reading.uplinks);
            if let Some(foreign) = reading.foreign {
                is_news |= self.foreign_drops != foreign.dropping || self.forwarded != foreign.forwarded;
                (self.foreign_drops, self.forwarded) = (foreign.dropping, foreign.forwarded);
                self.locked.chains = foreign.locked;
            }
            self.ask_firewalld();
        }
        // Keep an unchanged namespace, because later plans share it.
        if self.mirror.namespaces.get(&key).is_none_or(|known| **known != namespace) {
            self.mirror.namespaces.insert(key, namespace.into());
            self.paired = None;
            is_news = true;
            // A container with `NET_ADMIN` may flush its ruleset. This is repaired, but is no fault of the host.
            let is_fault = !is_half_done && !self.is_self_managed(key);
            self.disturbed.extend(is_fault.then_some(key));
        }
        Ok(is_news)
    }

    /// Reads the host, the tunnels, and some of the other namespaces again. Returns whether something differs from the
    /// expected state. With `is_disturbed`, the host is read even in a large cluster.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn look_again(&mut self, is_disturbed: bool) -> Result<bool, OverlayError> {
        let keys: Vec<_> = self.mirror.namespaces.keys().copied().collect();
        let is_host_due = is_disturbed || self.skipped >= self.assignments.peers.len() / NODES_PER_SKIP;
        self.skipped = if is_host_due { 0 } else { self.skipped + 1 };
        self.stale.extend(is_host_due.then_some(NamespaceKey::Host));
        self.stale.extend(keys.contains(&NamespaceKey::Tunnels).then_some(NamespaceKey::Tunnels));
        for key in next(&keys, &mut self.asked, ASKED_PER_REPAIR) {
            // If the check fails, read the namespace again.
            if !self.kernel.is_ruleset_ours(*key).unwrap_or(false) {
                self.stale.insert(*key);
            }
        }
        self.stale.extend(next(&keys, &mut self.cursor, READ_PER_REPAIR));
        self.protect_docker();
        let mut is_news = self.read_stale()?;
        is_news |= (is_host_due || self.fast.has_other_policies()) && self.has_other_hops();
        if let Some(facts) = &mut self.facts {
            is_news |= self.fast.needs_repair(&mut facts.fast, &mut self.kernel)?;
        }
        self.kernel.rest();
        Ok(is_news)
    }

    /// Returns all mounted namespaces, and those that are expected to exist.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn mounted(&self) -> Result<Vec<NamespaceKey>, OverlayError> {
        let mut keys: BTreeSet<_> = self.kernel.mounted().map_err(OverlayError::Pins)?.into_iter().collect_tree();
        keys.extend(self.mirror.namespaces.keys());
        Ok(keys.into_iter().collect())
    }

    /// Reads these namespaces again.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn read_again(&mut self, keys: &[NamespaceKey]) -> Result<(), OverlayError> {
        self.stale.extend(keys);
        self.read_stale()?;
        self.kernel.rest();
        Ok(())
    }

    /// Returns our interfaces that are still in the host's namespace.
    ///
    /// # Errors
    ///
    /// If the kernel does not answer.
    pub fn leftovers(&mut self) -> Result<Vec<String>, OverlayError> {
        let reading = self.kernel.read(NamespaceKey::Host, None)?;
        Ok(reading.namespace.links.keys().cloned().collect())
    }
}

/// Returns the next `count` namespaces after `last`. After the end, it starts again at the beginning.
fn next<'a>(keys: &'a [NamespaceKey], last: &mut Option<NamespaceKey>, count: usize) -> &'a [NamespaceKey] {
    let start = keys.iter().position(|key| Some(*key) > *last).unwrap_or(0);
    let some = &keys[start..keys.len().min(start + count)];
    *last = some.last().copied();
    some
}
