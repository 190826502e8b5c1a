//! Makes a folder on this node equal to a folder of the client. Only files that may have changed are transferred.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rswarm_api::pb::ContextEntry;
use rswarm_api::pb::channel_message::{FilePart, Message, Wanted};
use rswarm_image::limits::DEPTH_MAX;
use rswarm_image::{ImageStore, MergedFile};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags, fremovexattr, fsetxattr, mknodat, utimensat,
};
use rustix::io::Errno;

use super::versions::Versions;
use crate::client::{Channel, unexpected};
use crate::failure::{Failure, Result};
use crate::limits::{CONTEXT_ENTRIES_MAX, CONTEXT_LIST_BYTES_MAX, OPEN_FILES_MAX, ROOM_CHECK_BYTES};
use crate::progress::StepLog;

pub const NS_PER_S: i64 = 1_000_000_000;
/// Number of files that one message asks for.
const WANTED_AT_ONCE: usize = 10_000;

/// Counts the bytes of a transfer: reports them, and checks that the disk has room.
pub struct Meter<'a> {
    images: &'a ImageStore,
    /// The step, and the name of the transfer in it.
    shown: (&'a StepLog, &'a str),
    done: u64,
    total: u64,
}

impl<'a> Meter<'a> {
    /// `total` is 0 if the size is unknown.
    pub fn new(images: &'a ImageStore, shown: (&'a StepLog, &'a str), total: u64) -> Self {
        Self { images, shown, done: 0, total }
    }

    pub fn add(&mut self, bytes: usize) -> Result<()> {
        let before = self.done;
        self.done += bytes as u64;
        if before == 0 || before / ROOM_CHECK_BYTES < self.done / ROOM_CHECK_BYTES {
            let needed = if self.done < self.total { self.total - before } else { ROOM_CHECK_BYTES.min(self.done) };
            self.images.check_room(needed).map_err(|error| Failure::new(format!("the files do not fit: {error}")))?;
        }
        self.shown.0.transfer(self.shown.1, self.done, self.total);
        Ok(())
    }

    pub fn finish(self) {
        self.shown.0.done(self.shown.1, self.done);
    }
}

/// The client's list of files. Every entry is inside a folder that is listed before it, so no path leads through a link.
#[derive(Default)]
struct Listing {
    entries: Vec<ContextEntry>,
    kinds: HashMap<bytes::Bytes, FileType>,
    bytes: usize,
}

fn kind(entry: &ContextEntry) -> FileType {
    FileType::from_raw_mode(entry.mode)
}

