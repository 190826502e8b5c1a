//! Reads the records of the host paths in the backups of stacks. `apply/volume/host_paths.rs` writes them.

use std::path::Path;
use std::sync::Arc;

use rswarm_types::NodeId;
use rswarm_types::service::Service;
use rswarm_types::spec::{ServiceSpec, system_paths};
use rswarm_types::stack::{NO_BACKUP, StackRecord};
use rswarm_types::volume::{FolderInPlace, HostData, PathKind, Phase, SavedPath, VolumeGroup, is_inside};

use crate::State;

/// The folders in which a target has its repositories.
const REPOSITORY_FOLDERS: [&str; 3] = ["check", "cluster", "volumes"];

/// A host path in a stack's backups.
#[derive(Clone, Copy)]
pub struct HostItem<'a> {
    pub stack: &'a StackRecord,
    pub saved: &'a SavedPath,
    pub group: &'a Arc<VolumeGroup>,
    pub host: &'a HostData,
}

impl<'a> HostItem<'a> {
    /// Returns the target that the stack has for the path.
    pub fn target(&self) -> Option<&'a str> {
        self.stack.target_for(&self.host.path, &self.saved.source)
    }

    fn names_target(&self) -> bool {
        !self.stack.backup_setting(&self.host.path, &self.saved.source).is_empty()
    }
}

impl State {
    pub fn host_items<'a>(&'a self, stack: &'a StackRecord) -> impl Iterator<Item = HostItem<'a>> {
        stack.saved_paths.iter().filter_map(move |saved| {
            let group = self.group_of_volume(&saved.volume)?;
            Some(HostItem { stack, saved, group, host: group.host_path.as_ref()? })
        })
    }

