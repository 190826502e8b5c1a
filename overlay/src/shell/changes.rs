//! Changes the kernel's state to the desired one.

use std::collections::BTreeSet;

use imbl::ordmap::DiffItem;
use rswarm_types::examination::KernelDifference;

use super::Shell;
use crate::desired::bridges::used_elsewhere;
use crate::desired::{Desired, Subject};
use crate::diff::steps;
use crate::examine::{self, DIFFERENCES_MAX};
use crate::model::{Change, LinkKind, Namespace, NamespaceKey, Version, names};
use crate::net::execute::Failure;
use crate::overlay::OverlayError;

/// Maximum number of plans in a row. If a plan fails, the next one is based on the state that it left.
const ATTEMPTS: usize = 3;

/// Result of a round of changes.
#[derive(Debug, Default)]
pub struct Round {
    /// Number of steps that took effect.
    pub steps: usize,
    /// First repairs among these steps, for users.
    pub done: Vec<KernelDifference>,
    pub failures: Vec<(Subject, String)>,
}

impl Shell {
    pub(super) fn desired(&mut self) -> Desired {
        // Do not change a host that has no containers and is not on the ingress network.
        let is_needed = !self.sandboxes.is_empty()
            || self.assignments.node.has_sites
            || self.assignments.networks.iter().any(|network| network.ingress);
        if !is_needed && !self.mirror.host().links.contains_key(names::GATEWAY) {
            return Desired::default();
        }
        self.decide_sealing();
        let Some(facts) = &mut self.facts else { return Desired::default() };
        self.fast.decide(&mut facts.fast, &self.mirror, &mut self.kernel);
        facts.foreign_drops.clone_from(&self.foreign_drops);
        facts.parents.clone_from(&self.parents);
        facts.used_elsewhere = used_elsewhere(self.assignments.networks.iter(), &self.host_routes).collect();
        facts.path_mtu = self.path.as_ref().map_or(facts.path_mtu, |(_, mtu)| *mtu);
        facts.outside.clone_from(&self.outside);
        facts.decided = Version::BOTH.into_iter().filter(|v| self.forwarded.is_decided(*v, &self.outside)).collect();
        facts.first_rule = self.first_rule;
        facts.uplinks.clone_from(&self.uplinks);
        let name = names::dns_table();
        let found = self.mirror.namespaces.iter().filter_map(|(key, namespace)| match key {
            NamespaceKey::Sandbox(task) if !facts.dns.contains_key(task) => {
                Some((*task, namespace.tables.get(&name)?.clone()))
            }
            _ => None,
        });
        facts.dns_found = found.collect();
        let desired = self.planner.desired(&self.assignments, facts, &self.sandboxes);
        self.overlook_earlier_changes(&desired);
        desired
    }

    /// Changes the kernel's state to match the last orders.
    ///
    /// # Errors
    ///
    /// If the kernel cannot be read. Steps that it rejects are reported as failures of the round.
    pub fn converge(&mut self) -> Result<Round, OverlayError> {
        let mut round = Round::default();
        for _ in 0..ATTEMPTS {
            self.read_stale()?;
            self.place_on_gateway();
            let desired = self.desired();
            round.failures = self.run(&desired, &mut round);
            let has_fast_path_failed = self.fast.apply(&desired.fast, &self.mirror, &mut self.kernel);
            round.failures.extend(desired.failures);
            self.protect_docker();
            if self.stale.is_empty() && !has_fast_path_failed {
                break;
            }
        }
        self.kernel.rest();
        Ok(round)
    }

    /// Checks the policy of Docker's chains after they have changed. Only a host with a gateway has enabled forwarding.
    pub(super) fn protect_docker(&mut self) {
        let chains = &self.forwarded.docker;
        if self.docker_chains.as_ref() != Some(chains) && self.mirror.host().links.contains_key(names::GATEWAY) {
            match self.kernel.set_docker_policy(chains) {
                Ok(is_changed) => {
                    self.stale.extend(is_changed.then_some(NamespaceKey::Host));
                    self.docker_chains = Some(chains.clone());
                }
                Err(error) => {
                    let error = rswarm_types::errors::chain(&error);
                    tracing::warn!(error, "cannot set the policy that protects Docker's containers; retrying");
                }
            }
        }
    }

    /// Finds the interface pairs by their names, because the kernel does not report them.
    pub(super) fn pair(&mut self, desired: &Desired) {
        match self.paired.replace(desired.veths.clone()) {
            Some(last) => self.mirror.assume_pairs(last.diff(&desired.veths).filter_map(|item| match item {
                DiffItem::Add(inner, outer) | DiffItem::Update { new: (inner, outer), .. } => Some((inner, outer)),
                DiffItem::Remove(..) => None,
            })),
            None => {
                self.mirror.forget_halves();
                self.mirror.assume_pairs(desired.pairs());
            }
        }
    }

