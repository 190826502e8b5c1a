//! Reads and creates files in a container's root file system before any process runs in it.
//!
//! Every path is resolved with `openat2(RESOLVE_IN_ROOT)`, because the image may contain any symlink.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, OsStr};
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags, chownat, fchmod, futimens,
    linkat, mkdirat, mknodat, openat, readlinkat, renameat, statat, symlinkat,
};
use rustix::io::Errno;

use crate::confined;
use crate::layer::layered::open_folder;

/// Maximum number of bytes to read from `/etc/passwd` and `/etc/group`.
const TEXT_BYTES_MAX: u64 = 4 * 1_024 * 1_024;
/// Maximum number of dangling symlinks to follow for one path. The kernel has the same limit for all symlinks.
const LINKS_MAX: u32 = 40;
const DEPTH_MAX: usize = 256;
const XATTR_BYTES_MAX: usize = 64 * 1_024;
/// Names of the folder in a volume that has the copy of the image's files: while it is incomplete, and afterwards.
const FILLING: &CStr = c".rswarm-filling";
const FILLED: &CStr = c".rswarm-filled";

/// The root folder of a container's files.
pub struct Root(OwnedFd);

impl Root {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(openat(CWD, path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?))
    }

    /// Opens `path` as a process in the container would.
    pub fn open_in(&self, path: impl AsRef<Path>, flags: OFlags) -> io::Result<OwnedFd> {
        Ok(confined::open_in(&self.0, path.as_ref().as_os_str().as_bytes(), flags)?)
    }

    /// Returns the path of an open file in the container, without symlinks.
    pub fn path_of(&self, found: &OwnedFd) -> io::Result<Vec<u8>> {
        confined::path_in(&self.0, found)
    }

    /// Returns the content of a text file, or an empty string if the file does not exist.
    pub fn text(&self, path: &str) -> io::Result<String> {
        // Non-blocking: a FIFO in the image must not hang the shim.
        let file = match self.open_in(path, OFlags::RDONLY | OFlags::NONBLOCK) {
            Ok(fd) => File::from(fd),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(String::new());
            }
            Err(e) => return Err(e),
        };
        if !file.metadata()?.is_file() {
            return Ok(String::new());
        }
        let mut bytes = Vec::new();
        file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Creates a folder and its missing parent folders, owned by root. A dangling symlink gets its target.
    pub fn make_dirs(&self, path: &str) -> io::Result<()> {
        self.make_dirs_counting(path, &mut 0)
    }

    /// Creates an empty file and its missing parent folders, unless the file exists. A dangling symlink gets its target.
    pub fn make_file(&self, path: &str) -> io::Result<()> {
        let (mut path, mut links) = (path.to_owned(), 0);
        loop {
            self.make_dirs_counting(split(&path).0, &mut links)?;
            match self.open_in(&path, OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                made => return File::from(made?).set_permissions(Permissions::from_mode(0o644)),
            }
            match self.open_in(&path, OFlags::PATH) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => path = self.follow(&path, &mut links)?,
                _ => return Ok(()),
            }
        }
    }

    fn make_dirs_counting(&self, path: &str, links: &mut u32) -> io::Result<()> {
        match self.open_in(path, OFlags::PATH | OFlags::DIRECTORY) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            other => return other.map(drop),
        }
        let (above, name) = split(path);
        self.make_dirs_counting(above, links)?;
        let above = self.open_in(above, OFlags::PATH | OFlags::DIRECTORY)?;
        match mkdirat(&above, name, Mode::from_raw_mode(0o755)) {
            Err(Errno::EXIST) => match self.open_in(path, OFlags::PATH | OFlags::DIRECTORY) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    let target = self.follow(path, links)?;
                    self.make_dirs_counting(&target, links)
                }
                opened => opened.map(drop),
            },
            other => Ok(other?),
        }
    }

    /// Returns the target of the symlink at `path`, and counts it. Only [`Self::open_in`] may resolve the result.
    fn follow(&self, path: &str, links: &mut u32) -> io::Result<String> {
        *links += 1;
        if *links > LINKS_MAX {
            return Err(Errno::LOOP.into());
        }
        let (above, name) = split(path);
        let target = readlinkat(self.open_in(above, OFlags::PATH | OFlags::DIRECTORY)?, name, Vec::new())?;
        let target = target.into_string().map_err(io::Error::other)?;
        Ok(if target.starts_with('/') { target } else { format!("{above}/{target}") })
    }
}

