//! Decides when connections to the tasks of a node that is down must end. This module is pure.
//!
//! The node may only have lost its link for a moment, so its tasks keep their connections at first. If managers replace
//! a task, its endpoint goes away. Other tasks, such as those of global services, wait for their node, and their clients
//! must not wait forever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rswarm_types::assignment::{Assignments, Peer};
use rswarm_types::{NodeId, Table};

/// How long the tasks of a node that is down keep their connections. It is longer than tasks with a volume wait for their
/// node by default, and than Swarm waits for a heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The other nodes that are down, and since when this node knows it.
#[derive(Debug, Default)]
pub struct Silence {
    since: BTreeMap<NodeId, Instant>,
    /// The rows that `since` is based on.
    peers: Table<Peer>,
}

impl Silence {
    /// Follows the orders, and returns the nodes that have been down for too long.
    pub fn overdue(&mut self, assignments: &Assignments, now: Instant) -> BTreeSet<NodeId> {
        let last = std::mem::replace(&mut self.peers, assignments.peers.clone());
        for change in assignments.peers.changes(&last) {
            if let Some(peer) = change.after().filter(|peer| !peer.is_up && peer.id != assignments.node.id) {
                self.since.entry(peer.id).or_insert(now);
            } else if let Some(peer) = change.before() {
                self.since.remove(&peer.id);
            }
        }
        self.since.iter().filter(|(_, since)| now >= **since + SILENCE_MAX).map(|(node, _)| *node).collect()
    }

    /// Returns when the next node becomes overdue.
    pub fn next(&self, now: Instant) -> Option<Instant> {
        self.since.values().map(|since| *since + SILENCE_MAX).filter(|due| *due > now).min()
    }
}

/// Returns the orders without the endpoints on these nodes.
pub fn without(assignments: &Arc<Assignments>, nodes: &BTreeSet<NodeId>) -> Arc<Assignments> {
    if nodes.is_empty() {
        return Arc::clone(assignments);
    }
    let mut less = Assignments::clone(assignments);
    let there = assignments.endpoints.iter().filter(|endpoint| nodes.contains(&endpoint.node));
    there.for_each(|endpoint| less.endpoints.remove(endpoint.task));
    Arc::new(less)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Cluster;

    #[test]
    fn only_a_node_that_stays_down_loses_its_endpoints() {
        let mut cluster = Cluster::new(&[[10, 99, 0, 1].into(), [10, 99, 0, 2].into()]);
        let network = cluster.network("back");
        let web = cluster.service("web", &[network], &[]);
        let (here, there) = (cluster.task(web, 0), cluster.task(web, 1));
        let (mut silence, start) = (Silence::default(), Instant::now());
        let mut at = |seconds: u64, is_up: bool| {
            cluster.peers.iter_mut().for_each(|peer| peer.is_up = is_up);
            let (orders, now) = (cluster.assignments(0), start + Duration::from_secs(seconds));
            let left = without(&orders, &silence.overdue(&orders, now));
            let next = silence.next(now).map(|next| (next - start).as_secs());
            (left.endpoints.iter().map(|endpoint| endpoint.task).collect::<Vec<_>>(), next)
        };
        assert_eq!(at(0, false), (vec![here, there], Some(20)));
        assert_eq!(at(4, true), (vec![here, there], None));
        assert_eq!(at(10, false), (vec![here, there], Some(30)));
        assert_eq!(at(29, false), (vec![here, there], Some(30)));
        assert_eq!(at(30, false), (vec![here], None));
        assert_eq!(at(31, true), (vec![here, there], None));
    }
}
