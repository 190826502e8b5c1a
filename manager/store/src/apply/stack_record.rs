//! Keeps the record of each stack, and the specs in step with it.

use std::path::Path;
use std::sync::Arc;

use rswarm_types::command::{Answer, StackChange};
use rswarm_types::history::Deploy;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::{HOME_LEVEL, OPERATION_LEVEL, PROJECT_LABELS_LEVEL, RECORD_LEVEL};
use rswarm_types::service::Service;
use rswarm_types::service_data::ServiceData;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::port_access::LeftAccess;
use rswarm_types::spec::{COMPOSE_LABEL, Mount, STACK_LABEL, ServiceSpec};
use rswarm_types::stack::{
    FolderState, ListedService, Meaning, NO_BACKUP, ProjectFolder, SourceFile, StackEdit, StackRecord, StackVerb,
};
use rswarm_types::task::Task;
use rswarm_types::volume::{Origin, VolumeGroup};
use rswarm_types::{NodeId, Refusal};

use super::Draft;
use crate::State;
use crate::settle::settle_mount;

impl Draft {
    /// Records what a deploy says about its stack. Call this before its services change.
    pub(super) fn record_deploy(&mut self, change: &StackChange) -> Result<(), Refusal> {
        if self.state.level() < RECORD_LEVEL {
            return Ok(());
        }
        let mut stack = self.own_stack(&change.name);
        let specs: Vec<&ServiceSpec> = change.services.iter().map(|new| &*new.spec).collect();
        let is_down = self.state.members(&stack.name).is_empty();
        // Older clients do not say that they had `--here`, but it needs a stack that is down.
        let relocates = change.project.as_ref().map_or(is_down, |project| project.relocates);
        if let Some(home) = specs.iter().find_map(|spec| home_in_label(spec)) {
            let is_lost = stack.home.and_then(|home| self.state.host_of(home)).is_none();
            if relocates || stack.home.is_none() || !stack.uses_home && (is_down || is_lost) {
                self.relocate(&mut stack, home)?;
            }
        }
        let files = change.project.as_ref().map_or(&[][..], |project| &project.files);
        let has_level = self.state.level() >= SAFE_DEFAULTS_LEVEL;
        let originals = if has_level { self.state.writable_originals(&stack.name) } else { Vec::new() };
        for mount in specs.iter().flat_map(|spec| &spec.task.container.mounts) {
            let is_file = files.contains(&mount.bind.project_path) || originals.contains(&mount.source);
            note_folder(&mut stack, mount, is_file, relocates);
        }
        self.record_mounts(&mut stack, change)?;
        for folder in stack.folders.iter_mut().filter(|folder| folder.state == FolderState::Away) {
            folder.binds = super::folders::with_binds_of(folder, specs.iter().copied());
        }
        stack.services = specs.iter().filter(|spec| !spec.is_one_off()).map(|spec| listed(spec)).collect();
        stack.services.extend(change.others.iter().cloned());
        if specs.iter().any(|spec| spec.is_compose()) {
            stack.stays_together |= self.state.stack(&stack.name).is_none();
            stack.meaning = Meaning::Compose;
        }
        if let Some(sites) = change.chosen_sites() {
            stack.port_sites.clone_from(sites);
        }
        if let Some(project) = &change.project {
            for folder in &mut stack.folders {
                let follows = project.following.contains(&folder.path);
                if follows || project.staying.contains(&folder.path) {
                    folder.follows_project = Some(follows);
                }
            }
            // A deploy from another copy, as in CI, must not hide a later rename of the folder with the data.
            let is_copy = stack.origin.as_ref().is_some_and(|old| !old.is_same_folder(&project.origin));
            if !is_copy || relocates || stack.folders.iter().all(|folder| !folder.is_written) {
                stack.origin = Some(project.origin.clone());
                if let Some(source) = change.source.as_ref().filter(|_| self.state.level() >= PROJECT_LABELS_LEVEL) {
                    stack.compose_files.clone_from(&source.compose);
                }
            }
        }
        let keeps_backups = change.is_run() && self.state.stack(&stack.name).is_some();
        if !keeps_backups {
            stack.left_out = self.left_out(&stack, change);
            stack.without_backup.clone_from(&change.without_backup);
            // The deploy creates the volumes that it still needs, and the others are no longer the stack's data.
            // An open restore must stay repeatable, and the services that a deploy leaves out may need their volumes.
            let is_mounted = |name: &String| {
                let mut mounts = specs.iter().flat_map(|spec| spec.volume_mounts());
                mounts.any(|mount| crate::volumes::is_instance_of(mount.volume_source(), name))
            };
            let awaited: Vec<String> = stack.volumes_to_restore().cloned().collect();
            stack.removed.retain_mut(|group| {
                if group.volumes.iter().all(|name| !awaited.contains(name)) {
                    group.volumes.retain(|name| !change.others.is_empty() && !is_mounted(name));
                }
                !group.volumes.is_empty()
            });
        }
        match change.backup.as_str() {
            _ if keeps_backups => {}
            "" if self.state.stack(&stack.name).is_none() => {
                let default = self.state.backup_targets().find(|target| target.is_default);
                stack.backup = default.map(|target| target.name.clone()).unwrap_or_default();
            }
            "" => {}
            NO_BACKUP => stack.backup.clear(),
            target if self.state.backup_target(target).is_some() => target.clone_into(&mut stack.backup),
            target => return Err(Refusal::not_found("backup target", target)),
        }
        self.put_stack(stack);
        self.record_stopped_services(&change.name);
        self.settle_data(&change.name);
        Ok(())
    }

