//! Starts a task of a sleeping service when an edge holds a request for it.

use std::collections::BTreeSet;

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::command::{Body, Change};
use rswarm_types::sort::CollectExt;

use crate::consensus::{Consensus, ProposeError};

/// Wakes those of the services that sleep.
///
/// This manager's own state decides, which saves a round trip to the leader. If the state is outdated, nothing
/// happens, and the edge asks again.
pub async fn wake(consensus: &Consensus, services: Vec<ServiceId>) -> Result<(), ProposeError> {
    let Some(body) = command(&consensus.local().state, services) else { return Ok(()) };
    consensus.propose_own(body).await.map(drop)
}

/// Returns `None` if no service sleeps. Edges also ask while a task starts, and that must not fill the log.
pub(crate) fn command(state: &State, services: Vec<ServiceId>) -> Option<Body> {
    let services: BTreeSet<ServiceId> = services.into_iter().collect_tree();
    let changes: Vec<Change> = services.into_iter().filter_map(|id| state.service(id)?.wake()).collect();
    (!changes.is_empty()).then_some(Body::Reconcile(changes))
}
