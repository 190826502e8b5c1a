//! Finds out why a service does not start, and whether it still can.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::message::{Cause, StopReason, bare_error, blames, lists_unmet, unmet};
use rswarm_types::parse::format_duration;
use rswarm_types::service::{UpdateState, UpdateStatus};
use rswarm_types::slot_condition::Condition;
use rswarm_types::spec::{FailureAction, UpdateConfig};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::{SlotView, Verdict, is_being_updated};
use crate::view::ServiceView;
use rswarm_types::message::TaskFailure;

/// Managers create missing tasks within this time, unless there is no leader.
const DECIDED_WITHIN: Duration = Duration::from_secs(5);

/// Returns what prevents a service from reaching its desired state. `None`: it is making progress.
pub(super) fn of(
    view: &ServiceView,
    slots: &BTreeMap<Slot, SlotView<'_>>,
    tasks: &[&Task],
    now: TimestampMs,
) -> Option<Verdict> {
    let unwell = || slots.values().filter(|slot| !slot.is_good);
    let managers_judge = judged_by_managers(view);
    let verdicts = unwell().filter_map(|slot| {
        let ends = || {
            given_up(slot)
                .or_else(|| never_healthy(slot.task))
                .or_else(|| failed_until_later(view, slot.task, tasks))
                .or_else(|| keeps_failing(slot))
        };
        let has_no_node = || finds_no_node(slot.task, tasks, now);
        match managers_judge {
            Some(config) if config.progress_deadline.is_zero() => has_no_node(),
            Some(_) => None,
            None => ends().or_else(has_no_node),
        }
    });
    // Final problems come first. Among the others, the oldest problem comes first, and waiting comes last.
    verdicts.min_by_key(|verdict| match verdict {
        Verdict::Wait(_) => (2, TimestampMs(0)),
        Verdict::Struggles { since, .. } => (1, *since),
        _ => (0, TimestampMs(0)),
    })
}

/// Returns a problem if a compose project's task keeps running although its first health checks have failed.
fn never_healthy(task: &Task) -> Option<Verdict> {
    let is_unhealthy = task.status.failure() == TaskFailure::Unhealthy;
    (is_unhealthy && task.is_live()).then(|| Verdict::Struggles {
        since: task.meta.updated_at,
        why: format!(
            "task {}: {}\n       it keeps running; look at: rswarm service logs {}",
            task.short_name(),
            task.status.error,
            task.spec.name
        ),
    })
}

/// Returns a problem if a task stays on an unavailable node because its volumes are there, and no other task makes
/// progress. The task may still have the previous spec, because no new task has replaced it.
pub(super) fn held(slots: &BTreeMap<Slot, SlotView<'_>>, tasks: &[&Task], since: TimestampMs) -> Option<Verdict> {
    let is_held = |task: &Task| task.desired <= DesiredState::Running && task.stop_reason() == StopReason::WaitsForData;
    let task = tasks.iter().find(|task| is_held(task))?;
    let is_all = slots.values().all(|slot| slot.is_good || is_held(slot.task));
    let (name, look) = (task.short_name(), format!("look at: rswarm service ps --explain {}", task.spec.name));
    let why = format!("task {name} was not moved: {}\n       {look}", task.desired_reason);
    is_all.then_some(Verdict::Struggles { since, why })
}

/// Returns a verdict if a task waits at the gate. A backup may take long, and is no problem.
pub(super) fn gated(tasks: &[&Task], since: TimestampMs) -> Option<Verdict> {
    tasks.iter().filter(|task| task.is_live()).find_map(|task| match task.stop_reason() {
        StopReason::WaitsForBackup => Some(Verdict::Wait(None)),
        StopReason::WaitsForJobs => Some(Verdict::Blocked { since, why: task.desired_reason.clone() }),
        StopReason::Held => {
            Some(Verdict::Struggles { since, why: format!("task {} {}", task.short_name(), task.desired_reason) })
        }
        // Only the task's node knows that a folder is lost.
        _ if !task.is_unplaced() && task.status.failure() == TaskFailure::Held => {
            Some(Verdict::Struggles { since, why: format!("task {} {}", task.short_name(), task.status.error) })
        }
        _ => None,
    })
}

/// Returns a problem if the service's tasks wait for its dependencies.
pub(super) fn blocked(view: &ServiceView, tasks: &[&Task], since: TimestampMs) -> Option<Verdict> {
    let kinds = [StopReason::WaitsForServices, StopReason::UpdateWaitsForServices];
    let task = tasks.iter().find(|task| task.is_live() && kinds.contains(&task.stop_reason()))?;
    let awaited: Vec<_> =
        view.service.spec.depends_on.iter().filter(|on| lists_unmet(&task.desired_reason, on)).collect();
    awaited.first()?;
    let others = Vec::from_iter(awaited.iter().map(|on| unmet(on))).join(", ");
    let names = Vec::from_iter(awaited.iter().map(|on| on.service.as_str())).join(" ");
    let why = format!("waits for {others}\n       look at: rswarm service ps --explain {names}");
    Some(Verdict::Blocked { since, why })
}

