//! Reports where the data of tasks is, and holds them back until this node has their managed volumes.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::service_data::image_volumes;
use rswarm_types::sort::CollectExt;
use rswarm_types::task::TaskStatus;

use super::{Agent, Done};
use crate::plan::{Container, Local, Orders, Work};

impl Agent {
    /// Returns the paths at which the image of a prepared task gets volumes.
    pub(super) fn image_volumes_of(&self, id: TaskId) -> Vec<String> {
        let Some(task) = self.assigned.get(&id).filter(|task| !task.is_standalone()) else { return Vec::new() };
        let mut paths = image_volumes(&self.host.image_volumes(&task.spec.task.container.image));
        paths.retain(|path| task.spec.volume_around(path).is_none());
        paths
    }

    /// Reports the mounts of a running container whose data is not where its spec suggests. They decide whether its slot
    /// waits for this node.
    pub(super) fn look_at_mounts(&mut self, id: TaskId) {
        let local = self.tasks.get(id).filter(|local| !local.has_known_mounts && !local.status.state.is_terminal());
        let Some(&Container::Running { pid, .. }) = local.and_then(|local| local.container.as_ref()) else { return };
        let Some(task) = self.assigned.get(&id).filter(|task| !task.is_standalone()) else { return };
        if self.orders.as_ref().is_none_or(|orders| orders.node.level < SAFE_DEFAULTS_LEVEL) {
            return;
        }
        let (shared_mounts, disk_mounts) = self.host.unusual_mounts(task, pid);
        let local = self.local(id);
        local.has_known_mounts = true;
        let status = TaskStatus { shared_mounts, disk_mounts, ..local.status.clone() };
        if status != local.status {
            self.report(id, status);
        }
    }

    /// Begins to move the files of a task's inner volumes, if it has just ended. Returns whether there are any.
    pub(super) fn begin_merge(&mut self, id: TaskId) -> bool {
        let is_due =
            |local: &Local| !local.has_merged_volumes && !local.status.state.is_terminal() && local.container.is_some();
        let task = self.assigned.get(&id).filter(|_| self.tasks.get(id).is_some_and(is_due));
        let Some(task) = task.filter(|task| self.host.has_inner_volumes(task)).cloned() else { return false };
        let host = Arc::clone(&self.host);
        self.spawn(id, async move {
            host.merge_inner_volumes(&task).await;
            Done::Merged
        });
        let local = self.local(id);
        (local.work, local.has_merged_volumes) = (Some(Work::Other), true);
        true
    }

    /// Notes which tasks mount a group that the keeper has not opened for the current orders.
    pub(super) fn hold_tasks(&mut self) {
        let Some(orders) = self.orders.clone() else { return };
        let open = self.shared.volumes.open.borrow().clone();
        let groups = orders.volumes.iter().map(|volume| &volume.group);
        let groups: Vec<_> = groups.filter(|group| open.get(&group.id) != Some(&group.entry)).collect();
        let closed: BTreeSet<&String> = groups.iter().flat_map(|group| &group.volumes).collect_tree();
        let own = groups.iter().filter(|group| group.owner == Some(orders.node.id));
        let paths: Vec<_> = own.filter_map(|group| group.host_path.as_ref()).filter(|host| host.has_data()).collect();
        if !std::mem::replace(&mut self.holds_tasks, !closed.is_empty()) && closed.is_empty() {
            return;
        }
        // The keeper decides with the ledger's orders only about the tasks that may start alone.
        let is_decided = |task: &&AssignedTask| self.trust == Orders::Fresh || task.starts_alone;
        let tasks: Vec<_> = orders.tasks.iter().filter(|task| !task.is_standalone()).filter(is_decided).collect();
        for task in tasks {
            let is_held = task.spec.volume_names(task.service, task.slot).iter().any(|name| closed.contains(name))
                || paths.iter().any(|host| task.spec.reaches(&host.path));
            if self.tasks.get(task.id).is_some_and(|local| local.is_held) != is_held {
                self.tasks.entry(task.id).is_held = is_held;
            }
        }
    }
}