    /// Keeps the host's files from the stacks whose containers a deployer has changed: later edits do not reach them,
    /// and their folders stay away.
    pub(super) fn note_deployers_change(&mut self, before: &State) {
        let is_changed = |new: &&Arc<Service>| before.service(new.id).is_none_or(|old| old.spec.task != new.spec.task);
        let changed = self.changed.services.iter().filter_map(|id| self.state.service(*id)).filter(is_changed);
        let stacks = changed.filter_map(|service| self.state.stack_of(&service.spec));
        for mut stack in stacks.cloned().collect::<Vec<_>>() {
            stack.is_changed_by_deployer = self.state.level() >= OPERATION_LEVEL && !stack.folders.is_empty();
            stack.folders.iter_mut().for_each(|folder| folder.is_returning = false);
            self.put_stack(StackRecord { source_files: Vec::new(), ..stack });
        }
    }

    /// Records the files of a deploy's secrets and configs, and forgets those with other content now. Call this after
    /// the secrets and configs have changed.
    pub(super) fn record_source_files(&mut self, change: &StackChange) {
        let Some(stack) = self.state.stack(&change.name) else { return };
        let sent = change.project.iter().flat_map(|project| &project.source_files).filter_map(|file| {
            let payload = self.state.find_payload(file.kind, &file.name).ok()?;
            // After an update by hand, the file has the old content.
            let is_source = payload.replaced_deploy.is_empty();
            is_source.then(|| SourceFile { id: payload.id, version: payload.latest(), ..file.clone() })
        });
        let mut source_files: Vec<SourceFile> = sent.collect();
        let is_kept = |old: &&SourceFile| {
            self.state.payload(old.id).is_some_and(|payload| payload.latest() == old.version)
                && source_files.iter().all(|new| new.id != old.id)
        };
        let kept: Vec<SourceFile> = stack.source_files.iter().filter(is_kept).cloned().collect();
        source_files.extend(kept);
        source_files.order_by_key(|file| file.id);
        if source_files != stack.source_files {
            self.put_stack(StackRecord { source_files, ..stack.clone() });
        }
    }

    /// Records what a takeover says about its data. Call this after its services have changed. The services of a swarm
    /// belong to several stacks.
    pub(super) fn record_takeover(&mut self, change: &StackChange) {
        let Some(takeover) = &change.takeover else { return };
        for name in change.services.iter().filter_map(|new| new.spec.stack()) {
            self.put_stack(StackRecord { copied_volumes: takeover.copied_volumes.clone(), ..self.own_stack(name) });
        }
        if !takeover.stopped_data.is_empty() {
            self.record_taken_over(&change.name, &takeover.stopped_data);
        }
    }

