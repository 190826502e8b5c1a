//! One pass over a group, which compares each entry with the index.
//!
//! A file is read unless its stamp (inode, size and change time) is in the index. A stamp gets there only if every
//! later write must change it, which takes three precautions:
//!
//! - A `write` sets the time when it begins. The stamp must therefore be older than a freeze, which ends all writes.
//! - Clocks are coarse, so the stamp must be older by [`STAMP_AGE_S`].
//! - Only the first store to a mapped page sets the time. Writing the page to disk before it is read resets that.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, SeekFrom, Statx, StatxFlags, StatxTimestamp};
use rustix::io::Errno;

use crate::attributes::{self, Handle};
use crate::blocks::{Chunk, Key, Opened, Output, Step};
use crate::error::Context as _;
use crate::extents::Shared;
use crate::hard_links::{HardLinks, Inode};
use crate::index::Cursor;
use crate::limits::{BLOCK_BYTES, CHUNK_BLOCKS, DEPTH_MAX, STAMP_AGE_S};
use crate::listing::Listing;
use crate::record::{Entry, Hole, PassId, Sink, Stamp, Time, Type, show};
use crate::{Error, FILE_ENTRY, Result, Volume, folder, sys};

/// The inode number of the empty folder that a snapshot has in place of a subvolume.
const SUBVOLUME_STUB_INODE: u64 = 2;

/// The counters of the current pass.
#[derive(Default)]
pub struct Done {
    pub bytes: AtomicU64,
    pub files: AtomicU64,
    /// The bytes that were read, and one block for each entry that changes in the index.
    pub work_bytes: AtomicU64,
}

/// The settings of a pass.
pub struct Pass<'a> {
    pub id: PassId,
    pub key: Key,
    /// The second in which the latest freeze began, or in which a weak pass began. With `None`, no new stamp is
    /// trusted.
    pub barrier_s: Option<i64>,
    /// Whether the pass has no freeze, and is content with stamps from other such passes.
    pub is_weak: bool,
    /// Whether nothing may write.
    pub is_still: bool,
    /// The folder with the snapshots that the index describes, if this pass reads snapshots too.
    pub previous: Option<&'a Path>,
    pub scratch: &'a Path,
    pub done: &'a Done,
}

impl Pass<'_> {
    /// Writes the differences between the volumes and the index: with hashes to `log`, and with data to `changes`.
    pub fn run<'a>(
        &self,
        volumes: &[Volume],
        index: Cursor<'a>,
        log: &'a mut dyn Sink,
        changes: Option<&'a mut dyn Sink>,
    ) -> Result<()> {
        let mut volumes: Vec<&Volume> = volumes.iter().collect();
        volumes.sort_by_key(|volume| &volume.name);
        std::thread::scope(|scope| {
            let out = Output::start(scope, self.key, log, changes);
            let mut scan = Scan { pass: self, index, out, path: Vec::new(), volume: Current::default() };
            volumes.into_iter().try_for_each(|volume| scan.volume(volume))?;
            scan.catch_up(0, None)?;
            scan.out.finish()
        })
    }
}

/// What the scan knows about the current volume.
#[derive(Default)]
struct Current {
    device: (u32, u32),
    is_btrfs: bool,
    has_reliable_stamps: bool,
    hard_links: HardLinks,
    /// [`Volume::except`], each path as a list of names.
    except: Vec<Vec<Vec<u8>>>,
}

struct Scan<'p, 'a> {
    pass: &'p Pass<'p>,
    index: Cursor<'a>,
    out: Output<'a>,
    path: Vec<Vec<u8>>,
    volume: Current,
}

