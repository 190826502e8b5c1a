//! Decides where a slot's tasks should run, depending on the node that has the slot's data, and how long they wait for
//! that node.

use std::sync::Arc;
use std::time::Duration;

use rswarm_store::{HomeReason, State, Tether};
use rswarm_types::message::{Reason, StopReason, WAITS_FOR_DATA};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::service_data::Risk;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Availability;
use rswarm_types::spec::{FOREVER, ServiceSpec, format_wait};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;
use rswarm_types::volume::{DrainPolicy, VolumeLocation};
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use super::health;
use super::volumes::{self, Tie};
use crate::volumes::drain;

/// How a slot's data restricts the choice of a node for a new task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bond {
    /// There is no data, or it is lost.
    Free,
    /// This node has the data and is preferred to other nodes.
    Prefers(NodeId),
    /// Until this time, the task may only run on the node with the data.
    Waits { home: NodeId, until: TimestampMs, why: String },
}

/// Returns the restriction for a task that was created at `created`.
pub fn bond(state: &State, now: TimestampMs, service: ServiceId, slot: Slot, created: TimestampMs) -> Bond {
    let Some(whole) = state.service(service) else { return Bond::Free };
    let spec = &whole.spec;
    let tether = tether(state, whole, slot).filter(|_| spec.task.placement.volume_wait.is_none());
    let found = tether.map(|tether| (tether.node, HomeReason::Volume)).or_else(|| state.data_home(service, slot, spec));
    let Some((home, reason)) = found.and_then(|(id, reason)| Some((state.node(id)?, reason))) else {
        return Bond::Free;
    };
    let may_leave =
        || state.data_of(spec).is_some_and(|data| data.consents.iter().any(|own| own.risk == Risk::OtherNode));
    match reason {
        _ if may_leave() && !spec.allows(home) => return Bond::Free,
        HomeReason::UnnamedVolume => {
            let why = format!("waits for node {}, where its unnamed volume is", home.display_name());
            return Bond::Waits { home: home.id, until: TimestampMs(u64::MAX), why };
        }
        HomeReason::SharedFolder if whole.rebalance.is_some() => return Bond::Free,
        HomeReason::SharedFolder => return Bond::Prefers(home.id),
        HomeReason::Owner | HomeReason::LastTask | HomeReason::Volume | HomeReason::Folder => {}
    }
    let located =
        state.data_locations(service, slot, spec).into_iter().find(|one| state.host_of(one.node) == Some(home.id));
    // A task that could not even start has left only an empty folder.
    let has_failed =
        || state.restarts(service, slot).is_some_and(|all| all.failures.iter().any(|(on, _)| *on == home.id));
    if located.is_some_and(|one| one.is_report() && is_since(state, service, one.at))
        && has_failed()
        && !spec.is_compose()
    {
        return Bond::Free;
    }
    let since = match home.status.state {
        NodeState::Disconnected => return Bond::Free,
        // The node is available, but may be full or paused.
        NodeState::Ready => created,
        NodeState::Unknown | NodeState::Down => home.status.since,
    };
    let wait = wait_for_data(state, whole, slot, home);
    let until = since.after(wait);
    if until <= now {
        return Bond::Prefers(home.id);
    }
    let why = format!("waits {} for node {}, where its data is", up_to(wait), home.display_name());
    Bond::Waits { home: home.id, until, why }
}

/// Returns the data without which a slot must not start.
pub fn tether<'a>(state: &State, service: &'a Service, slot: Slot) -> Option<Tether<'a>> {
    let holds = |tether: &Tether<'_>| match state.node(tether.node) {
        Some(node) if is_sent_away(state, service, node) && may_stay_behind(state, tether) => false,
        // The user has chosen another node than that of another service's volume, or of the slot's newer data.
        Some(node) if state.is_excluded(service, node) => {
            state.excluded_data(service, slot).iter().any(|own| own.name == tether.name)
        }
        _ => true,
    };
    state.tethers(service.id, slot, &service.spec).into_iter().find(holds)
}

/// Returns whether the user lets tasks leave this data, with `drain: leave`.
pub(crate) fn may_stay_behind(state: &State, tether: &Tether<'_>) -> bool {
    drain::policy(state, std::slice::from_ref(&tether.name)) == DrainPolicy::Leave
}

/// Returns how long a slot waits for a node because of its data.
fn wait_for_data(state: &State, service: &Service, slot: Slot, node: &Node) -> Duration {
    let is_tied = || {
        tether(state, service, slot).is_some_and(|tether| tether.node == node.id)
            || state.groups_of(service.id, slot, &service.spec).iter().any(|(_, group)| group.owner == Some(node.id))
    };
    service.spec.task.placement.volume_wait.unwrap_or_else(|| if is_tied() { FOREVER } else { Duration::ZERO })
}

