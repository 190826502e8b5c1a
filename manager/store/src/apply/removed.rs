//! Keeps what a stack needs to undo the removal of its volumes.

use rswarm_types::service_data::ServiceData;
use rswarm_types::stack::{RemovedGroup, StackRecord};
use rswarm_types::volume::{Phase, RestoreSource, VolumeGroup};

use super::Draft;
use crate::volumes::is_instance_of;

impl Draft {
    /// Records a group's backups in its stacks before its deletion, so that `stack restore` finds them.
    pub(super) fn remember_removed(&mut self, group: &VolumeGroup) {
        let state = self.state.clone();
        let Some(backup) = state.volume_settings(group).backup else { return };
        let mut repositories = group.former_repositories().to_vec();
        repositories.extend(group.backup.repositories.contains(&backup.target).then(|| group.name.clone()));
        if repositories.is_empty() {
            return;
        }
        let folders = state.folders_in_place(group);
        for old in state.stacks() {
            if state.groups_of_stack(&old.name).iter().all(|own| own.id != group.id) {
                continue;
            }
            let mut volumes = group.volumes.clone();
            volumes.retain(|name| folders.iter().all(|folder| folder.volume != *name));
            volumes.retain(|name| !state.belongs_elsewhere(name, &old.name));
            if volumes.is_empty() {
                continue;
            }
            let mut stack = old.clone();
            stack.removed.retain(|earlier| earlier.volumes.iter().all(|name| !volumes.contains(name)));
            let (target, repositories) = (backup.target.clone(), repositories.clone());
            let writers =
                state.data_of_stack(&old.name).into_iter().filter_map(|data| part_of(data, &volumes)).collect();
            stack.removed.push(RemovedGroup { volumes, target, repositories, node: group.owner, writers });
            self.put_stack(stack);
        }
    }

    /// Records that removed volumes have got the data of a backup. `group` is their record during the restore.
    pub(super) fn note_restore(&mut self, stack: &mut StackRecord, group: &VolumeGroup) {
        let Phase::Restoring(restore) = &group.phase else { return };
        let RestoreSource::Snapshot(source) = &restore.source else { return };
        for last in &mut stack.last_backups {
            if last.volumes.iter().all(|name| source.volumes.contains(name)) {
                last.restored.get_or_insert(restore.began);
            }
        }
        // The next deploy must guard and save this data, although no task has used it since.
        let mut own = source.volumes.clone();
        own.retain(|name| !self.state.belongs_elsewhere(name, &stack.name));
        for writer in stack.removed.iter().flat_map(|gone| &gone.writers).filter_map(|data| part_of(data, &own)) {
            self.add_paths(writer);
        }
    }

    /// Adds earlier paths to a service's record, unless it has other data there now.
    fn add_paths(&mut self, mut earlier: ServiceData) {
        match self.state.service_data.get(&earlier.service).map(|row| ServiceData::clone(&row.record)) {
            None => self.put_service_data(earlier),
            Some(mut data) if data.stack == earlier.stack => {
                earlier.paths.retain(|path| data.paths.iter().all(|known| known.mount.target != path.mount.target));
                data.paths.append(&mut earlier.paths);
                self.put_service_data(data);
            }
            Some(_) => {}
        }
    }
}

/// Returns a service's record with only the paths of these volumes, if it has any.
fn part_of(data: &ServiceData, volumes: &[String]) -> Option<ServiceData> {
    let mut part = ServiceData { left: Vec::new(), consents: Vec::new(), ..data.clone() };
    part.paths.retain(|path| volumes.iter().any(|name| is_instance_of(path.mount.volume_source(), name)));
    (!part.paths.is_empty()).then_some(part)
}
