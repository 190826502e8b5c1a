//! Decides the next step of a stack's restore or move. Pure.

use std::time::Duration;

use rswarm_store::State;
use rswarm_types::node::NodeState;
use rswarm_types::stack::{FolderState, StackRecord};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{Operation, OperationPhase, OperationStep, Phase, Step, VolumeChange, VolumeGroup};
use rswarm_types::{Bytes, NodeId};

use super::target;

/// Time between two looks at an open operation. It may wait for tasks, whose changes do not wake the leader's loop.
pub(super) const LOOK_PERIOD: Duration = Duration::from_millis(100);

/// Returns the change that an open operation needs now, if any.
pub(super) fn next(state: &State, stack: &StackRecord, operation: &Operation) -> Option<VolumeChange> {
    let operate = |step| VolumeChange::Operate { stack: stack.name.clone(), began: operation.began, step };
    let decided = match operation.phase {
        _ if state.cluster().is_some_and(|cluster| cluster.era > operation.began.era) => {
            Err("the cluster was recreated".to_owned())
        }
        OperationPhase::Filling | OperationPhase::Stopping => restore(state, operation).map(|step| step.map(operate)),
        OperationPhase::Placing => {
            // The tasks of a lost node's groups still wait for their data, and need not hold the others.
            let is_lost =
                |group: &VolumeGroup| group.owner.and_then(|id| state.node(id)).is_none_or(|own| own.is_lost());
            let is_placed = groups(state, operation).all(|group| group.is_marked || is_lost(group));
            Ok(is_placed.then(|| operate(OperationStep::Finish { moves_home: false })))
        }
        OperationPhase::Moving => {
            let to = operation.home.unwrap_or_default();
            match groups(state, operation).find(|group| group.owner != Some(to) || !group.is_marked) {
                Some(group) => move_group(state, operation, group, to),
                None => {
                    let moves_home = stack.home.is_some() && why_home_stays(state, stack).is_none();
                    Ok(Some(operate(OperationStep::Finish { moves_home })))
                }
            }
        }
        OperationPhase::Done | OperationPhase::Failed => Ok(None),
    };
    decided.unwrap_or_else(|reason| Some(operate(OperationStep::Cancel { reason })))
}

fn groups<'a>(state: &'a State, operation: &'a Operation) -> impl Iterator<Item = &'a VolumeGroup> {
    operation.volumes.iter().filter_map(|name| state.group_of_volume(name)).map(AsRef::as_ref)
}

/// Returns the step for which all groups of a restore are ready, or why one of them has left the restore.
fn restore(state: &State, operation: &Operation) -> Result<Option<OperationStep>, String> {
    let mut restores = Vec::new();
    for name in &operation.volumes {
        restores.push(state.restore_of(name, operation.began).ok_or_else(|| {
            let outcome = state.group_of_volume(name).and_then(|group| group.outcome.as_ref());
            format!("volume {name}: {}", outcome.map_or("it was removed", |outcome| &outcome.message))
        })?);
    }
    if !restores.iter().all(|(_, restore)| restore.is_full && is_ready(state, restore.to)) {
        return Ok(None);
    }
    if operation.phase == OperationPhase::Filling {
        return Ok(Some(OperationStep::Stop));
    }
    let is_sealed = restores.iter().all(|(group, restore)| restore.is_sealed || group.owner.is_none());
    let replaced = operation.replaced.iter().filter_map(|name| state.service_named(name));
    let mut tasks = replaced.flat_map(|service| state.tasks_of_service(service.id));
    Ok((is_sealed && !tasks.any(|task| may_run(state, task))).then_some(OperationStep::Switch))
}

/// A task on an unreachable node does not count, or that node would keep the whole stack down.
fn may_run(state: &State, task: &Task) -> bool {
    let has_process = task.status.state >= TaskState::Starting && !task.status.state.is_terminal();
    has_process && task.node.is_some_and(|node| is_ready(state, node))
}

/// Returns the step that begins a group's move once it can, or why the group cannot move.
fn move_group(
    state: &State,
    operation: &Operation,
    group: &VolumeGroup,
    to: NodeId,
) -> Result<Option<VolumeChange>, String> {
    let fails = |why: &str| Err(format!("volume {}: {why}", group.name));
    let owner = group.owner.and_then(|owner| state.node(owner));
    match &group.outcome {
        _ if group.target().is_some() => Ok(None),
        Some(outcome) if !outcome.is_success && outcome.began > operation.began => fails(&outcome.message),
        _ if owner.is_none_or(|owner| owner.is_lost()) => fails("its node is down"),
        _ if group.phase != Phase::Ready => fails("its owner is unconfirmed, or it is being removed"),
        _ if !group.is_marked && !group.problem.is_empty() => fails(&group.problem),
        _ if !group.is_marked => Ok(None),
        _ => match target::fits(state, &group.volumes, to) {
            Ok(()) => {
                let step = Step::Begin { to, limit: Bytes(0), is_drain: false };
                Ok(Some(VolumeChange::Step { group: group.id, after: group.entry, step }))
            }
            Err(why) => fails(&why),
        },
    }
}

/// Returns why the home does not follow the data. Host paths and devices are not the same on another node, so their
/// users keep it.
pub fn why_home_stays(state: &State, stack: &StackRecord) -> Option<String> {
    state.host_of(stack.home?)?;
    // A restored cluster has chosen a new home, but the old host may have returned with its folders.
    let has_folders_there = stack.folders.iter().any(|folder| folder.state == FolderState::Plain && folder.is_written);
    let staying = state.users_of_data(&stack.name).find(|service| service.spec.is_at_home() && !has_folders_there);
    let staying =
        staying.map(|service| format!("{} stays on the stack's home, because it uses that host", service.spec.name));
    let has_folders = stack.folders.iter().any(|folder| folder.state == FolderState::InPlace);
    let later = "the stack keeps its home; repeat this command when its folders have moved";
    staying.or_else(|| has_folders.then(|| later.to_owned()))
}

fn is_ready(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.status.state == NodeState::Ready)
}
