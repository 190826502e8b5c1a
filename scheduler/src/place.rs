//! Chooses nodes for tasks: those with the fewest recent failures first, then those with the fewest tasks of the
//! service, then those with the fewest tasks in total, then those with the most memory left.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use rswarm_types::limits::{FAULT_THRESHOLD, FAULT_WINDOW_MS};
use rswarm_types::spec::{Availability, ServiceSpec};
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

use crate::cluster::{Cluster, Index, Load};
use crate::explain;
use crate::judge::{Reason, Wants};
use crate::request::{Decision, Group, Outcome};
use crate::spread;

/// A node's rank for the next task of a group. The lowest rank is the best.
///
/// Contains the number of failures, the service's tasks on the node, its [`Load`], its id and its index.
/// Failures count only from [`FAULT_THRESHOLD`] on; fewer are treated as zero.
pub(crate) type Rank = (usize, u64, Load, NodeId, Index);

/// Nodes that can take a task, with the best on top.
pub(crate) type Heap = BinaryHeap<Reverse<Rank>>;

/// A group that is being placed.
pub(crate) struct Pass<'a> {
    pub group: &'a Group,
    pub wants: &'a Wants,
    /// Nodes with too many recent failures, and the number of these failures. They are used only as a last resort.
    /// A shortage counts as one failure.
    pub faulty: BTreeMap<Index, usize>,
    /// Number of the tasks in [`Group::replaced`] on each node.
    replaced: BTreeMap<Index, u64>,
}

impl<'a> Pass<'a> {
    pub fn new(cluster: &Cluster, group: &'a Group, wants: &'a Wants, now: TimestampMs) -> Self {
        let mut replaced: BTreeMap<Index, u64> = BTreeMap::new();
        for at in group.replaced.iter().filter_map(|task| cluster.place_of_wanted(*task)) {
            *replaced.entry(at).or_default() += 1;
        }
        Self { group, wants, faulty: cluster.faulty(group, now), replaced }
    }

    /// Returns the number of the service's tasks that stay on a node.
    pub fn staying(&self, cluster: &Cluster, at: Index) -> u64 {
        cluster.tasks_of(self.group.service, at).saturating_sub(self.replaced_on(at))
    }

    fn replaced_on(&self, at: Index) -> u64 {
        self.replaced.get(&at).copied().unwrap_or_default()
    }

    pub fn rank(&self, cluster: &Cluster, at: Index) -> Rank {
        let slot = &cluster.slots[at as usize];
        let failures = self.faulty.get(&at).copied().unwrap_or_default();
        (
            failures,
            self.staying(cluster, at),
            (slot.wanted.saturating_sub(self.replaced_on(at)), slot.tightness()),
            slot.id,
            at,
        )
    }

    pub fn takes(&self, cluster: &Cluster, at: Index) -> bool {
        let running = cluster.tasks_of(self.group.service, at);
        self.wants.refused_by(&cluster.slots[at as usize], running).is_none()
    }

    pub fn takes_again(&self, cluster: &Cluster, at: Index) -> bool {
        let running = cluster.tasks_of(self.group.service, at);
        self.wants.refused_again_by(&cluster.slots[at as usize], running).is_none()
    }

    pub fn place(&self, cluster: &mut Cluster, task: TaskId, at: Index) {
        cluster.place(task, self.group.service, &self.group.spec, at);
    }
}

impl Cluster {
    /// Chooses a node for every task of the groups, in order, or explains why there is none. An explanation looks at
    /// all nodes, so ask [`Self::with_room`] before you try a group again.
    ///
    /// The view counts the placed tasks immediately. Later groups therefore take them into account, and further calls
    /// do not decide about them again. When the log entry with these decisions has been applied or abandoned, call
    /// [`Self::upsert_task`] for each placed task with its record from the state.
    pub fn schedule(&mut self, groups: &[Group], now: TimestampMs) -> Vec<Decision> {
        let mut decisions = Vec::with_capacity(groups.iter().map(|g| g.tasks.len() + g.preassigned.len()).sum());
        for group in groups {
            let wants = Wants::new(&group.spec);
            let left = self.schedule_group(group, &wants, now, &mut decisions);
            if !left.is_empty() {
                // Every node has a reason, because the group has just filled all that could take its tasks.
                let reasons = (0..).zip(&self.slots).filter_map(|(at, slot)| {
                    wants.refused_by(slot, self.tasks_of(group.service, at)).map(|reason| (at, reason))
                });
                let explanation = explain::explain(self, &wants, &reasons.collect::<Vec<_>>());
                decisions.extend(left.iter().map(|task| unplaced(*task, &explanation)));
            }
        }
        decisions
    }

