//! Selects the implementation of encrypted networks: the kernel if it supports WireGuard, and otherwise netd.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::NodeId;
use rswarm_types::assignment::Peer;
use rswarm_types::examination::Echo;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Protocol;

use super::Shell;
use crate::model::{LinkKind, NamespaceKey, names};
use crate::overlay::OverlayError;
use crate::tunnel_plan::plan;
use rswarm_netd::PublishedPort;
use rswarm_netd::tunnel::address::inner_address;
use rswarm_netd::{TunnelPlan, port_problem};

/// Path at which netd finds the host's network namespace.
const NETDS_NAMESPACE: &str = "/proc/self/ns/net";

impl Shell {
    /// Returns the tunnels that the tasks need, for either implementation.
    fn tunnel_plan(&self) -> Option<TunnelPlan> {
        let node = &self.assignments.node;
        if !node.has_sites && !node.tries_tunnels && !self.assignments.networks.iter().any(|network| network.encrypted)
        {
            return None;
        }
        let made = |network| {
            let is_link = network == crate::desired::sites::LINK_NETWORK;
            if is_link || self.assignments.networks.get(network).is_some_and(|network| network.ingress) {
                let device = self.mirror.host().links.get(if is_link { names::SITE_LINK } else { names::INGRESS });
                return device.filter(|link| link.kind == LinkKind::Tap).map(|_| NETDS_NAMESPACE.into());
            }
            let key = NamespaceKey::Network(network);
            let has_tap = self.mirror.namespaces.get(&key).is_some_and(|n| n.links.contains_key(names::TAP));
            has_tap.then(|| self.kernel.pin(key))
        };
        plan(&self.assignments, &self.tasks(), self.data_path, &self.tunnel_keys, made)
    }

    /// Returns the tunnels for netd.
    pub fn tunnels(&self) -> Option<TunnelPlan> {
        let facts = self.facts.as_ref().filter(|facts| !facts.is_sealed_by_kernel)?;
        self.tunnel_plan().map(|plan| crate::site_paths::steer(plan, &facts.paths))
    }

    /// Selects the implementation when the first encrypted network is needed. It stays until there is none left,
    /// because a change would interrupt connections.
    pub(super) fn decide_sealing(&mut self) {
        let Some(plan) = self.tunnel_plan() else { return };
        let has = |is_it: fn(&LinkKind) -> bool| {
            let mut links = self.mirror.namespaces.values().flat_map(|namespace| namespace.links.values());
            links.any(|link| is_it(&link.kind))
        };
        let by_kernel = has(|kind| matches!(kind, LinkKind::WireGuard | LinkKind::SealedVxlan { .. }));
        let by_netd = has(|kind| *kind == LinkKind::Tap);
        let is_sealed_by_kernel = by_kernel || !by_netd && !self.seals_in_user_space && self.kernel.has_wireguard();
        let tunnels = self.mirror.namespaces.get(&NamespaceKey::Tunnels);
        let is_up = tunnels.and_then(|n| n.links.get(names::WIREGUARD)).is_some_and(|link| link.is_up);
        let port = PublishedPort { port: plan.local.port(), protocol: Protocol::Udp, address: None };
        let problem = || self.kernel.enter(NamespaceKey::Host, || Ok(port_problem(port))).unwrap_or_default();
        let problem = (is_sealed_by_kernel && !is_up).then(problem).flatten();
        let Some(facts) = &mut self.facts else { return };
        if is_sealed_by_kernel {
            facts.tunnel_problem = problem;
        }
        if is_sealed_by_kernel != facts.is_sealed_by_kernel {
            tracing::info!(by_kernel = is_sealed_by_kernel, "selected who encrypts networks");
        }
        facts.is_sealed_by_kernel = is_sealed_by_kernel;
        facts.tunnel_keys.clone_from(&self.tunnel_keys);
        facts.met.clone_from(&self.met);
    }

    /// Starts a session with all peers of the kernel's tunnels that have none.
    pub fn greet_peers(&mut self) {
        let tunnels = self.mirror.namespaces.get(&NamespaceKey::Tunnels);
        let peers: Vec<_> = tunnels.iter().flat_map(|tunnels| tunnels.wireguard.peers.keys().copied()).collect();
        for key in peers {
            if let Err(error) = self.kernel.greet(key) {
                tracing::debug!(%key, %error, "cannot start a session with a peer");
            }
        }
    }

    /// Reads the peers of the kernel's tunnels, and whether they have a session.
    ///
    /// # Errors
    ///
    /// If the kernel does not return them.
    pub fn sessions(&mut self) -> Result<BTreeMap<NodeId, Echo>, OverlayError> {
        if !self.mirror.namespaces.contains_key(&NamespaceKey::Tunnels) {
            return Ok(BTreeMap::new());
        }
        self.stale.insert(NamespaceKey::Tunnels);
        self.read_stale()?;
        let planned = self.tunnel_plan().map(|plan| plan.peers).unwrap_or_default();
        let planned: BTreeSet<_> = planned.iter().map(|peer| peer.inner).collect_tree();
        let nodes = self.assignments.peers.iter().filter(|peer| planned.contains(&inner_address(peer.number)));
        let echo = |is_met| Echo { is_answered: is_met, is_heard: is_met };
        let met = |peer: &Peer| peer.tunnel_keys.iter().any(|key| self.met.contains_key(key));
        Ok(nodes.map(|peer| (peer.id, echo(met(peer)))).collect())
    }
}
