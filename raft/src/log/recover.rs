//! Opens an existing log: truncates an unfinished write at the end, and refuses the log if anything else is damaged.
//!
//! If a complete group with a higher number follows a damaged one, the damaged group was once flushed and may have been
//! acknowledged. The log is then refused, and also if it has fewer groups than [`Flushed`] has counted. In all other
//! cases, the damaged group was being written when the process or the power failed. It is replaced by zeros up to the
//! segment's end, because an older and longer group could later be mistaken for a newer one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::flushed::{FLUSHED_FILE, Flushed};
use super::index::Index;
use super::record::{ALIGNMENT, Record, newer_format, parse};
use super::writer::{Request, Segment, Tail, Writer};
use super::{Identity, LOG_FOLDER, LogError, segment_name, segment_number};
use crate::crypt::{KEYS_FILE, Keys, WrapKey, new_salt};
use crate::disk::{self, Disk, explain};
use crate::limits::{CACHE_BYTES, SEGMENT_BYTES};
use crate::member::MemberId;
use crate::types::{LogId, Vote};

/// An open log that is ready for writing.
pub(crate) struct Opened {
    pub writer: Writer,
    pub index: Index,
    pub keys: Arc<Keys>,
}

impl Opened {
    /// Records that this member has voted for itself in this term.
    pub fn vote_for_itself(&mut self, term: u64, member: MemberId) -> io::Result<()> {
        let vote = Vote::new(term, member.0);
        self.index.vote = Some(vote);
        self.writer.write(vec![Request::Vote { vote, done: Box::new(drop) }], None, drop)
    }
}

/// Opens the log of `identity`, or creates one in an empty folder. From then on, its data keys are encrypted with
/// `wrap`, if given.
pub(crate) fn open(disk: &Arc<dyn Disk>, identity: Identity, wrap: Option<&WrapKey>) -> Result<Opened, LogError> {
    open_with(disk, identity, wrap, Sizes { segment_bytes: SEGMENT_BYTES, cache_bytes: CACHE_BYTES })
}

/// Sizes that tests change.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub segment_bytes: u64,
    pub cache_bytes: usize,
}

/// Works like [`open`], but with other sizes.
pub(super) fn open_with(
    disk: &Arc<dyn Disk>,
    identity: Identity,
    wrap: Option<&WrapKey>,
    sizes: Sizes,
) -> Result<Opened, LogError> {
    let fail = |name: &str, error: &io::Error| LogError::Io(explain(disk.as_ref(), name, error));
    disk.create_folder(LOG_FOLDER).map_err(|error| fail(LOG_FOLDER, &error))?;
    let names = disk.list(LOG_FOLDER).map_err(|error| fail(LOG_FOLDER, &error))?;
    let numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    match Keys::load(disk.as_ref(), wrap)? {
        Some(keys) => {
            keys.store(disk.as_ref(), wrap)?;
            Recovery::new(disk, identity, Arc::new(keys), sizes).run(&numbers)
        }
        None => begin(disk, identity, &numbers, wrap, sizes),
    }
}

/// Creates a new log. Stores the keys last, so that a folder without keys has never been used.
fn begin(
    disk: &Arc<dyn Disk>,
    identity: Identity,
    leftovers: &[u64],
    wrap: Option<&WrapKey>,
    sizes: Sizes,
) -> Result<Opened, LogError> {
    for number in leftovers {
        let name = segment_name(*number);
        let fail = |error: &io::Error| LogError::Io(explain(disk.as_ref(), &name, error));
        let data = disk.open(&name).and_then(|file| disk::read(file.as_ref())).map_err(|error| fail(&error))?;
        // An interrupted first start leaves a single group. If there are more, the keys were lost, and the log cannot
        // be read.
        let first = parse(&data).map_or(0, |group| group.bytes());
        if *number != 1 || parse(data.get(first..).unwrap_or_default()).is_some() {
            let reason = format!("{} is missing, so the log cannot be decrypted", disk.describe(KEYS_FILE));
            return Err(LogError::Damaged { path: disk.describe(&name), offset: 0, reason });
        }
        disk.remove(&name).map_err(|error| fail(&error))?;
    }
    let io = LogError::Io;
    let keys = Arc::new(Keys::generate().map_err(io)?);
    let mut writer =
        Writer::new(Arc::clone(disk), Arc::clone(&keys), identity, new_salt().map_err(io)?, sizes.segment_bytes);
    writer.begin(Tail::default()).map_err(io)?;
    keys.store(disk.as_ref(), wrap)?;
    Ok(Opened { writer, index: Index::new(sizes.cache_bytes), keys })
}

struct Recovery<'a> {
    disk: &'a Arc<dyn Disk>,
    identity: Identity,
    keys: Arc<Keys>,
    sizes: Sizes,
    index: Index,
    segments: VecDeque<Segment>,
    /// The number that the next group must have; `None` before the first group.
    next_seq: Option<u64>,
    /// The last entry in deleted segments. Reset to `None` when a later record shows that it was purged.
    before: Option<LogId>,
    /// The end of the last complete group in the newest segment.
    end: u64,
    last_group: Vec<u8>,
}

