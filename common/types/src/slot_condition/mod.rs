//! Decides whether a slot starts, runs or keeps failing. Waiting commands, `status`, automatic rollbacks and the
//! dashboard all call [`slot_condition`], so that they agree.

use std::time::Duration;

use crate::message::StopReason;
use crate::service::Service;
use crate::sort::SortExt as _;
use crate::spec::ServiceSpec;
use crate::task::Task;
use crate::task_state::{DesiredState, TaskState};
use crate::units::TimestampMs;

/// Number of failures in a row from which a slot keeps failing.
pub const FAILURES_MIN: usize = 3;
/// A slot has recovered from a failure after this time.
const RECOVERY: Duration = Duration::from_secs(5 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A node prepares or starts the task.
    Starting,
    /// The task waits for a node, a backup or another service, or it has ended and waits for its replacement.
    Waiting,
    Running,
    /// The task's node has frozen it, because its volume has no lease.
    Frozen,
    Stopping,
    /// The cluster or a user has stopped the task, and no other task has taken its place.
    Stopped,
    /// The task's node is unavailable, so its last report is out of date.
    Unknown,
    /// At least [`FAILURES_MIN`] tasks have failed in a row. The newest one may run at the moment.
    Failing,
    /// The task has ended, and the restart policy allows no other one.
    GivenUp,
    /// The task has completed as intended. A periodic service stays done until its next run starts.
    Done,
}

/// The condition of a slot, with its cause.
#[derive(Clone, Debug)]
pub struct SlotCondition<'a> {
    pub condition: Condition,
    /// The task that the condition is about.
    pub task: &'a Task,
    /// The tasks that have failed in a row, the newest first.
    pub failures: Vec<&'a Task>,
    /// No task shows where the series of failures began, so the task history may have lost a part of it.
    pub is_series_open: bool,
}

/// The present time. Clients know only the wall time.
#[derive(Clone, Copy, Debug)]
pub enum Now {
    Wall(TimestampMs),
    Cluster(TimestampMs),
}

/// Judges the tasks of one slot. Returns `None` if it has no task of the service's version, and no live one.
///
/// Only one version counts, so an update that helps ends a problem at once. The managers add remarks to the tasks that
/// they send, and only these show a lost node, or that the attempts of a restart policy are used up.
pub fn slot_condition<'a>(
    service: &Service,
    tasks: impl IntoIterator<Item = &'a Task>,
    now: Now,
) -> Option<SlotCondition<'a>> {
    let history = newest_first(service, tasks.into_iter().collect());
    let newest = *history.first()?;
    let is_before_next_run =
        service.spec.is_periodic() && newest.is_live() && newest.status.state < TaskState::Starting;
    let task = history.get(1).copied().filter(|last| is_before_next_run && is_done(last)).unwrap_or(newest);
    let (failures, is_series_open) = failures_in_a_row(&service.spec, &history, now);
    let condition = match condition_of_task(service, task) {
        Condition::Starting | Condition::Waiting | Condition::Running if failures.len() >= FAILURES_MIN => {
            Condition::Failing
        }
        condition => condition,
    };
    Some(SlotCondition { condition, task, failures, is_series_open })
}

/// Returns the number of a service's tasks that are within the start period of their health check. A slot whose earlier
/// task has failed to start gets no further time, and canaries do not count.
pub fn in_start_period<'a>(service: &Service, tasks: impl Iterator<Item = &'a Task> + Clone, now: Now) -> u64 {
    let is_in_period = |task: &&Task| {
        let period = task.spec.task.container.healthcheck.as_ref().and_then(|check| check.start_period);
        let is_canary = service.canary().is_some() && task.spec_version == service.spec_version;
        task.is_live()
            && task.status.state == TaskState::Starting
            && Some(now.since_status(task)) < period
            && !is_canary
    };
    let is_first_try = |task: &&Task| {
        let slot = slot_condition(service, tasks.clone().filter(|other| other.slot == task.slot), now);
        slot.is_some_and(|slot| slot.failures.iter().all(|failed| failed.has_run()))
    };
    tasks.clone().filter(is_in_period).filter(is_first_try).count() as u64
}

