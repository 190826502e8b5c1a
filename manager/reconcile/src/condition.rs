//! The verdict on a slot, with the facts that clients get as remarks on its tasks.

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::service::Service;
use rswarm_types::slot_condition::{Condition, Now, SlotCondition, slot_condition};
use rswarm_types::task::Slot;

use crate::orchestrate::restart;

/// Judges one slot. `now` is the cluster time.
pub fn of_slot<'a>(state: &'a State, service: &Service, slot: Slot, now: TimestampMs) -> Option<SlotCondition<'a>> {
    let tasks = state.tasks_of_slot(service.id, slot).map(AsRef::as_ref);
    let verdict = slot_condition(service, tasks, Now::Cluster(now))?;
    let is_lost = verdict.task.node.and_then(|id| state.node(id)).is_some_and(|node| node.is_lost());
    let condition = match verdict.condition {
        _ if is_lost && verdict.task.is_live() => Condition::Unknown,
        Condition::Waiting | Condition::Failing if restart::remark(state, verdict.task).is_some() => Condition::GivenUp,
        // A task in the state has a reason only if the cluster has stopped it.
        Condition::GivenUp => Condition::Stopped,
        condition => condition,
    };
    Some(SlotCondition { condition, ..verdict })
}
