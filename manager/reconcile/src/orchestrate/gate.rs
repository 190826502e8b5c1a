//! The gate before each start: a task waits if rswarm would separate it from its data, or start a second database on it.
//!
//! The rules are in the store, and `admit` applies them beforehand. The gate also covers what no command causes or
//! foresees: a removed node, an automatic rollback, autoscaling, and two commands at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_scheduler::{Cluster, Decision, Outcome};
use rswarm_store::{Obstacle, ObstacleKind, State, Twin};
use rswarm_types::message::{HELD, Reason, StopReason, WAITS_FOR_BACKUP};
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{DependencyCondition, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::{OperationPhase, Origin, VolumeGroup};
use rswarm_types::{NodeId, ServiceId, TaskId};

use super::proposal::Proposal;

/// A task for which the scheduler has chosen a node.
struct Start<'a> {
    service: &'a Service,
    slot: Slot,
    spec: &'a ServiceSpec,
    spec_version: u64,
    node: NodeId,
}

/// Returns whether an obstacle refuses a command, or holds a task. The others are the user's own choice, as in Docker, and
/// stop only a change that nobody watches.
pub fn stops(obstacle: &Obstacle) -> bool {
    matches!(obstacle.kind, ObstacleKind::SecondDatabase | ObstacleKind::Elsewhere | ObstacleKind::Overlap)
}

/// Takes back the placements that must not start. Returns the tasks that are held until the user acts.
pub(super) fn check_placements(
    p: &Proposal<'_>,
    cluster: &mut Cluster,
    decisions: &mut [Decision],
) -> BTreeSet<TaskId> {
    let (state, mut all_held) = (p.state, BTreeSet::new());
    if decisions.is_empty() || state.stacks().next().is_none() {
        return all_held;
    }
    let born: BTreeMap<TaskId, _> = p.born.iter().map(|born| (born.task.id, born)).collect_tree();
    let (mut twins, mut passed) = (BTreeMap::<ServiceId, Vec<Twin<'_>>>::new(), Vec::new());
    for decision in decisions {
        let Outcome::Node(node) = decision.outcome else { continue };
        let (id, slot, spec, spec_version, desired) = match (born.get(&decision.task), state.task(decision.task)) {
            (Some(born), _) => (born.task.service, born.task.slot, &born.spec, born.spec_version, born.task.desired),
            (None, Some(task)) => (task.service, task.slot, &task.spec, task.spec_version, task.desired),
            (None, None) => continue,
        };
        let Some(service) = state.service(id) else { continue };
        let start = Start { service, slot, spec, spec_version, node };
        let twins = twins.entry(id).or_insert_with(|| {
            guarded_twins(state, service).into_iter().filter(|twin| stops(&twin.obstacle)).collect()
        });
        let writer = twins.iter().find(|twin| is_writing(p, twin, &start, &passed)).map(|twin| twin.obstacle.clone());
        let obstacle = writer.or_else(|| lost_data(state, &start));
        match awaited_restore(state, spec)
            .or_else(|| awaited_path(state, spec, node))
            // A task that is only prepared passes the gate again before its start.
            .or_else(|| awaited_jobs(state, spec).filter(|_| desired != DesiredState::Ready))
            .or_else(|| Some(held(spec, &obstacle?)))
        {
            Some(why) => {
                cluster.remove_task(decision.task);
                decision.outcome = Outcome::Unplaced { explanation: why.text.into() };
                all_held.extend((why.kind == StopReason::Held).then_some(decision.task));
            }
            None if twins.is_empty() => {}
            None => passed.push(start),
        }
    }
    all_held
}

/// Returns the twins of a service that the gate looks at.
pub fn guarded_twins<'a>(state: &'a State, service: &Service) -> Vec<Twin<'a>> {
    let mut twins = state.twins(service);
    twins
        .retain(|twin| !twin.is_tolerated && (state.is_guarded(&service.spec) || state.is_guarded(&twin.service.spec)));
    twins
}

