//! Reads container logs: records in rotated files, which are joined to lines.
//!
//! A record is `<19 digits of ns> <o|e><F|P|U> <length>\n<bytes>\n`. `o` is stdout and `e` is stderr. `F` is the end of
//! a line, `P` means that the line continues in the next record of the same stream, and `U` means that the container
//! exited without a final newline. The reaper writes to `logs/0`. Rotation renames this file to `logs/1`, and so on,
//! and may be followed by compression.
//!
//! Each file starts with `<19 digits of ns> # <bytes>\n`: the time of its first record, and the size of the log before
//! this file. If a reader is slower than the rotation, it uses this size to determine how much it has missed.

mod archive;
mod file;
mod forward;
mod merge;
mod writes;

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rswarm_types::Bytes;
use rswarm_types::sort::SortExt;

pub(crate) use archive::Archive;
pub use archive::{KeptLog, LogOwner};
use file::LogFile;
pub(crate) use file::pack;
pub(crate) use forward::forward;
pub(crate) use merge::{Follow, stream};
pub use merge::{LogNews, LogSource, read_log};

/// Number of bytes to read at once, which limits memory use.
const READ_BYTES: u64 = 64 * 1_024;
/// Maximum length of a line. Longer lines are split.
const LINE_BYTES_MAX: usize = 1_024 * 1_024;
const HEADER_BYTES_MAX: usize = 48;
/// Size from which the search for the last lines starts, for each of them.
const RECORD_BYTES_USUAL: u64 = 128;
/// Maximum number of files to look for; higher than the number of files that a plan can request.
const FILES_MAX: u32 = 1_001;

/// One line of output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    pub is_stderr: bool,
    /// Nanoseconds since 1970.
    pub at_ns: u64,
    /// Text of the line, without the newline.
    pub text: Vec<u8>,
    /// Whether the line has no newline at the end, because the container exited or because this is part of a very long
    /// line.
    pub is_unended: bool,
    /// Whether rswarm wrote this line itself, to report that lines are missing here.
    pub is_note: bool,
}

impl LogLine {
    /// Returns a line that replaces output that was rotated away before it was read. `at_ns` is the time of the next
    /// line.
    fn gap(missing: u64, at_ns: u64) -> Self {
        let text = format!(
            "[rswarm] {} of log output is missing here: the log was rotated before it was read \
             (see --log-opt max-size and max-file)",
            Bytes(missing)
        );
        // A reader that resumes after an interruption counts the lines with the latest timestamp. The earlier timestamp
        // keeps this line out of that count.
        let at_ns = at_ns.saturating_sub(1);
        Self { is_stderr: true, at_ns, text: text.into_bytes(), is_unended: false, is_note: true }
    }
}

/// Selects which lines to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogQuery {
    /// Maximum number of lines, counted from the newest; `None` = all.
    pub tail: Option<u64>,
    /// Omits older lines, in nanoseconds since 1970.
    pub since_ns: u64,
    /// Whether to wait for new lines until the container exits.
    pub follow: bool,
}

/// A position in a container's log.
struct Reader {
    logs: PathBuf,
    file: Option<LogFile>,
    /// Bytes that have been read; those before `parsed` have been processed.
    pending: Vec<u8>,
    parsed: usize,
    /// Incomplete lines of stdout and stderr.
    begun: [Option<LogLine>; 2],
    /// Lines to return before those in `pending`.
    ready: VecDeque<LogLine>,
    /// Size of the log before `parsed`, including deleted files; `None` if the file does not contain this size.
    passed: Option<u64>,
    /// Number of bytes to read at once.
    step: u64,
    /// Maximum number of bytes still to read.
    left: u64,
}

impl Reader {
    /// Creates a reader for up to `left` bytes, starting at `file` or, without it, at the oldest file.
    fn new(logs: PathBuf, file: Option<LogFile>, step: u64, left: u64) -> Self {
        // If the log is still empty, nothing has been deleted yet.
        let (begun, ready, passed) = ([None, None], VecDeque::new(), file.as_ref().map_or(Some(0), LogFile::passed));
        Self { logs, file, pending: Vec::new(), parsed: 0, begun, ready, passed, step, left }
    }

