//! Records that a project's folder has left its path, or has returned to it.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_types::NodeId;
use rswarm_types::command::StackChange;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::OPERATION_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::{BindOptions, Mount, MountKind, ServiceSpec};
use rswarm_types::stack::{FolderBind, FolderState, ProjectFolder, StackRecord};
use rswarm_types::volume::{FolderInPlace, Place, Restore, RestoreSource, VolumeGroup, VolumeLocation};

use super::Draft;
use crate::settle::path_inside;

impl Draft {
    /// Records that these volumes have replaced the folders for which they stood: until the data returns, or for good.
    pub(super) fn convert_folders(&mut self, volumes: &[String], is_for_good: bool) {
        let is_away = !is_for_good && self.state.level() >= OPERATION_LEVEL;
        self.edit_folders(volumes, |draft, stack, folder| match folder.state {
            FolderState::InPlace if is_away => {
                (folder.state, folder.binds) = (FolderState::Away, draft.binds_of(stack, folder));
            }
            FolderState::InPlace => folder.state = FolderState::Volume,
            _ => {}
        });
    }

    /// Records which folders a restore has put at their paths, and why it has left the other paths alone.
    pub(super) fn place_folders(&mut self, restore: &Restore) {
        for Place { folder: FolderInPlace { volume, path, .. }, refusal, .. } in &restore.places {
            if refusal.is_empty() {
                self.locate_folder(volume, path, restore.to);
            }
            self.edit_folders(std::slice::from_ref(volume), |_, _, folder| {
                folder.why_away.clone_from(refusal);
                if refusal.is_empty() {
                    folder.state = FolderState::InPlace;
                }
            });
        }
    }

    /// Records that a folder's writers have its data on this node. Otherwise, a new home would seem to lack it.
    fn locate_folder(&mut self, volume: &String, path: &str, node: NodeId) {
        let stacks = self.state.stacks_near(std::slice::from_ref(volume));
        let is_of_host = self.state.group_of_volume(volume).is_some_and(|group| group.host_path.is_some());
        let is_own = |one: &&VolumeLocation| {
            let is_lost = is_of_host && self.state.node(one.node).is_none();
            Path::new(&one.volume).starts_with(path) && (is_lost || stacks.iter().any(|stack| stack.name == one.stack))
        };
        let own: Vec<_> = self.state.locations_with_prefix(path.to_owned()).filter(is_own).cloned().collect();
        own.into_iter().for_each(|one| self.state.locations.put(VolumeLocation { node, left: None, ..one }));
    }

    /// Changes the folders for which these volumes stand.
    pub(super) fn edit_folders(&mut self, volumes: &[String], edit: impl Fn(&Self, &StackRecord, &mut ProjectFolder)) {
        let state = self.state.clone();
        for old in state.stacks_near(volumes) {
            let mut stack = old.clone();
            for folder in stack.folders.iter_mut().filter(|folder| volumes.contains(&old.volume_of(folder))) {
                edit(self, old, folder);
            }
            self.put_stack(stack);
        }
    }

    /// Returns the mounts of a folder in the stack's services and in its history, the latest first.
    fn binds_of(&self, stack: &StackRecord, folder: &ProjectFolder) -> Vec<FolderBind> {
        let present = self.state.users_of_data(&stack.name).map(|service| &service.spec);
        let history = self.state.deploys_of(&stack.name);
        let specs = present.chain(history.iter().rev().flat_map(|deploy| deploy.specs()));
        let mut binds = with_binds_of(folder, specs.map(AsRef::as_ref));
        // A folder without services and history has the mount that a compose file gives it by default.
        let bind = BindOptions { create_source: true, project_path: folder.path.clone(), ..BindOptions::default() };
        let usual = FolderBind { mount: Mount { bind, ..Mount::default() }, ..FolderBind::default() };
        binds.extend(binds.is_empty().then_some(usual));
        binds
    }

