//! Creates, measures, locks and removes folders, and opens paths without leaving them.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

use crate::error::Context as _;
use crate::limits::{APPLY_TIMEOUT, DEPTH_MAX, LOCK_TIMEOUT};
use crate::record::new_pass_id;
use crate::{Error, Result, sys};

/// The inode number of every subvolume's root.
const SUBVOLUME_INODE: u64 = 256;
/// Depth from which a folder is moved up before it is removed, so that any tree needs few open files.
const REMOVAL_DEPTH: usize = 32;
const LOCK_RETRY: Duration = Duration::from_millis(5);

const BTRFS: u32 = 0x9123_683e;
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const ZFS: u32 = 0x2fc1_2fc1;

/// Creates the empty folder of a volume. On btrfs it is a subvolume, so that a copy needs only a short pause.
///
/// # Errors
/// Fails if the path exists, or its parent does not.
pub fn create_folder(path: &Path) -> Result<()> {
    split(path).and_then(|(parent, name)| create_at(parent.as_fd(), name)).cannot("create", path.display())
}

/// Removes a folder with all files, subvolumes and snapshots in it, if it exists. It follows no link, and fails at a
/// mount point.
pub fn remove_folder(path: &Path) -> Result<()> {
    match split(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        opened => opened.and_then(|(parent, name)| remove_at(parent.as_fd(), name)).cannot("remove", path.display()),
    }
}

/// Returns the bytes that a folder or file occupies on disk, without other mounts. The names of a file share its size.
pub fn usage(folder: &Path) -> Result<u64> {
    File::open(folder).and_then(measure).cannot("measure", folder.display())
}

fn measure(root: File) -> io::Result<u64> {
    let bytes = |stat: &Stat| stat.st_blocks as u64 * 512;
    let mut total = bytes(&rustix::fs::fstat(&root)?);
    if root.metadata()?.is_file() {
        return Ok(total);
    }
    let mut open = vec![Dir::new(root)?];
    while let Some(folder) = open.last_mut() {
        let Some(entry) = folder.read().transpose()? else {
            open.pop();
            continue;
        };
        let name = entry.file_name().to_bytes();
        let stat = match rustix::fs::statat(folder.fd()?, name, AtFlags::SYMLINK_NOFOLLOW) {
            _ if is_dot(name) => continue,
            Err(Errno::NOENT) => continue,
            stat => stat?,
        };
        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            total += bytes(&stat) / (stat.st_nlink as u64).max(1);
            continue;
        }
        match open_folder(folder.fd()?, name) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => continue,
            inner => open.push(Dir::new(inner?)?),
        }
        total += bytes(&stat);
        if open.len() > DEPTH_MAX + 3 {
            return Err(io::Error::other(format!("it has more than {DEPTH_MAX} nested folders")));
        }
    }
    Ok(total)
}

fn split(path: &Path) -> io::Result<(File, &[u8])> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    Ok((File::open(parent)?, name.as_bytes()))
}

pub(crate) fn is_dot(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// Opens a name in a folder, without following a link or entering a mount.
pub(crate) fn open_at(parent: impl AsFd, name: &[u8], flags: OFlags) -> Result<File, Errno> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    rustix::fs::openat2(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, mode, resolve).map(File::from)
}

pub(crate) fn open_folder(parent: impl AsFd, name: &[u8]) -> Result<File, Errno> {
    without_access_time(|flags| open_at(&parent, name, flags | OFlags::DIRECTORY))
}

/// Opens something for reading. Only its owner and root can keep its access time.
pub(crate) fn without_access_time(open: impl Fn(OFlags) -> Result<File, Errno>) -> Result<File, Errno> {
    match open(OFlags::RDONLY | OFlags::NOATIME) {
        Err(Errno::PERM) => open(OFlags::RDONLY),
        opened => opened,
    }
}

fn file_system(file: impl AsFd) -> io::Result<u32> {
    Ok(rustix::fs::fstatfs(file)?.f_type as u32)
}

pub(crate) fn is_btrfs(file: impl AsFd) -> io::Result<bool> {
    Ok(file_system(file)? == BTRFS)
}

pub(crate) fn is_subvolume(folder: impl AsFd) -> io::Result<bool> {
    Ok(rustix::fs::fstat(&folder)?.st_ino == SUBVOLUME_INODE && is_btrfs(folder)?)
}

/// Returns whether the file system is known to change a file's times at the first store to a clean, mapped page.
pub(crate) fn has_reliable_stamps(folder: impl AsFd) -> io::Result<bool> {
    Ok([BTRFS, EXT4, XFS, ZFS].contains(&file_system(folder)?))
}

