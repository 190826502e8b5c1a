//! The log's index in memory. It contains the newest entries, and the disk positions of the others.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::record::{RecordPosition, weight};
use crate::crypt::{Keys, TAG_BYTES};
use crate::disk::DiskFile;
use crate::types::{Entry, LogId, Vote, log_id};

/// The log as readers see it. Appended entries appear here at once, even if they are not durable yet.
pub(crate) struct Index {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub committed: Option<LogId>,
    slots: VecDeque<Slot>,
    /// The log index of the first slot.
    first: u64,
    cached_bytes: usize,
    /// The slots before this log index have no entry in memory.
    cached_from: u64,
    cache_limit: usize,
}

struct Slot {
    term: u64,
    entry: Option<Entry>,
    place: Option<(Arc<dyn DiskFile>, RecordPosition)>,
}

/// An entry, or its position on disk.
pub(crate) enum Found {
    Entry(Entry),
    OnDisk { id: LogId, file: Arc<dyn DiskFile>, place: RecordPosition },
}

impl Found {
    /// Returns the approximate size of the entry in bytes.
    pub fn weight(&self) -> usize {
        match self {
            Self::Entry(entry) => weight(&entry.payload),
            Self::OnDisk { place, .. } => (place.bytes as usize).saturating_sub(TAG_BYTES),
        }
    }

    /// Returns the entry, and reads it from disk if necessary.
    pub fn load(self, keys: &Keys) -> io::Result<Entry> {
        let (id, file, place) = match self {
            Self::Entry(entry) => return Ok(entry),
            Self::OnDisk { id, file, place } => (id, file, place),
        };
        let mut sealed = vec![0; place.bytes as usize];
        file.read_at(place.offset, &mut sealed)?;
        place
            .open(keys, id.index, id.leader_id.term, &sealed)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("log entry {id} is damaged on disk")))
    }
}

impl Index {
    /// Creates an empty index that keeps up to `cache_limit` bytes of entries in memory.
    pub fn new(cache_limit: usize) -> Self {
        Self {
            vote: None,
            purged: None,
            committed: None,
            slots: VecDeque::new(),
            first: 0,
            cached_bytes: 0,
            cached_from: 0,
            cache_limit,
        }
    }

    /// Returns the last entry. If the log is empty, returns the last purged entry.
    pub fn last(&self) -> Option<LogId> {
        let last = self.slots.back().map(|slot| log_id(slot.term, self.next_slot() - 1));
        last.or(self.purged)
    }

    fn next_slot(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// Adds an entry at the end.
    ///
    /// # Errors
    /// Returns an error if the entry does not directly follow the last one.
    pub fn append(&mut self, entry: Entry) -> io::Result<()> {
        let index = entry.log_id.index;
        match self.last() {
            _ if index == u64::MAX => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "the log index is too high"));
            }
            Some(last) if last.index.checked_add(1) != Some(index) => {
                let text = format!("entry {} does not follow {last}", entry.log_id);
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
            _ if self.slots.is_empty() => {
                self.first = index;
                self.cached_from = index;
            }
            _ => {}
        }
        self.cached_bytes += weight(&entry.payload);
        self.slots.push_back(Slot { term: entry.log_id.leader_id.term, entry: Some(entry), place: None });
        Ok(())
    }

    /// Records the disk position of a durable entry. Ignores entries that were truncated in the meantime.
    pub fn set_place(&mut self, id: &LogId, file: &Arc<dyn DiskFile>, place: RecordPosition) {
        let term = id.leader_id.term;
        let slot = id.index.checked_sub(self.first).and_then(|at| self.slots.get_mut(usize::try_from(at).ok()?));
        if let Some(slot) = slot.filter(|slot| slot.term == term) {
            slot.place = Some((Arc::clone(file), place));
        }
    }

    /// Removes the oldest entries from memory while they exceed the cache's limit. They can be read from disk.
    pub fn shrink(&mut self) {
        while self.cached_bytes > self.cache_limit && self.cached_from < self.next_slot() {
            let at = usize::try_from(self.cached_from - self.first).expect("slots are counted by usize");
            let slot = &mut self.slots[at];
            if slot.place.is_none() {
                return;
            }
            self.cached_bytes -= slot.entry.take().map_or(0, |entry| weight(&entry.payload));
            self.cached_from += 1;
        }
    }

    /// Removes the entries after `keep`; `None` removes all.
    pub fn cut(&mut self, keep: Option<&LogId>) {
        let end = keep.map_or(0, |id| id.index + 1);
        while self.next_slot() > end {
            let Some(slot) = self.slots.pop_back() else { break };
            self.forget(slot);
        }
        self.cached_from = self.cached_from.min(self.next_slot());
    }

    /// Removes the entries up to and including `id`.
    pub fn purge(&mut self, id: LogId) {
        if self.purged.is_some_and(|purged| purged >= id) {
            return;
        }
        while self.first <= id.index {
            let Some(slot) = self.slots.pop_front() else { break };
            self.first += 1;
            self.forget(slot);
        }
        self.cached_from = self.cached_from.max(self.first);
        self.purged = Some(id);
    }

    fn forget(&mut self, slot: Slot) {
        self.cached_bytes -= slot.entry.map_or(0, |entry| weight(&entry.payload));
    }

    /// Returns the existing entries from `start` to `end`, without `end`.
    pub fn find(&self, start: u64, end: u64) -> Vec<Found> {
        let start = start.max(self.first);
        let end = end.min(self.next_slot());
        (start..end).map(|index| self.found(index)).collect()
    }

    /// Works like [`Self::find`], but returns at most `bytes` bytes of entries. Returns at least one entry if there is
    /// one.
    pub fn find_within(&self, start: u64, end: u64, bytes: usize) -> Vec<Found> {
        let mut left = bytes;
        let mut out = Vec::new();
        for index in start.max(self.first)..end.min(self.next_slot()) {
            let found = self.found(index);
            if found.weight() > left && !out.is_empty() {
                break;
            }
            left = left.saturating_sub(found.weight());
            out.push(found);
        }
        out
    }

    fn found(&self, index: u64) -> Found {
        let slot = &self.slots[usize::try_from(index - self.first).expect("slots are counted by usize")];
        match (&slot.entry, &slot.place) {
            (Some(entry), _) => Found::Entry(entry.clone()),
            (None, Some((file, place))) => {
                Found::OnDisk { id: log_id(slot.term, index), file: Arc::clone(file), place: *place }
            }
            (None, None) => unreachable!("an entry is forgotten only once it has a place"),
        }
    }
}
