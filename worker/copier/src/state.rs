//! The sender's folder: the key, an index for each pass that the receiver may be at, and that pass's snapshots.

use std::fs::{self, File};
use std::io::Seek as _;
use std::path::{Path, PathBuf};

use crate::blocks::Key;
use crate::error::Context as _;
use crate::folder::{self, Lock};
use crate::frames::{Reader, Writer, blame};
use crate::index::{self, Cursor};
use crate::record::{PassId, Record, Source};
use crate::{Error, Result};

const INDEX: &str = "index-";
/// A hint that saves a walk. Version 0.4.0 ignores this file, and a transfer works without it.
const MEASURED: &str = "measured";
const SNAPSHOTS: &str = "snapshots-";

pub struct State {
    pub folder: PathBuf,
    pub key: Key,
    _lock: Lock,
}

impl State {
    pub fn open(folder: &Path) -> Result<State> {
        folder::create_private(folder)?;
        let mut state =
            State { folder: folder.to_owned(), key: Key::default(), _lock: Lock::exclusive(&folder.join("lock"))? };
        let path = folder.join("key");
        if let Some(key) = folder::read_if_exists(&path)?.and_then(|bytes| Key::try_from(bytes).ok()) {
            state.key = key;
            return Ok(state);
        }
        state.keep_only(0)?;
        getrandom::fill(&mut state.key)
            .map_err(|error| std::io::Error::other(error.to_string()))
            .cannot("draw", "a key")?;
        folder::write_atomically(&path, &state.key)?;
        Ok(state)
    }

    /// Returns the passes that have an index.
    pub fn known(&self) -> Result<Vec<PassId>> {
        let parse = |name: &String| u64::from_str_radix(name.strip_prefix(INDEX)?, 16).ok();
        Ok(folder::names(&self.folder)?.iter().filter_map(parse).collect())
    }

    /// Opens the index of a pass. That of pass 0 is empty.
    pub fn index(&self, pass: PassId) -> Result<Cursor<'static>> {
        if pass == 0 {
            return Ok(Cursor::empty());
        }
        let path = self.folder.join(format!("{INDEX}{pass:x}"));
        let file = File::open(&path).cannot("open", path.display())?;
        Ok(Cursor::new(Stored { reader: Reader::new(file, blame(format!("read {}", path.display()))), path }))
    }

    /// Stores the index that results from changes to that of `base`, and returns its pass.
    pub fn advance(&self, base: PassId, changes: Cursor<'_>) -> Result<PassId> {
        let new = self.folder.join(".index");
        let file = File::create(&new).cannot("create", new.display())?;
        let mut out = Writer::new(file, blame(format!("write {}", new.display())));
        let pass = index::merge(self.index(base)?, changes, &mut out)?;
        out.finish()?.sync_all().cannot("sync", new.display())?;
        fs::rename(&new, self.folder.join(format!("{INDEX}{pass:x}"))).cannot("rename", new.display())?;
        Ok(pass)
    }

    /// Gives a pass without changes the index of `base`, and returns that pass.
    pub fn repeat(&self, base: PassId, pass: PassId) -> Result<PassId> {
        let [old, new] = [base, pass].map(|id| self.folder.join(format!("{INDEX}{id:x}")));
        fs::hard_link(&old, new).cannot("link", old.display()).map(|()| pass)
    }

    /// Returns the bytes of the group when it was last measured, and the used bytes of its disk then.
    pub fn measured(&self) -> Result<Option<(u64, u64)>> {
        let bytes = folder::read_if_exists(&self.folder.join(MEASURED))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.split_once(' ').and_then(|(group, disk)| group.parse().ok().zip(disk.parse().ok())))
    }

    pub fn set_measured(&self, group_bytes: u64, disk_bytes: u64) -> Result<()> {
        folder::write_atomically(&self.folder.join(MEASURED), format!("{group_bytes} {disk_bytes}").as_bytes())
    }

    /// Makes the next copy measure again. Errors are ignored, because the caller already has one to report.
    pub fn forget_measured(&self) {
        let _ = std::fs::remove_file(self.folder.join(MEASURED));
    }

    pub fn snapshots(&self, pass: PassId) -> PathBuf {
        self.folder.join(format!("{SNAPSHOTS}{pass:x}"))
    }

    /// Removes the indexes and snapshots of all other passes.
    pub fn keep_only(&self, pass: PassId) -> Result<()> {
        let own = format!("{pass:x}");
        let is_other =
            |name: &&String| [INDEX, SNAPSHOTS].iter().any(|it| name.strip_prefix(it).is_some_and(|id| id != own));
        folder::names(&self.folder)?
            .iter()
            .filter(is_other)
            .try_for_each(|name| folder::remove_folder(&self.folder.join(name)))
    }

    /// Returns a file for records that is needed only during this pass.
    pub fn scratch(&self) -> Result<Writer<File>> {
        Ok(Writer::new(
            folder::scratch_file(&self.folder)?,
            blame(format!("write a file in {}", self.folder.display())),
        ))
    }

    pub fn rewind(&self, scratch: Writer<File>) -> Result<Reader<File>> {
        let mut file = scratch.finish()?;
        file.rewind().cannot("read a file in", self.folder.display())?;
        Ok(Reader::new(file, blame(format!("read a file in {}", self.folder.display()))))
    }
}

/// An index that removes itself if it is damaged, so that the next transfer gets the hashes from the receiver.
struct Stored {
    reader: Reader<File>,
    path: PathBuf,
}

impl Source for Stored {
    fn next(&mut self) -> Result<Record> {
        self.reader.next().or_else(|error| {
            folder::remove_folder(&self.path)?;
            Err(Error::invalid(format_args!(
                "{} is damaged, and the next transfer replaces it ({error})",
                self.path.display()
            )))
        })
    }
}
