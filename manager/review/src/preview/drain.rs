//! Finds out where the tasks of a node would go if it were drained.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::pb;
use rswarm_api::pb::drained_task::Fate;
use rswarm_api::pb::drained_volumes::Fate as VolumeFate;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::node::Node;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Availability, NodeSpec};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, Refusal, ServiceId, TimestampMs};

use super::effects::left_data;
use super::trial::Trial;
use rswarm_reconcile::orchestrate::home;
use rswarm_reconcile::volumes::drain::{What, outlook};

/// Adds the tasks to a plan that has its groups of volumes.
pub fn add(plan: &mut pb::DrainPlan, before: &State, id: NodeId, now: TimestampMs, work: usize) -> Result<(), Refusal> {
    let node = before.node(id).ok_or_else(|| Refusal::not_found("node", id))?;
    let live = before.tasks_on_node(id).filter(|task| task.is_live() && !task.is_attachment());
    // During a start-first update, a slot has two tasks. It gets one line.
    let tasks: BTreeMap<_, &Task> = live.map(|task| ((task.spec.name.as_str(), task.slot), &**task)).collect_tree();
    let mut trial = Trial::new(before.clone(), now);
    if node.spec.availability != Availability::Drain {
        let spec = NodeSpec { availability: Availability::Drain, ..node.spec.clone() };
        trial.apply(Body::UpdateNode { node: id, version: node.meta.version, spec })?;
    }
    let watched: BTreeSet<ServiceId> = tasks.values().map(|task| task.service).collect_tree();
    trial.run(&watched, work);

    // The groups were judged without the tasks that move before them. Only the plan knows of standalone containers.
    let mut stuck: BTreeMap<String, String> = BTreeMap::new();
    for one in outlook(&trial.state, id) {
        if let What::Impossible { why } = one.what {
            stuck.extend(one.volumes.into_iter().map(|name| (name, why.clone())));
        }
    }
    for group in &mut plan.groups {
        let Some(first) = group.volumes.first() else { continue };
        let owner = trial.state.group_of_volume(first).and_then(|group| group.owner);
        match (group.fate(), owner) {
            (VolumeFate::Impossible, _) => {
                stuck.extend(group.volumes.iter().map(|name| (name.clone(), group.why.clone())))
            }
            (VolumeFate::Moves, Some(owner)) if owner != id => group.to = before.node_name(owner),
            _ => {}
        }
    }
    plan.tasks = tasks.into_values().map(|task| fate(before, &trial, node, task, &stuck)).collect();
    if trial.is_cut_short {
        plan.warnings.push("the preview could not place all tasks, so some of them may not fit".into());
    }
    Ok(())
}

/// Returns what has become of a task's slot. `stuck` has the volumes that cannot move, with the reasons.
fn fate(before: &State, trial: &Trial, node: &Node, task: &Task, stuck: &BTreeMap<String, String>) -> pb::DrainedTask {
    let after = &trial.state;
    let told = |fate: Fate, why: String| pb::DrainedTask {
        task: task.short_name(),
        service: task.spec.name.clone(),
        fate: fate.into(),
        why,
        ..Default::default()
    };
    let live = after.tasks_of_slot(task.service, task.slot).filter(|task| task.is_live());
    let Some(next) = live.max_by_key(|task| task.created) else { return told(Fate::Stops, String::new()) };
    let volumes = task.spec.volume_names(task.service, task.slot);
    let cannot_move =
        volumes.iter().find_map(|name| Some(format!("its volume {name} cannot move: {}", stuck.get(name)?)));
    match (next.node.filter(|_| next.status.state >= TaskState::Assigned), cannot_move) {
        (None, _) if next.is_unplaced() => told(Fate::Waits, next.status.error.clone()),
        (Some(on), _) if on == node.id && node.is_lost() => {
            told(Fate::Waits, home::remark(after, next, trial.now).unwrap_or_default().text)
        }
        (_, Some(why)) => told(Fate::Stays, why),
        (Some(on), None) if on != node.id => pb::DrainedTask {
            to: after.node_name(on),
            empty_volumes: left_data(before, after, next),
            ..told(Fate::Moves, String::new())
        },
        _ if trial.is_cut_short => told(Fate::Moves, String::new()),
        _ => told(Fate::Stays, "its turn does not come soon, because other tasks or volumes move first".into()),
    }
}
