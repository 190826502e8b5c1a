//! Save points: a stack with a backup target is saved before a new image touches its data.

use std::sync::Arc;

use rswarm_types::command::Body;
use rswarm_types::history::Deploy;
use rswarm_types::level::stored::ROUND_LEVEL;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{SAME_UPGRADE, SavePoint, SavedGroup, StackRecord};
use rswarm_types::volume::{BackupResult, VolumeGroup};

use super::Draft;
use crate::State;

/// Number of save points that a stack keeps without their deploys. Users try several versions before they restore one.
const WITHOUT_DEPLOY_MAX: usize = 5;
/// Number of removed groups of volumes that a stack remembers.
const REMOVED_MAX: usize = 100;

impl Draft {
    /// Opens a save point in each stack in which a command has changed an image. A rollback needs one only if it
    /// repeats an upgrade.
    pub(super) fn open_save_points(&mut self, before: &State, body: &Body) {
        let moves_on = matches!(
            body,
            Body::DeployStack(_)
                | Body::CreateService { .. }
                | Body::UpdateService { rollback: false, .. }
                | Body::ReportImage(_)
        );
        let rolls_back = matches!(body, Body::RollBackStack(_) | Body::UpdateService { rollback: true, .. });
        if !(moves_on || rolls_back) || self.state.stacks.is_empty() {
            return;
        }
        if let Body::DeployStack(change) = body {
            self.retry_save_point(&change.name);
        }
        for id in self.changed.services.clone() {
            let Some(spec) = self.state.service(id).map(|service| &service.spec) else { continue };
            let Some(stack) = self.state.stack_of(spec).filter(|stack| !stack.backup.is_empty()) else { continue };
            // A restore keeps the present data as a copy.
            let repeats_upgrade = || {
                stack.restoring.is_empty()
                    && self.state.data_of(spec).is_none_or(|data| data.image != spec.task.container.image)
                    && before.service(id).is_some_and(|old| before.has_later_image(spec, &old.spec))
            };
            if rolls_back && !repeats_upgrade() {
                continue;
            }
            // The new image has never started, so the return to the old one is no upgrade.
            let waiting = before.stack(&stack.name).filter(|old| old.open_save_point().is_some());
            if self.state.level() >= ROUND_LEVEL && waiting.is_some_and(|old| !before.has_unsaved_image(old, spec)) {
                continue;
            }
            // A one-off job with a new image is often that image's migration.
            let name = if before.service(id).is_some() { &spec.name } else { spec.name_in_files() };
            let image = last_image(before, &stack.name, name);
            if spec.is_one_off() && (image.is_none() || before.service(id).is_some()) {
                continue;
            }
            // A deploy can record a stopped service's volumes and change its image at once, so the new state counts too.
            let has_data = !before.data_of_stack(&stack.name).is_empty()
                || before.service(id).is_some() && self.state.data_of(spec).is_some_and(|data| !data.paths.is_empty());
            if image != Some(&spec.task.container.image) && has_data {
                self.open_save_point(before, stack.clone());
            }
        }
    }

    /// Has the leader repeat the failed backups of an open save point at once.
    fn retry_save_point(&mut self, name: &str) {
        let Some(mut stack) = self.state.stack(name).filter(|_| self.state.level() >= ROUND_LEVEL).cloned() else {
            return;
        };
        let asked = stack.open_save_point().map_or(u64::MAX, |point| point.asked);
        let has_failed = |group: &&Arc<VolumeGroup>| {
            let last = group.backup.last.as_ref().filter(|_| group.backup.running.is_none());
            last.is_some_and(|last| last.entry.index > asked && last.snapshot.is_empty())
        };
        if self.state.unsaved_groups(&stack).iter().any(has_failed)
            && let Some(point) = stack.save_points.last_mut()
        {
            point.asked = self.index;
            self.put_stack(stack);
        }
    }

