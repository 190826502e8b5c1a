//! Records the file systems to which containers write, because the host's lists lack disks that a person or a script
//! mounts. Each mount point has a file, and removing that file accepts the loss of its disk.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use rswarm_types::spec::path_name;
use serde::{Deserialize, Serialize};

use crate::disks::{mount_point_of, naming, resolve};

/// Folders whose mounts are the system's, and are new after each boot.
const OF_SYSTEM: [&str; 4] = ["/dev", "/proc", "/run", "/sys"];
/// Desktops mount removable disks here.
const REMOVABLE: &str = "/run/media";
/// The types of ext4 and btrfs, which derive their id from their UUID. The ids of others can change at a boot.
const WITH_LASTING_ID: [&str; 2] = ["ef53", "9123683e"];

/// See the module comment. All methods block the thread.
#[derive(Clone, Debug)]
pub struct UsedDisks {
    folder: PathBuf,
}

/// A mount point that no longer has the file system to which a container has written.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the disk that was at {} is not mounted; mount it, or to go on without its data, run on that node: rm {}",
    point.display(),
    record.display()
)]
pub struct ChangedDisk {
    point: PathBuf,
    record: PathBuf,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct FileSystem {
    /// The type from statfs(2), in hexadecimal.
    kind: String,
    id: Option<u64>,
}

impl UsedDisks {
    pub(crate) fn new(containers_dir: &Path) -> Self {
        Self { folder: containers_dir.join(".disks") }
    }

    /// Returns the disk that had `source` last time, unless it still has it.
    ///
    /// # Errors
    /// If a record or the kernel's list of mounts cannot be read.
    pub fn changed_for(&self, source: &Path) -> io::Result<Option<ChangedDisk>> {
        let (source, current) = locate(source)?;
        // Disks above the current one do not matter, because it covers them.
        for point in source.ancestors().take_while(|point| point.starts_with(&current)) {
            if let Some(last) = self.read(point)?
                && (point != current || last != FileSystem::at(point)?)
            {
                return Ok(Some(ChangedDisk { point: point.to_owned(), record: self.record(point) }));
            }
        }
        Ok(None)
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
        if is_of_system || ["/", "/tmp"].map(Path::new).contains(&&*point) || self.read(&point)?.is_some() {
            return Ok(());
        }
        let (record, text) = (self.record(&point), serde_json::to_vec(&FileSystem::at(&point)?)?);
        let _turn = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
        fs::create_dir_all(&self.folder)?;
        rswarm_files::sync_parent(&self.folder)?;
        rswarm_files::replace(&record, &record.with_extension("tmp"), &text, rswarm_files::PRIVATE)
    }

    fn record(&self, point: &Path) -> PathBuf {
        self.folder.join(format!("{}.json", path_name(point)))
    }

    fn read(&self, point: &Path) -> io::Result<Option<FileSystem>> {
        let record = self.record(point);
        let read = match fs::read(&record) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        read.map(Some).map_err(|error| {
            let advice = format!("check that the disk at {} is mounted, and remove this file", point.display());
            io::Error::other(format!("{}; {advice}", naming(&record, &error)))
        })
    }
}

impl FileSystem {
    fn at(point: &Path) -> io::Result<Self> {
        let kind = format!("{:x}", rustix::fs::statfs(point)?.f_type);
        let id = if WITH_LASTING_ID.contains(&&*kind) { Some(rustix::fs::statvfs(point)?.f_fsid) } else { None };
        Ok(Self { kind, id })
    }
}

/// Returns a path without links, and its mount point.
fn locate(source: &Path) -> io::Result<(PathBuf, PathBuf)> {
    // This makes an automounter mount the disk. Ignore errors: the path may not exist yet.
    let _ = rustix::fs::statfs(source);
    Ok((resolve(source), mount_point_of(source)?))
}