    /// Places the tasks of a group, and returns those that found no node.
    fn schedule_group(
        &mut self,
        group: &Group,
        wants: &Wants,
        now: TimestampMs,
        decisions: &mut Vec<Decision>,
    ) -> Vec<TaskId> {
        let pass = Pass::new(self, group, wants, now);
        // Skip tasks that are already counted: an earlier call placed them, and its log entry has not been applied yet.
        for (task, node) in &group.preassigned {
            if !self.is_counted(*task) {
                decisions.push(self.check_preassigned(wants, group.service, *task, *node, false));
            }
        }
        let mut tasks: Vec<TaskId> = group.tasks.iter().copied().filter(|task| !self.is_counted(*task)).collect();
        tasks.retain(|task| match self.place_at_home(&pass, *task) {
            Some(node) => {
                decisions.push(Decision { task: *task, outcome: Outcome::Node(node) });
                false
            }
            None => true,
        });
        if tasks.is_empty() {
            return tasks;
        }
        let chosen = if group.spec.task.placement.preferences.is_empty() {
            self.place_evenly(&pass, &tasks)
        } else {
            spread::place(self, &pass, &tasks)
        };
        let mut touched: Vec<Index> = chosen.clone();
        touched.sort_unstable();
        touched.dedup();
        for at in touched {
            self.touch(at);
        }
        for (task, at) in tasks.iter().zip(&chosen) {
            decisions.push(Decision { task: *task, outcome: Outcome::Node(self.slots[*at as usize].id) });
        }
        tasks[chosen.len()..].to_vec()
    }

    /// Places the task on its preferred node, if that node can take it.
    pub(crate) fn place_at_home(&mut self, pass: &Pass<'_>, task: TaskId) -> Option<NodeId> {
        let home = pass.group.homes.get(&task)?;
        let at = self.indexes.get(home).copied().filter(|at| pass.takes(self, *at))?;
        pass.place(self, task, at);
        self.touch(at);
        Some(*home)
    }

    /// Chooses one node per task, in order. Returns fewer nodes if there is not enough room.
    pub(crate) fn place_evenly(&mut self, pass: &Pass<'_>, tasks: &[TaskId]) -> Vec<Index> {
        let mut chosen = pass.group.site.as_ref().map(|site| self.place_at_site(pass, site, tasks)).unwrap_or_default();
        if chosen.len() < tasks.len() {
            chosen.iter().for_each(|at| self.touch(*at));
            chosen.extend(self.place_anywhere(pass, &tasks[chosen.len()..]));
        }
        chosen
    }

    /// Like [`Self::place_evenly`], on those nodes of one site on which the service does not keep failing.
    fn place_at_site(&mut self, pass: &Pass<'_>, site: &str, tasks: &[TaskId]) -> Vec<Index> {
        let there = (0..).zip(&self.slots).filter(|(_, slot)| slot.node.as_ref().is_some_and(|node| node.site == site));
        let works = |at: &Index| pass.faulty.get(at).is_none_or(|failures| *failures < FAULT_THRESHOLD);
        let fitting = there.map(|(at, _)| at).filter(|at| works(at) && pass.takes(self, *at));
        let (mut heap, mut chosen) = (fitting.map(|at| Reverse(pass.rank(self, at))).collect(), Vec::new());
        self.place_on_best(pass, tasks, &mut heap, &mut chosen);
        chosen
    }

    /// Places each task on the best node of the heap, while one has room.
    fn place_on_best(&mut self, pass: &Pass<'_>, tasks: &[TaskId], heap: &mut Heap, chosen: &mut Vec<Index>) {
        for task in tasks {
            let Some(Reverse((.., at))) = heap.pop() else { break };
            pass.place(self, *task, at);
            chosen.push(at);
            if pass.takes_again(self, at) {
                heap.push(Reverse(pass.rank(self, at)));
            }
        }
    }

