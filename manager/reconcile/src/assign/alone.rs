//! Decides which containers of projects a node may start without managers, also after a boot.
//!
//! The node acts on the last orders that it has got, however old they are. So a task only qualifies if the managers
//! would not by themselves give its data to another node.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::message::{StopReason, TaskFailure};
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::Availability;
use rswarm_types::stack::SourceFile;
use rswarm_types::task::Task;
use rswarm_types::task_state::DesiredState;
use rswarm_types::volume::{Purpose, VolumeGroup};

use super::rows::is_pinned;
use crate::orchestrate::gate::rolls_back_with_data;

/// See [`rswarm_types::assignment::AssignedTask::starts_alone`].
pub(crate) fn starts_alone(state: &State, task: &Task) -> bool {
    let spec = &task.spec;
    if !spec.is_compose() || spec.mode.is_job() || spec.is_periodic() {
        return false;
    }
    let (Some(service), Some(node)) = (state.service(task.service), task.node.and_then(|id| state.node(id))) else {
        return false;
    };
    is_wanted_on(state, service, node) && is_current(state, service, task) && keeps_its_data(state, service, task, node)
}

/// Returns the files on a task's node that have the content of its secrets and configs.
pub(super) fn source_files(state: &State, task: &Task) -> Vec<SourceFile> {
    let files = &task.spec.task.container.files;
    // Later edits of a file on the host must not reach a deployer's container.
    let stack = state.stack_of(&task.spec).filter(|stack| !files.is_empty() && !state.has_allowances(&stack.name));
    let is_used = |own: &&SourceFile| Some(own.node) == task.node && files.iter().any(|file| file.id == own.id);
    stack.into_iter().flat_map(|stack| &stack.source_files).filter(is_used).cloned().collect()
}

fn is_wanted_on(state: &State, service: &Service, node: &Node) -> bool {
    let is_restored = state.stack_of(&service.spec).is_some_and(|stack| !stack.awaited_volumes().is_empty());
    !service.removing
        && !service.is_stopped()
        && node.spec.availability != Availability::Drain
        && service.spec.allows(node)
        && !is_restored
        && !state.is_unprepared(&service.spec)
        && !rolls_back_with_data(state, service)
}

/// Returns whether a task is the last one that its slot has run, or is about to become that.
fn is_current(state: &State, service: &Service, task: &Task) -> bool {
    let mates = || state.tasks_of_slot(task.service, task.slot);
    if !task.has_started() {
        // The node may lose its managers before they hear of the start.
        return task.is_live() && task.desired == DesiredState::Running;
    }
    // A stand-in without data does not replace the home's container.
    let counts = |other: &&Arc<Task>| {
        other.has_started() && (other.node == task.node || !other.is_stand_in() || !service.spec.is_stateless())
    };
    let last = mates().filter(counts).max_by_key(|other| (other.is_active(), other.status.applied, other.created));
    let has_attempts_left = service.spec.task.restart.max_attempts == 0
        || task.status.failure() == TaskFailure::HostRestarted
        || mates().any(|other| other.is_live());
    let may_continue = match (task.desired, task.stop_reason()) {
        (DesiredState::Ready | DesiredState::Running, _) => true,
        (DesiredState::Remove, _) => false,
        _ if task.ended_by_itself() => has_attempts_left,
        (_, StopReason::NodeUnavailable | StopReason::Replaced | StopReason::RestartedByUser) => true,
        // A sidecar ends with its leader, and its node starts it only beside that task.
        (_, reason) => reason == StopReason::Other && task.leader.is_some(),
    };
    may_continue && last.is_some_and(|last| last.id == task.id)
}

/// Returns whether no other node would write a task's data, and no other service has got it in an update.
fn keeps_its_data(state: &State, service: &Service, task: &Task, node: &Node) -> bool {
    let (spec, now) = (&task.spec, &service.spec);
    let is_still_mounted = spec.data().all(|old| now.data().any(|new| new.source == old.source));
    if spec.writes_to_file_server() || !is_still_mounted {
        return false;
    }
    let groups = state.groups_of(task.service, task.slot, spec);
    let stays = |group: &VolumeGroup| {
        let has_failover = group.needs_lease || group.replicas.iter().any(|copy| copy.purpose == Purpose::Standby);
        group.owner == Some(node.id) && group.may_start() && !has_failover
    };
    if !groups.is_empty() {
        return groups.iter().all(|(_, group)| stays(group));
    }
    let is_on_home = state.stack_of(now).and_then(|stack| state.host_of(stack.home?)) == Some(node.id);
    now.mode.is_global() || is_pinned(state, service, task.slot) || is_on_home && spec.is_stateless()
}