/// Returns a problem if tasks are missing, but the managers create none. Either a global service's task on a paused
/// node still has the previous spec, or there is no leader.
pub(super) fn idle(
    view: &ServiceView,
    slots: &BTreeMap<Slot, SlotView<'_>>,
    tasks: &[&Task],
    since: TimestampMs,
    now: TimestampMs,
) -> Option<Verdict> {
    if is_being_updated(&view.service) || !slots.values().all(|slot| slot.is_good) {
        return None;
    }
    let until = stopping_until(tasks, now).unwrap_or_default().max(since.after(DECIDED_WITHIN));
    if until > now {
        return Some(Verdict::Wait(Some(until)));
    }
    let name = &view.service.spec.name;
    let is_old = |task: &&&Task| task.is_live() && task.spec_version != view.service.spec_version;
    let what = match tasks.iter().find(is_old) {
        Some(old) => format!("task {} still runs the previous version", old.short_name()),
        None => "the managers have not created all tasks".into(),
    };
    let why = format!("{what}\n       look at: rswarm service ps --explain {name}");
    Some(Verdict::Struggles { since, why })
}

/// Returns the time at which the last grace period of a stopping task ends. Do not wait longer, because a task on a
/// node that is down never reports that it has stopped.
fn stopping_until(tasks: &[&Task], now: TimestampMs) -> Option<TimestampMs> {
    let is_stopping = |task: &&&Task| task.desired > DesiredState::Running && !task.status.state.is_terminal();
    let until =
        tasks.iter().filter(is_stopping).map(|task| task.meta.updated_at.after(task.spec.task.container.stop_time()));
    until.filter(|until| *until > now).max()
}

/// Returns the settings of a running update that the managers roll back after too many failures. In this case, the
/// managers judge failed tasks, so such tasks do not end the wait.
fn judged_by_managers(view: &ServiceView) -> Option<UpdateConfig> {
    let is_on_its_way = view.service.update.as_ref().is_some_and(|status| status.state == UpdateState::Updating);
    let config = view.service.spec.update.unwrap_or_default();
    let rolls_back = config.failure_action == FailureAction::Rollback || view.service.canary().is_some();
    (is_on_its_way && rolls_back).then_some(config)
}

/// Returns why a task ended, without Docker's prefix `task: `.
fn reason(task: &Task) -> String {
    let error = bare_error(&task.status.error);
    match (error, task.status.state) {
        ("", TaskState::Complete) => "its program exited with 0, but a service's program must keep running".into(),
        ("", _) => task.status.message.clone(),
        (error, _) => error.to_owned(),
    }
}

