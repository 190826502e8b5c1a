//! Data that a leader keeps between passes. It contains nothing that could not be computed from the state.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_scheduler::Cluster;
use rswarm_store::{Changed, State};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{EntryId, VolumeGroup};
use rswarm_types::{GroupId, NodeId, ServiceId, TaskId, TimestampMs};

/// A service and a version of its spec. Tasks with the same key are placed together.
pub(super) type Batch = (ServiceId, u64);

/// Indexes, the scheduler's view of the cluster, and timers. They can be dropped at any time, and are then rebuilt.
#[derive(Debug, Default)]
pub struct Memory {
    is_built: bool,
    pub(super) cluster: Cluster,
    /// Tasks that need a node.
    pub(super) pending: BTreeMap<Batch, BTreeSet<TaskId>>,
    batches: BTreeMap<TaskId, Batch>,
    /// Tasks that need addresses.
    unallocated: BTreeSet<TaskId>,
    /// Tasks that the scheduler's view shows as if the last plan had been applied. The next pass updates them from the
    /// state.
    pub(super) presumed: Vec<TaskId>,
    /// New tasks that may not be needed, by service: the node of the task that they replace has just come back. They
    /// get no node until the next pass over their service.
    pub(super) undecided: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    service_wakes: BTreeMap<ServiceId, TimestampMs>,
    /// Services that wait for other services. Every pass checks them.
    dependent: BTreeSet<ServiceId>,
    node_wakes: BTreeMap<NodeId, TimestampMs>,
    groups: BTreeMap<GroupId, Gist>,
}

/// The parts of a group's record that matter to tasks. Most changes of a record are only reports about copies.
type Gist = (EntryId, Option<NodeId>, bool, bool, usize);

fn gist(group: &VolumeGroup) -> Gist {
    (group.entry, group.owner, group.may_start(), group.is_marked, group.volumes.len())
}

/// The objects that a pass checks.
#[derive(Debug, Default)]
pub(super) struct Look {
    pub nodes: BTreeSet<NodeId>,
    pub services: BTreeSet<ServiceId>,
}

impl Memory {
    /// Updates the indexes for the changed objects, and returns the objects to check.
    pub(super) fn follow(&mut self, state: &State, changed: &Changed, now: TimestampMs) -> Look {
        if !self.is_built || changed.cluster {
            *self = Self::of(state);
            return Look {
                nodes: state.nodes().map(|node| node.id).collect(),
                services: state.services().map(|service| service.id).collect(),
            };
        }
        for id in std::mem::take(&mut self.presumed) {
            self.note_task(state, id);
        }
        for id in &changed.nodes {
            match state.node(*id) {
                Some(node) => self.cluster.upsert_node(node),
                None => self.cluster.remove_node(*id),
            }
        }
        for id in &changed.tasks {
            self.note_task(state, *id);
        }
        let mut look = self.look(state, changed, now);
        let mut has_volume_changes = changed.policies;
        for id in &changed.groups {
            let new = state.volume_group(*id).map(|group| gist(group));
            has_volume_changes |= self.groups.get(id) != new.as_ref();
            set(&mut self.groups, *id, new);
        }
        if has_volume_changes {
            let users = state.services().filter(|service| service.spec.named_volumes().next().is_some());
            look.services.extend(users.map(|service| service.id));
            // An old task may mount a volume that the service's current spec no longer has.
            let nodes = changed.groups.iter().filter_map(|id| state.volume_group(*id)).flat_map(|group| group.nodes());
            let tasks = nodes.flat_map(|node| state.tasks_on_node(node)).filter(|task| task.is_live());
            let users = tasks.filter(|task| task.spec.named_volumes().next().is_some());
            look.services.extend(users.map(|task| task.service));
        }
        look
    }

    fn of(state: &State) -> Self {
        let mut memory = Self { is_built: true, ..Self::default() };
        memory.cluster = Cluster::from_scratch(state.nodes(), state.tasks());
        memory.groups = state.volume_groups().map(|group| (group.id, gist(group))).collect();
        for task in state.tasks().filter(|task| task.status.state <= TaskState::Pending) {
            memory.note_waiting(task);
        }
        memory
    }

    fn look(&self, state: &State, changed: &Changed, now: TimestampMs) -> Look {
        let mut look = Look { nodes: changed.nodes.clone(), ..Look::default() };
        look.nodes.extend(self.node_wakes.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
        look.services.extend(&changed.services);
        look.services.extend(&changed.task_services);
        look.services.extend(&self.dependent);
        look.services.extend(self.service_wakes.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
        // If a host has joined again as another node, tasks no longer wait for the old node. Check their services.
        let former = changed.nodes.iter().filter_map(|id| state.node(*id)).flat_map(|node| &node.description.former);
        for node in changed.nodes.iter().chain(former) {
            let tasks = state.tasks_on_node(*node).filter(|task| !task.status.state.is_terminal());
            look.services.extend(tasks.map(|task| task.service));
        }
        if !changed.nodes.is_empty() {
            let globals = state.services().filter(|service| service.spec.mode.is_global());
            look.services.extend(globals.map(|service| service.id));
        }
        look
    }

    fn note_task(&mut self, state: &State, id: TaskId) {
        self.unallocated.remove(&id);
        if let Some(batch) = self.batches.remove(&id)
            && let Some(tasks) = self.pending.get_mut(&batch)
        {
            tasks.remove(&id);
            if tasks.is_empty() {
                self.pending.remove(&batch);
            }
        }
        match state.task(id) {
            Some(task) => {
                self.cluster.upsert_task(task);
                self.note_waiting(task);
            }
            None => self.cluster.remove_task(id),
        }
    }

    fn note_waiting(&mut self, task: &Task) {
        if !task.is_live() {
            return;
        }
        match task.status.state {
            TaskState::New => {
                self.unallocated.insert(task.id);
            }
            TaskState::Pending => {
                let batch = (task.service, task.spec_version);
                self.pending.entry(batch).or_default().insert(task.id);
                self.batches.insert(task.id, batch);
            }
            _ => {}
        }
    }

    pub(super) fn unallocated(&self) -> &BTreeSet<TaskId> {
        &self.unallocated
    }

    pub(super) fn wake_for_service(&mut self, service: ServiceId, at: Option<TimestampMs>) {
        set(&mut self.service_wakes, service, at);
    }

    /// Sets a timer for the service, unless it has an earlier one.
    pub(super) fn wake_for_service_by(&mut self, service: ServiceId, at: TimestampMs) {
        let known = self.service_wakes.entry(service).or_insert(at);
        *known = at.min(*known);
    }

    pub(super) fn wake_with_others(&mut self, service: ServiceId, is_dependent: bool) {
        if is_dependent {
            self.dependent.insert(service);
        } else {
            self.dependent.remove(&service);
        }
    }

    pub(super) fn wake_for_node(&mut self, node: NodeId, at: Option<TimestampMs>) {
        set(&mut self.node_wakes, node, at);
    }

    /// Returns the time of the earliest timer.
    pub(super) fn next_wake(&self) -> Option<TimestampMs> {
        self.service_wakes.values().chain(self.node_wakes.values()).min().copied()
    }
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
