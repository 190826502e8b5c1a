//! Holds tasks back until this node has their managed volumes.

use std::collections::BTreeSet;

use rswarm_types::assignment::AssignedTask;
use rswarm_types::service_data::image_volumes;
use rswarm_types::sort::CollectExt;

use super::Agent;
use crate::plan::Orders;

impl Agent {
    /// Returns the paths at which the image of a prepared task gets volumes.
    pub(super) fn image_volumes_of(&self, id: rswarm_types::TaskId) -> Vec<String> {
        let Some(task) = self.assigned.get(&id).filter(|task| !task.is_standalone()) else { return Vec::new() };
        image_volumes(&self.host.image_volumes(&task.spec.task.container.image))
    }

    /// Notes which tasks mount a group that the keeper has not opened for the current orders.
    pub(super) fn hold_tasks(&mut self) {
        let Some(orders) = self.orders.clone() else { return };
        let open = self.shared.volumes.open.borrow().clone();
        let groups = orders.volumes.iter().map(|volume| &volume.group);
        let closed: BTreeSet<&String> = groups
            .filter(|group| open.get(&group.id) != Some(&group.entry))
            .flat_map(|group| &group.volumes)
            .collect_tree();
        if !std::mem::replace(&mut self.holds_tasks, !closed.is_empty()) && closed.is_empty() {
            return;
        }
        // The keeper decides with the ledger's orders only about the tasks that may start alone.
        let is_decided = |task: &&AssignedTask| self.trust == Orders::Fresh || task.starts_alone;
        let tasks: Vec<_> = orders.tasks.iter().filter(|task| !task.is_standalone()).filter(is_decided).collect();
        for task in tasks {
            let is_held = task.spec.volume_names(task.service, task.slot).iter().any(|name| closed.contains(name));
            if self.tasks.get(task.id).is_some_and(|local| local.is_held) != is_held {
                self.tasks.entry(task.id).is_held = is_held;
            }
        }
    }
}
