//! Reads the records of stacks and of the data of services. `docs/internals/design/stacks.md` explains them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::level::stored::{HOME_LEVEL, ROUND_LEVEL};
use rswarm_types::service::Service;
use rswarm_types::service_data::{DataKind, DataPath, ServiceData};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{FolderState, ProjectFolder, StackRecord};
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;
use rswarm_types::volume::{BackupResult, BackupSettings, EntryId, FolderInPlace, Phase, Restore, VolumeGroup};

use crate::State;
use crate::settle::stands_for_folder;
use crate::volumes::{SLOT, is_instance_of};

impl State {
    /// Returns whether all containers of a project's service have ended by themselves. `up` starts the same ones again.
    #[must_use]
    pub fn has_ended_containers(&self, service: &Service) -> bool {
        let tasks = || self.tasks_of_service(service.id).filter(|task| task.desired < DesiredState::Remove);
        self.level() >= HOME_LEVEL
            && service.spec.is_compose()
            && !service.spec.mode.is_job()
            && tasks().any(|task| task.spec_version == service.spec_version && task.has_started())
            && !tasks().any(|task| task.is_live())
    }

    pub fn stack(&self, name: &str) -> Option<&StackRecord> {
        self.stacks.get(name).map(|row| &*row.record)
    }

    /// Returns the records of all stacks, ordered by name. There are none below feature level 6.
    pub fn stacks(&self) -> impl Iterator<Item = &StackRecord> {
        self.stacks.values().map(|row| &*row.record)
    }

    pub fn stack_of(&self, spec: &ServiceSpec) -> Option<&StackRecord> {
        self.stack(spec.stack()?)
    }

