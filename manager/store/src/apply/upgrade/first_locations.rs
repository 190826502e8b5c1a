//! Records where each volume is when a cluster reaches feature level 5.

use std::sync::Arc;

use rswarm_types::sort::SortExt;
use rswarm_types::task::Task;

use crate::apply::Draft;
use crate::apply::locations::{has_started, is_on_its_node};

impl Draft {
    /// Fills the record from what level 4 knows, so that every task stays with the data that it has.
    pub(super) fn locate_all(&mut self) {
        let state = self.state.clone();
        let mut starts: Vec<Arc<Task>> = Vec::new();
        for service in state.services().filter(|service| service.spec.named_volumes().next().is_some()) {
            for history in state.restarts_of_service(service.id) {
                let Some(home) = &history.home else { continue };
                let (mut spec, slot, running_since) = (Arc::clone(&service.spec), history.slot, home.at);
                Arc::make_mut(&mut spec).task.container.mounts.retain(|mount| home.sources.contains(&mount.source));
                starts.push(Arc::new(Task {
                    service: service.id,
                    slot,
                    node: Some(home.node),
                    spec,
                    running_since,
                    ..Task::default()
                }));
            }
        }
        let is_user = |task: &&Arc<Task>| !task.spec.task.container.mounts.is_empty() && !task.is_attachment();
        starts.extend(state.tasks().filter(is_user).filter(|task| has_started(task)).cloned());
        starts.order_by_key(|task| (task.is_live() && is_on_its_node(task), task.running_since));
        starts.iter().for_each(|task| self.note_start(task, task.running_since, true));
        state.tasks().filter(is_user).filter(|task| is_on_its_node(task)).for_each(|task| self.note_claim(task));
        state.volume_groups().for_each(|group| self.locate_group(group));
    }
}
