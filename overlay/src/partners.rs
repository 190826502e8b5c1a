//! Selects the nodes to which this node measures the path. This module is pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use imbl::OrdMap;
use rswarm_types::assignment::{Assignments, Endpoint, Peer};
use rswarm_types::edge::network::edge_of;
use rswarm_types::{NodeId, Table};

/// Number of nodes up to which each node prepares for traffic with all others. Larger clusters leave out the nodes
/// without a task that this node can reach.
pub const SMALL_CLUSTER_MAX: usize = 250;

/// Address of each node and the MTU of its interface; 0 if unknown.
pub type Places = OrdMap<NodeId, (IpAddr, u32)>;

/// The other nodes that are up, and to which this node may open connections.
#[derive(Debug, Default)]
pub struct Partners {
    /// The rows that `places` is based on.
    peers: Table<Peer>,
    endpoints: Table<Endpoint>,
    /// Number of endpoints on each node that has any, without its edge.
    counts: BTreeMap<NodeId, usize>,
    pub places: Places,
}

impl Partners {
    /// Applies the differences from the last orders. `own` is this node's data path address.
    pub fn follow(&mut self, orders: &Assignments, own: IpAddr) {
        let peers = std::mem::replace(&mut self.peers, orders.peers.clone());
        let endpoints = std::mem::replace(&mut self.endpoints, orders.endpoints.clone());
        let mut dirty = BTreeSet::new();
        dirty.extend(orders.peers.changes(&peers).filter_map(|c| c.before().or(c.after())).map(|peer| peer.id));
        let is_small = orders.peers.len() <= SMALL_CLUSTER_MAX;
        let has_moved = peers
            .get(orders.node.id)
            .is_some_and(|own| (&own.site, own.is_apart) != (&orders.node.site, orders.node.is_apart));
        if has_moved || is_small != (peers.len() <= SMALL_CLUSTER_MAX) {
            dirty.extend(orders.peers.iter().map(|peer| peer.id));
        }
        for change in orders.endpoints.changes(&endpoints) {
            for (endpoint, step) in [(change.before(), -1), (change.after(), 1)] {
                let Some(node) = endpoint.filter(|e| e.task != edge_of(e.node)).map(|e| e.node) else { continue };
                let count = self.counts.remove(&node).unwrap_or(0).saturating_add_signed(step);
                self.counts.extend((count > 0).then_some((node, count)));
                dirty.insert(node);
            }
        }
        for node in dirty {
            let is_wanted = node != orders.node.id && (is_small || self.counts.contains_key(&node));
            match orders
                .peers
                .get(node)
                .filter(|p| is_wanted && p.is_up && (orders.is_far(p) || p.address.is_ipv4() == own.is_ipv4()))
            {
                Some(peer) if orders.is_far(peer) => self.places.insert(node, (orders.address_of(peer), 0)),
                Some(peer) => self.places.insert(node, (peer.address, peer.path_mtu)),
                None => self.places.remove(&node),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Cluster;

    #[test]
    fn a_large_cluster_measures_only_the_paths_to_nodes_with_known_tasks() {
        let addresses: Vec<IpAddr> = (0..=SMALL_CLUSTER_MAX).map(|n| [10, 99, 0, n as u8].into()).collect();
        let mut cluster = Cluster::new(&addresses);
        let mut partners = Partners::default();
        let mut measured = |cluster: &Cluster| {
            partners.follow(&cluster.assignments(0), addresses[0]);
            partners.places.keys().map(|node| node.0).collect::<Vec<_>>()
        };
        assert!(measured(&cluster).is_empty());
        let network = cluster.network("back");
        let web = cluster.service("web", &[network], &[]);
        for node in [0, 4, 6, 6, 8] {
            cluster.task(web, node);
        }
        cluster.tasks[4].task.id = edge_of(NodeId(9));
        assert_eq!(measured(&cluster), [5, 7]);
        cluster.tasks.truncate(3);
        cluster.peers[4].is_up = false;
        assert_eq!(measured(&cluster), [7]);
        cluster.tasks.truncate(2);
        assert!(measured(&cluster).is_empty());
        cluster.peers.pop();
        assert_eq!(measured(&cluster).len(), SMALL_CLUSTER_MAX - 2);
    }
}
