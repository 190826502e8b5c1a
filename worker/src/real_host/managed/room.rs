//! Finds room for a move from a full disk: a reserve for the marks, and the run folder for the sender's hashes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_types::errors::chain;
use rswarm_types::{GroupId, NodeId};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::folders::Folders;
use crate::local::durable::shortage_in;

/// No volume can have this name.
const RESERVE: &str = "_reserve";
/// Room for one change of a group. Containers may take it first, so the reserve lasts for several attempts.
const LOAN_BYTES: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 4 * LOAN_BYTES;
/// The reserve takes a loan back in parts of this size, because the change has used some of it.
const PART_BYTES: u64 = 16 << 10;
/// Free bytes below which a disk counts as full. ext4 shows up to 16 MiB as free that nobody can use.
const FULL_BELOW_BYTES: u64 = 32 << 20;
/// Interval for checking the run folder's room during a transfer.
const SPARE_PERIOD: Duration = Duration::from_millis(100);

/// All of these functions block.
impl Folders {
    /// Creates or completes the reserve, if the disk has room.
    pub fn keep_reserve(&self) -> io::Result<()> {
        let path = self.0.join(RESERVE);
        let is_complete = fs::metadata(&path).is_ok_and(|file| file.len() >= RESERVE_BYTES);
        if !is_complete && room(&self.0)?.0 >= 2 * FULL_BELOW_BYTES {
            let file = File::options().create(true).truncate(false).write(true).mode(0o600).open(path)?;
            fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES)?;
        }
        Ok(())
    }

    /// Runs work that writes a few small files. On a full disk, it gets a part of the reserve.
    pub fn with_room<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.is_disk_full() { self.lend(work) } else { work() }
    }

    /// Like [`Self::with_room`], for repeatable work that seldom needs room.
    pub fn retry_with_room<T>(&self, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match work() {
            Err(error) if shortage_in(&chain(&error)).is_some() && self.is_disk_full() => self.lend(work),
            result => result,
        }
    }

    fn is_disk_full(&self) -> bool {
        room(&self.0).is_ok_and(|(free, _)| free < FULL_BELOW_BYTES)
    }

    fn lend<T>(&self, work: impl FnOnce() -> T) -> T {
        let shrink = || -> io::Result<(File, u64)> {
            let file = File::options().write(true).open(self.0.join(RESERVE))?;
            let rest = file.metadata()?.len().saturating_sub(LOAN_BYTES);
            file.set_len(rest)?;
            // A file system reuses blocks only after its journal has their release.
            file.sync_all()?;
            Ok((file, rest))
        };
        // Without a reserve, the work itself reports the full disk.
        let Ok((file, mut length)) = shrink() else { return work() };
        let (result, end) = (work(), length + LOAN_BYTES);
        while length < end && fallocate(&file, FallocateFlags::empty(), length, PART_BYTES).is_ok() {
            length += PART_BYTES;
        }
        result
    }
}

/// A place in the run folder for the hashes of moves. It has the layout of the volumes' folder.
#[derive(Clone)]
pub struct Spare(pub Folders);

impl Spare {
    /// Returns the folder for a move's hashes, unless they belong on the disk. Blocks the thread.
    pub fn choose(&self, disk: &Folders, group: GroupId, to: NodeId) -> io::Result<Option<PathBuf>> {
        let (folder, (free, total)) = (self.0.sent(group, to), room(&disk.0)?);
        // The hashes of large files need less than a hundredth of their size.
        let is_better = free < FULL_BELOW_BYTES.max(total / 100) && free < self.usable_bytes();
        // Without the hashes of its drafts, the last pass would read all data while the tasks wait.
        Ok((is_better || folder.exists()).then_some(folder))
    }

    /// Returns the room for hashes. A quarter of the file system stays free for leases and for the host's programs.
    pub fn usable_bytes(&self) -> u64 {
        let run = self.0.0.parent().and_then(|run| room(run).ok());
        run.map_or(0, |(free, total)| free.saturating_sub(total / 4))
    }

    /// Waits until the hashes have used up their room.
    pub async fn exhausted(&self) {
        while self.usable_bytes() > 0 {
            tokio::time::sleep(SPARE_PERIOD).await;
        }
    }

    /// Deletes the hashes of a group. Blocks the thread.
    pub fn forget(&self, group: GroupId) -> io::Result<()> {
        rswarm_copier::remove_folder(&self.0.of(group)).map_err(io::Error::other)
    }
}

/// Returns the free and total bytes of a file system, including those that only root may use.
fn room(folder: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(folder)?;
    Ok((disk.f_bfree.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}

#[cfg(test)]
mod tests {
    use rswarm_runtime::HostPaths;

    use super::*;

    #[test]
    fn the_reserve_lends_room_only_during_the_work_and_is_no_volume() {
        let dir = tempfile::tempdir().unwrap();
        let folders = Folders(dir.path().to_owned(), HostPaths(dir.path().join("containers")));
        let length = || fs::metadata(dir.path().join(RESERVE)).map_or(0, |file| file.len());
        assert_eq!(folders.lend(length), 0);
        folders.keep_reserve().unwrap();
        assert_eq!(folders.lend(length), RESERVE_BYTES - LOAN_BYTES);
        assert_eq!(length(), RESERVE_BYTES);
        assert!(folders.all_marked().unwrap().is_empty());
    }
}
