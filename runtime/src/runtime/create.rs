//! Does the part of Docker's `create` that others can notice before a container's start.

use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sched::{CloneFlags, unshare};
use rswarm_image::Writes;
use rswarm_image::rootfs::{Root, fill_volume, is_filled};
use rustix::fs::OFlags;
use rustix::mount::{MountFlags, MountPropagationFlags};

use super::layers::LayerSlot;
use super::{Runtime, StartError, start};
use crate::plan::ContainerPlan;

/// A volume that gets the image's files while it is empty.
#[derive(Clone, Debug)]
pub struct Filling {
    /// The volume's folder.
    pub path: PathBuf,
    /// The folder in the image.
    pub target: String,
    /// The volume keeps its owner and mode if the image's folder is empty.
    pub keeps_owner: bool,
}

impl Runtime {
    /// Fills those of these volumes that are empty from an image.
    ///
    /// # Errors
    /// If the image cannot be mounted, or a copy fails.
    pub async fn fill_volumes(&self, layers: Vec<PathBuf>, mut volumes: Vec<Filling>) -> io::Result<()> {
        let scratch = self.inner.config.containers_dir.clone();
        let fill = move || {
            volumes.retain(|volume| !is_filled(&volume.path).unwrap_or(false));
            if volumes.is_empty() {
                return Ok(());
            }
            // The mounts end with their namespace, so that namespace needs a thread that ends too.
            let filled = std::thread::scope(|scope| scope.spawn(|| fill_all(&scratch, &layers, &volumes)).join());
            filled.unwrap_or_else(|_| Err(io::Error::other("the thread that fills volumes panicked")))
        };
        crate::blocking_in(&self.inner.tasks, fill).await?
    }

    /// Creates a stopped container that has never run, whose layer the slot's next container gets. Does nothing if the
    /// slot has such a layer already, or a container that runs.
    ///
    /// # Errors
    /// If the container's files cannot be created.
    pub async fn create_in(&self, slot: LayerSlot, plan: ContainerPlan) -> Result<(), StartError> {
        let inner = Arc::clone(&self.inner);
        let created = crate::blocking_in(&self.inner.tasks, move || start::create(&inner, plan, &slot));
        created.await.unwrap_or_else(|error| Err(StartError::other(error.to_string())))
    }
}

/// Mounts the image in a new mount namespace, where a tmpfs hides `scratch`, and copies from it.
fn fill_all(scratch: &Path, layers: &[PathBuf], volumes: &[Filling]) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;
    rustix::mount::mount("tmpfs", scratch, "tmpfs", MountFlags::empty(), c"mode=700")?;
    let [upper, work, merged] = ["upper", "work", "merged"].map(|name| scratch.join(name));
    [&upper, &work, &merged].into_iter().try_for_each(std::fs::create_dir)?;
    rswarm_image::mount_layers(layers, &upper, &work, &merged, Writes::Refused).map_err(io::Error::other)?;
    let root = Root::open(&merged)?;
    for Filling { path, target, keeps_owner } in volumes {
        if !(*keeps_owner && is_empty_folder(&root, target)) {
            let failed = |error: io::Error| io::Error::new(error.kind(), format!("mount {target}: {error}"));
            fill_volume(&root, target, path).map_err(failed)?;
        }
    }
    Ok(())
}

fn is_empty_folder(root: &Root, path: &str) -> bool {
    let Ok(folder) = root.open_in(path, OFlags::PATH | OFlags::DIRECTORY) else { return false };
    std::fs::read_dir(format!("/proc/self/fd/{}", folder.as_raw_fd())).is_ok_and(|mut all| all.next().is_none())
}
