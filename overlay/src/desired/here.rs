//! Tracks the tasks with a sandbox on this node. If the managers' orders change, only the changed rows of their tables
//! are processed.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::assignment::{AssignedNetwork, AssignedTask, Assignments};
use rswarm_types::sort::CollectExt;
use rswarm_types::table::Row;
use rswarm_types::{NetworkId, Table as Rows, TaskId};

use super::has_gateway;

/// The tasks with a sandbox on this node; see the module comment.
#[derive(Clone, Debug, Default)]
pub struct Here {
    networks: Rows<AssignedNetwork>,
    assigned: Rows<AssignedTask>,
    sandboxes: BTreeSet<TaskId>,
    /// Assigned tasks that have or need a sandbox.
    pub tasks: Rows<AssignedTask>,
    /// Tasks with an interface on the gateway.
    pub on_gateway: BTreeSet<TaskId>,
    /// Number of tasks for each combination of networks.
    pub sets: BTreeMap<BTreeSet<NetworkId>, usize>,
}

impl Here {
    /// Applies new orders.
    pub fn follow(&mut self, assignments: &Assignments, sandboxes: &BTreeSet<TaskId>) {
        let networks = OtherNetworks::between(&self.networks, &assignments.networks);
        let changes = assignments.tasks.changes(&self.assigned);
        let mut due: BTreeSet<TaskId> = changes.filter_map(|c| c.before().or(c.after())).map(Row::id).collect_tree();
        if self.sandboxes != *sandboxes {
            due.extend(sandboxes.symmetric_difference(&self.sandboxes));
            self.sandboxes.clone_from(sandboxes);
        }
        due.extend(self.tasks.iter().filter(|task| networks.concern(task)).map(Row::id));
        self.networks = assignments.networks.clone();
        for id in due {
            self.forget(id);
            if let Some(task) = assignments.tasks.get(id).filter(|_| sandboxes.contains(&id)) {
                self.add(task);
            }
        }
        self.assigned = assignments.tasks.clone();
    }

    fn add(&mut self, task: &AssignedTask) {
        if has_gateway(task, &self.networks) {
            self.on_gateway.insert(task.id);
        }
        *self.sets.entry(networks_of(task)).or_default() += 1;
        self.tasks.insert(task.clone());
    }

    fn forget(&mut self, id: TaskId) {
        let Some(networks) = self.tasks.get(id).map(networks_of) else { return };
        if let Some(count) = self.sets.get_mut(&networks) {
            *count -= 1;
            if *count == 0 {
                self.sets.remove(&networks);
            }
        }
        self.on_gateway.remove(&id);
        self.tasks.remove(id);
    }
}

/// Changed networks, with their id and the names that specs can use for them.
pub struct OtherNetworks(Vec<(NetworkId, [String; 2])>);

impl OtherNetworks {
    pub fn between(old: &Rows<AssignedNetwork>, new: &Rows<AssignedNetwork>) -> Self {
        let rows = new.changes(old).flat_map(|change| [change.before(), change.after()]);
        Self(rows.flatten().map(|network| (network.id, [network.id.to_string(), network.name.clone()])).collect())
    }

    /// Returns whether a task uses one of the changed networks.
    pub fn concern(&self, task: &AssignedTask) -> bool {
        self.0.iter().any(|(id, names)| {
            let is_on = task.attachments.iter().any(|attachment| attachment.network == *id);
            is_on || task.spec.task.networks.iter().any(|wanted| names.contains(&wanted.target))
        })
    }
}

fn networks_of(task: &AssignedTask) -> BTreeSet<NetworkId> {
    task.attachments.iter().map(|attachment| attachment.network).collect()
}
