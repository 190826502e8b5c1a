//! What users and their containers do with the simulated disks, beside managed volumes.

use std::path::Path;

use rswarm_api::pb;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::spec::{Mount, MountKind};
use rswarm_types::volume::HeldVolume;

use super::storage::{Contents, Folders, Storage};
use crate::sequences::{FOLDER, LOCALTIME};
use crate::sim::mounts::renamed;
use crate::sim::network::HostId;

impl Storage {
    /// Creates the volumes and folders of a container.
    ///
    /// # Errors
    /// Returns an error if a volume is closed, or if a folder is missing and may not be created.
    pub fn mount_all(&self, host: HostId, task: &AssignedTask, mounts: &[Mount]) -> Result<(), String> {
        for Mount { source, bind, .. } in mounts.iter().filter(|mount| mount.kind == MountKind::Bind) {
            let is_on_all_hosts = source.starts_with(FOLDER) || source == LOCALTIME;
            let has_project = Path::new(source).parent().is_some_and(|project| self.has_path(host, project));
            let can_create = bind.create_source && (bind.project_path.is_empty() || has_project);
            if !is_on_all_hosts && !can_create && !self.has_path(host, Path::new(source)) {
                return Err(format!("bind source path does not exist: {source}"));
            }
            self.mount(host, std::slice::from_ref(source))?;
        }
        let volumes = mounts.iter().filter(|mount| mount.kind == MountKind::Volume);
        let volumes: Vec<String> = volumes.map(|mount| mount.source.clone()).collect();
        for name in &volumes {
            self.disks().stacks.entry(name.clone()).or_insert_with(|| task.spec.stack().unwrap_or_default().into());
        }
        self.mount(host, &volumes)
    }

    /// Returns a host's report about its volumes.
    pub fn held(&self, host: HostId) -> Vec<HeldVolume> {
        let (names, disks) = (self.names(host), self.disks());
        let stack = |name: &String| disks.stacks.get(name).cloned().unwrap_or_default();
        names.into_iter().map(|name| HeldVolume { stack: stack(&name), name, ..HeldVolume::default() }).collect()
    }

    pub fn has_path(&self, host: HostId, path: &Path) -> bool {
        self.disks().of(host).folders.volumes.keys().any(|known| Path::new(known).starts_with(path))
    }

    pub fn create_path(&self, host: HostId, path: &str) {
        self.disks().of(host).folders.volumes.entry(path.to_owned()).or_default();
    }

    pub fn rename_folder(&self, host: HostId, from: &str, to: &str) {
        let mut disks = self.disks();
        let all = &mut disks.of(host).folders.volumes;
        *all = std::mem::take(all).into_iter().map(|(path, rows)| (renamed(&path, from, to), rows)).collect();
    }

    /// Deletes a volume unless it is managed. Returns whether it did.
    pub fn remove_volume(&self, host: HostId, name: &String) -> bool {
        let mut disks = self.disks();
        let folders = &mut disks.of(host).folders;
        let is_managed = folders.groups.values().flat_map(|group| &group.mark).any(|mark| mark.volumes.contains(name));
        !is_managed && folders.volumes.remove(name).is_some()
    }

    /// Gives a host an empty disk.
    pub fn wipe(&self, host: HostId) {
        self.replace(host, Folders::default());
        self.disks().of(host).leases.clear();
    }

    /// Returns the rows in a volume or folder of a host.
    pub fn rows(&self, host: HostId, source: &str) -> Vec<u64> {
        self.disks().of(host).folders.volumes.get(source).into_iter().flatten().map(|row| row.0).collect()
    }

    /// Returns the rows that a host has of a volume, in place or in kept copies.
    pub fn kept_rows(&self, host: HostId, volume: &String) -> Vec<u64> {
        let mut disks = self.disks();
        let folders = &disks.of(host).folders;
        let kept = folders.groups.values().flat_map(|group| &group.kept).filter_map(|kept| kept.1.get(volume));
        kept.chain(folders.volumes.get(folders.source_of(volume))).flatten().map(|row| row.0).collect()
    }

    /// Returns the rows of a volume in each of its backups, the oldest first.
    pub fn saved_rows(&self, volume: &str) -> Vec<Vec<u64>> {
        let rows = |contents: &Contents| Some(contents.get(volume)?.iter().map(|row| row.0).collect());
        self.disks().backups.iter().filter_map(|(_, contents)| rows(contents)).collect()
    }

    pub fn set_target_failing(&self, is_failing: bool) {
        self.disks().is_target_failing = is_failing;
    }

    /// Returns the backups in a repository, such as `volumes/shop_orders`.
    pub fn backups(&self, repository: &str) -> Vec<pb::StoredBackup> {
        let (disks, name) = (self.disks(), repository.trim_start_matches("volumes/"));
        disks.backups.iter().map(|(backup, _)| backup).filter(|backup| backup.repository == name).cloned().collect()
    }
}
