//! Merges the logs of several containers in order of time. The memory it uses is bounded, however many logs there are.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::{Stream, stream as streams};
use tokio::sync::Notify;

use super::{LogFile, LogLine, READ_BYTES, Reader, places, seek_last_lines, writes};

/// Maximum pause of a follower before it checks for new lines.
const FOLLOW_PERIOD: Duration = Duration::from_millis(100);
/// Number of bytes that containers should print at most during a pause of a follower. After a longer pause, some log
/// files might already be deleted by the rotation.
const REST_BYTES: u128 = 4 * 1_024;
/// Time within which a printed line is written to its file.
const WRITE_DELAY: Duration = Duration::from_millis(100);
/// Assumed CPU time for checking one log. Followers pause accordingly, so that thousands of them do not use a whole
/// CPU.
const LOOK_COST: Duration = Duration::from_micros(500);
/// Maximum size of a batch in bytes. Each line counts as its text plus [`LINE_COST`].
const BATCH_BYTES: usize = 64 * 1_024;
const LINE_COST: usize = 64;
/// Maximum memory in bytes for all logs of one stream. Each log reads at least 4 KiB at a time.
const MEMORY_BYTES: u64 = 4 * 1_024 * 1_024;
const STEP_BYTES_MIN: u64 = 4 * 1_024;

/// The requested part of a container's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSource {
    /// The container's ID.
    pub id: String,
    /// Number of lines from the end; `None` = all.
    pub tail: Option<u64>,
    /// Lines before this time are left out, in nanoseconds since 1970.
    pub since_ns: u64,
    /// Number of lines with exactly the time `since_ns` that the reader already has.
    pub known: u64,
    /// Lines after this time are left out, in nanoseconds since 1970, and followers stop there. `None` = no limit.
    pub until_ns: Option<u64>,
}

/// When a stream delivers the lines that are written after its start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Follow {
    Never,
    /// After a short pause, which collects them for a log server.
    InBatches,
    AtOnce,
}

impl Follow {
    pub(crate) fn at_once_if(follows: bool) -> Self {
        if follows { Self::AtOnce } else { Self::Never }
    }
}

/// A message from the merged logs.
#[derive(Debug)]
pub enum LogNews {
    /// Lines, each with the index of its source in the request.
    Lines(Vec<(usize, LogLine)>),
    /// A follower has received all lines that existed at the start.
    Current,
    /// The log of this source cannot be read any further.
    Unreadable(usize, io::Error),
}

/// Streams the lines of the sources. Each source comes with the folder of its log. `has_ended` returns whether the
/// container that writes a log has ended.
pub(crate) fn stream(
    sources: Vec<(LogSource, PathBuf)>,
    follow: Follow,
    has_ended: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> impl Stream<Item = LogNews> + Send + 'static {
    let merge = Merge::new(sources, follow, Arc::new(has_ended));
    let state = (Some(merge), VecDeque::new(), follow == Follow::Never);
    streams::unfold(state, |(mut merge, mut ready, mut is_current)| async move {
        loop {
            if let Some(news) = ready.pop_front() {
                return Some((news, (merge, ready, is_current)));
            }
            let mut reading = merge.take()?;
            let read = crate::blocking(move || {
                let news = reading.next();
                (reading, news)
            });
            // If the read panicked, the stream ends.
            let (mut reading, news) = read.await.ok()?;
            ready = news;
            if ready.is_empty() {
                if !std::mem::replace(&mut is_current, true) {
                    ready.push_back(LogNews::Current);
                } else if reading.waiting.is_empty() {
                    return None;
                } else {
                    reading.pause().await;
                }
            }
            merge = Some(reading);
        }
    })
}

/// Reads the log in a folder up to its current end. Blocks the thread.
pub fn read_log(source: LogSource, logs: PathBuf) -> Vec<LogNews> {
    let mut merge = Merge::new(vec![(source, logs)], Follow::Never, Arc::new(|_: &str| true));
    std::iter::repeat_with(|| merge.next()).take_while(|news| !news.is_empty()).flatten().collect()
}

type HasEnded = Arc<dyn Fn(&str) -> bool + Send + Sync>;

struct Merge {
    sources: Vec<Source>,
    /// Sources that have lines, sorted by the time of their next line.
    heads: BinaryHeap<Reverse<(u64, usize)>>,
    /// Sources that had no more lines at the last check.
    waiting: Vec<usize>,
    looked: Option<Instant>,
    /// The last pause, its start, and the number of bytes that were read since.
    rest: Duration,
    rested: Instant,
    came: usize,
    /// Ends a pause, for [`Follow::AtOnce`].
    written: Option<Arc<Notify>>,
}

