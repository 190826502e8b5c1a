//! Decides whether volumes can move to a node, chooses that node, and keeps room there for their tasks. Pure.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_scheduler::{Cluster, Outcome};
use rswarm_store::State;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Availability;
use rswarm_types::task::Slot;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::VolumeGroup;
use rswarm_types::{NodeId, TaskId};

use super::usage;

/// Maximum number of unsuitable nodes that an error describes.
const NODES_NAMED: usize = 3;

/// Checks whether a node can take these volumes and run all tasks that mount them.
///
/// # Errors
/// Returns the reason why it cannot.
pub fn fits(state: &State, volumes: &[String], node: NodeId) -> Result<(), String> {
    Fit::new(state, volumes).check(node)
}

/// Does the work of [`fits`] for several nodes. Each check reads only the tasks of its node.
pub(super) struct Fit<'a> {
    state: &'a State,
    volumes: &'a [String],
    demands: Vec<Demand<'a>>,
    is_whole: OnceCell<Result<(), String>>,
}

impl<'a> Fit<'a> {
    pub fn new(state: &'a State, volumes: &'a [String]) -> Self {
        Self { state, volumes, demands: demands(state, volumes), is_whole: OnceCell::new() }
    }

    pub fn check(&self, node: NodeId) -> Result<(), String> {
        let (state, volumes) = (self.state, self.volumes);
        let record = state.node(node).ok_or_else(|| format!("node {} no longer exists", node.short()))?;
        let mut cluster = Cluster::from_scratch([record], state.tasks_on_node(node));
        let arriving = state.volume_groups().filter(|group| destination(group) == Some(node));
        for group in arriving.filter(|group| !group.volumes.iter().any(|name| volumes.contains(name))) {
            reserve(state, &mut cluster, &group.volumes, node);
        }
        takes(&mut cluster, &self.demands, record)?;
        let is_owner = volumes.iter().all(|name| state.group_of_volume(name).is_some_and(|g| g.owner == Some(node)));
        if is_owner { Ok(()) } else { self.is_whole.get_or_init(|| is_whole(state, volumes)).clone() }
    }
}

/// Chooses a node for these volumes, other than `except`. Prefers the nodes of their site, then those that already have
/// a copy, and then those with the fewest tasks.
///
/// # Errors
/// Returns the reason why no node fits.
pub fn choose(state: &State, volumes: &[String], except: Option<NodeId>) -> Result<NodeId, String> {
    choose_in(state, &mut view(state, volumes), volumes, except)
}

/// Like [`choose`], with the caller's view of the cluster.
pub(super) fn choose_in(
    state: &State,
    cluster: &mut Cluster,
    volumes: &[String],
    except: Option<NodeId>,
) -> Result<NodeId, String> {
    let demands = demands(state, volumes);
    let group = volumes.first().and_then(|name| state.group_of_volume(name));
    let (mut fitting, mut refused) = (Vec::new(), Vec::new());
    for node in state.nodes().filter(|node| Some(node.id) != except) {
        match takes(cluster, &demands, node) {
            Ok(()) => fitting.push(node.id),
            Err(why) => refused.push((!node.is_schedulable(), why)),
        }
    }
    let rank = |node: &NodeId| {
        let has_copy = group.and_then(|group| group.replica(*node)).is_some_and(|replica| replica.copy.is_some());
        let tasks = || state.tasks_on_node(*node).filter(|task| task.is_live());
        let own = tasks().filter(|task| demands.iter().any(|demand| demand.service.id == task.service)).count();
        let site = |id| state.node(id).map(|node| &node.site);
        let leaves_site = group.and_then(|group| group.owner).or(except).is_some_and(|from| site(from) != site(*node));
        (leaves_site, !has_copy, own, tasks().count(), *node)
    };
    if let Some(node) = fitting.into_iter().min_by_key(rank) {
        return is_whole(state, volumes).map(|()| node);
    }
    if refused.is_empty() {
        return Err("the cluster has no other node".into());
    }
    // The reasons of available nodes come first, because they are less obvious.
    refused.order();
    let mut reasons: Vec<String> = refused.iter().take(NODES_NAMED).map(|(_, why)| why.clone()).collect();
    reasons.extend((refused.len() > NODES_NAMED).then(|| format!("and {} more", refused.len() - NODES_NAMED)));
    Err(format!("no node is suitable: {}", reasons.join("; ")))
}

/// Returns whether a node can run all tasks that mount these volumes, in the caller's view of the cluster.
pub(super) fn has_room(state: &State, cluster: &mut Cluster, volumes: &[String], node: NodeId) -> bool {
    state.node(node).is_some_and(|node| takes(cluster, &demands(state, volumes), node).is_ok())
}

/// Returns the scheduler's view, with the reservations of all other volumes that are moving.
pub(super) fn view(state: &State, except: &[String]) -> Cluster {
    let mut cluster = Cluster::from_scratch(state.nodes(), state.tasks());
    reserve_for_moves(state, &mut cluster, except);
    cluster
}

/// Counts the tasks of moving volumes on their targets too, so that other tasks do not take their room. Returns the ids
/// of these placeholders.
pub(crate) fn reserve_for_moves(state: &State, cluster: &mut Cluster, except: &[String]) -> Vec<TaskId> {
    let mut ids = Vec::new();
    for group in state.volume_groups().filter(|group| !group.volumes.iter().any(|name| except.contains(name))) {
        if let Some(to) = destination(group) {
            ids.extend(reserve(state, cluster, &group.volumes, to));
        }
    }
    ids
}

