//! Writes the log. Each group is flushed before the next one is written.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::flushed::{FLUSHED_FILE, Flushed};
use super::record::{Record, RecordPosition, encode};
use super::{Identity, LOG_FOLDER, segment_name};
use crate::crypt::{Keys, Salt};
use crate::disk::{Disk, DiskFile, explain};
use crate::limits::{FILL_BYTES, GROUP_BYTES};
use crate::types::{Entry, LogId, Vote};

/// The thread that writes the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterMode {
    /// A separate thread, so that a slow disk blocks nobody else. For daemons.
    Thread,
    /// The calling thread, before the call returns. For the simulator, which has one thread and virtual time.
    Inline,
}

/// A callback for when a request is durable or has failed.
pub(super) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A change to make durable. The writer keeps the order of requests.
pub(super) enum Request {
    Append { entries: Vec<Entry>, done: Done },
    Vote { vote: Vote, done: Done },
    Cut(Option<LogId>),
    Purge(LogId),
}

/// A segment file of the log.
pub(super) struct Segment {
    pub number: u64,
    pub file: Arc<dyn DiskFile>,
    /// The highest index of all entries that were ever written to this file.
    pub max_index: Option<u64>,
}

/// The end of the log, and the values with which each new segment starts.
#[derive(Default)]
pub(super) struct Tail {
    pub segments: VecDeque<Segment>,
    /// The end of the last group in the newest segment.
    pub end: u64,
    pub next_seq: u64,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
}

/// The positions of the entries in a durable group.
pub(super) struct Written {
    pub file: Arc<dyn DiskFile>,
    pub entries: Vec<(LogId, RecordPosition)>,
}

/// Writes the segments. Nothing else writes to them.
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    keys: Arc<Keys>,
    identity: Identity,
    salt: Salt,
    segment_bytes: u64,
    tail: Tail,
    /// The offset up to which this writer has filled the newest segment with groups or zeros.
    filled: u64,
    /// The value of the latest `Committed` record.
    committed: Option<LogId>,
    /// Whether the last group is a marker. If so, damage to any earlier group can be detected.
    marked: bool,
    /// `None` until [`Self::begin`].
    flushed: Option<Flushed>,
}

