//! Selects the tasks that need addresses.

use std::collections::BTreeSet;

use rswarm_store::State;
use rswarm_types::TaskId;
use rswarm_types::command::{Body, Caller, Change, Command};
use rswarm_types::{RequestId, TimestampMs};

/// Returns the tasks that should try to get addresses now: new tasks, and those for which another attempt would have a
/// different result than the last one.
///
/// A task that could not get addresses contains an error. To find out whether the result would be different now, this
/// function makes the attempt on a copy of the state.
pub(super) fn waiting(state: &State, unallocated: &BTreeSet<TaskId>) -> Vec<TaskId> {
    let was_refused = |id: &TaskId| state.task(*id).is_some_and(|task| !task.status.error.is_empty());
    let (refused, mut waiting): (Vec<TaskId>, Vec<TaskId>) = unallocated.iter().copied().partition(was_refused);
    if !refused.is_empty() {
        let asked = refused.iter().map(|task| Change::AllocateTask { task: *task }).collect();
        let command = Command {
            at: state.now(),
            wall: TimestampMs(0),
            request: RequestId(0),
            caller: Caller::default(),
            needs_level: 0,
            asked: None,
            author: None,
            body: Body::Reconcile(asked),
        };
        let changed = state.clone().apply(state.index() + 1, &command, [0; 32]).changed.tasks;
        waiting.extend(refused.into_iter().filter(|task| changed.contains(task)));
    }
    waiting
}
