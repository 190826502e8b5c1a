//! Makes an image's `VOLUME` a part of the named volume around it.
//!
//! A container of 0.7.0 has an anonymous volume there, which hides that part. Its files move in when it ends.

use std::borrow::Cow;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rswarm_image::ImageConfig;
use rswarm_image::rootfs::{Root, fill_volume};
use rswarm_runtime::volume::{anonymous_name, data_path};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::errors::chain;
use rswarm_types::service_data::image_volumes;
use rswarm_types::validate::container_path;
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, mkdirat, openat, renameat, renameat_with, unlinkat};
use rustix::io::Errno;

use super::RealHost;
use crate::host::Host as _;

/// Time between two attempts to copy files to a full disk.
const RETRY: std::time::Duration = std::time::Duration::from_secs(30);

/// An anonymous volume inside a named one.
pub(super) struct InnerVolume {
    anonymous: String,
    named: String,
    /// The folder in the named volume that the anonymous one hides.
    folder: PathBuf,
}

/// Returns an image's `VOLUME`s that are a part of a task's named volumes, outer folders first.
pub(super) fn paths(task: &AssignedTask, image: &ImageConfig) -> Vec<String> {
    let declared = image.volumes.iter().filter_map(|path| container_path(path));
    let mut paths: Vec<_> =
        declared.filter(|path| !task.is_standalone() && task.spec.volume_around(path).is_some()).collect();
    paths.sort();
    paths
}

/// Returns an image's settings without the `VOLUME`s of [`paths`].
pub(super) fn config_for<'a>(task: &AssignedTask, image: &'a ImageConfig) -> Cow<'a, ImageConfig> {
    let (inner, mut config) = (paths(task, image), Cow::Borrowed(image));
    if !inner.is_empty() {
        config.to_mut().volumes.retain(|path| container_path(path).is_none_or(|path| !inner.contains(&path)));
    }
    config
}

impl RealHost {
    pub(super) fn inner_volumes(&self, task: &AssignedTask) -> Vec<InnerVolume> {
        if task.is_standalone() || task.spec.named_volumes().next().is_none() {
            return Vec::new();
        }
        let Ok(task) = self.expanded(task) else { return Vec::new() };
        let (spec, id) = (&task.spec, task.id.to_string());
        // The files of several replicas would replace each other.
        let has_one_writer = spec.tasks_at_most() <= 1 || spec.is_stateful;
        let inner = |path: String| {
            let around = spec.volume_around(&path).filter(|_| has_one_writer)?;
            let anonymous = Some(anonymous_name(&id, &path)).filter(|name| self.volumes.stored(name).is_ok())?;
            let folder = Path::new(&around.volume.subpath).join(Path::new(&path).strip_prefix(&around.target).ok()?);
            Some(InnerVolume { anonymous, named: around.source.clone(), folder })
        };
        // Outer folders come first.
        let mut paths = image_volumes(&self.image_volumes(&spec.task.container.image));
        paths.sort();
        paths.into_iter().filter_map(inner).collect()
    }

    /// Moves the files of a task's inner volumes. After an error, these volumes outlive the task.
    pub(super) async fn merge_volumes(&self, task: &AssignedTask) {
        let id = task.id.to_string();
        for inner in self.inner_volumes(task) {
            let (anonymous, named) = (inner.anonymous.clone(), inner.named.clone());
            if let Err(error) = self.merge_volume(&id, inner).await {
                let kept = self.volumes.outlive(&id).map_err(|error| chain(&error));
                tracing::error!(task.id = id, anonymous, named, error, ?kept, "cannot move files into a named volume");
                self.note_incident(
                    "inner volume",
                    &format!("cannot move the files of volume {anonymous} into {named}: {error}"),
                );
            }
        }
    }

