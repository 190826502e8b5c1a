//! Restarts a task on its node while no manager records its end.
//!
//! To the cluster, that is the same as a container that has never crashed, or that has not heard the order to stop for an
//! update. So it is safe wherever the managers wait for this node, and leave the slot to no other.
//!
//! Managers mark the tasks of projects for which this also holds after a boot, and after they have recorded the end.

use rswarm_types::assignment::{AssignedTask, Assignments, Endpoint};
use rswarm_types::message::TaskFailure;
use rswarm_types::spec::FileRef;
use rswarm_types::task::Switch;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::{Local, Locals, Moment, Orders, SandboxState, Work};
use crate::limits::MANAGERS_LATE_MS;

/// Returns the time at which this node restarts a task that has ended, in milliseconds since the start of the agent.
pub(super) fn due(
    task: &AssignedTask,
    local: &Local,
    (orders, tasks): (&Assignments, &Locals),
    moment: Moment<'_>,
) -> Option<u64> {
    if task.starts_alone && !(task.may_resume && local.was_seen_running) {
        return due_alone(task, local, (orders, tasks), moment);
    }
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
            spec.is_restarted_with(&local.status) && (policy.max_attempts == 0 || local.revivals < policy.max_attempts)
        }
        // An update has stopped the task, so its restart policy does not apply. The next session brings new orders,
        // which stop it again.
        (DesiredState::Shutdown, _) => {
            task.may_resume
                && !moment.has_session
                && leader.is_none_or(|own| keeps_running(own, tasks))
                && !is_overtaken(task, orders, tasks, Orders::Fresh)
        }
        (DesiredState::Ready | DesiredState::Remove, _) => false,
    };
    let has_files = spec.task.container.files.iter().all(|file| orders.payloads.contains((file.id, file.version)));
    let delay = if task.desired == DesiredState::Running { policy.delay.as_millis() } else { 0 };
    let delay_ms = u64::try_from(delay).unwrap_or(u64::MAX).max(MANAGERS_LATE_MS);
    let stays_here = has_no_successor(leader.unwrap_or(task), orders) && !has_lease(task, orders);
    (is_wanted && has_files && stays_here && !spec.mode.is_job()).then(|| local.ended_ms.saturating_add(delay_ms))
}

/// Like [`due`], for a task with [`AssignedTask::starts_alone`].
fn due_alone(
    task: &AssignedTask,
    local: &Local,
    (orders, tasks): (&Assignments, &Locals),
    moment: Moment<'_>,
) -> Option<u64> {
    let is_left_alone = !moment.has_session || !task.state.is_terminal();
    if !is_left_alone || !is_down(local) || local.status.switched == Some(Switch::Stop) || !is_restarted(task, local) {
        return None;
    }
    let delay_ms = u64::try_from(task.spec.task.restart.delay.as_millis()).unwrap_or(u64::MAX).max(MANAGERS_LATE_MS);
    // While managers answer, they decide what follows an end that they have recorded.
    let since_ms = if task.state.is_terminal() { local.ended_ms.max(moment.session_ended_ms) } else { local.ended_ms };
    obstacle(task, local, (orders, tasks), moment.orders).is_none().then(|| since_ms.saturating_add(delay_ms))
}

/// Returns whether a task's container exists, but has ended without a user's command.
pub(crate) fn is_down(local: &Local) -> bool {
    local.status.state.is_terminal()
        && (local.container.is_some() || local.revivals > 0)
        && !local.is_running()
        && local.stopped_by_hand.is_none()
        && !local.removed_by_hand
}

/// Applies the restart policy. A container that the cluster or a shutdown has stopped has not finished its work.
fn is_restarted(task: &AssignedTask, local: &Local) -> bool {
    let attempts = task.spec.task.restart.max_attempts;
    match local.status.state {
        TaskState::Shutdown if !task.host.leader.is_empty() => true,
        TaskState::Shutdown => task.spec.is_restarted_after(TaskState::Failed),
        _ if local.status.failure() == TaskFailure::Unhealthy => true,
        _ => task.spec.is_restarted_with(&local.status) && (attempts == 0 || local.revivals < attempts),
    }
}