    fn place_anywhere(&mut self, pass: &Pass<'_>, tasks: &[TaskId]) -> Vec<Index> {
        // Nodes without failures and without tasks of this service are best, and `order` already sorts them. Rank the
        // other nodes only if there are too few of these.
        let running = self.services.get(&pass.group.service);
        let is_fresh =
            |at: &Index| !pass.faulty.contains_key(at) && !running.is_some_and(|counts| counts.contains_key(at));
        let takes = |at: &Index| pass.wants.refused_by(&self.slots[*at as usize], 0).is_none();
        let fresh = self.order.iter().map(|(_, _, at)| *at).filter(|at| is_fresh(at) && takes(at));
        let mut chosen: Vec<Index> = fresh.take(tasks.len()).collect();
        if chosen.len() == tasks.len() {
            for (task, at) in tasks.iter().zip(&chosen) {
                pass.place(self, *task, *at);
            }
            return chosen;
        }
        let used = running.into_iter().flat_map(BTreeMap::keys);
        let mut others: Vec<Index> = used.chain(pass.faulty.keys()).copied().collect();
        others.sort_unstable();
        others.dedup();
        let mut heap: Heap =
            others.into_iter().filter(|at| pass.takes(self, *at)).map(|at| Reverse(pass.rank(self, at))).collect();
        for (task, at) in tasks.iter().zip(&chosen) {
            pass.place(self, *task, *at);
        }
        heap.extend(chosen.iter().filter(|at| pass.takes_again(self, **at)).map(|at| Reverse(pass.rank(self, *at))));
        self.place_on_best(pass, &tasks[chosen.len()..], &mut heap, &mut chosen);
        chosen
    }

    /// Places a task on this node, or explains why the node cannot take it. The view counts the task as in
    /// [`Self::schedule`]. With `ignores_drain`, a drained node counts as active.
    pub fn place_on(
        &mut self,
        task: TaskId,
        service: ServiceId,
        spec: &Arc<ServiceSpec>,
        node: NodeId,
        ignores_drain: bool,
    ) -> Outcome {
        self.remove_task(task);
        self.check_preassigned(&Wants::new(spec), service, task, node, ignores_drain).outcome
    }

    fn check_preassigned(
        &mut self,
        wants: &Wants,
        service: ServiceId,
        task: TaskId,
        node: NodeId,
        ignores_drain: bool,
    ) -> Decision {
        let at = self.indexes.get(&node).copied().filter(|at| self.slots[*at as usize].node.is_some());
        let Some(at) = at else {
            let explanation = format!("no suitable node (node {} no longer exists)", node.short()).into();
            return Decision { task, outcome: Outcome::Unplaced { explanation } };
        };
        let running = self.tasks_of(service, at);
        let slot = &self.slots[at as usize];
        let mut refusal = wants.refused_by(slot, running);
        if ignores_drain && refusal == Some(Reason::NotActive(Availability::Drain)) {
            let mut active = slot.clone();
            if let Some(node) = &mut active.node {
                Arc::make_mut(node).spec.availability = Availability::Active;
            }
            refusal = wants.refused_by(&active, running);
        }
        match refusal {
            None => {
                self.place(task, service, &wants.spec, at);
                self.touch(at);
                Decision { task, outcome: Outcome::Node(node) }
            }
            Some(reason) => unplaced(task, &explain::explain(self, wants, &[(at, reason)])),
        }
    }

    /// Returns the nodes on which the service has failed too often recently, with the number of failures.
    fn faulty(&self, group: &Group, now: TimestampMs) -> BTreeMap<Index, usize> {
        let mut failures: BTreeMap<Index, usize> = BTreeMap::new();
        for (node, at) in &group.failures {
            if now.0.saturating_sub(at.0) <= FAULT_WINDOW_MS
                && let Some(index) = self.indexes.get(node)
            {
                *failures.entry(*index).or_default() += 1;
            }
        }
        failures.retain(|_, count| *count >= FAULT_THRESHOLD);
        self.short.iter().for_each(|at| *failures.entry(*at).or_default() += 1);
        failures
    }
}

fn unplaced(task: TaskId, explanation: &Arc<str>) -> Decision {
    Decision { task, outcome: Outcome::Unplaced { explanation: Arc::clone(explanation) } }
}
