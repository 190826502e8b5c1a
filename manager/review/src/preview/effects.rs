//! Counts what a change does with the tasks of its services.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{DependencyCondition, ServiceMode};
use rswarm_types::stack::{StackEdit, StackVerb};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use super::trial::Trial;

/// Sets the effects of each planned service. `after` is the state with the change, which no reconciler has seen yet.
pub fn add(services: &mut [pb::PlannedService], before: &State, after: State, now: TimestampMs, work: usize) {
    let watched: BTreeSet<ServiceId> = services.iter().filter_map(id_of).collect_tree();
    if watched.is_empty() {
        return;
    }
    let mut trial = Trial::new(as_if_saved(after), now);
    trial.completing = completing(&trial.state, &watched);
    trial.run(&watched, work);
    for planned in services {
        planned.effects = id_of(planned).map(|id| count(before, &trial, id));
    }
}

/// Ends the waits for save points, because a trial makes no backups.
fn as_if_saved(mut state: State) -> State {
    let waiting = state.stacks().filter(|stack| stack.open_save_point().is_some());
    for stack in waiting.map(|stack| stack.name.clone()).collect::<Vec<_>>() {
        let edit = StackEdit { stack, verb: StackVerb::SkipSavePoint, ..StackEdit::default() };
        state.try_out(Body::EditStack(edit), TimestampMs(0));
    }
    state
}

fn id_of(planned: &pb::PlannedService) -> Option<ServiceId> {
    ServiceId::from_pb(planned.after.as_ref().or(planned.before.as_ref())?.id.clone()).ok()
}

/// Returns the changed jobs, and the services whose completion a changed service waits for. Other jobs keep their
/// resources, because nobody knows how long they run.
fn completing(state: &State, watched: &BTreeSet<ServiceId>) -> BTreeSet<ServiceId> {
    let mut all = BTreeSet::new();
    for service in watched.iter().filter_map(|id| state.service(*id)) {
        all.extend(service.spec.mode.is_job().then_some(service.id));
        let awaited = service.spec.depends_on.iter().filter(|on| on.condition == DependencyCondition::Completed);
        let awaited = awaited.filter_map(|on| state.find_service(&on.service).ok());
        all.extend(awaited.filter(|other| !other.spec.is_restarted_after(TaskState::Complete)).map(|other| other.id));
    }
    all
}

fn count(before: &State, trial: &Trial, id: ServiceId) -> pb::TaskEffects {
    let after = &trial.state;
    let mut effects = pb::TaskEffects { is_estimate: trial.is_cut_short, ..Default::default() };
    let old = before.tasks_of_service(id).filter(|task| task.is_live());
    let mut old: BTreeSet<Slot> = old.map(|task| task.slot).collect_tree();
    let Some(service) = after.service(id).filter(|service| !service.removing) else {
        return pb::TaskEffects { stopped: old.len() as u64, ..Default::default() };
    };
    let mut empty = BTreeSet::new();
    for (slot, task) in holders(before, after, id) {
        let is_new = before.task(task.id).is_none();
        let counter = match (is_new, old.remove(&slot)) {
            (true, true) => &mut effects.replaced,
            (true, false) => &mut effects.started,
            (false, _) if task.spec_version == service.spec_version => &mut effects.kept,
            (false, _) => &mut effects.outdated,
        };
        *counter += 1;
        if task.is_unplaced() {
            effects.waiting += 1;
            if effects.why.is_empty() {
                effects.why.clone_from(&task.status.error);
            }
        } else if is_new {
            empty.extend(left_data(before, after, task));
        }
    }
    effects.stopped = old.len() as u64;
    effects.place = place(before, after, service).unwrap_or_default();
    effects.empty_volumes = empty.into_iter().collect();
    add_the_rest(&mut effects, service);
    effects
}