    fn open_save_point(&mut self, before: &State, mut stack: StackRecord) {
        // No new image has started while a save point is open, so that one still belongs to its deploy.
        let open = stack.save_points.pop_if(|point| point.backups.is_empty());
        let is_gone = |name: &&String| self.state.level() >= ROUND_LEVEL && !before.has_data_in(name);
        let removed = || stack.last_backups.iter().flat_map(|last| &last.volumes).filter(is_gone).cloned().collect();
        let lacks = open.as_ref().map_or_else(removed, |point| point.lacks.clone());
        let point = open.or_else(|| self.point_after_down(before, &stack)).unwrap_or_else(|| {
            // This command may have settled the history's specs anew, so the old specs match only if settled too.
            let mut entry = Self::scratch(before).present_entry(&stack.name);
            entry.services.iter_mut().for_each(|own| own.spec = self.state.settled(&own.spec));
            let deploy = self.entry_number(entry);
            let is_unchanged = |began: &u64| before.members(&stack.name).iter().all(|own| own.spec_version <= *began);
            let holds_from = self.begun_upgrade(before, &stack, deploy).filter(is_unchanged).unwrap_or(self.index);
            SavePoint { deploy, holds_from, ..SavePoint::default() }
        });
        stack.save_points.push(SavePoint { asked: self.index, lacks, ..point });
        self.put_stack(stack);
    }

    /// Returns the save point of a command that brings removed services back. Its deploy has their last images, and
    /// need not be the latest one: a project can return in steps, or with an image that never starts.
    fn point_after_down(&self, before: &State, stack: &StackRecord) -> Option<SavePoint> {
        let has_last_image =
            |spec: &Arc<ServiceSpec>| last_image(before, &stack.name, &spec.name) == Some(&spec.task.container.image);
        let names = self.state.users_of_data(&stack.name).map(|own| own.spec.name_in_files());
        let entries = names.filter_map(|name| {
            let all = entries_of_removed(before, &stack.name, name);
            all.into_iter().rfind(|entry| entry.spec(name).is_some_and(has_last_image))
        });
        let entry = entries.min_by_key(|entry| entry.number)?;
        let fits_data = entry.specs().all(has_last_image);
        let holds_from = self.begun_upgrade(before, stack, entry.number).or(fits_data.then_some(self.index))?;
        Some(SavePoint { deploy: entry.number, holds_from, ..SavePoint::default() })
    }

    /// Returns the log index at which an earlier command, such as a one-off job, has begun to upgrade a deploy, if no data
    /// was restored since. The save points of one upgrade share this index, and a rollback takes the first of them.
    fn begun_upgrade(&self, before: &State, stack: &StackRecord, deploy: u64) -> Option<u64> {
        let began = stack.save_points.last().filter(|last| deploy > 0 && last.deploy == deploy)?.holds_from;
        let first = stack.save_points.iter().find(|point| point.holds_from == began)?;
        let is_open = first.backups.iter().all(|saved| self.wall.since(saved.wall) < SAME_UPGRADE)
            && before.groups_of_stack(&stack.name).iter().all(|group| group.owned_since.index < began);
        is_open.then_some(began)
    }

    /// Returns the deploy whose save point may be the only one that the attempts at an upgrade have not damaged.
    pub(super) fn deploy_before_attempts(&self, stack: &str) -> Option<u64> {
        let record = self.state.stack(stack)?;
        let history: Vec<&Deploy> = self.state.deploys_of(stack).into_iter().map(|entry| &**entry).collect();
        let members: Vec<&ServiceSpec> = self.state.members(stack).into_iter().map(|own| &*own.spec).collect();
        record.before_first_attempt(&history, &members).map(|point| point.deploy)
    }