impl Merge {
    fn new(sources: Vec<(LogSource, PathBuf)>, follow: Follow, has_ended: HasEnded) -> Self {
        let step = (MEMORY_BYTES / sources.len().max(1) as u64).clamp(STEP_BYTES_MIN, READ_BYTES);
        let waiting = (0..sources.len()).collect();
        let sources = sources.into_iter().map(|(wanted, logs)| Source {
            wanted,
            logs,
            step,
            follow: follow != Follow::Never,
            has_ended: Arc::clone(&has_ended),
            reader: None,
            skip: 0,
            ready: VecDeque::new(),
            is_over: false,
        });
        let (heads, rested) = (BinaryHeap::new(), Instant::now());
        let written = (follow == Follow::AtOnce).then(Arc::default);
        Self { sources: sources.collect(), heads, waiting, looked: None, rest: FOLLOW_PERIOD, rested, came: 0, written }
    }

    async fn pause(&mut self) {
        let (rest, began) = (self.rest(), tokio::time::Instant::now());
        let Some(written) = &self.written else { return tokio::time::sleep(rest).await };
        if tokio::time::timeout(rest, written.notified()).await.is_ok() {
            // If the log was closed, the end of its container becomes known in a moment.
            self.rest = LOOK_COST;
            if self.waiting.len() > 1 {
                tokio::time::sleep_until(began + self.look_cost()).await;
            }
        }
    }

    fn look_cost(&self) -> Duration {
        LOOK_COST * u32::try_from(self.waiting.len()).unwrap_or(u32::MAX)
    }

    /// Returns how long a follower pauses after it has read everything.
    fn rest(&mut self) -> Duration {
        let since = std::mem::replace(&mut self.rested, Instant::now()).elapsed().as_nanos();
        let rest = match std::mem::take(&mut self.came) {
            0 => self.rest * 2,
            came => Duration::from_nanos(u64::try_from(since * REST_BYTES / came as u128).unwrap_or(u64::MAX)),
        };
        let shortest = self.look_cost();
        self.rest = rest.clamp(shortest, FOLLOW_PERIOD.max(shortest));
        self.rest
    }

    /// Returns the next batch. It is empty if no source has more lines at the moment.
    fn next(&mut self) -> VecDeque<LogNews> {
        let (mut news, mut lines, mut bytes) = (VecDeque::new(), Vec::new(), 0);
        if self.heads.is_empty() || self.looked.is_none_or(|looked| looked.elapsed() >= self.rest) {
            for n in std::mem::take(&mut self.waiting) {
                self.written.iter().for_each(|written| writes::notify_of_next(&self.sources[n].logs, written));
                self.refill(n, &mut news);
            }
            self.looked = Some(Instant::now());
        }
        while bytes < BATCH_BYTES
            && let Some(Reverse((_, n))) = self.heads.pop()
        {
            if let Some(line) = self.sources[n].ready.pop_front() {
                bytes += line.text.len() + LINE_COST;
                lines.push((n, line));
            }
            self.refill(n, &mut news);
        }
        self.came += bytes;
        if !lines.is_empty() {
            news.push_front(LogNews::Lines(lines));
        }
        news
    }

    fn refill(&mut self, n: usize, news: &mut VecDeque<LogNews>) {
        let source = &mut self.sources[n];
        match source.fill() {
            Ok(()) => match source.ready.front() {
                Some(line) => self.heads.push(Reverse((line.at_ns, n))),
                None if source.is_over => source.reader = None,
                None => self.waiting.push(n),
            },
            Err(error) => {
                (source.reader, source.is_over) = (None, true);
                news.push_back(LogNews::Unreadable(n, error));
            }
        }
    }
}

struct Source {
    wanted: LogSource,
    logs: PathBuf,
    step: u64,
    follow: bool,
    has_ended: HasEnded,
    /// `None` before the first read, and after everything was read.
    reader: Option<Reader>,
    /// Number of lines to skip.
    skip: u64,
    ready: VecDeque<LogLine>,
    is_over: bool,
}

