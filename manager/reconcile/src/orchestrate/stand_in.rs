//! Ends the failover of a project's service when its home is back.
//!
//! After an outage, the home's task still runs and takes its slot back. After a reboot or a drain, a new task continues
//! the container there. If that task fails, the stand-in's node keeps the service until the home's next arrival or `up`.

use std::sync::Arc;
use std::time::Duration;

use rswarm_scheduler::Cluster;
use rswarm_store::State;
use rswarm_types::message::Reason;
use rswarm_types::service::Service;
use rswarm_types::task::{Failover, Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, ServiceId};

use super::proposal::{Birth, Proposal};
use super::slots::{SlotView, TaskView};
use super::update::Rollout;
use super::{health, rebalance};

/// Time between two checks of a return that lacks room on the home, or waits for the project's data.
const LOOK_PERIOD: Duration = Duration::from_secs(10);

/// Returns whether a task on a lost home stays wanted although its stand-in runs. It yields to an update and a restart.
pub(super) fn is_kept(state: &State, service: &Service, view: &TaskView<'_>) -> bool {
    let task = view.task;
    let is_on_home = || state.preferred_home(&service.spec).is_some_and(|home| task.node == Some(home));
    state.is_spare(task)
        && task.has_started()
        && is_on_home()
        && task.node.and_then(|id| state.node(id)).is_some_and(|node| health::may_return(node))
        && task.spec_version == service.spec_version
        && !service.has_restarted_since(task)
        && service.spec.is_stateless()
}

/// Returns whether a task that has served on the home through an outage takes its slot back.
pub(super) fn yields(state: &State, service: &Service, new: &TaskView<'_>, old: &TaskView<'_>) -> bool {
    new.task.is_stand_in()
        && old.task.has_started()
        && !old.is_drained
        && old.task.spec_version == new.task.spec_version
        && service.spec.is_stateless()
        && state.preferred_home(&service.spec).is_some_and(|home| old.task.node == Some(home))
}

/// Returns whether a new task may bring a stand-in's slot back to the home. Its node decides that.
pub(super) fn is_return(old: &Task, new: &Task) -> bool {
    old.is_stand_in() && !new.is_stand_in() && old.spec_version == new.spec_version
}

/// Returns whether a stand-in goes on serving, because the home has not prepared its successor yet.
pub(super) fn awaits_image(old: &TaskView<'_>, new: &TaskView<'_>) -> bool {
    is_return(old.task, new.task) && old.is_running() && new.task.status.state < TaskState::Ready
}

/// Removes the ended stand-ins of a task that has served through an outage. They would hide how that task ends.
fn remove_ended(p: &mut Proposal<'_>, slot: &mut SlotView<'_>) {
    let Some(own) = slot.views.iter().position(|view| view.is_live() && !view.is_spare()) else { return };
    if slot.views[own].task.is_stand_in() {
        return;
    }
    for view in slot.views[own..].iter_mut().filter(|view| view.task.is_stand_in() && !view.is_live()) {
        p.stop(view, DesiredState::Remove, &Reason::default());
    }
}

/// Replaces a stand-in with a task on the home, if the home can run it.
pub(super) fn roll(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>], cluster: &Cluster) {
    let state = p.state;
    slots.iter_mut().for_each(|slot| remove_ended(p, slot));
    let is_due = |slot: &&mut SlotView<'_>| {
        let is_alone = slot.live().count() == 1 && slot.spare().is_none() && !slot.is_stopping();
        let is_current =
            |view: &TaskView<'_>| view.task.is_stand_in() && view.task.spec_version == service.spec_version;
        slot.is_wanted && !slot.is_filled && !slot.is_held && is_alone && slot.live().all(is_current)
    };
    let Some(slot) = slots.iter_mut().find(is_due) else { return };
    let home = state.preferred_home(&service.spec).and_then(|id| state.node(id));
    let Some(home) = home.filter(|home| home.is_schedulable() && service.spec.allows(home)) else { return };
    let is_moved_by_user = service.rebalance.as_ref().is_some_and(|rebalance| !rebalance.is_over);
    if slot.live().any(|view| view.task.node == Some(home.id))
        || is_moved_by_user
        || rebalance::objection(state, service).is_some()
        || failed_return(state, service, slot.slot).is_some()
    {
        return;
    }
    let has_room = cluster.with_room(service.id, &service.spec, &[home.id]).next().is_some();
    if has_room && !is_data_away(state, service, home.id) {
        let (replaces, is_start_first) =
            (slot.live().map(|view| view.task.id).next(), Rollout::of_moves(service).starts_first());
        p.create(service, slot, Birth { replaces, is_start_first, ..Birth::default() });
    } else {
        p.wake(p.now.after(LOOK_PERIOD));
    }
}

/// Returns whether a drain or a failover has taken data of a service's project from the home.
fn is_data_away(state: &State, service: &Service, home: NodeId) -> bool {
    state.members(service.spec.stack().unwrap_or_default()).into_iter().any(|member| {
        let belongs_home = state.preferred_home(&member.spec).and_then(|id| state.node(id));
        belongs_home.is_some_and(|home| member.spec.allows(home))
            && state.data_home(member.id, Slot::Number(1), &member.spec).is_some_and(|(node, _)| node != home)
    })
}

/// Returns whether a task has returned to the home, and has failed there as the task of an update would.
pub(super) fn has_failed_at_home(service: &Service, task: &Task) -> bool {
    let monitor = service.spec.update.unwrap_or_default().monitor;
    task.failover == Some(Failover::Return)
        && task.spec_version == service.spec_version
        && task.ended_by_itself()
        && task.has_failed(&service.spec)
        && (!task.has_run() || task.status.applied.since(task.running_since) <= monitor)
}

/// Returns a slot's task that has failed on the home since the home's arrival.
pub(super) fn failed_return<'a>(state: &'a State, service: &Service, slot: Slot) -> Option<&'a Arc<Task>> {
    let arrived = state.node(state.preferred_home(&service.spec)?)?.status.since;
    state.tasks_of_slot(service.id, slot).find(|task| task.created >= arrived && has_failed_at_home(service, task))
}

/// Returns the node of a slot's stand-in, if the return to the home has failed.
pub(super) fn node_after_failure(state: &State, service: ServiceId, slot: Slot) -> Option<NodeId> {
    failed_return(state, state.service(service)?, slot)?;
    state.tasks_of_slot(service, slot).filter(|task| task.is_stand_in()).max_by_key(|task| task.created)?.node
}