    /// Completes the open save point when all backups have succeeded, and drops those whose deploys are forgotten.
    pub(super) fn follow_save_points(&self, stack: &mut StackRecord) {
        if stack.backup.is_empty() {
            stack.save_points.retain(|point| !point.backups.is_empty());
        }
        // The history already has the new image, so the next `up` would not open the save point again.
        let awaits_up = self.state.users_of_data(&stack.name).next().is_none() && self.state.keeps_history(&stack.name);
        if !awaits_up && self.state.level() >= ROUND_LEVEL && !self.has_new_image(stack) {
            stack.save_points.retain(|point| !point.backups.is_empty());
        }
        if stack.open_save_point().is_some()
            && !awaits_up
            && self.state.unsaved_groups(stack).is_empty()
            && self.state.unmanaged_data(stack).is_empty()
        {
            let mut backups: Vec<SavedGroup> = self
                .state
                .groups_to_save(&stack.name)
                .into_iter()
                .flat_map(|group| self.saved_for_point(&stack.name, group))
                .collect();
            for lacking in stack.open_save_point().iter().flat_map(|point| &point.lacks) {
                backups.retain(|saved| saved.volumes != [lacking.as_str()]);
                backups.iter_mut().for_each(|saved| saved.volumes.retain(|name| name != lacking));
            }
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

    /// Returns whether a service has an image that waits for the open save point, or returns with one at the next `up`.
    fn has_new_image(&self, stack: &StackRecord) -> bool {
        let returning = stack.services.iter().filter_map(|listed| {
            entries_of_removed(&self.state, &stack.name, &listed.name).pop().and_then(|entry| entry.spec(&listed.name))
        });
        let present = self.state.users_of_data(&stack.name).map(|service| &service.spec);
        present.chain(returning).any(|spec| self.state.has_unsaved_image(stack, spec))
    }

    /// Drops the save points whose deploys have left the history. A removed stack may lose its history, whose numbers then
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

    /// Notes the last backup of a group that ends, in each stack with its volumes. The upgrade of a database may demand
    /// their removal, and its save point then lacks them.
    pub(super) fn remember_last_backup(&mut self, group: &VolumeGroup) {
        let state = self.state.clone();
        for old in state.stacks().filter(|stack| !stack.backup.is_empty()) {
            if state.groups_of_stack(&old.name).iter().all(|own| own.id != group.id) {
                continue;
            }
            let mut stack = old.clone();
            // If no backup followed a restore, only the backup from before the earlier removal has the data.
            let saved = group.backup.last_success.as_ref().map(|last| last.entry);
            for earlier in &mut stack.last_backups {
                if earlier.restored > saved && earlier.volumes.iter().any(|name| group.volumes.contains(name)) {
                    earlier.restored = None;
                }
            }
            stack.last_backups.extend(self.saved(&old.name, group));
            stack.last_backups.drain(..stack.last_backups.len().saturating_sub(REMOVED_MAX));
            self.put_stack(stack);
        }
    }

    /// Returns a group's backups for a save point. The last complete backup stands for the folders that are missing.
    fn saved_for_point(&self, stack: &str, group: &VolumeGroup) -> Vec<SavedGroup> {
        let mut complete = self.saved(stack, group);
        let last = group.backup.last.as_ref().filter(|last| !last.snapshot.is_empty() && !last.missing.is_empty());
        let Some((last, mut partial)) = last.and_then(|last| Some((last, self.saved_as(stack, group, last)?))) else {
            return complete.into_iter().collect();
        };
        partial.volumes.retain(|name| !last.missing.contains(name));
        complete.iter_mut().for_each(|saved| saved.volumes.retain(|name| last.missing.contains(name)));
        [partial].into_iter().chain(complete).collect()
    }

    fn saved(&self, stack: &str, group: &VolumeGroup) -> Option<SavedGroup> {
        self.saved_as(stack, group, group.backup.last_success.as_ref()?)
    }

    fn saved_as(&self, stack: &str, group: &VolumeGroup, last: &BackupResult) -> Option<SavedGroup> {
        let is_saved = |name: &&String| !self.state.belongs_elsewhere(name, stack) && !self.state.is_left_out(name);
        let (volumes, snapshot) = (group.volumes.iter().filter(is_saved).cloned().collect(), last.snapshot.clone());
        let target = self.state.volume_settings(group).backup?.target;
        Some(SavedGroup { volumes, target, snapshot, wall: last.wall, restored: None })
    }
}

/// Returns the image that a service has, or had before its removal.
fn last_image<'a>(state: &'a State, stack: &str, service: &str) -> Option<&'a String> {
    if let Some(present) = state.service_named(service) {
        return Some(&present.spec.task.container.image);
    }
    if let Some(data) = state.data_of_stack(stack).into_iter().find(|data| data.service == service) {
        return Some(&data.image);
    }
    Some(&entries_of_removed(state, stack, service).pop()?.spec(service)?.task.container.image)
}

/// Returns the entries with a service that was removed although its project's files still have it, oldest first.
fn entries_of_removed<'a>(state: &'a State, stack: &str, service: &str) -> Vec<&'a Arc<Deploy>> {
    let is_removed = state.service_named(service).is_none()
        && state.stack(stack).is_some_and(|own| own.lists(service))
        && state.keeps_history(stack);
    state.deploys_of(stack).into_iter().filter(|entry| is_removed && entry.spec(service).is_some()).collect()
}
