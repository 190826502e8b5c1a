//! Replaces tasks while an update waits or fails. A slot that the update has not reached gets another task of the version
//! that it had, because the new version cannot start or is known to be broken.

use std::sync::Arc;
use std::time::Duration;

use rswarm_store::{State, makes_same_tasks};
use rswarm_types::image_fetch::{FetchState, ImageFetch};
use rswarm_types::limits::UPDATE_STALL_MS;
use rswarm_types::message::{Reason, StopReason};
use rswarm_types::network::is_known_to_node;
use rswarm_types::service::{Revision, Service, UpdateState};
use rswarm_types::spec::{FileRef, NetworkAttachment, ServiceSpec};
use rswarm_types::task::Task;
use rswarm_types::task_state::DesiredState;

use super::proposal::{Birth, Proposal};
use super::restart::{self, Verdict};
use super::slots::{SlotView, TaskView};
use super::update::Rollout;

/// Returns whether replacements must not rely on the service's current version: it waits for other services, its update
/// is paused or tries canaries, none of its tasks has run yet, or one of them is stuck.
pub(super) fn is_halted(p: &mut Proposal<'_>, service: &Service) -> bool {
    if service.spec.mode.is_job() || service.revisions.is_empty() {
        return false;
    }
    let progress = service.update.as_ref().map(|status| status.state);
    let is_paused = matches!(progress, Some(UpdateState::Paused | UpdateState::RollbackPaused));
    if p.waits_for.is_some() || is_paused || service.canary().is_some() {
        return true;
    }
    // After a successful update, no earlier version may return, for example on a node that was away meanwhile.
    let is_ongoing = matches!(progress, Some(UpdateState::Updating | UpdateState::RollbackStarted));
    if !is_ongoing && service.update.as_ref().is_none_or(|status| status.failures.is_empty()) {
        return false;
    }
    let state = p.state;
    let current = || state.tasks_of_service(service.id).filter(|task| task.spec_version == service.spec_version);
    let mut is_stuck = false;
    for task in current().filter(|task| task.is_live() && !task.has_run()) {
        let late_at = task.created.max(task.start_after).after(Duration::from_millis(UPDATE_STALL_MS));
        p.wake(late_at);
        is_stuck |= task.is_unplaced() || late_at <= p.now;
    }
    let has_begun =
        current().next().is_some() || state.tasks_of_service(service.id).any(|task| state.image_wait(task).is_some());
    let is_unproven = has_begun && !current().any(|task| task.has_run());
    is_unproven || is_stuck || awaits_former(p, service)
}

/// Returns whether a task has just crashed or lost its node while it waited for the new image. Its slot then returns
/// sooner with the old image. A slot gets one such attempt, because the update may be the cure for its crashes.
pub(super) fn awaits_former(p: &mut Proposal<'_>, service: &Service) -> bool {
    let Some(started) = service.update.as_ref().map(|status| status.started) else { return false };
    let (state, image) = (p.state, &service.spec.task.container.image);
    let ended = |task: &Task| task.status.state.is_terminal().then_some(task.status.applied);
    let was_waiting = |task: &&Arc<Task>| {
        let has_image = |fetch: &ImageFetch| fetch.state == FetchState::Present && fetch.image == *image;
        let ran_then = task.has_run() && task.running_since <= started && ended(task).is_none_or(|at| at > started);
        let is_gone = !task.is_live() || ended(task).is_some();
        ran_then
            && is_gone
            && task.spec.task.container.image != *image
            && !task.status.fetch.as_deref().is_some_and(has_image)
    };
    let mut is_awaited = false;
    for old in state.tasks_of_service(service.id).filter(was_waiting) {
        let mut later = state.tasks_of_slot(service.id, old.slot).filter(|task| task.created > started);
        let since = match (later.next(), later.next()) {
            (None, _) => ended(old),
            (Some(next), None) if next.spec_version != service.spec_version && next.is_live() && !next.has_run() => {
                Some(next.created)
            }
            _ => None,
        };
        if let Some(until) =
            since.map(|at| at.after(Duration::from_millis(UPDATE_STALL_MS))).filter(|until| *until > p.now)
        {
            p.wake(until);
            is_awaited = true;
        }
    }
    is_awaited
}