pub(super) fn ended(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// Returns a failure if the managers do not replace the last task of a slot, and say why.
fn given_up(slot: &SlotView<'_>) -> Option<Verdict> {
    let task = slot.task;
    (slot.condition == Condition::GivenUp).then(|| {
        let Task { desired_reason, status, .. } = task;
        let (name, why) = (task.short_name(), reason(task));
        let verb = match status.state {
            TaskState::Failed => "failed",
            TaskState::Rejected => "was rejected",
            _ => "is complete",
        };
        Verdict::Failed(format!("task {name} {verb}: {why}\n       {desired_reason}{}", look(task)))
    })
}

fn look(task: &Task) -> String {
    let name = &task.spec.name;
    match task.running_since {
        TimestampMs(0) => format!("\n       look at: rswarm service ps --explain {name}"),
        _ => format!("\n       look at: rswarm service logs {name}"),
    }
}

/// Returns a problem if the last run of a periodic service failed. The next one starts too late to wait for it.
fn failed_until_later(view: &ServiceView, newest: &Task, tasks: &[&Task]) -> Option<Verdict> {
    let is_of_slot = |task: &&&Task| task.slot == newest.slot && task.spec_version == view.service.spec_version;
    let last = tasks.iter().filter(is_of_slot).filter(|task| ended(task)).max_by_key(|task| (task.created, task.id))?;
    let rests = newest.status.state < TaskState::Starting || newest.id == last.id;
    let is_failure = last.status.state != TaskState::Complete && last.desired_reason.is_empty();
    if !view.service.spec.is_periodic() || !rests || !is_failure {
        return None;
    }
    let (name, why, delay) = (last.short_name(), reason(last), format_duration(view.service.spec.task.restart.delay));
    let why = format!(
        "task {name} ended: {why}\n       the next one starts after the restart delay of {delay}{}",
        look(last)
    );
    Some(Verdict::Struggles { since: last.status.at, why })
}

/// Returns a problem if the slot keeps failing, or has a failure that a retry cannot fix.
fn keeps_failing(slot: &SlotView<'_>) -> Option<Verdict> {
    let (last, first) = (slot.failures.first()?, slot.failures.last()?);
    // Retries cannot bring a missing program into the image.
    let is_sure = last.status.state == TaskState::Failed && Cause::NoProgram.is_in(&last.status.error);
    if !is_sure && slot.condition != Condition::Failing {
        return None;
    }
    let (name, count, why) = (last.short_name(), slot.failures.len(), reason(last));
    // Nodes reject tasks that they can never run.
    if slot.failures.iter().all(|task| task.status.state == TaskState::Rejected) {
        return Some(Verdict::Failed(format!("task {name} was rejected {count} times: {why}{}", look(last))));
    }
    let times = if count > 1 { format!("ended {count} times, the last time") } else { "ended".into() };
    let why = format!("task {name} {times}: {why}{}", look(last));
    Some(Verdict::Struggles { since: first.status.at, why })
}

/// Returns a problem if no node can run the task. While earlier tasks are stopping, waits, because a node may then have
/// room.
fn finds_no_node(task: &Task, tasks: &[&Task], now: TimestampMs) -> Option<Verdict> {
    if task.status.state > TaskState::Pending || task.status.error.is_empty() {
        return None;
    }
    if let Some(until) = stopping_until(tasks, now) {
        return Some(Verdict::Wait(Some(until)));
    }
    let room_since = tasks.iter().filter(|other| ended(other) || other.desired > DesiredState::Running);
    let since = room_since.map(|other| other.status.at).chain([task.status.at]).max()?;
    let (name, look) = (task.short_name(), format!("look at: rswarm service ps --explain {}", task.spec.name));
    let why = format!("task {name} has no place: {}\n       {look}", task.status.error);
    Some(Verdict::Struggles { since, why })
}

/// Returns the error for a service that was changed again while the command waited.
pub(super) fn replaced(view: &ServiceView) -> String {
    let name = &view.service.spec.name;
    format!(
        "another update replaced this one before it finished\n       \
         look at: rswarm service inspect --pretty {name}"
    )
}

/// Returns the error for an update that the managers have rolled back, with the reason of the failed task.
pub(super) fn undone(status: &UpdateStatus, tasks: &[Task]) -> String {
    format!("service rolled back: {}{}", status.message, said_by_its_task(status, tasks))
}

/// Returns the task that a status message blames.
fn named<'a>(status: &UpdateStatus, tasks: &'a [Task]) -> Option<&'a Task> {
    tasks.iter().find(|task| blames(&status.message, task.id))
}

/// Formats the reason of the failed task: ` (web.2: non-zero exit (1))`.
pub(super) fn said_by_its_task(status: &UpdateStatus, tasks: &[Task]) -> String {
    let reason = named(status, tasks).map(|task| (task, reason(task))).filter(|(_, reason)| !reason.is_empty());
    reason.map(|(task, reason)| format!(" ({}: {reason})", task.short_name())).unwrap_or_default()
}

/// Returns the error for a paused update or rollback, with the reason of the failed task and possible next steps.
pub(super) fn paused(view: &ServiceView, status: &UpdateStatus, tasks: &[Task]) -> String {
    let what = if status.state == UpdateState::Paused { "update" } else { "rollback" };
    let message = if status.message.is_empty() { "a task failed" } else { &status.message };
    let why = said_by_its_task(status, tasks);
    let name = &view.service.spec.name;
    // If the task has run, its log may say more.
    let has_run = named(status, tasks).is_some_and(|task| task.running_since > TimestampMs(0));
    let look = if has_run { format!("look at: rswarm service logs {name}\n       ") } else { String::new() };
    let lacks_login = Cause::RegistryLogin.is_in(message) || Cause::RegistryLogin.is_in(&why);
    let flag = if lacks_login { " --with-registry-auth" } else { "" };
    let service = &view.service;
    let good = service.revisions.iter().rev().find(|revision| revision.was_up);
    // After a `scale`, the previous spec has identical tasks, so suggest an older revision.
    let makes_the_same = service.previous.as_ref().is_some_and(|previous| previous.task == service.spec.task);
    let back = match (status.state, good) {
        (UpdateState::Paused, Some(good)) if makes_the_same => {
            format!("back with: rswarm service rollback --to {} {name}", good.number)
        }
        // The previous spec is the one that the rollback came from, so suggest an older revision.
        (UpdateState::RollbackPaused, _) => format!(
            "to an older revision with: rswarm service rollback --to REVISION {name}\n       \
             they are listed by: rswarm service inspect --pretty {name}"
        ),
        _ => format!("back with: rswarm service rollback {name}"),
    };
    format!(
        "service {what} paused: {message}{why}\n       {look}\
         go on with: rswarm service update{flag} {name}, or {back}"
    )
}
