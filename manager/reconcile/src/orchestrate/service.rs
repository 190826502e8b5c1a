//! Reconciles one service: stops tasks, determines its slots, and creates missing tasks.

use std::time::Duration;

use crate::volumes::constrained;
use rswarm_scheduler::Cluster;
use rswarm_types::TimestampMs;
use rswarm_types::limits::OLD_TASK_WAIT_MS;
use rswarm_types::message::{Reason, StopReason};
use rswarm_types::service::{Service, UpdateState, UpdateStatus};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Slot;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::enforce::{Overload, Placeable};
use super::proposal::{Birth, Proposal};
use super::restart::{self, Verdict};
use super::slots::{SlotView, TaskView};
use super::update::Rollout;
use super::volumes::Tie;
use super::{
    drain, global, heal, health, home, job, leaving, reap, rebalance, replicated, stand_in, stateful, stop, update,
};

/// Time within which a node that came back reports which of its containers have ended.
const RETURN_CHECK: Duration = Duration::from_secs(1);

/// Checks all slots of a service. Returns whether it is calm: no slot waits for another one or for another service.
pub(super) fn reconcile(
    p: &mut Proposal<'_>,
    service: &Service,
    slots: &mut Vec<SlotView<'_>>,
    overload: &mut Overload,
    cluster: &mut Cluster,
) -> bool {
    if service.removing {
        reap::remove_service(p, service, slots);
        return false;
    }
    stop::remove_one_off(p, service, slots);
    if service.is_stopped() {
        stop::stop_all(p, service, slots);
        stop::create_containers(p, service, slots);
        reap::reap_history(p, service, slots);
        return false;
    }
    let state = p.state;
    stop::restart(p, service, slots);
    stop_misplaced(p, service, overload, slots);
    match service.spec.mode {
        ServiceMode::Replicated { replicas } if service.spec.is_stateful => {
            stateful::scale(p, service, replicas, slots)
        }
        ServiceMode::Replicated { replicas } => replicated::scale(p, service, replicas, slots),
        ServiceMode::Global => global::cover(p, service, slots, &mut state.nodes()),
        ServiceMode::ReplicatedJob { completions, max_concurrent } => {
            job::open(p, service, completions, max_concurrent, slots);
        }
        ServiceMode::GlobalJob => {
            global::cover(p, service, slots, &mut state.nodes());
            job::end_former_runs(p, service, slots);
        }
    }
    keep_filled(p, service, slots);
    let is_calm = p.waits_for.is_none() && !has_turns(service, slots);
    drain::roll(p, service, slots);
    if !service.spec.mode.is_job() && p.waits_for.is_none() {
        update::roll(p, service, slots);
        rebalance::roll(p, service, slots, cluster);
        stand_in::roll(p, service, slots, cluster);
    }
    reap::reap_history(p, service, slots);
    is_calm
}

/// Like [`reconcile`], for some slots of a calm service. `slots` are those of `due` that have tasks, and must pass
/// [`are_independent`].
pub(super) fn reconcile_slots(
    p: &mut Proposal<'_>,
    service: &Service,
    due: &[Slot],
    mut slots: Vec<SlotView<'_>>,
    overload: &mut Overload,
) {
    let state = p.state;
    stop_misplaced(p, service, overload, &mut slots);
    if service.spec.mode.is_global() {
        let mut nodes = due.iter().filter_map(|slot| match slot {
            Slot::Node(node) => state.node(*node),
            Slot::Number(_) => None,
        });
        global::cover(p, service, &mut slots, &mut nodes);
    }
    keep_filled(p, service, &mut slots);
    reap::reap_history(p, service, &mut slots);
}

/// Returns whether the decisions about these slots of a calm service concern no other slot.
pub(super) fn are_independent(service: &Service, due: &[Slot], slots: &[SlotView<'_>]) -> bool {
    let is_current =
        |slot: &SlotView<'_>| slot.live().chain(slot.last()).all(|view| view.task.spec_version == service.spec_version);
    let placeable = Placeable::of(service);
    // A slot closes if its only task is removed, and that changes the number of replicas.
    let stays = |slot: &SlotView<'_>| {
        slot.is_kept()
            && slot.version() == Some(service.spec_version)
            && !slot.live().any(|view| view.is_drained || placeable.outdated(view.task).is_some())
            && !slot.live().any(|view| view.task.is_stand_in())
    };
    slots.iter().all(is_current)
        && (service.spec.mode.is_global() || slots.len() == due.len() && slots.iter().all(stays))
}