/// Returns why this node cannot start a project's container again without managers.
pub(crate) fn obstacle(
    task: &AssignedTask,
    local: &Local,
    (orders, tasks): (&Assignments, &Locals),
    trust: Orders,
) -> Option<String> {
    if !task.starts_alone || local.is_held {
        return Some("only a manager can tell whether it still belongs on this node".into());
    }
    let is_at_hand = |file: &&FileRef| {
        orders.payloads.contains((file.id, file.version))
            || !file.fills.is_empty()
            || file.original.as_ref().is_some_and(|own| own.node == orders.node.id)
            || task.source_of(file).is_some()
    };
    if let Some(file) = task.spec.task.container.files.iter().find(|file| !is_at_hand(file)) {
        return Some(format!("only managers have its {} {}", file.kind, file.source));
    }
    let leader = task.host.leader.parse().ok().filter(|_| task.spec.task.container.host.joins_leader());
    if leader.is_some_and(|id| !orders.tasks.get(id).is_some_and(|own| keeps_running(own, tasks))) {
        return Some(format!("it runs beside {}", task.spec.task.container.host.leader));
    }
    if cuts_off_others(task, orders, tasks) {
        return Some("its address may belong to another task by now".into());
    }
    let is_taken = is_overtaken(task, orders, tasks, trust) || has_lost_address(task, orders, tasks);
    is_taken.then(|| "another task has taken its place".into())
}

/// Returns whether an endpoint is on another node, and in one of a task's networks.
pub(crate) fn is_peer(task: &AssignedTask, other: &Endpoint, orders: &Assignments) -> bool {
    let is_own = |network| task.attachments.iter().any(|own| own.network == network);
    other.node != orders.node.id && other.addresses.iter().any(|(network, _)| is_own(*network))
}

/// Returns whether a running container needs one of the peers that this node must forget for an ended task's start.
fn cuts_off_others(task: &AssignedTask, orders: &Assignments, tasks: &Locals) -> bool {
    let running = || orders.tasks.iter().filter(|own| !own.is_standalone() && keeps_running(own, tasks));
    let mut peers = orders.endpoints.iter().filter(|other| is_peer(task, other, orders));
    task.state.is_terminal() && peers.any(|peer| running().any(|own| is_peer(own, peer, orders)))
}

/// Returns whether the managers have given an address of an ended task to another container of this node.
fn has_lost_address(task: &AssignedTask, orders: &Assignments, tasks: &Locals) -> bool {
    let addresses = |task: &AssignedTask| -> Vec<_> {
        let of_networks =
            task.attachments.iter().flat_map(|own| own.addresses.iter().map(|ip| (Some(own.network), ip)));
        of_networks.chain(task.ingress.iter().map(|ip| (None, ip))).collect()
    };
    let own = addresses(task);
    let has_container =
        |other: &&AssignedTask| tasks.get(other.id).is_some_and(|local| local.container.is_some() || local.is_reviving);
    let mut others = orders.tasks.iter().filter(|other| !other.state.is_terminal()).filter(has_container);
    task.state.is_terminal() && others.any(|other| addresses(other).iter().any(|address| own.contains(address)))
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
fn is_overtaken(task: &AssignedTask, orders: &Assignments, tasks: &Locals, trust: Orders) -> bool {
    let slot = (task.service, task.slot);
    orders.tasks.iter().filter(|other| !other.is_standalone() && other.state < TaskState::Running).any(|other| {
        let other_slot = (other.service, other.slot);
        let has_begun = tasks.get(other.id).is_some_and(|own| own.container.is_some() || own.work == Some(Work::Start));
        other.id != task.id
            && (has_begun || other.desired == DesiredState::Running && trust == Orders::Fresh)
            && (other_slot == slot || other.spec.writes_with(other_slot, &task.spec, slot))
            // The services of a project may share their data, and each one starts for itself.
            && !(task.starts_alone && other_slot != slot)
    })
}

/// Returns whether no other node would run the task's slot.
fn has_no_successor(task: &AssignedTask, orders: &Assignments) -> bool {
    let has_managed_volume = groups(task, orders).next().is_some();
    !task.is_standalone()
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
