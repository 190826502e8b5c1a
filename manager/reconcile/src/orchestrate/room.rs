//! Handles start-first updates on full nodes: if no node has room for a second task, the old one is stopped first.

use std::cell::LazyCell;
use std::sync::Arc;

use rswarm_scheduler::{Decision, Outcome};
use rswarm_types::command::Change;
use rswarm_types::service::UpdateState;
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::memory::Memory;
use super::proposal::Proposal;
use super::{rebalance, update};

/// Removes new tasks that found no node because the tasks that they replace use the resources, and stops the old tasks.
/// The next pass fills the slots again.
pub(super) fn make(p: &mut Proposal<'_>, memory: &mut Memory, decisions: &[Decision]) {
    for decision in decisions.iter().filter(|decision| matches!(decision.outcome, Outcome::Unplaced { .. })) {
        let Some(new) = p.state.task(decision.task).filter(|task| task.desired == DesiredState::Running) else {
            continue;
        };
        let is_replaced = |old: &&Arc<Task>| {
            // The old task may itself have been replaced after a crash, while the new one waited.
            let is_older = new.replaces == Some(old.id) || old.spec_version < new.spec_version;
            is_older && old.is_live() && old.status.state == TaskState::Running
        };
        let Some(old) = p.state.tasks_of_slot(new.service, new.slot).find(is_replaced) else { continue };
        if p.stopped.contains(&old.id) || !memory.cluster.takes_instead(old.id, &new.spec) {
            continue;
        }
        if is_needed(p, new, decisions) {
            memory.behind_last.insert(new.id);
            continue;
        }
        let Some(service) = p.state.service(new.service) else { continue };
        p.push(Change::RemoveTask { task: new.id });
        p.push_desired(old, DesiredState::Shutdown, &rebalance::reason(service, old, new));
        p.stopped.insert(old.id);
    }
}

/// Lets the scheduler try a new task again once its old task may stop. The scheduler itself retries only when room
/// becomes free.
pub(super) fn retry(p: &Proposal<'_>, memory: &mut Memory) {
    for id in std::mem::take(&mut memory.behind_last) {
        match p.state.task(id).filter(|new| new.is_live() && new.is_unplaced()) {
            Some(new) if is_needed(p, new, &[]) => _ = memory.behind_last.insert(id),
            _ => memory.unplaced.retry_task(id),
        }
    }
}

/// Returns whether only the old task in the slot of `new` runs, while another slot is on its way or has failed. The user
/// has asked for start-first, so slots that share a turn must not all stop at once.
fn is_needed(p: &Proposal<'_>, new: &Task, decisions: &[Decision]) -> bool {
    let Some(service) = p.state.service(new.service) else { return false };
    // Ignore tasks on lost nodes, because they keep their last reported state.
    let is_heard = |task: &Task| task.node.is_none_or(|id| p.state.node(id).is_some_and(|node| !node.is_lost()));
    let others = || p.state.tasks_of_service(new.service).filter(|task| task.slot != new.slot && is_heard(task));
    let is_paused = service.update.as_ref().is_some_and(|status| status.state == UpdateState::Paused);
    let is_proven = LazyCell::new(|| !is_paused && update::first_run_end(p, service).is_none());
    let serves = |task: &Arc<Task>| {
        let runs = task.is_live() && task.status.state == TaskState::Running && !p.stopped.contains(&task.id);
        runs && (task.spec_version != new.spec_version || *is_proven)
    };
    let is_placed_now =
        |task: &Task| decisions.iter().any(|own| own.task == task.id && matches!(own.outcome, Outcome::Node(_)));
    let is_on_its_way =
        |task: &Arc<Task>| task.is_active() || task.is_live() && (!task.is_unplaced() || is_placed_now(task));
    let is_refilled = || p.born.iter().any(|own| own.task.service == new.service && own.task.slot != new.slot);
    !others().any(serves) && (is_paused || others().any(is_on_its_way) || is_refilled())
}