impl Writer {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        keys: Arc<Keys>,
        identity: Identity,
        salt: Salt,
        segment_bytes: u64,
    ) -> Self {
        Self {
            disk,
            keys,
            identity,
            salt,
            segment_bytes,
            tail: Tail::default(),
            filled: 0,
            committed: None,
            marked: false,
            flushed: None,
        }
    }

    /// Continues the log after `tail`, or creates the first segment.
    pub(super) fn begin(&mut self, tail: Tail) -> io::Result<()> {
        let flushed = Flushed::open(self.disk.as_ref(), tail.next_seq);
        self.flushed = Some(flushed.map_err(|error| explain(self.disk.as_ref(), FLUSHED_FILE, &error))?);
        self.tail = tail;
        self.write_group(&[])?;
        self.marked = true;
        Ok(())
    }

    /// Returns whether [`Self::mark`] has anything to write.
    pub(super) fn needs_marker(&self, committed: Option<LogId>) -> bool {
        !self.marked || committed > self.committed
    }

    /// Writes a marker group after the last group. Damage to that group then no longer looks like an unfinished write.
    pub(super) fn mark(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let record = self.committed_record(committed);
        self.write_group(record.as_slice())?;
        self.marked = true;
        Ok(())
    }

    /// Returns a record for `committed` if it is newer than the last one written.
    fn committed_record(&self, committed: Option<LogId>) -> Option<Record> {
        committed.filter(|id| Some(*id) > self.committed).map(Record::Committed)
    }

    /// Writes requests in order. Calls `written` for each durable group, and each request's `done`.
    ///
    /// # Errors
    /// Returns the first error. Nothing may be written after it. All callbacks were called nevertheless.
    pub(super) fn write(
        &mut self,
        requests: Vec<Request>,
        committed: Option<LogId>,
        mut written: impl FnMut(Written),
    ) -> io::Result<()> {
        let mut requests = requests.into_iter();
        let mut group = Group::default();
        let result = (|| {
            for request in requests.by_ref() {
                let mut flush = |group: &mut Group| -> io::Result<()> {
                    if group.weight < GROUP_BYTES {
                        return Ok(());
                    }
                    written(self.write_group(&group.take())?);
                    group.done.drain(..).for_each(|done| done(Ok(())));
                    Ok(())
                };
                match request {
                    Request::Append { entries, done } => {
                        for entry in entries {
                            group.push(Record::Entry(entry));
                            if let Err(error) = flush(&mut group) {
                                group.done.push(done);
                                return Err(error);
                            }
                        }
                        group.done.push(done);
                    }
                    Request::Vote { vote, done } => {
                        group.push(Record::Vote(vote));
                        group.done.push(done);
                    }
                    Request::Cut(keep) => group.push(Record::Cut(keep)),
                    Request::Purge(id) => group.push(Record::Purge(id)),
                }
            }
            if let Some(record) = self.committed_record(committed).filter(|_| !group.records.is_empty()) {
                group.push(record);
            }
            if !group.records.is_empty() {
                written(self.write_group(&group.take())?);
            }
            self.drop_segments()
        })();
        let outcome = || match &result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        group.done.into_iter().for_each(|done| done(outcome()));
        for request in requests {
            if let Request::Append { done, .. } | Request::Vote { done, .. } = request {
                done(outcome());
            }
        }
        result
    }

    /// Writes one group with one flush. Starts a new segment if necessary.
    fn write_group(&mut self, records: &[Record]) -> io::Result<Written> {
        let seq = self.tail.next_seq;
        let (mut bytes, mut places) = encode(&self.keys, &self.salt, seq, records);
        let fits = |bytes: &[u8]| self.tail.end + bytes.len() as u64 <= self.segment_bytes;
        let new = match self.tail.segments.back() {
            Some(_) if fits(&bytes) => None,
            newest => Some(newest.map_or(1, |segment| segment.number + 1)),
        };
        if let Some(number) = new {
            let mut all = self.segment_start();
            all.extend_from_slice(records);
            (bytes, places) = encode(&self.keys, &self.salt, seq, &all);
            self.new_segment(number, bytes.len() as u64)?;
        }

        let end = self.tail.end;
        let segment = self.tail.segments.back_mut().expect("a segment was made if there was none");
        let mut done = segment.file.write_at(end, &bytes);
        let after = end + bytes.len() as u64;
        if after > self.filled {
            // The first write to preallocated space also changes the filesystem's metadata, which makes the flush
            // slower. Fill a larger area with zeros, so that this happens seldom.
            let zeros = FILL_BYTES.min(self.segment_bytes.saturating_sub(after));
            done = done.and_then(|()| segment.file.write_at(after, &vec![0; zeros as usize]));
            self.filled = after + zeros;
        }
        let synced = done.and_then(|()| segment.file.sync());
        synced.map_err(|error| explain(self.disk.as_ref(), &segment_name(segment.number), &error))?;
        if new.is_some() {
            // Without a durable name, the new segment could disappear in a power failure.
            let synced = self.disk.sync_folder(LOG_FOLDER);
            synced.map_err(|error| explain(self.disk.as_ref(), LOG_FOLDER, &error))?;
        }

        let ids = records
            .iter()
            .filter_map(|record| if let Record::Entry(entry) = record { Some(entry.log_id) } else { None });
        let in_file = |place: RecordPosition| RecordPosition { offset: place.offset + end, ..place };
        let entries: Vec<(LogId, RecordPosition)> = ids.zip(places.into_iter().map(in_file)).collect();
        segment.max_index = entries.iter().map(|(id, _)| id.index).chain(segment.max_index).max();
        let file = Arc::clone(&segment.file);
        // A marker acknowledges nothing, so its loss is no reason to refuse the log.
        let is_marker = records.iter().all(|record| matches!(record, Record::Committed(_)));
        if let Some(flushed) = self.flushed.as_ref().filter(|_| !is_marker) {
            flushed.write(seq + 1).map_err(|error| explain(self.disk.as_ref(), FLUSHED_FILE, &error))?;
        }
        self.tail.end = after;
        self.tail.next_seq = seq + 1;
        self.marked = false;
        records.iter().for_each(|record| self.note(record));
        Ok(Written { file, entries })
    }

    /// Returns the records with which a new segment starts. They repeat the vote and the other state from earlier
    /// segments, so that these can be deleted once their entries are purged.
    fn segment_start(&self) -> Vec<Record> {
        let Identity { cluster, member } = self.identity;
        let mut records = vec![Record::Start { cluster, member, last: self.tail.last }];
        records.extend(self.tail.vote.map(Record::Vote));
        records.extend(self.tail.purged.map(Record::Purge));
        records.extend(self.committed.map(Record::Committed));
        records
    }

    fn new_segment(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        let name = segment_name(number);
        let file = self.disk.create(&name).and_then(|file| {
            file.allocate(self.segment_bytes.max(bytes))?;
            Ok(file)
        });
        let file = file.map_err(|error| explain(self.disk.as_ref(), &name, &error))?;
        self.tail.segments.push_back(Segment { number, file, max_index: None });
        (self.tail.end, self.filled) = (0, 0);
        Ok(())
    }

    /// Remembers the values with which the next segment must start.
    fn note(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) => self.tail.last = Some(entry.log_id),
            Record::Vote(vote) => self.tail.vote = Some(*vote),
            Record::Cut(keep) => self.tail.last = *keep,
            Record::Purge(id) => {
                self.tail.purged = Some(*id);
                if self.tail.last.is_none_or(|last| last.index <= id.index) {
                    self.tail.last = Some(*id);
                }
            }
            Record::Committed(id) => self.committed = Some(*id),
            Record::Start { .. } => {}
        }
    }

    /// Removes the oldest segments if all their entries were purged. Makes each removal durable before the next one, so
    /// that a crash never leaves a gap.
    fn drop_segments(&mut self) -> io::Result<()> {
        let Some(purged) = self.tail.purged else { return Ok(()) };
        while self.tail.segments.len() > 1 {
            let oldest = &self.tail.segments[0];
            if oldest.max_index.is_some_and(|index| index > purged.index) {
                break;
            }
            let name = segment_name(oldest.number);
            let removed = self.disk.remove(&name).and_then(|()| self.disk.sync_folder(LOG_FOLDER));
            removed.map_err(|error| explain(self.disk.as_ref(), &name, &error))?;
            self.tail.segments.pop_front();
        }
        Ok(())
    }
}

/// Records that will be written together.
#[derive(Default)]
struct Group {
    records: Vec<Record>,
    weight: usize,
    done: Vec<Done>,
}

impl Group {
    fn push(&mut self, record: Record) {
        self.weight += record.weight();
        self.records.push(record);
    }

    fn take(&mut self) -> Vec<Record> {
        self.weight = 0;
        std::mem::take(&mut self.records)
    }
}