    /// Returns the next lines, or none if all existing lines have been read.
    fn batch(&mut self) -> io::Result<VecDeque<LogLine>> {
        let mut lines = VecDeque::new();
        loop {
            lines.extend(std::iter::from_fn(|| self.next_line()));
            if !lines.is_empty() {
                return Ok(lines);
            }
            if !self.read_more()? {
                // Use no memory while waiting for new lines.
                self.pending.shrink_to_fit();
                return Ok(lines);
            }
        }
    }

    /// Returns the incomplete lines.
    fn rest(&mut self) -> VecDeque<LogLine> {
        let mut rest: Vec<LogLine> = self.begun.iter_mut().filter_map(Option::take).collect();
        rest.order_by_key(|line| line.at_ns);
        rest.into()
    }

    /// Returns the next complete line in `pending`.
    fn next_line(&mut self) -> Option<LogLine> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return Some(line);
            }
            match Record::parse(&self.pending[self.parsed..]) {
                Parsed::Incomplete => return None,
                Parsed::Garbage(bytes) => self.pass(bytes),
                Parsed::Start { at_ns, before, bytes } => {
                    let missing = self.passed.map_or(0, |passed| before.saturating_sub(passed));
                    if missing > 0 {
                        self.ready = self.rest();
                        self.ready.push_back(LogLine::gap(missing, at_ns));
                    }
                    self.passed = Some(before);
                    self.pass(bytes);
                }
                Parsed::Record(record, bytes) => {
                    // `pass` cannot be used here, because the record borrows from `pending`.
                    self.parsed += bytes;
                    self.passed = self.passed.map(|passed| passed.saturating_add(bytes as u64));
                    let begun = &mut self.begun[usize::from(record.is_stderr)];
                    let line = begun.get_or_insert_with(|| LogLine {
                        is_stderr: record.is_stderr,
                        at_ns: record.at_ns,
                        text: Vec::new(),
                        is_unended: true,
                        is_note: false,
                    });
                    line.text.extend_from_slice(record.bytes);
                    line.is_unended = record.end != LineEnd::Newline;
                    if record.end != LineEnd::GoesOn || line.text.len() >= LINE_BYTES_MAX {
                        return begun.take();
                    }
                }
            }
        }
    }

    /// Marks bytes of `pending` as processed.
    fn pass(&mut self, bytes: usize) {
        self.parsed += bytes;
        self.passed = self.passed.map(|passed| passed.saturating_add(bytes as u64));
    }

    /// Reads more data, from the next file if this one was rotated. Returns `false` at the end of the log.
    fn read_more(&mut self) -> io::Result<bool> {
        self.pending.drain(..self.parsed);
        self.parsed = 0;
        let Some(file) = &mut self.file else {
            self.file = oldest(&self.logs)?;
            return Ok(self.file.is_some());
        };
        if self.left == 0 {
            return Ok(false);
        }
        if file.read(&mut self.pending, self.step, &mut self.left)? {
            return Ok(true);
        }
        let own = file.inode;
        let place = places(&self.logs).find(|(_, inode)| *inode == own).map(|(place, _)| place);
        let next = match place {
            Some(0) if file.has_begun_anew()? => {
                file.seek(0)?;
                self.pending.clear();
                self.passed = None;
                return Ok(file.length()? > 0);
            }
            Some(0) => return Ok(false),
            // The file may have grown between the last read and its rotation.
            _ if file.read(&mut self.pending, self.step, &mut self.left)? => return Ok(true),
            Some(i) => match LogFile::open(&self.logs, i - 1)? {
                Some(next) => Some(next),
                // A rotation is in progress.
                None => return Ok(false),
            },
            None => oldest(&self.logs)?,
        };
        // If another rotation happened in the meantime, the opened file may not be the next one. Try again.
        if let Some(i) = place
            && fs::metadata(self.logs.join(i.to_string())).map_or(0, |m| m.ino()) != own
        {
            return Ok(true);
        }
        self.pass(self.pending.len());
        (self.pending, self.parsed) = (Vec::new(), 0);
        self.file = next;
        Ok(self.file.is_some())
    }
}

