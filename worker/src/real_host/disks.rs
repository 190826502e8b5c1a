//! Keeps containers and `cp` from using the empty mount point of a disk, or the empty place of a project's folder.

use std::cell::LazyCell;
use std::fs;
use std::path::{Path, PathBuf};

use rswarm_api::pb::EnterOrder;
use rswarm_api::pb::enter_order::What;
use rswarm_runtime::volume::{Held, Volume, VolumeError};
use rswarm_runtime::{blocking, disks};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::spec::{Mount, MountKind};
use rswarm_types::spec::{is_shared_file_system, system_tree};
use rswarm_types::{TaskId, shell};

use super::RealHost;
use crate::host::{Container, Host as _, PrepareError};

impl RealHost {
    /// Lets a task wait for its disks and its project's folders. Waiting uses up none of the task's restarts.
    pub(super) async fn await_disks(&self, task: &AssignedTask) -> Result<(), PrepareError> {
        for mount in &task.spec.task.container.mounts {
            let Some(folder) = self.host_folder(mount).map_err(PrepareError::Failed)? else { continue };
            let told = |why: String| format!("cannot use {}: {why}", folder.display());
            let start =
                format!("rswarm service update --accept-data {} {}", shell::word(&mount.target), task.spec.name);
            if needs_same_disk(task, mount)
                && let Err(why) = self.check_used_disk(folder.clone()).await
            {
                let advice =
                    if task.is_standalone() { String::new() } else { format!(", or if it is gone for good: {start}") };
                return Err(PrepareError::Waiting(told(why + &advice)));
            }
            check_listed_disks(folder.clone()).await.map_err(|why| PrepareError::Waiting(told(why)))?;
            if !mount.read_only && task.spec.may_have_database_in(mount) {
                let failed = |why| PrepareError::Failed(told(why));
                check_disks_of_database(folder.clone()).await.map_err(failed)?;
                self.check_restarted_database(task, folder.clone()).await.map_err(failed)?;
            }
            // The managers forbid creating a folder that has had data. A job may find its last output deleted.
            let must_exist = !mount.bind.project_path.is_empty() && !mount.bind.create_source && !mount.read_only;
            if must_exist && !task.spec.mode.is_job() && is_missing(folder.clone()).await {
                let why = told("it is missing; put it back, or create it to start empty".to_owned());
                return Err(PrepareError::Held(why));
            }
        }
        Ok(())
    }

    /// Records the disks to which a container writes. Fails if one has gone since the container was prepared.
    pub(crate) async fn remember_disks(&self, task: &AssignedTask) -> Result<(), String> {
        for mount in task.spec.task.container.mounts.iter().filter(|mount| !mount.read_only) {
            let Some(folder) = self.host_folder(mount)? else { continue };
            if needs_same_disk(task, mount) {
                self.check_used_disk(folder.clone()).await?;
            }
            let used = self.runtime.used_disks();
            let recorded = blocking(move || used.remember(&folder)).await.map_err(|error| error.to_string())?;
            recorded.map_err(|error| format!("cannot record the disk of {}: {error}", mount.source))?;
        }
        Ok(())
    }

    /// Returns the paths in a running container whose mounts keep no data on this node, and those that do although they
    /// come from a system folder.
    pub(super) fn mounts_unlike_their_specs(&self, task: &AssignedTask, pid: u32) -> (Vec<String>, Vec<String>) {
        let (mut shared, mut on_disks) = (Vec::new(), Vec::new());
        // The container's own list needs no answer from a file server, and has the results of links.
        let kinds = LazyCell::new(|| disks::file_systems_of(pid));
        for mount in task.spec.task.container.mounts.iter().filter(|mount| mount.is_named_volume() || !mount.read_only)
        {
            let tree = mount.host_path().and_then(|path| system_tree(path));
            if !mount.seems_on_own_disk() && tree.is_none() {
                continue;
            }
            let is_of_plugin = || self.volumes.stored(&mount.source).is_ok_and(|volume| !volume.wish.driver.is_empty());
            let kind = kinds.get(Path::new(&mount.target));
            let is_shared =
                kind.is_some_and(|kind| is_shared_file_system(kind)) || mount.is_named_volume() && is_of_plugin();
            let found =
                mount.host_path().filter(|_| kind.is_some() && !is_shared).and_then(|path| fs::metadata(path).ok());
            let has_files = found.as_ref().map(|found| found.is_dir() || found.is_file());
            match tree {
                None if is_shared || has_files == Some(false) => shared.push(mount.target.clone()),
                Some(tree)
                    if has_files == Some(true)
                        && found.zip(kind).is_some_and(|(found, kind)| disks::is_disk_inside(&found, kind, tree)) =>
                {
                    on_disks.push(mount.target.clone());
                }
                _ => {}
            }
        }
        (shared, on_disks)
    }