fn path_of(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

impl Listing {
    fn add(&mut self, entry: ContextEntry) -> Result<()> {
        let path = &entry.path[..];
        let refused =
            |why: &str| Err(Failure::invalid(format!("invalid file {:?} in the context: {why}", path_of(path))));
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let name = &path[slash.map_or(0, |at| at + 1)..];
        if matches!(name, b"" | b"." | b"..") || name.contains(&0) {
            return refused("its name is not valid");
        }
        if slash.is_some_and(|at| self.kinds.get(&path[..at]) != Some(&FileType::Directory)) {
            return refused("its folder is not listed before it");
        }
        if path.iter().filter(|byte| **byte == b'/').count() >= DEPTH_MAX {
            return refused(&format!("folders are nested more than {DEPTH_MAX} deep"));
        }
        let is_hard_link = kind(&entry) == FileType::RegularFile && !entry.link.is_empty();
        if is_hard_link && self.kinds.get(&entry.link) != Some(&FileType::RegularFile) {
            return refused("it is a hard link to a file that is not listed before it");
        }
        if self.kinds.insert(entry.path.clone(), kind(&entry)).is_some() {
            return refused("it is listed twice");
        }
        self.bytes += prost::Message::encoded_len(&entry);
        self.entries.push(entry);
        if self.entries.len() > CONTEXT_ENTRIES_MAX || self.bytes > CONTEXT_LIST_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the context has too many files: the limit is {CONTEXT_ENTRIES_MAX}, with {} MiB of names\n       \
                 add files that the build does not need to .dockerignore",
                CONTEXT_LIST_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    /// Removes the files below `root` that are not listed, or are listed with another type.
    fn remove_others(&self, root: &Path) -> io::Result<()> {
        let mut folders = vec![PathBuf::new()];
        while let Some(folder) = folders.pop() {
            for found in fs::read_dir(root.join(&folder))? {
                let found = found?;
                let (path, is) = (folder.join(found.file_name()), found.file_type()?);
                match self.kinds.get(path.as_os_str().as_bytes()) {
                    Some(FileType::Directory) if is.is_dir() => folders.push(path),
                    Some(FileType::RegularFile) if is.is_file() => {}
                    Some(FileType::Symlink) if is.is_symlink() => {}
                    _ if is.is_dir() => fs::remove_dir_all(found.path())?,
                    _ => fs::remove_file(found.path())?,
                }
            }
        }
        Ok(())
    }

    /// Creates everything that has no content, and returns the positions of the files that must be transferred.
    fn lay_out(&self, root: &Path, versions: &mut Versions) -> io::Result<Vec<u32>> {
        let mut wanted = Vec::new();
        for (position, entry) in (0..).zip(&self.entries) {
            let path = root.join(path_of(&entry.path));
            let existing = fs::symlink_metadata(&path).ok();
            match kind(entry) {
                FileType::Directory if existing.is_none() => fs::create_dir(&path)?,
                FileType::RegularFile
                    if entry.link.is_empty()
                        && existing.as_ref().is_some_and(|is| is_same(entry, is))
                        && versions.had(entry) =>
                {
                    versions.add(entry)?;
                }
                FileType::Symlink if fs::read_link(&path).is_ok_and(|target| target == path_of(&entry.link)) => {}
                other @ (FileType::RegularFile | FileType::Symlink | FileType::Fifo) => {
                    if existing.is_some() {
                        fs::remove_file(&path)?;
                    }
                    match other {
                        FileType::RegularFile => wanted.extend(entry.link.is_empty().then_some(position)),
                        FileType::Symlink => std::os::unix::fs::symlink(path_of(&entry.link), &path)?,
                        _ => mknodat(CWD, &path, FileType::Fifo, Mode::empty(), 0)?,
                    }
                }
                // Sockets and devices are left out.
                _ => {}
            }
        }
        Ok(wanted)
    }

    /// Creates the hard links, and sets the modes, attributes and times of everything but regular files.
    fn finish(&self, root: &Path) -> io::Result<()> {
        for entry in self.entries.iter().filter(|entry| kind(entry) == FileType::RegularFile && !entry.link.is_empty())
        {
            fs::hard_link(root.join(path_of(&entry.link)), root.join(path_of(&entry.path)))?;
        }
        for entry in &self.entries {
            let path = root.join(path_of(&entry.path));
            match kind(entry) {
                FileType::Directory => {
                    let folder = File::open(&path)?;
                    // The folder may have attributes of an earlier build.
                    MergedFile::attributes(&folder)
                        .iter()
                        .try_for_each(|(name, _)| fremovexattr(&folder, &name[..]))?;
                    set_attributes(&folder, entry)?;
                    folder.set_permissions(permissions(entry))?;
                }
                FileType::Fifo => fs::set_permissions(&path, permissions(entry))?,
                FileType::Symlink => {}
                _ => continue,
            }
            utimensat(CWD, &path, &times(entry), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }
}

fn permissions(entry: &ContextEntry) -> Permissions {
    Permissions::from_mode(entry.mode & 0o7777)
}

fn times(entry: &ContextEntry) -> Timestamps {
    let time =
        Timespec { tv_sec: entry.modified_ns.div_euclid(NS_PER_S), tv_nsec: entry.modified_ns.rem_euclid(NS_PER_S) };
    Timestamps { last_access: time, last_modification: time }
}

fn is_same(entry: &ContextEntry, is: &Metadata) -> bool {
    let time = times(entry).last_modification;
    (is.len(), is.mode(), is.mtime(), is.mtime_nsec()) == (entry.size, entry.mode, time.tv_sec, time.tv_nsec)
}

/// Sets the extended attributes that layers store.
fn set_attributes(file: &File, entry: &ContextEntry) -> io::Result<()> {
    let is_stored = |name: &str| name == "security.capability" || name.starts_with("user.");
    for (name, value) in entry.xattrs.iter().filter(|(name, _)| is_stored(name)) {
        match fsetxattr(file, name, value, XattrFlags::empty()) {
            // Not all file systems support extended attributes.
            Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => {}
            Err(errno) => {
                let path = path_of(&entry.path);
                return Err(io::Error::other(format!("cannot store the attribute {name} of {path:?}: {errno}")));
            }
        }
    }
    Ok(())
}

/// Completes a file.
fn close(file: &File, entry: &ContextEntry) -> io::Result<()> {
    file.set_permissions(permissions(entry))?;
    set_attributes(file, entry)?;
    Ok(rustix::fs::futimens(file, &times(entry))?)
}

/// Makes `root` equal to the folder that `channel` asked for. `versions` returns those of the files that `root` already
/// has. This call blocks.
pub fn update(
    root: &Path,
    versions: impl FnOnce() -> io::Result<Versions>,
    mut channel: Channel,
    images: &ImageStore,
    shown: (&StepLog, &str),
) -> Result<()> {
    let mut listing = Listing::default();
    loop {
        let batch = match channel.blocking_next()? {
            Message::Entries(batch) => batch,
            Message::Missing(_) => return Err(Failure::invalid("the client does not have the context's folder")),
            _ => return Err(unexpected()),
        };
        batch.entries.into_iter().try_for_each(|entry| listing.add(entry))?;
        if batch.is_last {
            break;
        }
    }
    fs::create_dir_all(root)?;
    fs::set_permissions(root, Permissions::from_mode(0o755))?;
    listing.remove_others(root)?;
    let mut versions = versions()?;
    let wanted = listing.lay_out(root, &mut versions)?;
    let total = wanted.iter().fold(0_u64, |sum, position| sum.saturating_add(listing.entries[*position as usize].size));
    let mut meter = Meter::new(images, shown, total);
    meter.add(0)?;
    wanted.chunks(WANTED_AT_ONCE).for_each(|some| channel.tell(Message::Wanted(Wanted { entries: some.to_vec() })));
    let (mut missing, mut open): (HashSet<u32>, HashMap<u32, File>) = (wanted.into_iter().collect(), HashMap::new());
    while !missing.is_empty() {
        let Message::File(batch) = channel.blocking_next()? else { return Err(unexpected()) };
        for FilePart { entry: position, data, is_last } in batch.parts {
            if !missing.contains(&position) || open.len() > OPEN_FILES_MAX {
                return Err(unexpected());
            }
            let entry = &listing.entries[position as usize];
            let mut file = match open.entry(position) {
                Entry::Occupied(file) => file,
                Entry::Vacant(free) => free.insert_entry(File::create_new(root.join(path_of(&entry.path)))?),
            };
            meter.add(data.len())?;
            file.get_mut().write_all(&data)?;
            if is_last {
                close(&file.remove(), entry)?;
                versions.add(entry)?;
                missing.remove(&position);
            }
        }
    }
    channel.end();
    meter.finish();
    versions.finish()?;
    Ok(listing.finish(root)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLDER: u32 = 0o040_755;
    const FILE: u32 = 0o100_644;
    const SYMLINK: u32 = 0o120_777;

    fn listing(entries: &[(&'static str, u32, &'static str)]) -> Result<Listing> {
        let mut listing = Listing::default();
        for (path, mode, link) in entries {
            listing.add(ContextEntry {
                path: (*path).into(),
                mode: *mode,
                link: (*link).into(),
                ..Default::default()
            })?;
        }
        Ok(listing)
    }

    #[test]
    fn no_entry_leads_out_of_the_context() {
        for entries in [
            &[("../up", FILE, "")][..],
            &[("/etc", FOLDER, "")],
            &[("a", FOLDER, ""), ("a/..", FOLDER, "")],
            &[("a", SYMLINK, "/etc"), ("a/passwd", FILE, "")],
            &[("a", FOLDER, ""), ("a", SYMLINK, "/etc")],
            &[("a", FILE, "/etc/passwd")],
            &[("a", SYMLINK, "/etc/passwd"), ("b", FILE, "a")],
            &[("a", FILE, "a")],
        ] {
            assert!(listing(entries).is_err(), "{entries:?}");
        }
    }

    #[test]
    fn a_link_of_an_earlier_build_is_replaced_and_not_followed() {
        let (root, outside) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        fs::write(outside.path().join("file"), "").expect("written");
        std::os::unix::fs::symlink(outside.path(), root.path().join("a")).expect("linked");
        fs::write(root.path().join("gone"), "").expect("written");
        let listing = listing(&[("a", FOLDER, ""), ("a/file", FILE, "")]).expect("valid");
        listing.remove_others(root.path()).expect("removed");
        assert_eq!(listing.lay_out(root.path(), &mut Versions::default()).expect("created"), [1]);
        assert!(outside.path().join("file").exists() && !root.path().join("gone").exists());
    }

    #[test]
    fn only_changed_files_are_transferred_again() {
        let root = tempfile::tempdir().expect("a folder");
        let names = ["same", "mode", "time", "content"];
        let mut listing = listing(&names.map(|name| (name, FILE, ""))).expect("valid");
        let open = || Versions::open(&root.path().join("versions"), false).expect("opened");
        let mut versions = open();
        for entry in &mut listing.entries {
            entry.changed_ns = 1;
            close(&File::create(root.path().join(path_of(&entry.path))).expect("created"), entry).expect("closed");
            versions.add(entry).expect("written");
        }
        versions.finish().expect("written");
        listing.entries[1].mode |= 0o100;
        listing.entries[2].modified_ns += NS_PER_S;
        listing.entries[3].changed_ns += 1;
        for _ in 0..2 {
            assert_eq!(listing.lay_out(root.path(), &mut open()).expect("compared"), [1, 2, 3]);
        }
    }
}
