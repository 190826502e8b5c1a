//! Moves tasks from crowded nodes to others, if the scheduler would place them there today. Each move is a small update
//! of a slot.
//!
//! The progress is derived from the service's tasks. The state only stores the limit and the number of moves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_scheduler::{Cluster, Group};
use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::limits::FAULT_THRESHOLD;
use rswarm_types::message::Reason;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::{Rebalance, Service, UpdateState};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

use super::home::{self, Bond};
use super::place::failures;
use super::proposal::Proposal;
use super::slots::{SlotView, TaskView};
use super::update::{self, Rollout};

/// The reason for stopping a task that has moved.
const MOVED: &str = "moved to a node with fewer tasks";
/// The reason for stopping a task that returns to its project.
const RETURNED: &str = "moved back to its project";
/// Time after which a node that came back counts as stable, because its former tasks are running on it again.
const SETTLED_AFTER: Duration = Duration::from_secs(60);
/// Time after a node's arrival during which tasks are moved automatically.
const WINDOW: Duration = Duration::from_secs(24 * 3_600);
/// Period to which the limit for automatic moves applies.
const HOUR: Duration = Duration::from_secs(3_600);

/// A task that should move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub task: Arc<Task>,
    pub from: NodeId,
    pub to: NodeId,
}

/// Returns the reason why a service's tasks cannot be moved at all. `None`: they can.
pub fn objection(state: &State, service: &Service) -> Option<&'static str> {
    let is_updated = |state| matches!(state, UpdateState::Updating | UpdateState::RollbackStarted);
    let follows = state.preferred_home(&service.spec).is_some() || state.preferred_site(&service.spec).is_some();
    match service.spec.mode {
        ServiceMode::Global | ServiceMode::GlobalJob => Some("it has a task on each node"),
        ServiceMode::ReplicatedJob { .. } => Some("it is a job, so its tasks end on their own"),
        ServiceMode::Replicated { replicas }
            if service.spec.data().next().is_some()
                || replicas == 1 && service.spec.written_folders().next().is_some() =>
        {
            Some("its tasks must stay with their data")
        }
        _ if service.is_stopped() => Some("it is stopped"),
        _ if follows && !service.spec.task.container.host.leader.is_empty() => Some("it runs beside another service"),
        _ if follows && is_bound(state, service) => Some("its tasks must stay with their data"),
        _ if service.update.as_ref().is_some_and(|status| is_updated(status.state)) => {
            Some("it is being updated, which also redistributes its tasks")
        }
        ServiceMode::Replicated { .. } => None,
    }
}

/// Returns whether an unnamed volume or the data of a sidecar keeps a task on its node.
fn is_bound(state: &State, service: &Service) -> bool {
    let now = state.now();
    state.tasks_of_service(service.id).filter(|task| task.is_live()).any(|task| {
        matches!(home::bond(state, now, service.id, task.slot, now), Bond::Waits { .. })
            || super::sidecars::bond(state, now, task.slot, &service.spec).is_some()
    })
}

/// Returns why a plan has no move for a service.
pub fn reason_to_stay(state: &State, service: &Service) -> &'static str {
    let is_away = |home| state.tasks_of_service(service.id).any(|task| task.is_live() && task.node != Some(home));
    objection(state, service).unwrap_or_else(|| match state.preferred_home(&service.spec) {
        Some(home) if is_away(home) => "it cannot move to its project's home now",
        Some(_) => "it stays with its project; see: rswarm stack move",
        None => "its tasks are already evenly distributed",
    })
}