/// Counts the lines of a log, up to a limit.
pub(crate) fn lines_up_to(logs: &Path, limit: u64) -> io::Result<u64> {
    let mut lines = 0;
    for (n, (place, _)) in places(logs).enumerate() {
        if lines >= limit {
            break;
        }
        if let Some(mut file) = LogFile::open(logs, place)? {
            lines += seek_last_lines(&mut file, n == 0, limit - lines)?.0;
        }
    }
    Ok(lines.min(limit))
}

/// Goes to a position from which a file has more than `wanted` whole lines, or else to its beginning. Returns what
/// [`count_lines`] finds from there.
fn seek_last_lines(file: &mut LogFile, is_newest: bool, wanted: u64) -> io::Result<(u64, u64)> {
    let mut window = wanted.saturating_mul(RECORD_BYTES_USUAL).max(READ_BYTES);
    loop {
        let start = file.before_end(window)?;
        file.seek(start)?;
        let (lines, bytes) = count_lines(file, is_newest)?;
        // The first line of each output may lack its beginning.
        if start == 0 || lines > wanted.saturating_add(2) {
            return file.seek(start).map(|()| (lines, bytes));
        }
        window = window.saturating_mul(4);
    }
}

/// Counts the lines that end in the rest of a file, and returns their number and the size of the parsed records.
///
/// If `is_newest`, this includes incomplete lines.
fn count_lines(file: &mut LogFile, is_newest: bool) -> io::Result<(u64, u64)> {
    let (mut lines, mut bytes, mut begun, mut pending) = (0, 0, [0usize; 2], Vec::new());
    let mut left = u64::MAX;
    while file.read(&mut pending, READ_BYTES, &mut left)? {
        let mut parsed = 0;
        loop {
            match Record::parse(&pending[parsed..]) {
                Parsed::Incomplete => break,
                Parsed::Garbage(bytes) | Parsed::Start { bytes, .. } => parsed += bytes,
                Parsed::Record(record, length) => {
                    parsed += length;
                    let begun = &mut begun[usize::from(record.is_stderr)];
                    *begun += record.bytes.len();
                    if record.end != LineEnd::GoesOn || *begun >= LINE_BYTES_MAX {
                        lines += 1;
                        *begun = 0;
                    }
                }
            }
        }
        bytes += parsed as u64;
        pending.drain(..parsed);
    }
    if is_newest {
        lines += begun.iter().filter(|bytes| **bytes > 0).count() as u64;
    }
    Ok((lines, bytes))
}

/// Lists the files of a log with their numbers and inodes, newest first. One number may be missing during a rotation.
fn places(logs: &Path) -> impl Iterator<Item = (u32, u64)> {
    let mut is_gap = false;
    let found = (0..FILES_MAX).map_while(move |place| {
        let inode = fs::metadata(logs.join(place.to_string())).ok().map(|file| file.ino());
        let was_gap = std::mem::replace(&mut is_gap, inode.is_none());
        (!(is_gap && was_gap)).then_some(inode.map(|inode| (place, inode)))
    });
    found.flatten()
}

/// Opens the oldest file of a log, if there is one.
fn oldest(logs: &Path) -> io::Result<Option<LogFile>> {
    places(logs).last().map_or(Ok(None), |(last, _)| LogFile::open(logs, last))
}

/// How the text of a record ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineEnd {
    Newline,
    /// The line continues in the next record of the same stream.
    GoesOn,
    /// There is no newline, because the container exited.
    Missing,
}

