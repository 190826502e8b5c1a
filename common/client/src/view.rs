//! Typed forms of the managers' responses.

use std::collections::BTreeMap;

use rswarm_api::{Wire, WireError, pb};
use rswarm_types::NodeId;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::task::Task;

/// A node with the information that only managers have.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    pub node: Node,
    pub is_leader: bool,
    pub is_reachable: bool,
    /// Whether this is the node whose daemon was asked.
    pub is_self: bool,
    /// Reason why a manager does not work properly; empty if there is none.
    pub manager_note: String,
    /// Whether the node still needs a certificate of the new root.
    pub awaits_certificate: bool,
}

/// A service with the numbers of its tasks.
#[derive(Clone, Debug, Default)]
pub struct ServiceView {
    pub service: Service,
    pub running: u64,
    pub desired: u64,
    /// Number of tasks that exited with code 0. For a job, only the current run counts.
    pub completed: u64,
    /// Sentences about who reaches the ports. Lists of services do not have them.
    pub reach: Vec<String>,
    /// The wall time at which the service's stack is removed.
    pub stack_expires_at: Option<rswarm_types::TimestampMs>,
}

/// A snapshot of a service and its tasks.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The service, or `None` if it was removed.
    pub service: Option<ServiceView>,
    pub tasks: Vec<Task>,
}

/// Hostnames by node id.
pub type NodeNames = BTreeMap<NodeId, String>;

impl NodeView {
    /// # Errors
    /// If this version does not understand the response.
    pub fn read(pb: pb::NodeView) -> Result<Self, WireError> {
        Ok(Self {
            node: Wire::from_pb(pb.node.ok_or(WireError::Missing("NodeView.node"))?)?,
            is_leader: pb.is_leader,
            is_reachable: pb.is_reachable,
            is_self: pb.is_self,
            manager_note: pb.manager_note,
            awaits_certificate: pb.awaits_certificate,
        })
    }
}

impl ServiceView {
    /// Filter keys for services.
    pub const FILTERS: [&str; 5] = ["id", "label", "mode", "name", "runtime"];

    /// # Errors
    /// If this version does not understand the response.
    pub fn read(pb: pb::ServiceView) -> Result<Self, WireError> {
        Ok(Self {
            service: Wire::from_pb(pb.service.ok_or(WireError::Missing("ServiceView.service"))?)?,
            running: pb.running,
            desired: pb.desired,
            completed: pb.completed,
            reach: pb.reach,
            stack_expires_at: (pb.stack_expires_at > 0).then_some(rswarm_types::TimestampMs(pb.stack_expires_at)),
        })
    }
}

impl Progress {
    /// # Errors
    /// If this version does not understand the message.
    pub fn read(pb: pb::ServiceProgress) -> Result<Self, WireError> {
        if pb.removed {
            return Ok(Self::default());
        }
        let service = pb.service.ok_or(WireError::Missing("ServiceProgress.service"))?;
        Ok(Self { service: Some(ServiceView::read(service)?), tasks: Wire::from_pb(pb.tasks)? })
    }
}

/// Returns the display name of each node.
pub fn node_names(nodes: &[NodeView]) -> NodeNames {
    nodes.iter().map(|view| (view.node.id, view.node.display_name())).collect()
}
