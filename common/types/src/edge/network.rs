//! The encrypted overlay network on which edges reach tasks.
//!
//! The cluster creates it for the first service with routes, and attaches the tasks of such services. Each edge is
//! attached like a standalone container of its node. Tasks cannot reach or look up each other on this network.

use crate::assignment::AssignedTask;
use crate::id::{NetworkId, NodeId, TaskId};
use crate::task::Attachment;

pub const EDGE_NETWORK: NetworkId = NetworkId(0xed9e_5c1b_7a40_4f6d_9e83_2b61_c0d7_a915);
pub const EDGE_NETWORK_NAME: &str = "rswarm-edge";

/// Returns the id under which a node's edge is attached to the network.
#[must_use]
pub fn edge_of(node: NodeId) -> TaskId {
    TaskId(node.0 ^ EDGE_NETWORK.0)
}

impl AssignedTask {
    /// Returns the attachments to the networks that the user chose, which are all except the edge's.
    pub fn chosen_attachments(&self) -> impl Iterator<Item = &Attachment> {
        self.attachments.iter().filter(|attachment| attachment.network != EDGE_NETWORK)
    }
}
