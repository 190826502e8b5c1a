//! Data that a leader keeps between passes. It contains nothing that could not be computed from the state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rswarm_scheduler::Cluster;
use rswarm_store::{Changed, State};
use rswarm_types::node::Node;
use rswarm_types::spec::Availability;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{EntryId, VolumeGroup};
use rswarm_types::{GroupId, NetworkId, NodeId, ServiceId, TaskId, TimestampMs};

use super::agenda::Agenda;
use super::budget::{self, Budget};
use super::timers::Timers;
use super::waitlist::{Waitlist, has_data};
use crate::volumes::usage;

/// Indexes, the scheduler's view of the cluster, and timers. They can be dropped at any time, and are then rebuilt.
///
/// With the default value, each pass does all the work that there is.
#[derive(Debug, Default)]
pub struct Memory {
    pub(super) budget: Budget,
    /// Tasks that are not in the indexes yet. Nothing is decided until all are. `None` before the first pass.
    unread: Option<Vec<TaskId>>,
    pub(super) agenda: Agenda,
    /// What the last check of each whole service has found.
    pub(super) known: BTreeMap<ServiceId, Known>,
    /// Number of slots of the largest service so far.
    pub(super) largest: usize,
    /// The timers of slots, and those of whole services.
    pub(super) timers: Timers<(ServiceId, Option<Slot>)>,
    pub(super) node_timers: Timers<NodeId>,

    pub(super) cluster: Cluster,
    /// Tasks that the scheduler's view shows as if the last plan had been applied. The next pass updates them from the
    /// state.
    pub(super) presumed: Vec<TaskId>,
    /// Placeholders in the scheduler's view, which keep room for moving volumes. Each pass adds them again.
    pub(super) reserved: Vec<TaskId>,
    /// Nodes that have changed or got room since the last placement.
    pub(super) freed: BTreeSet<NodeId>,
    /// Whether the scheduler's view has changed in any way since the last placement.
    pub(super) is_view_changed: bool,
    /// Tasks that need a node.
    pub(super) unplaced: Waitlist,
    /// Unplaced tasks whose old task keeps its room, because it is the last one of its service that runs.
    pub(super) behind_last: BTreeSet<TaskId>,
    /// Tasks that need addresses.
    pub(super) unallocated: Waitlist,
    /// Whether an address may have become free since the last allocation.
    pub(super) has_free_addresses: bool,
    /// New tasks that may not be needed, by service: the node of the task that they replace has just come back. Also
    /// tasks that wait for that task's addresses. They get no node until the next pass over their service.
    pub(super) undecided: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    /// Live tasks that replace another live task, with that task.
    replacing: BTreeMap<(ServiceId, TaskId), TaskId>,
    /// The keys of `replacing` by either task.
    replacements: BTreeSet<(TaskId, ServiceId, TaskId)>,
    /// The slots of the tasks that the last plan removes. The state no longer tells them afterwards.
    pub(super) removed: Vec<(ServiceId, Slot)>,

    /// Services, each with a service that waits for it. `ServiceId::NONE` stands for one that does not exist.
    pub(super) awaited: BTreeSet<(ServiceId, ServiceId)>,
    globals: BTreeSet<ServiceId>,
    /// The tasks that may return to their home when a node changes.
    stand_ins: BTreeSet<TaskId>,
    /// Services that mount volumes or folders with data.
    pub(super) with_data: BTreeSet<ServiceId>,
    pub(super) drained: BTreeSet<NodeId>,
    /// Services whose constraints exclude a node with their volumes.
    pub(super) constrained: BTreeSet<ServiceId>,
    /// Cluster time before which no volume begins to leave a drained node.
    pub(super) drains_rest_until: TimestampMs,
    pub(super) removing_networks: BTreeSet<NetworkId>,
    groups: BTreeMap<GroupId, Gist>,
    /// The cluster's settings that matter to tasks: the feature level and the limit of the history.
    settings: (u32, Option<i64>),
    /// Services that the current sweep has not reached yet.
    unswept: Vec<ServiceId>,
    /// The nodes for whose signs of life an update waits. Before each pass, the caller says whether it hears them.
    pub heard: BTreeMap<NodeId, bool>,
}

/// The result of checking a whole service.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Known {
    pub slots: usize,
    /// No slot waits for another one, so each can be checked alone.
    pub is_calm: bool,
    /// Cluster time before which changes of tasks and nodes cause no further check of the whole service.
    pub rests_until: TimestampMs,
}

/// The parts of a group's record that matter to tasks. Most changes of a record are only reports about copies.
type Gist = (Vec<String>, EntryId, Option<NodeId>, bool, bool, bool);

