//! Words for why a task has ended, and why an update makes no progress. Automatic rollbacks and findings share them.

use std::sync::Arc;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::limits::UPDATE_STALL_MS;
use rswarm_types::message::{StopReason, bare_error};
use rswarm_types::parse::format_duration;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, TimestampMs};

use crate::deploy_watch::canaries;
use crate::orchestrate::{depend, home};

/// Returns why a service's update or rollback makes no progress. `None`: it does, or there is none.
pub fn stall(state: &State, service: &Service, now: TimestampMs) -> Option<String> {
    let status = service.update.as_ref()?;
    let config = match status.state {
        UpdateState::Updating => service.spec.update,
        UpdateState::RollbackStarted => service.spec.rollback,
        _ => return None,
    };
    // A backup that fails has a finding of its own.
    if crate::orchestrate::gate::awaited_backup(state, service).is_some() {
        return None;
    }
    if let Some(waits) = depend::unmet(state, service) {
        return Some(format!("it {waits}"));
    }
    let tasks = || state.tasks_of_service(service.id);
    let new = || tasks().filter(|task| task.spec_version == service.spec_version);
    if let Some(task) = new().find(|task| task.is_live() && task.is_unplaced()) {
        return Some(format!("{} cannot be placed: {}", task.short_name(), task.status.error));
    }
    if let Some((canary, trial)) = service.trial().filter(|_| state.are_canaries_running(service)) {
        let is_late = canaries::due(canary, trial)?.after(Duration::from_millis(UPDATE_STALL_MS)) <= now;
        return is_late.then(|| status.message.clone());
    }
    let config = config.unwrap_or_default();
    // Restarts are no progress, so only the first start in each slot counts.
    let is_first = |task: &&Arc<Task>| {
        let is_before = |other: &Arc<Task>| {
            other.spec_version == task.spec_version && other.has_run() && other.created < task.created
        };
        !state.tasks_of_slot(service.id, task.slot).any(is_before)
    };
    let progress = new().filter(is_first).map(|task| task.running_since).filter(|at| *at > status.started).max();
    let due = progress.map_or(status.started, |at| at.after(config.delay.max(config.monitor))).max(status.started);
    let is_late = |allowed: Duration| now >= due.after(allowed.saturating_add(Duration::from_millis(UPDATE_STALL_MS)));
    let is_in_stop_period = |task: &Arc<Task>| {
        let container = &task.spec.task.container;
        task.is_active() && !task.is_live() && container.stop_grace.is_some() && !is_late(container.stop_time())
    };
    if !is_late(Duration::ZERO)
        || tasks().any(is_in_stop_period)
        || crate::condition::in_start_period(state, service, now) > 0
    {
        return None;
    }
    let held = |task: &Arc<Task>| {
        let remark = home::remark(state, task, now).filter(|remark| remark.kind == StopReason::WaitsForData)?;
        Some(format!("{} cannot be replaced: {remark}", task.short_name()))
    };
    let runs = |slot: Slot| {
        let is_running = |task: &Arc<Task>| task.is_live() && task.status.state == TaskState::Running;
        state.tasks_of_slot(service.id, slot).any(|task| task.spec_version == service.spec_version && is_running(task))
    };
    let failed = || {
        let failed = new().filter(|task| task.ended_by_itself() && !runs(task.slot));
        let task = failed.max_by_key(|task| task.status.applied)?;
        Some(format!("{} failed on {}: {}", task.short_name(), name_of(state, task.node), cause(task)))
    };
    let starting = || {
        let task = new().find(|task| task.is_live() && !task.has_run())?;
        let is_stopping = |old: &&Arc<Task>| old.is_active() && !old.is_live();
        if let Some(old) = state
            .tasks_of_slot(service.id, task.slot)
            .find(is_stopping)
            .filter(|_| task.status.state == TaskState::Ready)
        {
            return Some(format!(
                "the old task of {} is still stopping on {}",
                old.short_name(),
                name_of(state, old.node)
            ));
        }
        let Task { status, node, .. } = &**task;
        let since = format_duration(Duration::from_secs(now.since(status.applied).as_secs()));
        Some(format!("{} has been {} on {} for {since}", task.short_name(), status.state, name_of(state, *node)))
    };
    let downloads = |task: &Arc<Task>| {
        Some(format!("{} {}", task.short_name(), crate::orchestrate::update::image_remark(state, task)?))
    };
    let cause = tasks().find_map(held).or_else(failed).or_else(starting).or_else(|| tasks().find_map(downloads));
    Some(cause.unwrap_or_else(|| format!("no slot was updated for {}s", now.since(due).as_secs())))
}

/// Returns the name of a task's node.
pub fn name_of(state: &State, node: Option<NodeId>) -> String {
    let Some(id) = node else { return "no node".into() };
    state.node(id).map_or_else(|| id.short(), |node| node.display_name())
}

/// Returns why a task ended.
pub fn cause(task: &Task) -> String {
    let error = bare_error(&task.status.error);
    match task.status.state {
        _ if !task.desired_reason.is_empty() => format!("it was stopped: {}", task.desired_reason),
        _ if !error.is_empty() => error.to_owned(),
        TaskState::Complete => "the program exited with code 0".into(),
        TaskState::Failed => "its node gave no reason".into(),
        state => format!("it is {state}"),
    }
}