    /// Executes one plan, and returns its failures.
    fn run(&mut self, desired: &Desired, round: &mut Round) -> Vec<(Subject, String)> {
        self.pair(desired);
        let ops = self.haste.cut(steps(desired, &self.mirror));
        let mut unsure = BTreeSet::new();
        let mut lost_ends = false;
        let pause = ops.iter().any(|op| matches!(op.change, Change::Ruleset { .. })).then(|| self.changes.pause());
        let failures = self.kernel.execute(&ops, |op| {
            round.steps += 1;
            self.fast.note(op);
            if round.done.len() < DIFFERENCES_MAX && self.disturbed.contains(&op.namespace) {
                round.done.extend(examine::repaired(op));
            }
            let pairs = self.mirror.pairs.len();
            if self.mirror.apply(op).is_err() {
                unsure.insert(op.namespace);
            }
            // When an interface of the host is deleted, the kernel may also remove a chain that was attached to it.
            if matches!((op.namespace, &op.change), (NamespaceKey::Host, Change::DeleteLink { .. })) {
                unsure.insert(NamespaceKey::Host);
            }
            // The other end of a deleted interface is gone too, and we may not know which interface it was.
            if matches!(&op.change, Change::DeleteLink { name } if name.starts_with(names::HOST_PREFIX))
                && self.mirror.pairs.len() == pairs
            {
                lost_ends = true;
            }
        });
        drop(pause);
        self.refused = failures.iter().map(|failure| (failure.namespace, failure.reason.clone())).collect();
        if !failures.is_empty() {
            // Read everything that the failed steps may have changed.
            unsure.extend(failures.iter().map(|f| f.namespace));
            unsure.insert(NamespaceKey::Host);
            let networks = self.mirror.namespaces.keys();
            unsure.extend(networks.filter(|k| matches!(k, NamespaceKey::Network(_))));
        }
        if lost_ends {
            unsure.extend(self.mirror.sandboxes().map(NamespaceKey::Sandbox));
        }
        if ops.iter().any(|op| matches!(op.change, Change::SetTunnelKey { .. })) {
            self.greet_peers();
        }
        self.stale.extend(&unsure);
        self.half_done.extend(&unsure);
        for (key, namespace) in &mut self.mirror.namespaces {
            let Some(want) = desired.world.namespaces.get(key) else { continue };
            if namespace.is_shared_with(want) || unsure.contains(key) || self.haste.has_left(*key) {
                continue;
            }
            if namespace.backends != want.backends {
                namespace.backends.clone_from(&want.backends);
            }
            if namespace.port_backends != want.port_backends {
                namespace.port_backends.clone_from(&want.port_backends);
            }
            // The next plan finds differences faster if both states share their unchanged parts.
            let is_same = match namespace.is_furnished_as(want) {
                true => namespace.shares_tables_with(want),
                false => namespace == want,
            };
            if is_same {
                namespace.clone_from(want);
            }
        }
        if failures.is_empty() {
            return Vec::new();
        }
        let is_sealed = |n: &Namespace| n.links.values().any(|l| matches!(l.kind, LinkKind::SealedVxlan { .. }));
        let sealed = desired.world.namespaces.iter().filter(|(_, namespace)| is_sealed(namespace));
        let sealed: Vec<_> = sealed.map(|(key, _)| *key).collect();
        let lost = |failure: Failure| {
            // If the tunnels fail, report the failure for all networks that use them.
            let keys = if failure.namespace == NamespaceKey::Tunnels { &sealed[..] } else { &[failure.namespace] };
            keys.iter().map(|key| (Subject::from(*key), failure.reason.clone())).collect::<Vec<_>>()
        };
        failures.into_iter().flat_map(lost).collect()
    }

    /// Removes everything that rswarm has added to the kernel. Returns what could not be removed.
    ///
    /// # Errors
    ///
    /// If the kernel cannot be read.
    pub fn remove_all(&mut self) -> Result<Vec<(Subject, String)>, OverlayError> {
        self.read_all()?;
        self.fast.remove(&self.mirror, &mut self.kernel)?;
        // Keep forwarding enabled if containers of other programs, or other machines, may depend on it by now.
        let is_router = Version::BOTH.into_iter().any(|version| self.forwarded.is_accepted(version, &self.outside));
        if !self.has_guests && !is_router {
            self.kernel.close_host()?;
        }
        let mut failures = Vec::new();
        for _ in 0..ATTEMPTS {
            self.read_stale()?;
            failures = self.run(&Desired::default(), &mut Round::default());
            if self.stale.is_empty() {
                break;
            }
        }
        self.facts = None;
        self.was_read = false;
        Ok(failures)
    }
}