/// Says where the tasks of a compose project's service run, and why.
fn place(before: &State, after: &State, service: &Service) -> Option<String> {
    let (id, first, spec) = (service.id, Slot::Number(1), Some(&service.spec).filter(|spec| spec.is_compose())?);
    let nodes: BTreeSet<String> =
        holders(before, after, id).values().filter_map(|task| Some(after.node_name(task.node?))).collect();
    nodes.first()?;
    let host = after.find_network("host").map(|network| network.id.to_string()).unwrap_or_default();
    let (leader, constraints) = (&spec.task.container.host.leader, &spec.task.placement.constraints);
    let why = match (spec.host_need(&host), spec.located_volumes(id, first).first()) {
        (Some(need), _) if spec.is_at_home() => format!("it uses {need} there"),
        _ if !leader.is_empty() => format!("it runs beside {leader}"),
        _ if spec.is_at_home() => "its sidecar needs that node".to_owned(),
        _ if before.data_home(id, first, spec).is_some() => "its data is there".to_owned(),
        _ if !constraints.is_empty() => format!("of {}", constraints.join(", ")),
        _ if spec.is_single() => "it has one container, which stays on its host".to_owned(),
        (_, Some((volume, _))) => format!("all users of volume {volume} start together, on any node"),
        _ => "there is room; any node will do".to_owned(),
    };
    Some(format!("on {}, because {why}", crate::diagnose::shorten(&nodes.into_iter().collect::<Vec<_>>())))
}

/// Returns the newest task of each slot that is live, or that has completed during the trial.
fn holders<'a>(before: &State, after: &'a State, service: ServiceId) -> BTreeMap<Slot, &'a Task> {
    let mut all: BTreeMap<Slot, &Task> = BTreeMap::new();
    for task in after.tasks_of_service(service).map(|task| &**task) {
        let has_completed =
            task.status.state == TaskState::Complete && before.task(task.id).is_none_or(|task| task.is_live());
        let is_newer = all.get(&task.slot).is_none_or(|other| other.created < task.created);
        if (task.is_live() || has_completed) && is_newer {
            all.insert(task.slot, task);
        }
    }
    all
}

/// Adds the tasks that the trial did not reach: because it was cut short, or because a replica of a stateful service
/// keeps those after it waiting.
fn add_the_rest(effects: &mut pb::TaskEffects, service: &Service) {
    let is_held_up = effects.waiting > 0;
    let present = effects.started + effects.replaced + effects.kept + effects.outdated;
    let wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::ReplicatedJob { completions, .. } if service.spec.schedule.is_none() => completions,
        _ => present,
    };
    let lacking = wanted.saturating_sub(present);
    if is_held_up && service.spec.is_stateful && !service.spec.starts_in_parallel {
        effects.started += lacking;
        effects.waiting += lacking;
    } else if effects.is_estimate {
        effects.started += lacking;
        let mut surplus = present.saturating_sub(wanted);
        for count in [&mut effects.outdated, &mut effects.kept] {
            let stopped = surplus.min(*count);
            (*count, surplus) = (*count - stopped, surplus - stopped);
            effects.stopped += stopped;
        }
        if !is_held_up {
            effects.replaced += std::mem::take(&mut effects.outdated);
        }
    }
}

/// Returns the volumes and folders in which a new task's slot has left its data on another node.
pub(super) fn left_data(before: &State, after: &State, task: &Task) -> Vec<String> {
    let home = before.home(task.service, task.slot, &task.spec);
    let is_away = |home: &NodeId| task.status.state >= TaskState::Assigned && task.node != Some(*home);
    let Some(home) = home.filter(is_away).and_then(|id| before.node(id)) else { return Vec::new() };
    let earlier = before.tasks_of_slot(task.service, task.slot).filter(|old| old.has_run());
    let used: Vec<String> = earlier.flat_map(|old| old.data_on(home)).collect();
    let mut names = task.data_on(home);
    // A read-only path of the host, such as /etc/localtime, is not the task's data.
    let read = task.spec.task.container.mounts.iter().filter(|mount| mount.read_only && !mount.is_named_volume());
    names.retain(|name| read.clone().all(|mount| mount.source != *name));
    // Managed volumes have come along, and a volume that the change adds has no data to lose.
    names.retain(|name| after.group_of_volume(name).is_none() && (used.is_empty() || used.contains(name)));
    names
}