    /// Has the leader return the folders whose data is on the stack's home; `only` limits that to some volumes.
    pub(super) fn ask_folders_home(&self, stack: &mut StackRecord, only: Option<&[String]>) {
        let (old, home) = (stack.clone(), stack.home.and_then(|home| self.state.host_of(home)));
        for folder in stack.folders.iter_mut().filter(|folder| folder.state == FolderState::Away) {
            let volume = old.volume_of(folder);
            if only.is_none_or(|volumes| volumes.contains(&volume)) {
                let is_at_home =
                    home.is_some() && self.state.group_of_volume(&volume).is_some_and(|it| it.owner == home);
                folder.is_returning = is_at_home && self.state.why_stays_volume(&old, folder).is_none();
                folder.why_away.clear();
            }
        }
    }

    /// Returns whether the command comes with a token that is not an admin's.
    pub(super) fn is_by_deployer(&self) -> bool {
        let rights = self.token.and_then(|token| self.state.rights_of(self.state.token(token)?, self.wall));
        rights.is_some_and(|rights| !rights.is_admin())
    }

    /// Lets an admin's deploy in the project's folder on the home bring the folders back. On a new machine, that deploy
    /// also says where the project is now.
    pub(super) fn follow_checkout(&mut self, change: &StackChange) {
        let Some(mut stack) = self.state.stack(&change.name).cloned() else { return };
        if change.is_run() || self.is_by_deployer() {
            return;
        }
        // A service that this deploy leaves out may still run a deployer's program.
        let volumes: Vec<String> = stack.folders.iter().map(|folder| stack.volume_of(folder)).collect();
        let is_left_out = |service: &Service| {
            let is_deployed = change.services.iter().any(|new| new.spec.name == service.spec.name);
            !is_deployed && !service.removing && service.spec.named_volumes().any(|own| volumes.contains(&own.source))
        };
        stack.is_changed_by_deployer &= self.state.services_near(&volumes).into_iter().any(|own| is_left_out(own));
        let home = stack.home.and_then(|home| self.state.node(self.state.host_of(home)?));
        let is_home = |host: &String| home.is_some_and(|home| home.description.hostname == *host);
        let is_away = |folder: &ProjectFolder| folder.state == FolderState::Away;
        if let Some(project) = change.project.as_ref().filter(|project| is_home(&project.origin.host))
            && stack.folders.iter().any(is_away)
        {
            let is_left =
                stack.origin.as_ref().is_none_or(|old| !is_home(&old.host) || old.folder == project.origin.folder);
            let is_unused = stack.folders.iter().all(|folder| folder.state.is_volume() || !folder.is_written);
            if is_unused && (is_left || project.vanished.contains(&stack.name)) {
                stack.origin = Some(project.origin.clone());
                for folder in stack.folders.iter_mut().filter(|folder| is_away(folder)) {
                    let inner = Path::new(&folder.path).strip_prefix(".").ok().filter(|inner| !inner.starts_with(".."));
                    let source = inner.map(|inner| Path::new(&project.origin.folder).join(inner));
                    let source = source.map(|path| path.components().as_path().display().to_string());
                    folder.source = source.unwrap_or_else(|| folder.source.clone());
                }
            }
            let is_inside = |folder: &ProjectFolder| Path::new(&folder.source).starts_with(&project.origin.folder);
            let own = stack.folders.iter().filter(|folder| is_inside(folder));
            let volumes: Vec<String> = own.map(|folder| stack.volume_of(folder)).collect();
            self.ask_folders_home(&mut stack, Some(&volumes));
        }
        self.put_stack(stack);
    }