fn gist(group: &VolumeGroup) -> Gist {
    let delays_split = group.volumes.len() > 1 && group.backup.running.is_some();
    (group.volumes.clone(), group.entry, group.owner, group.may_start(), group.is_marked, delays_split)
}

/// Returns whether two records of a node lead to the same decisions. Most changes of a node, such as a new session or
/// another list of images, concern no task.
fn is_alike(old: &Node, new: &Node) -> bool {
    let (was, is) = (&old.description, &new.description);
    (&old.spec, old.membership.role, old.status.state, old.status.since, old.status.address)
        == (&new.spec, new.membership.role, new.status.state, new.status.since, new.status.address)
        && (&was.hostname, &was.platform, was.cpus, was.memory, &was.engine_labels, was.is_leaving)
            == (&is.hostname, &is.platform, is.cpus, is.memory, &is.engine_labels, is.is_leaving)
        && (&was.volume_plugins, &was.generic_resources, &was.devices, &was.former)
            == (&is.volume_plugins, &is.generic_resources, &is.devices, &is.former)
}

impl Memory {
    /// Returns a memory with which each pass does a limited amount of work, and leaves the rest to the following ones.
    pub fn paced() -> Self {
        Self::with_budget(Budget::LEADER)
    }

    /// Returns the memory with which a new leader would start, if it had the same budget.
    #[must_use]
    pub fn emptied(&self) -> Self {
        Self::with_budget(self.budget)
    }

    pub(super) fn with_budget(budget: Budget) -> Self {
        Self { budget, ..Self::default() }
    }

    /// Returns whether a pass may take long, because it cannot divide the check of a service.
    pub fn has_huge_service(&self) -> bool {
        self.largest > budget::HUGE_SLOTS
    }

    /// Reads the next few services again, and lets the next pass check them. This finds nothing to do, unless a change
    /// was missed or the explanation of a waiting task is outdated. Returns the time until the next call.
    pub fn sweep(&mut self, state: &State) -> Duration {
        if self.unswept.is_empty() {
            self.unswept.extend(state.services().map(|service| service.id));
            for node in state.nodes().filter(|node| node.is_lost()) {
                self.node_timers.set(node.id, TimestampMs(0));
            }
        }
        let mut work = 0;
        while work < budget::SWEEP_WORK
            && let Some(service) = self.unswept.pop()
        {
            let mut is_waiting = false;
            for task in state.tasks_of_service(service) {
                self.note_task(state, task.id);
                is_waiting |= task.is_unplaced();
                // This function and the pass both look at the task.
                work += 2;
            }
            work += 1 + if is_waiting { self.search_work() } else { 0 };
            self.agenda.add_to_backlog(service, None);
        }
        budget::sweep_pause(work) + if self.unswept.is_empty() { budget::SWEEP_PAUSE } else { Duration::ZERO }
    }

    /// Returns the work of searching all nodes for one batch.
    pub(super) fn search_work(&self) -> usize {
        self.cluster.node_count() / budget::NODES_PER_WORK
    }

    /// Updates the indexes for the changed objects, and adds those that need a check to the agenda. Returns whether the
    /// indexes are complete.
    pub(super) fn follow(&mut self, state: &State, changed: &Changed, now: TimestampMs) -> bool {
        if self.unread.is_none() {
            self.begin(state);
        } else {
            self.follow_tasks(state, changed);
            self.follow_services(state, changed);
            changed.nodes.iter().for_each(|id| self.follow_node(state, *id));
            self.follow_volumes(state, changed);
            changed.networks.iter().for_each(|id| self.note_network(state, *id));
            self.has_free_addresses |= changed.cluster || !changed.networks.is_empty() || !changed.services.is_empty();
        }
        let settings = (state.level(), state.cluster().map(|cluster| cluster.spec.task_history_limit));
        if std::mem::replace(&mut self.settings, settings) != settings {
            state.services().for_each(|service| self.agenda.add_to_backlog(service.id, None));
            self.drained.iter().for_each(|node| self.node_timers.set(*node, now));
        }
        while let Some((service, slot)) = self.timers.take_due(now) {
            self.agenda.add(service, slot);
        }
        let mut unread = self.unread.take().unwrap_or_default();
        for id in unread.split_off(unread.len().saturating_sub(self.budget.work)) {
            self.note_task(state, id);
        }
        let is_complete = unread.is_empty();
        self.unread = Some(if is_complete { Vec::new() } else { unread });
        is_complete
    }