/// Returns how long a task stays on a node that is away. A project's only container may still run there.
fn wait_for(state: &State, service: &Service, slot: Slot, node: &Node) -> Duration {
    let is_single = service.spec.is_single() && service.spec.task.placement.volume_wait.is_none();
    if is_single { FOREVER } else { wait_for_data(state, service, slot, node) }
}

/// Returns whether no other node would ever run a slot, because of its data or because it is a project's only container.
pub fn waits_without_limit(state: &State, service: &Service, slot: Slot) -> bool {
    match service.spec.task.placement.volume_wait {
        Some(wait) => wait == FOREVER && service.spec.data().next().is_some(),
        None => service.spec.is_single() || tether(state, service, slot).is_some(),
    }
}

/// Ties a project's only container to the project's home, unless the user has sent it away.
pub(super) fn bond_of_single(state: &State, service: ServiceId, slot: Slot) -> Option<Bond> {
    let whole = state.service(service).filter(|own| own.spec.is_single())?;
    let home = state.node(state.preferred_home(&whole.spec)?)?;
    let stays = home.spec.availability != Availability::Drain
        && whole.spec.allows(home)
        && super::stand_in::failed_return(state, whole, slot).is_none();
    let why = format!("waits for node {}, the home of its project", home.display_name());
    stays.then_some(Bond::Waits { home: home.id, until: TimestampMs(u64::MAX), why })
}

/// Returns whether a service had a task at this cluster time.
fn is_since(state: &State, service: ServiceId, at: TimestampMs) -> bool {
    state.tasks_of_service(service).any(|task| task.created <= at)
}

/// Returns whether the user has asked that a service leave a node: with a drain, or with a constraint.
pub fn is_sent_away(state: &State, service: &Service, node: &Node) -> bool {
    node.spec.availability == Availability::Drain || state.is_excluded(service, node)
}

/// Returns the time until which a task stays on its node although the node is down. `None`: the task is replaced
/// immediately.
pub(super) fn held_until(state: &State, service: &Service, task: &Task) -> Option<TimestampMs> {
    let node = state.node(task.node?)?;
    let wait = Some(wait_for(state, service, task.slot, node)).filter(|wait| !wait.is_zero())?;
    let home = || state.home(service.id, task.slot, &service.spec);
    let is_at_home = task.running_since > TimestampMs(0)
        || service.spec.task.placement.volume_wait.is_none()
        || home() == Some(node.id);
    // If the host has joined again as another node, this node will not come back.
    (is_at_home && state.host_of(node.id) == Some(node.id)).then(|| node.status.since.after(wait))
}

/// Returns whether a task has run on its node, and its slot waits for that node.
pub(super) fn is_held(state: &State, service: &Service, task: &Task, node: &Node) -> bool {
    task.running_since > TimestampMs(0) && !wait_for(state, service, task.slot, node).is_zero()
}

/// Extends the reason for moving a task by the names of the data that stays on the old node.
pub(super) fn with_data(state: &State, reason: Reason, task: &Task, node: &Node) -> Reason {
    let data = task.data_on(node).join(", ");
    // A host that has joined again brings the data along.
    if task.running_since == TimestampMs(0) || data.is_empty() || state.host_of(node.id) != Some(node.id) {
        return reason;
    }
    reason.kind.with(format!("{reason}; its data stays there: {data}"))
}

/// Returns the text that explains to users where a task or its data is, if its node is down or if the slot's data is on
/// another node.
pub fn remark(state: &State, task: &Task, now: TimestampMs) -> Option<Reason> {
    let service = state.service(task.service).filter(|_| task.is_live())?;
    let node = state.node(task.node?)?;
    if let Some(reason) = health::reason(node) {
        let is_tied = Tie::of(state, task).is_some();
        let is_held = is_tied || held_until(state, service, task).is_some_and(|until| until > now);
        let wait = up_to(if is_tied { FOREVER } else { wait_for(state, service, task.slot, node) });
        let is_for_data = is_tied || !wait_for_data(state, service, task.slot, node).is_zero();
        let why = if is_for_data { WAITS_FOR_DATA } else { " for it, since the container may still run there" };
        return Some(if is_held {
            StopReason::WaitsForData.with(format!("{reason}; waiting {wait}{why}"))
        } else {
            reason
        });
    }
    let home = match state.locates_all(service.id, task.slot, &task.spec) {
        true => state
            .home(service.id, task.slot, &task.spec)
            .filter(|home| *home != node.id)
            .or_else(|| Some(recorded_loss(state, task.service, task.slot, &task.spec)?.home))
            .or_else(|| earlier_home(state, task))?,
        false => state
            .home_of_tasks(service.id, task.slot, &task.spec, task.created)
            .filter(|home| *home != node.id)
            .or_else(|| earlier_home(state, task))?,
    };
    let home = state.node(home).filter(|_| !volumes::has_its_data(state, task))?;
    Some(Reason::other(format!("data on {}: {}", home.display_name(), task.data_on(home).join(", "))))
}

