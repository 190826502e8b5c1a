//! Restarts a task on its node while no manager records its end.
//!
//! To the cluster, that is the same as a container that has never crashed. So it is safe wherever the managers wait for
//! this node, and leave the slot to no other.

use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::{Local, Locals};
use crate::limits::MANAGERS_LATE_MS;

/// Returns the time at which this node restarts a task that has ended, in milliseconds since the start of the agent.
pub(super) fn due(task: &AssignedTask, local: &Local, orders: &Assignments, tasks: &Locals) -> Option<u64> {
    let (spec, end) = (&task.spec, local.status.state);
    let is_unrecorded = end.is_terminal() && !task.state.is_terminal() && task.desired == DesiredState::Running;
    // A container that ended before this daemon's start stays down: after a reboot, the orders may be outdated.
    // On a full disk, a container loses its exit code, and restarts fail until there is room.
    let has_exited = (local.was_seen_running && local.container.is_some() || local.revivals > 0) && !local.is_running();
    if !is_unrecorded || !has_exited || local.stopped_by_hand.is_some() || local.removed_by_hand || local.is_held {
        return None;
    }
    let policy = spec.task.restart;
    let leader = task.host.leader.parse().ok().and_then(|id| orders.tasks.get(id));
    let is_wanted = match end {
        // A sidecar has stopped with its leader.
        TaskState::Shutdown => leader.is_some_and(|own| tasks.get(own.id).is_some_and(Local::is_running)),
        _ => spec.is_restarted_after(end) && (policy.max_attempts == 0 || local.revivals < policy.max_attempts),
    };
    let has_files = spec.task.container.files.iter().all(|file| orders.payloads.contains((file.id, file.version)));
    let delay_ms = u64::try_from(policy.delay.as_millis()).unwrap_or(u64::MAX).max(MANAGERS_LATE_MS);
    let stays_here = has_no_successor(leader.unwrap_or(task), orders) && !has_lease(task, orders);
    (is_wanted && has_files && stays_here && !spec.mode.is_job()).then(|| local.ended_ms.saturating_add(delay_ms))
}

/// Returns whether no other node would run the task's slot.
fn has_no_successor(task: &AssignedTask, orders: &Assignments) -> bool {
    let has_managed_volume = groups(task, orders).next().is_some();
    !task.is_standalone()
        && orders.node.level >= rswarm_types::level::PINNED_LEVEL
        && (task.is_pinned || task.spec.mode.is_global() || has_managed_volume)
        && !has_lease(task, orders)
}

fn has_lease(task: &AssignedTask, orders: &Assignments) -> bool {
    groups(task, orders).any(|volume| volume.settings.failover.is_some())
}

fn groups<'a>(
    task: &AssignedTask,
    orders: &'a Assignments,
) -> impl Iterator<Item = &'a rswarm_types::volume::VolumeOrders> {
    let names = task.spec.volume_names(task.service, task.slot);
    orders.volumes.iter().filter(move |volume| volume.group.volumes.iter().any(|name| names.contains(name)))
}
