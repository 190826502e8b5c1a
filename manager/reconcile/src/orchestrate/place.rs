//! Assigns nodes to waiting tasks, with the scheduler.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use rswarm_scheduler::{Cluster, Decision, Group, Outcome};
use rswarm_store::State;
use rswarm_types::command::RestartHistory;
use rswarm_types::image_fetch::FetchState;
use rswarm_types::limits::{FAULT_THRESHOLD, OLD_TASK_WAIT_MS};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::FOREVER;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

use super::budget::{self, CHEAP_WORK};
use super::home::{self, Bond};
use super::memory::Memory;
use super::proposal::{Born, Proposal};
use super::scarce::{self, Turn};
use super::sharing;
use super::volumes::Tie;
use super::waitlist::Batch;

/// A task that needs a node. It is in the state, or this pass creates it.
struct Candidate<'a> {
    id: TaskId,
    batch: Batch,
    slot: Slot,
    node: Option<NodeId>,
    spec: &'a Arc<ServiceSpec>,
    created: TimestampMs,
}

impl<'a> Candidate<'a> {
    fn of(task: &'a Task) -> Self {
        let Task { id, service, spec_version, slot, node, ref spec, created, .. } = *task;
        Self { id, batch: (service, spec_version), slot, node, spec, created }
    }
}

/// The placements of one pass.
#[derive(Default)]
struct Round {
    /// The node that this pass has chosen for each service that shares new volumes; `None` = no node suits them all.
    together: BTreeMap<ServiceId, Option<NodeId>>,
    groups: BTreeMap<Batch, Group>,
    /// Tasks that wait for the node with their data: the slot, the end of the wait, and the text for users.
    bound: BTreeMap<TaskId, (ServiceId, Slot, TimestampMs, String)>,
    decisions: Vec<Decision>,
}

/// Decides on a node for the tasks that this pass creates, and for the waiting tasks that may have a new chance.
pub(super) fn place(p: &mut Proposal<'_>, memory: &mut Memory) -> Vec<Decision> {
    presume_stopped(p, memory);
    wake(p.state, memory);
    let (state, budget, search) = (p.state, memory.budget, memory.search_work());
    // A service's own check comes first, because it may remove waiting tasks.
    let list = &memory.unplaced;
    let mut order = list.by_age(&mut list.awake().filter(|batch| memory.agenda.get(batch.0).is_none()));
    let (mut round, mut tried, mut work) = (Round::default(), BTreeSet::new(), 0);
    for batch in memory.unplaced.in_turn(&order) {
        let count = if work < budget.work { budget.changes - tried.len() } else { 0 };
        let due = memory.unplaced.take_due(batch, count);
        work += if due.is_empty() { 0 } else { due.len() + search };
        for task in due.iter().filter_map(|id| state.task(*id)) {
            if is_needed(p, memory, task) {
                round.add(p, &mut memory.cluster, Candidate::of(task));
            }
        }
        tried.extend(due);
    }
    let mut listed: BTreeSet<Batch> = order.iter().map(|(_, batch)| *batch).collect_tree();
    for Born { task, spec, spec_version } in &p.born {
        let batch = (task.service, *spec_version);
        if listed.insert(batch) {
            order.push((p.now, batch));
        }
        let candidate = Candidate { id: task.id, batch, slot: task.slot, node: task.node, spec, created: p.now };
        round.add(p, &mut memory.cluster, candidate);
    }
    let (mut unparked, mut extra, mut begun) = (BTreeSet::<TaskId>::new(), 0, BTreeSet::new());
    for Turn { batch, is_for_one, .. } in scarce::turns(state, &memory.cluster, order) {
        let has_budget = unparked.len() < budget.changes && extra < budget.work;
        let may_unpark = begun.insert(batch) && has_budget && memory.agenda.get(batch.0).is_none();
        if may_unpark && memory.unplaced.has_room(batch, &memory.cluster) {
            let parked = memory.unplaced.parked(batch).filter(|id| !tried.contains(id)).filter_map(|id| state.task(id));
            let tasks: Vec<&Arc<Task>> =
                parked.filter(|task| is_needed(p, memory, task)).take(budget.changes - unparked.len()).collect();
            if tasks.is_empty() {
                memory.unplaced.close(batch);
            }
            unparked.extend(tasks.iter().map(|task| task.id));
            extra += tasks.len() + search;
            tasks.into_iter().for_each(|task| round.add(p, &mut memory.cluster, Candidate::of(task)));
        }
        let Some(mut group) = round.groups.remove(&batch) else { continue };
        if is_for_one && group.tasks.len() > 1 {
            let tasks = group.tasks.split_off(1);
            round.groups.insert(batch, Group { tasks, preassigned: Vec::new(), ..group.clone() });
        }
        if !group.tasks.is_empty() {
            (group.replaced, group.failures) = (replaced(p, memory, batch.0), failures(state, batch.0));
        }
        let decisions = memory.cluster.schedule(&[group], p.now);
        if decisions.iter().any(|decision| matches!(decision.outcome, Outcome::Unplaced { .. })) {
            memory.unplaced.close(batch);
        }
        round.decisions.extend(decisions);
    }
    p.work += work + extra;
    p.held = super::gate::check_placements(p, &mut memory.cluster, &mut round.decisions);
    // A task that was only offered the room keeps its explanation, or each offer would write hundreds to the log.
    round
        .decisions
        .retain(|decision| matches!(decision.outcome, Outcome::Node(_)) || !unparked.contains(&decision.task));
    for Decision { task, outcome } in &mut round.decisions {
        match (outcome, round.bound.get(task)) {
            (Outcome::Node(_), _) => {
                memory.presumed.push(*task);
                memory.is_view_changed = true;
            }
            (Outcome::Unplaced { explanation }, Some((service, slot, until, why))) => {
                if !p.held.contains(task) {
                    *explanation = format!("{why}: {explanation}").into();
                }
                memory.timers.set((*service, Some(*slot)), *until);
            }
            (Outcome::Unplaced { .. }, None) => {}
        }
    }
    round.decisions
}