    /// Builds the indexes, except those of tasks.
    fn begin(&mut self, state: &State) {
        self.unread = Some(state.tasks().map(|task| task.id).collect());
        self.cluster = Cluster::from_scratch(state.nodes(), []);
        for node in state.nodes() {
            self.note_node(node.id, Some(node));
        }
        for service in state.services() {
            self.note_service(state, service.id);
            self.agenda.add_to_backlog(service.id, None);
        }
        state.networks().for_each(|network| self.note_network(state, network.id));
        self.groups.extend(state.volume_groups().map(|group| (group.id, gist(group))));
    }

    fn follow_tasks(&mut self, state: &State, changed: &Changed) {
        for id in std::mem::take(&mut self.reserved) {
            self.cluster.remove_task(id);
        }
        for id in std::mem::take(&mut self.presumed) {
            self.note_task(state, id);
        }
        let mut slots = std::mem::take(&mut self.removed);
        for id in &changed.tasks {
            self.note_task(state, *id);
            let task = state.task(*id);
            slots.extend(task.map(|task| (task.service, task.slot)));
            self.has_free_addresses |= task.is_none_or(|task| task.status.sandbox_gone || task.is_attachment());
        }
        let mut unlocated = changed.task_services.clone();
        for (service, slot) in slots {
            self.agenda.add(service, Some(slot));
            unlocated.remove(&service);
        }
        unlocated.into_iter().for_each(|service| self.agenda.add(service, None));
        // Global tasks wait for the other tasks of a drained node.
        for node in changed.task_nodes.iter().filter(|node| self.drained.contains(node)) {
            self.globals.iter().for_each(|service| self.agenda.add(*service, Some(Slot::Node(*node))));
        }
    }

    fn follow_services(&mut self, state: &State, changed: &Changed) {
        for id in &changed.services {
            self.note_service(state, *id);
            // Users wait for the effects of their changes, so these end a rest.
            self.known.entry(*id).and_modify(|known| known.rests_until = TimestampMs(0));
            self.agenda.add(*id, None);
        }
        let missing = (!changed.services.is_empty()).then_some(ServiceId::NONE);
        for id in changed.services.union(&changed.task_services).chain(&missing) {
            while let Some(pair) = self.awaited.range((*id, ServiceId(0))..=(*id, ServiceId(u128::MAX))).next().copied()
            {
                self.awaited.remove(&pair);
                self.agenda.add(pair.1, None);
            }
        }
    }

    fn follow_node(&mut self, state: &State, id: NodeId) {
        let (old, new) = (self.cluster.node(id).cloned(), state.node(id));
        match new {
            Some(node) => self.cluster.upsert_node(node),
            None => self.cluster.remove_node(id),
        }
        if old.as_ref().zip(new).is_some_and(|(old, new)| is_alike(old, new)) {
            return;
        }
        self.note_node(id, new.map(AsRef::as_ref));
        self.note_room(id);
        self.has_free_addresses |= new.is_none();
        // If a host has joined again as another node, tasks no longer wait for the old node.
        let former = old.iter().chain(new).flat_map(|node| &node.description.former);
        for task in former.chain([&id]).flat_map(|node| state.tasks_on_node(*node)) {
            // A replacement may wait for the addresses of a stateful task that has ended.
            if !task.status.state.is_terminal() || task.spec.is_stateful && !task.status.sandbox_gone {
                self.agenda.add(task.service, Some(task.slot));
            }
        }
        for service in &self.globals {
            self.agenda.add(*service, Some(Slot::Node(id)));
        }
        for task in self.stand_ins.iter().filter_map(|id| state.task(*id)) {
            self.agenda.add(task.service, None);
        }
    }

    fn follow_volumes(&mut self, state: &State, changed: &Changed) {
        let mut volumes: Vec<String> = Vec::new();
        for id in &changed.groups {
            let new = state.volume_group(*id).map(|group| gist(group));
            let old = match &new {
                Some(new) => self.groups.insert(*id, new.clone()),
                None => self.groups.remove(id),
            };
            if old != new {
                volumes.extend(old.into_iter().chain(new).flat_map(|gist| gist.0));
            }
        }
        if !changed.groups.is_empty() {
            self.unplaced.retry_those_with_data();
        }
        if volumes.is_empty() && !changed.concerns_volume_settings() {
            return;
        }
        // A move that has ended keeps no more room on its target.
        self.unplaced.retry_all();
        // The search for volumes to manage runs whenever a service with data is due, and also finds those of no service.
        let due = self.with_data.iter().take(if changed.policies { usize::MAX } else { 1 });
        due.for_each(|service| self.agenda.add(*service, None));
        let of_stacks = changed.stacks.iter().flat_map(|stack| state.groups_of_stack(stack));
        volumes.extend(of_stacks.flat_map(|group| group.volumes.iter().cloned()));
        let members = changed.stacks.iter().flat_map(|stack| state.users_of_data(stack));
        members.chain(state.services_near(&volumes)).for_each(|service| self.agenda.add(service.id, None));
        // An old task may mount a volume that the service's current spec no longer has.
        let groups = changed.groups.iter().filter_map(|id| state.volume_group(*id));
        let nodes: BTreeSet<NodeId> = groups.flat_map(|group| group.nodes()).collect();
        let tasks = nodes.into_iter().flat_map(|node| state.tasks_on_node(node));
        // The same holds for the writers of a host path, in any stack.
        let is_concerned =
            |task: &Task| usage::has_other_mounts(state, task) || super::volumes::stops_for_path(state, task).is_some();
        for task in tasks.filter(|task| task.is_live() && is_concerned(task)) {
            self.agenda.add(task.service, None);
        }
    }

