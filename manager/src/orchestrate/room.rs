//! Handles start-first updates on full nodes: if no node has room for a second task, the old one is stopped first.

use std::sync::Arc;

use rswarm_scheduler::{Decision, Outcome};
use rswarm_types::command::Change;
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};

use super::memory::Memory;
use super::proposal::Proposal;
use super::rebalance;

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
        let Some(service) = p.state.service(new.service) else { continue };
        p.push(Change::RemoveTask { task: new.id });
        p.push_desired(old, DesiredState::Shutdown, &rebalance::reason(service, old, new));
    }
}
