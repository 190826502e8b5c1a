//! The verdict on a slot, with the facts that clients get as remarks on its tasks.

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::service::Service;
use rswarm_types::slot_condition::{self, Condition, FAILURES_MIN, Now, SlotCondition, slot_condition};
use rswarm_types::task::Slot;

use crate::orchestrate::restart;

/// Judges one slot. `now` is the cluster time.
pub fn of_slot<'a>(state: &'a State, service: &Service, slot: Slot, now: TimestampMs) -> Option<SlotCondition<'a>> {
    let tasks = state.tasks_of_slot(service.id, slot).map(AsRef::as_ref);
    let verdict = slot_condition(service, tasks, Now::Cluster(now))?;
    let is_lost = verdict.task.node.and_then(|id| state.node(id)).is_some_and(|node| node.is_lost());
    let has_forgotten_failures = || {
        let is_cut_off = verdict.is_series_open && !verdict.failures.is_empty();
        is_cut_off && has_many_restarts(state, service, slot) && has_short_history(state, service, slot)
    };
    let condition = match verdict.condition {
        _ if is_lost && verdict.task.is_live() => Condition::Unknown,
        Condition::Running if state.frozen_by(verdict.task).is_some() => Condition::Frozen,
        Condition::Waiting | Condition::Failing if restart::remark(state, verdict.task).is_some() => Condition::GivenUp,
        // A task in the state has a reason only if the cluster has stopped it.
        Condition::GivenUp => Condition::Stopped,
        Condition::Starting | Condition::Waiting | Condition::Running if has_forgotten_failures() => Condition::Failing,
        condition => condition,
    };
    Some(SlotCondition { condition, ..verdict })
}

/// See [`slot_condition::in_start_period`].
pub fn in_start_period(state: &State, service: &Service, now: TimestampMs) -> u64 {
    let tasks = Vec::from_iter(state.tasks_of_service(service.id).map(AsRef::as_ref));
    slot_condition::in_start_period(service, tasks.into_iter(), Now::Cluster(now))
}

/// Returns whether the service's version was restarted in a slot as often as a failing one.
pub(crate) fn has_many_restarts(state: &State, service: &Service, slot: Slot) -> bool {
    let history = state.restarts(service.id, slot).filter(|history| history.spec_version == service.spec_version);
    history.is_some_and(|history| history.attempts >= FAILURES_MIN as u64)
}

/// Returns whether the task history of a slot has too few ended tasks to show a whole series of failures.
pub(crate) fn has_short_history(state: &State, service: &Service, slot: Slot) -> bool {
    let tasks = state.tasks_of_slot(service.id, slot).filter(|task| task.spec_version == service.spec_version);
    tasks.filter(|task| task.ended_by_itself()).count() < FAILURES_MIN
}