impl Scan<'_, '_> {
    fn volume(&mut self, volume: &Volume) -> Result<()> {
        let is_file = volume.folder.is_file();
        let examine = || {
            let root = open(&volume.folder, if is_file { OFlags::NONBLOCK } else { OFlags::DIRECTORY })?;
            let stat = stat(&root, b"")?;
            let current = Current {
                device: (stat.stx_dev_major, stat.stx_dev_minor),
                is_btrfs: folder::is_btrfs(&root)?,
                has_reliable_stamps: folder::has_reliable_stamps(&root)?,
                hard_links: HardLinks::default(),
                except: volume
                    .except
                    .iter()
                    .map(|path| path.iter().map(|name| name.as_bytes().to_vec()).collect())
                    .collect(),
            };
            io::Result::Ok((root, current))
        };
        let root;
        (root, self.volume) = examine().cannot("open", volume.folder.display())?;
        // Without the previous snapshot, the pass only reads more.
        let previous = self.pass.previous.and_then(|all| File::open(all.join(&volume.name)).ok());
        let old = self.catch_up(0, Some(volume.name.as_bytes()))?;
        self.path = vec![volume.name.clone().into_bytes()];
        if is_file {
            return self.single_file(root, old, volume);
        }
        self.folder(&root, previous.as_ref(), old, volume.metadata.clone())
    }

    /// Describes a file as a folder that contains only that file and its companions.
    fn single_file(&mut self, file: File, old: Option<Entry>, volume: &Volume) -> Result<()> {
        let stat = stat(&file, b"").cannot("examine", show(&self.path))?;
        let folder = Entry {
            r#type: Type::Folder.into(),
            mode: libc::S_IFDIR | 0o755,
            uid: stat.stx_uid,
            gid: stat.stx_gid,
            target: volume.metadata.clone(),
            ..Entry::default()
        };
        self.put(folder, old.as_ref())?;
        let old = self.catch_up(1, Some(FILE_ENTRY.as_bytes()))?;
        self.path.push(FILE_ENTRY.into());
        if old.as_ref().is_some_and(|old| self.is_unchanged(old, &stat)) {
            self.count(stat.stx_blocks * 512);
        } else {
            self.file(file, &stat, None, old)?;
        }
        self.path.pop();
        self.companions(&crate::companions(self.pass.scratch, &volume.name))?;
        self.catch_up(1, None).map(drop)
    }

    /// Reads each companion in full, because it may be on a file system without reliable stamps.
    fn companions(&mut self, links: &Path) -> Result<()> {
        self.volume.has_reliable_stamps = false;
        for name in folder::names(links)? {
            let old = self.catch_up(1, Some(name.as_bytes()))?;
            self.path.push(name.clone().into_bytes());
            let file = open(links.join(name), OFlags::NONBLOCK).cannot("open", show(&self.path))?;
            let stat = stat(&file, b"").cannot("examine", show(&self.path))?;
            self.file(file, &stat, None, old)?;
            self.path.pop();
        }
        Ok(())
    }

    fn folder(&mut self, folder: &File, previous: Option<&File>, old: Option<Entry>, metadata: Vec<u8>) -> Result<()> {
        let stat = stat(folder, b"").cannot("examine", show(&self.path))?;
        let is_stub = self.volume.is_btrfs && stat.stx_ino == SUBVOLUME_STUB_INODE;
        if is_stub || (stat.stx_dev_major, stat.stx_dev_minor) != self.volume.device {
            return Err(Error::MountPoint(show(&self.path).to_string()));
        }
        let entry = Entry { target: metadata, ..self.describe(&stat, Handle::Open(folder))? };
        self.put(entry, old.as_ref())?;
        self.count(stat.stx_blocks * 512);

        let depth = self.path.len();
        let mut names = Listing::new(folder, self.pass.scratch).cannot("list", show(&self.path))?;
        while let Some(name) = names.next().cannot("list", show(&self.path))? {
            if depth > DEPTH_MAX {
                return Err(Error::invalid(format_args!(
                    "{} has over {DEPTH_MAX} nested folders",
                    show(&self.path[..2])
                )));
            }
            if self.volume.except.iter().any(|path| path.split_last() == Some((&name, &self.path[1..]))) {
                continue;
            }
            let old = self.catch_up(depth as u32, Some(&name))?;
            self.path.push(name.clone());
            self.child(folder, previous, &name, old)?;
            self.path.pop();
        }
        self.catch_up(depth as u32, None).map(drop)
    }

