//! Save points: a stack with a backup target is saved before a new image touches its data.

use std::time::Duration;

use rswarm_types::command::Body;
use rswarm_types::stack::{SavePoint, SavedGroup, StackRecord};
use rswarm_types::volume::VolumeGroup;

use super::Draft;
use crate::State;

/// Number of save points that a stack keeps from before a `down`. Users try several versions before they restore one.
const WITHOUT_DEPLOY_MAX: usize = 5;
/// Time within which a one-off job with a new image and the next deploy count as one upgrade.
const SAME_UPGRADE: Duration = Duration::from_secs(24 * 3_600);

impl Draft {
    /// Opens a save point in each stack in which a command has changed an image. Rollbacks never wait for one.
    pub(super) fn open_save_points(&mut self, before: &State, body: &Body) {
        let moves_on = matches!(
            body,
            Body::DeployStack(_)
                | Body::CreateService { .. }
                | Body::UpdateService { rollback: false, .. }
                | Body::ReportImage(_)
        );
        if !moves_on || self.state.stacks.is_empty() {
            return;
        }
        for id in self.changed.services.clone() {
            let Some(spec) = self.state.service(id).map(|service| &service.spec) else { continue };
            let Some(stack) = self.state.stack_of(spec).filter(|stack| !stack.backup.is_empty()) else { continue };
            // A one-off job with a new image is often that image's migration.
            let name = if before.service(id).is_some() { &spec.name } else { spec.name_in_files() };
            let running = before.service_named(name).map(|old| &old.spec.task.container.image);
            let known = || before.data_of_stack(&stack.name).into_iter().find(|data| data.service == name);
            let image = running.or_else(|| known().map(|data| &data.image));
            if spec.is_one_off() && (image.is_none() || before.service(id).is_some()) {
                continue;
            }
            if image != Some(&spec.task.container.image) && !before.data_of_stack(&stack.name).is_empty() {
                self.open_save_point(before, stack.clone());
            }
        }
    }

    fn open_save_point(&mut self, before: &State, mut stack: StackRecord) {
        // No new image has started while a save point is open, so that one still belongs to its deploy.
        let open = stack.save_points.pop_if(|point| point.backups.is_empty());
        let point = open.unwrap_or_else(|| {
            // This command may have settled the history's specs anew, so the old specs match only if settled too.
            let mut entry = Self::scratch(before).present_entry(&stack.name);
            entry.services.iter_mut().for_each(|own| own.spec = self.state.settled(&own.spec));
            let deploy = self.entry_number(entry);
            let holds_from = self.begun_upgrade(before, &stack, deploy).unwrap_or(self.index);
            SavePoint { deploy, holds_from, ..SavePoint::default() }
        });
        stack.save_points.push(SavePoint { asked: self.index, ..point });
        self.put_stack(stack);
    }

    /// Returns the log index at which a one-off job has begun an upgrade, if no service has changed since, and no data
    /// was restored. The save points of one upgrade share this index, and a rollback takes the first of them.
    fn begun_upgrade(&self, before: &State, stack: &StackRecord, deploy: u64) -> Option<u64> {
        let began = stack.save_points.last().filter(|last| deploy > 0 && last.deploy == deploy)?.holds_from;
        let first = stack.save_points.iter().find(|point| point.holds_from == began)?;
        let is_open = first.backups.iter().all(|saved| self.wall.since(saved.wall) < SAME_UPGRADE)
            && before.members(&stack.name).iter().all(|own| own.spec_version < began)
            && before.groups_of_stack(&stack.name).iter().all(|group| group.owned_since.index < began);
        is_open.then_some(began)
    }

    /// Completes the open save point when all backups have succeeded, and drops those whose deploys are forgotten.
    pub(super) fn follow_save_points(&self, stack: &mut StackRecord) {
        if stack.backup.is_empty() {
            stack.save_points.retain(|point| !point.backups.is_empty());
        }
        if stack.open_save_point().is_some()
            && self.state.unsaved_groups(stack).is_empty()
            && self.state.unmanaged_data(stack).is_empty()
        {
            let backups: Vec<SavedGroup> = self
                .state
                .groups_to_save(&stack.name)
                .into_iter()
                .filter_map(|group| self.saved(&stack.name, group))
                .collect();
            if let Some(point) = stack.save_points.pop().filter(|_| !backups.is_empty()) {
                // A second attempt saves what the first one has damaged, so the first save point of a deploy stays too.
                let first =
                    stack.save_points.iter().find(|older| older.deploy == point.deploy).map(|older| older.asked);
                let of_job = stack.save_points.iter().find(|older| older.holds_from == point.holds_from);
                let kept = [first, of_job.map(|older| older.asked)];
                stack.save_points.retain(|older| {
                    older.deploy == 0 || older.deploy != point.deploy || kept.contains(&Some(older.asked))
                });
                stack.save_points.push(SavePoint { backups, ..point });
            }
        }
        self.expire_save_points(stack);
    }

    /// Drops the save points whose deploys have left the history. `down` forgets the whole history, and its numbers then
    /// start again, so the latest save points stay without a number.
    fn expire_save_points(&self, stack: &mut StackRecord) {
        let mut later = stack.save_points.len();
        stack.save_points.retain_mut(|point| {
            later -= 1;
            if self.state.deploy(&stack.name, point.deploy).is_none() {
                point.deploy = 0;
            }
            point.deploy > 0 || later < WITHOUT_DEPLOY_MAX
        });
    }

    fn saved(&self, stack: &str, group: &VolumeGroup) -> Option<SavedGroup> {
        let (last, target) = (group.backup.last_success.as_ref()?, self.state.volume_settings(group).backup?.target);
        let volumes = group.volumes.iter().filter(|name| !self.state.belongs_elsewhere(name, stack)).cloned().collect();
        Some(SavedGroup { volumes, target, snapshot: last.snapshot.clone(), wall: last.wall })
    }
}
