//! Shows the effects of `node update --availability drain`, and waits for the drain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rswarm_api::pb::drained_volumes::Fate;
use rswarm_api::{Wire, pb};
use rswarm_client::drain::{is_bound, moves, sentence};
use rswarm_types::ServiceId;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Availability;
use rswarm_types::task::{Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::VolumeGroup;

use super::node_named;
use crate::client::Client;
use crate::commands::{list_tasks, nodes, services};
use crate::errors::{Error, Result};
use crate::output::{note, out};
use crate::progress::volume::{Goal, Stage, stage};
use crate::render;
use crate::volume_wait::{Meter, patiently, until, volume_named};
use crate::watch::{self, Look};

/// The effects of a drain on the data of a node.
#[derive(Default)]
pub struct Outlook {
    /// Lines for the user.
    pub notes: Vec<String>,
    /// The first volume of each group that moves.
    pub moving: BTreeSet<String>,
}

/// Asks what a drain would do. `is_full`: also measure the volumes and place the tasks, which takes longer.
async fn plan(client: &Client, node: &str, is_full: bool) -> Result<pb::DrainPlan> {
    let request = pb::DrainRequest { node: node.to_owned(), measures: is_full, places_tasks: is_full };
    client.read(request, async |mut c, r| c.plan_drain(r).await).await
}

fn moving_in(plan: &pb::DrainPlan) -> impl Iterator<Item = &String> {
    plan.groups.iter().filter(|group| moves(group)).filter_map(|group| group.volumes.first())
}

fn impossible(plan: &pb::DrainPlan) -> impl Iterator<Item = &pb::DrainedVolumes> {
    plan.groups.iter().filter(|group| group.fate() == Fate::Impossible)
}

/// Runs `--dry-run`.
///
/// # Errors
/// Also returns an error if a volume could not move.
pub async fn preview(client: &Client, name: &str) -> Result<()> {
    let plan = plan(client, name, true).await?;
    let (node, left) = left_data(client, name, &plan).await?;
    plan.warnings.iter().chain(&left).for_each(|warning| note(&format!("warning: {warning}\n")));
    note(&render::drain::tasks(&plan.tasks));
    out(&render::drain::preview(&plan.groups, &node))?;
    Error::gather(impossible(&plan).map(|group| Error::Failed(sentence(group, &node))).collect())
}

/// Returns what a drain of the node would do now.
pub async fn outlook(client: &Client, name: &str) -> Result<Outlook> {
    let plan = plan(client, name, false).await?;
    let (node, left) = left_data(client, name, &plan).await?;
    let told = plan
        .groups
        .iter()
        .filter(|group| is_bound(group))
        .map(|group| format!("{}{}", if moves(group) { "" } else { "warning: " }, sentence(group, &node)));
    let notes = told.chain(left.iter().map(|warning| format!("warning: {warning}"))).collect();
    Ok(Outlook { notes, moving: moving_in(&plan).cloned().collect() })
}

/// Returns the node's name, and describes the data that tasks leave behind if it is drained.
async fn left_data(client: &Client, name: &str, plan: &pb::DrainPlan) -> Result<(String, Vec<String>)> {
    let node = node_named(client, name).await?.node;
    let all: Vec<_> = nodes(client).await?.into_iter().map(|view| view.node).collect();
    let bound = plan.groups.iter().filter(|group| is_bound(group));
    let bound: BTreeSet<&String> = bound.flat_map(|group| &group.volumes).collect_tree();
    let mut warnings = Vec::new();
    for view in services(client).await?.iter().filter(|view| view.service.spec.data().next().is_some()) {
        let request = pb::ListTasksRequest { service: view.service.id.to_string(), ..Default::default() };
        let list = match client.read(request, async |mut c, r| c.list_tasks(r).await).await {
            Err(Error::NotFound(_)) => continue,
            list => list?,
        };
        let mut tasks: Vec<Task> = Wire::from_pb(list.tasks)?;
        let is_bound = |task: &Task| {
            let mut volumes = task.data_on(&node).into_iter().chain(task.spec.volume_names(task.service, task.slot));
            volumes.any(|volume| bound.contains(&volume))
        };
        tasks.retain(|task| !is_bound(task));
        warnings.extend(rswarm_client::left_data::warnings(&node, &all, &view.service, &tasks));
    }
    Ok((node.display_name(), warnings))
}

/// Waits until a drained node is empty and its tasks run elsewhere. `moving` are the volumes that were about to move.
///
/// # Errors
/// Returns the reason if a volume cannot move, after everything else has left the node.
pub async fn wait(client: &Client, name: &str, mut moving: BTreeSet<String>) -> Result<()> {
    let waiting = async {
        let (ended, plan) = until_empty(client, name, &mut moving).await?;
        let mut failed: Vec<Error> = impossible(&plan).map(|group| Error::Failed(sentence(group, name))).collect();
        moving.retain(|volume| plan.groups.iter().all(|group| !group.volumes.contains(volume)));
        for volume in &moving {
            failed.extend(until(client, volume, &Goal::Running, &VolumeGroup::default(), false).await.err());
        }
        until_replaced(client, &ended).await?;
        Error::gather(failed)
    };
    let continues = format!("the drain continues; cancel it: rswarm node update --availability active {name}");
    patiently(waiting, None, &continues).await
}

/// Waits until all volumes and tasks that can leave a drained node have done so. Returns the tasks that have ended and
/// the volumes that stay, and adds the others to `moving`.
async fn until_empty(client: &Client, name: &str, moving: &mut BTreeSet<String>) -> Result<(Vec<Task>, pb::DrainPlan)> {
    let mut meter = Meter::new(false);
    let look = async || {
        let request = pb::ListTasksRequest { node: name.to_owned(), ..Default::default() };
        let list = client.read(request, async |mut c, r| c.list_tasks(r).await).await?;
        let tasks: Vec<Task> = Wire::from_pb(list.tasks)?;
        let (ended, open): (Vec<Task>, Vec<Task>) = tasks.into_iter().partition(|task| task.status.state.is_terminal());
        let (plan, node) = (plan(client, name, false).await?, node_named(client, name).await?.node);
        let stays = |task: &Task| {
            let own = task.data_on(&node);
            task.is_live() && impossible(&plan).any(|group| group.volumes.iter().any(|volume| own.contains(volume)))
        };
        // Global tasks stay as long as any other one.
        let has_stayer = open.iter().any(stays);
        let is_kept = |task: &Task| has_stayer && task.is_live() && task.spec.mode.is_global();
        let left = open.iter().filter(|task| !stays(task) && !is_kept(task)).count();
        let mut stages = Vec::new();
        for volume in moving_in(&plan) {
            moving.insert(volume.clone());
            let seen = volume_named(client, volume).await?;
            let begun = seen.group.as_ref().and_then(|group| stage(group, &seen));
            stages.push((volume.clone(), begun.unwrap_or_else(|| Stage::new("waiting for its turn"))));
        }
        if !moving.is_empty() {
            meter.show(&stages);
        }
        if left == 0 && stages.is_empty() {
            return Ok(Look::Done((ended, plan)));
        }
        if node.spec.availability != Availability::Drain {
            return Err(Error::Conflict(format!("node {name} is no longer drained: another command changed it")));
        }
        if node.is_lost() {
            return Err(Error::Failed(match left {
                0 => format!("node {name} is drained, but down: its volumes cannot move"),
                _ => format!("node {name} is drained, but down: it cannot report whether its {left} tasks have ended"),
            }));
        }
        Ok(Look::Pending(stages.first().map_or_else(|| format!("{name} still has {left} of its tasks"), Meter::text)))
    };
    watch::finish(None, look).await
}

/// Maximum time to wait for the replacements of a drained node's tasks. The node is empty even if this time runs out.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);

/// Waits until the replacements of these tasks run, and warns about those that cannot start.
async fn until_replaced(client: &Client, ended: &[Task]) -> Result<()> {
    let was_moved = |task: &&Task| matches!(task.slot, Slot::Number(_)) && task.stop_reason().is_drain();
    let moved: BTreeSet<(ServiceId, Slot)> =
        ended.iter().filter(was_moved).map(|task| (task.service, task.slot)).collect_tree();
    if moved.is_empty() {
        return Ok(());
    }
    let services = moved.iter().map(|(service, _)| service.to_pb()).collect();
    let filter = Some(pb::TaskFilter { services, ..Default::default() });
    let request = pb::ListTasksRequest { filter, ..Default::default() };
    let mut missing = Vec::new();
    let look = async || {
        let tasks = list_tasks(client, request.clone()).await?;
        let mut slots: BTreeMap<(ServiceId, Slot), Vec<Task>> = BTreeMap::new();
        for task in tasks.into_iter().filter(|task| moved.contains(&(task.service, task.slot))) {
            slots.entry((task.service, task.slot)).or_default().push(task);
        }
        missing = slots.values().filter_map(|tasks| not_replaced(tasks)).collect();
        let starting = missing.iter().filter(|(_, is_starting)| *is_starting).count();
        Ok(if starting == 0 {
            Look::Done(())
        } else {
            Look::Pending(format!("{starting} tasks are starting on other nodes"))
        })
    };
    watch::until(Some(REPLACED_WITHIN), look).await?;
    missing.iter().for_each(|(warning, _)| note(&format!("warning: {warning}\n")));
    Ok(())
}

/// Returns why none of a slot's tasks runs, and whether one is about to start. `None`: the slot lacks no task.
fn not_replaced(tasks: &[Task]) -> Option<(String, bool)> {
    let newest = tasks.iter().max_by_key(|task| (task.is_live(), task.created))?;
    let TaskStatus { state, error, .. } = &newest.status;
    // A periodic service rests until its next run.
    let is_resting = newest.spec.is_periodic() && newest.start_after.0 > 0;
    let is_done = newest.ended_by_itself() && *state == TaskState::Complete || newest.desired == DesiredState::Remove;
    if is_resting || is_done || tasks.iter().any(|task| task.is_live() && task.status.state == TaskState::Running) {
        return None;
    }
    let has_failed = |task: &&Task| Some(task.id) == newest.replaces && task.ended_by_itself();
    let failure = tasks.iter().find(has_failed).map(|task| &task.status.error);
    let why = [Some(error), failure].into_iter().flatten().find(|why| !why.is_empty()).cloned();
    let is_starting = newest.is_live() && why.is_none();
    let why = why.unwrap_or_else(|| match is_starting {
        true => format!("it is still {state}"),
        false => "it has no replacement".to_owned(),
    });
    Some((format!("{} does not run on another node yet: {why}", newest.short_name()), is_starting))
}

#[cfg(test)]
mod tests {
    use rswarm_types::{TaskId, TimestampMs};

    use super::*;

    #[test]
    fn a_drain_waits_for_a_starting_replacement_and_warns_about_a_failing_one() {
        let task = |number: u64, state, error: &str| Task {
            id: TaskId(number.into()),
            replaces: Some(TaskId(u128::from(number) - 1)),
            created: TimestampMs(number),
            desired: DesiredState::Running,
            status: TaskStatus { state, error: error.into(), ..TaskStatus::default() },
            ..Task::default()
        };
        let told = |tasks: &[Task]| {
            let (warning, is_starting) = not_replaced(tasks)?;
            Some((warning.split_once("yet: ")?.1.to_owned(), is_starting))
        };
        let (old, failed) = (task(1, TaskState::Shutdown, ""), task(2, TaskState::Failed, "boom"));
        assert_eq!(
            told(&[old.clone(), task(2, TaskState::Preparing, "")]),
            Some(("it is still preparing".into(), true))
        );
        assert_eq!(told(&[failed.clone(), task(3, TaskState::Ready, "")]), Some(("boom".into(), false)));
        assert_eq!(told(&[failed, task(3, TaskState::Running, "")]), None);
        assert_eq!(told(&[old]), Some(("it has no replacement".into(), false)));
    }
}
