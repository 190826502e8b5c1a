//! Runs previews on other threads, a few at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_api::{pb, status};
use rswarm_store::State;
use rswarm_types::limits::{PREVIEW_WAIT_MS, PREVIEW_WORK_MAX, PREVIEWS_MAX};
use rswarm_types::{NodeId, TimestampMs};
use tokio::sync::Semaphore;
use tonic::Status;

use rswarm_review::preview::{add_effects, add_tasks, plan_loss};

/// Adds the effects on tasks to planned services. `after` is the state with the change.
pub(crate) async fn with_effects(
    mut services: Vec<pb::PlannedService>,
    before: &State,
    after: &State,
    now: TimestampMs,
) -> Result<Vec<pb::PlannedService>, Status> {
    let (before, after) = (before.clone(), after.clone());
    compute(move |work| {
        add_effects(&mut services, &before, after, now, work);
        services
    })
    .await
}

/// Adds the fate of each task to the plan of a drain.
pub(crate) async fn with_tasks(
    mut plan: pb::DrainPlan,
    state: &State,
    node: NodeId,
    now: TimestampMs,
) -> Result<pb::DrainPlan, Status> {
    let state = state.clone();
    let result = compute(move |work| add_tasks(&mut plan, &state, node, now, work).map(|()| plan)).await?;
    result.map_err(|refusal| status::from_refusal(&refusal))
}

/// Returns what the loss of these nodes would do.
pub(crate) async fn of_loss(state: State, nodes: BTreeSet<NodeId>, now: TimestampMs) -> Result<pb::LossPlan, Status> {
    compute(move |work| plan_loss(&state, &nodes, now, work)).await?.map_err(|refusal| status::from_refusal(&refusal))
}

/// Runs a preview on another thread, so that it cannot delay heartbeats. The preview gets the limit of its work.
async fn compute<T: Send + 'static>(preview: impl FnOnce(usize) -> T + Send + 'static) -> Result<T, Status> {
    static TURNS: Semaphore = Semaphore::const_new(PREVIEWS_MAX);
    let turn = tokio::time::timeout(Duration::from_millis(PREVIEW_WAIT_MS), TURNS.acquire()).await.ok();
    // A busy manager gives an estimate and no error, because `stack diff` must not fail for its task effects.
    let work = if turn.is_some() { PREVIEW_WORK_MAX } else { PREVIEW_WORK_MAX / 50 };
    let running = tokio::task::spawn_blocking(move || {
        // The thread keeps the turn even if the caller has gone.
        let _turn = turn;
        preview(work)
    });
    running.await.map_err(|error| Status::internal(format!("the preview has failed: {error}")))
}
