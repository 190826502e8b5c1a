//! The scheduler's view of the nodes and their tasks, sorted by preference.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use rswarm_types::node::Node;
use rswarm_types::spec::{PortConfig, Protocol, PublishMode, ServiceSpec, share_address};
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, ServiceId, TaskId};

use crate::judge::Wants;

/// Index of a node in [`Cluster::slots`]. Decisions never depend on it, only on node ids.
pub(crate) type Index = u32;

/// A node's number of wanted tasks, and how little memory it has left.
pub(crate) type Load = (u64, u32);

/// The scheduler's view of the cluster. Each change takes O(log nodes).
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    pub(crate) slots: Vec<Slot>,
    /// Unused indexes in [`Self::slots`].
    free: Vec<Index>,
    pub(crate) indexes: BTreeMap<NodeId, Index>,
    /// Schedulable nodes, sorted by their [`Load`] and then by id.
    pub(crate) order: BTreeSet<(Load, NodeId, Index)>,
    /// Nodes that are short of something.
    pub(crate) short: BTreeSet<Index>,
    /// Number of wanted tasks per service and node. Zeros have no entry.
    pub(crate) services: BTreeMap<ServiceId, BTreeMap<Index, u64>>,
    tasks: BTreeMap<TaskId, Placed>,
}

/// A node with the resources that its tasks use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slot {
    pub id: NodeId,
    /// `None` if the node was removed, or is still unknown, while tasks are assigned to it.
    pub node: Option<Arc<Node>>,
    /// Reserved CPU time, in billionths of a CPU.
    pub reserved_cpu: u64,
    /// Reserved memory, in bytes.
    pub reserved_memory: u64,
    /// Reserved generic resources, by kind.
    pub reserved_generic: BTreeMap<String, u64>,
    /// Host-mode ports in use, with the number of tasks that use each.
    pub ports: BTreeMap<HostPort, u32>,
    /// Number of tasks that should run. The scheduler spreads tasks by this number.
    pub wanted: u64,
    /// Number of all unfinished tasks.
    unfinished: u64,
    /// The node's current key in [`Cluster::order`].
    ordered: Option<Load>,
}

/// A published port, and the address on which it listens; `None` = all addresses.
pub(crate) type HostPort = (u16, Protocol, Option<IpAddr>);

impl Slot {
    pub fn tightness(&self) -> u32 {
        self.node.as_ref().map_or(0, |node| node.description.pressure.tightness)
    }

    /// Returns whether a task on this node already uses the port on the same address.
    pub fn is_port_used(&self, (port, protocol, address): HostPort) -> bool {
        // `None` sorts first, so this range contains all addresses of the port.
        let used = self.ports.range((port, protocol, None)..).map(|(used, _)| *used);
        let mut same = used.take_while(|(other, of, _)| (*other, *of) == (port, protocol));
        same.any(|(_, _, other)| share_address(other, address))
    }
}

/// A task that uses resources of a node.
#[derive(Clone, Debug)]
struct Placed {
    at: Index,
    service: ServiceId,
    is_wanted: bool,
    spec: Arc<ServiceSpec>,
}