/// Returns one move for each of these services that rebalancing would bring back to its project's site.
fn returns(state: &State, services: &[&Arc<Service>], now: TimestampMs) -> Vec<Move> {
    let site_of = |id: NodeId| state.node(id).map(|node| &node.site);
    let has_strayed = |service: &Service| {
        state.preferred_site(&service.spec).is_some_and(|site| {
            let is_away = |task: &Arc<Task>| can_move(service, task) && task.node.and_then(site_of) != Some(&site);
            state.tasks_of_service(service.id).any(is_away)
                && state.nodes_at(&site).any(|node| node.is_schedulable() && service.spec.allows(node))
                && objection(state, service).is_none()
        })
    };
    let strayed: Vec<ServiceId> = services.iter().filter(|own| has_strayed(own)).map(|own| own.id).collect();
    // A plan looks at all tasks of the cluster.
    let mut moves = if strayed.is_empty() { Vec::new() } else { plan(state, &strayed, now) };
    moves.retain(|one| {
        site_of(one.from) != site_of(one.to) && site_of(one.to) == state.preferred_site(&one.task.spec).as_ref()
    });
    moves.dedup_by_key(|one| one.task.service);
    moves
}

/// Returns the tasks to move if these services are rebalanced.
pub fn plan(state: &State, services: &[ServiceId], now: TimestampMs) -> Vec<Move> {
    plan_up_to(state, services, now, usize::MAX)
}

fn plan_up_to(state: &State, services: &[ServiceId], now: TimestampMs, limit: usize) -> Vec<Move> {
    let mut cluster = Cluster::from_scratch(state.nodes(), state.tasks());
    let mut moves: Vec<Move> = Vec::new();
    for service in
        services.iter().filter_map(|id| state.service(*id)).filter(|service| objection(state, service).is_none())
    {
        let group = group(state, service);
        // Each task moves at most once.
        let mut left: Vec<&Arc<Task>> =
            state.tasks_of_service(service.id).filter(|task| can_move(service, task)).collect();
        while moves.len() < limit
            && let Some((at, to)) = next(&mut cluster, &group, now, &left)
        {
            let task = left.remove(at);
            moves.extend(task.node.map(|from| Move { task: Arc::clone(task), from, to }));
        }
    }
    moves
}

/// Returns the index of a task that should move, and its new node. Checks the most crowded nodes first.
fn next(cluster: &mut Cluster, group: &Group, now: TimestampMs, tasks: &[&Arc<Task>]) -> Option<(usize, NodeId)> {
    let mut order: Vec<usize> = (0..tasks.len()).collect();
    order.order_by_cached_key(|at| std::cmp::Reverse(cluster.company(tasks[*at].id)));
    let counts_only_tasks = group.site.is_none()
        && group.spec.task.placement.preferences.is_empty()
        && group.failures.len() < FAULT_THRESHOLD;
    // All tasks on one node have the same result, so check only one of them.
    let mut seen: BTreeSet<Option<NodeId>> = BTreeSet::new();
    for at in order.into_iter().filter(|at| seen.insert(tasks[*at].node)) {
        let task = tasks[at];
        if let Some(to) = cluster.move_to_better(task.id, group, now) {
            return Some((at, to));
        }
        // If the most crowded node has no better one, the others have none either.
        if counts_only_tasks && task.node.and_then(|id| cluster.node(id)).is_some_and(|node| node.is_schedulable()) {
            break;
        }
    }
    None
}

fn group(state: &State, service: &Service) -> Group {
    let home = state.preferred_home(&service.spec);
    Group {
        service: service.id,
        spec: Arc::clone(&service.spec),
        tasks: Vec::new(),
        preassigned: Vec::new(),
        homes: state.tasks_of_service(service.id).filter_map(|task| Some((task.id, home?))).collect(),
        site: state.preferred_site(&service.spec),
        replaced: Vec::new(),
        failures: failures(state, service.id),
    }
}

fn can_move(service: &Service, task: &Task) -> bool {
    task.is_live() && task.status.state == TaskState::Running && task.spec_version == service.spec_version
}

/// Returns whether a task was created to move its slot to another node.
pub(super) fn is_move(service: &Service, task: &Task) -> bool {
    let rebalance = service.rebalance.as_ref().filter(|rebalance| !rebalance.is_over);
    rebalance.is_some_and(|rebalance| task.created >= rebalance.started && task.spec_version == service.spec_version)
}