    /// Makes a node the home, to which the user has copied the project's folders.
    fn relocate(&mut self, stack: &mut StackRecord, home: NodeId) -> Result<(), Refusal> {
        if stack.home.replace(home).is_none_or(|old| old == home) {
            return Ok(());
        }
        for folder in stack.folders.iter().filter(|folder| !folder.state.is_volume()) {
            if self.state.group_of_volume(&stack.volume_of(folder)).is_some() {
                return Err(Refusal::Conflict(format!(
                    "the cluster manages {} of stack {1}, so no copy can replace it\n       \
                     move it: rswarm stack move {1} NODE; or if its node is lost: rswarm stack restore {1}",
                    folder.path, stack.name
                )));
            }
            let uses: Vec<_> = self
                .state
                .locations_of(&folder.source)
                .filter(|one| one.stack == stack.name)
                .map(crate::locations::key)
                .collect();
            uses.iter().for_each(|key| self.state.locations.remove(key));
        }
        Ok(())
    }

    pub(super) fn edit_stack(&mut self, edit: &StackEdit) -> Result<Answer, Refusal> {
        let name = &edit.stack;
        let mut stack = self.own_stack(name);
        match edit.verb {
            StackVerb::RemoveWithVolumes => return self.remove_with_volumes(name),
            _ if self.state.stack(name).is_none() => return Err(Refusal::not_found("stack", name)),
            StackVerb::Expire => return self.expire_stack(name),
            StackVerb::ManageFolders => self.manage_folders(&mut stack, &edit.names)?,
            StackVerb::SetHome => stack.home = Some(self.node(edit.node.unwrap_or_default())?.id),
            StackVerb::AwaitRestores => stack.restoring.clone_from(&edit.names),
            StackVerb::SkipSavePoint => stack.save_points.retain(|point| !point.backups.is_empty()),
            StackVerb::Forget => stack = self.forget_stack(&stack)?,
            StackVerb::Stop | StackVerb::Start | StackVerb::Restart => {
                return self.switch_services(edit).map(|()| Answer::Done);
            }
        }
        self.put_stack(stack);
        Ok(Answer::Done)
    }

    /// Removes the records of a stack's data, and returns an empty record for the stack.
    pub(super) fn forget_stack(&mut self, stack: &StackRecord) -> Result<StackRecord, Refusal> {
        let name = &stack.name;
        if !self.state.members(name).is_empty() {
            return Err(Refusal::Conflict(format!("stack {name} still has services; first: rswarm stack rm {name}")));
        }
        stack.saved_paths.iter().for_each(|saved| self.drop_saved_path(name, saved));
        let groups = self.state.groups_of_stack(name);
        if let Some(group) =
            groups.iter().find(|group| group.host_path.is_some() || !self.state.folders_in_place(group).is_empty())
        {
            return Err(Refusal::Conflict(format!(
                "the cluster still manages folders of stack {name}; first: rswarm volume update --unmanage {}",
                group.name
            )));
        }
        let services: Vec<String> = self.state.data_of_stack(name).iter().map(|data| data.service.clone()).collect();
        for service in &services {
            self.state.drop_service_data(service);
        }
        self.forget_tags(name);
        // The data stays, so an unprepared copy must stay closed. A removal that has begun goes on.
        let (unprepared, removal) = (stack.unprepared.clone(), stack.removal.clone());
        Ok(StackRecord { name: name.clone(), unprepared, removal, ..StackRecord::default() })
    }

    /// Lets these folders belong to groups of volumes; no paths = all that can.
    fn manage_folders(&self, stack: &mut StackRecord, paths: &[String]) -> Result<(), Refusal> {
        if let Some(path) = paths.iter().find(|path| stack.folders.iter().all(|folder| folder.path != **path)) {
            return Err(Refusal::invalid(
                format!("folder \"{path}\""),
                "no deploy of this stack has used such a folder; name it as the file does",
            ));
        }
        for at in 0..stack.folders.len() {
            // Only `--to-volume` names its folders.
            if stack.folders[at].state == FolderState::Away && paths.contains(&stack.folders[at].path) {
                (stack.folders[at].state, stack.folders[at].is_returning) = (FolderState::Volume, false);
            }
            let folder = &stack.folders[at];
            if folder.state != FolderState::Plain || !paths.is_empty() && !paths.contains(&folder.path) {
                continue;
            }
            match self.state.why_unmanageable(stack, folder) {
                None => stack.folders[at].state = FolderState::InPlace,
                Some(_) if paths.is_empty() => {}
                Some(why) => return Err(Refusal::invalid(format!("folder \"{}\"", folder.path), why)),
            }
        }
        Ok(())
    }

