//! Removes records that are no longer needed: old tasks, removed services and removed networks.

use std::collections::BTreeSet;

use rswarm_types::NetworkId;
use rswarm_types::command::Change;
use rswarm_types::limits::TASK_HISTORY_LIMIT;
use rswarm_types::message::Reason;
use rswarm_types::service::Service;
use rswarm_types::task::Task;
use rswarm_types::task_state::DesiredState;

use super::heal;
use super::proposal::Proposal;
use super::slots::{SlotView, TaskView};
use crate::assign::alone::starts_alone;

/// Stops all tasks of a service. Removes the service's record after the last task is gone.
pub(super) fn remove_service(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    for view in slots.iter_mut().flat_map(|slot| &mut slot.views) {
        p.stop(view, DesiredState::Remove, &Reason::other("the service was removed"));
        reap_unwanted(p, view);
    }
    if slots.iter().flat_map(|slot| &slot.views).all(|view| view.is_removed) {
        p.push(Change::ForgetService { service: service.id });
    }
}

/// Removes finished tasks that exceed the history limit of their slot.
pub(super) fn reap_history(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    let limit = history_limit(p, service);
    for slot in slots {
        slot.views.iter_mut().for_each(|view| reap_unwanted(p, view));
        let Some(limit) = limit else { continue };
        // The restart policy needs the last task of a slot, so keep it until the slot has a new one.
        let judged = if slot.is_live() { None } else { slot.last().map(|view| view.task.id) };
        let former = if p.is_halted { heal::former(p, service, slot).map(|at| slot.views[at].task.id) } else { None };
        // A drain counts the failed replacements of a task, and would never give up if the history forgot them.
        let moving =
            slot.live().find(|view| view.is_drained).map(|view| (view.task.spec_version, view.task.running_since));
        let is_counted = |task: &Task| {
            moving.is_some_and(|(version, since)| {
                task.ended_by_itself()
                    && task.status.applied > since
                    && (former.is_none() || task.spec_version == version)
            })
        };
        let failed_return = super::stand_in::failed_return(p.state, service, slot.slot).map(|task| task.id);
        let mut finished: Vec<&mut TaskView<'_>> =
            slot.views.iter_mut().filter(|view| view.is_finished() && !view.is_removed).collect();
        let surplus = finished.len().saturating_sub(limit);
        for view in finished.iter_mut().take(surplus) {
            if is_free(view)
                && !is_counted(view.task)
                && ![judged, former, failed_return].contains(&Some(view.task.id))
                && !starts_alone(p.state, view.task)
            {
                p.remove(view);
            }
        }
    }
}

/// Returns the number of finished tasks to keep per slot. `None`: all.
fn history_limit(p: &Proposal<'_>, service: &Service) -> Option<usize> {
    let attempts = service.spec.task.restart.max_attempts;
    if attempts > 0 {
        return Some(usize::try_from(attempts).unwrap_or(usize::MAX).saturating_add(1));
    }
    let limit = p.state.cluster().map_or(TASK_HISTORY_LIMIT, |cluster| cluster.spec.task_history_limit);
    usize::try_from(limit).ok()
}

/// Removes a task's record if its desired state is `Remove`, the task has finished, and its addresses are free.
fn reap_unwanted(p: &mut Proposal<'_>, view: &mut TaskView<'_>) {
    if view.desired == DesiredState::Remove && !view.is_removed && view.is_finished() && is_free(view) {
        p.remove(view);
    }
}

/// Returns whether the task's addresses are free, because its sandbox is gone or because it never had any.
fn is_free(view: &TaskView<'_>) -> bool {
    let task = view.task;
    task.status.sandbox_gone || (task.attachments.is_empty() && task.ingress.is_empty())
}

/// Removes the records of removed networks whose addresses are all free.
pub(super) fn forget_networks(p: &mut Proposal<'_>, removing: &BTreeSet<NetworkId>) {
    for &network in removing {
        if p.state.addresses(network).all(|(_, holder)| holder.is_network()) {
            p.push(Change::ForgetNetwork { network });
        }
    }
}