/// Returns whether a twin has a task on the node. The node itself waits for tasks that were told to stop.
fn is_writing(p: &Proposal<'_>, twin: &Twin<'_>, start: &Start<'_>, passed: &[Start<'_>]) -> bool {
    let (twin, is_on_server) = (twin.service, twin.is_on_server);
    let is_rival = |slot: Slot, node: Option<NodeId>| {
        (twin.id, slot) != (start.service.id, start.slot) && (is_on_server || node == Some(start.node))
    };
    let stays =
        |task: &Task| task.is_live() && task.status.state >= TaskState::Assigned && !p.stopped.contains(&task.id);
    p.state.tasks_of_service(twin.id).any(|task| stays(task) && is_rival(task.slot, task.node))
        || passed.iter().any(|other| other.service.id == twin.id && is_rival(other.slot, Some(other.node)))
}

fn lost_data(state: &State, start: &Start<'_>) -> Option<Obstacle> {
    if !state.is_guarded(start.spec) {
        return None;
    }
    // A slot that an update has not reached restarts with the mounts that it had.
    let mut all =
        if start.spec_version == start.service.spec_version { state.other_data(start.spec) } else { Vec::new() };
    all.extend(state.data_elsewhere(start.service.id, start.slot, start.spec, Some(start.node)));
    all.into_iter().find(stops)
}

fn held(spec: &ServiceSpec, obstacle: &Obstacle) -> Reason {
    let Obstacle { problem, remedy, .. } = obstacle;
    StopReason::Held.with(format!(
        "{HELD}{problem}; {remedy}; or start anyway: rswarm service update {} {}",
        obstacle.flag(),
        spec.name
    ))
}

fn awaited_restore(state: &State, spec: &ServiceSpec) -> Option<Reason> {
    let stack = state.stack_of(spec).filter(|stack| !stack.awaited_volumes().is_empty())?;
    if let Some(copy) = stack.operation.as_ref().filter(|own| own.is_of_deploy) {
        let advice = if copy.is_open() { "" } else { "; that has failed, so deploy again" };
        return Some(Reason::other(format!("waits until the data of stack {} is copied{advice}", copy.from)));
    }
    Some(Reason::other(format!(
        "waits until the data of its stack is restored: {}; \
         if that has failed, repeat the restore, or: rswarm stack restore --cancel {}",
        stack.awaited_volumes().join(", "),
        stack.name
    )))
}

/// Returns why a service must not see the data that its stack has copied from another one.
pub(super) fn awaited_jobs(state: &State, spec: &ServiceSpec) -> Option<Reason> {
    let copy = state.awaited_copy(spec)?;
    let (jobs, from) = (state.unfinished_jobs(copy).join(", "), &copy.from);
    let follows_a_job = spec.depends_on.iter().any(|on| on.condition == DependencyCondition::Completed);
    let advice = if follows_a_job { "" } else { "; to start first, it needs a condition in that job's depends_on" };
    Some(StopReason::WaitsForJobs.with(format!("waits until {jobs} has completed on the data of stack {from}{advice}")))
}

fn awaited_path(state: &State, spec: &ServiceSpec, node: NodeId) -> Option<Reason> {
    let (group, host) = state.awaited_host_path(spec, node)?;
    let (path, name) = (&host.path, &group.name);
    Some(Reason::other(match group.target() {
        Some(_) => format!("waits until {path} is restored"),
        None => format!(
            "waits until {path} is restored: rswarm volume restore {name}; \
             or to start with what the node has there: rswarm volume rm --cluster {name}"
        ),
    }))
}

