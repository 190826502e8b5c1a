//! Placement preferences (`--placement-pref`). Tasks are spread evenly over the values of a node label or another
//! property, with one level of branches per preference, as in SwarmKit. Nodes without a value form their own branch.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use rswarm_types::TaskId;
use rswarm_types::constraint::Spread;

use crate::cluster::{Cluster, Index};
use crate::place::{Heap, Pass};

/// A branch of the preference tree.
#[derive(Default)]
struct Tree {
    /// Number of the service's wanted tasks in this branch, including those on nodes that cannot take more.
    tasks: u64,
    /// Nodes of a leaf that can take a task.
    heap: Heap,
    /// Branches of the next level, by value.
    branches: BTreeMap<String, Tree>,
    /// Branches that may have room, with the fewest tasks on top.
    next: BinaryHeap<Reverse<(u64, String)>>,
}

/// Chooses one node per task, in order. Returns fewer nodes if there is not enough room.
pub(crate) fn place(cluster: &mut Cluster, pass: &Pass<'_>, tasks: &[TaskId]) -> Vec<Index> {
    let mut chosen = place_on(cluster, pass, tasks, false);
    if chosen.len() < tasks.len() && !pass.faulty.is_empty() {
        // Nodes with too many failures are a last resort, even if a branch has no others.
        chosen.extend(place_on(cluster, pass, &tasks[chosen.len()..], true));
    }
    chosen
}

fn place_on(cluster: &mut Cluster, pass: &Pass<'_>, tasks: &[TaskId], uses_faulty: bool) -> Vec<Index> {
    let mut root = Tree::default();
    let preferences = &pass.wants.spec.task.placement.preferences;
    let spreads: Vec<Spread> = preferences.iter().filter_map(|p| Spread::parse(&p.descriptor).ok()).collect();
    for (at, slot) in (0..).zip(&cluster.slots) {
        let Some(node) = &slot.node else { continue };
        let running = pass.staying(cluster, at);
        let mut tree = &mut root;
        tree.tasks += running;
        for spread in &spreads {
            tree = tree.branches.entry(spread.value(node).into_owned()).or_default();
            tree.tasks += running;
        }
        if pass.takes(cluster, at) && (uses_faulty || !pass.faulty.contains_key(&at)) {
            tree.heap.push(Reverse(pass.rank(cluster, at)));
        }
    }
    root.open();
    let mut chosen = Vec::with_capacity(tasks.len());
    for task in tasks {
        let Some(at) = root.place_one(cluster, pass, *task) else { break };
        chosen.push(at);
    }
    chosen
}

/// Returns the number of the service's wanted tasks in each branch that contains the node, from the top level down.
pub(crate) fn branches(cluster: &Cluster, pass: &Pass<'_>, at: Index) -> Vec<u64> {
    let preferences = &pass.wants.spec.task.placement.preferences;
    let spreads: Vec<Spread> = preferences.iter().filter_map(|p| Spread::parse(&p.descriptor).ok()).collect();
    let values = |at: Index| {
        let node = cluster.slots[at as usize].node.as_deref();
        node.map(|node| spreads.iter().map(|spread| spread.value(node).into_owned()).collect::<Vec<String>>())
    };
    let (own, mut counts) = (values(at), vec![0; spreads.len()]);
    let running = cluster.services.get(&pass.group.service).into_iter().flatten();
    for (other, tasks) in running {
        let (Some(own), Some(other)) = (&own, values(*other)) else { continue };
        let common = own.iter().zip(&other).take_while(|(a, b)| a == b).count();
        counts.iter_mut().take(common).for_each(|count| *count += tasks);
    }
    counts
}

impl Tree {
    fn open(&mut self) {
        for (value, branch) in &mut self.branches {
            branch.open();
            self.next.push(Reverse((branch.tasks, value.clone())));
        }
    }

    /// Places a task in this branch and returns its node; `None` if the branch has no room.
    fn place_one(&mut self, cluster: &mut Cluster, pass: &Pass<'_>, task: TaskId) -> Option<Index> {
        if let Some(Reverse((.., at))) = self.heap.pop() {
            pass.place(cluster, task, at);
            self.tasks += 1;
            if pass.takes_again(cluster, at) {
                self.heap.push(Reverse(pass.rank(cluster, at)));
            }
            return Some(at);
        }
        while let Some(Reverse((_, value))) = self.next.pop() {
            let Some(branch) = self.branches.get_mut(&value) else { continue };
            // A branch without room is not put back, so it is not tried again.
            if let Some(at) = branch.place_one(cluster, pass, task) {
                self.tasks += 1;
                self.next.push(Reverse((branch.tasks, value)));
                return Some(at);
            }
        }
        None
    }
}