/// Data that a slot has left on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftBehind {
    /// The node on which the slot runs now.
    pub runs_on: NodeId,
    /// The node with the data. It may have been removed since.
    pub home: NodeId,
    /// The names of the volumes and folders.
    pub names: Vec<String>,
    /// Whether the service had used the same volumes on the new node before, so that they were not empty.
    pub has_older_data: bool,
}

/// Returns the data that a slot left behind when it moved to its present node. An update of the service after the move
/// counts as accepting it.
pub fn left_behind(state: &State, service: &Service, slot: Slot) -> Option<LeftBehind> {
    let mut ran: Vec<&Task> =
        state.tasks_of_slot(service.id, slot).map(AsRef::as_ref).filter(|task| task.has_run()).collect();
    ran.order_by_key(|task| task.running_since);
    // The record outlives the tasks, so the report lasts while the service is scaled to 0.
    if !ran.iter().any(|task| task.is_live())
        && let Some(recorded) = recorded_loss(state, service.id, slot, &service.spec)
    {
        return Some(recorded);
    }
    // The last task to start may have been stopped again, because the node of its predecessor came back.
    let present = *ran.iter().rfind(|task| task.is_live()).or(ran.last())?;
    let node = state.node(present.node?)?;
    let recorded = recorded_loss(state, service.id, slot, &present.spec);
    // Behind the gate, a task leaves its data only with consent.
    let is_gated = state.is_guarded(&present.spec) && present.spec.asked_wait() == Some(FOREVER);
    if recorded.is_some() || is_gated || state.locates_all(service.id, slot, &present.spec) {
        return recorded;
    }
    let host = |id: NodeId| state.host_of(id).unwrap_or(id);
    let is_mounted = |source: &str| present.spec.data().any(|mount| mount.source == source);
    let of_tasks = ran.iter().filter(|task| task.spec.data().any(|mount| is_mounted(&mount.source)));
    let of_tasks = of_tasks.filter_map(|task| Some((task.running_since, host(task.node?), Some(task.spec_version))));
    let known = state.restarts(service.id, slot).and_then(|history| history.home.as_ref());
    let known = known.filter(|home| home.sources.iter().any(|source| is_mounted(source)));
    let mut stays: Vec<_> = of_tasks.chain(known.map(|home| (home.at, host(home.node), None))).collect();
    stays.retain(|(at, ..)| *at <= present.running_since);
    stays.order();
    let last_away = stays.iter().rposition(|(_, on, _)| *on != host(node.id))?;
    let is_accepted = stays[last_away + 1..].iter().any(|(.., version)| *version != Some(present.spec_version));
    if is_accepted || present.desired == DesiredState::Remove || volumes::has_its_data(state, present) {
        return None;
    }
    let (home, arrived) = (stays[last_away].1, stays.get(last_away + 1)?.0);
    let here = present.data_on(node);
    let was_here = |other: &Arc<Task>| {
        let is_earlier = other.service == service.id && other.has_run() && other.running_since < arrived;
        is_earlier && other.data_on(node).iter().any(|name| here.contains(name))
    };
    Some(LeftBehind {
        runs_on: node.id,
        home,
        has_older_data: state.tasks_on_node(node.id).any(was_here),
        names: state.node(home).map_or_else(|| here.clone(), |home| present.data_on(home)),
    })
}

/// Returns the data that the record of volumes says a slot lacks.
fn recorded_loss(state: &State, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Option<LeftBehind> {
    let volumes = spec.located_volumes(service, slot).into_iter();
    let own = volumes.filter_map(|(name, _)| state.location(&name, &spec.name, slot));
    let lacking: Vec<&VolumeLocation> = own.filter(|one| one.left.is_some()).collect();
    // Managing the new volume does not bring the old data back. A restore changes the record itself.
    let first = lacking.first()?;
    Some(LeftBehind {
        runs_on: first.node,
        home: first.left.map(|id| state.host_of(id).unwrap_or(id))?,
        names: lacking.iter().map(|one| one.volume.clone()).collect(),
        has_older_data: first.had_data,
    })
}

/// Returns another node that had the slot's data before this task's node. Also finds it if the task has been restarted
/// on its node since.
fn earlier_home(state: &State, task: &Task) -> Option<NodeId> {
    let mounts = |other: &Task| other.spec.data().any(|mount| task.spec.data().any(|own| own.source == mount.source));
    let earlier = state.tasks_of_slot(task.service, task.slot).filter(|other| {
        other.running_since > TimestampMs(0) && other.created < task.created && other.node != task.node && mounts(other)
    });
    let last = earlier.max_by_key(|other| other.running_since)?.node;
    last.and_then(|id| state.host_of(id)).filter(|home| Some(*home) != task.node)
}

fn up_to(wait: Duration) -> String {
    if wait == FOREVER { format_wait(wait) } else { format!("up to {}", format_wait(wait)) }
}