pub(crate) fn create_at(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    if is_btrfs(parent)? {
        return sys::create_subvolume(parent, name);
    }
    Ok(rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o755))?)
}

/// Removes a name of any type, if it exists.
pub(crate) fn remove_at(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    remove_below(parent, name, None, 0)
}

fn remove_below(parent: BorrowedFd<'_>, name: &[u8], top: Option<&File>, depth: usize) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) => {}
        Err(error) => return Err(error.into()),
    }
    let folder = open_folder(parent, name)?;
    let is_subvolume = is_subvolume(&folder)?;
    // This fails without privileges, or with another subvolume inside. Removing each file works in both cases.
    if is_subvolume && sys::destroy_subvolume(parent, name).is_ok() {
        return Ok(());
    }
    let (top, depth) = top.filter(|_| !is_subvolume).map_or((&folder, 0), |top| (top, depth));
    if depth == REMOVAL_DEPTH {
        let unique = format!(".{:x}", new_pass_id().map_err(io::Error::other)?);
        return Ok(rustix::fs::renameat(parent, name, top, unique)?);
    }
    loop {
        let mut was_empty = true;
        for entry in Dir::read_from(&folder)? {
            let entry = entry?;
            if !is_dot(entry.file_name().to_bytes()) {
                was_empty = false;
                remove_below(folder.as_fd(), entry.file_name().to_bytes(), Some(top), depth + 1)?;
            }
        }
        match rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTEMPTY) if !was_empty => {}
            removed => return Ok(removed?),
        }
    }
}

/// Creates a folder and its parents durably, for the owner alone, because copies contain devices and setuid programs.
pub(crate) fn create_private(path: &Path) -> Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    create_private(parent)?;
    DirBuilder::new().mode(0o700).recursive(true).create(path).cannot("create", path.display())?;
    sync(parent)
}

pub(crate) fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).cannot("sync", path.display())
}

/// Replaces a file durably. Only one process may write in its folder at a time.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> Result<()> {
    let new = path.with_file_name(".new");
    rswarm_files::replace(path, &new, bytes, rswarm_files::DEFAULT_MODE).cannot("write", path.display())
}

pub(crate) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).cannot("read", path.display()),
    }
}

/// Returns the sorted names in one of the copier's own folders, which need not exist.
pub(crate) fn names(folder: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.cannot("list", folder.display())?,
    };
    let names = entries.map(|entry| Ok(OsStr::to_string_lossy(&entry?.file_name()).into_owned()));
    let mut names: Vec<String> = names.collect::<io::Result<_>>().cannot("list", folder.display())?;
    names.sort();
    Ok(names)
}

/// Returns a new file without a name, which disappears with the process.
pub(crate) fn scratch_file(folder: &Path) -> Result<File> {
    let path = folder.join(".scratch");
    let create = || {
        let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        fs::remove_file(&path).map(|()| file)
    };
    create().cannot("create a file in", folder.display())
}

/// A lock on a file, which ends with this value or its process.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    pub fn exclusive(path: &Path) -> Result<Lock> {
        Lock::wait(path, File::try_lock, LOCK_TIMEOUT)
    }

    pub fn shared(path: &Path) -> Result<Lock> {
        Lock::wait(path, File::try_lock_shared, APPLY_TIMEOUT)
    }

    pub fn try_exclusive(path: &Path) -> Result<Option<Lock>> {
        match Lock::wait(path, File::try_lock, Duration::ZERO) {
            Err(Error::Busy(_)) => Ok(None),
            locked => locked.map(Some),
        }
    }

    fn wait(path: &Path, lock: fn(&File) -> Result<(), TryLockError>, timeout: Duration) -> Result<Lock> {
        let file = File::options().append(true).create(true).open(path).cannot("open", path.display())?;
        let began = Instant::now();
        loop {
            match lock(&file) {
                Ok(()) => return Ok(Lock(file)),
                Err(TryLockError::WouldBlock) if began.elapsed() < timeout => std::thread::sleep(LOCK_RETRY),
                Err(TryLockError::WouldBlock) => {
                    return Err(Error::Busy(path.parent().unwrap_or(path).display().to_string()));
                }
                Err(TryLockError::Error(error)) => return Err(error).cannot("lock", path.display()),
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A child between fork and exec would keep the lock for a moment. If this fails, closing the file ends it.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("folder")).unwrap();
        write_atomically(&dir.path().join("folder"), b"text").unwrap_err();
        assert_eq!(names(dir.path()).unwrap(), ["folder"]);
    }
}