    /// Updates the stacks with data in a group that is about to be stored.
    pub(super) fn follow_group(&mut self, group: &VolumeGroup) {
        let old = self.state.volume_group(group.id).cloned().unwrap_or_default();
        if group.host_path.is_some()
            && (&old.host_path, old.entry, old.is_marked) != (&group.host_path, group.entry, group.is_marked)
        {
            let names: Vec<String> =
                self.state.stacks_near(&group.volumes).iter().map(|own| own.name.clone()).collect();
            names.iter().for_each(|name| self.touch_stack(name));
        }
        if (&old.volumes, old.owned_since, &old.backup.last) == (&group.volumes, group.owned_since, &group.backup.last)
        {
            return;
        }
        // An older client copies a folder itself, and then has the cluster manage the copy.
        if group.owner.is_some() {
            self.edit_folders(&group.volumes, |_, _, folder| {
                if folder.state == FolderState::Plain {
                    folder.state = FolderState::Volume;
                }
            });
        }
        let is_restored = matches!(group.origin, Origin::Restored { .. }) && old.origin != group.origin;
        let state = self.state.clone();
        for stack in state.stacks().filter(|stack| {
            let has_data =
                !stack.folders.is_empty() || !stack.mount_backups.is_empty() || !stack.saved_paths.is_empty();
            has_data || !stack.backup.is_empty() || !stack.restoring.is_empty() || stack.unprepared.is_some()
        }) {
            let mut stack = stack.clone();
            stack.restoring.retain(|volume| !(is_restored && group.volumes.contains(volume)));
            if is_restored {
                self.note_restore(&mut stack, &old);
            }
            self.touch_stack(&stack.name);
            self.put_stack(stack);
        }
    }

    /// Gives the stacks of a host that has joined again its new node as their home.
    pub(super) fn follow_rejoin(&mut self, node: NodeId, former: &[NodeId]) {
        let has_moved = |home: NodeId| former.contains(&home) && self.state.host_of(home) == Some(node);
        let moved: Vec<StackRecord> =
            self.state.stacks().filter(|stack| stack.home.is_some_and(has_moved)).cloned().collect();
        for stack in moved {
            self.put_stack(StackRecord { home: Some(node), ..stack });
        }
    }

    pub(super) fn own_stack(&self, name: &str) -> StackRecord {
        self.state
            .stack(name)
            .cloned()
            .unwrap_or_else(|| StackRecord { name: name.to_owned(), ..StackRecord::default() })
    }

    /// Remembers the lists of a service that is removed, or of the ports and domains that its `next` version lacks. Docker's client
    /// renames a service by removing it first.
    pub(super) fn remember_ports(&mut self, spec: &ServiceSpec, next: Option<&ServiceSpec>) {
        /// Maximum number of entries that a stack remembers.
        const LEFT_MAX: usize = 100;
        let Some(stack) = spec.stack().filter(|_| !spec.is_one_off()).and_then(|name| self.state.stack(name)) else {
            return;
        };
        if stack.left_ports.is_empty() && spec.endpoint.access.is_empty() {
            return;
        }
        let (mut stack, mut own) = (stack.clone(), LeftAccess::of(spec));
        // The present service knows better than what is left of earlier ones.
        for left in &mut stack.left_ports {
            left.endpoint.ports.retain(|port| !spec.endpoint.publishes(port.published));
            left.domains.retain(|name| !own.domains.contains(name));
        }
        if let Some(next) = next {
            own.endpoint.ports.retain(|port| !next.endpoint.publishes(port.published));
            let staying = LeftAccess::of(next).domains;
            own.domains.retain(|name| !staying.contains(name));
        }
        stack.left_ports.extend((!own.endpoint.access.is_empty()).then_some(own));
        stack
            .left_ports
            .retain(|left| !left.domains.is_empty() || left.endpoint.ports.iter().any(|port| port.published > 0));
        stack.left_ports.drain(..stack.left_ports.len().saturating_sub(LEFT_MAX));
        self.put_stack(stack);
    }