/// Returns whether slots may have to take turns, as in an update, a drain or a job.
fn has_turns(service: &Service, slots: &[SlotView<'_>]) -> bool {
    let is_over = |status: &UpdateStatus| {
        matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted) && status.failures.is_empty()
    };
    let rollout = Rollout::of(service);
    let must_move = |slot: &SlotView<'_>| {
        rollout.must_replace(slot) || slot.live().any(|view| view.is_drained || view.task.is_stand_in())
    };
    service.spec.mode.is_job()
        || service.spec.is_stateful
        || service.canary().is_some()
        || service.update.as_ref().is_some_and(|status| !is_over(status))
        || service.rebalance.as_ref().is_some_and(|rebalance| !rebalance.is_over)
        || slots.iter().any(must_move)
}

/// Gives each wanted slot one task that runs.
fn keep_filled(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    let first_run = update::first_run_end(p, service);
    for slot in slots.iter_mut().filter(|slot| slot.is_wanted) {
        p.slot = Some(slot.slot);
        settle(p, service, slot, first_run);
        relieve(p, service, slot);
        if !heal::fill(p, service, slot) {
            fill(p, service, slot);
        }
        acknowledge_ends(p, slot);
        promote(p, service, slot);
        stateful::await_addresses(p, slot);
    }
    p.slot = None;
}

/// Stops tasks that must not run on their node any more. Marks tasks for replacement if their node is down or shutting
/// down.
fn stop_misplaced(p: &mut Proposal<'_>, service: &Service, overload: &mut Overload, slots: &mut [SlotView<'_>]) {
    let (state, old_spec) = (p.state, p.state.spec_of_old_tasks(service));
    let (of_new, of_old) = (Placeable::of(service), Placeable::with(service, &old_spec));
    for slot in slots {
        p.slot = Some(slot.slot);
        let can_move = leaving::can_move(service, slot);
        slot.is_held = Tie::new(p.state, service.id, slot.slot, &service.spec).is_some_and(|tie| tie.is_blocked());
        // The task serves until its volumes are ready to follow it.
        let leaves = constrained::moving_from(state, service, slot.slot);
        slot.is_held |= leaves.is_some();
        for view in slot.views.iter_mut().filter(|view| view.is_live()) {
            let node = view.task.node.map(|id| (id, p.state.node(id)));
            let placeable = if view.task.spec_version == service.spec_version { &of_new } else { &of_old };
            if let Some(reason) = super::sidecars::reason(state, p.now, service, view.task) {
                p.stop(view, DesiredState::Shutdown, &Reason::other(reason));
                continue;
            }
            let tie = Tie::of(p.state, view.task);
            let by_volume = || {
                tie.as_ref()
                    .and_then(|tie| tie.reason(view.task))
                    .or_else(|| super::volumes::stops_for_path(state, view.task))
            };
            if let Some(reason) = by_volume().or_else(|| super::gate::stops_for_rollback(state, view.task)) {
                p.stop(view, DesiredState::Shutdown, &reason);
                continue;
            }
            if let Some(tie) = &tie {
                view.is_drained &= !node.and_then(|(_, node)| node).is_some_and(|node| tie.stays_on(node));
            }
            let reason = match node {
                Some((id, None)) => Some(StopReason::NodeUnavailable.with(format!("node {} was removed", id.short()))),
                Some((_, Some(node))) => drain::reason(node)
                    .filter(|_| view.is_drained && !drain::takes_turns(service, view))
                    .filter(|_| !drain::stops_last(state, service, view))
                    .or_else(|| placeable.reason(node).filter(|_| leaves != Some(node.id)).map(Reason::other))
                    .or_else(|| overload.reason(state, node, view.task).map(Reason::other))
                    .map(|reason| home::with_data(state, reason, view.task, node)),
                None => None,
            };
            if let Some(reason) = reason.or_else(|| placeable.outdated(view.task).map(Reason::other)) {
                p.stop(view, DesiredState::Shutdown, &reason);
                continue;
            }
            let Some(node) = node.and_then(|(_, node)| node) else { continue };
            if let Some(reason) = leaving::reason(node) {
                let reason = home::with_data(state, StopReason::NodeUnavailable.with(reason), view.task, node);
                // A task that does not serve yet is no spare. It would start after the boot, beside its replacement.
                if can_move && view.is_running() && tie.is_none() && !home::is_held(state, service, view.task, node) {
                    view.is_given_up = Some(reason);
                } else if !view.task.is_active() || !stop::is_needed_on(p, service, node.id) {
                    p.stop(view, DesiredState::Shutdown, &reason);
                }
                continue;
            }
            let Some(reason) = health::reason(node) else { continue };
            let held_until = home::held_until(p.state, service, view.task).filter(|until| *until > p.now);
            if !health::may_return(node) || view.task.status.state < TaskState::Assigned {
                p.stop(view, DesiredState::Shutdown, &reason);
            } else if tie.is_some() {
                slot.is_held = true;
            } else if let Some(until) = held_until {
                slot.is_held = true;
                p.wake(until);
            } else if view.desired < DesiredState::Running {
                // This task cannot have started, so it must not take the slot back from a replacement that has.
                p.stop(view, DesiredState::Shutdown, &reason);
            } else {
                view.is_given_up = Some(home::with_data(state, reason, view.task, node));
            }
        }
    }
    p.slot = None;
}