/// Counts the tasks of these volumes on a node. Returns the ids of the placeholders.
pub(super) fn reserve(state: &State, cluster: &mut Cluster, volumes: &[String], node: NodeId) -> Vec<TaskId> {
    let demands = demands(state, volumes);
    for Demand { id, service, .. } in demands.iter().filter(|demand| demand.node != Some(node)) {
        // If the node has no room any more, the task explains that after the move.
        cluster.place_on(*id, service.id, &service.spec, node, false);
    }
    demands.iter().map(|demand| demand.id).collect()
}

/// Returns the node that is about to become the group's owner.
pub(super) fn destination(group: &VolumeGroup) -> Option<NodeId> {
    group.target().filter(|to| Some(*to) != group.owner)
}

/// Returns why the tasks of these volumes would lose other data if they moved. The volume of a plugin does not count,
/// because the plugin may offer it on every node.
pub(super) fn anchor(state: &State, volumes: &[String]) -> Option<String> {
    usage::services(state, volumes).into_iter().find_map(|service| fixed_data(state, service))
}

fn fixed_data(state: &State, service: &Service) -> Option<String> {
    let tethers = || state.tethers(service.id, Slot::Number(1), &service.spec).into_iter().map(|tether| tether.mount);
    let mut all = service.spec.data().filter(|mount| mount.volume.driver.is_empty()).chain(tethers());
    Some(format!("service {} also has data that cannot move: {}", service.spec.name, all.find_map(usage::foreign)?))
}

/// Checks that a move of these volumes to a node that suits their tasks leaves no data of these tasks behind.
fn is_whole(state: &State, volumes: &[String]) -> Result<(), String> {
    // Volumes without an owner are restored, so they leave no node.
    let has_node = |name: &&String| state.group_of_volume(name).is_none_or(|group| group.owner.is_some());
    let Some(first) = volumes.first().filter(has_node) else { return Ok(()) };
    // Only its home suits a service that is tied to it, and its other data is already there.
    let services = usage::services(state, volumes).into_iter();
    if let Some(why) =
        services.filter(|service| !service.spec.is_at_home()).find_map(|service| fixed_data(state, service))
    {
        return Err(why);
    }
    let (all, _) = usage::unmanaged(state, first)?;
    match all.iter().find(|name| !volumes.contains(name)) {
        Some(other) => Err(format!("volume {other} shares a task with volume {first}, but is not in its group")),
        None => Ok(()),
    }
}

/// A task that must run where its volumes are.
struct Demand<'a> {
    /// Id of the task's placeholder in the scheduler's view. No real task has it.
    id: TaskId,
    service: &'a Service,
    /// The node that the task has now.
    node: Option<NodeId>,
}

/// Returns a demand for each slot that mounts the volumes, and at least one for each service.
fn demands<'a>(state: &'a State, volumes: &[String]) -> Vec<Demand<'a>> {
    let mut demands = Vec::new();
    for service in usage::services(state, volumes) {
        let live = state.tasks_of_service(service.id).filter(|task| task.is_live() && usage::mounts(task, volumes));
        let mut tasks: Vec<&Arc<Task>> = live.collect();
        tasks.order_by_key(|task| task.status.state < TaskState::Assigned);
        let mut slots = BTreeSet::new();
        tasks.retain(|task| slots.insert(task.slot));
        if service.spec.mode.is_global() {
            tasks.truncate(1);
        }
        if tasks.is_empty() {
            demands.push(Demand { id: TaskId(!service.id.0), service, node: None });
        }
        for task in tasks {
            let node = task.node.filter(|_| task.status.state >= TaskState::Assigned);
            demands.push(Demand { id: TaskId(!task.id.0), service, node });
        }
    }
    demands
}

/// Checks whether a node can run all these tasks. Leaves the view as it was.
fn takes(cluster: &mut Cluster, demands: &[Demand<'_>], node: &Node) -> Result<(), String> {
    let name = node.display_name();
    match (node.status.state, node.spec.availability) {
        (NodeState::Ready, _) if node.description.is_leaving => return Err(format!("node {name} is shutting down")),
        (NodeState::Ready, Availability::Active) => {}
        (NodeState::Ready, Availability::Pause) => return Err(format!("node {name} is paused")),
        (NodeState::Ready, Availability::Drain) => return Err(format!("node {name} is drained")),
        (other, _) => return Err(format!("node {name} is {other}")),
    }
    let mut result = Ok(());
    for Demand { id, service, .. } in demands.iter().filter(|demand| demand.node != Some(node.id)) {
        if let Outcome::Unplaced { explanation } = cluster.place_on(*id, service.id, &service.spec, node.id, false) {
            let why = explanation.strip_prefix("no suitable node (").and_then(|rest| rest.strip_suffix(')'));
            let why = why.unwrap_or(&*explanation).replace(" on 1 node", "");
            result = Err(format!("node {name} cannot run service {}: {why}", service.spec.name));
            break;
        }
    }
    demands.iter().for_each(|demand| cluster.remove_task(demand.id));
    result
}