    /// Has [`Self::refresh_stacks`] look at a stack at the end of this entry.
    pub(super) fn touch_stack(&mut self, name: &str) {
        if !name.is_empty() && self.state.level() >= RECORD_LEVEL {
            self.touched_stacks.insert(name.to_owned());
        }
    }

    pub(super) fn put_stack(&mut self, stack: StackRecord) {
        let old = self.own_stack(&stack.name);
        if self.state.stack(&stack.name) == Some(&stack) {
            return;
        }
        let concerns_volumes = (&old.backup, &old.without_backup, &old.folders, &old.save_points, &old.restoring)
            != (&stack.backup, &stack.without_backup, &stack.folders, &stack.save_points, &stack.restoring)
            || (&old.last_backups, &old.left_out) != (&stack.last_backups, &stack.left_out)
            || (old.round_asked, &old.operation) != (stack.round_asked, &stack.operation)
            || old.unprepared != stack.unprepared
            || (&old.saved_paths, &old.mount_backups) != (&stack.saved_paths, &stack.mount_backups);
        // A path that leaves this stack may get the target of another one.
        let left = old.saved_paths.iter().filter(|saved| !stack.saved_paths.contains(saved));
        self.changed.groups.extend(left.filter_map(|saved| Some(self.state.group_of_volume(&saved.volume)?.id)));
        // Waiting services may go on now. A plan lists the changed services, so a new wait marks none.
        let is_saved = old.open_save_point().is_some() && stack.open_save_point().is_none();
        let holds = |record: &StackRecord| record.operation.as_ref().is_some_and(|own| own.holds_tasks());
        let is_restored = !old.restoring.is_empty() && stack.restoring.is_empty();
        if is_saved || is_restored || holds(&old) != holds(&stack) || old.unprepared != stack.unprepared {
            self.changed.services.extend(self.state.users_of_data(&stack.name).map(|service| service.id));
        }
        // Nodes read these for a boot without managers.
        if (&old.source_files, old.home) != (&stack.source_files, stack.home) && self.state.level() >= HOME_LEVEL {
            self.changed.stacks.insert(stack.name.clone());
        }
        self.touch_stack(&stack.name);
        self.state.put_stack(stack);
        if concerns_volumes {
            self.renew_groups(&old.name);
        }
    }

    /// Lets the leader and the nodes read the settings of a stack's groups again.
    fn renew_groups(&mut self, stack: &str) {
        self.changed.stacks.insert(stack.to_owned());
        self.changed.groups.extend(self.state.groups_of_stack(stack).iter().map(|group| group.id));
    }

    /// Brings the touched stacks up to date. A change of a record touches its stack again, until nothing changes.
    pub(super) fn refresh_stacks(&mut self) {
        while let Some(name) = self.touched_stacks.pop_first() {
            self.forget_missing_data(&ServiceData::name_for_jobs(&name));
            let is_down = self.latest_entry(&name).is_some() && self.state.members(&name).is_empty();
            if is_down && !self.state.keeps_history(&name) {
                self.forget_history(&name);
            }
            self.record_stopped_services(&name);
            self.follow_host_paths(&name);
            let mut stack = self.own_stack(&name);
            self.derive_folders(&mut stack);
            self.drop_unneeded_copy(&mut stack);
            stack.unprepared.take_if(|copy| self.is_prepared(&name, copy));
            let members = self.state.members(&name);
            if let Some(member) = members.first() {
                stack.meaning =
                    if members.iter().any(|own| own.spec.is_compose()) { Meaning::Compose } else { Meaning::Swarm };
                stack.home = stack.home.or_else(|| home_in_label(&member.spec));
                stack.uses_home = members.iter().any(|own| own.spec.is_at_home())
                    || stack.folders.iter().any(|folder| !folder.state.is_volume());
            } else if !self.has_remains(&stack) {
                self.state.drop_stack(&name);
                continue;
            }
            self.follow_save_points(&mut stack);
            let has_facts = stack.meaning == Meaning::Compose || !stack.folders.is_empty();
            self.put_stack(stack);
            if has_facts {
                self.settle_data(&name);
                self.settle_specs(&name);
            }
            self.follow_stack_backup(&name);
        }
    }