impl SlotCondition<'_> {
    /// Returns whether the slot has a running task that should run, whatever has happened before.
    pub fn is_running(&self) -> bool {
        matches!(self.condition, Condition::Running | Condition::Failing)
            && self.task.status.state == TaskState::Running
    }
}

impl Now {
    /// Returns the time since the last change of a task's status.
    pub fn since_status(self, task: &Task) -> Duration {
        match self {
            Self::Wall(now) => now.since(task.status.at),
            Self::Cluster(now) => now.since(task.status.applied),
        }
    }
}

/// Returns the tasks of the service's version, or else those of the version that still occupies the slot. Tasks that
/// should run come first.
fn newest_first<'a>(service: &Service, mut tasks: Vec<&'a Task>) -> Vec<&'a Task> {
    tasks.order_by_key(|task| (task.desired <= DesiredState::Running, task.created, task.meta.created_at, task.id));
    tasks.reverse();
    let present = tasks.iter().find(|task| task.spec_version == service.spec_version);
    let version = present.or_else(|| tasks.iter().find(|task| task.is_live())).map(|task| task.spec_version);
    tasks.retain(|task| Some(task.spec_version) == version);
    tasks
}

fn condition_of_task(service: &Service, task: &Task) -> Condition {
    let (state, reason) = (task.status.state, task.stop_reason());
    let is_held = matches!(
        reason,
        StopReason::Held | StopReason::WaitsForBackup | StopReason::WaitsForServices | StopReason::WaitsForJobs
    );
    let is_own_end = matches!(state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    match task.is_live() {
        true if reason.is_node_unavailable() => Condition::Unknown,
        true if reason == StopReason::Frozen => Condition::Frozen,
        true if state == TaskState::Running => Condition::Running,
        true if is_held || task.is_unplaced() => Condition::Waiting,
        true => Condition::Starting,
        false if !state.is_terminal() => Condition::Stopping,
        false if is_done(task) => Condition::Done,
        false if !is_own_end || service.is_stopped() || task.desired == DesiredState::Remove => Condition::Stopped,
        false if task.desired_reason.is_empty() => Condition::Waiting,
        false => Condition::GivenUp,
    }
}

fn is_done(task: &Task) -> bool {
    let is_end_of_run = task.spec.is_periodic() && task.desired_reason.is_empty();
    task.status.state == TaskState::Complete && (is_end_of_run || !task.spec.is_restarted_after(TaskState::Complete))
}

/// Returns the failures since the slot's last success, and whether the history lacks a success. A long run is a success
/// too, unless it is a job's.
fn failures_in_a_row<'a>(spec: &ServiceSpec, history: &[&'a Task], now: Now) -> (Vec<&'a Task>, bool) {
    let is_old = |task: &Task| now.since_status(task) >= RECOVERY;
    // Old failures count only while the slot still tries to start, because the restart delay may be long.
    let is_retrying = history.first().is_some_and(|newest| match newest.is_live() {
        true => newest.status.state != TaskState::Running && !spec.is_periodic(),
        false => !is_old(newest),
    });
    let long_run = RECOVERY.max(spec.update.unwrap_or_default().monitor);
    let mut failures = Vec::new();
    for (at, &task) in history.iter().enumerate().skip_while(|(_, task)| task.is_live()) {
        let has_ended = task.status.state.is_terminal();
        // The managers try another node if one lacks disk space, so only a repeat on that node is a failure.
        let is_earlier_try = |other: &&Task| other.status.lacks_space && other.node == task.node;
        let is_excused = task.status.lacks_space && !history[at + 1..].iter().any(is_earlier_try);
        let has_failed = has_ended && task.ended_by_itself() && task.has_failed(spec) && !is_excused;
        if is_done(task) || has_ended && !is_retrying && is_old(task) {
            return (failures, false);
        }
        failures.extend(has_failed.then_some(task));
        // A task that still runs was replaced without a failure, for example because its node is drained or lost.
        let was_long = !has_ended || task.status.applied.since(task.running_since) >= long_run;
        if task.has_run() && was_long && !(has_failed && spec.mode.is_job()) {
            return (failures, false);
        }
    }
    (failures, true)
}

#[cfg(test)]
mod tests;