    fn note_node(&mut self, id: NodeId, node: Option<&Node>) {
        include(&mut self.drained, id, node.is_some_and(|node| node.spec.availability == Availability::Drain));
        self.node_timers.set(id, TimestampMs(0));
    }

    fn note_service(&mut self, state: &State, id: ServiceId) {
        let spec = state.service(id).map(|service| &service.spec);
        include(&mut self.globals, id, spec.is_some_and(|spec| spec.mode.is_global()));
        // The volumes that the service has tied together may be free to part.
        if !spec.is_some_and(|spec| has_data(spec)) && self.with_data.remove(&id) && !self.groups.is_empty() {
            self.with_data.first().into_iter().for_each(|other| self.agenda.add(*other, None));
        }
        include(&mut self.with_data, id, spec.is_some_and(|spec| has_data(spec)));
    }

    fn note_network(&mut self, state: &State, id: NetworkId) {
        include(&mut self.removing_networks, id, state.network(id).is_some_and(|network| network.removing));
    }

    /// Notes that a node may take tasks that it has refused so far.
    pub(super) fn note_room(&mut self, node: NodeId) {
        self.freed.insert(node);
        self.is_view_changed = true;
    }

    fn note_task(&mut self, state: &State, id: TaskId) {
        include(&mut self.stand_ins, id, state.task(id).is_some_and(|task| task.is_stand_in() && task.is_live()));
        let (task, before) = (state.task(id), self.cluster.node_of(id));
        match task {
            Some(task) => self.cluster.upsert_task(task),
            None => self.cluster.remove_task(id),
        }
        if self.cluster.node_of(id) != before {
            self.freed.extend(before.map(|(node, _)| node));
            self.is_view_changed = true;
        }
        self.unallocated.remove(id);
        self.unplaced.remove(id);
        let Some(task) = task.filter(|task| task.is_live()) else { return self.end_replacements(id) };
        if let Some(old) = task.replaces.filter(|old| state.task(*old).is_some_and(|old| old.is_live())) {
            self.replacing.insert((task.service, id), old);
            self.replacements.extend([(id, task.service, id), (old, task.service, id)]);
        }
        match task.status.state {
            TaskState::New => self.unallocated.insert(task),
            TaskState::Pending => self.unplaced.insert(task),
            _ => {}
        }
    }

    /// Forgets the replacements that a task takes part in.
    fn end_replacements(&mut self, task: TaskId) {
        let all = (task, ServiceId(0), TaskId(0))..=(task, ServiceId(u128::MAX), TaskId(u128::MAX));
        while let Some((_, service, new)) = self.replacements.range(all.clone()).next().copied() {
            let old = self.replacing.remove(&(service, new));
            for either in old.into_iter().chain([new, task]) {
                self.replacements.remove(&(either, service, new));
            }
        }
    }

    /// Returns the live tasks of a service that replace another live task, each with that task.
    pub(super) fn replacements_of(&self, service: ServiceId) -> impl Iterator<Item = (TaskId, TaskId)> {
        let all = (service, TaskId(0))..=(service, TaskId(u128::MAX));
        self.replacing.range(all).map(|((_, new), old)| (*new, *old))
    }

    /// Returns the time of the next pass, if nothing changes before.
    pub(super) fn next_wake(&self, now: TimestampMs) -> Option<TimestampMs> {
        let mut awake = self.unplaced.awake().chain(self.unallocated.awake());
        let waiting = awake.any(|(service, _)| self.agenda.get(service).is_none()).then_some(now);
        let times = [waiting, self.agenda.wake_at(now), self.timers.earliest(), self.node_timers.earliest()];
        times.into_iter().flatten().min()
    }
}

fn include<K: Ord>(set: &mut BTreeSet<K>, key: K, is_included: bool) {
    if is_included {
        set.insert(key);
    } else {
        set.remove(&key);
    }
}
