//! Detects that the leader's daemon has exited, so that another manager can be elected immediately. When the daemon
//! exits, the kernel of its host closes its connections and refuses new ones. The other managers notice this.

use rswarm_types::NodeId;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::core::Core;

impl Core {
    /// Handles the end of a connection from a node's manager. If the node was the leader, checks whether its daemon has
    /// ended, because the connection may have failed for another reason.
    pub async fn hung_up(&self, node: NodeId) {
        let status = self.consensus.engine().status();
        let Some((leader, address)) = status.leader else { return };
        let is_leader = self.consensus.local().state.node(node).is_some_and(|n| n.membership.member.0 == leader.0);
        let Ok(address) = address.parse() else { return };
        if is_leader && leader != status.member && self.consensus.peers().is_gone(address).await {
            tracing::info!(node.id = %node, "the leader's daemon has stopped");
            self.consensus.engine().leader_ended(leader).await;
        }
    }

    /// Calls [`Core::hung_up`] when the returned guard is dropped.
    pub(crate) fn when_dropped(&self, node: NodeId) -> DropGuard {
        let dropped = CancellationToken::new();
        let (core, guard) = (self.clone(), dropped.clone().drop_guard());
        self.tasks().spawn(async move {
            let wait = async {
                dropped.cancelled().await;
                core.hung_up(node).await;
            };
            core.stopping().run_until_cancelled(wait).await;
        });
        guard
    }
}
