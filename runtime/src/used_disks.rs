//! Records the file systems to which containers write, because the host's lists lack disks that a person or a script
//! mounts. Each mount point has a file, whose content means nothing.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use rswarm_types::spec::path_name;

use crate::disks::resolve;
use crate::proc;
use crate::runtime::gone;

/// Folders whose mounts are the system's, and are new after each boot.
const OF_SYSTEM: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];
/// Desktops mount removable disks here.
const REMOVABLE: &str = "/run/media";

/// See the module comment. All methods block the thread.
#[derive(Clone, Debug)]
pub struct UsedDisks {
    folder: PathBuf,
}

/// A mount point to which a container has written, and that has no file system now.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the disk that was at {} is not mounted; mount it", point.display())]
pub struct UnmountedDisk {
    pub point: PathBuf,
}

impl UsedDisks {
    pub fn new(containers_dir: &Path) -> Self {
        Self { folder: containers_dir.join(".disks") }
    }

    /// Returns the used disk that would have `source`, if it is not mounted.
    ///
    /// # Errors
    /// If the records or the kernel's list of mounts cannot be read.
    pub fn missing_for(&self, source: &Path) -> io::Result<Option<UnmountedDisk>> {
        let (source, current) = locate(source)?;
        // Disks above the current one do not matter, because it covers them.
        for point in source.ancestors().take_while(|point| *point != current) {
            if self.record(point).try_exists()? {
                return Ok(Some(UnmountedDisk { point: point.to_owned() }));
            }
        }
        Ok(None)
    }

    /// Drops the records of the disks that `source` lacks.
    ///
    /// # Errors
    /// If a record cannot be removed.
    pub fn give_up(&self, source: &Path) -> io::Result<()> {
        while let Some(disk) = self.missing_for(source)? {
            let record = self.record(&disk.point);
            gone(fs::remove_file(&record))?;
            rswarm_files::sync_parent(&record)?;
        }
        Ok(())
    }

    /// Records the disk that has `source`, unless its mount point has a record.
    ///
    /// # Errors
    /// If the record cannot be read or written.
    pub fn remember(&self, source: &Path) -> io::Result<()> {
        // Two writers would share a temporary file.
        static WRITING: Mutex<()> = Mutex::new(());
        let (_, point) = locate(source)?;
        let is_of_system = OF_SYSTEM.iter().any(|folder| point.starts_with(folder)) && !point.starts_with(REMOVABLE);
        if is_of_system || ["/", "/tmp"].map(Path::new).contains(&&*point) || self.record(&point).try_exists()? {
            return Ok(());
        }
        let record = self.record(&point);
        let _turn = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
        fs::create_dir_all(&self.folder)?;
        rswarm_files::sync_parent(&self.folder)?;
        rswarm_files::replace(&record, &record.with_extension("tmp"), b"{}", rswarm_files::PRIVATE)
    }

    fn record(&self, point: &Path) -> PathBuf {
        self.folder.join(format!("{}.json", path_name(point)))
    }
}

/// Returns a path without links, and its mount point.
fn locate(source: &Path) -> io::Result<(PathBuf, PathBuf)> {
    // This makes an automounter mount the disk. Ignore errors: the path may not exist yet.
    let _ = rustix::fs::statfs(source);
    let source = resolve(source);
    let point = proc::real_mount_points()?.into_iter().filter(|point| source.starts_with(point)).max();
    Ok((source, point.unwrap_or_else(|| "/".into())))
}
