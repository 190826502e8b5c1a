//! Moves tasks away from drained nodes, with the order, parallelism and delay of the service's updates.
//!
//! Unlike an update, a drain always ends: a replacement that finds no node, keeps failing or takes too long does not keep
//! other tasks on the node. The progress is derived from the service's tasks.

use std::time::Duration;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::limits::{FAULT_THRESHOLD, MOVE_WAIT_MS};
use rswarm_types::message::{FOR_NODE, IS_DRAINED, Reason, StopReason};
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::{Availability, RestartCondition, ServiceMode};
use rswarm_types::task::Task;
use rswarm_types::task_state::DesiredState;

use super::proposal::{Birth, Proposal};
use super::slots::{SlotView, TaskView};
use super::update::Rollout;
use super::{heal, home};

/// Returns the reason for replacing the tasks on this node, if it is drained.
pub fn reason(node: &Node) -> Option<Reason> {
    (node.spec.availability == Availability::Drain)
        .then(|| StopReason::NodeDrained.with(format!("{FOR_NODE}{}{IS_DRAINED}", node.display_name())))
}

/// Returns the reason for stopping a task, if its node is drained.
pub(super) fn reason_of(p: &Proposal<'_>, task: &Task) -> Option<Reason> {
    let node = p.state.node(task.node?)?;
    reason(node).map(|reason| home::with_data(p.state, reason, task, node))
}

/// Returns whether a task on a drained node runs until it is its turn. Other tasks stop at once, because they serve
/// nobody or get no replacement.
pub(super) fn takes_turns(service: &Service, view: &TaskView<'_>) -> bool {
    let is_replaced = matches!(service.spec.mode, ServiceMode::Replicated { .. })
        && service.spec.task.restart.condition != RestartCondition::None;
    is_replaced && view.is_running() && !view.is_lost
}

/// Returns whether the task of a global service outlives the other tasks of its drained node, for which it may be the
/// proxy or the log shipper.
pub(super) fn stops_last(state: &State, service: &Service, view: &TaskView<'_>) -> bool {
    let mut others = view.task.node.into_iter().flat_map(|node| state.tasks_on_node(node));
    service.spec.mode == ServiceMode::Global
        && view.is_running()
        && !view.is_lost
        && others.any(|task| task.is_active() && !task.is_attachment() && !task.spec.mode.is_global())
}

/// Continues to move a service's tasks away from drained nodes.
pub(super) fn roll(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    let must_move = |slot: &SlotView<'_>| slot.views.iter().position(|view| view.is_live() && view.is_drained);
    if !slots.iter().any(|slot| must_move(slot).is_some()) {
        return;
    }
    let rollout = Rollout::of_moves(service);
    let (mut busy, mut waiting) = (0, Vec::new());
    for (at, slot) in slots.iter_mut().enumerate().filter(|(_, slot)| slot.is_wanted) {
        let Some(old) = must_move(slot) else {
            busy += usize::from(is_arriving(p, service, &rollout, slot));
            continue;
        };
        let task = slot.views[old].task;
        let failures = failures_since(p, slot, task);
        let (is_under_way, is_in_vain) = match slot.live().find(|view| !view.is_drained) {
            Some(new) => {
                let may_overlap = rollout.starts_first() || is_updated_first(service, task, new);
                (true, !may_overlap || is_overdue(p, service, new.task))
            }
            None => (failures > 0 && rollout.starts_first(), false),
        };
        // The last attempt is the first one for which the scheduler avoids the node on which the others failed.
        if is_in_vain || !slot.can_fill || is_under_way && failures > FAULT_THRESHOLD {
            stop(p, slot, old);
            busy += 1;
        } else if is_under_way {
            retry(p, service, slot, old);
            busy += 1;
        } else if !slot.is_filled {
            waiting.push((at, old));
        }
    }
    if service.spec.is_stateful {
        // As in an update, the first replica is the last to stop.
        waiting.reverse();
    }
    for (at, old) in waiting.into_iter().take(rollout.parallelism().saturating_sub(busy)) {
        start(p, service, &mut slots[at], old, rollout.starts_first());
    }
}

/// Returns whether an update or a rollback with its own order has created the new task beside the old one.
fn is_updated_first(service: &Service, old: &Task, new: &TaskView<'_>) -> bool {
    old.spec_version != new.task.spec_version && Rollout::of(service).starts_first()
}

fn start(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>, old: usize, is_start_first: bool) {
    let spec_of = heal::former(p, service, slot).map(|at| &**slot.views[at].task);
    // A version that waits for other services must not start beside the old task either.
    let is_start_first = is_start_first && (spec_of.is_some() || p.waits_for.is_none());
    if !is_start_first {
        stop(p, slot, old);
    }
    let replaces = Some(slot.views[old].task.id);
    let cause = reason_of(p, slot.views[old].task);
    p.create(service, slot, Birth { replaces, is_start_first, spec_of, cause: cause.as_ref(), ..Birth::default() });
}