    /// Fails if a standalone database that has run before would start empty because its disk is missing.
    ///
    /// Only a service can give up a disk. A new container and a folder with files therefore pass.
    async fn check_restarted_database(&self, task: &AssignedTask, folder: PathBuf) -> Result<(), String> {
        if !task.is_standalone() || self.containers().get(&task.id).is_none() {
            return Ok(());
        }
        let Err(why) = self.check_used_disk(folder.clone()).await else { return Ok(()) };
        match blocking(move || disks::entries(&folder)).await {
            Ok(Ok(files)) if !files.is_empty() => Ok(()),
            _ => Err(format!("{why}, or if it is gone for good, create the container again")),
        }
    }

    async fn check_used_disk(&self, folder: PathBuf) -> Result<(), String> {
        let used = self.runtime.used_disks();
        match blocking(move || used.missing_for(&folder)).await.map_err(|error| error.to_string())? {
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
                let listed = check_listed_disks(folder.clone()).await;
                listed.and(self.check_used_disk(folder).await).map_err(|why| format!("volume {name}: {why}"))?;
            }
            names.push(name.as_str());
        }
        self.hold_for_copy(&names).await.map(Some)
    }

    /// Mounts volumes under an id of their own, because their container may start or stop during the copy.
    pub(super) async fn hold_for_copy(&self, names: &[&str]) -> Result<Held, String> {
        let holder = TaskId(self.random().into()).to_string();
        self.volumes.hold(&holder, names).await.map_err(|error| chain(&error))
    }

    /// Returns the source of a bind mount, or the `device` of a volume.
    fn host_folder(&self, mount: &Mount) -> Result<Option<PathBuf>, String> {
        let options = match mount.kind {
            MountKind::Bind => return Ok(on_host(&mount.source)),
            MountKind::Tmpfs | MountKind::Image => return Ok(None),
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

/// Returns whether a mount waits for the disk that it has used.
fn needs_same_disk(task: &AssignedTask, mount: &Mount) -> bool {
    // A boot restarts standalone containers by itself. Later, a user who knows the disks starts them.
    let comes_back = if task.is_standalone() { disks::is_booting() } else { task.spec.needs_same_disk(mount) };
    comes_back && !mount.read_only && !mount.receives_mounts()
}

/// Returns a source that is a path of this host. The share of a Windows server starts with two slashes.
fn on_host(source: &str) -> Option<PathBuf> {
    (source.starts_with('/') && !source.starts_with("//")).then(|| source.into())
}

/// Fails during a boot if a folder needs a disk from /etc/fstab or a mount unit that is not mounted.
async fn check_listed_disks(folder: PathBuf) -> Result<(), String> {
    match blocking(move || disks::awaited_for(&folder)).await.map_err(|error| error.to_string())? {
        Ok(None) => Ok(()),
        Ok(Some(disk)) => Err(disk.to_string()),
        Err(error) => Err(format!("cannot list the host's disks: {error}")),
    }
}

/// Fails if a database lacks a listed disk, also after the boot. No record covers a disk inside its folder, or one that
/// only 0.5.0 has used.
async fn check_disks_of_database(folder: PathBuf) -> Result<(), String> {
    let listed = blocking(move || Ok::<_, std::io::Error>((disks::missing()?, disks::resolve(&folder))));
    let (missing, folder) = listed.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    missing
        .iter()
        .find(|disk| disk.holds(&folder) || disk.is_part_of(&folder))
        .map_or(Ok(()), |disk| Err(disk.to_string()))
}

/// The start reports any other error.
async fn is_missing(folder: PathBuf) -> bool {
    matches!(blocking(move || folder.try_exists()).await, Ok(Ok(false)))
}
