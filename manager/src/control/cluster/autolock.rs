//! Waits until the managers' disks follow the cluster's autolock settings.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rswarm_api::pb;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::spec::Role;
use tonic::{Request, Status};

use crate::control::ControlService;

/// Maximum time to wait until another manager has written its keys and got a new certificate.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);
/// Like `APPLIED_WITHIN`, for a manager whose node is down. The manager may still run although the node's worker has
/// stopped.
const DOWN_APPLIED_WITHIN: Duration = Duration::from_millis(500);

impl ControlService {
    /// Locks or unlocks the disk of this manager, and then those of all others at the same time. Without this, a
    /// manager that restarts directly after the change would still use the old settings.
    pub(in crate::control) async fn apply_autolock(
        &self,
        request: Request<pb::ApplyAutolockRequest>,
    ) -> Result<pb::ApplyAutolockReply, Status> {
        self.permit(&request, "ApplyAutolock")?;
        let applied = self.core.autolock.apply().await;
        applied.map_err(|why| {
            Status::unavailable(format!(
                "this manager's disk does not follow the cluster's autolock setting yet, and tries again: {why}"
            ))
        })?;
        if request.get_ref().only_this {
            return Ok(pb::ApplyAutolockReply::default());
        }
        let state = self.core.consensus.local().state;
        let others = state.nodes().filter(|node| node.membership.role == Role::Manager && node.id != self.node);
        let pending = join_all(others.map(|node| self.pending(Arc::clone(node)))).await;
        Ok(pb::ApplyAutolockReply { pending: pending.into_iter().flatten().collect() })
    }

    /// Returns the reason why another manager does not use the new settings yet, or `None` if it does.
    async fn pending(&self, node: Arc<Node>) -> Option<pb::PendingManager> {
        let patience = if node.status.state == NodeState::Ready { APPLIED_WITHIN } else { DOWN_APPLIED_WITHIN };
        let applied = match node.description.control_address {
            Some(address) => self.peers.apply_autolock(address, patience).await,
            None => Err("has no known address".into()),
        };
        applied.err().map(|reason| pb::PendingManager { name: node.display_name(), reason })
    }
}