/// Splits a path into its parent folder and its last name.
fn split(path: &str) -> (&str, &str) {
    let trimmed = path.trim_end_matches('/');
    let (above, name) = trimmed.rsplit_once('/').unwrap_or(("", trimmed));
    (if above.is_empty() { "/" } else { above }, name)
}

/// Returns whether [`fill_volume`] would leave a volume as it is, whatever the image has.
///
/// # Errors
/// If the volume cannot be read.
pub fn is_filled(volume: &Path) -> io::Result<bool> {
    let copies = [FILLING, FILLED].map(|name| OsStr::from_bytes(name.to_bytes()));
    // The folder of another container's copy is no content, because that copy may fail at any moment.
    let has_content = std::fs::read_dir(volume)?.any(|entry| !entry.is_ok_and(|it| copies.contains(&&*it.file_name())));
    Ok(has_content && !copies.iter().any(|name| volume.join(name).exists()))
}

/// Copies the folder `path` of the image into an empty volume, including owners, modes, times and extended attributes.
///
/// A lock ensures that only one container at a time copies into a volume. A volume that is not empty is not changed.
/// The files get their names only when all of them are on disk, because the next start would take a part for the whole.
/// That start discards or completes a copy that a power cut has interrupted.
pub fn fill_volume(root: &Root, path: &str, volume: &Path) -> io::Result<()> {
    let source = match root.open_in(path, OFlags::RDONLY | OFlags::DIRECTORY) {
        Ok(fd) => fd,
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(()),
        Err(e) => return Err(e),
    };
    let target = openat(CWD, volume, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::fs::flock(&target, rustix::fs::FlockOperation::LockExclusive)?;
    let mut names = entries(&target)?;
    // A container may have given these names to a file or a link.
    let is_folder = |name: &std::ffi::CStr| {
        let found = rustix::fs::statat(&target, name, rustix::fs::AtFlags::SYMLINK_NOFOLLOW);
        found.map(|found| rustix::fs::FileType::from_raw_mode(found.st_mode).is_dir())
    };
    if let Some(at) = names.iter().position(|name| **name == *FILLING)
        && is_folder(FILLING)?
    {
        remove_copy(volume, &names.swap_remove(at))?;
    }
    if names.iter().any(|name| **name == *FILLED) && is_folder(FILLED)? {
        return publish_copy(&source, &target, volume);
    }
    if !names.is_empty() {
        return Ok(());
    }
    if entries(&source)?.is_empty() {
        return copy_attributes(&source, &target);
    }
    check_space(volume, bytes_below(&source, &mut BTreeSet::new(), 0)?)?;
    mkdirat(&target, FILLING, Mode::RWXU)?;
    let Err(error) = write_copy(&source, &target) else { return publish_copy(&source, &target, volume) };
    match remove_copy(volume, FILLING) {
        Ok(()) => Err(error),
        Err(more) => Err(io::Error::new(error.kind(), format!("{error}; a part of the copy remains: {more}"))),
    }
}

/// Fills the volume's folder [`FILLING`], and renames it to [`FILLED`] once it is on disk.
fn write_copy(source: &OwnedFd, target: &OwnedFd) -> io::Result<()> {
    let copy = open_folder(target, FILLING)?;
    Copying { volume: &copy, links: BTreeMap::new() }.folder(source, &copy, Path::new(""), 0)?;
    rustix::fs::syncfs(target)?;
    Ok(renameat(target, FILLING, target, FILLED)?)
}

/// Moves the entries of [`FILLED`] up into the volume. It can be repeated.
fn publish_copy(source: &OwnedFd, target: &OwnedFd, volume: &Path) -> io::Result<()> {
    rustix::fs::fsync(target)?;
    let copy = open_folder(target, FILLED)?;
    for name in entries(&copy)? {
        // A file that another container has written meanwhile stays. NFS lacks `RENAME_NOREPLACE`.
        match statat(target, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => renameat(&copy, &name, target, &name)?,
            existing => existing.map(drop)?,
        }
    }
    copy_attributes(source, target)?;
    rustix::fs::fsync(target)?;
    remove_copy(volume, FILLED)?;
    // The removal has changed the volume's times.
    copy_attributes(source, target)
}

fn remove_copy(volume: &Path, name: &CStr) -> io::Result<()> {
    std::fs::remove_dir_all(volume.join(OsStr::from_bytes(name.to_bytes())))
}

/// Fails unless the file system of `folder` has room for a copy of this size.
pub fn check_space(folder: &Path, needed_bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(folder)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    // Some file systems report no size at all.
    if needed_bytes <= free_bytes || disk.f_blocks == 0 {
        return Ok(());
    }
    let (needed, free) = (needed_bytes.div_ceil(1_024), free_bytes / 1_024);
    let text = format!("no space left on device: the copy needs {needed} KiB, and {free} KiB are free");
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Returns the size of the files below a folder. `seen` has the files with several links that were already counted.
fn bytes_below(folder: &OwnedFd, seen: &mut BTreeSet<(u64, u64)>, depth: usize) -> io::Result<u64> {
    let mut bytes = 0_u64;
    for name in entries(folder)? {
        let stat = statat(folder, &name, AtFlags::SYMLINK_NOFOLLOW)?;
        bytes = bytes.saturating_add(match FileType::from_raw_mode(stat.st_mode) {
            // The copy refuses deeper folders.
            FileType::Directory if depth < DEPTH_MAX => bytes_below(&open_folder(folder, &name)?, seen, depth + 1)?,
            FileType::RegularFile if stat.st_nlink == 1 || seen.insert((stat.st_dev, stat.st_ino)) => {
                stat.st_size.unsigned_abs()
            }
            _ => 0,
        });
    }
    Ok(bytes)
}

/// State of a copy into an empty volume.
struct Copying<'a> {
    volume: &'a OwnedFd,
    /// Files with several hard links that were already copied: their paths in the volume, by their device and inode
    /// number in the image.
    links: BTreeMap<(u64, u64), PathBuf>,
}

fn entries(folder: &OwnedFd) -> io::Result<Vec<std::ffi::CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            names.push(entry.file_name().to_owned());
        }
    }
    Ok(names)
}

