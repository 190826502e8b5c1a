//! Tasks that wait for addresses or for a node. A task that was tried is parked until something relevant changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_scheduler::Cluster;
use rswarm_store::State;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::{Slot, Task};
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

/// Maximum number of nodes that a batch remembers as having room. With more, the scheduler searches all nodes.
const OPENINGS_MAX: usize = 16;

/// A service and a version of its spec. Tasks with the same key are placed together.
pub(super) type Batch = (ServiceId, u64);

/// A task's position in its batch: the oldest is first.
type Rank = (TimestampMs, Slot, TaskId);

#[derive(Debug, Default)]
pub(super) struct Waitlist {
    tasks: BTreeMap<TaskId, (Batch, Rank)>,
    queues: BTreeMap<Batch, Queue>,
    /// The batches that have due tasks, or that may have found room.
    awake: BTreeSet<Batch>,
}

#[derive(Debug)]
struct Queue {
    spec: Arc<ServiceSpec>,
    /// Tasks that the next pass tries.
    due: BTreeSet<Rank>,
    parked: BTreeSet<Rank>,
    /// Nodes that got room for a parked task. An older batch may take that room first.
    openings: Vec<NodeId>,
    /// Parked tasks are tried until one of them finds no node.
    is_open: bool,
    /// Number of passes in a row that had no budget left for the due tasks.
    missed_turns: u32,
}

impl Queue {
    /// Returns whether the tasks may be bound to the nodes of their data, so that one of them says nothing about others.
    fn has_data(&self) -> bool {
        has_data(&self.spec)
    }

    fn retry(&mut self) {
        self.due.append(&mut self.parked);
    }

    fn is_awake(&self) -> bool {
        !self.due.is_empty() || self.is_open || !self.openings.is_empty()
    }
}

/// Returns whether a spec mounts a volume or folder that can tie its tasks to a node.
pub(super) fn has_data(spec: &ServiceSpec) -> bool {
    spec.volume_mounts().chain(spec.data()).next().is_some()
}

impl Waitlist {
    /// Adds a task that is not in the list. It is due.
    pub fn insert(&mut self, task: &Task) {
        let (batch, rank) = ((task.service, task.spec_version), (task.created, task.slot, task.id));
        let queue = self.queues.entry(batch).or_insert_with(|| Queue {
            spec: Arc::clone(&task.spec),
            due: BTreeSet::new(),
            parked: BTreeSet::new(),
            openings: Vec::new(),
            is_open: false,
            missed_turns: 0,
        });
        // A change of the placement keeps the version, and replaces the waiting tasks.
        queue.spec = Arc::clone(&task.spec);
        queue.due.insert(rank);
        self.tasks.insert(task.id, (batch, rank));
        self.awake.insert(batch);
    }

    pub fn remove(&mut self, task: TaskId) {
        let Some((batch, rank)) = self.tasks.remove(&task) else { return };
        self.change(batch, &mut |queue| {
            queue.due.remove(&rank);
            queue.parked.remove(&rank);
        });
    }

    /// Returns the number of tasks and of batches.
    pub fn counts(&self) -> (usize, usize) {
        (self.tasks.len(), self.queues.len())
    }

    /// Makes a task due, if it is in the list.
    pub fn retry_task(&mut self, task: TaskId) {
        let Some((batch, rank)) = self.tasks.get(&task).copied() else { return };
        self.change(batch, &mut |queue| queue.due.extend(queue.parked.take(&rank)));
    }

    pub fn retry_service(&mut self, service: ServiceId) {
        for (batch, queue) in self.queues.range_mut((service, 0)..=(service, u64::MAX)) {
            queue.retry();
            self.awake.insert(*batch);
        }
    }

    pub fn retry_all(&mut self) {
        self.retry_each(&mut Queue::retry);
    }

    pub fn retry_those_with_data(&mut self) {
        self.retry_each(&mut |queue| {
            if queue.has_data() {
                queue.retry();
            }
        });
    }

    /// Makes the oldest parked tasks of each batch due.
    pub fn retry_oldest(&mut self, count: usize) {
        self.retry_each(&mut |queue| queue.due.extend(std::iter::from_fn(|| queue.parked.pop_first()).take(count)));
    }