    fn child(&mut self, parent: &File, previous: Option<&File>, name: &[u8], old: Option<Entry>) -> Result<()> {
        if let Some(old) = old.as_ref().filter(|old| old.stamp.is_some())
            && let Ok(stat) = stat(parent, name)
            && self.is_unchanged(old, &stat)
            && self.hard_link(&stat)?.is_none()
        {
            self.count(stat.stx_blocks * 512);
            return self.remember(&stat, old.birth);
        }
        // A container could swap the file for a device, and opening a device has effects. O_PATH opens nothing.
        let handle = match folder::open_at(parent, name, OFlags::PATH) {
            Err(Errno::XDEV) => return Err(Error::MountPoint(show(&self.path).to_string())),
            Err(Errno::NOENT) if self.pass.is_still => return Err(Error::Changed(show(&self.path).to_string())),
            Err(Errno::NOENT) => return old.map_or(Ok(()), |old| self.remove(old)),
            handle => handle.cannot("open", show(&self.path))?,
        };
        let stat = stat(&handle, b"").cannot("examine", show(&self.path))?;
        if type_of(&stat) == Type::Folder {
            let folder = open(attributes::path_of(&handle), OFlags::DIRECTORY).cannot("open", show(&self.path))?;
            drop(handle);
            let previous = previous.and_then(|previous| folder::open_folder(previous, name).ok());
            return self.folder(&folder, previous.as_ref(), old, Vec::new());
        }
        if let Some(link) = self.hard_link(&stat)? {
            self.count(0);
            return self.put(link, old.as_ref()).map(drop);
        }
        if type_of(&stat) == Type::File {
            let file = open(attributes::path_of(&handle), OFlags::empty()).cannot("open", show(&self.path))?;
            let previous = previous.and_then(|previous| open_previous(previous, name));
            return self.file(file, &stat, previous.as_ref(), old);
        }
        let mut entry = self.describe(&stat, Handle::Path(&handle))?;
        if entry.r#type() == Type::Symlink {
            entry.target = fs::readlinkat(&handle, "", Vec::new()).cannot("read", show(&self.path))?.into_bytes();
        }
        let birth = self.put(entry, old.as_ref())?;
        self.count(stat.stx_blocks * 512);
        self.remember(&stat, birth)
    }

    fn file(&mut self, file: File, stat: &Statx, previous: Option<&File>, old: Option<Entry>) -> Result<()> {
        let entry = self.describe(stat, Handle::Open(&file))?;
        if entry.stamp.is_some() {
            sys::write_back(file.as_fd()).cannot("sync", show(&self.path))?;
        }
        let (size, blocks) = (entry.size, entry.blocks());
        let birth = self.put(entry, old.as_ref())?;
        self.remember(stat, birth)?;

        let file = Arc::new(Opened { file, size, name: show(&self.path).to_string(), is_still: self.pass.is_still });
        // The index is at this file's hashes, or else at an entry, where it returns none.
        let old_size = old.map_or(0, |old| old.size);
        let mut shared = previous.map(|previous| Shared::new([&file.file, previous]));
        let (mut next, mut read_bytes) = (0, 0);
        while next < blocks {
            let (first, end) = next_data(&file.file, next, blocks).cannot("read", &file.name)?;
            if let Some((filled, _)) = self.index.block_before(first)? {
                while self.index.block_before(first)?.is_some() {}
                self.out.add(Step::Hole(Hole { first: filled, count: first - filled }))?;
            }
            let mut known = Vec::new();
            for block in first..end {
                let hash = self.index.block_before(block + 1)?.map(|(_, hash)| hash);
                let (from, to) = (block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES);
                let is_shared = match &mut shared {
                    Some(shared) if hash.is_some() && to <= size.min(old_size) => {
                        shared.covers(from, to).cannot("list the extents of", &file.name)?
                    }
                    _ => false,
                };
                if !is_shared {
                    known.push(hash);
                }
                if !known.is_empty() && (is_shared || known.len() == CHUNK_BLOCKS || block + 1 == end) {
                    let first = block + u64::from(!is_shared) - known.len() as u64;
                    let bytes = (known.len() as u64 * BLOCK_BYTES).min((stat.stx_blocks * 512) - read_bytes);
                    read_bytes += bytes;
                    self.pass.done.work_bytes.fetch_add(bytes, Ordering::Relaxed);
                    self.pass.done.bytes.fetch_add(bytes, Ordering::Relaxed);
                    self.out.hash(Chunk { file: Arc::clone(&file), first, known: std::mem::take(&mut known) })?;
                }
            }
            next = end;
        }
        self.count(stat.stx_blocks * 512 - read_bytes);
        Ok(())
    }

    /// Removes the index's entries at a depth that come before `name`, or all of them. Returns the entry for `name`.
    fn catch_up(&mut self, depth: u32, name: Option<&[u8]>) -> Result<Option<Entry>> {
        let is_due = |old: &Entry| old.depth == depth && name.is_none_or(|name| *old.name <= *name);
        while let Some(old) = self.index.entry_if(is_due)? {
            if Some(&*old.name) == name {
                return Ok(Some(old));
            }
            self.remove(old)?;
        }
        Ok(None)
    }

    fn remove(&mut self, Entry { depth, name, .. }: Entry) -> Result<()> {
        self.index.skip_below(depth)?;
        self.pass.done.work_bytes.fetch_add(BLOCK_BYTES, Ordering::Relaxed);
        self.out.add(Step::Entry(Box::new(Entry { depth, name, ..Entry::default() }), true))
    }

    /// Writes the entry for the current path, and returns its birth.
    fn put(&mut self, mut entry: Entry, old: Option<&Entry>) -> Result<PassId> {
        let r#type = entry.r#type();
        let is_alike =
            old.is_some_and(|old| old.looks_like(&entry) && (r#type != Type::HardLink || old.birth == entry.birth));
        let kept =
            old.filter(|old| is_alike || (old.r#type() == r#type && matches!(r#type, Type::Folder | Type::File)));
        if r#type != Type::HardLink {
            entry.birth = kept.map_or(self.pass.id, |old| old.birth);
        }
        entry.is_new = kept.is_none();
        entry.depth = self.path.len() as u32 - 1;
        entry.name = self.path.last().cloned().unwrap_or_default();
        if entry.is_new {
            self.index.skip_below(entry.depth)?;
        }
        // Other entries may get a new stamp or new hashes, even if they look the same.
        if !(is_alike && matches!(r#type, Type::Folder | Type::HardLink)) {
            self.pass.done.work_bytes.fetch_add(BLOCK_BYTES, Ordering::Relaxed);
        }
        let birth = entry.birth;
        self.out.add(Step::Entry(Box::new(entry), !is_alike))?;
        Ok(birth)
    }

    fn describe(&self, stat: &Statx, handle: Handle<'_>) -> Result<Entry> {
        let r#type = type_of(stat);
        let is_old = self.pass.barrier_s.is_some_and(|barrier| stat.stx_ctime.tv_sec < barrier - STAMP_AGE_S);
        let is_trusted = is_old && self.volume.has_reliable_stamps && r#type != Type::Folder;
        let stamp = || Stamp { inode: stat.stx_ino, changed: time(stat.stx_ctime), is_weak: self.pass.is_weak };
        Ok(Entry {
            r#type: r#type.into(),
            size: match r#type {
                Type::File => stat.stx_size,
                Type::Special => fs::makedev(stat.stx_rdev_major, stat.stx_rdev_minor),
                _ => 0,
            },
            mode: stat.stx_mode.into(),
            uid: stat.stx_uid,
            gid: stat.stx_gid,
            modified: time(stat.stx_mtime),
            accessed: time(stat.stx_atime),
            xattrs: attributes::xattrs(handle).cannot("read the extended attributes of", show(&self.path))?,
            stamp: is_trusted.then(|| Box::new(stamp())),
            ..Entry::default()
        })
    }

    fn is_unchanged(&self, old: &Entry, stat: &Statx) -> bool {
        let is_same = |stamp: &Stamp| {
            stamp.inode == stat.stx_ino
                && stamp.changed == time(stat.stx_ctime)
                && (self.pass.is_weak || !stamp.is_weak)
        };
        old.stamp.as_deref().is_some_and(is_same)
            && old.mode == u32::from(stat.stx_mode)
            && (old.r#type() != Type::File || old.size == stat.stx_size)
    }

    /// Returns the entry for a file that this pass has seen under another name.
    fn hard_link(&self, stat: &Statx) -> Result<Option<Entry>> {
        let Some(inode) = linked_inode(stat) else { return Ok(None) };
        let first = self.volume.hard_links.find(inode).cannot("look up the other names of", show(&self.path))?;
        let r#type = Type::HardLink.into();
        Ok(first.map(|first| Entry { r#type, target: first.path, birth: first.birth, ..Entry::default() }))
    }

    fn remember(&mut self, stat: &Statx, birth: PassId) -> Result<()> {
        let Some(inode) = linked_inode(stat) else { return Ok(()) };
        let added = self.volume.hard_links.add(inode, self.path[1..].join(&b'/'), birth, self.pass.scratch);
        added.cannot("remember the name", show(&self.path))
    }

    fn count(&self, bytes: u64) {
        self.pass.done.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pass.done.files.fetch_add(1, Ordering::Relaxed);
    }
}

fn open(path: impl AsRef<Path>, extra: OFlags) -> Result<File, Errno> {
    let open = |flags| fs::open(path.as_ref(), flags | extra | OFlags::CLOEXEC, Mode::empty()).map(File::from);
    folder::without_access_time(open)
}

/// Opens a regular file in the previous snapshot, if there is one.
fn open_previous(parent: &File, name: &[u8]) -> Option<File> {
    stat(parent, name).ok().filter(|stat| type_of(stat) == Type::File)?;
    folder::open_at(parent, name, OFlags::RDONLY).ok()
}

fn stat(parent: &File, name: &[u8]) -> Result<Statx, Errno> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
    fs::statx(parent, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME)
}

fn type_of(stat: &Statx) -> Type {
    match FileType::from_raw_mode(stat.stx_mode.into()) {
        FileType::Directory => Type::Folder,
        FileType::RegularFile => Type::File,
        FileType::Symlink => Type::Symlink,
        _ => Type::Special,
    }
}

fn time(time: StatxTimestamp) -> Time {
    Time { seconds: time.tv_sec, nanoseconds: time.tv_nsec }
}

fn linked_inode(stat: &Statx) -> Option<Inode> {
    let born = (stat.stx_btime.tv_sec as u64) << 30 | u64::from(stat.stx_btime.tv_nsec);
    (stat.stx_nlink > 1).then_some((stat.stx_ino, born))
}

/// Returns the first range of blocks with data from block `from` on. It is empty if only a hole follows.
fn next_data(file: &File, from: u64, blocks: u64) -> Result<(u64, u64), Errno> {
    let range = fs::seek(file, SeekFrom::Data(from * BLOCK_BYTES))
        .and_then(|start| Ok((start / BLOCK_BYTES, fs::seek(file, SeekFrom::Hole(start))?.div_ceil(BLOCK_BYTES))));
    match range {
        Ok((first, end)) => Ok((first.min(blocks), end.max(first + 1).min(blocks))),
        Err(Errno::NXIO) => Ok((blocks, blocks)),
        Err(error) => Err(error),
    }
}
