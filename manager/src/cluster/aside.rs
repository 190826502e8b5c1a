//! Runs long computations on another thread. On the runtime's own threads, they would delay Raft's heartbeats.

use rswarm_store::State;

/// Number of tasks from which a look at all of them takes too long for a thread of the runtime.
const MANY_TASKS: usize = 10_000;

/// Returns whether a look at all tasks or nodes of this state takes long.
pub(crate) fn is_large(state: &State) -> bool {
    state.task_count() > MANY_TASKS || state.size_factor() > 1
}

/// Returns the result of `work`. Short work runs at once, which saves two changes of thread and keeps simulations
/// repeatable.
pub(crate) async fn aside<T: Send + 'static>(is_long: bool, work: impl FnOnce() -> T + Send + 'static) -> T {
    if !is_long {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops the caller next.
        Err(_) => std::future::pending().await,
    }
}