/// Ensures that a slot has one live task, or two during a start-first update. Until `first_run`, a task of the new
/// version does not take over.
fn settle(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>, first_run: Option<TimestampMs>) {
    let live: Vec<usize> = (0..slot.views.len()).filter(|at| slot.views[*at].is_live()).collect();
    let Some((newest, older)) = live.split_last().filter(|(_, older)| !older.is_empty()) else { return };
    let replacement = &slot.views[*newest];
    let yields = |old| stand_in::yields(p.state, service, replacement, old);
    let is_back = |at: &&usize| has_returned(service, &slot.views[**at], replacement) || yields(&slot.views[**at]);
    if let Some(at) = older.iter().rev().find(is_back) {
        // As the slot's newest task, an ended stand-in would hide how the home's task ends.
        let desired = if yields(&slot.views[*at]) { DesiredState::Remove } else { DesiredState::Shutdown };
        let node = slot.views[*at].task.node.and_then(|node| p.state.node(node));
        let sure_at = node.map_or(p.now, |node| node.status.since.after(RETURN_CHECK));
        let is_placed = replacement.task.status.state >= TaskState::Assigned;
        // The node has had time to report containers that ended, so the old task still runs. If the tasks write data
        // and the replacement has a node, do not wait for the report: the old task stays even if it must be restarted.
        if sure_at <= p.now || is_placed && service.spec.writes_data() {
            p.stop(&mut slot.views[*newest], desired, &Reason::other("not needed: the task that it replaces is back"));
            return;
        }
        p.wake(sure_at);
        if !is_placed {
            p.undecided.insert(replacement.task.id);
        }
        return;
    }
    // A replacement that is only being prepared waits until the old task has stopped. A running replacement takes over
    // the slot.
    let is_update = older.iter().any(|at| slot.views[*at].task.spec_version != replacement.task.spec_version);
    let first_run = first_run.filter(|_| is_update);
    if let Some(end) = first_run {
        p.wake(end);
    }
    let takes_over = replacement.is_running() && first_run.is_none();
    let is_start_first = replacement.desired == DesiredState::Running && !takes_over;
    let stays = is_start_first || older.iter().any(|at| stand_in::awaits_image(&slot.views[*at], replacement));
    let kept = stays.then(|| older.iter().find(|at| slot.views[**at].is_running()).unwrap_or(&older[0]));
    let stopped: Vec<usize> = older.iter().filter(|at| Some(*at) != kept).copied().collect();
    let new = replacement.task;
    for at in stopped {
        let old = slot.views[at].task;
        let reason = rebalance::reason(service, old, new);
        let drained = drain::reason_of(p, old);
        p.stop(&mut slot.views[at], DesiredState::Shutdown, &drained.unwrap_or(reason));
    }
}

