//! Keeps containers and `cp` from using the empty mount point of a disk, or the empty place of a project's folder.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rswarm_api::pb::EnterOrder;
use rswarm_api::pb::enter_order::What;
use rswarm_runtime::volume::{Held, Volume, VolumeError};
use rswarm_runtime::{Project, UsedFolder, blocking, disks, uptime};
use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::limits::BOOT_WAIT_MS;
use rswarm_types::spec::{Mount, MountKind};
use rswarm_types::stack::ACCEPTED_FOLDER_LABEL;

use super::RealHost;
use crate::host::{Container, Host as _, PrepareError};

impl RealHost {
    /// Checks that the disks with the task's host folders are mounted. Waiting uses up none of the task's restarts.
    pub(super) async fn check_disks(&self, task: &AssignedTask) -> Result<(), PrepareError> {
        let is_booting = uptime() < Duration::from_millis(BOOT_WAIT_MS);
        for mount in &task.spec.task.container.mounts {
            let Some(folder) = self.host_folder(mount).map_err(PrepareError::Failed)? else { continue };
            let changed = if mount.read_only || !needs_same_disks(task) {
                Ok(())
            } else {
                self.check_same_disk(folder.clone()).await
            };
            // A task waits for the disk that has its data. Otherwise, another node may suit it, and the client of a
            // standalone container needs an answer.
            let waits = is_booting || changed.is_err();
            // A reader can do without a disk inside its folder, but only once that disk has had its time.
            let listed = check_listed_disks(folder.clone(), mount.read_only && !is_booting).await;
            if let Err(why) = listed.and(changed) {
                let text = format!("cannot use {}: {why}", folder.display());
                return Err(if waits { PrepareError::Waiting(text) } else { PrepareError::Failed(text) });
            }
        }
        Ok(())
    }

    /// Records the disks to which a container writes. Fails if one has gone since the container was prepared.
    pub(super) async fn remember_disks(&self, task: &AssignedTask) -> Result<(), String> {
        if !self.keeps_files {
            return Ok(());
        }
        for mount in task.spec.task.container.mounts.iter().filter(|mount| !mount.read_only) {
            let Some(folder) = self.host_folder(mount)? else { continue };
            match self.check_same_disk(folder.clone()).await {
                // Other containers may still need the recorded disk.
                Err(_) if !needs_same_disks(task) => continue,
                result => result?,
            }
            let used = self.runtime.used_disks();
            let recorded = blocking(move || used.remember(&folder)).await.map_err(|error| error.to_string())?;
            recorded.map_err(|error| format!("cannot record the disk of {}: {error}", mount.source))?;
        }
        Ok(())
    }

    /// Fails if a restart or an update would lack a project's folder. A new service comes from a deploy, which has its
    /// own check and may be a deliberate reset.
    pub(super) async fn check_folders(&self, task: &AssignedTask) -> Result<(), String> {
        if self.project_folders(task).is_empty() {
            return Ok(());
        }
        if self.has_predecessor(task)? { self.for_each_folder(task, UsedFolder::check).await } else { Ok(()) }
    }

    /// Checks the project's folders again just before a start, and drops the records of a removed service.
    pub(super) async fn admit_folders(&self, task: &AssignedTask) -> Result<(), String> {
        if self.project_folders(task).is_empty() {
            return Ok(());
        }
        self.for_each_folder(task, if self.has_predecessor(task)? { UsedFolder::check } else { UsedFolder::accept })
            .await
    }

    /// Records the project's folders after a start, which may have created them. An error leaves the container running.
    pub(super) async fn remember_folders(&self, task: &AssignedTask) {
        if let Err(error) = self.for_each_folder(task, UsedFolder::remember).await {
            tracing::warn!(task.id = %task.id, error, "cannot record the folders of a project");
        }
    }

    pub(super) async fn adopt_folders(&self, task: &AssignedTask) -> Result<(), String> {
        self.for_each_folder(task, UsedFolder::adopt).await
    }

    async fn for_each_folder(
        &self,
        task: &AssignedTask,
        work: fn(&UsedFolder) -> io::Result<()>,
    ) -> Result<(), String> {
        let service = format!("{}.{}", task.spec.name, task.slot);
        for (path, project) in self.project_folders(task) {
            let folder = UsedFolder::new(&self.runtime.host_paths().0, &path, &service, project);
            let result = blocking(move || work(&folder)).await.map_err(|error| error.to_string())?;
            result.map_err(|error| format!("cannot use {}: {error}", path.display()))?;
        }
        Ok(())
    }

