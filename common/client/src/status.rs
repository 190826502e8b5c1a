//! Describes the state and the problems of nodes and services.

use rswarm_api::pb;
use rswarm_types::message::TaskFailure;
use rswarm_types::message::{StopReason, bare_error};
use rswarm_types::node::NodeState;
use rswarm_types::service::UpdateState;
use rswarm_types::spec::{Availability, Role, ServiceMode};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;

use crate::view::{NodeView, ServiceView};

/// A cluster with two managers fails more easily than a cluster with one.
pub const OF_TWO_MANAGERS: &str =
    "if one of the 2 managers fails, the cluster cannot be changed: add a third with rswarm node promote NODE";

/// Returns whether a service has fewer tasks than it should.
pub fn is_short(view: &ServiceView) -> bool {
    view.service.spec.lacks_tasks(view.running, view.completed, view.desired)
}

/// Returns why a service lacks tasks: what a task waits for, why it cannot be placed, or the state of the next task. If
/// there is no next task, returns the error of the last one.
pub fn reason(tasks: &[Task]) -> Option<String> {
    let waits = |why: StopReason| {
        why.is_node_unavailable() || [StopReason::WaitsForServices, StopReason::WaitsForJobs].contains(&why)
    };
    let live = || tasks.iter().filter(|task| task.is_live());
    if let Some(held) = live().find(|task| waits(task.stop_reason())) {
        return Some(held.desired_reason.clone());
    }
    let is_unplaced = |task: &&Task| task.status.state <= TaskState::Pending && !task.status.error.is_empty();
    if let Some(unplaced) = live().find(is_unplaced) {
        return Some(unplaced.status.error.clone());
    }
    let Some(next) = live().filter(|task| task.status.state != TaskState::Running).max_by_key(|task| task.created)
    else {
        let is_empty = |task: &&Task| live().all(|other| other.slot != task.slot);
        let has_failed = |task: &&Task| !task.status.error.is_empty() && task.status.failure() != TaskFailure::StopHook;
        let failed = tasks.iter().filter(has_failed).filter(is_empty);
        return failed.max_by_key(|task| task.created).map(|last| bare_error(&last.status.error).to_owned());
    };
    let is_before =
        |task: &&Task| (task.slot, task.spec_version) == (next.slot, next.spec_version) && task.id != next.id;
    let before = tasks.iter().filter(is_before).max_by_key(|task| task.created);
    let failed = before.filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    let (name, state) = (next.short_name(), next.status.state);
    Some(match failed {
        _ if state == TaskState::Preparing && !next.status.error.is_empty() => {
            format!("{name} is {state}: {}", next.status.error)
        }
        _ if next.status.failure() == rswarm_types::message::TaskFailure::Unhealthy => {
            format!("{name} runs: {}", next.status.error)
        }
        Some(failed) if state == TaskState::Starting => {
            format!("{name} is starting, after the task before it failed: {}", bare_error(&failed.status.error))
        }
        Some(failed) => format!("{name} failed and starts again: {}", bare_error(&failed.status.error)),
        None => format!("{name} is {state}"),
    })
}

/// Returns the problems of the managers among these nodes.
pub fn of_managers(nodes: &[NodeView]) -> Vec<String> {
    let managers = || nodes.iter().filter(|view| view.node.membership.role == Role::Manager);
    let mut problems: Vec<String> = managers().filter_map(of_manager).collect();
    // Two managers are worse than one, because the cluster needs both. Managers without a vote do not count yet.
    if managers().filter(|view| view.node.membership.is_voter).count() == 2 {
        problems.push(OF_TWO_MANAGERS.into());
    }
    problems
}

/// Returns the problem of one manager.
pub fn of_manager(view: &NodeView) -> Option<String> {
    let name = view.node.display_name();
    match manager_status(view) {
        "Unreachable" if view.manager_note.is_empty() => Some(format!("{name} does not answer the others")),
        "Unreachable" => Some(format!("{name} does not answer the others ({})", view.manager_note)),
        _ if !view.manager_note.is_empty() => Some(format!("{name}: {}", view.manager_note)),
        _ => None,
    }
}