/// Returns the work of trying all waiting tasks, unless it is small.
fn high_cost(memory: &Memory) -> Option<usize> {
    let (tasks, batches) = memory.unplaced.counts();
    Some(tasks + batches * memory.search_work()).filter(|work| *work > CHEAP_WORK)
}

/// Returns how long a waiting task keeps its explanation. The text counts the nodes, so each new node would otherwise
/// write all waiting tasks to the log again.
pub(super) fn explanations_last(memory: &Memory) -> Duration {
    high_cost(memory).map_or(Duration::ZERO, budget::sweep_pause)
}

/// Wakes the parked tasks that the changes since the last placement concern. A few tasks are all tried again, which
/// keeps their explanations current. For many, the sweep does that.
fn wake(state: &State, memory: &mut Memory) {
    let freed: Vec<NodeId> = std::mem::take(&mut memory.freed).into_iter().collect();
    if std::mem::take(&mut memory.is_view_changed) && high_cost(memory).is_none() {
        memory.unplaced.retry_all();
    } else if !freed.is_empty() {
        memory.unplaced.offer(state, &memory.cluster, &freed);
    }
}

fn is_needed(p: &Proposal<'_>, memory: &Memory, task: &Task) -> bool {
    !p.stopped.contains(&task.id) && memory.undecided.get(&task.service).is_none_or(|tasks| !tasks.contains(&task.id))
}

