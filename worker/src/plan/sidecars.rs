//! Runs a sidecar only while the task whose namespaces it uses is up. Otherwise, the packets of a VPN's sidecar could
//! leave without the tunnel.

use std::borrow::Cow;

use rswarm_types::TaskId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::{Local, Locals, Moment, Orders, Outlook, is_replaced_as_unhealthy, kill};

fn joined(task: &AssignedTask) -> Option<TaskId> {
    let joins = !task.host.leader.is_empty() && task.spec.task.container.host.joins_leader();
    joins.then(|| task.host.leader.parse().ok())?
}

/// Returns a task's leader, that one's leader, and so on.
fn leaders(first: Option<TaskId>, orders: &Assignments) -> impl Iterator<Item = TaskId> {
    const CHAIN_MAX: usize = 64;
    std::iter::successors(first, |id| orders.tasks.get(*id).and_then(joined)).take(CHAIN_MAX)
}

fn is_ending(task: &AssignedTask, local: &Local, moment: Moment<'_>) -> bool {
    task.desired >= DesiredState::Shutdown && moment.orders == Orders::Fresh
        || local.stopped_by_hand.is_some()
        || is_replaced_as_unhealthy(task, local)
}

/// Returns the task with the desired state that its leader allows, or `None` if `outlook` already has its next steps.
pub(super) fn ordered<'a>(
    task: &'a AssignedTask,
    local: &Local,
    (orders, tasks): (&Assignments, &Locals),
    moment: Moment<'_>,
    outlook: &mut Outlook,
) -> Option<Cow<'a, AssignedTask>> {
    if !task.spec.is_compose() || local.status.state.is_terminal() {
        return Some(Cow::Borrowed(task));
    }
    let follows = |(id, other): (TaskId, &Local)| {
        (other.is_running() || other.work == Some(super::Work::Start))
            && leaders(orders.tasks.get(id).and_then(joined), orders).any(|id| id == task.id)
    };
    let Some(id) = joined(task) else {
        let waits = local.is_running() && is_ending(task, local, moment) && tasks.iter().any(follows);
        outlook.heeds_others |= waits;
        outlook.needs_sandbox = waits && local.sandbox != super::SandboxState::Absent;
        return (!waits).then_some(Cow::Borrowed(task));
    };
    outlook.heeds_others = true;
    let leader =
        tasks.get(id).filter(|_| leaders(Some(id), orders).all(|id| tasks.get(id).is_some_and(Local::is_running)));
    let goes_on =
        |id| orders.tasks.get(id).zip(tasks.get(id)).is_some_and(|(own, local)| !is_ending(own, local, moment));
    let stays = leader.filter(|_| leaders(Some(id), orders).all(goes_on));
    if stays.is_none() && local.is_running() {
        outlook.needs_sandbox = local.sandbox != super::SandboxState::Absent;
        match (local.work, leader) {
            (Some(_), _) => {}
            (None, Some(_)) => super::stop_after_hooks(task, local, moment, outlook),
            (None, None) => kill(task.id, local, moment, outlook),
        }
        return None;
    }
    let was_stopped = local.killed_ms.or(local.stop_sent_ms).is_some() && !is_ending(task, local, moment);
    let desired = match &local.container {
        // The sidecar has not failed, so its restart policy does not apply.
        Some(_) if was_stopped => task.desired.max(DesiredState::Shutdown),
        None if task.desired == DesiredState::Running
            && stays.is_none_or(|own| own.status.state != TaskState::Running) =>
        {
            DesiredState::Ready
        }
        _ => return Some(Cow::Borrowed(task)),
    };
    Some(Cow::Owned(AssignedTask { desired, ..task.clone() }))
}