/// Returns whether a task on a node that came back should keep its slot, because its replacement is not running yet.
/// This does not apply to updates, drains and other moves, whose new tasks are wanted.
///
/// If both tasks would write to the same data, the old one always keeps its slot until the replacement runs.
fn has_returned(service: &Service, old: &TaskView<'_>, replacement: &TaskView<'_>) -> bool {
    let is_same = old.task.spec_version == replacement.task.spec_version;
    let is_move = rebalance::is_move(service, replacement.task) || stand_in::is_return(old.task, replacement.task);
    let is_wanted_back = old.is_running() && is_same && !is_move;
    !replacement.is_running() && !old.is_drained && (service.spec.writes_data() || is_wanted_back)
}

/// Stops tasks that are marked for replacement. One of them stays until another task runs in the slot, and the
/// task of a project's home stays until the home is back.
fn relieve(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>) {
    let mut spares: Vec<usize> = (0..slot.views.len()).filter(|at| slot.views[*at].is_spare()).collect();
    let is_kept = |at: &usize| stand_in::is_kept(p.state, service, &slot.views[*at]);
    spares.order_by_key(|at| (is_kept(at), slot.views[*at].is_running(), *at));
    if !slot.live().any(TaskView::is_running) || spares.last().is_some_and(is_kept) {
        spares.pop();
    }
    for at in spares {
        let reason = slot.views[at].is_given_up.clone().unwrap_or_default();
        p.stop(&mut slot.views[at], DesiredState::Shutdown, &reason);
    }
}

/// Creates a task in a slot that has none, if the restart policy allows it.
fn fill(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>) {
    if slot.is_live() || !slot.can_fill {
        return;
    }
    let Some(last) = slot.last().filter(|last| !job::is_of_former_run(service, last)) else {
        p.create(service, slot, Birth::default());
        return;
    };
    let replaces = Some(last.task.id);
    match restart::verdict(p.state, service, slot, last, p.now) {
        Verdict::Never => {}
        Verdict::Wait(until) => {
            slot.is_filled = true;
            p.wake(until);
        }
        Verdict::Replace { start_after, is_restart } => {
            // The edge holds requests for a service that wakes up, and its last task may need longer than that to stop.
            let is_waking = service.spec.can_sleep() && last.desired == DesiredState::Remove;
            let is_start_first = is_waking && !service.spec.writes_data() && p.waits_for.is_none();
            let start_after = if is_start_first { TimestampMs(0) } else { start_after };
            p.create(service, slot, Birth { start_after, replaces, is_restart, is_start_first, ..Birth::default() });
        }
    }
}

/// Marks tasks that ended by themselves as no longer wanted.
///
/// The plan contains these changes after the replacement. If only the first part of the plan is applied, the restart
/// policy can still see how the task ended.
fn acknowledge_ends(p: &mut Proposal<'_>, slot: &mut SlotView<'_>) {
    for view in slot.views.iter_mut().filter(|view| view.is_finished() && view.desired <= DesiredState::Running) {
        p.set_desired(view, DesiredState::Shutdown, &Reason::default());
    }
}

/// Starts a prepared task after its delay, when the slot's old tasks have stopped and the service's dependencies are
/// met. A task of a version that has already run does not wait for them.
fn promote(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>) {
    if slot.live().any(|old| slot.live().any(|new| stand_in::awaits_image(old, new))) {
        return;
    }
    let is_stopping = slot.is_stopping();
    let Some(view) = slot.views.iter_mut().find(|m| m.is_live() && m.desired == DesiredState::Ready) else { return };
    if p.waits_for.is_some() && !heal::is_proven(p.state, service, view.task) {
        return;
    }
    if !super::gate::may_start(p.state, view.task) {
        return;
    }
    let waited = TimestampMs(view.task.created.0.saturating_add(OLD_TASK_WAIT_MS));
    let due = if is_stopping { view.task.start_after.max(waited) } else { view.task.start_after };
    if due <= p.now {
        p.set_desired(view, DesiredState::Running, &Reason::default());
    } else {
        p.wake(due);
    }
}
