//! Selects the tasks that need addresses.

use rswarm_types::TaskId;
use rswarm_types::command::{Body, Caller, Change, Command};
use rswarm_types::{RequestId, TimestampMs};

use super::memory::Memory;
use super::proposal::Proposal;

/// Number of refused tasks of each batch that are tried when an address may have become free. If they get addresses,
/// the next pass continues with further ones.
const PROBES: usize = 32;

/// Returns the tasks that should try to get addresses now: new tasks, and those for which another attempt would have a
/// different result than the last one.
///
/// A task that could not get addresses contains an error. To find out whether the result would be different now, this
/// function makes the attempt on a copy of the state.
pub(super) fn waiting(p: &mut Proposal<'_>, memory: &mut Memory) -> Vec<TaskId> {
    let (state, list) = (p.state, &mut memory.unallocated);
    if std::mem::take(&mut memory.has_free_addresses) {
        list.retry_oldest(PROBES);
    }
    let mut due = Vec::new();
    let batches = list.by_age(&mut list.awake().filter(|batch| memory.agenda.get(batch.0).is_none()));
    for batch in list.in_turn(&batches) {
        due.extend(list.take_due(batch, memory.budget.changes - due.len()));
    }
    p.work += due.len();
    let was_refused = |id: &TaskId| state.task(*id).is_some_and(|task| !task.status.error.is_empty());
    let (refused, mut waiting): (Vec<TaskId>, Vec<TaskId>) = due.into_iter().partition(was_refused);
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
        memory.has_free_addresses = !changed.is_empty();
        waiting.extend(refused.into_iter().filter(|task| changed.contains(task)));
    }
    waiting
}