struct Record<'a> {
    is_stderr: bool,
    end: LineEnd,
    at_ns: u64,
    bytes: &'a [u8],
}

enum Parsed<'a> {
    /// A record and its size in bytes, including the header.
    Record(Record<'a>, usize),
    /// The header of a file: the time of its first record, the size of the log before the file, and the header's own
    /// size.
    Start {
        at_ns: u64,
        before: u64,
        bytes: usize,
    },
    /// Number of bytes that are not a valid record, for example after an interrupted write.
    Garbage(usize),
    Incomplete,
}

impl<'a> Record<'a> {
    fn parse(bytes: &'a [u8]) -> Parsed<'a> {
        let Some(header_end) = bytes.iter().take(HEADER_BYTES_MAX).position(|b| *b == b'\n') else {
            return if bytes.len() < HEADER_BYTES_MAX { Parsed::Incomplete } else { Self::garbage(bytes) };
        };
        let Some((at_ns, kind, length)) = Self::header(&bytes[..header_end]) else { return Self::garbage(bytes) };
        let (is_stderr, end) = match kind {
            "#" => return Parsed::Start { at_ns, before: length, bytes: header_end + 1 },
            "oF" => (false, LineEnd::Newline),
            "oP" => (false, LineEnd::GoesOn),
            "oU" => (false, LineEnd::Missing),
            "eF" => (true, LineEnd::Newline),
            "eP" => (true, LineEnd::GoesOn),
            "eU" => (true, LineEnd::Missing),
            _ => return Self::garbage(bytes),
        };
        // The reaper writes much shorter records. Waiting for the end of a longer one would hide the rest of the file.
        let Ok(length @ ..=LINE_BYTES_MAX) = usize::try_from(length) else { return Self::garbage(bytes) };
        let start = header_end + 1;
        match bytes.get(start + length) {
            None => Parsed::Incomplete,
            Some(b'\n') => {
                let bytes = &bytes[start..start + length];
                Parsed::Record(Record { is_stderr, end, at_ns, bytes }, start + length + 1)
            }
            Some(_) => Self::garbage(bytes),
        }
    }

    /// Parses the time, type and length.
    fn header(header: &[u8]) -> Option<(u64, &str, u64)> {
        let mut fields = std::str::from_utf8(header).ok()?.split(' ');
        let (at, kind, length) = (fields.next()?, fields.next()?, fields.next()?);
        if fields.next().is_some() || at.len() != 19 {
            return None;
        }
        Some((at.parse().ok()?, kind, length.parse().ok()?))
    }

    /// Skips the rest of the line, because the next record may start after it.
    fn garbage(bytes: &[u8]) -> Parsed<'a> {
        Parsed::Garbage(bytes.iter().position(|b| *b == b'\n').map_or(bytes.len(), |at| at + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;
    use std::fs::File;
    use std::io::Write;

    fn record(at: u64, kind: &str, text: &str) -> String {
        format!("{at:019} {kind} {}\n{text}\n", text.len())
    }

    fn append(logs: &Path, content: &str) {
        File::options().append(true).create(true).open(logs.join("0")).unwrap().write_all(content.as_bytes()).unwrap();
    }

    fn rotate(logs: &Path) {
        let _ = fs::rename(logs.join("1"), logs.join("2"));
        fs::rename(logs.join("0"), logs.join("1")).unwrap();
    }

    async fn texts(logs: &Path, query: LogQuery) -> Vec<String> {
        let LogQuery { tail, since_ns, follow } = query;
        let source = LogSource { tail, since_ns, ..LogSource::default() };
        let news: Vec<LogNews> =
            stream(vec![(source, logs.to_owned())], Follow::at_once_if(follow), |_| true).collect().await;
        let lines = news.into_iter().flat_map(|news| match news {
            LogNews::Lines(lines) => lines,
            LogNews::Current => Vec::new(),
            LogNews::Unreadable(_, error) => panic!("{error}"),
        });
        lines
            .map(|(_, l)| {
                let (begin, end) = (if l.is_stderr { "!" } else { "" }, if l.is_unended { "…" } else { "" });
                format!("{begin}{}{end}", String::from_utf8_lossy(&l.text))
            })
            .collect()
    }

    #[tokio::test]
    async fn lines_are_joined_and_read_across_files_and_garbage() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path();
        append(logs, &(record(1, "oF", "one") + &record(2, "oP", "tw") + &record(3, "eF", "err\n!")));
        rotate(logs);
        append(logs, &(record(4, "oF", "o") + "torn wri\n" + &record(5, "oU", "") + &record(6, "eP", "end")));
        let all = ["one", "!err\n!", "two", "…", "!end…"];
        assert_eq!(texts(logs, LogQuery::default()).await, all);
        assert_eq!(texts(logs, LogQuery { tail: Some(2), ..LogQuery::default() }).await, all[3..]);
        assert_eq!(texts(logs, LogQuery { tail: Some(0), ..LogQuery::default() }).await, [""; 0]);
        assert_eq!(texts(logs, LogQuery { since_ns: 5, ..LogQuery::default() }).await, all[3..]);
        assert_eq!(texts(&logs.join("none"), LogQuery::default()).await, [""; 0]);
    }

    #[tokio::test]
    async fn a_damaged_length_or_size_hides_no_later_line() {
        for (kind, number) in [("oF", u64::MAX), ("oF", 4_000_000_000), ("#", u64::MAX)] {
            let dir = tempfile::tempdir().unwrap();
            append(dir.path(), &format!("{:019} {kind} {number}\n{}", 1, record(2, "oF", "after")));
            assert_eq!(texts(dir.path(), LogQuery::default()).await, ["after"], "{kind} {number}");
        }
    }

    #[tokio::test]
    async fn more_lines_than_one_batch_are_all_returned() {
        let dir = tempfile::tempdir().unwrap();
        let content: String = (0..5_000).map(|i| record(i, "oF", &i.to_string())).collect();
        append(dir.path(), &content);
        let got = texts(dir.path(), LogQuery::default()).await;
        assert_eq!((got.len(), got[4_999].as_str()), (5_000, "4999"));
    }

    #[test]
    fn a_follower_reads_through_rotations_and_torn_ends() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path();
        let mut reader = Reader::new(logs.to_owned(), None, READ_BYTES, u64::MAX);
        let mut next = move || {
            let batches = std::iter::from_fn(|| Some(reader.batch().unwrap()).filter(|lines| !lines.is_empty()));
            batches.flatten().map(|l| l.at_ns).collect::<Vec<_>>()
        };
        assert_eq!(next(), [0u64; 0]);
        append(logs, &record(1, "oF", "a"));
        assert_eq!(next(), [1]);
        let two = record(2, "oF", "bb");
        append(logs, &two[..two.len() - 2]);
        assert_eq!(next(), [0u64; 0]);
        append(logs, &two[two.len() - 2..]);
        append(logs, &record(3, "oF", "c"));
        rotate(logs);
        append(logs, &record(4, "oF", "d"));
        rotate(logs);
        append(logs, &record(5, "oF", "e"));
        assert_eq!(next(), [2, 3, 4, 5]);
        fs::write(logs.join("0"), "").unwrap();
        append(logs, &record(6, "oF", ""));
        assert_eq!(next(), [6]);
    }

    #[test]
    fn a_reader_learns_of_lines_that_were_rotated_away_before_it_read_them() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path();
        let mut reader = Reader::new(logs.to_owned(), None, READ_BYTES, u64::MAX);
        let mut next = move || {
            let batches = std::iter::from_fn(|| Some(reader.batch().unwrap()).filter(|lines| !lines.is_empty()));
            batches.flatten().map(|line| String::from_utf8(line.text).unwrap()).collect::<Vec<_>>()
        };
        // The log has only one file, so each new file replaces the previous one.
        let mut written = 0;
        let mut write = |records: &str| {
            let content = format!("{:019} # {written}\n{records}", 7);
            written += content.len();
            fs::write(logs.join("new"), content).unwrap();
            fs::rename(logs.join("new"), logs.join("0")).unwrap();
        };
        write(&record(7, "oF", "one"));
        assert_eq!(next(), ["one"]);
        write(&record(8, "oP", "tw"));
        assert_eq!(next(), [""; 0]);
        write(&record(9, "oF", "o"));
        assert_eq!(next(), ["two"], "nothing is missing");
        write(&record(10, "oP", "thr"));
        assert_eq!(next(), [""; 0]);
        write(&record(11, "oF", "ee"));
        write(&record(12, "oF", "four"));
        let told = next();
        assert!(told.len() == 3 && told[0] == "thr" && told[2] == "four", "{told:?}");
        assert!(told[1].starts_with("[rswarm] 54B of log output is missing here"), "{told:?}");
    }

