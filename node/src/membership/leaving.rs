//! Asks the cluster to change the role of a node that leaves.

use std::time::Duration;

use rswarm_manager::cluster::consensus::{Consensus, ProposeError};
use rswarm_types::command::Body;
use rswarm_types::spec::{NodeSpec, Role};
use rswarm_types::{NodeId, Refusal};
use tokio::time::Instant;

/// Maximum time to repeat the change if the node's record changes at the same time.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Changes the assigned role of a node.
///
/// # Errors
///
/// Returns the answer of the managers.
pub async fn ask_for_role(consensus: &Consensus, id: NodeId, role: Role) -> Result<(), String> {
    let deadline = Instant::now() + ASK_TIMEOUT;
    loop {
        let Some(node) = consensus.local().state.node(id).cloned() else { return Ok(()) };
        let spec = NodeSpec { role, ..node.spec.clone() };
        let body = Body::UpdateNode { node: node.id, version: node.meta.version, spec };
        match consensus.propose_own(body).await {
            Ok(_) => return Ok(()),
            // The node has changed in the meantime, so retry with the new version.
            Err(ProposeError::Refused(Refusal::Stale { .. })) if Instant::now() < deadline => {}
            Err(error) => return Err(error.to_string()),
        }
    }
}