/// Returns the problems of a node.
pub fn of_node(view: &NodeView) -> Vec<String> {
    let (name, status) = (view.node.display_name(), &view.node.status);
    let state = match (status.state, view.node.spec.availability) {
        (NodeState::Ready, Availability::Active) => None,
        (NodeState::Ready, availability) => {
            Some(format!("{name} accepts no new tasks: its availability is {availability}"))
        }
        (state, _) if status.message.is_empty() => Some(format!("{name} is {state}")),
        (state, _) => Some(format!("{name} is {state}: {}", status.message)),
    };
    let problems = view.node.description.port_problems.iter().filter(|_| status.state == NodeState::Ready);
    let ports = problems.map(|problem| format!("{name} does not answer for a service: {}", problem.reason));
    state.into_iter().chain(ports).collect()
}

/// Returns the problem of a service. `known` is the [`reason`] for its missing tasks.
pub fn of_service(view: &ServiceView, known: Option<&str>) -> Option<String> {
    let name = &view.service.spec.name;
    let halted = view.service.update.as_ref().filter(|update| {
        matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused | UpdateState::RollbackStarted)
    });
    let reason = halted.map(|update| update.message.as_str()).or(known);
    match reason {
        Some(reason) => Some(format!("{name} {}: {reason}", replicas(view))),
        None => is_short(view).then(|| format!("{name} {}", replicas(view))),
    }
}

/// Returns whether [`of_service`] already reports a finding, together with the number of tasks.
pub fn is_told_by_service(finding: &pb::Finding) -> bool {
    ["update-paused", "task-given-up"].contains(&finding.code.as_str())
}

/// Returns `Leader`, `Reachable` or `Unreachable`, or an empty text for a worker.
pub fn manager_status(view: &NodeView) -> &'static str {
    match (view.node.membership.role, view.is_leader, view.is_reachable) {
        (Role::Worker, ..) => "",
        (Role::Manager, true, _) => "Leader",
        (Role::Manager, false, true) => "Reachable",
        (Role::Manager, false, false) => "Unreachable",
    }
}

/// Returns the mode of a service in Docker's words.
pub fn mode(view: &ServiceView) -> &'static str {
    match view.service.spec.mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated job",
        ServiceMode::GlobalJob => "global job",
    }
}

/// Formats the number of running and desired tasks: `2/3`, with the maximum per node if there is one. For jobs, adds
/// the number of completed tasks: `1/2 (5/10 completed)`. A service that has scaled to zero has `0/0 (asleep)`.
pub fn replicas(view: &ServiceView) -> String {
    let counts = format!("{}/{}", view.running, view.desired);
    let completed = view.completed;
    match (view.service.spec.mode, view.service.spec.task.placement.max_replicas_per_node) {
        _ if view.service.is_stopped() => format!("{counts} (stopped)"),
        _ if view.service.skips_run => format!("{counts} (not run after rollback)"),
        _ if view.service.is_idle_job() => format!("{counts} (waits for its schedule)"),
        (ServiceMode::ReplicatedJob { completions, .. }, _) => {
            format!("{counts} ({completed}/{completions} completed)")
        }
        (ServiceMode::GlobalJob, _) => format!("{counts} ({completed}/{} completed)", completed + view.desired),
        _ if view.service.spec.is_asleep() => format!("{counts} (asleep)"),
        (_, 0) => counts,
        (_, max) => format!("{counts} (max {max} per node)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_manager_is_shown_with_the_known_reason() {
        let mut view = NodeView::default();
        view.node.membership.role = Role::Manager;
        assert!(of_manager(&view).is_some_and(|text| text.ends_with("does not answer the others")));
        view.manager_note = "not running: no space left on device".into();
        assert!(of_manager(&view).is_some_and(|text| text.ends_with("(not running: no space left on device)")));
    }

    #[test]
    fn a_job_that_a_rollback_has_restored_lacks_no_completions() {
        let mut view = ServiceView::default();
        std::sync::Arc::make_mut(&mut view.service.spec).mode =
            ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 1 };
        view.service.skips_run = true;
        assert_eq!(replicas(&view), "0/0 (not run after rollback)");
    }

    #[test]
    fn a_cron_job_lacks_no_completions_before_its_first_run() {
        let mut view = ServiceView::default();
        let spec = std::sync::Arc::make_mut(&mut view.service.spec);
        spec.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 1 };
        spec.schedule = Some(Default::default());
        assert_eq!(replicas(&view), "0/0 (waits for its schedule)");
        view.service.last_run.0 = 1;
        assert_eq!(replicas(&view), "0/0 (0/1 completed)");
    }
}