/// Returns the reason for stopping a task whose version must not see the data that its stack is about to restore.
pub(super) fn stops_for_rollback(state: &State, task: &Task) -> Option<Reason> {
    let operation = state.stack_of(&task.spec)?.operation.as_ref()?;
    let stops = operation.phase == OperationPhase::Stopping && operation.replaced.contains(&task.spec.name);
    (stops && task.status.state >= TaskState::Assigned && task.desired == DesiredState::Running).then(
        || match operation.from.as_str() {
            "" => Reason::other("its stack is being rolled back with its data".to_owned()),
            from => StopReason::Volume.with(format!("its stack gets the data of stack {from}")),
        },
    )
}

/// Returns whether a service is being rolled back together with its stack's data. The rejected version must not start
/// again meanwhile, because it would repeat its migration.
pub fn rolls_back_with_data(state: &State, service: &Service) -> bool {
    let progress = service.update.as_ref().map(|update| update.state);
    let is_restored = |group: &&Arc<VolumeGroup>| {
        matches!(group.origin, Origin::Restored { .. }) && group.owned_since.index >= service.spec_version
    };
    matches!(progress, Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused))
        && state.stack_of(&service.spec).is_some_and(|stack| {
            !stack.restoring.is_empty() || state.groups_of_stack(&stack.name).iter().any(is_restored)
        })
}

/// Returns whether a prepared task may start.
pub(super) fn may_start(state: &State, task: &Task) -> bool {
    awaited_restore(state, &task.spec).is_none()
        && state.awaited_copy(&task.spec).is_none()
        && late_obstacle(state, task).is_none()
}

/// Returns an obstacle that has appeared since a task was placed: its predecessor has only now reported its start.
fn late_obstacle(state: &State, task: &Task) -> Option<Obstacle> {
    if task.desired != DesiredState::Ready || task.node.is_none() || !state.is_guarded(&task.spec) {
        return None;
    }
    let is_current = state.service(task.service).is_some_and(|own| own.spec_version == task.spec_version);
    let other_data = if is_current { state.other_data(&task.spec) } else { Vec::new() };
    other_data.into_iter().find(stops)
}

/// Returns why a service's present version waits for the save point of its stack.
pub(crate) fn awaited_backup(state: &State, service: &Service) -> Option<Reason> {
    let stack = state.stack_of(&service.spec)?;
    let point = stack.open_save_point().filter(|point| service.spec_version >= point.holds_from)?;
    if !state.has_unsaved_image(stack, &service.spec) {
        return None;
    }
    let is_rollback = |state| matches!(state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted);
    if service.update.as_ref().is_some_and(|update| is_rollback(update.state)) && state.has_run_image(&service.spec) {
        return None;
    }
    // Data that awaits its restore gets no backup.
    if let Some(reason) = awaited_restore(state, &service.spec) {
        return Some(reason);
    }
    let failure = state.unsaved_groups(stack).into_iter().find_map(|group| {
        Some((group.name.clone(), crate::volumes::backups::failure_since(state, group, point.asked)?))
    });
    let unmanageable = || {
        state.unmanaged_data(stack).into_iter().find_map(|name| {
            let why = crate::volumes::usage::unmanaged(state, &name)
                .map(|(_, node)| node.is_none().then(|| "no node has it".to_owned()));
            Some((name, why.unwrap_or_else(Some)?))
        })
    };
    let Some((volume, why)) = failure.or_else(unmanageable) else {
        return Some(StopReason::WaitsForBackup.with(WAITS_FOR_BACKUP));
    };
    Some(StopReason::Held.with(format!(
        "{HELD}the new version waits for a backup of {volume}, but {why}; \
         an admin can try again: rswarm stack backup {0}; or go on without it: rswarm stack backup --skip {0}",
        stack.name
    )))
}

/// Returns the text that explains to users why a task on a node, or its update, waits at the gate.
pub fn remark(state: &State, task: &Task) -> Option<Reason> {
    let service = state.service(task.service).filter(|_| task.is_live())?;
    awaited_backup(state, service).or_else(|| Some(held(&task.spec, &late_obstacle(state, task)?)))
}
