//! Reports the tasks that are held: at the gate, by a restore, by a lease, or by the loss of their home.

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::message::{StopReason, TaskFailure};
use rswarm_types::service::Service;
use rswarm_types::stack::StackRecord;

use super::{Finding, finding};
use rswarm_reconcile::orchestrate::gate;
use rswarm_reconcile::volumes::steps;

pub(super) fn findings(state: &State, service: &Service) -> Vec<Finding> {
    let mut found = Vec::from_iter(frozen_task(state, service));
    let Some(stack) = state.stack_of(&service.spec) else { return found };
    found.extend(held_task(state, service));
    if !stack.restoring.is_empty() && stack.operation.as_ref().is_none_or(|own| !own.is_of_deploy) {
        let problem = format!("no task starts until a restore has replaced {}", stack.restoring.join(", "));
        let advice = format!(
            "if the restore has failed, repeat it; or start with the present data: rswarm stack restore --cancel {}",
            stack.name
        );
        found.push(finding(Code::TaskHeld, false, service, &problem, advice));
    }
    found.extend(failed_operation(state, stack, service));
    found.extend(lost_home(state, service));
    found
}

/// Reports a restore or move that has failed, because its user may have closed the terminal. One service stands for all.
fn failed_operation(state: &State, stack: &StackRecord, service: &Service) -> Option<Finding> {
    let operation = stack.operation.as_ref().filter(|own| !own.failure.is_empty())?;
    state.members(&stack.name).first().filter(|first| first.id == service.id)?;
    let problem = format!("the {} of its stack has failed: {}", operation.noun(), operation.failure);
    let advice = format!("repeat the command; or dismiss this: rswarm stack restore --cancel {}", stack.name);
    Some(finding(Code::OperationFailed, false, service, &problem, advice))
}

fn frozen_task(state: &State, service: &Service) -> Option<Finding> {
    service.spec.volume_mounts().next()?;
    state.tasks_of_service(service.id).filter(|task| task.is_live()).find_map(|task| {
        let group = state
            .frozen_by(task)
            .filter(|_| task.node.and_then(|id| state.node(id)).is_some_and(|own| !own.is_lost()))?;
        let problem = format!("{} is frozen, because volume {} has no lease", task.short_name(), group.name);
        let advice = steps::obstacle(state, group).unwrap_or_else(|| format!("rswarm volume inspect {}", group.name));
        Some(finding(Code::TaskFrozen, true, service, &problem, advice))
    })
}

fn held_task(state: &State, service: &Service) -> Option<Finding> {
    state.tasks_of_service(service.id).filter(|task| task.is_live()).find_map(|task| {
        let why = match gate::remark(state, task) {
            Some(remark) => (remark.kind == StopReason::Held).then_some(remark.text)?,
            None => (task.status.failure() == TaskFailure::Held).then(|| task.status.error.clone())?,
        };
        let advice = format!("rswarm stack data {}", service.spec.stack()?);
        Some(finding(Code::TaskHeld, true, service, &format!("{} {why}", task.short_name()), advice))
    })
}

fn lost_home(state: &State, service: &Service) -> Option<Finding> {
    let stack = state.stack_of(&service.spec).filter(|_| service.spec.is_at_home())?;
    let home = stack.home.filter(|home| state.host_of(*home).is_none())?;
    let mut problem = format!("it needs the home of its stack, the removed node {}", home.short());
    // The restore of a stack would also replace the data that other nodes still have.
    if !stack.backup.is_empty() && state.groups_of_stack(&stack.name).iter().all(|group| group.owner.is_none()) {
        problem = format!("{problem}; to continue on this node with the backups: rswarm stack restore {}", stack.name);
    }
    let advice = format!("let that host join again, or choose another home: rswarm stack move {} NODE", stack.name);
    Some(finding(Code::TaskHeld, true, service, &problem, advice))
}