    /// Returns the paths of its project to which a task comes back. A job may find its last output deleted.
    fn project_folders(&self, task: &AssignedTask) -> Vec<(PathBuf, Project)> {
        if !self.hands_layer_on(task) || task.spec.mode.is_job() {
            return Vec::new();
        }
        let is_data =
            |mount: &&Mount| mount.kind == MountKind::Bind && !mount.read_only && !mount.bind.project_path.is_empty();
        let with_project = |mount: &Mount| {
            let path = on_host(&mount.source)?;
            let folder = super::mounts::project_folder(mount).map(PathBuf::from);
            Some((path, Project { folder, accepted: task.spec.labels.get(ACCEPTED_FOLDER_LABEL).cloned() }))
        };
        task.spec.task.container.mounts.iter().filter(is_data).filter_map(with_project).collect()
    }

    async fn check_same_disk(&self, folder: PathBuf) -> Result<(), String> {
        let used = self.runtime.used_disks();
        match blocking(move || used.changed_for(&folder)).await.map_err(|error| error.to_string())? {
            Ok(None) => Ok(()),
            Ok(Some(disk)) => Err(disk.to_string()),
            Err(error) => Err(format!("cannot tell whether its disk is mounted: {error}")),
        }
    }

    /// Mounts the devices of a stopped container's volumes if `order` copies files. They stay mounted with the result.
    pub(super) async fn mount_for_copy(&self, id: TaskId, order: &EnterOrder) -> Result<Option<Held>, String> {
        let is_copy = matches!(order.what, Some(What::ReadFiles(_) | What::WriteFiles(_)));
        if !is_copy || self.containers().get(&id).is_some_and(Container::is_running) {
            return Ok(None);
        }
        let volumes = self.runtime.volumes_of(&id.to_string()).map_err(|error| error.to_string())?;
        let mut names = Vec::new();
        for (name, _) in &volumes {
            // The volume of an ended task may have been removed.
            let Some(volume) = self.stored_volume(name)? else { continue };
            let Some(device) = volume.wish.options.get("device").filter(|_| volume.wish.driver.is_empty()) else {
                continue;
            };
            if let Some(folder) = on_host(device) {
                let listed = check_listed_disks(folder.clone(), false).await;
                listed.and(self.check_same_disk(folder).await).map_err(|why| format!("volume {name}: {why}"))?;
            }
            names.push(name.as_str());
        }
        // The copy holds them under an id of its own, because the container may start meanwhile.
        let holder = TaskId(self.random().into()).to_string();
        self.volumes.hold(&holder, &names).await.map(Some).map_err(|error| chain(&error))
    }

    /// Returns the source of a bind mount, or the `device` of a volume.
    fn host_folder(&self, mount: &Mount) -> Result<Option<PathBuf>, String> {
        let options = match mount.kind {
            MountKind::Bind => return Ok(on_host(&mount.source)),
            MountKind::Tmpfs => return Ok(None),
            MountKind::Volume => match self.stored_volume(&mount.source)? {
                Some(volume) => volume.wish.options,
                None => mount.volume.options.clone(),
            },
        };
        Ok(options.get("device").and_then(|device| on_host(device)))
    }

    /// Returns a volume if it exists. An unreadable record is an error, because it may name a disk.
    fn stored_volume(&self, name: &str) -> Result<Option<Volume>, String> {
        match self.volumes.stored(name) {
            Ok(volume) => Ok(Some(volume)),
            // An anonymous volume has no name yet.
            Err(VolumeError::NotFound(_) | VolumeError::BadName(_)) => Ok(None),
            Err(error) => Err(format!("volume {name}: {}", chain(&error))),
        }
    }
}

/// Returns whether a container comes back to the data in its folders. A job may write to another backup disk each time,
/// and interchangeable replicas may use a scratch disk that each boot formats.
fn needs_same_disks(task: &AssignedTask) -> bool {
    let spec = &task.spec;
    let is_interchangeable = (spec.mode.is_global() || spec.tasks_at_most() > 1) && spec.asked_wait().is_none();
    if task.is_standalone() {
        // A boot restarts such containers by itself. Later, a user who knows the disks starts them.
        return uptime() < Duration::from_millis(BOOT_WAIT_MS);
    }
    !spec.mode.is_job() && !is_interchangeable
}

/// Returns a source that is a path of this host. The share of a Windows server starts with two slashes.
fn on_host(source: &str) -> Option<PathBuf> {
    (source.starts_with('/') && !source.starts_with("//")).then(|| source.into())
}

/// Fails if a folder needs a disk from /etc/fstab or a mount unit that is not mounted.
async fn check_listed_disks(folder: PathBuf, is_read_only: bool) -> Result<(), String> {
    match blocking(move || disks::missing_for(&folder, is_read_only)).await.map_err(|error| error.to_string())? {
        Ok(None) => Ok(()),
        Ok(Some(disk)) => Err(disk.to_string()),
        Err(error) => Err(format!("cannot list the host's disks: {error}")),
    }
}
