//! Provides the gossip of the worker to the manager on the same node.

use rswarm_manager::cluster::liveness::{Gossip, GossipStatus};
use rswarm_types::NodeId;
use rswarm_worker::Worker;

/// Gossip of this node.
pub struct OwnGossip(pub Worker);

impl Gossip for OwnGossip {
    fn says(&self, node: NodeId) -> GossipStatus {
        match self.0.is_dead(node) {
            Some(true) => GossipStatus::Dead,
            Some(false) => GossipStatus::Alive,
            None => GossipStatus::Nothing,
        }
    }
}