/// Returns the reason for stopping a slot's old task in favour of a new one. Tasks from feature level 4 have no cause.
pub(super) fn reason(service: &Service, old: &Task, new: &Task) -> Reason {
    match new.cause.as_str() {
        "" if is_move(service, new) => Reason::other(MOVED),
        "" if super::stand_in::is_return(old, new) => Reason::other(RETURNED),
        "" if old.spec_version == new.spec_version => Reason::other("replaced while its node was unavailable"),
        "" => update::reason(service),
        _ => new.cause_of_stop(),
    }
}

/// Continues the moves of a service.
pub(super) fn roll(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>], cluster: &mut Cluster) {
    let Some(rebalance) = service.rebalance.as_ref().filter(|rebalance| !rebalance.is_over) else { return };
    let over = |message: &str| Rebalance { is_over: true, message: message.into(), ..rebalance.clone() };
    if let Some(why) = objection(p.state, service) {
        return set(p, service, over(why));
    }
    let wanted = || slots.iter().filter(|slot| slot.is_wanted);
    let has_failed = |view: &TaskView<'_>| view.ended_by_itself() && view.task.created >= rebalance.started;
    if let Some(failed) = wanted().flat_map(|slot| &slot.views).find(|view| has_failed(view)) {
        return set(p, service, over(&format!("task {} failed on its new node", failed.task.short_name())));
    }
    let rollout = Rollout::of_moves(service);
    let mut busy = 0;
    for slot in wanted() {
        match standing(p, slot, rebalance, rollout.delay()) {
            Standing::Free => {}
            Standing::Busy => busy += 1,
            Standing::Unwell => return set(p, service, over("not all of its tasks are running")),
        }
    }
    let allowed = match rebalance.limit {
        0 => u64::MAX,
        limit => limit.saturating_sub(rebalance.moved),
    };
    let room = rollout.parallelism().saturating_sub(busy).min(usize::try_from(allowed).unwrap_or(usize::MAX));
    let group = group(p.state, service);
    let free = |slot: &&SlotView<'_>| !slot.is_filled && slot.live().all(|view| view.task.created < rebalance.started);
    let mut left: Vec<&Arc<Task>> = wanted()
        .filter(free)
        .flat_map(|slot| slot.live().map(|view| view.task))
        .filter(|task| can_move(service, task))
        .collect();
    let mut chosen: Vec<TaskId> = Vec::new();
    while chosen.len() < room
        && let Some((at, _)) = next(cluster, &group, p.now, &left)
    {
        chosen.push(left.remove(at).id);
    }
    // The chosen tasks still run on their old nodes. Reset the scheduler's view, which already shows them on the new
    // ones.
    chosen.iter().filter_map(|id| p.state.task(*id)).for_each(|task| cluster.upsert_task(task));
    if chosen.is_empty() {
        // While some slots are busy, moves are still in progress, and the service will be checked again.
        if busy == 0 {
            set(p, service, over(if allowed == 0 { "the hourly limit of moved tasks was reached" } else { "" }));
        }
        return;
    }
    let born = p.born.len();
    for slot in slots.iter_mut().filter(|slot| slot.views.iter().any(|view| chosen.contains(&view.task.id))) {
        rollout.replace(p, slot, false, &Reason::other(if group.homes.is_empty() { MOVED } else { RETURNED }));
    }
    // The plan may have room for only some of the moves. These must count towards the limit all the same.
    let moved = (p.born.len() - born) as u64;
    if moved > 0 {
        let rebalance = Rebalance { moved: rebalance.moved + moved, ..rebalance.clone() };
        p.push_in_any_case(Change::SetRebalance { service: service.id, version: service.meta.version, rebalance });
    }
}

enum Standing {
    Free,
    /// The slot's task is moving, or moved recently.
    Busy,
    /// The slot has no running task, and a move is not the reason.
    Unwell,
}

fn standing(p: &mut Proposal<'_>, slot: &SlotView<'_>, rebalance: &Rebalance, delay: Duration) -> Standing {
    let Some(newest) = slot.live().last() else {
        return if slot.is_filled { Standing::Busy } else { Standing::Unwell };
    };
    let is_new = newest.task.created >= rebalance.started;
    match (newest.is_running(), is_new) {
        (false, true) => Standing::Busy,
        (false, false) => Standing::Unwell,
        (true, false) => Standing::Free,
        (true, true) => {
            let free_at = newest.task.running_since.after(delay);
            p.wake(free_at);
            // Wait until the old task has stopped, because the scheduler still counts it.
            let is_double = slot.live().count() > 1 || slot.is_stopping();
            if free_at > p.now || is_double { Standing::Busy } else { Standing::Free }
        }
    }
}

