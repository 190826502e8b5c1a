//! Keeps containers and `cp` from using the empty mount point of a disk.

use std::path::PathBuf;
use std::time::Duration;

use rswarm_api::pb::EnterOrder;
use rswarm_api::pb::enter_order::What;
use rswarm_runtime::volume::Held;
use rswarm_runtime::{blocking, disks, uptime};
use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::limits::BOOT_WAIT_MS;
use rswarm_types::spec::{Mount, MountKind};

use super::RealHost;
use crate::host::{Container, Host as _};

const POLL: Duration = Duration::from_secs(1);

impl RealHost {
    /// Checks that the disks with the task's host folders are mounted. During a boot, waits for them, so that a slow disk
    /// uses up none of the task's restarts.
    pub(super) async fn await_disks(&self, task: &AssignedTask) -> Result<(), String> {
        for mount in &task.spec.task.container.mounts {
            let Some(folder) = self.host_folder(mount) else { continue };
            let mut has_warned = false;
            loop {
                let is_booting = uptime() < Duration::from_millis(BOOT_WAIT_MS);
                // A reader can do without a disk inside its folder, but only once that disk has had its time.
                let Some(disk) = missing_disk(folder.clone(), mount.read_only && !is_booting).await? else { break };
                if !is_booting {
                    return Err(format!("cannot use {}: {disk}", folder.display()));
                }
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(task.id = %task.id, reason = %disk, "a container waits for a disk");
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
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
            let Ok(volume) = self.volumes.stored(name) else { continue };
            let Some(device) = volume.wish.options.get("device").filter(|_| volume.wish.driver.is_empty()) else {
                continue;
            };
            if let Some(folder) = on_host(device)
                && let Some(disk) = missing_disk(folder, false).await?
            {
                return Err(format!("volume {name}: {disk}"));
            }
            names.push(name.as_str());
        }
        // The copy holds them under an id of its own, because the container may start meanwhile.
        let holder = TaskId(self.random().into()).to_string();
        self.volumes.hold(&holder, &names).await.map(Some).map_err(|error| chain(&error))
    }

    /// Returns the source of a bind mount, or the `device` of a volume.
    fn host_folder(&self, mount: &Mount) -> Option<PathBuf> {
        match mount.kind {
            MountKind::Bind => on_host(&mount.source),
            MountKind::Volume => match self.volumes.stored(&mount.source) {
                Ok(volume) => on_host(volume.wish.options.get("device")?),
                Err(_) => on_host(mount.volume.options.get("device")?),
            },
            MountKind::Tmpfs => None,
        }
    }
}

/// Returns a source that is a path of this host. The share of a Windows server starts with two slashes.
fn on_host(source: &str) -> Option<PathBuf> {
    (source.starts_with('/') && !source.starts_with("//")).then(|| source.into())
}

async fn missing_disk(folder: PathBuf, is_read_only: bool) -> Result<Option<disks::MissingDisk>, String> {
    let missing = blocking(move || disks::missing_for(&folder, is_read_only)).await;
    let missing = missing.map_err(|error| error.to_string())?;
    missing.map_err(|error| format!("cannot list the host's disks: {error}"))
}
