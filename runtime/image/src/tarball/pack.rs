//! Writes files from the disk as entries of a tar archive.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rswarm_types::sort::SortExt;
use rustix::fs::{
    AtFlags, Dev, Dir, FileType, Mode, OFlags, Stat, fgetxattr, flistxattr, major, minor, openat, readlinkat, statat,
};
use rustix::io::Errno;
use tar::{Builder, EntryType, Header};

const CAPABILITY: &str = "security.capability";
/// Maximum size in bytes of all attribute names together and of each value, as in Linux.
const XATTR_BYTES_MAX: usize = 64 * 1_024;
/// Buffer size in bytes that is enough for most attributes.
const XATTR_BYTES_USUAL: usize = 256;

/// A file or folder to pack.
pub(crate) enum Found<'a> {
    /// An open folder, or the `O_PATH` descriptor of another file.
    Open(&'a OwnedFd),
    In(&'a OwnedFd, &'a CStr),
}

/// Writes a tar archive.
pub(crate) struct Packer<W: Write> {
    archive: Builder<W>,
    /// Path of the first entry for each file that has several hard links.
    links: BTreeMap<(Dev, u64), PathBuf>,
    /// Whether to include extended attributes in the `user` namespace.
    keeps_attributes: bool,
}

pub(crate) fn open(parent: &OwnedFd, name: &CStr, flags: OFlags) -> io::Result<OwnedFd> {
    Ok(openat(parent, name, flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

/// Returns all names in a folder, including whiteouts.
pub(crate) fn names(folder: &OwnedFd) -> io::Result<BTreeSet<CString>> {
    let mut names = BTreeSet::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            names.insert(entry.file_name().to_owned());
        }
    }
    Ok(names)
}

/// Returns the metadata of a file in a folder, or `None` if the file does not exist.
pub(crate) fn look(folder: &OwnedFd, name: &CStr) -> io::Result<Option<Stat>> {
    match statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        other => Ok(Some(other?)),
    }
}

impl<W: Write> Packer<W> {
    pub fn new(out: W, keeps_attributes: bool) -> Self {
        Self { archive: Builder::new(out), links: BTreeMap::new(), keeps_attributes }
    }

    /// Writes the end of the archive.
    pub fn finish(self) -> io::Result<()> {
        self.archive.into_inner().and_then(|mut out| out.flush())
    }

    /// Writes a whiteout, which deletes a file of the lower layers.
    pub fn whiteout(&mut self, path: &Path) -> io::Result<()> {
        let mut name = b".wh.".to_vec();
        name.extend_from_slice(path.file_name().unwrap_or_default().as_bytes());
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_size(0);
        self.append(&mut header, &path.with_file_name(OsStr::from_bytes(&name)), io::empty())
    }

    /// Writes one entry. The content of a folder is not included.
    pub fn entry(&mut self, found: &Found<'_>, stat: &Stat, path: &Path) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_mode((stat.st_mode & 0o7777) as _);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
        header.set_size(0);
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind != FileType::Directory && stat.st_nlink > 1 {
            match self.links.entry((stat.st_dev, stat.st_ino)) {
                Entry::Occupied(first) => {
                    header.set_entry_type(EntryType::Link);
                    let first = first.get().as_os_str().as_bytes().to_vec();
                    return self.link(&mut header, path, &first);
                }
                Entry::Vacant(free) => drop(free.insert(path.to_owned())),
            }
        }
        match kind {
            FileType::Directory => {
                if self.keeps_attributes {
                    match found {
                        Found::Open(folder) => self.attributes(*folder)?,
                        Found::In(parent, name) => self.attributes(&open(parent, name, OFlags::DIRECTORY)?)?,
                    }
                }
                header.set_entry_type(EntryType::Directory);
                // Folder names in tar archives end with a slash.
                return self.append(&mut header, &path.join(""), io::empty());
            }
            FileType::RegularFile => {
                let file = match found {
                    // An `O_PATH` descriptor cannot be read. This opens the file itself.
                    Found::Open(place) => File::open(format!("/proc/self/fd/{}", place.as_raw_fd())),
                    Found::In(parent, name) => open(parent, name, OFlags::NONBLOCK).map(File::from),
                };
                return self.file(&file?, &mut header, stat, path);
            }
            FileType::Symlink => {
                let target = match found {
                    Found::Open(place) => readlinkat(place, c"", Vec::new()),
                    Found::In(parent, name) => readlinkat(parent, *name, Vec::new()),
                };
                header.set_entry_type(EntryType::Symlink);
                return self.link(&mut header, path, target?.as_bytes());
            }
            FileType::CharacterDevice => header.set_entry_type(EntryType::Char),
            FileType::BlockDevice => header.set_entry_type(EntryType::Block),
            FileType::Fifo => header.set_entry_type(EntryType::Fifo),
            // A socket file is useless without the process that listens on it.
            FileType::Socket | FileType::Unknown => return Ok(()),
        }
        header.set_device_major(major(stat.st_rdev))?;
        header.set_device_minor(minor(stat.st_rdev))?;
        self.append(&mut header, path, io::empty())
    }