fn set(p: &mut Proposal<'_>, service: &Service, rebalance: Rebalance) {
    p.push(Change::SetRebalance { service: service.id, version: service.meta.version, rebalance });
}

/// Starts the return of services whose ports are open at their project's site, but not where they run. Their clients
/// would lose them whenever the link between the sites fails. Each arrival of a node causes at most one attempt.
fn due_returns(state: &State, now: TimestampMs) -> Vec<Change> {
    let can_begin = |service: &&Arc<Service>| {
        !service.removing
            && !service.spec.endpoint.access.sites.is_empty()
            && service.spec.written_folders().next().is_none()
            && service.rebalance.as_ref().is_none_or(|last| last.is_over)
    };
    let services: Vec<&Arc<Service>> = state.services().filter(can_begin).collect();
    let begin = |back: &Move| -> Option<Change> {
        let (service, from, to) = (state.service(back.task.service)?, state.node(back.from)?, state.node(back.to)?);
        let (access, since) = (&service.spec.endpoint.access, to.status.since);
        let is_due = access.opens_at(&to.site)
            && !access.opens_at(&from.site)
            && since.after(SETTLED_AFTER) <= now
            && service.rebalance.as_ref().is_none_or(|last| last.started < since);
        let rebalance = Rebalance { started: now, ..Rebalance::default() };
        is_due.then_some(Change::SetRebalance { service: service.id, version: service.meta.version, rebalance })
    };
    returns(state, &services, now).iter().filter_map(begin).collect()
}

/// Returns the services whose tasks should now be moved automatically. This happens after a node has arrived, up to the
/// hourly limit. That limit does not apply to [`due_returns`].
pub fn due(state: &State, now: TimestampMs) -> Vec<Change> {
    let returning = due_returns(state, now);
    if !returning.is_empty() {
        return returning;
    }
    let limit = state.cluster().map_or(0, |cluster| cluster.spec.moves_per_hour);
    let is_new = |node: &&Arc<Node>| {
        let since = node.status.since;
        node.is_schedulable() && since.after(SETTLED_AFTER) <= now && since.after(WINDOW) > now
    };
    if limit == 0 || !state.nodes().any(|node| is_new(&node)) {
        return Vec::new();
    }
    let is_quiet =
        |node: &&Arc<Node>| node.status.state != NodeState::Ready || node.status.since.after(SETTLED_AFTER) <= now;
    if !state.nodes().all(|node| is_quiet(&node)) {
        // Another node has just arrived, which changes the best distribution. Wait until it is stable.
        return Vec::new();
    }
    let recent = |service: &Arc<Service>| {
        let own = service.rebalance.as_ref().filter(|r| r.limit > 0 && r.started.after(HOUR) > now)?;
        Some(if own.is_over { own.moved } else { own.limit })
    };
    let mut left = limit.saturating_sub(state.services().filter_map(recent).sum());
    let can_begin = |service: &&Arc<Service>| {
        !service.removing && service.rebalance.as_ref().is_none_or(|r| r.is_over) && recent(service).is_none()
    };
    let services: Vec<ServiceId> = state.services().filter(can_begin).map(|service| service.id).collect();
    let mut changes = Vec::new();
    if left == 0 {
        return changes;
    }
    let moves = plan_up_to(state, &services, now, usize::try_from(left).unwrap_or(usize::MAX));
    for service in services.iter().filter_map(|id| state.service(*id)) {
        let wanted = moves.iter().filter(|one| one.task.service == service.id).count() as u64;
        let own = wanted.min(left);
        if own > 0 {
            left -= own;
            let rebalance = Rebalance { started: now, limit: own, ..Rebalance::default() };
            changes.push(Change::SetRebalance { service: service.id, version: service.meta.version, rebalance });
        }
    }
    changes
}