/// Returns whether a task has an earlier version of the service, and that version has run.
pub(super) fn is_proven(state: &State, service: &Service, task: &Task) -> bool {
    let was_up = |revision: &Revision| revision.was_up && makes_same_tasks(&revision.spec, &task.spec);
    let has_run = |other: &Arc<Task>| other.spec_version == task.spec_version && other.has_run();
    task.spec_version != service.spec_version
        && !service.has_rejected(task.spec_version)
        && (task.has_run() || service.revisions.iter().any(was_up) || state.tasks_of_service(service.id).any(has_run))
}

/// Returns the index of the task whose version the slot keeps while the update is halted. `None`: the update has reached
/// the slot, or there is no version to keep.
pub(super) fn former(p: &Proposal<'_>, service: &Service, slot: &SlotView<'_>) -> Option<usize> {
    let is_updated = |view: &TaskView<'_>| view.task.spec_version == service.spec_version && view.task.has_run();
    if !p.is_halted || slot.views.iter().any(is_updated) || super::gate::rolls_back_with_data(p.state, service) {
        return None;
    }
    // A service that was changed while it was stopped has no update, and its earlier version must not run again.
    let is_over = |task: &Task| service.update.is_none() && service.has_restarted_since(task);
    let is_candidate = |view: &TaskView<'_>| {
        view.desired < DesiredState::Remove && is_proven(p.state, service, view.task) && !is_over(view.task)
    };
    let at = slot.views.iter().rposition(is_candidate)?;
    let task = slot.views[at].task;
    // If the update has stopped the task, the slot belongs to the new version, unless that may not start at all.
    let is_replaced = task.stop_reason() == StopReason::Replaced && p.waits_for.is_none();
    (!is_replaced && is_usable(p.state, &task.spec)).then_some(at)
}

/// Returns whether the networks, secrets and configs of an earlier spec still exist.
fn is_usable(state: &State, spec: &ServiceSpec) -> bool {
    let has_network = |network: &NetworkAttachment| {
        is_known_to_node(&network.target) || state.find_network(&network.target).is_ok_and(|found| !found.removing)
    };
    let has_file = |file: &FileRef| {
        state.payload(file.id).is_some_and(|payload| payload.versions.iter().any(|kept| kept.number == file.version))
    };
    spec.task.networks.iter().all(has_network) && spec.task.container.files.iter().all(has_file)
}

/// Replaces the slot's lost task with one of the same version, if the update is halted. Returns whether it takes care of
/// the slot.
pub(super) fn fill(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>) -> bool {
    let Some(at) = former(p, service, slot).filter(|_| slot.can_fill) else { return false };
    let task = slot.views[at].task;
    let live: Vec<usize> = (0..slot.views.len()).filter(|at| slot.views[*at].is_live()).collect();
    let new = match live[..] {
        [] => None,
        [new] if new > at && !slot.views[new].is_running() => Some(new),
        _ => return false,
    };
    // A new task that may not start gives up the slot. Otherwise, the replacement runs beside it, like the lost task.
    let gives_way = new.is_some_and(|new| slot.views[new].desired == DesiredState::Ready) && p.waits_for.is_some();
    let beside = new.filter(|_| !gives_way);
    if let Some(new) = beside {
        let may_overlap = Rollout::of(service).starts_first() && slot.views[new].desired == DesiredState::Running;
        if !may_overlap || slot.spare().is_some_and(|spare| !spare.is_lost) {
            return false;
        }
    }
    let as_it_was = Service { spec: Arc::clone(&task.spec), spec_version: task.spec_version, ..service.clone() };
    let (start_after, is_restart) = match restart::verdict(p.state, &as_it_was, slot, &slot.views[at], p.now) {
        Verdict::Never => return false,
        Verdict::Wait(until) => {
            slot.is_filled = true;
            p.wake(until);
            return true;
        }
        Verdict::Replace { start_after, is_restart } => (start_after, is_restart),
    };
    if let Some(new) = new.filter(|_| gives_way) {
        p.stop(
            &mut slot.views[new],
            DesiredState::Shutdown,
            &Reason::other("its update waits, so the previous version runs again"),
        );
    }
    if beside.is_some() {
        // A slot has at most two tasks that should run.
        for spare in slot.views.iter_mut().filter(|view| view.is_spare()) {
            let reason = spare.is_given_up.clone().unwrap_or_default();
            p.stop(spare, DesiredState::Shutdown, &reason);
        }
    }
    let replaces = Some(slot.views[beside.unwrap_or(at)].task.id);
    p.create(service, slot, Birth { start_after, replaces, is_restart, spec_of: Some(task), ..Birth::default() });
    true
}