    /// Returns the paths that a restore on `to` may fill. `new_home` is the home that a stack gets with the restore.
    pub(super) fn places(
        &self,
        group: &VolumeGroup,
        to: NodeId,
        source: &RestoreSource,
        new_home: Option<(&str, NodeId)>,
    ) -> Vec<Place> {
        let volumes: &[String] = match source {
            _ if self.state.level() < OPERATION_LEVEL => &[],
            RestoreSource::Snapshot(source) if source.volume.is_none() => &source.volumes,
            RestoreSource::Kept { id, volume: None } => {
                let mut all = self.state.volume_groups().flat_map(|group| &group.kept);
                all.find(|kept| kept.id == *id).map_or(&[], |kept| &kept.volumes)
            }
            RestoreSource::Volumes { volumes, .. } => volumes,
            _ => &[],
        };
        let mut places = Vec::new();
        for (stack, folder) in self.state.folders_of(group) {
            let given = new_home.filter(|(name, _)| *name == stack.name).map(|(_, home)| home);
            let is_home = given.or(stack.home).and_then(|home| self.state.host_of(home)) == Some(to);
            let stays = folder.state == FolderState::InPlace && group.owner == Some(to);
            let is_arriving = !stays && is_home && self.state.why_stays_volume(stack, folder).is_none();
            let volume = stack.volume_of(folder);
            if (stays || is_arriving) && volumes.contains(&volume) {
                let (path, project) = (folder.source.clone(), project_of(folder));
                let folder = FolderInPlace { volume, path, is_file: folder.is_file, is_of_host: false };
                let project =
                    if self.state.disks_in(group, &folder).next().is_some() { String::new() } else { project };
                places.push(Place { folder, project, is_arriving, ..Place::default() });
            }
        }
        if let Some(folder) = crate::host_paths::in_place(group).filter(|folder| volumes.contains(&folder.volume)) {
            let replaces = !matches!(source, RestoreSource::Snapshot(source) if !source.replaces);
            places.push(Place { folder, is_arriving: group.owner != Some(to), replaces, ..Place::default() });
        }
        for place in places.iter_mut().filter(|_| self.state.level() >= SAFE_DEFAULTS_LEVEL) {
            // Unlike a backup, a volume has these paths too.
            if !matches!(source, RestoreSource::Volumes { .. }) {
                place.spared = self.state.paths_apart(group, &place.folder, to);
            }
            let stacks = self.state.stacks_near(std::slice::from_ref(&place.folder.volume));
            place.spared.extend(stacks.into_iter().flat_map(own_files));
        }
        places
    }
}

/// Returns the mounts of a folder in these specs, followed by its other recorded ones.
pub(super) fn with_binds_of<'a>(
    folder: &ProjectFolder,
    specs: impl Iterator<Item = &'a ServiceSpec>,
) -> Vec<FolderBind> {
    let new = specs.flat_map(|spec| {
        let mounts = spec.task.container.mounts.iter();
        let own = mounts.filter(|mount| mount.kind == MountKind::Bind && path_inside(folder, mount).is_some());
        own.map(|mount| FolderBind { service: spec.name_in_files().to_owned(), mount: mount.clone() })
    });
    let key = |bind: &FolderBind| (bind.service.clone(), bind.mount.target.clone(), path_inside(folder, &bind.mount));
    let mut seen = BTreeSet::new();
    new.chain(folder.binds.iter().cloned()).filter(|bind| seen.insert(key(bind))).collect()
}

/// Returns the project's folder on the home. For a path outside of it, this is the nearest folder around both.
fn project_of(folder: &ProjectFolder) -> String {
    let depth = Path::new(&folder.path).components().filter(|part| matches!(part, std::path::Component::Normal(_)));
    Path::new(&folder.source).ancestors().nth(depth.count()).unwrap_or(Path::new("/")).display().to_string()
}

/// Returns the compose files and the files of variables of a stack. A deploy before level 8 has recorded fewer.
fn own_files(stack: &StackRecord) -> Vec<String> {
    let names = stack.compose_files.iter().map(String::as_str).chain([".env"]);
    let known =
        names.filter_map(|name| Some(Path::new(&stack.origin.as_ref()?.folder).join(name).display().to_string()));
    known.chain(stack.own_files.iter().cloned()).collect()
}
