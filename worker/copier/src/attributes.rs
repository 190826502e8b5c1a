//! Reads and sets owners, modes, times and extended attributes.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use rustix::fs::{self, AtFlags, CWD, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::limits::OPAQUE_MAX_BYTES;
use crate::record::{Entry, Time, Type, Xattr};

/// The kernel's limit for a value and for the list of names.
const XATTR_MAX_BYTES: usize = 64 << 10;
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
/// The host gives each new file such a label, and does not allow removing it.
const SELINUX: &[u8] = b"security.selinux";
/// Attributes through which a file system shows its own settings. Other file systems refuse them.
const PRIVATE: &[&[u8]] = &[b"btrfs.", b"trusted.SGI_ACL_"];

/// An inode whose attributes are read or set.
#[derive(Clone, Copy)]
pub enum Handle<'a> {
    Open(&'a File),
    /// Opened with `O_PATH`, as links and special files must be.
    Path(&'a File),
}

/// Returns a path that leads to an open file itself, even if that is a link.
pub fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

pub fn xattrs(handle: Handle<'_>) -> io::Result<Vec<Xattr>> {
    let (mut found, mut total) = (Vec::new(), 0);
    for name in names(handle)? {
        let mut value = vec![0; XATTR_MAX_BYTES];
        let length = match handle {
            Handle::Open(file) => fs::fgetxattr(file, &*name, &mut value[..]),
            Handle::Path(file) => fs::getxattr(path_of(file), &*name, &mut value[..]),
        };
        let value = match length {
            Err(Errno::NODATA) => continue,
            length => value[..length?].to_vec(),
        };
        total += name.len() + value.len();
        if total > OPAQUE_MAX_BYTES {
            return Err(io::Error::other(format!("its extended attributes exceed {OPAQUE_MAX_BYTES} bytes")));
        }
        found.push(Xattr { name, value });
    }
    Ok(found)
}

/// Sets all attributes. The owner comes first, because changing it clears capabilities and the setuid bit.
pub fn set(handle: Handle<'_>, entry: &Entry) -> io::Result<()> {
    let (Handle::Open(file) | Handle::Path(file)) = handle;
    fs::chownat(file, "", Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)), AtFlags::EMPTY_PATH)?;
    set_xattrs(handle, entry.xattrs.iter())?;
    let mode = Mode::from_raw_mode(entry.mode & 0o7777);
    let time = |time: Time| Timespec { tv_sec: time.seconds, tv_nsec: time.nanoseconds.into() };
    let times = Timestamps { last_access: time(entry.accessed), last_modification: time(entry.modified) };
    match handle {
        Handle::Open(_) => fs::fchmod(file, mode).and_then(|()| fs::futimens(file, &times))?,
        Handle::Path(_) => {
            if entry.r#type() != Type::Symlink {
                fs::chmod(path_of(file), mode)?;
            }
            fs::utimensat(CWD, path_of(file), &times, AtFlags::empty())?;
        }
    }
    Ok(())
}

/// Tries an entry's size and extended attributes on a spare file, because file systems have different limits.
pub fn try_out(spare: &File, entry: &Entry) -> io::Result<()> {
    if entry.r#type() == Type::File && entry.size > u32::MAX.into() {
        spare.set_len(entry.size)?;
    }
    if entry.xattrs.is_empty() {
        return Ok(());
    }
    set_xattrs(Handle::Open(spare), entry.xattrs.iter().filter(|xattr| xattr.name != DEFAULT_ACL))
}

fn set_xattrs<'a>(handle: Handle<'_>, mut wanted: impl Iterator<Item = &'a Xattr>) -> io::Result<()> {
    // This also removes the ACLs that a new file inherits from its folder.
    for name in names(handle)?.into_iter().filter(|name| name != SELINUX) {
        match handle {
            Handle::Open(file) => fs::fremovexattr(file, &*name)?,
            Handle::Path(file) => fs::removexattr(path_of(file), &*name)?,
        }
    }
    wanted.try_for_each(|Xattr { name, value }| {
        let set = match handle {
            Handle::Open(file) => fs::fsetxattr(file, &**name, value, XattrFlags::empty()),
            Handle::Path(file) => fs::setxattr(path_of(file), &**name, value, XattrFlags::empty()),
        };
        set.map_err(|error| io::Error::other(format!("extended attribute {}: {error}", name.escape_ascii())))
    })
}

fn names(handle: Handle<'_>) -> io::Result<Vec<Vec<u8>>> {
    let list = |buffer: &mut [u8]| match handle {
        Handle::Open(file) => fs::flistxattr(file, buffer),
        Handle::Path(file) => fs::listxattr(path_of(file), buffer),
    };
    // Most files have none, and need no large buffer.
    if matches!(list(&mut [0]), Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(Vec::new());
    }
    let mut buffer = vec![0; XATTR_MAX_BYTES];
    let length = list(&mut buffer)?;
    let is_copied = |name: &&[u8]| !name.is_empty() && !PRIVATE.iter().any(|start| name.starts_with(start));
    let mut names: Vec<_> = buffer[..length].split(|byte| *byte == 0).filter(is_copied).map(<[u8]>::to_vec).collect();
    names.sort();
    Ok(names)
}
