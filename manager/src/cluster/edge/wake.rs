//! Starts a task of a sleeping service when an edge holds a request for it.

use rswarm_types::ServiceId;

use crate::cluster::consensus::{Consensus, ProposeError};
use rswarm_reconcile::autoscale::wake::command;

/// Wakes those of the services that sleep.
///
/// The manager reads its local state, to save a round trip to the leader. If that state is outdated, the manager
/// proposes nothing, and the edge asks again.
pub async fn wake(consensus: &Consensus, services: Vec<ServiceId>) -> Result<(), ProposeError> {
    let Some(body) = command(&consensus.local().state, services) else { return Ok(()) };
    consensus.propose_own(body).await.map(drop)
}