/// The result of reading one segment. Its complete groups end at `end`. `clean` means that only zeros follow.
struct Scan {
    end: usize,
    clean: bool,
    last_group: Vec<u8>,
}

impl<'a> Recovery<'a> {
    fn new(disk: &'a Arc<dyn Disk>, identity: Identity, keys: Arc<Keys>, sizes: Sizes) -> Self {
        Self {
            disk,
            identity,
            keys,
            sizes,
            index: Index::new(sizes.cache_bytes),
            segments: VecDeque::new(),
            next_seq: None,
            before: None,
            end: 0,
            last_group: Vec::new(),
        }
    }

    fn damaged(&self, number: u64, offset: usize, reason: impl Into<String>) -> LogError {
        let path = self.disk.describe(&segment_name(number));
        LogError::Damaged { path, offset: offset as u64, reason: reason.into() }
    }

    fn run(mut self, numbers: &[u64]) -> Result<Opened, LogError> {
        let (Some(first), Some(newest)) = (numbers.first(), numbers.last()) else {
            return Err(self.damaged(1, 0, "there are keys, but no log segments"));
        };
        let mut cut = None;
        for (wanted, number) in (*first..).zip(numbers) {
            if *number != wanted {
                return Err(self.damaged(wanted, 0, "the segment is missing"));
            }
            cut = self.segment(*number, number == newest)?;
        }
        self.check_whole(*first)?;
        self.check_end()?;
        let fail = |name: &str, error: &io::Error| LogError::Io(explain(self.disk.as_ref(), name, error));
        if let Some((number, offset)) = cut {
            self.cut(number, offset).map_err(|error| fail(&segment_name(number), &error))?;
        }

        // Write and flush the last group again. If the process was killed, the group may only be in the page cache.
        // After a failed flush, the kernel may even treat it as written although it is not on disk.
        let (Some(current), Some(next_seq)) = (self.segments.back(), self.next_seq) else {
            return Err(self.damaged(*first, 0, "the segment has no complete group"));
        };
        let start = self.end - self.last_group.len() as u64;
        let rewrite = current.file.write_at(start, &self.last_group).and_then(|()| current.file.sync());
        rewrite.map_err(|error| fail(&segment_name(current.number), &error))?;
        self.disk.sync_folder(LOG_FOLDER).map_err(|error| fail(LOG_FOLDER, &error))?;

        self.index.shrink();
        let salt = new_salt().map_err(LogError::Io)?;
        let mut writer =
            Writer::new(Arc::clone(self.disk), Arc::clone(&self.keys), self.identity, salt, self.sizes.segment_bytes);
        let tail = Tail {
            segments: self.segments,
            end: self.end,
            next_seq,
            vote: self.index.vote,
            purged: self.index.purged,
            last: self.index.last(),
        };
        writer.begin(tail).map_err(LogError::Io)?;
        Ok(Opened { writer, index: self.index, keys: self.keys })
    }

    /// Reads a segment. Returns the position at which it must be truncated, if necessary.
    fn segment(&mut self, number: u64, newest: bool) -> Result<Option<(u64, usize)>, LogError> {
        let name = segment_name(number);
        let fail = |error: &io::Error| LogError::Io(explain(self.disk.as_ref(), &name, error));
        let file = self.disk.open(&name).map_err(|error| fail(&error))?;
        let data = disk::read(file.as_ref()).map_err(|error| fail(&error))?;

        self.check_format(number, 0, &data)?;
        let expected = self.next_seq;
        if parse(&data).is_none() {
            // If the first group is incomplete, the segment was never used. Only the newest segment can be in this
            // state.
            if newest && expected.is_some() && later_group(&data, 0, 0).is_none() {
                return Ok(Some((number, 0)));
            }
            return Err(self.damaged(number, 0, "the segment's first group is incomplete"));
        }
        self.segments.push_back(Segment { number, file: Arc::clone(&file), max_index: None });
        let scan = self.groups(number, &file, &data)?;
        self.end = scan.end as u64;
        self.last_group = scan.last_group;
        if !newest || scan.clean {
            // Ignore data after the end of an older segment. The next segment's first group number shows whether
            // anything is missing.
            return Ok(None);
        }
        let next_seq = self.next_seq.unwrap_or(0);
        if let Some((offset, seq)) = later_group(&data, scan.end, next_seq) {
            let reason = format!("the group is incomplete, but group {seq} at byte {offset} follows");
            return Err(self.damaged(number, scan.end, reason));
        }
        Ok(Some((number, scan.end)))
    }

