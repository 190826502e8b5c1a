//! Keeps a container from starting on the empty mount point of a disk.

use std::path::PathBuf;
use std::time::Duration;

use rswarm_runtime::{blocking, disks, uptime};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::limits::BOOT_WAIT_MS;
use rswarm_types::spec::{Mount, MountKind};

use super::RealHost;

const POLL: Duration = Duration::from_secs(1);

impl RealHost {
    /// Checks that the disks with the task's host folders are mounted. During a boot, waits for them, so that a slow disk
    /// uses up none of the task's restarts.
    pub(super) async fn await_disks(&self, task: &AssignedTask) -> Result<(), String> {
        for mount in &task.spec.task.container.mounts {
            let Some(folder) = self.host_folder(mount) else { continue };
            let mut has_warned = false;
            while let Some(disk) = missing_disk(folder.clone(), mount.read_only).await? {
                if uptime() >= Duration::from_millis(BOOT_WAIT_MS) {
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

    /// Returns the source of a bind mount, or the `device` of a volume.
    fn host_folder(&self, mount: &Mount) -> Option<PathBuf> {
        let path = match mount.kind {
            MountKind::Bind => mount.source.clone(),
            MountKind::Volume => match self.volumes.stored(&mount.source) {
                Ok(volume) => volume.wish.options.get("device")?.clone(),
                Err(_) => mount.volume.options.get("device")?.clone(),
            },
            MountKind::Tmpfs => return None,
        };
        // The share of a Windows server starts with two slashes.
        (path.starts_with('/') && !path.starts_with("//")).then(|| path.into())
    }
}

async fn missing_disk(folder: PathBuf, is_read_only: bool) -> Result<Option<disks::MissingDisk>, String> {
    let missing = blocking(move || disks::missing_for(&folder, is_read_only)).await;
    let missing = missing.map_err(|error| error.to_string())?;
    missing.map_err(|error| format!("cannot list the host's disks: {error}"))
}