impl Source {
    /// Reads until a line is complete, or until there is nothing more to read at the moment.
    fn fill(&mut self) -> io::Result<()> {
        while self.ready.is_empty() && !self.is_over {
            // Check this before reading, so that the last lines of a container that ends now are still read.
            let is_last = !self.follow || (self.has_ended)(&self.wanted.id) || self.is_past();
            let mut reader = match self.reader.take() {
                Some(reader) => reader,
                None => self.open()?,
            };
            let mut lines = reader.batch()?;
            let is_at_end = lines.is_empty();
            if is_at_end && is_last {
                lines = reader.rest();
                self.is_over = true;
            }
            self.reader = Some(reader);
            let is_later = |line: &LogLine| self.wanted.until_ns.is_some_and(|until| line.at_ns > until);
            if let Some(first) = lines.iter().position(is_later) {
                lines.truncate(first);
                self.is_over = true;
            }
            lines.retain(|line| self.is_wanted(line));
            self.ready = lines;
            if is_at_end {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the requested period is over, and its last lines have been written to the log files.
    fn is_past(&self) -> bool {
        let Some(until_ns) = self.wanted.until_ns else { return false };
        let until = UNIX_EPOCH.checked_add(Duration::from_nanos(until_ns) + WRITE_DELAY);
        until.is_some_and(|until| until < SystemTime::now())
    }

    fn is_wanted(&mut self, line: &LogLine) -> bool {
        if line.is_note {
            // The missing lines may be among those to skip, so stop skipping.
            self.skip = 0;
            return line.at_ns >= self.wanted.since_ns;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        if line.at_ns == self.wanted.since_ns && self.wanted.known > 0 {
            self.wanted.known -= 1;
            return false;
        }
        line.at_ns >= self.wanted.since_ns
    }

    /// Opens the newest files that contain all requested lines. Without `follow`, the reader stops at the current end
    /// of the log, even if the container continues to write.
    fn open(&mut self) -> io::Result<Reader> {
        let (mut first, mut lines, mut bytes): (Option<LogFile>, u64, u64) = (None, 0, 0);
        for (i, _) in places(&self.logs) {
            let Some(mut file) = LogFile::open(&self.logs, i)? else { continue };
            if first.as_ref().is_some_and(|newer| newer.inode == file.inode) {
                // The log was rotated between the two reads.
                continue;
            }
            match self.wanted.tail {
                None => bytes += file.length()?,
                Some(tail) => {
                    let (more, length) = seek_last_lines(&mut file, i == 0, tail - lines)?;
                    lines += more;
                    bytes += length;
                }
            }
            let has_first_wanted_line = file.start_ns().is_some_and(|start| start < self.wanted.since_ns);
            first = Some(file);
            // The first line of a file may have begun in the previous file, so it does not count.
            if has_first_wanted_line || self.wanted.tail.is_some_and(|tail| lines > tail) {
                break;
            }
        }
        self.skip = self.wanted.tail.map_or(0, |tail| lines.saturating_sub(tail));
        let left = if self.follow { u64::MAX } else { bytes };
        Ok(Reader::new(self.logs.clone(), first, self.step, left))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write as _;
    use std::path::Path;

    use futures::StreamExt as _;

    use super::*;

    fn write(logs: &Path, file: u32, times: impl Iterator<Item = u64>) {
        fs::create_dir_all(logs).unwrap();
        let mut file = File::create(logs.join(file.to_string())).unwrap();
        for at in times {
            let text = at.to_string();
            write!(file, "{at:019} oF {}\n{text}\n", text.len()).unwrap();
        }
    }

    async fn times(sources: Vec<(LogSource, PathBuf)>) -> Vec<(usize, u64)> {
        let news: Vec<LogNews> = stream(sources, Follow::Never, |_| true).collect().await;
        let lines = news.into_iter().flat_map(|news| if let LogNews::Lines(lines) = news { lines } else { Vec::new() });
        lines.map(|(n, line)| (n, line.at_ns)).collect()
    }

    #[tokio::test]
    async fn lines_of_many_logs_come_in_order_of_time_and_none_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let sources: Vec<_> = (0..50usize).map(|n| (LogSource::default(), dir.path().join(n.to_string()))).collect();
        for (n, (_, logs)) in sources.iter().enumerate() {
            write(logs, 1, (0..2_000).map(|i| i * 50 + n as u64));
            write(logs, 0, (2_000..3_000).map(|i| i * 50 + n as u64));
        }
        let got = times(sources).await;
        assert!(got.iter().map(|(_, at)| *at).eq(0..150_000), "{} lines", got.len());
        assert!(got.iter().all(|(n, at)| at % 50 == *n as u64));
    }

    #[tokio::test]
    async fn a_follower_stops_at_its_until_time_while_the_container_runs() {
        let dir = tempfile::tempdir().unwrap();
        let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_nanos()).unwrap();
        // The period can end in the middle of the log, after its last line, exactly with its last line, or before its
        // first line.
        for (until, expected) in [(5, vec![3, 5]), (now, vec![3, 5, 8]), (8, vec![3, 5, 8]), (1, vec![])] {
            write(dir.path(), 0, [3, 5, 8].into_iter());
            let source = LogSource { until_ns: Some(until), ..LogSource::default() };
            let news: Vec<_> = stream(vec![(source, dir.path().to_owned())], Follow::AtOnce, |_| false).collect().await;
            let lines = news.into_iter().flat_map(|news| match news {
                LogNews::Lines(lines) => lines,
                LogNews::Current | LogNews::Unreadable(..) => Vec::new(),
            });
            assert_eq!(lines.map(|(_, line)| line.at_ns).collect::<Vec<_>>(), expected, "until {until}");
        }
    }

    #[tokio::test]
    async fn a_tail_spans_files_and_skips_known_lines() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 2, 1..=10);
        write(dir.path(), 1, 11..=20);
        write(dir.path(), 0, [21, 22, 22, 22, 23].into_iter());
        let last = async |source: LogSource| {
            let lines = times(vec![(source, dir.path().to_owned())]).await;
            lines.into_iter().map(|(_, at)| at).collect::<Vec<_>>()
        };
        let tail = |lines| LogSource { tail: Some(lines), ..LogSource::default() };
        assert_eq!(last(tail(0)).await, [0; 0]);
        assert_eq!(last(tail(2)).await, [22, 23]);
        assert_eq!(last(tail(5)).await, [21, 22, 22, 22, 23]);
        assert_eq!(last(tail(8)).await, [18, 19, 20, 21, 22, 22, 22, 23]);
        assert_eq!(last(tail(1_000)).await.len(), 25);
        assert_eq!(last(LogSource { since_ns: 22, known: 2, ..LogSource::default() }).await, [22, 23]);
        assert_eq!(last(LogSource { since_ns: 22, ..tail(10) }).await, [22, 22, 22, 23]);
    }

    #[test]
    fn files_that_end_before_the_wanted_time_stay_unread() {
        let logs = tempfile::tempdir().unwrap();
        let record = |at: u64| format!("{at:019} oF 1\nx\n");
        std::fs::write(logs.path().join("0"), record(20) + &record(30)).unwrap();
        std::fs::write(logs.path().join("1"), record(10) + &record(20)).unwrap();
        // Reading a folder fails.
        std::fs::create_dir(logs.path().join("2")).unwrap();
        let read = |since_ns| read_log(LogSource { since_ns, ..LogSource::default() }, logs.path().to_owned());
        assert!(matches!(&read(20)[..], [LogNews::Lines(lines)] if lines.len() == 3));
        assert!(matches!(&read(10)[..], [LogNews::Unreadable(..)]));
    }

    #[tokio::test]
    async fn a_tail_reads_only_the_end_of_a_long_file() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 0, 1..=30_000);
        let mut file = LogFile::open(dir.path(), 0).unwrap().unwrap();
        assert!(seek_last_lines(&mut file, true, 100).unwrap().1 <= READ_BYTES);
        for tail in [0, 100, 2_500, 29_999, 40_000] {
            let source = LogSource { tail: Some(tail), ..LogSource::default() };
            let lines = times(vec![(source, dir.path().to_owned())]).await;
            assert!(lines.iter().map(|(_, at)| *at).eq(30_000_u64.saturating_sub(tail) + 1..=30_000), "{tail}");
        }
    }

    #[tokio::test]
    async fn each_write_wakes_the_followers_that_have_asked() {
        let dir = tempfile::tempdir().unwrap();
        let followers: [Arc<Notify>; 2] = Default::default();
        for _ in 0..3 {
            followers.iter().for_each(|follower| writes::notify_of_next(dir.path(), follower));
            write(dir.path(), 0, 1..2);
            let woken = futures::future::join_all(followers.iter().map(|follower| follower.notified()));
            tokio::time::timeout(Duration::from_secs(60), woken).await.unwrap();
        }
    }
}