    fn groups(&mut self, number: u64, file: &Arc<dyn disk::DiskFile>, data: &[u8]) -> Result<Scan, LogError> {
        let mut at = 0;
        let mut last_group = Vec::new();
        while let Some(group) = parse(&data[at..]) {
            let expected = self.next_seq.unwrap_or(group.seq);
            if group.seq != expected {
                let reason = format!("found group {} instead of group {expected}", group.seq);
                return Err(self.damaged(number, at, reason));
            }
            let records = group.open(&self.keys).map_err(|error| self.damaged(number, at, error.to_string()))?;
            if at == 0 && !matches!(records.first(), Some((Record::Start { .. }, _))) {
                return Err(self.damaged(number, at, "the segment does not start with its owner"));
            }
            for (record, place) in records {
                self.replay(number, at, record)?;
                if let (Some(mut place), Some(last)) = (place, self.index.last()) {
                    place.offset += at as u64;
                    self.index.set_place(&last, file, place);
                }
            }
            self.index.shrink();
            self.next_seq = Some(expected + 1);
            last_group = data[at..at + group.bytes()].to_vec();
            at += group.bytes();
        }
        self.check_format(number, at, &data[at..])?;
        Ok(Scan { end: at, clean: all_zero(&data[at..]), last_group })
    }

    fn check_format(&self, number: u64, offset: usize, data: &[u8]) -> Result<(), LogError> {
        let Some(format) = newer_format(data) else { return Ok(()) };
        Err(LogError::Newer { path: self.disk.describe(&segment_name(number)), offset: offset as u64, format })
    }

    fn replay(&mut self, number: u64, at: usize, record: Record) -> Result<(), LogError> {
        match record {
            Record::Start { cluster, member, last } => {
                let Identity { cluster: wanted_cluster, member: wanted } = self.identity;
                if (cluster, member) != (wanted_cluster, wanted) {
                    let path = self.disk.describe(&segment_name(number));
                    return Err(LogError::Foreign {
                        path,
                        found: member,
                        found_cluster: cluster,
                        wanted,
                        wanted_cluster,
                    });
                }
                if self.segments.len() == 1 {
                    self.before = last;
                    if let Some(last) = last {
                        // Treat the entries of deleted segments as purged. `check_whole` verifies this once the last
                        // purge is known.
                        self.index.purge(last);
                    }
                } else if self.index.last() != last {
                    return Err(self.damaged(number, at, "the segment does not continue the previous one"));
                }
            }
            Record::Entry(entry) => {
                if let Some(segment) = self.segments.back_mut() {
                    segment.max_index = segment.max_index.max(Some(entry.log_id.index));
                }
                let appended = self.index.append(entry);
                appended.map_err(|error| self.damaged(number, at, error.to_string()))?;
            }
            Record::Vote(vote) => self.index.vote = Some(vote),
            Record::Cut(keep) => {
                self.index.cut(keep.as_ref());
                if self.index.last() != keep {
                    // The entries before the truncation are in deleted segments.
                    self.index.purged = keep;
                    self.before = self.before.and(keep);
                }
            }
            Record::Purge(id) => {
                self.before = self.before.filter(|before| before.index > id.index);
                self.index.purge(id);
            }
            Record::Committed(id) => self.index.committed = Some(id),
        }
        Ok(())
    }

    /// Returns an error if the oldest entries are missing but were never purged.
    fn check_whole(&mut self, first: u64) -> Result<(), LogError> {
        if let Some(before) = self.before {
            let reason = format!("entries up to {before} are missing but were not purged");
            return Err(self.damaged(first, 0, reason));
        }
        // The last committed entries may be in a snapshot and no longer in the log. The snapshot stores its own
        // position.
        self.index.committed = self.index.committed.min(self.index.last());
        Ok(())
    }

    /// Returns an error if flushed groups are missing at the end. Without them, this member could help to elect a
    /// leader that lacks acknowledged entries, or vote twice in one term.
    fn check_end(&self) -> Result<(), LogError> {
        let disk = self.disk.as_ref();
        let flushed = Flushed::read(disk).map_err(|error| LogError::Io(explain(disk, FLUSHED_FILE, &error)))?;
        match (self.segments.back(), self.next_seq, flushed) {
            (Some(last), Some(found), Some(flushed)) if found < flushed => {
                let reason = format!("it ends after {found} groups, but {flushed} were written");
                Err(self.damaged(last.number, self.end as usize, reason))
            }
            _ => Ok(()),
        }
    }

    fn cut(&self, number: u64, offset: usize) -> io::Result<()> {
        let name = segment_name(number);
        tracing::warn!(file = %self.disk.describe(&name), offset, "removed an incomplete write that was never acknowledged");
        if offset == 0 {
            self.disk.remove(&name)?;
            return self.disk.sync_folder(LOG_FOLDER);
        }
        let file = self.disk.open(&name)?;
        let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
        file.write_at(offset as u64, &vec![0; len - offset])?;
        file.sync()
    }
}

fn all_zero(data: &[u8]) -> bool {
    // Compare whole blocks, because segments consist mostly of zeros.
    const ZEROS: [u8; 4096] = [0; 4096];
    data.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

/// Returns the offset and number of a complete group after `from` whose number is at least `seq`.
fn later_group(data: &[u8], from: usize, seq: u64) -> Option<(usize, u64)> {
    let starts = (from.next_multiple_of(ALIGNMENT)..data.len()).step_by(ALIGNMENT);
    starts.into_iter().find_map(|at| parse(&data[at..]).filter(|group| group.seq >= seq).map(|group| (at, group.seq)))
}
