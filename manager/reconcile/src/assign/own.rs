//! The rows that each session keeps for itself: the node's tasks with their networks, secrets and volumes.

use std::collections::BTreeSet;

use rswarm_store::State;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::edge::network::edge_of;
use rswarm_types::session::Settled;
use rswarm_types::sort::CollectExt;
use rswarm_types::table::Change;
use rswarm_types::task_state::TaskState;
use rswarm_types::{GroupId, NetworkId, NodeId, TaskId};

use super::rows;

/// How soon a change must reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// With the next message, whenever that is.
    Never,
    /// When the manager's budget allows it.
    Paced,
    Now,
}

/// The objects that may have changed a node's own rows.
#[derive(Default)]
pub struct Hints {
    pub tasks: Vec<TaskId>,
    pub groups: Vec<GroupId>,
    pub networks: bool,
    pub payloads: bool,
}

/// A node's own rows in the latest state.
#[derive(Default)]
pub struct Own {
    /// Only the tasks, payloads, networks and volumes are set.
    pub rows: Assignments,
    /// The names of the volumes that the tasks mount.
    pub mounted: BTreeSet<String>,
    /// Whether a task uses secrets or configs.
    pub has_files: bool,
}

impl Own {
    pub fn new(state: &State, node: NodeId, ingress: &BTreeSet<NetworkId>) -> Self {
        let tasks = state.tasks_on_node(node).map(|task| task.id).collect();
        let groups = state.volume_groups().map(|group| group.id).collect();
        let mut own = Self::default();
        own.follow(state, node, ingress, Hints { tasks, groups, networks: true, payloads: true });
        own
    }

    /// Updates the rows, and returns how soon the node must learn about it.
    pub fn follow(&mut self, state: &State, node: NodeId, ingress: &BTreeSet<NetworkId>, mut hints: Hints) -> Urgency {
        let before = self.rows.clone();
        let (mut has_other_networks, mut has_other_mounts) = (false, false);
        for id in hints.tasks {
            let (old, new) = (before.tasks.get(id), state.task(id).and_then(|task| rows::task(state, task, node)));
            let on = |task: Option<&AssignedTask>| -> Vec<NetworkId> {
                task.into_iter().flat_map(rows::networks_of).collect()
            };
            has_other_networks |= id == edge_of(node) || on(old) != on(new.as_ref());
            for task in old.into_iter().chain(new.as_ref()) {
                hints.payloads |= has_files(task);
                has_other_mounts |= task.spec.volume_mounts().next().is_some();
            }
            match new {
                Some(task) => self.rows.tasks.insert(task),
                None => self.rows.tasks.remove(id),
            }
        }
        if hints.payloads {
            self.rows.payloads = rows::payloads(state, &self.rows.tasks);
            self.has_files = self.rows.tasks.iter().any(has_files);
        }
        if hints.networks || has_other_networks {
            let wanted = rows::network_ids(state, node, &self.rows.tasks, ingress);
            let unwanted = before.networks.iter().filter(|network| !wanted.contains(&network.id));
            unwanted.for_each(|network| self.rows.networks.remove(network.id));
            for id in wanted.into_iter().filter(|id| hints.networks || !before.networks.contains(*id)) {
                match state.network(id) {
                    Some(network) => self.rows.networks.insert(rows::network(network)),
                    None => self.rows.networks.remove(id),
                }
            }
        }
        if has_other_mounts {
            let mounted = rows::mounted(&self.rows.tasks);
            let names: Vec<&String> = mounted.symmetric_difference(&self.mounted).collect();
            if !names.is_empty() {
                let groups =
                    state.volume_groups().filter(|group| names.iter().any(|name| group.volumes.contains(*name)));
                hints.groups.extend(groups.map(|group| group.id));
            }
            self.mounted = mounted;
        }
        for id in hints.groups {
            match state.volume_group(id).and_then(|group| rows::volume(state, group, node, &self.mounted)) {
                Some(orders) => self.rows.volumes.insert(orders),
                None => self.rows.volumes.remove(id),
            }
        }
        urgency(&before, &self.rows)
    }

    /// Returns the tasks that wait for other nodes to withdraw them, or may do so.
    pub fn stopping(&self) -> impl Iterator<Item = &AssignedTask> {
        self.rows.tasks.iter().filter(|task| task.stop_at > 0 && !task.state.is_terminal())
    }

    /// Returns whether `new` lets a task stop that must still wait according to `old`.
    pub fn is_released(&self, old: &Settled, new: &Settled) -> bool {
        self.stopping().any(|task| old.of(task) < task.stop_at && task.stop_at <= new.of(task))
    }

    /// Returns the part of `all` that the stopping tasks need.
    pub fn settled(&self, all: &Settled) -> Settled {
        let attachments = self.stopping().flat_map(|task| &task.attachments);
        let needed: BTreeSet<NetworkId> = attachments.map(|attachment| attachment.network).collect_tree();
        let networks = all.networks.iter().copied().filter(|(network, _)| needed.contains(network)).collect();
        Settled { everywhere: all.everywhere, networks }
    }
}

fn has_files(task: &AssignedTask) -> bool {
    !task.spec.task.container.files.is_empty()
}

fn urgency(before: &Assignments, after: &Assignments) -> Urgency {
    if (&before.networks, &before.payloads, &before.volumes) != (&after.networks, &after.payloads, &after.volumes) {
        return Urgency::Now;
    }
    let of_tasks = after.tasks.changes(&before.tasks).map(|change| match change {
        // A new state alone echoes the worker's own report. The worker needs it only when the task runs or has ended.
        Change::Changed { old, new } if *new == (AssignedTask { state: new.state, ..old.clone() }) => {
            if new.state < TaskState::Running { Urgency::Never } else { Urgency::Paced }
        }
        _ => Urgency::Now,
    });
    of_tasks.max().unwrap_or(Urgency::Never)
}