    #[test]
    fn a_rotation_that_is_half_done_brings_no_line_twice_and_loses_none() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path();
        let mut reader = Reader::new(logs.to_owned(), None, READ_BYTES, u64::MAX);
        let mut next = move || reader.batch().unwrap().iter().map(|line| line.at_ns).collect::<Vec<_>>();
        append(logs, &record(1, "oF", "a"));
        assert_eq!(next(), [1]);
        // The next file does not exist yet.
        fs::rename(logs.join("0"), logs.join("1")).unwrap();
        assert_eq!([next(), next()], [[0u64; 0]; 2]);
        append(logs, &record(2, "oF", "b"));
        assert_eq!(next(), [2]);
        append(logs, &record(3, "oF", "c"));
        fs::rename(logs.join("1"), logs.join("2")).unwrap();
        assert_eq!(next(), [3]);
        fs::rename(logs.join("0"), logs.join("1")).unwrap();
        assert_eq!(next(), [0u64; 0]);
        append(logs, &record(4, "oF", "d"));
        assert_eq!(next(), [4]);
    }

    #[tokio::test]
    async fn compressed_files_are_read_unchanged_and_removed_with_their_log() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path();
        for file in 0..3u64 {
            append(logs, &(0..500).map(|i| record(file * 500 + i, "oF", "the same again")).collect::<String>());
            rotate(logs);
        }
        append(logs, &record(1_500, "oF", "last"));
        let size = || fs::read_dir(logs).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum::<u64>();
        let (whole, before) = (texts(logs, LogQuery::default()).await, size());
        assert_eq!(whole.len(), 1_001, "the oldest file was dropped");
        // One reader is in the middle of a file, the other one at its beginning.
        let mut readers: Vec<Reader> = (0..2).map(|_| Reader::new(logs.to_owned(), None, 2_000, u64::MAX)).collect();
        let mut read = vec![readers[0].batch().unwrap().len(), 0];
        assert!(read[0] < 500);
        readers[1].file = oldest(logs).unwrap();
        pack(logs).unwrap();
        assert!(size() * 4 < before, "{} of {before}", size());
        assert_eq!(texts(logs, LogQuery::default()).await, whole);
        let tail = LogQuery { tail: Some(600), ..LogQuery::default() };
        assert_eq!(texts(logs, tail).await, whole[401..]);
        for (reader, read) in readers.iter_mut().zip(&mut read) {
            *read += std::iter::from_fn(|| Some(reader.batch().unwrap().len()).filter(|n| *n > 0)).sum::<usize>();
        }
        assert_eq!(read, [1_001; 2]);
        // Compressing twice has no further effect, and deleting a log file also deletes its compressed records.
        pack(logs).unwrap();
        rotate(logs);
        append(logs, &record(1_501, "oF", "newer"));
        pack(logs).unwrap();
        let packed = fs::read_dir(logs).unwrap().filter(|e| e.as_ref().unwrap().path().extension().is_some()).count();
        assert_eq!((packed, texts(logs, LogQuery::default()).await.len()), (2, 502));
    }
}
