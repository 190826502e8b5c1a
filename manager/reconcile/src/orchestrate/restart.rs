//! Decides whether and when a finished task is replaced.

use std::fmt;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::message::TaskFailure;
use rswarm_types::service::Service;
use rswarm_types::spec::{RestartCondition, RestartPolicy};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::slots::{SlotView, TaskView};

/// The decision of the restart policy for a slot without a live task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Never,
    /// Decide again at this time.
    Wait(TimestampMs),
    Replace {
        start_after: TimestampMs,
        is_restart: bool,
    },
}

/// Applies the restart policy to the last task of a slot.
///
/// The restart delay and the number of attempts only apply to tasks that ended by themselves. Tasks that the cluster
/// stopped or that were lost with their node are replaced immediately, unless the service disables restarts.
///
/// If the task was running, its replacement is created immediately and prepared during the restart delay. If the task
/// never ran, the replacement is created after the delay, because preparing it would already be another attempt.
pub(super) fn verdict(
    state: &State,
    service: &Service,
    slot: &SlotView<'_>,
    last: &TaskView<'_>,
    now: TimestampMs,
) -> Verdict {
    let policy = &service.spec.task.restart;
    let task = last.task;
    // The first task of a new spec is not a restart, so neither the delay nor the attempts apply.
    let is_same_spec = task.spec_version == service.spec_version;
    let start_after = if is_same_spec { task.start_after } else { TimestampMs(0) };
    let at_once = Verdict::Replace { start_after, is_restart: false };
    if last.desired == DesiredState::Remove {
        // The slot was closed and has been opened again, so its history does not matter.
        return at_once;
    }
    if service.has_restarted_since(task) {
        return Verdict::Replace { start_after: TimestampMs(0), is_restart: false };
    }
    // The user has not asked for the return, so its failure must not use up the service's restarts.
    if super::stand_in::has_failed_at_home(service, task) {
        return at_once;
    }
    if !last.ended_by_itself() {
        let never_ran = task.status.state < TaskState::Assigned;
        let is_global = matches!(slot.slot, Slot::Node(_));
        // A move of a volume or a leader must not end a service for good. A job that may not be restarted never runs twice.
        let is_moved = (task.stop_reason().is_for_volume() || task.leader.is_some()) && !service.spec.mode.is_job();
        let is_asked_for = policy.condition != RestartCondition::None || is_global || never_ran || is_moved;
        return if is_asked_for { at_once } else { Verdict::Never };
    }
    if objection(state, service, task).is_some() {
        return Verdict::Never;
    }
    if !is_same_spec {
        return at_once;
    }
    let ended = task.status.applied;
    // If the task ended before its own restart delay was over, the next delay starts at the end of that one.
    let start_after = ended.max(task.start_after).after(policy.delay);
    let never_ran = task.status.state == TaskState::Rejected || ended < task.start_after;
    if never_ran && now < start_after {
        return Verdict::Wait(start_after);
    }
    Verdict::Replace { start_after, is_restart: !is_restarted_for_health(service, task) }
}

/// Returns whether a project's container has only ended because of its health check. Docker would not have stopped it,
/// so this restart is no attempt.
fn is_restarted_for_health(service: &Service, task: &Task) -> bool {
    service.spec.serves_while_unhealthy() && task.status.failure() == TaskFailure::Unhealthy
}

/// Why the restart policy does not allow a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Objection {
    Condition(RestartCondition),
    RunsOnce,
    Attempts(u64),
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Condition(condition) => write!(f, "not restarted: --restart-condition is {condition}"),
            Self::RunsOnce => f.write_str("not restarted: its compose file has no `restart`"),
            Self::Attempts(1) => f.write_str("not restarted again: its 1 attempt (--restart-max-attempts) is used up"),
            Self::Attempts(max) => {
                write!(f, "not restarted again: its {max} attempts (--restart-max-attempts) are used up")
            }
        }
    }
}

fn objection(state: &State, service: &Service, task: &Task) -> Option<Objection> {
    let RestartPolicy { condition, max_attempts, .. } = service.spec.task.restart;
    if !service.spec.is_restarted_with(&task.status) {
        return Some(if service.spec.runs_once() { Objection::RunsOnce } else { Objection::Condition(condition) });
    }
    (!has_attempts_left(state, service, task) && !is_restarted_for_health(service, task))
        .then_some(Objection::Attempts(max_attempts))
}

/// Returns the text that explains to users why the last task of a slot is not restarted.
pub fn remark(state: &State, task: &Task) -> Option<String> {
    let service = state.service(task.service).filter(|service| !service.removing && !service.spec.is_one_off())?;
    let is_done = service.spec.mode.is_job() && task.status.state == TaskState::Complete;
    let is_own_end = task.status.state.is_terminal() && task.desired_reason.is_empty() && !is_done;
    let age = |task: &Task| (task.spec_version, task.created, task.id);
    let is_last = || state.tasks_of_slot(task.service, task.slot).all(|view| age(view) <= age(task));
    if !is_own_end || task.spec_version != service.spec_version || !is_last() {
        return None;
    }
    objection(state, service, task).map(|objection| objection.to_string())
}

/// Returns whether the restart policy allows another attempt. The window ends when the task ended, not now. Otherwise,
/// a task would suddenly be restarted when old attempts leave the window.
fn has_attempts_left(state: &State, service: &Service, task: &Task) -> bool {
    let RestartPolicy { max_attempts, window, .. } = service.spec.task.restart;
    let history = state.restarts(service.id, task.slot).filter(|h| h.spec_version == service.spec_version);
    let Some(history) = history.filter(|_| max_attempts > 0) else { return true };
    let attempts = if window.is_zero() {
        history.attempts
    } else {
        history.times.iter().filter(|at| task.status.applied.since(**at) <= window).count() as u64
    };
    attempts < max_attempts
}
