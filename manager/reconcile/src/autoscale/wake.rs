//! Wakes services that have scaled to zero.

use std::collections::BTreeSet;

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::command::{Body, Change};
use rswarm_types::sort::CollectExt;

/// Returns `None` if no service sleeps. Edges also ask while a task starts, and that must not fill the log.
pub fn command(state: &State, services: Vec<ServiceId>) -> Option<Body> {
    let services: BTreeSet<ServiceId> = services.into_iter().collect_tree();
    let changes: Vec<Change> = services.into_iter().filter_map(|id| state.service(id)?.wake()).collect();
    (!changes.is_empty()).then_some(Body::Reconcile(changes))
}