impl Cluster {
    /// Creates a view without nodes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a view from these nodes and tasks.
    pub fn from_scratch<'a>(
        nodes: impl IntoIterator<Item = &'a Arc<Node>>,
        tasks: impl IntoIterator<Item = &'a Arc<Task>>,
    ) -> Self {
        let mut cluster = Self::new();
        for node in nodes {
            cluster.upsert_node(node);
        }
        for task in tasks {
            cluster.upsert_task(task);
        }
        cluster
    }

    /// Adds or updates a node.
    pub fn upsert_node(&mut self, node: &Arc<Node>) {
        let at = self.index_of(node.id);
        self.slots[at as usize].node = Some(Arc::clone(node));
        // Another disk matters only to the tasks that write to it, and those cannot choose their node.
        if node.description.pressure.shortages.iter().all(|shortage| shortage.is_other_disk) {
            self.short.remove(&at)
        } else {
            self.short.insert(at)
        };
        self.touch(at);
    }

    /// Removes a node.
    pub fn remove_node(&mut self, id: NodeId) {
        if let Some(at) = self.indexes.get(&id).copied() {
            self.slots[at as usize].node = None;
            self.short.remove(&at);
            self.touch(at);
            self.drop_if_empty(at);
        }
    }

    /// Adds or updates a task. Calling this repeatedly with the same record is harmless.
    ///
    /// [`Self::schedule`] already counts the tasks that it places. When the log entry with these decisions has been
    /// applied or abandoned, call this method for each of the tasks, with its record from the state.
    pub fn upsert_task(&mut self, task: &Task) {
        let is_unfinished = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
        let Some(node) = task.node.filter(|_| is_unfinished) else {
            self.remove_task(task.id);
            return;
        };
        let at = self.index_of(node);
        let is_wanted = task.desired <= DesiredState::Running;
        if self.tasks.get(&task.id).is_some_and(|known| known.at == at && known.is_wanted == is_wanted) {
            return;
        }
        self.remove_task(task.id);
        // Look up the index again: removing the last task of a deleted node frees its index.
        let at = self.index_of(node);
        let placed = Placed { at, service: task.service, is_wanted, spec: Arc::clone(&task.spec) };
        self.count(task.id, placed);
        self.touch(at);
    }

    /// Removes a task that was deleted or no longer uses resources.
    pub fn remove_task(&mut self, id: TaskId) {
        let Some(Placed { at, service, is_wanted, spec }) = self.tasks.remove(&id) else { return };
        let slot = &mut self.slots[at as usize];
        let reserved = spec.booked();
        slot.reserved_cpu = slot.reserved_cpu.saturating_sub(reserved.reserve_cpu.0);
        slot.reserved_memory = slot.reserved_memory.saturating_sub(reserved.reserve_memory.0);
        for (kind, count) in &spec.task.generic_resources {
            if let Some(reserved) = slot.reserved_generic.get_mut(kind) {
                *reserved = reserved.saturating_sub(*count);
            }
        }
        slot.reserved_generic.retain(|_, reserved| *reserved > 0);
        slot.unfinished -= 1;
        for port in fixed_host_ports(&spec) {
            if let Some(users) = slot.ports.get_mut(&port) {
                *users -= 1;
                if *users == 0 {
                    slot.ports.remove(&port);
                }
            }
        }
        if is_wanted {
            slot.wanted -= 1;
            let counts = self.services.entry(service).or_default();
            if let Some(count) = counts.get_mut(&at) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(&at);
                }
            }
            if counts.is_empty() {
                self.services.remove(&service);
            }
        }
        self.touch(at);
        self.drop_if_empty(at);
    }

    /// Returns whether the task's node could run a task with this spec instead.
    pub fn takes_instead(&mut self, task: TaskId, spec: &Arc<ServiceSpec>) -> bool {
        let Some(placed) = self.tasks.get(&task).cloned() else { return false };
        self.remove_task(task);
        let running = self.tasks_of(placed.service, placed.at);
        let takes = Wants::new(spec).refused_by(&self.slots[placed.at as usize], running).is_none();
        let at = placed.at;
        self.count(task, placed);
        self.touch(at);
        takes
    }

    /// Returns those of the nodes that can take another task of the service with this spec.
    pub fn with_room(
        &self,
        service: ServiceId,
        spec: &Arc<ServiceSpec>,
        nodes: &[NodeId],
    ) -> impl Iterator<Item = NodeId> {
        let wants = Wants::new(spec);
        nodes.iter().copied().filter(move |id| {
            let takes = |at: &Index| wants.refused_by(&self.slots[*at as usize], self.tasks_of(service, *at)).is_none();
            self.indexes.get(id).is_some_and(takes)
        })
    }

    /// Returns the number of nodes that can take another task of the service, but at most `enough`.
    pub fn choices(&self, service: ServiceId, spec: &Arc<ServiceSpec>, enough: usize) -> usize {
        let wants = Wants::new(spec);
        let takes = |at: &Index| wants.refused_by(&self.slots[*at as usize], self.tasks_of(service, *at)).is_none();
        self.order.iter().map(|(.., at)| *at).filter(takes).take(enough).count()
    }

    /// Returns whether a node has a task of the service that should run.
    pub fn has_tasks(&self, service: ServiceId) -> bool {
        self.services.contains_key(&service)
    }

    /// Returns the record of a node, as it was last added.
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.slots[*self.indexes.get(&id)? as usize].node.as_ref()
    }

    /// Returns the number of nodes, including removed ones that still have tasks.
    pub fn node_count(&self) -> usize {
        self.indexes.len()
    }

    /// Returns the node whose resources a task uses, and whether the task should run.
    pub fn node_of(&self, task: TaskId) -> Option<(NodeId, bool)> {
        self.tasks.get(&task).map(|placed| (self.slots[placed.at as usize].id, placed.is_wanted))
    }

    /// Returns the node of a task.
    pub(crate) fn place_of(&self, task: TaskId) -> Option<Index> {
        self.tasks.get(&task).map(|placed| placed.at)
    }

    /// Returns the node of a task that should run.
    pub(crate) fn place_of_wanted(&self, task: TaskId) -> Option<Index> {
        self.tasks.get(&task).filter(|placed| placed.is_wanted).map(|placed| placed.at)
    }

    pub(crate) fn service_of(&self, task: TaskId) -> Option<ServiceId> {
        self.tasks.get(&task).map(|placed| placed.service)
    }

    /// Returns the number of the service's wanted tasks on a node.
    pub(crate) fn tasks_of(&self, service: ServiceId, at: Index) -> u64 {
        self.services.get(&service).and_then(|counts| counts.get(&at)).copied().unwrap_or_default()
    }

    /// Counts a task that was just placed. After placing the whole group, call [`Self::touch`] for its nodes.
    pub(crate) fn place(&mut self, task: TaskId, service: ServiceId, spec: &Arc<ServiceSpec>, at: Index) {
        self.count(task, Placed { at, service, is_wanted: true, spec: Arc::clone(spec) });
    }

    /// Returns whether a task is already counted on a node.
    pub(crate) fn is_counted(&self, task: TaskId) -> bool {
        self.tasks.contains_key(&task)
    }

    fn count(&mut self, task: TaskId, placed: Placed) {
        let slot = &mut self.slots[placed.at as usize];
        let reserved = placed.spec.booked();
        slot.reserved_cpu = slot.reserved_cpu.saturating_add(reserved.reserve_cpu.0);
        slot.reserved_memory = slot.reserved_memory.saturating_add(reserved.reserve_memory.0);
        for (kind, count) in &placed.spec.task.generic_resources {
            let reserved = slot.reserved_generic.entry(kind.clone()).or_default();
            *reserved = reserved.saturating_add(*count);
        }
        slot.unfinished += 1;
        for port in fixed_host_ports(&placed.spec) {
            *slot.ports.entry(port).or_default() += 1;
        }
        if placed.is_wanted {
            slot.wanted += 1;
            *self.services.entry(placed.service).or_default().entry(placed.at).or_default() += 1;
        }
        self.tasks.insert(task, placed);
    }

    /// Updates a changed node's position in the order.
    pub(crate) fn touch(&mut self, at: Index) {
        let slot = &mut self.slots[at as usize];
        let is_schedulable = slot.node.as_ref().is_some_and(|node| node.is_schedulable());
        let key = is_schedulable.then_some((slot.wanted, slot.tightness()));
        if slot.ordered != key {
            if let Some(old) = slot.ordered {
                self.order.remove(&(old, slot.id, at));
            }
            if let Some(new) = key {
                self.order.insert((new, slot.id, at));
            }
            slot.ordered = key;
        }
    }

    fn index_of(&mut self, id: NodeId) -> Index {
        if let Some(at) = self.indexes.get(&id) {
            return *at;
        }
        let slot = Slot { id, ..Slot::default() };
        let at = if let Some(at) = self.free.pop() {
            self.slots[at as usize] = slot;
            at
        } else {
            self.slots.push(slot);
            Index::try_from(self.slots.len() - 1).expect("nodes are numbered with 16 bits")
        };
        self.indexes.insert(id, at);
        at
    }

    fn drop_if_empty(&mut self, at: Index) {
        let slot = &self.slots[at as usize];
        if slot.node.is_none() && slot.unfinished == 0 {
            self.indexes.remove(&slot.id);
            self.free.push(at);
        }
    }
}

/// Returns the host-mode ports with a fixed number. The node chooses the numbers of the others.
pub(crate) fn fixed_host_ports(spec: &ServiceSpec) -> impl Iterator<Item = HostPort> {
    let is_fixed = |port: &&PortConfig| port.mode == PublishMode::Host && port.published != 0;
    spec.endpoint.ports.iter().filter(is_fixed).map(|port| (port.published, port.protocol, port.address))
}