    /// Returns a host path as each of its stacks has it, in the order of their names.
    pub fn items_of(&self, group: &VolumeGroup) -> Vec<HostItem<'_>> {
        let stacks = self.stacks_near(&group.volumes).into_iter();
        stacks.flat_map(|stack| self.host_items(stack)).filter(|item| item.group.id == group.id).collect()
    }

    /// Returns the stack whose target gets a host path. A large path needs a mount that names its target.
    pub(crate) fn saver_of(&self, group: &VolumeGroup) -> Option<HostItem<'_>> {
        let needs_setting = group.is_large_path() && group.backup.last_success.is_none();
        let mut all = self.items_of(group);
        all.retain(|item| item.host.has_data() && item.target().is_some() && (item.names_target() || !needs_setting));
        all.into_iter().min_by_key(|item| !item.names_target())
    }

    /// Returns whether a stack still uses a node's host paths: the node works, or a task waits for its data there.
    pub(crate) fn needs_paths_of(&self, stack: &str, node: NodeId) -> bool {
        let waits = |service: &Arc<Service>| {
            let mut homes = self
                .tasks_of_service(service.id)
                .filter_map(|task| self.data_home(service.id, task.slot, &service.spec));
            service.spec.own_data().next().is_some() && homes.any(|(home, _)| home == node)
        };
        self.node(node).is_some_and(|node| !node.is_lost()) || self.users_of_data(stack).any(waits)
    }

    /// Returns whether a large host path has no backups, although nobody has left it out.
    pub fn lacks_backup_setting(&self, group: &VolumeGroup) -> bool {
        group.is_large_path()
            && self.volume_settings(group).backup.is_none()
            && self.items_of(group).iter().any(|item| item.target().is_some())
    }

    /// Returns whether a path of a node is the folder of a backup target, or lies in one of its repositories.
    pub fn is_of_target(&self, node: NodeId, path: &str) -> bool {
        self.target_folders(node).any(|folder| match Path::new(path).strip_prefix(folder) {
            Ok(rest) => rest.iter().next().is_none_or(|first| REPOSITORY_FOLDERS.iter().any(|own| first == *own)),
            Err(_) => false,
        })
    }

    fn target_folders(&self, node: NodeId) -> impl Iterator<Item = &String> {
        let here = self.backup_targets().filter(move |own| own.is_folder() && own.node.is_none_or(|id| id == node));
        here.map(|target| &target.url)
    }

    /// Returns the paths that a backup or a restore on `node` leaves out of a group's folder. The node adds its own
    /// state, and the disks that are mounted inside.
    pub(crate) fn paths_apart(&self, group: &VolumeGroup, folder: &FolderInPlace, node: NodeId) -> Vec<String> {
        let stacks = self.stacks_near(std::slice::from_ref(&folder.volume));
        let left_out = |stack: &StackRecord| -> Vec<String> {
            let own = stack.mount_backups.iter().filter(|own| own.target == NO_BACKUP);
            own.map(|own| stack.host_path(&own.path).to_owned()).collect()
        };
        let mut inner = stacks.first().map(|stack| left_out(stack)).unwrap_or_default();
        inner.retain(|path| stacks.iter().all(|stack| left_out(stack).contains(path)));
        inner.extend(system_paths().map(str::to_owned));
        if folder.is_of_host {
            let others = self
                .volume_groups()
                .filter(|other| other.id != group.id && other.owner.is_none_or(|owner| owner == node));
            for other in others.filter(|other| !matches!(other.phase, Phase::Releasing { .. })) {
                match &other.host_path {
                    // A backup must not lack a path because a lost node has had it too.
                    Some(host) if other.owner.is_some() || group.owner.is_none() => inner.push(host.path.clone()),
                    Some(_) => {}
                    None if other.owner.is_none() || self.volume_settings(other).backup.is_none() => {}
                    None => {
                        let saved =
                            self.folders_in_place(other).into_iter().filter(|own| !self.is_left_out(&own.volume));
                        inner.extend(saved.map(|own| own.path));
                    }
                }
            }
        }
        if !folder.is_of_host {
            inner.extend(self.disks_in(group, folder).map(|item| item.host.path.clone()));
        }
        inner.retain(|path| is_inside(path, &folder.path));
        // A link may lead to a target.
        inner.extend(self.target_folders(node).cloned());
        inner
    }

    /// Returns the disks inside a project's folder that have backups of their own. The folder's backups lack them.
    pub(crate) fn disks_in<'a>(
        &'a self,
        group: &VolumeGroup,
        folder: &'a FolderInPlace,
    ) -> impl Iterator<Item = HostItem<'a>> {
        let items: Vec<_> = self.folders_of(group).into_iter().flat_map(|(stack, _)| self.host_items(stack)).collect();
        items.into_iter().filter(|item| is_inside(&item.host.path, &folder.path))
    }

    /// Returns the host path that must be restored before a task of this spec starts on a node.
    pub fn awaited_host_path(&self, spec: &ServiceSpec, node: NodeId) -> Option<(&VolumeGroup, &HostData)> {
        spec.task.container.mounts.iter().find(|mount| !mount.read_only && mount.host_path().is_some())?;
        let lost = || {
            let items: Vec<HostItem<'_>> = self.host_items(self.stack_of(spec)?).collect();
            let is_here = |path: &str| items.iter().any(|own| own.host.path == path && own.group.owner == Some(node));
            let mut lost = items.iter().filter(|own| own.group.owner.is_none() && !is_here(&own.host.path));
            lost.find(|own| spec.reaches(&own.host.path)).map(|own| (&**own.group, own.host))
        };
        self.replaced_host_path(spec, node).or_else(lost)
    }

    /// Returns the host path whose content a restore is replacing, if a task of this spec can write it on a node.
    pub fn replaced_host_path(&self, spec: &ServiceSpec, node: NodeId) -> Option<(&VolumeGroup, &HostData)> {
        spec.task.container.mounts.iter().find(|mount| !mount.read_only && mount.host_path().is_some())?;
        self.volume_groups().find_map(|group| match (&group.phase, &group.host_path) {
            (Phase::Restoring(own), Some(host)) if own.is_filled && own.to == node && spec.reaches(&host.path) => {
                Some((&**group, host))
            }
            _ => None,
        })
    }
}

/// Returns a group's host path as a folder in place, once its node has found data there.
pub(crate) fn in_place(group: &VolumeGroup) -> Option<FolderInPlace> {
    let host = group.host_path.as_ref().filter(|host| host.has_data())?;
    let is_file = host.found?.kind == PathKind::File;
    Some(FolderInPlace { volume: group.volumes.first()?.clone(), path: host.path.clone(), is_file, is_of_host: true })
}