    /// Returns whether a stack without services still needs its record.
    fn has_remains(&self, stack: &StackRecord) -> bool {
        let mut volumes = ["folder", "file"]
            .iter()
            .flat_map(|kind| self.state.locations_with_prefix(format!("{}_{kind}.", stack.name)));
        // A project's backups go on after `down -v`. A new record would get only the default target.
        let has_own_target = self.state.backup_target(&stack.backup).is_some_and(|target| !target.is_default);
        stack.uses_home
            || stack.open_operation().is_some()
            || stack.unprepared.is_some()
            || stack.expiry.is_some()
            || stack.removal.is_some()
            || stack.meaning == Meaning::Compose && has_own_target
            || !stack.folders.is_empty()
            || !stack.port_sites.is_empty()
            || !stack.left_ports.is_empty()
            || !stack.admin_lists.is_empty()
            || !stack.typed_guards.is_empty()
            || !stack.saved_paths.is_empty()
            || stack.removed.iter().any(|group| self.state.backup_target(&group.target).is_some())
            || !stack.copied_volumes.is_empty()
            || self.state.keeps_history(&stack.name)
            || !self.state.data_of_stack(&stack.name).is_empty()
            || self.state.services_labelled_with_stack(&stack.name).next().is_some()
            || stack.meaning == Meaning::Compose && volumes.next().is_some()
    }

    /// Marks the folders that tasks have written, and forgets those without users and without data.
    fn derive_folders(&self, stack: &mut StackRecord) {
        if stack.folders.is_empty() {
            return;
        }
        let data = self.state.data_of_stack(&stack.name);
        let members: Vec<_> =
            self.state.services_labelled_with_stack(&stack.name).filter(|own| !own.removing).collect();
        stack.folders.retain_mut(|folder| {
            let is_own = |mount: &Mount| mount.bind.project_path == folder.path || mount.source == folder.source;
            let is_mounted = members.iter().flat_map(|own| &own.spec.task.container.mounts).any(is_own);
            folder.is_written |= data.iter().flat_map(|own| &own.paths).any(|path| is_own(&path.mount));
            is_mounted || folder.is_written || folder.state != FolderState::Plain
        });
        if !stack.backup.is_empty() {
            // Without paths, nothing is refused.
            self.manage_folders(stack, &[]).unwrap_or_default();
        }
        for own in stack.mount_backups.clone().into_iter().filter(|own| !["", NO_BACKUP].contains(&own.target.as_str()))
        {
            if stack.folders.iter().any(|folder| folder.path == own.path && folder.state == FolderState::Plain) {
                // `stack data` names the reason for a refusal.
                self.manage_folders(stack, &[own.path]).unwrap_or_default();
            }
        }
    }

    /// Marks the folders that a one-off job writes, which ties the stack to its home.
    pub(super) fn note_written_folders(&mut self, spec: &ServiceSpec) {
        let Some(mut stack) = self.state.stack_of(spec).cloned() else { return };
        let written = || spec.task.container.mounts.iter().filter(|mount| !mount.read_only);
        for folder in stack.folders.iter_mut().filter(|it| written().any(|mount| mount.bind.project_path == it.path)) {
            folder.is_written = true;
            stack.uses_home |= !folder.state.is_volume();
        }
        self.put_stack(stack);
    }

    /// Points the recorded paths to the present places of their folders.
    fn settle_data(&mut self, name: &str) {
        let state = self.state.clone();
        for old in state.data_of_stack(name) {
            let mut data = old.clone();
            for path in data.paths.iter_mut().chain(&mut data.left) {
                // Records have no labels, which tell a settled mount from one by name.
                if path.mount.volume.no_copy {
                    path.mount.volume.labels.insert(STACK_LABEL.to_owned(), name.to_owned());
                }
                settle_mount(state.stack(name), &old.service, &mut path.mount);
                path.mount.volume.labels.clear();
            }
            self.put_service_data(data);
        }
    }