impl Round {
    fn add(&mut self, p: &Proposal<'_>, cluster: &mut Cluster, candidate: Candidate<'_>) {
        let Candidate { id, batch, slot, node, spec, created } = candidate;
        let service = batch.0;
        if let Some(why) = awaited_removal(p, service, slot, spec) {
            self.decisions.push(Decision { task: id, outcome: Outcome::Unplaced { explanation: why.into() } });
            return;
        }
        let mut bond = home::bond(p.state, p.now, service, slot, created);
        let node = match super::sidecars::node(p.state, service, slot, spec, &bond).transpose() {
            Ok(beside) => beside.or(node),
            Err(why) => {
                return self
                    .decisions
                    .push(Decision { task: id, outcome: Outcome::Unplaced { explanation: why.into() } });
            }
        };
        // Tasks with managed volumes are placed first, because only one node can take them.
        if let Some(tie) = Tie::new(p.state, service, slot, spec) {
            self.decisions.push(tie.place(cluster, (id, service), spec, node));
            return;
        }
        if !matches!(bond, Bond::Waits { .. }) {
            bond = super::sidecars::bond(p.state, p.now, slot, spec).unwrap_or(bond);
        }
        let has_volumes = |spec: &ServiceSpec| !spec.located_volumes(service, slot).is_empty();
        if matches!(bond, Bond::Free)
            && (has_volumes(spec) || p.state.sidecars_of(spec).iter().any(|sidecar| has_volumes(&sidecar.spec)))
        {
            bond = self.bond_of_sharers(p, cluster, (id, service), slot).unwrap_or(bond);
        }
        if !matches!(bond, Bond::Waits { .. }) && spec.task.placement.volume_wait.is_none_or(|wait| wait == FOREVER) {
            bond = home::bond_of_single(p.state, service, slot).unwrap_or(bond);
        }
        if matches!(bond, Bond::Free) {
            bond = bond_of_image(p, cluster, &candidate);
        }
        if let (Bond::Free, Some(home)) = (&bond, p.state.preferred_home(spec)) {
            bond = Bond::Prefers(super::stand_in::node_after_failure(p.state, service, slot).unwrap_or(home));
        }
        let group = self.groups.entry(batch).or_insert_with(|| empty_group(p.state, service, Arc::clone(spec)));
        match (node, &bond) {
            (Some(node), _) => group.preassigned.push((id, node)),
            (None, Bond::Waits { home, .. }) => group.preassigned.push((id, *home)),
            (None, Bond::Prefers(home)) => {
                group.tasks.push(id);
                group.homes.insert(id, *home);
            }
            (None, Bond::Free) => group.tasks.push(id),
        }
        if let Bond::Waits { until, why, .. } = bond {
            self.bound.insert(id, (service, slot, until, why));
        }
    }

    /// Ties the first task of a new volume to the node of the services that share it.
    fn bond_of_sharers(
        &mut self,
        p: &Proposal<'_>,
        cluster: &mut Cluster,
        (task, id): (TaskId, ServiceId),
        slot: Slot,
    ) -> Option<Bond> {
        let (state, first) = (p.state, Slot::Number(1));
        let service = state.service(id)?;
        let spec = &service.spec;
        if spec.volume_names(id, slot) != spec.volume_names(id, first) {
            return None;
        }
        if !self.together.contains_key(&id) {
            let circle = sharing::circle(state, service);
            let others = || circle.values().filter(|other| other.id != id);
            let known = others().find_map(|other| match home::bond(state, p.now, other.id, first, p.now) {
                Bond::Prefers(home) | Bond::Waits { home, .. } => Some(home),
                Bond::Free => None,
            });
            let chosen = known.or_else(|| {
                // The replicas of a compose project's service share their volumes too.
                if !spec.is_compose() || spec.tasks_at_most() <= 1 {
                    others().next()?;
                }
                let all = Arc::new(sharing::together(spec, others().map(|other| &*other.spec)));
                let mut trial =
                    Group { tasks: vec![task], failures: failures(state, id), ..empty_group(state, id, all) };
                trial
                    .homes
                    .extend(circle.values().find_map(|own| state.preferred_home(&own.spec)).map(|home| (task, home)));
                let outcome = cluster.schedule(&[trial], p.now).pop()?.outcome;
                cluster.remove_task(task);
                if let Outcome::Node(node) = outcome { Some(node) } else { None }
            });
            self.together.extend(circle.keys().map(|member| (*member, chosen)));
        }
        let node = state.node(self.together[&id]?)?;
        if !spec.is_compose() && (spec.tasks_at_most() > 1 || node.is_lost())
            || home::is_sent_away(p.state, service, node)
        {
            return Some(Bond::Prefers(node.id));
        }
        let why = format!("waits for node {}, where the services with its volume are", node.display_name());
        Some(Bond::Waits { home: node.id, until: TimestampMs(u64::MAX), why })
    }
}

