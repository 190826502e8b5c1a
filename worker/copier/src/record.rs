//! The records of the link, of journals and of the sender's index, and the rules for their order.
//!
//! All three describe a tree in the same way: entries in depth-first order, sorted by name, each file followed by its
//! blocks. An index lists everything. A pass lists only the changes and the folders that lead to them. No record holds
//! a path to write to, only a name in the current folder.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::{Enumeration, Message, Oneof};

use crate::error::Context as _;
use crate::limits::{BLOCK_BYTES, DEPTH_MAX, HASH_BYTES, OPAQUE_MAX_BYTES};
use crate::{Error, Result, Volume};

/// A random number that names a pass, and thus the receiver's content after it. It is never 0.
pub type PassId = u64;

pub fn new_pass_id() -> Result<PassId> {
    Ok(getrandom::u64().map_err(|error| std::io::Error::other(error.to_string())).cannot("draw", "a random number")?
        | 1)
}

#[derive(Clone, PartialEq, Message)]
pub struct Envelope {
    #[prost(oneof = "Record", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub record: Option<Record>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum Record {
    #[prost(message, tag = "1")]
    Entry(Entry),
    /// The content of blocks. Only a file's last block may be short.
    #[prost(message, tag = "2")]
    Data(Run),
    /// The hashes of blocks. In an index, blocks without a hash are holes.
    #[prost(message, tag = "3")]
    Hashes(Run),
    #[prost(message, tag = "4")]
    Hole(Hole),
    #[prost(message, tag = "5")]
    End(End),
    #[prost(message, tag = "6")]
    Hello(Hello),
    #[prost(message, tag = "7")]
    Welcome(Welcome),
    /// Asks whether the receiver has room for a group of this many bytes.
    #[prost(uint64, tag = "8")]
    Expect(u64),
    /// Ends a transfer of drafts.
    #[prost(message, tag = "9")]
    Bye(()),
    /// The receiver's answer to `Expect`, `End` and `Bye`.
    #[prost(message, tag = "10")]
    Done(()),
    #[prost(message, tag = "11")]
    Alive(()),
    #[prost(string, tag = "12")]
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Type {
    Removed = 0,
    Folder = 1,
    File = 2,
    Symlink = 3,
    /// A device, a pipe or a socket.
    Special = 4,
    /// Another name of an earlier entry in the same volume.
    HardLink = 5,
}

#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// 0 for a volume.
    #[prost(uint32, tag = "1")]
    pub depth: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub name: Vec<u8>,
    #[prost(enumeration = "Type", tag = "3")]
    pub r#type: i32,
    /// Whether the receiver starts from nothing, instead of changing what it has.
    #[prost(bool, tag = "4")]
    pub is_new: bool,
    /// The pass that created the receiver's inode. A hard link repeats its target's, so it changes with the target.
    #[prost(fixed64, tag = "5")]
    pub birth: PassId,
    /// The size of a file, or the number of a device.
    #[prost(uint64, tag = "6")]
    pub size: u64,
    /// The target of a link, or the metadata of a volume.
    #[prost(bytes = "vec", tag = "7")]
    pub target: Vec<u8>,
    #[prost(uint32, tag = "8")]
    pub mode: u32,
    #[prost(uint32, tag = "9")]
    pub uid: u32,
    #[prost(uint32, tag = "10")]
    pub gid: u32,
    #[prost(message, required, tag = "11")]
    pub modified: Time,
    #[prost(message, required, tag = "12")]
    pub accessed: Time,
    /// Sorted by name.
    #[prost(message, repeated, tag = "13")]
    pub xattrs: Vec<Xattr>,
    /// Only in the sender's own files, and only if every later write must change it.
    #[prost(message, optional, boxed, tag = "14")]
    pub stamp: Option<Box<Stamp>>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Time {
    #[prost(sint64, tag = "1")]
    pub seconds: i64,
    #[prost(uint32, tag = "2")]
    pub nanoseconds: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Xattr {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Stamp {
    #[prost(uint64, tag = "1")]
    pub inode: u64,
    #[prost(message, required, tag = "2")]
    pub changed: Time,
    /// Whether the stamp was read without a freeze before it, so that it may hide the end of a long `write`.
    #[prost(bool, tag = "3")]
    pub is_weak: bool,
}

/// Consecutive blocks of a file.
#[derive(Clone, PartialEq, Message)]
pub struct Run {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Hole {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(uint64, tag = "2")]
    pub count: u64,
}

/// The end of a tree.
#[derive(Clone, PartialEq, Message)]
pub struct End {
    #[prost(fixed64, tag = "1")]
    pub pass: PassId,
    /// Present if the pass completes a copy.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub label: Option<Vec<u8>>,
}

/// The sender's first record.
#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    /// The passes for which the sender has an index.
    #[prost(fixed64, repeated, tag = "3")]
    pub known: Vec<PassId>,
}

/// The receiver's first record. Trees with hashes follow, which lead from `base` to the receiver's content.
#[derive(Clone, PartialEq, Message)]
pub struct Welcome {
    /// One of the passes that the sender knows, or 0 for an empty index.
    #[prost(fixed64, tag = "1")]
    pub base: PassId,
    #[prost(uint32, tag = "2")]
    pub trees: u32,
}

pub trait Sink {
    fn put(&mut self, record: Record) -> Result<()>;
}

pub trait Source {
    fn next(&mut self) -> Result<Record>;
}

impl<T: Source> Source for &mut T {
    fn next(&mut self) -> Result<Record> {
        T::next(self)
    }
}

impl Entry {
    pub fn blocks(&self) -> u64 {
        self.size.div_ceil(BLOCK_BYTES)
    }

    /// Returns whether the entries agree, apart from their blocks. Reading a file is no change.
    pub fn looks_like(&self, other: &Entry) -> bool {
        let numbers = |it: &Entry| (it.r#type, it.size, it.mode, it.uid, it.gid, it.modified);
        numbers(self) == numbers(other) && self.target == other.target && self.xattrs == other.xattrs
    }
}

/// Checks that records form a tree, and tracks the path of the latest entry.
#[derive(Default)]
pub struct Checker {
    path: Vec<Vec<u8>>,
    is_folder: bool,
    /// The size of the current file, and its first block that may still follow.
    file: Option<(u64, u64)>,
}

impl Checker {
    pub fn path(&self) -> &[Vec<u8>] {
        &self.path
    }

    pub fn check(&mut self, record: &Record) -> Result<()> {
        let checked = match record {
            Record::Entry(entry) => self.entry(entry),
            Record::Data(run) => self.data(run),
            Record::Hashes(run) if run.bytes.len().is_multiple_of(HASH_BYTES) => {
                self.blocks(run.first, (run.bytes.len() / HASH_BYTES) as u64).map(drop)
            }
            Record::Hole(hole) => self.blocks(hole.first, hole.count).map(drop),
            Record::End(end) if end.label.as_ref().is_none_or(|label| label.len() <= OPAQUE_MAX_BYTES) => Ok(()),
            _ => Err("unexpected record"),
        };
        checked.map_err(|reason| Error::invalid(format_args!("{reason} at {}", show(&self.path))))
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), &'static str> {
        let depth = entry.depth as usize;
        require(depth < self.path.len() + usize::from(self.is_folder) || depth == 0, "entry outside a folder")?;
        require(depth <= DEPTH_MAX, "too many nested folders")?;
        require(is_name(&entry.name), "invalid name")?;
        require(self.path.get(depth).is_none_or(|previous| *previous < entry.name), "names out of order")?;
        self.path.truncate(depth);
        self.path.push(entry.name.clone());

        let r#type = Type::try_from(entry.r#type).map_err(|_| "unknown type")?;
        let is_volume = is_volume_name(&entry.name) && matches!(r#type, Type::Folder | Type::Removed);
        require(depth > 0 || is_volume, "invalid volume")?;
        require(entry.uid != u32::MAX && entry.gid != u32::MAX, "invalid owner")?;
        require(entry.modified.nanoseconds.max(entry.accessed.nanoseconds) < 1_000_000_000, "invalid time")?;
        require(i64::try_from(entry.size).is_ok() && entry.target.len() <= OPAQUE_MAX_BYTES, "invalid size")?;
        let is_xattr = |it: &Xattr| (1..256).contains(&it.name.len()) && !it.name.contains(&0);
        require(entry.xattrs.iter().all(is_xattr), "invalid extended attribute")?;
        let is_valid = match r#type {
            Type::Symlink => (1..4096).contains(&entry.target.len()) && !entry.target.contains(&0),
            Type::HardLink => entry.target.split(|byte| *byte == b'/').all(is_name),
            Type::Special => {
                [libc::S_IFIFO, libc::S_IFSOCK, libc::S_IFCHR, libc::S_IFBLK].contains(&(entry.mode & libc::S_IFMT))
            }
            Type::Removed | Type::Folder | Type::File => true,
        };
        require(is_valid, "invalid link or special file")?;
        self.is_folder = r#type == Type::Folder;
        self.file = (r#type == Type::File).then_some((entry.size, 0));
        Ok(())
    }

    fn data(&mut self, run: &Run) -> Result<(), &'static str> {
        let length = run.bytes.len() as u64;
        let count = length.div_ceil(BLOCK_BYTES);
        let size = self.blocks(run.first, count)?;
        require(length == (count * BLOCK_BYTES).min(size - run.first * BLOCK_BYTES), "block of the wrong size")
    }

    /// Returns the size of the file.
    fn blocks(&mut self, first: u64, count: u64) -> Result<u64, &'static str> {
        let (size, next) = self.file.ok_or("blocks without a file")?;
        let end = first.saturating_add(count);
        require(count > 0 && first >= next && end <= size.div_ceil(BLOCK_BYTES), "blocks out of range")?;
        self.file = Some((size, end));
        Ok(size)
    }
}

fn require(holds: bool, reason: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(reason) }
}

fn is_name(name: &[u8]) -> bool {
    (1..256).contains(&name.len()) && name != b"." && name != b".." && !name.contains(&b'/') && !name.contains(&0)
}

/// Names with a leading dot are reserved for temporary files.
fn is_volume_name(name: &[u8]) -> bool {
    is_name(name) && !name.starts_with(b".") && str::from_utf8(name).is_ok()
}

pub fn check_volumes(volumes: &[Volume]) -> Result<()> {
    let mut names = BTreeSet::new();
    for Volume { name, metadata, .. } in volumes {
        if !is_volume_name(name.as_bytes()) || !names.insert(name) {
            return Err(Error::invalid(format_args!("the volume name {name:?} is repeated, or is no plain file name")));
        }
        if metadata.len() > OPAQUE_MAX_BYTES {
            return Err(Error::invalid(format_args!("the metadata of {name} exceeds {OPAQUE_MAX_BYTES} bytes")));
        }
    }
    Ok(())
}

/// Formats a path for a message, only if the message is needed.
pub fn show(path: &[Vec<u8>]) -> impl std::fmt::Display {
    std::fmt::from_fn(move |out| write!(out, "{:?}", String::from_utf8_lossy(&path.join(&b'/'))))
}