    /// Wakes the tasks that these nodes may be able to take now.
    pub fn offer(&mut self, state: &State, cluster: &Cluster, nodes: &[NodeId]) {
        let mut has_globals = false;
        for (batch, queue) in self.queues.iter_mut().filter(|(_, queue)| !queue.parked.is_empty()) {
            if queue.has_data() {
                queue.retry();
            } else if queue.spec.mode.is_global() {
                has_globals = true;
            } else if !queue.is_open {
                queue.openings.extend(cluster.with_room(batch.0, &queue.spec, nodes).take(OPENINGS_MAX + 1));
                queue.is_open = queue.openings.len() > OPENINGS_MAX;
            }
            if queue.is_awake() {
                self.awake.insert(*batch);
            }
        }
        if has_globals {
            nodes.iter().flat_map(|node| state.tasks_on_node(*node)).for_each(|task| self.retry_task(task.id));
        }
    }

    /// Returns the batches that need attention.
    pub fn awake(&self) -> impl Iterator<Item = Batch> {
        self.awake.iter().copied()
    }

    /// Returns these batches with the creation time of their oldest task, oldest first.
    pub fn by_age(&self, batches: &mut dyn Iterator<Item = Batch>) -> Vec<(TimestampMs, Batch)> {
        let since = |queue: &Queue| queue.due.first().into_iter().chain(queue.parked.first()).min().map(|rank| rank.0);
        let mut all: Vec<_> = batches.filter_map(|batch| Some((since(self.queues.get(&batch)?)?, batch))).collect();
        all.order();
        all
    }

    /// Returns the batches of [`Self::by_age`] in the order in which they get the budget. Batches that got none come
    /// first, because older ones may become due again in every pass.
    pub fn in_turn(&self, by_age: &[(TimestampMs, Batch)]) -> Vec<Batch> {
        let mut all: Vec<Batch> = by_age.iter().map(|(_, batch)| *batch).collect();
        all.order_by_cached_key(|batch| Reverse(self.queues.get(batch).map(|queue| queue.missed_turns)));
        all
    }

    /// Parks the oldest due tasks of a batch, and returns them. With a `count` of 0, the batch misses its turn.
    pub fn take_due(&mut self, batch: Batch, count: usize) -> Vec<TaskId> {
        let mut tasks = Vec::new();
        self.change(batch, &mut |queue| {
            while tasks.len() < count
                && let Some(rank) = queue.due.pop_first()
            {
                queue.parked.insert(rank);
                tasks.push(rank.2);
            }
            let has_missed = count == 0 && !queue.due.is_empty();
            queue.missed_turns = if has_missed { queue.missed_turns.saturating_add(1) } else { 0 };
        });
        tasks
    }

    /// Returns whether a node can take a parked task of the batch. The answer stays `true` until [`Self::close`].
    pub fn has_room(&mut self, batch: Batch, cluster: &Cluster) -> bool {
        let mut is_open = false;
        self.change(batch, &mut |queue| {
            let nodes = std::mem::take(&mut queue.openings);
            let has_room = !nodes.is_empty() && cluster.with_room(batch.0, &queue.spec, &nodes).next().is_some();
            queue.is_open |= has_room;
            is_open = queue.is_open;
        });
        is_open
    }

    /// Returns the parked tasks of a batch, oldest first.
    pub fn parked(&self, batch: Batch) -> impl Iterator<Item = TaskId> {
        self.queues.get(&batch).into_iter().flat_map(|queue| &queue.parked).map(|rank| rank.2)
    }

    /// Notes that no node has room for the batch.
    pub fn close(&mut self, batch: Batch) {
        self.change(batch, &mut |queue| {
            queue.is_open = false;
            queue.openings.clear();
        });
    }

    fn retry_each(&mut self, retry: &mut dyn FnMut(&mut Queue)) {
        for (batch, queue) in &mut self.queues {
            retry(queue);
            if queue.is_awake() {
                self.awake.insert(*batch);
            }
        }
    }

    fn change(&mut self, batch: Batch, change: &mut dyn FnMut(&mut Queue)) {
        let Some(queue) = self.queues.get_mut(&batch) else { return };
        change(queue);
        if queue.due.is_empty() && queue.parked.is_empty() {
            self.queues.remove(&batch);
            self.awake.remove(&batch);
        } else if queue.is_awake() {
            self.awake.insert(batch);
        } else {
            self.awake.remove(&batch);
        }
    }
}
