//! Measures the MTU of the paths to other nodes, and adjusts the networks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rswarm_types::NodeId;
use rswarm_types::site::{is_on_link, link_address};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Overlay, OverlayError};
use crate::model::sharing::entries_beyond;
use crate::partners::Places;
use crate::path_mtu;
use crate::shell::Shell;

/// Interval for measuring paths again, because routes can change. Each measurement takes a round trip.
const PATH_PERIOD: Duration = Duration::from_secs(600);
/// Interval for a path with a reduced MTU, so that the full size is used soon after a repair.
const NARROW_PERIOD: Duration = Duration::from_secs(60);
/// Interval for nodes that have not answered, and for those at other sites, whose tunnel can take another path.
const UNSURE_PERIOD: Duration = Duration::from_secs(5);
const _: () = assert!(NARROW_PERIOD.as_secs() < PATH_PERIOD.as_secs());

impl Overlay {
    /// Returns a receiver for the MTU of the data path's interface; 0 if unknown.
    pub fn path_mtu(&self) -> watch::Receiver<u32> {
        self.inner.path_mtu.subscribe()
    }

    /// Publishes the MTU.
    pub(super) fn note_path(&self, shell: &Shell) {
        let now = shell.path.as_ref().map_or(0, |(_, mtu)| *mtu);
        self.inner.path_mtu.send_if_modified(|known| std::mem::replace(known, now) != now);
    }

    /// Publishes the nodes to measure. Call this when the host's properties are known.
    pub(super) fn note_peers(&self, peers: Places) {
        self.inner.peers.send_if_modified(|known| std::mem::replace(known, peers) != *known);
    }

    /// Measures the path to each node when it appears and then regularly, and reduces the MTU of networks on nodes with
    /// a narrow path. Never returns.
    pub async fn follow_paths(&self) {
        let mut peers = self.inner.peers.subscribe();
        let mut path_mtu = self.path_mtu();
        let (mut measured, mut narrow) = (Places::new(), Vec::<NodeId>::new());
        let (mut unsure, mut unsure_at) = (Vec::<NodeId>::new(), Instant::now());
        let mut changed_at = Instant::now();
        let (mut all_at, mut narrow_at) = (Instant::now(), Instant::now());
        loop {
            let (now, began) = (peers.borrow_and_update().clone(), Instant::now());
            if all_at <= began {
                (measured, all_at) = (Places::new(), began + PATH_PERIOD);
            }
            if narrow_at <= began {
                for node in &narrow {
                    measured.remove(node);
                }
                narrow_at = began + NARROW_PERIOD;
            }
            if unsure_at <= began {
                // A node that stays silent waits for the next measurement of all paths.
                let is_far = |node: &NodeId| now.get(node).is_some_and(|(address, _)| is_on_link(*address));
                for node in unsure.drain(..).filter(|node| began < changed_at + NARROW_PERIOD || is_far(node)) {
                    measured.remove(&node);
                }
                unsure_at = began + UNSURE_PERIOD;
            }
            match self.measure(entries_beyond(&now, &measured).into_iter().collect(), &mut unsure).await {
                Ok(found) => (measured, narrow) = (now, found),
                Err(error) => {
                    tracing::warn!(error = error.report(), "cannot measure the paths to other nodes; retrying");
                    all_at = Instant::now() + NARROW_PERIOD;
                }
            }
            tokio::select! {
                _ = peers.changed() => changed_at = Instant::now(),
                // All paths start at this interface, so measure them again.
                _ = path_mtu.changed() => all_at = Instant::now(),
                () = tokio::time::sleep_until(all_at.min(narrow_at)) => {}
                () = tokio::time::sleep_until(unsure_at), if !unsure.is_empty() => {}
            }
        }
    }

    /// Measures the paths to these nodes and adjusts the networks. Returns all nodes whose path has a reduced MTU.
    /// Adds those to `unsure` that must be measured again soon.
    async fn measure(
        &self,
        nodes: BTreeMap<NodeId, (IpAddr, u32)>,
        unsure: &mut Vec<NodeId>,
    ) -> Result<Vec<NodeId>, OverlayError> {
        let state = self.inner.state.lock().await;
        let (needed, node, own) = (state.shell.needed_mtu(), state.ordered.node.clone(), self.inner.address);
        let (link_mtu, overhead) =
            state.shell.facts.as_ref().map_or((0, 0), |facts| (facts.link_mtu(), facts.link_overhead()));
        drop(state);
        let (far, near) = nodes.values().copied().partition(|(address, _)| is_on_link(*address));
        let measured = tokio::task::spawn_blocking(move || {
            let mut all = path_mtu::narrow_paths(node.cluster, own, &near, needed)?;
            // The link may not exist yet. Its nodes are measured again soon.
            let inside = path_mtu::narrow_paths(node.cluster, link_address(node.number), &far, link_mtu)
                .inspect_err(|error| tracing::debug!(%error, "cannot measure the paths to other sites"))
                .unwrap_or_default();
            all.narrow.extend(
                inside.narrow.into_iter().map(|path| path_mtu::Narrow { carries: path.carries + overhead, ..path }),
            );
            Ok(all)
        });
        let measured = measured.await.map_err(|_| OverlayError::Ended)?.map_err(OverlayError::Paths)?;
        let found = path_mtu::by_node(&measured.narrow, &nodes);
        let is_unsure = |address: &IpAddr| is_on_link(*address) || measured.silent.contains(address);
        let again = nodes.iter().filter(|(node, (address, _))| is_unsure(address) && !found.contains_key(*node));
        unsure.extend(again.map(|(node, _)| *node).take(crate::partners::SMALL_CLUSTER_MAX));
        let mut state = self.lock().await;
        let peers = self.inner.peers.borrow().clone();
        let Some(facts) = &mut state.shell.facts else { return Ok(Vec::new()) };
        let mut now = facts.narrow_paths.clone();
        now.retain(|node, _| peers.contains_key(node) && !nodes.contains_key(node));
        now.extend(found);
        let narrow: Vec<NodeId> = now.keys().copied().collect();
        if facts.narrow_paths == now {
            return Ok(narrow);
        }
        for (node, carries) in now.iter().filter(|(node, carries)| facts.narrow_paths.get(*node) != Some(*carries)) {
            tracing::warn!(node.id = %node, carries, needed, "the path MTU is too small; lowering the MTU of networks");
        }
        if narrow.is_empty() {
            tracing::info!("all paths have the required MTU again");
        }
        facts.narrow_paths = now;
        state.settled = None;
        let sandboxes = state.shell.sandboxes.clone();
        self.converge_muted(state, &sandboxes).await?;
        Ok(narrow)
    }
}
