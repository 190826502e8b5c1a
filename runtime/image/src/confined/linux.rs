//! Resolves paths with `openat2(RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS)`, and finds open files in `/proc`.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};

use rustix::fs::{
    Dev, FileType, Mode, OFlags, ResolveFlags, Stat, XattrFlags, fstat, lsetxattr, mknodat, openat, openat2, readlink,
};
use rustix::io::{Errno, Result};

use crate::tarball::pack::Found;

/// Maximum number of attempts to resolve a path.
const OPEN_TRIES: u32 = 128;

/// A file of any kind below a root.
pub(crate) struct Located {
    pub stat: Stat,
    file: OwnedFd,
}

impl Located {
    /// Looks up a path. A link at its end is only resolved with `follows`.
    pub fn find(root: &OwnedFd, path: &[u8], follows: bool) -> Result<Self> {
        let file = open_in(root, path, if follows { OFlags::PATH } else { OFlags::PATH | OFlags::NOFOLLOW })?;
        Ok(Self { stat: fstat(&file)?, file })
    }

    pub fn to_pack(&self) -> Found<'_> {
        match FileType::from_raw_mode(self.stat.st_mode) {
            FileType::Directory => Found::In(&self.file, c"."),
            _ => Found::Open(&self.file),
        }
    }

    /// Returns the path below the root, without links.
    pub fn path(&self, root: &OwnedFd) -> io::Result<Vec<u8>> {
        path_in(root, &self.file)
    }
}

/// Measures how deep folders are below a root, by their absolute paths.
pub(crate) struct Depth(Vec<u8>);

impl Depth {
    pub fn below(root: &OwnedFd) -> Result<Self> {
        real_path(root).map(Self)
    }

    /// Returns `None` if the folder is outside the root.
    pub fn of(&self, folder: &OwnedFd) -> Result<Option<usize>> {
        let path = real_path(folder)?;
        Ok(path.strip_prefix(self.0.as_slice()).map(|inside| inside.iter().filter(|byte| **byte == b'/').count()))
    }
}

/// Opens a folder that is not a link, to look up names in it.
pub(crate) fn enter(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd> {
    openat(parent, name, OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Opens the folder at a path, to look up names in it.
pub(crate) fn folder_in(root: &OwnedFd, path: &[u8]) -> Result<OwnedFd> {
    open_in(root, path, OFlags::PATH | OFlags::DIRECTORY)
}

/// Opens `path` as a process with this root would.
pub(crate) fn open_in(root: &OwnedFd, path: &[u8], flags: OFlags) -> Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = || openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve);
    // The kernel gives up on a path with `..` if anything on the host is renamed or mounted in the meantime.
    let answer = (0..OPEN_TRIES).map(|_| open()).find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    answer.unwrap_or(Err(Errno::AGAIN))
}

/// Returns the path of an open file below the root, without links.
pub(crate) fn path_in(root: &OwnedFd, file: &OwnedFd) -> io::Result<Vec<u8>> {
    let inside = real_path(file)?.strip_prefix(real_path(root)?.as_slice()).map(<[u8]>::to_vec);
    inside.ok_or_else(|| io::Error::other("the path is outside the container's root"))
}

/// Creates a device file or a named pipe.
pub(crate) fn make_node(parent: &OwnedFd, name: &[u8], kind: FileType, mode: Mode, device: Dev) -> Result<()> {
    mknodat(parent, name, kind, mode, device)
}

/// Sets an extended attribute, without following a link.
pub(crate) fn set_attribute(parent: &OwnedFd, name: &[u8], key: &[u8], value: &[u8]) -> Result<()> {
    lsetxattr([descriptor_path(parent).as_bytes(), b"/", name].concat(), key, value, XattrFlags::empty())
}

fn real_path(file: &OwnedFd) -> Result<Vec<u8>> {
    Ok(readlink(descriptor_path(file), Vec::new())?.into_bytes())
}

fn descriptor_path(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
