//! Restarts a task on its node while no manager records its end.
//!
//! To the cluster, that is the same as a container that has never crashed, or that has not heard the order to stop for an
//! update. So it is safe wherever the managers wait for this node, and leave the slot to no other.

use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::{Local, Locals, Moment, SandboxState, Work};
use crate::limits::MANAGERS_LATE_MS;

/// Returns the time at which this node restarts a task that has ended, in milliseconds since the start of the agent.
pub(super) fn due(
    task: &AssignedTask,
    local: &Local,
    (orders, tasks): (&Assignments, &Locals),
    moment: Moment<'_>,
) -> Option<u64> {
    let (spec, end) = (&task.spec, local.status.state);
    let is_unrecorded = end.is_terminal() && !task.state.is_terminal();
    // A container that ended before this daemon's start stays down: after a reboot, the orders may be outdated.
    // On a full disk, a container loses its exit code, and restarts fail until there is room.
    let has_exited = (local.was_seen_running && local.container.is_some() || local.revivals > 0) && !local.is_running();
    if !is_unrecorded || !has_exited || local.stopped_by_hand.is_some() || local.removed_by_hand || local.is_held {
        return None;
    }
    let policy = spec.task.restart;
    let leader = task.host.leader.parse().ok().and_then(|id| orders.tasks.get(id));
    let is_wanted = match (task.desired, end) {
        // A sidecar has stopped with its leader.
        (DesiredState::Running, TaskState::Shutdown) => leader.is_some_and(|own| keeps_running(own, tasks)),
        (DesiredState::Running, _) => {
            spec.is_restarted_after(end) && (policy.max_attempts == 0 || local.revivals < policy.max_attempts)
        }
        // An update has stopped the task, so its restart policy does not apply. The next session brings new orders,
        // which stop it again.
        (DesiredState::Shutdown, _) => {
            task.may_resume
                && !moment.has_session
                && leader.is_none_or(|own| keeps_running(own, tasks))
                && !is_overtaken(task, orders, tasks)
        }
        (DesiredState::Ready | DesiredState::Remove, _) => false,
    };
    let has_files = spec.task.container.files.iter().all(|file| orders.payloads.contains((file.id, file.version)));
    let delay = if task.desired == DesiredState::Running { policy.delay.as_millis() } else { 0 };
    let delay_ms = u64::try_from(delay).unwrap_or(u64::MAX).max(MANAGERS_LATE_MS);
    let stays_here = has_no_successor(leader.unwrap_or(task), orders) && !has_lease(task, orders);
    (is_wanted && has_files && stays_here && !spec.mode.is_job()).then(|| local.ended_ms.saturating_add(delay_ms))
}

/// Returns whether a task must not start yet, because a task that this node has restarted still occupies its slot.
pub(super) fn awaits_predecessor(task: &AssignedTask, local: &Local, tasks: &Locals) -> bool {
    let is_there =
        |old: &Local| old.is_running() || old.work == Some(Work::Start) || old.sandbox != SandboxState::Absent;
    task.desired == DesiredState::Running
        && local.container.is_none()
        && local.predecessor.and_then(|id| tasks.get(id)).is_some_and(is_there)
}

fn keeps_running(task: &AssignedTask, tasks: &Locals) -> bool {
    task.desired == DesiredState::Running && tasks.get(task.id).is_some_and(Local::is_running)
}

/// Returns whether another task has taken over the slot or the data of a stopped task, or is about to. The managers
/// cannot know of such a start, because they have not recorded the end that it has waited for.
fn is_overtaken(task: &AssignedTask, orders: &Assignments, tasks: &Locals) -> bool {
    let slot = (task.service, task.slot);
    orders.tasks.iter().filter(|other| !other.is_standalone() && other.state < TaskState::Running).any(|other| {
        let other_slot = (other.service, other.slot);
        let has_begun = tasks.get(other.id).is_some_and(|own| own.container.is_some() || own.work == Some(Work::Start));
        other.id != task.id
            && (has_begun || other.desired == DesiredState::Running)
            && (other_slot == slot || other.spec.writes_with(other_slot, &task.spec, slot))
    })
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
