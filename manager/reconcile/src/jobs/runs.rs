//! The results of jobs, and of other services whose tasks run to an end. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

/// The last runs of a service.
#[derive(Clone, Debug, Default)]
pub struct Runs<'a> {
    /// Wall time at which all slots had last succeeded.
    pub succeeded_at: Option<TimestampMs>,
    /// Wall time at which a task last failed.
    pub failed_at: Option<TimestampMs>,
    /// The latest task that failed without a later success in its slot.
    pub failed: Option<&'a Task>,
    /// Number of slots that need no running task, because their last one has succeeded.
    pub resting: u64,
}

/// Returns the slots of a service that have tasks. Leaves out slots that are closed, or whose node takes no tasks.
pub fn slots(state: &State, service: &Service) -> BTreeSet<Slot> {
    let is_open = |task: &&Arc<Task>| match task.slot {
        _ if task.desired == DesiredState::Remove || service.has_rejected(task.spec_version) => false,
        Slot::Node(node) => task.is_live() || state.node(node).is_some_and(|node| node.is_schedulable()),
        Slot::Number(_) => true,
    };
    state.tasks_of_service(service.id).filter(is_open).map(|task| task.slot).collect()
}

/// Returns the last runs. `None`: the service's tasks are not expected to end.
pub fn of<'a>(state: &'a State, service: &Service) -> Option<Runs<'a>> {
    if !service.spec.runs_to_an_end() {
        return None;
    }
    let (mut runs, mut successes, mut is_whole_run) = (Runs::default(), Vec::new(), true);
    let is_job = service.spec.mode.is_job();
    for slot in slots(state, service) {
        let mut tasks: Vec<&Task> = state.tasks_of_slot(service.id, slot).map(AsRef::as_ref).collect();
        tasks.order_by_key(|task| (task.created, task.id));
        let is_live = tasks.iter().any(|task| task.is_live());
        // A task that the cluster stopped has no result, unless nothing takes its place.
        let last = tasks.iter().rfind(|task| task.ended_by_itself() || !is_live).copied();
        let is_success = |task: &Task| task.ended_by_itself() && task.status.state == TaskState::Complete;
        let is_failure = |task: &Task| !is_success(task) && task.status.state.is_terminal();
        let history = state.restarts(service.id, slot);
        let succeeded = tasks.iter().filter(|task| is_success(task)).map(|task| task.status.at);
        successes.push(latest(succeeded.chain(history.map(|history| history.succeeded_at))));
        let failed = tasks.iter().copied().filter(|task| task.ended_by_itself()).chain(last);
        let failed = failed.filter(|task| is_failure(task)).map(|task| task.status.at);
        runs.failed_at = runs.failed_at.max(latest(failed.chain(history.map(|history| history.failed_at))));
        is_whole_run &= last.is_some_and(|last| is_success(last) && last.spec_version == service.spec_version);

        // An ordinary service may have such a restart policy too. It is well as soon as it runs again.
        let is_running = tasks.iter().any(|task| task.is_live() && task.status.state == TaskState::Running);
        let is_over = !is_live || service.spec.is_periodic() && !is_running;
        runs.resting += u64::from(is_over && last.is_some_and(is_success));
        let failed = last.filter(|last| (is_job || is_over) && is_failure(last));
        runs.failed = runs.failed.into_iter().chain(failed).max_by_key(|task| task.status.applied);
    }
    let wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas: wanted } | ServiceMode::ReplicatedJob { completions: wanted, .. } => wanted,
        ServiceMode::Global | ServiceMode::GlobalJob => 0,
    };
    if successes.len() as u64 >= wanted {
        // Until all slots of a run have succeeded, the slot that succeeded longest ago stands for the last whole run.
        let successes = successes.into_iter();
        runs.succeeded_at = if is_whole_run { successes.max() } else { successes.min() }.flatten();
    }
    Some(runs)
}

fn latest(times: impl Iterator<Item = TimestampMs>) -> Option<TimestampMs> {
    times.max().filter(|at| *at > TimestampMs(0))
}
