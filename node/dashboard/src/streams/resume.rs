//! Decides which lines of a log a tab does not have yet. Pure.
//!
//! A call has one start time for all tasks, but their lines arrive with different delays, and their nodes' clocks
//! differ. Each call therefore starts at the same time, and the reader skips what it has of each task.

use std::collections::BTreeMap;

use rswarm_types::TaskId;
use rswarm_types::session::LogLine;

use crate::limits::LOG_LINE_BYTES_MAX;

/// A task, and whether the output is stderr. Only the lines of one output are in order.
type Output = (TaskId, bool);

/// The position of a line in its output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    at_ns: u64,
    /// Counts the lines with this time.
    number: u64,
}

#[derive(Clone)]
pub struct Resume {
    since_ns: u64,
    /// The last lines that the tab has, or will get.
    known: BTreeMap<Output, Position>,
    reading: BTreeMap<Output, Reading>,
}

/// The current call's progress in one output.
#[derive(Clone, Copy, Default)]
struct Reading {
    position: Position,
    /// Whether all further lines are new, even if the node's clock goes back.
    has_caught_up: bool,
    /// Whether the next piece belongs to a line that was cut off.
    is_cut: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The line's id if it is new: `OUTPUT TIME NUMBER`.
    pub id: Option<String>,
    /// Whether the task's log no longer starts at or before the last known line.
    pub follows_gap: bool,
}

impl Resume {
    /// `after` has the id of the last line of each output. Returns `None` if one is not an id.
    pub fn new(since_ns: u64, after: &[String]) -> Option<Self> {
        let mut known = BTreeMap::new();
        for id in after {
            let mut words = id.split(' ');
            let (task, output) = words.next()?.split_once('.')?;
            let position = Position { at_ns: words.next()?.parse().ok()?, number: words.next()?.parse().ok()? };
            known.insert((task.parse::<TaskId>().ok()?, output == "err"), position);
        }
        Some(Self { since_ns, known, reading: BTreeMap::new() })
    }

    /// Must precede the lines of another call.
    pub fn restart(&mut self) {
        self.reading.clear();
    }

    pub fn judge(&mut self, line: &LogLine) -> Verdict {
        let outputs = [(line.task, false), (line.task, true)];
        let is_first = !outputs.iter().any(|output| self.reading.contains_key(output));
        let newest = outputs.iter().filter_map(|output| self.known.get(output)).map(|known| known.at_ns).max();
        let follows_gap = is_first && newest.is_some_and(|newest| (self.since_ns..line.at_ns).contains(&newest));

        let output = (line.task, line.is_stderr);
        let reading = self.reading.entry(output).or_default();
        let number = if reading.position.at_ns == line.at_ns { reading.position.number + 1 } else { 1 };
        let position = Position { at_ns: line.at_ns, number };
        let known = self.known.get(&output).copied().unwrap_or_default();
        let is_new = !reading.is_cut && (reading.has_caught_up || position > known);
        *reading = Reading {
            position,
            has_caught_up: reading.has_caught_up || position >= known,
            is_cut: line.is_unended && (reading.is_cut || line.text.len() > LOG_LINE_BYTES_MAX),
        };
        if is_new {
            self.known.insert(output, position);
        }
        let name = if line.is_stderr { "err" } else { "out" };
        Verdict { id: is_new.then(|| format!("{}.{name} {} {number}", line.task, line.at_ns)), follows_gap }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(task: u128, is_stderr: bool, at_ns: u64) -> LogLine {
        LogLine { task: TaskId(task), is_stderr, at_ns, ..LogLine::default() }
    }

    fn ids(resume: &mut Resume, lines: &[LogLine]) -> Vec<String> {
        lines.iter().filter_map(|line| resume.judge(line).id).collect()
    }

    #[test]
    fn a_reconnect_after_any_line_loses_and_repeats_nothing() {
        // Lines share times, stderr is behind stdout, and the clock of the second node is late.
        let lines = [(1, false, 50), (1, false, 50), (2, false, 7), (1, true, 40), (1, false, 50), (2, false, 8)];
        let lines = lines.map(|(task, is_stderr, at_ns)| line(task, is_stderr, at_ns));
        let all = ids(&mut Resume::new(0, &[]).unwrap(), &lines);
        assert_eq!(all.len(), lines.len());
        for count in 0..=lines.len() {
            assert_eq!(ids(&mut Resume::new(0, &all[..count]).unwrap(), &lines), all[count..]);
        }
    }

    #[test]
    fn a_log_that_starts_after_the_last_known_line_has_a_gap() {
        let gaps = |since_ns: u64, times: [u64; 2]| {
            let mut resume = Resume::new(since_ns, &[format!("{}.out 10 1", TaskId(1))]).unwrap();
            times.map(|at_ns| resume.judge(&line(1, false, at_ns)).follows_gap)
        };
        assert_eq!(gaps(0, [10, 30]), [false, false]);
        assert_eq!(gaps(0, [30, 40]), [true, false]);
        assert_eq!(gaps(20, [30, 40]), [false, false], "the known line was not asked for");
    }

    #[test]
    fn new_lines_are_shown_after_the_clock_went_back() {
        let mut resume = Resume::new(0, &[]).unwrap();
        assert_eq!(ids(&mut resume, &[line(1, false, 50)]).len(), 1);
        resume.restart();
        assert_eq!(ids(&mut resume, &[line(1, false, 50), line(1, false, 20)]).len(), 1);
    }

    #[test]
    fn only_the_first_piece_of_a_huge_line_is_shown() {
        let piece = LogLine { text: vec![b'x'; 2 * LOG_LINE_BYTES_MAX], is_unended: true, ..line(1, false, 1) };
        let lines = [piece.clone(), piece, line(1, false, 1), line(1, false, 2)];
        let task = TaskId(1);
        let expected = [format!("{task}.out 1 1"), format!("{task}.out 2 1")];
        assert_eq!(ids(&mut Resume::new(0, &[]).unwrap(), &lines), expected);
    }

    #[test]
    fn a_wrong_id_is_refused() {
        assert!(Resume::new(0, &["web 1 1".to_owned()]).is_none());
    }
}