impl Copying<'_> {
    /// Copies the content of a folder. `path` is the folder's path in the volume.
    fn folder(&mut self, from: &OwnedFd, to: &OwnedFd, path: &Path, depth: usize) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("folders are nested more than {DEPTH_MAX} deep")));
        }
        for name in entries(from)? {
            let path = path.join(OsStr::from_bytes(name.to_bytes()));
            self.entry(from, to, &name, &path, depth)
                .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", name.to_string_lossy())))?;
        }
        copy_attributes(from, to)
    }

    fn entry(&mut self, from: &OwnedFd, to: &OwnedFd, name: &CStr, path: &Path, depth: usize) -> io::Result<()> {
        let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        let can_be_linked = !matches!(kind, FileType::Directory | FileType::Socket | FileType::Unknown);
        if can_be_linked && stat.st_nlink > 1 {
            match self.links.entry((stat.st_dev, stat.st_ino)) {
                Entry::Occupied(first) => {
                    linkat(self.volume, first.get(), to, name, AtFlags::empty())?;
                    return Ok(());
                }
                Entry::Vacant(free) => drop(free.insert(path.to_owned())),
            }
        }
        let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        let read = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match kind {
            FileType::Directory => {
                mkdirat(to, name, Mode::RWXU)?;
                let source = openat(from, name, read | OFlags::DIRECTORY, Mode::empty())?;
                let target = openat(to, name, read | OFlags::DIRECTORY, Mode::empty())?;
                self.folder(&source, &target, path, depth + 1)?;
            }
            FileType::RegularFile => {
                let source = openat(from, name, read, Mode::empty())?;
                let write = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let target = File::from(openat(to, name, write, Mode::RUSR | Mode::WUSR)?);
                let mut reader = File::from(source);
                io::copy(&mut reader, &mut &target)?;
                copy_attributes(&OwnedFd::from(reader), &OwnedFd::from(target))?;
            }
            FileType::Symlink => {
                symlinkat(readlinkat(from, name, Vec::new())?, to, name)?;
                chownat(to, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            }
            FileType::Fifo | FileType::CharacterDevice | FileType::BlockDevice => {
                mknodat(to, name, kind, Mode::from_raw_mode(stat.st_mode), stat.st_rdev)?;
                chownat(to, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            }
            // A socket file is useless without the process that listens on it.
            FileType::Socket | FileType::Unknown => {}
        }
        Ok(())
    }
}

/// Copies the owner, mode, extended attributes and times. The owner comes first, because changing it clears the
/// set-user-ID and set-group-ID bits.
fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let stat = rustix::fs::fstat(from)?;
    rustix::fs::fchown(to, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))?;
    fchmod(to, Mode::from_raw_mode(stat.st_mode & 0o7777))?;
    let mut names = vec![0u8; XATTR_BYTES_MAX];
    let length = match rustix::fs::flistxattr(from.as_fd(), &mut names[..]) {
        Ok(length) => length,
        Err(Errno::NOTSUP) => 0,
        Err(e) => return Err(e.into()),
    };
    let mut value = vec![0u8; XATTR_BYTES_MAX];
    for name in names[..length].split_inclusive(|b| *b == 0).filter_map(|n| CStr::from_bytes_with_nul(n).ok()) {
        // `trusted.overlay.*` attributes belong to the overlay mount, not to the file.
        if name.to_bytes().starts_with(b"user.") || name == c"security.capability" {
            let length = rustix::fs::fgetxattr(from.as_fd(), name, &mut value[..])?;
            rustix::fs::fsetxattr(to.as_fd(), name, &value[..length], XattrFlags::empty())?;
        }
    }
    let nanos = |value: u64| i64::try_from(value).unwrap_or(0);
    let times = Timestamps {
        last_access: Timespec { tv_sec: stat.st_atime, tv_nsec: nanos(stat.st_atime_nsec) },
        last_modification: Timespec { tv_sec: stat.st_mtime, tv_nsec: nanos(stat.st_mtime_nsec) },
    };
    Ok(futimens(to, &times)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    #[test]
    fn paths_stay_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let root_path = dir.path().join("root");
        fs::create_dir(&root_path).unwrap();
        fs::write(dir.path().join("secret"), "outside").unwrap();
        symlink("../../../../secret", root_path.join("up")).unwrap();
        symlink("/etc", root_path.join("absolute")).unwrap();
        let root = Root::open(&root_path).unwrap();
        assert_eq!(root.text("/up").unwrap(), "");
        assert_eq!(root.text("/absolute/passwd").unwrap(), "");
        fs::create_dir(root_path.join("etc")).unwrap();
        root.make_dirs("/absolute/a/b/").unwrap();
        assert!(root_path.join("etc/a/b").is_dir());
        root.make_dirs("/up/x").unwrap();
        assert!(root_path.join("secret/x").is_dir() && dir.path().join("secret").is_file());
    }

    #[test]
    fn a_dangling_symlink_gets_its_target_unless_it_loops() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        for (link, target) in [("etc/conf", "../next"), ("next", "var/stub/conf"), ("var", "/run/"), ("a", "b/../a")] {
            symlink(target, dir.path().join(link)).unwrap();
        }
        let root = Root::open(dir.path()).unwrap();
        root.make_file("/etc/conf").unwrap();
        assert!(dir.path().join("run/stub/conf").is_file() && dir.path().join("etc/conf").is_symlink());
        assert_eq!(root.make_dirs("/a").unwrap_err().raw_os_error(), Some(Errno::LOOP.raw_os_error()));
    }

    #[test]
    fn a_copy_that_fails_meanwhile_is_no_content() {
        let volume = tempfile::tempdir().unwrap();
        let copy = &volume.path().join(".rswarm-filling");
        std::thread::scope(|scope| {
            let fail = move || fs::create_dir(copy).and_then(|()| fs::remove_dir(copy)).unwrap();
            let other = scope.spawn(move || (0..2_000).for_each(|_| fail()));
            while !other.is_finished() {
                assert!(!is_filled(volume.path()).unwrap());
            }
        });
    }

    #[test]
    fn the_next_start_repairs_an_interrupted_copy() {
        for (left, expected) in [
            (&[(".rswarm-filling/a", "wh")][..], "a=whole b=whole"),
            (&[("a", "whole"), (".rswarm-filled/b", "whole")], "a=whole b=whole"),
            (&[("a", "own"), (".rswarm-filled/a", "whole"), (".rswarm-filled/b", "whole")], "a=own b=whole"),
            (&[("a", "own"), (".rswarm-filling/b", "wh")], "a=own"),
        ] {
            let (image, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            for name in ["a", "b"] {
                fs::write(image.path().join(name), "whole").unwrap();
            }
            for (name, text) in left {
                let path = volume.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            fill_volume(&Root::open(image.path()).unwrap(), "/", volume.path()).unwrap();
            let show = |entry: fs::DirEntry| {
                format!("{}={}", entry.file_name().display(), fs::read_to_string(entry.path()).unwrap())
            };
            let found: BTreeSet<String> = fs::read_dir(volume.path()).unwrap().flatten().map(show).collect();
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
    }

    #[test]
    fn an_empty_volume_is_filled_from_the_image_once() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("data");
        fs::create_dir_all(image.join("sub")).unwrap();
        fs::write(image.join("sub/file"), "content").unwrap();
        fs::set_permissions(image.join("sub/file"), fs::Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::chown(image.join("sub/file"), Some(5), Some(6)).unwrap();
        std::os::unix::fs::chown(&image, Some(7), Some(8)).unwrap();
        symlink("nowhere", image.join("link")).unwrap();
        fs::hard_link(image.join("sub/file"), image.join("again")).unwrap();
        fs::hard_link(image.join("link"), image.join("sub/link")).unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir(&volume).unwrap();
        let root = Root::open(dir.path()).unwrap();
        fill_volume(&root, "/data", &volume).unwrap();
        let file = fs::metadata(volume.join("sub/file")).unwrap();
        assert_eq!((file.uid(), file.gid(), file.mode() & 0o777), (5, 6, 0o640));
        assert_eq!(file.mtime(), fs::metadata(image.join("sub/file")).unwrap().mtime());
        assert_eq!(fs::metadata(&volume).unwrap().uid(), 7);
        assert_eq!(fs::read_link(volume.join("link")).unwrap().to_str(), Some("nowhere"));
        let same = |a: &str, b: &str| {
            let inode = |path: &str| fs::symlink_metadata(volume.join(path)).unwrap().ino();
            inode(a) == inode(b)
        };
        assert!(same("sub/file", "again") && same("link", "sub/link") && !same("link", "again"));
        fs::write(image.join("new"), "").unwrap();
        fill_volume(&root, "/data", &volume).unwrap();
        assert!(!volume.join("new").exists());
        fill_volume(&root, "/missing", &volume).unwrap();
    }
}