fn stop(p: &mut Proposal<'_>, slot: &mut SlotView<'_>, old: usize) {
    let reason = reason_of(p, slot.views[old].task).unwrap_or_default();
    p.stop(&mut slot.views[old], DesiredState::Shutdown, &reason);
}

/// Starts another replacement beside the old task after the restart delay, if the last one has failed.
fn retry(p: &mut Proposal<'_>, service: &Service, slot: &mut SlotView<'_>, old: usize) {
    if slot.live().count() > 1 {
        return;
    }
    let ended = slot.views.iter().filter(|view| view.ended_by_itself()).map(|view| view.task.status.applied).max();
    let due = ended.unwrap_or_default().after(service.spec.task.restart.delay.min(patience(service) / 10));
    if due <= p.now {
        start(p, service, slot, old, true);
    } else {
        p.wake(due);
    }
}

/// Returns whether a slot that has left a drained node, or that is being updated, still counts towards the parallelism.
fn is_arriving(p: &mut Proposal<'_>, service: &Service, rollout: &Rollout<'_>, slot: &SlotView<'_>) -> bool {
    let new = slot.live().last();
    let others = slot.views.iter().filter(|view| new.is_none_or(|new| new.task.id != view.task.id));
    let origin = others.filter(|view| view.task.has_run()).max_by_key(|view| view.task.running_since);
    let is_move = match (origin, new) {
        (Some(origin), _) if origin.is_drained => true,
        (Some(origin), Some(new)) => origin.task.spec_version != new.task.spec_version && !p.is_halted,
        // A short history may no longer contain the task that was replaced.
        (None, Some(new)) => new.task.replaces.is_some_and(|old| p.state.task(old).is_none()),
        (_, None) => false,
    };
    match new {
        _ if !is_move => false,
        Some(new) if new.is_running() => {
            let free_at = new.task.running_since.after(rollout.delay());
            p.wake(free_at);
            free_at > p.now
        }
        _ if origin.or(new).is_some_and(|first| failures_since(p, slot, first.task) >= FAULT_THRESHOLD) => false,
        Some(new) => !is_overdue(p, service, new.task),
        None => slot.is_filled && !service.spec.is_periodic(),
    }
}

/// Returns whether a drain no longer waits for a replacement to run.
fn is_overdue(p: &mut Proposal<'_>, service: &Service, new: &Task) -> bool {
    let due = new.created.after(patience(service));
    p.wake(due);
    new.is_unplaced() || due <= p.now.max(new.start_after)
}

fn patience(service: &Service) -> Duration {
    let deadline = service.spec.update.unwrap_or_default().progress_deadline;
    if deadline.is_zero() { Duration::from_millis(MOVE_WAIT_MS) } else { deadline }
}

/// Returns how many tasks have failed in the slot since this one started. Earlier attempts of an update that is now
/// halted do not count.
fn failures_since(p: &Proposal<'_>, slot: &SlotView<'_>, first: &Task) -> usize {
    let keeps_version = p.state.service(first.service).is_some_and(|service| heal::former(p, service, slot).is_some());
    let counts =
        |version: u64, at: TimestampMs| at > first.running_since && (version == first.spec_version || !keeps_version);
    let is_failure = |view: &&TaskView<'_>| {
        view.ended_by_itself() && view.task.id != first.id && counts(view.task.spec_version, view.task.status.applied)
    };
    // The tasks and the restart history both forget failures, but at different times.
    let recent = p
        .state
        .restarts(first.service, first.slot)
        .map_or(0, |history| history.failures.iter().filter(|(_, at)| counts(history.spec_version, *at)).count());
    slot.views.iter().filter(is_failure).count().max(recent)
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;

    use super::*;
    use crate::harness::{Lab, global, replicated};

    #[test]
    fn a_global_task_outlives_the_other_tasks_of_its_drained_node() {
        let mut lab = Lab::new(2);
        let (web, proxy) = (lab.create(50, replicated("web", 6)), lab.create(51, global("proxy")));
        lab.settle();
        lab.avail(NodeId(2), Availability::Drain);
        let is_there =
            |lab: &Lab, id| lab.tasks(id).iter().any(|task| task.node == Some(NodeId(2)) && task.is_active());
        while lab.pass() | lab.agents() {
            let is_kept = lab.tasks(proxy).iter().any(|task| task.node == Some(NodeId(2)) && task.is_live());
            assert!(is_kept || !is_there(&lab, web));
        }
        lab.settle();
        assert!(!is_there(&lab, web) && !is_there(&lab, proxy));
        lab.assert_converged();
    }
}