    /// Writes exactly as many bytes as the file had at the beginning, even if it grows or shrinks in the meantime.
    fn file(&mut self, file: &File, header: &mut Header, stat: &Stat, path: &Path) -> io::Result<()> {
        self.attributes(file)?;
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        header.set_entry_type(EntryType::Regular);
        header.set_size(size);
        self.append(header, path, file.chain(io::repeat(0)).take(size))
    }

    /// Writes an entry with its path unchanged. Docker's clients replace the `.` in `./file`, but the tar library would
    /// remove it.
    fn append(&mut self, header: &mut Header, path: &Path, content: impl Read) -> io::Result<()> {
        let name = path.as_os_str().as_bytes();
        let fits = self.fitting(EntryType::GNULongName, name, 100)?;
        header.as_old_mut().name[..fits.len()].copy_from_slice(fits);
        header.set_cksum();
        self.archive.append(header, content)
    }

    fn link(&mut self, header: &mut Header, path: &Path, target: &[u8]) -> io::Result<()> {
        let fits = self.fitting(EntryType::GNULongLink, target, 100)?;
        header.as_old_mut().linkname[..fits.len()].copy_from_slice(fits);
        self.append(header, path, io::empty())
    }

    /// Returns the part of a path that fits into the header. If the path is longer, this first writes the complete path
    /// as a separate entry, as GNU tar does.
    fn fitting<'a>(&mut self, kind: EntryType, text: &'a [u8], room: usize) -> io::Result<&'a [u8]> {
        const NAME: &[u8] = b"././@LongLink";
        if text.len() <= room {
            return Ok(text);
        }
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..NAME.len()].copy_from_slice(NAME);
        header.set_entry_type(kind);
        header.set_mode(0o644);
        // The text ends with a zero byte.
        header.set_size(text.len() as u64 + 1);
        header.set_cksum();
        self.archive.append(&header, text.chain(&[0][..]))?;
        Ok(&text[..room])
    }

    /// Writes the extended attributes of the next entry.
    fn attributes(&mut self, file: &impl std::os::fd::AsFd) -> io::Result<()> {
        let named = |(name, value)| (format!("SCHILY.xattr.{name}"), value);
        let records: Vec<_> = attributes(file, self.keeps_attributes).into_iter().map(named).collect();
        if records.is_empty() {
            return Ok(());
        }
        self.archive.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_slice())))
    }
}

/// Returns a file's capabilities and, with `of_users`, its attributes in the `user` namespace, sorted by name.
pub(crate) fn attributes(file: &impl std::os::fd::AsFd, of_users: bool) -> Vec<(String, Vec<u8>)> {
    let mut names = vec![0; XATTR_BYTES_USUAL];
    let listed = match flistxattr(file, &mut names[..]) {
        Err(Errno::RANGE) => {
            names.resize(XATTR_BYTES_MAX, 0);
            flistxattr(file, &mut names[..])
        }
        listed => listed,
    };
    // Ignore errors: not all file systems support extended attributes.
    let names = names[..listed.unwrap_or(0)].split(|byte| *byte == 0).filter_map(|name| std::str::from_utf8(name).ok());
    let is_kept = |name: &&str| {
        *name == CAPABILITY || of_users && name.starts_with("user.") && !name.starts_with("user.overlay.")
    };
    let mut all: Vec<_> =
        names.filter(is_kept).filter_map(|name| Some((name.to_owned(), attribute(file, name)?))).collect();
    all.order();
    all
}

/// Returns an extended attribute, if the file has it.
pub(crate) fn attribute(file: &impl std::os::fd::AsFd, name: &str) -> Option<Vec<u8>> {
    let mut value = vec![0; XATTR_BYTES_USUAL];
    let length = match fgetxattr(file, name, &mut value[..]) {
        Err(Errno::RANGE) => {
            value.resize(XATTR_BYTES_MAX, 0);
            fgetxattr(file, name, &mut value[..]).ok()?
        }
        length => length.ok()?,
    };
    value.truncate(length);
    Some(value)
}

/// Returns the file capabilities, which give a program more rights than its user has.
pub(crate) fn capability(parent: &OwnedFd, name: &CStr) -> Option<Vec<u8>> {
    attribute(&open(parent, name, OFlags::NONBLOCK).ok()?, CAPABILITY)
}