    /// Returns the service with exactly this name, unless it is being removed.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.service(*self.indexes.service_names.get(name)?).filter(|service| !service.removing)
    }

    /// Returns the node on which a project's service runs while that node can take it.
    pub fn preferred_home(&self, spec: &ServiceSpec) -> Option<rswarm_types::NodeId> {
        let is_single = !spec.mode.is_global() && spec.tasks_at_most() <= 1;
        let follows = spec.is_compose() && is_single && spec.task.placement.preferences.is_empty();
        self.host_of(self.stack_of(spec).filter(|stack| stack.stays_together && follows)?.home?)
    }

    /// Returns the site at which a project's service runs while a node there can take it.
    pub fn preferred_site(&self, spec: &ServiceSpec) -> Option<String> {
        let follows = self.has_sites() && spec.is_compose() && spec.task.placement.preferences.is_empty();
        let home = self.stack_of(spec).filter(|stack| stack.stays_together && follows)?.home?;
        Some(self.node(self.host_of(home)?)?.site.clone())
    }

    /// Returns the services of a stack that are not being removed, without its one-off jobs.
    pub fn members(&self, stack: &str) -> Vec<&Arc<Service>> {
        self.services_labelled_with_stack(stack).filter(|own| !own.removing && !own.spec.is_one_off()).collect()
    }

    /// Returns a stack's members and its one-off jobs.
    pub fn users_of_data<'a>(&'a self, stack: &str) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        self.services_labelled_with_stack(stack).filter(|own| !own.removing)
    }

    pub fn all_service_data(&self) -> impl Iterator<Item = &ServiceData> {
        self.service_data.values().map(|row| &*row.record)
    }

    /// Returns the data of a service. The stacks `a` and `a_b` can both have had a service `a_b_db`.
    pub fn data_of(&self, spec: &ServiceSpec) -> Option<&ServiceData> {
        let data = &*self.service_data.get(&spec.name)?.record;
        (data.stack == spec.stack().unwrap_or_default()).then_some(data)
    }

    /// Returns the data of a stack's services, including removed ones.
    pub fn data_of_stack(&self, stack: &str) -> Vec<&ServiceData> {
        let prefix = format!("{stack}_");
        let near = self.service_data.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        near.map(|(_, row)| &*row.record).filter(|data| data.stack == stack).collect()
    }

    /// Returns the data that only one-off jobs have recorded for a stack.
    pub fn data_of_jobs(&self, stack: &str) -> Option<&ServiceData> {
        self.service_data.get(&ServiceData::name_for_jobs(stack)).map(|row| &*row.record)
    }

    /// Returns the single files that a stack's services write on its home although they travel, as before level 8.
    pub fn writable_originals(&self, stack: &str) -> Vec<String> {
        let files = self.members(stack).into_iter().flat_map(|own| &own.spec.task.container.files);
        files
            .filter_map(|file| file.original.as_ref())
            .filter(|own| own.is_writable)
            .map(|own| own.path.clone())
            .collect()
    }

    /// Returns the names of the volumes behind a path that the cluster knows, for all slots.
    pub fn volumes_behind(&self, path: &DataPath) -> Vec<String> {
        let source = path.mount.volume_source();
        if !path.mount.is_named_volume() && path.mount.bind.volume.is_empty() {
            return Vec::new();
        }
        let Some((start, _)) = source.split_once(SLOT) else {
            let is_known = self.group_of_volume(source).is_some() || self.locations_of(source).next().is_some();
            return (is_known || !path.mount.bind.volume.is_empty()).then(|| source.clone()).into_iter().collect();
        };
        let mut names: Vec<&String> = self.locations_with_prefix(start.to_owned()).map(|one| &one.volume).collect();
        names.dedup();
        names.into_iter().filter(|name| is_instance_of(source, name)).cloned().collect()
    }

    /// Returns whether the data behind a path may still exist. No node reports the end of a folder.
    pub fn exists(&self, data: &ServiceData, path: &DataPath) -> bool {
        if path.kind == DataKind::Temporary {
            let mut tasks = self.service_named(&data.service).into_iter().flat_map(|own| self.tasks_of_service(own.id));
            return tasks.any(|task| task.is_live() && task.has_run());
        }
        !path.mount.is_named_volume() || !self.volumes_behind(path).is_empty()
    }

    /// Describes the data behind a path for users: `volume shop_db on node n1`.
    pub fn describe(&self, service: &str, path: &DataPath) -> String {
        if path.kind == DataKind::Temporary {
            return "an anonymous volume, which ends with its task".to_owned();
        }
        let name = path.mount.source.replace(SLOT, "1");
        let place = self.location(&name, service, Slot::Number(1)).or_else(|| self.locations_of(&name).last());
        let node = place.map(|place| format!(" on node {}", self.node_name(place.node))).unwrap_or_default();
        if path.mount.is_named_volume() { format!("volume {name}{node}") } else { format!("{name}{node}") }
    }

    /// Returns the stack whose backup target protects a volume.
    pub fn protector_of(&self, volume: &str) -> Option<&StackRecord> {
        if let Some(group) = self.group_of_volume(volume).filter(|group| group.host_path.is_some()) {
            return self.saver_of(group).map(|item| item.stack);
        }
        let is_behind =
            |path: &DataPath| path.kind != DataKind::Foreign && is_instance_of(path.mount.volume_source(), volume);
        // As in `data_of_stack`, a service with only the stack's label does not count.
        let is_member =
            |data: &ServiceData| data.service.strip_prefix(&data.stack).is_some_and(|it| it.starts_with('_'));
        let records =
            self.records_near(volume).into_iter().filter(|data| is_member(data) && data.paths.iter().any(is_behind));
        let protects = |stack: &&StackRecord| !stack.backup.is_empty() && !Self::is_without_backup(stack, volume);
        records.filter_map(|data| self.stack(&data.stack)).filter(protects).min_by_key(|stack| &stack.name)
    }

    /// Returns whether a stack's files exclude a volume from backups.
    pub fn is_without_backup(stack: &StackRecord, volume: &str) -> bool {
        stack.without_backup.iter().any(|name| is_instance_of(name, volume))
    }

    /// Returns whether the backups of a volume's group lack it, because of `backup: none`.
    pub fn is_left_out(&self, volume: &str) -> bool {
        let is_listed = |stack: &StackRecord| stack.left_out.iter().any(|name| is_instance_of(name, volume));
        self.stacks().any(is_listed)
            && self.protector_of(volume).is_none()
            && self.volume_policy(volume).is_none_or(|policy| policy.settings.backup.is_none())
    }

    /// Returns whether a volume is the data of other stacks only. A group can span stacks, and a volume can pass from a
    /// removed service to another stack.
    pub fn belongs_elsewhere(&self, volume: &str, stack: &str) -> bool {
        let has_it =
            |data: &&ServiceData| data.paths.iter().any(|path| is_instance_of(path.mount.volume_source(), volume));
        let mut writers: Vec<&ServiceData> = self.records_near(volume).into_iter().filter(has_it).collect();
        if writers.iter().any(|data| self.service_named(&data.service).is_some()) {
            writers.retain(|data| self.service_named(&data.service).is_some());
        }
        !writers.is_empty() && writers.iter().all(|data| data.stack != stack)
    }

    /// Returns the settings for backups that these volumes get from a stack.
    pub fn stack_backup(&self, volumes: &[String]) -> Option<BackupSettings> {
        if let Some(group) = self.group_of_volume(volumes.first()?).filter(|group| group.host_path.is_some()) {
            return Some(BackupSettings::new(self.saver_of(group)?.target()?.to_owned()));
        }
        let stack = volumes.iter().find_map(|volume| self.protector_of(volume))?;
        Some(BackupSettings::new(stack.backup.clone()))
    }

    /// Returns the groups with a stack's data that have a backup target.
    pub fn protected_groups(&self, stack: &StackRecord) -> Vec<&Arc<VolumeGroup>> {
        let mut groups = self.groups_of_stack(&stack.name);
        groups.retain(|group| {
            self.volume_settings(group).backup.is_some()
                && group.volumes.iter().any(|name| !self.belongs_elsewhere(name, &stack.name))
        });
        groups
    }

    /// Returns the groups with a stack's data, ordered by id.
    pub fn groups_of_stack(&self, stack: &str) -> Vec<&Arc<VolumeGroup>> {
        let paths = self.data_of_stack(stack).into_iter().flat_map(|data| &data.paths);
        let groups = paths.flat_map(|path| self.volumes_behind(path)).filter_map(|name| self.group_of_volume(&name));
        let of_hosts = self.stack(stack).into_iter().flat_map(|stack| self.host_items(stack)).map(|item| item.group);
        groups.chain(of_hosts).map(|group| (group.id, group)).collect_tree::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns the members of a group that are still folders of a project, or its host path.
    pub fn folders_in_place(&self, group: &VolumeGroup) -> Vec<FolderInPlace> {
        let own = self.folders_of(group).into_iter().filter(|(_, folder)| folder.state == FolderState::InPlace);
        own.map(|(stack, folder)| FolderInPlace {
            volume: stack.volume_of(folder),
            path: folder.source.clone(),
            is_file: folder.is_file,
            is_of_host: false,
        })
        .chain(crate::host_paths::in_place(group))
        .collect()
    }

    /// Returns the folders of projects in a group that are at their paths, or can return there.
    pub fn folders_of(&self, group: &VolumeGroup) -> Vec<(&StackRecord, &ProjectFolder)> {
        let stacks = self.stacks_near(&group.volumes).into_iter();
        let all = stacks.flat_map(|stack| stack.folders.iter().map(move |folder| (stack, folder)));
        all.filter(|(_, folder)| matches!(folder.state, FolderState::InPlace | FolderState::Away))
            .filter(|(stack, folder)| group.volumes.contains(&stack.volume_of(folder)))
            .collect()
    }

    /// Returns why a folder's data must stay in a volume, also on its home.
    pub fn why_stays_volume(&self, stack: &StackRecord, folder: &ProjectFolder) -> Option<String> {
        let volume = stack.volume_of(folder);
        let names_it = |service: &&Arc<Service>| {
            let mut own = service.spec.named_volumes().filter(|mount| mount.source == volume);
            own.any(|mount| service.spec.stack() != Some(&stack.name) || !stands_for_folder(stack, folder, mount))
        };
        if let Some(service) = self.services_near(&[&volume]).into_iter().filter(|own| !own.removing).find(names_it) {
            return Some(format!("service {} mounts volume {volume}", service.spec.name));
        }
        let deployer = stack.is_changed_by_deployer.then(|| "a deployer has made the last change".to_owned());
        deployer.or_else(|| self.why_unmanageable(stack, folder))
    }

    /// Returns a volume's group and its restore, while the restore that began with this entry is under way.
    pub fn restore_of(&self, volume: &str, began: EntryId) -> Option<(&VolumeGroup, &Restore)> {
        let group = self.group_of_volume(volume)?;
        let Phase::Restoring(restore) = &group.phase else { return None };
        (restore.began == began).then_some((group, restore))
    }

    /// Returns the backups of a group that belong to save points. Retention keeps them.
    pub fn pinned_backups(&self, group: &VolumeGroup) -> Vec<String> {
        let stacks = self.stacks_near(&group.volumes).into_iter();
        let all = stacks.flat_map(|stack| &stack.save_points).flat_map(|point| &point.backups);
        let own = all.filter(|saved| saved.volumes.iter().any(|name| group.volumes.contains(name)));
        own.map(|saved| saved.snapshot.clone()).collect()
    }

    /// Returns the backups that a group's retention must keep. Its repository may also have the save points and the last
    /// backups of volumes that were removed from it.
    pub fn backups_to_keep(&self, group: &VolumeGroup) -> Vec<String> {
        let mut kept = [self.pinned_backups(group), group.backup.pinned.clone()].concat();
        let Some(stack) = self.protector_of(&group.name) else { return kept };
        for saved in stack.save_points.iter().flat_map(|point| &point.backups).chain(&stack.last_backups) {
            if !kept.contains(&saved.snapshot) {
                kept.push(saved.snapshot.clone());
            }
        }
        kept
    }

    /// Returns the groups whose backups a stack's open save point still lacks.
    pub fn unsaved_groups(&self, stack: &StackRecord) -> Vec<&Arc<VolumeGroup>> {
        let Some(point) = stack.open_save_point() else { return Vec::new() };
        let mut groups = self.groups_to_save(&stack.name);
        groups.retain(|group| {
            let status = &group.backup;
            let counts = |last: &&BackupResult| last.entry.index > point.asked && last.entry >= group.extended;
            let has_the_rest = |last: &BackupResult| {
                let is_exempt = |name: &String| last.missing.contains(name) || self.is_left_out(name);
                !last.missing.is_empty() && (!last.snapshot.is_empty() || group.volumes.iter().all(is_exempt))
            };
            let is_saved = status.last_success.as_ref().filter(counts).is_some()
                || status.last.as_ref().filter(counts).is_some_and(has_the_rest);
            // A repeated round replaces the backups of all its groups.
            let is_repeated =
                self.level() >= ROUND_LEVEL && status.running.as_ref().is_some_and(|run| run.is_save_point);
            !is_saved || is_repeated
        });
        groups
    }

    /// Returns whether a service's image waits for its stack's open save point: it differs from the one that the saved
    /// deploy had, or from the one that has last run on the service's data.
    pub fn has_unsaved_image(&self, stack: &StackRecord, spec: &ServiceSpec) -> bool {
        let Some(point) = stack.open_save_point() else { return false };
        let name = if spec.is_one_off() { spec.name_in_files() } else { &spec.name };
        let saved = self.deploy(&stack.name, point.deploy).and_then(|deploy| deploy.spec(name));
        let written = self.data_of_stack(&stack.name).into_iter().find(|data| data.service == name);
        let mut images = saved.map(|old| &old.task.container.image).into_iter().chain(written.map(|data| &data.image));
        let image = &spec.task.container.image;
        images.next() != Some(image) || images.any(|other| other != image)
    }

    /// Returns the data with the stack's backup target that the leader has yet to manage. It never manages a volume that
    /// tasks use on several nodes.
    pub fn unmanaged_data(&self, stack: &StackRecord) -> Vec<String> {
        let is_due = |name: &String| {
            let mut nodes = self.locations_of(name).filter(|one| one.has_run).map(|one| self.host_of(one.node));
            let is_on_one_node = nodes.next().is_none_or(|first| first.is_some() && nodes.all(|other| other == first));
            is_on_one_node && self.group_of_volume(name).is_none() && self.protector_of(name).is_some()
        };
        let members = self.users_of_data(&stack.name).filter(|service| !service.spec.mode.is_global());
        members.flat_map(|service| service.spec.volume_names(service.id, Slot::Number(1))).filter(is_due).collect()
    }

    /// Returns whether a service had this image before its stack's open save point, so that it need not wait for that.
    pub fn has_run_image(&self, spec: &ServiceSpec) -> bool {
        let Some(stack) = self.stack_of(spec) else { return true };
        let Some(point) = stack.open_save_point() else { return true };
        let saved = self.deploy(&stack.name, point.deploy).and_then(|deploy| deploy.spec(&spec.name));
        // An upgrade that was undone migrates the data again.
        if saved.is_some_and(|old| self.has_later_image(spec, old)) {
            return false;
        }
        let earlier = self.deploys_of(&stack.name).into_iter().filter(|deploy| deploy.number <= point.deploy);
        let images = earlier.filter_map(|deploy| deploy.spec(&spec.name)).map(|old| &old.task.container.image);
        images.chain(self.data_of(spec).map(|data| &data.image)).any(|image| *image == spec.task.container.image)
    }

    /// Returns whether the image of `spec` entered the stack's history after that of `other`, a spec of the same service.
    pub(crate) fn has_later_image(&self, spec: &ServiceSpec, other: &ServiceSpec) -> bool {
        let history = self.deploys_of(spec.stack().unwrap_or_default());
        let first_use = |image: &str| {
            let mut specs = history.iter().filter_map(|deploy| deploy.spec(&spec.name));
            specs.position(|old| old.task.container.image == image).unwrap_or(usize::MAX)
        };
        let image = &spec.task.container.image;
        // A service's revisions can reach further back than its stack's history.
        let predates_history = history.first().zip(self.service_named(&spec.name)).is_some_and(|(first, own)| {
            own.revisions.iter().any(|old| old.spec.task.container.image == *image && old.replaced_at < first.at)
        });
        let is_forgotten = first_use(image) == usize::MAX && predates_history;
        !is_forgotten && first_use(image) > first_use(&other.task.container.image)
    }

    /// Returns the groups of a save point. No new image touches the data of a removed service.
    pub(crate) fn groups_to_save(&self, stack: &str) -> Vec<&Arc<VolumeGroup>> {
        let used = self.data_of_stack(stack).into_iter().filter(|data| self.service_named(&data.service).is_some());
        let mut volumes: Vec<String> =
            used.flat_map(|data| &data.paths).flat_map(|path| self.volumes_behind(path)).collect();
        volumes.extend(self.users_of_data(stack).flat_map(|own| own.spec.volume_names(own.id, Slot::Number(1))));
        let mut groups = self.groups_of_stack(stack);
        groups.retain(|group| {
            let is_used = match group.host_path {
                Some(_) => !group.is_large_path() && group.owner.is_some_and(|node| self.needs_paths_of(stack, node)),
                None => group.volumes.iter().any(|name| volumes.contains(name)),
            };
            let has_backups =
                self.volume_settings(group).backup.is_some() && self.preparer_of(&group.volumes).is_none();
            is_used && (has_backups || group.awaits_survey())
        });
        groups
    }
}