/// Sends the first task with a new image to the node that has got this image while the update waited.
fn bond_of_image(p: &Proposal<'_>, cluster: &mut Cluster, new: &Candidate<'_>) -> Bond {
    let (service, image) = (new.batch.0, &new.spec.task.container.image);
    let others = || p.state.tasks_of_slot(service, new.slot).filter(|task| task.id != new.id);
    let has_it = |task: &&Arc<Task>| {
        let is_present =
            task.status.fetch.as_ref().is_some_and(|it| it.state == FetchState::Present && it.image == *image);
        is_present && others().all(|other| other.spec_version <= task.spec_version)
    };
    let Some((old, home)) = others().find(has_it).and_then(|old| Some((old, old.node?))) else { return Bond::Free };
    let until = new.created.after(Duration::from_millis(OLD_TASK_WAIT_MS));
    // The old task may hold a host port or a reservation until it has stopped.
    let is_in_the_way = (p.stopped.contains(&old.id) || !old.is_live())
        && p.now < until
        && cluster.with_room(service, new.spec, &[home]).next().is_none()
        && cluster.takes_instead(old.id, new.spec);
    if is_in_the_way {
        return Bond::Waits { home, until, why: format!("waits until {} has stopped", old.short_name()) };
    }
    Bond::Prefers(home)
}

fn empty_group(state: &State, service: ServiceId, spec: Arc<ServiceSpec>) -> Group {
    Group {
        service,
        site: state.preferred_site(&spec),
        spec,
        tasks: Vec::new(),
        preassigned: Vec::new(),
        homes: BTreeMap::new(),
        replaced: Vec::new(),
        failures: Vec::new(),
    }
}

/// Returns what a task waits for, if a removed service has a task on its data that was not told to stop yet. From then
/// on, the node itself delays the start.
fn awaited_removal(p: &Proposal<'_>, service: ServiceId, slot: Slot, spec: &ServiceSpec) -> Option<String> {
    let (home, _) = p.state.data_home(service, slot, spec)?;
    let is_removed = |task: &&Arc<Task>| p.state.service(task.service).is_some_and(|service| service.removing);
    let mut old =
        p.state.tasks_on_node(home).filter(|task| task.is_live() && !p.stopped.contains(&task.id)).filter(is_removed);
    let old = old.find(|task| spec.writes_with((service, slot), &task.spec, (task.service, task.slot)))?;
    Some(format!("waits until {} has stopped", old.short_name()))
}

/// Updates the scheduler's view for the tasks that this pass stops, so that they no longer influence the placement of
/// others.
fn presume_stopped(p: &Proposal<'_>, memory: &mut Memory) {
    for id in &p.stopped {
        let Some(task) = p.state.task(*id) else { continue };
        let mut task = task.as_ref().clone();
        task.desired = task.desired.max(DesiredState::Shutdown);
        memory.cluster.upsert_task(&task);
        memory.presumed.push(*id);
        task.node.into_iter().for_each(|node| memory.note_room(node));
    }
}

/// Returns the tasks of a service that have a replacement, including the replacements that this pass creates.
fn replaced(p: &Proposal<'_>, memory: &Memory, service: ServiceId) -> Vec<TaskId> {
    let stored = memory.replacements_of(service).filter(|(new, _)| !p.stopped.contains(new)).map(|(_, old)| old);
    let born = p.born.iter().filter(|born| born.task.service == service).filter_map(|born| born.task.replaces);
    let mut all: Vec<TaskId> = stored.chain(born).collect();
    all.order();
    all.dedup();
    all
}

/// Returns the failures of a service's tasks, with their nodes and cluster times.
pub(super) fn failures(state: &State, service: ServiceId) -> Vec<(NodeId, TimestampMs)> {
    let of_slot = |history: &Arc<RestartHistory>| {
        // A node without space for the image must be avoided after one failure, so count this failure several times.
        let full = history.full_nodes.iter().flat_map(|full| repeat_n(*full, FAULT_THRESHOLD));
        history.failures.iter().copied().chain(full).collect::<Vec<_>>()
    };
    state.restarts_of_service(service).flat_map(of_slot).collect()
}