    async fn merge_volume(&self, id: &str, inner: InnerVolume) -> Result<(), String> {
        let held = self.volumes.hold(id, &[&inner.named]).await.map_err(|error| chain(&error))?;
        let named =
            held.places.get(&inner.named).cloned().unwrap_or_else(|| data_path(self.volumes.path(), &inner.named));
        let files = data_path(self.volumes.path(), &inner.anonymous);
        loop {
            let (files, named, folder, id) = (files.clone(), named.clone(), inner.folder.clone(), id.to_owned());
            let merged = rswarm_runtime::blocking(move || merge(&files, &named, &folder, &id)).await;
            match merged.map_err(io::Error::other).flatten() {
                // The next task must not start without these files.
                Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                    let text = format!(
                        "a task waits for room in volume {}, for the files of volume {}",
                        inner.named, inner.anonymous
                    );
                    self.note_incident("inner volume", &text);
                    tokio::time::sleep(RETRY).await;
                }
                result => return result.map_err(|error| error.to_string()),
            }
        }
    }
}

/// Moves the folder `files` to a folder in `volume`, and sets aside the files that were there. It can be repeated.
fn merge(files: &Path, volume: &Path, folder: &Path, id: &str) -> io::Result<()> {
    std::fs::create_dir_all(files)?;
    let (Some(name), Some(_)) = (folder.file_name(), std::fs::read_dir(files)?.next()) else { return Ok(()) };
    // The container has written the volume, so no link in it may be followed.
    let enter = |parent: &OwnedFd, name| {
        openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    };
    let mut parent = OwnedFd::from(std::fs::File::open(volume)?);
    for name in folder.parent().unwrap_or(Path::new("")) {
        parent = enter(&parent, name)?;
    }
    let mut hidden = name.to_owned();
    hidden.push(format!(".hidden-by-{id}"));
    if unlinkat(&parent, name, AtFlags::REMOVEDIR).is_err_and(|error| error != Errno::NOENT) {
        match renameat_with(&parent, name, &parent, &hidden, RenameFlags::NOREPLACE) {
            // An interrupted copy has taken the place of the hidden files.
            Ok(()) | Err(Errno::EXIST) => {}
            // NFS lacks the flag, but does not replace a folder with files either.
            Err(Errno::INVAL) => renameat(&parent, name, &parent, &hidden)?,
            Err(error) => return Err(error.into()),
        }
    }
    match renameat(rustix::fs::CWD, files, &parent, name) {
        Ok(()) => std::fs::create_dir(files)?,
        Err(Errno::XDEV) => {
            mkdirat(&parent, name, Mode::RWXU)
                .or_else(|error| if error == Errno::EXIST { Ok(()) } else { Err(error) })?;
            let target = enter(&parent, name)?;
            fill_volume(&Root::open(files)?, "/", Path::new(&format!("/proc/self/fd/{}", target.as_raw_fd())))?;
        }
        Err(error) => return Err(error.into()),
    }
    Ok(rustix::fs::fsync(&parent)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_files_of_an_inner_volume_move_once_and_destroy_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let (files, volume) = (folder.path().join("anonymous"), folder.path().join("named"));
        for (place, text) in [(files.clone(), "rows"), (volume.join("a/data"), "hidden")] {
            fs::create_dir_all(&place).unwrap();
            fs::write(place.join("file"), text).unwrap();
        }
        for _ in 0..2 {
            merge(&files, &volume, Path::new("a/data"), "t").unwrap();
            assert_eq!(fs::read_to_string(volume.join("a/data/file")).unwrap(), "rows");
            assert_eq!(fs::read_to_string(volume.join("a/data.hidden-by-t/file")).unwrap(), "hidden");
        }
    }

    #[test]
    fn a_link_in_the_named_volume_is_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let [files, volume, outside] = ["anonymous", "named", "outside"].map(|name| folder.path().join(name));
        [&files, &volume, &outside].into_iter().for_each(|place| fs::create_dir(place).unwrap());
        fs::write(files.join("file"), "rows").unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("a")).unwrap();
        assert!(merge(&files, &volume, Path::new("a/data"), "t").is_err());
        assert!(files.join("file").exists() && !outside.join("data").exists());
    }
}