    /// Settles all specs of a stack. They keep their versions, because each task keeps the data that it has.
    fn settle_specs(&mut self, name: &str) {
        let state = self.state.clone();
        for old in state.services_labelled_with_stack(name) {
            let mut service = Service::clone(old);
            let revisions = service.revisions.iter_mut().map(|revision| &mut revision.spec);
            for spec in revisions.chain(&mut service.previous).chain([&mut service.spec]) {
                *spec = state.settled(spec);
            }
            if service.spec != old.spec {
                self.settle_tasks(old, &service.spec);
            }
            if service != **old {
                self.put_service(service);
            }
        }
        for old in state.deploys_of(name) {
            let mut deploy = Deploy::clone(old);
            deploy.services.iter_mut().for_each(|own| own.spec = state.settled(&own.spec));
            if deploy != **old {
                self.state.put_deploy(deploy);
            }
        }
    }

    fn settle_tasks(&mut self, old: &Service, new: &Arc<ServiceSpec>) {
        let mut tasks: Vec<Arc<Task>> = self.state.tasks_of_service(old.id).cloned().collect();
        tasks.order_by_key(|task| std::cmp::Reverse((task.is_live(), task.created)));
        for task in tasks {
            let spec = if task.spec == old.spec { Arc::clone(new) } else { self.state.settled(&task.spec) };
            let task = Task { spec, ..Task::clone(&task) };
            if task.spec_version == old.spec_version {
                self.locate_new_volumes(&task);
            }
            self.note_task(&task);
            self.state.put_task(task);
        }
    }
}

impl crate::State {
    /// Returns why a folder can have no backup and cannot move by itself.
    pub fn why_unmanageable(&self, stack: &StackRecord, folder: &ProjectFolder) -> Option<String> {
        let contains = |outer: &ProjectFolder, inner: &ProjectFolder| Path::new(&inner.path).starts_with(&outer.path);
        let others = || stack.folders.iter().filter(|other| other.path != folder.path);
        if let Some(outer) = others().find(|outer| contains(outer, folder)) {
            return Some(format!("it is inside {}; name that folder", outer.path));
        }
        if let Some(inner) = others().find(|inner| contains(folder, inner) && inner.state != FolderState::Plain) {
            return Some(format!("it contains {}, which is managed by itself", inner.path));
        }
        if !stack.folders.iter().any(|inner| contains(folder, inner) && inner.is_written) {
            return Some("no task has written it".to_owned());
        }
        // The node copies as root, so a deployer could replace the folder with a link to any other one.
        let mut open =
            self.allowances().flat_map(|allowance| &allowance.allowed).filter_map(|allowed| allowed.writable_folder());
        let open =
            open.find(|open| Path::new(&folder.source).parent().is_some_and(|parent| parent.starts_with(open)))?;
        Some(format!("deployers can write {open}"))
    }
}

pub(super) fn home_in_label(spec: &ServiceSpec) -> Option<NodeId> {
    spec.labels.get(COMPOSE_LABEL)?.parse().ok()
}

pub(super) fn listed(spec: &ServiceSpec) -> ListedService {
    ListedService { name: spec.name.clone(), image_name: spec.image_name().to_owned() }
}

/// Adds a mounted path of the project to the record. Data stays where it is, unless the project `relocates`.
pub(super) fn note_folder(stack: &mut StackRecord, mount: &Mount, is_file: bool, relocates: bool) {
    let (path, source) = (&mount.bind.project_path, mount.source.clone());
    if path.is_empty() {
        return;
    }
    match stack.folders.binary_search_by(|folder| folder.path.cmp(path)) {
        Err(at) => {
            stack.folders.insert(at, ProjectFolder { path: path.clone(), source, is_file, ..ProjectFolder::default() })
        }
        Ok(at) => {
            let known = &mut stack.folders[at];
            let is_plain = known.state == FolderState::Plain;
            known.is_file |= is_file && is_plain;
            if relocates || is_plain && !known.is_written {
                known.source = source;
            }
        }
    }
}
