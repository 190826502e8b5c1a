//! Finds tasks that would get a better node if they were placed now, to rebalance services.

use rswarm_types::{NodeId, TaskId, TimestampMs};

use crate::cluster::{Cluster, Index};
use crate::judge::Wants;
use crate::place::Pass;
use crate::request::Group;
use crate::spread;

/// How crowded a node is, without the task to be placed. Lower values are better, and earlier fields matter more.
///
/// Contains whether the node has too many failures, the service's tasks in each branch of the placement preferences, the
/// node's failures, the service's tasks on the node, and all tasks on the node.
type Crowd = (bool, Vec<u64>, usize, u64, u64);

impl Cluster {
    /// Moves a task to the node that it would get now, if that node is less crowded, or if the task returns to its
    /// home or site. A task with a home moves only to return. Returns the new node.
    ///
    /// Changes only this view. To undo the move, pass the task's record from the state to [`Self::upsert_task`].
    /// `group` must have the task's service and spec.
    pub fn move_to_better(&mut self, task: TaskId, group: &Group, now: TimestampMs) -> Option<NodeId> {
        let from = self.place_of(task)?;
        // Rebalancing moves no tasks away from paused, drained or unavailable nodes.
        self.slots[from as usize].node.as_ref().filter(|node| node.is_schedulable())?;
        let home = group.homes.get(&task);
        if home == Some(&self.slots[from as usize].id) {
            return None;
        }
        let wants = Wants::new(&group.spec);
        let pass = Pass::new(self, group, &wants, now);
        self.remove_task(task);
        if let Some(node) = self.place_at_home(&pass, task) {
            return Some(node);
        }
        let chosen = if group.spec.task.placement.preferences.is_empty() {
            self.place_evenly(&pass, &[task])
        } else {
            spread::place(self, &pass, &[task])
        };
        self.remove_task(task);
        let is_at_site = |at: Index| {
            self.slots[at as usize].node.as_ref().is_some_and(|node| group.site.as_ref() == Some(&node.site))
        };
        let is_better = |to: Index| {
            is_at_site(to) && !is_at_site(from) || home.is_none() && self.crowd(&pass, to) < self.crowd(&pass, from)
        };
        let to = chosen.first().copied().filter(|to| *to != from && is_better(*to));
        pass.place(self, task, to.unwrap_or(from));
        self.touch(to.unwrap_or(from));
        to.map(|to| self.slots[to as usize].id)
    }

    fn crowd(&self, pass: &Pass<'_>, at: Index) -> Crowd {
        let failures = pass.faulty.get(&at).copied().unwrap_or_default();
        let branches = spread::branches(self, pass, at);
        (failures > 0, branches, failures, self.tasks_of(pass.group.service, at), self.slots[at as usize].wanted)
    }

    /// Returns the number of tasks of the same service, and of all tasks, on the task's node.
    pub fn company(&self, task: TaskId) -> (u64, u64) {
        let Some((at, service)) = self.place_of(task).zip(self.service_of(task)) else { return (0, 0) };
        (self.tasks_of(service, at), self.slots[at as usize].wanted)
    }
}
