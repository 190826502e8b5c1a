//! Resolves paths one name at a time, with calls that Linux and macOS both have.
//!
//! The kernel never follows a link on the way, and `..` returns to a folder that is already open.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{
    AtFlags, Dev, FileType, Mode, OFlags, Stat, XattrFlags, fsetxattr, fstat, openat, readlinkat, statat,
};
use rustix::io::{Errno, Result, fcntl_dupfd_cloexec};

use super::sys;
use crate::limits::{PATH_MAX, SYMLINKS_MAX};
use crate::tarball::pack::Found;

/// A file of any kind below a root.
pub(crate) struct Located {
    pub stat: Stat,
    parent: OwnedFd,
    name: CString,
    path: Vec<u8>,
}

impl Located {
    /// Looks up a path. A link at its end is only resolved with `follows`.
    pub fn find(root: &OwnedFd, path: &[u8], follows: bool) -> Result<Self> {
        let (mut rest, mut links) = (reversed_names(path)?, 0);
        let mut entered: Vec<(Vec<u8>, OwnedFd)> = Vec::new();
        let (name, stat) = loop {
            let here = entered.last().map_or(root, |(_, folder)| folder);
            let Some(name) = rest.pop() else { break (b".".to_vec(), fstat(here)?) };
            if matches!(&name[..], b"" | b".") {
                continue;
            }
            if name == b".." {
                entered.pop();
                continue;
            }
            let stat = statat(here, &name[..], AtFlags::SYMLINK_NOFOLLOW)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Symlink if follows || !rest.is_empty() => {
                    links += 1;
                    if links > SYMLINKS_MAX {
                        return Err(Errno::LOOP);
                    }
                    let target = readlinkat(here, &name[..], Vec::new())?.into_bytes();
                    if target.starts_with(b"/") {
                        entered.clear();
                    }
                    rest.extend(reversed_names(&target)?);
                }
                _ if rest.is_empty() => break (name, stat),
                _ => {
                    let folder = enter(here, &name)?;
                    entered.push((name, folder));
                }
            }
        };
        let path = entered.iter().map(|(name, _)| &name[..]).chain([&name[..]]).collect::<Vec<_>>().join(&b'/');
        let parent = entered.pop().map_or_else(|| fcntl_dupfd_cloexec(root, 0), |(_, folder)| Ok(folder))?;
        Ok(Self { stat, parent, name: CString::new(name).map_err(|_| Errno::INVAL)?, path })
    }

    pub fn to_pack(&self) -> Found<'_> {
        Found::In(&self.parent, &self.name)
    }

    /// Returns the path below the root, without links.
    pub fn path(&self, _root: &OwnedFd) -> io::Result<Vec<u8>> {
        Ok(self.path.clone())
    }
}

/// Splits a path. The empty name after a final slash stays, so that the name before it must be a folder.
fn reversed_names(path: &[u8]) -> Result<Vec<Vec<u8>>> {
    match path.len() {
        0 => Err(Errno::NOENT),
        PATH_MAX.. => Err(Errno::NAMETOOLONG),
        _ => Ok(path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec).collect()),
    }
}

/// Measures how deep folders are below a root, by going up until the root's device and inode appear.
pub(crate) struct Depth((Dev, u64));

impl Depth {
    pub fn below(root: &OwnedFd) -> Result<Self> {
        identity(root).map(Self)
    }

    /// Returns `None` if the folder is outside the root.
    pub fn of(&self, folder: &OwnedFd) -> Result<Option<usize>> {
        let (mut reached, mut own, mut depth) = (None, identity(folder)?, 0);
        while own != self.0 {
            let parent = enter(reached.as_ref().unwrap_or(folder), b"..")?;
            let above = identity(&parent)?;
            if above == own {
                return Ok(None);
            }
            (reached, own, depth) = (Some(parent), above, depth + 1);
        }
        Ok(Some(depth))
    }
}

fn identity(folder: &OwnedFd) -> Result<(Dev, u64)> {
    fstat(folder).map(|stat| (stat.st_dev, stat.st_ino))
}

/// Opens a folder that is not a link, to look up names in it.
pub(crate) fn enter(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat(&parent, name, flags | OFlags::RDONLY, Mode::empty()) {
        // A user may be allowed to pass through a folder, but not to list it.
        Err(Errno::ACCESS | Errno::PERM) => openat(&parent, name, flags | sys::SEARCH, Mode::empty()),
        opened => opened,
    }
}

/// Opens the folder at a path, to look up names in it.
pub(crate) fn folder_in(root: &OwnedFd, path: &[u8]) -> Result<OwnedFd> {
    let found = Located::find(root, path, true)?;
    enter(&found.parent, found.name.as_bytes())
}

/// Creates a named pipe. Device files are refused, because their numbers mean other devices on another system.
pub(crate) fn make_node(parent: &OwnedFd, name: &[u8], kind: FileType, mode: Mode, _device: Dev) -> Result<()> {
    if kind == FileType::Fifo { sys::make_pipe(parent, name, mode) } else { Err(Errno::NOTSUP) }
}

/// Sets an extended attribute, without following a link.
pub(crate) fn set_attribute(parent: &OwnedFd, name: &[u8], key: &[u8], value: &[u8]) -> Result<()> {
    match openat(parent, name, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
        // A link cannot be opened.
        Err(Errno::LOOP) => Err(Errno::NOTSUP),
        file => fsetxattr(file?, key, value, XattrFlags::empty()),
    }
}
