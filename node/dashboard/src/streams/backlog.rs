//! The lines and events that wait for a browser, and the form in which it gets them. Pure.

use std::collections::BTreeMap;

use rswarm_types::session::LogLine;
use serde::Serialize;

use super::events::Event;
use crate::limits::{LOG_BATCH_BYTES, LOG_LINE_BYTES_MAX, LOG_LINES_MAX, LOG_WAITING_BYTES_MAX};
use crate::mirror::Mirror;
use crate::pages::logs::{Origin, Subject};
use crate::styled::{self, Span};
use crate::view::Tone;

pub const NS_PER_MS: u64 = 1_000_000;
/// Bytes that an entry costs in addition to its text.
pub const ENTRY_COST: usize = 64;
/// Number of words at the start of a line that can be its level.
const LEVEL_WORDS: usize = 16;

/// Keeps the newest entries, in order of time.
#[derive(Default)]
pub struct Backlog {
    /// By time in nanoseconds, and then in order of arrival.
    entries: BTreeMap<(u64, u64), Waiting>,
    added: u64,
    bytes: usize,
    /// The time of the newest line that was dropped although the tab would have kept it.
    lost_ns: Option<u64>,
}

/// Lines get their colours only when they are sent, because a flood replaces most of them.
pub enum Waiting {
    Line { id: String, line: LogLine },
    Event(Event),
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Entry {
    Line { id: String, at: u64, origin: Origin, tone: Tone, spans: Vec<Span>, is_cut: bool },
    Event(Event),
}

impl Backlog {
    pub fn add_line(&mut self, id: String, mut line: LogLine) {
        if line.text.len() > LOG_LINE_BYTES_MAX {
            // The additional byte shows that the line was longer.
            line.text = line.text[..=LOG_LINE_BYTES_MAX].to_vec();
        }
        self.add(line.at_ns, Waiting::Line { id, line });
    }

    pub fn add_event(&mut self, event: Event) {
        self.add(event.at.saturating_mul(NS_PER_MS), Waiting::Event(event));
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Removes the oldest entries, as many as fit into one message.
    pub fn take(&mut self) -> Vec<Waiting> {
        let mut batch = Vec::new();
        if let Some(at_ns) = self.lost_ns.take() {
            let why = "Lines are missing here: they were too large to send".to_owned();
            batch.push(Waiting::Event(Event::note(format!("lost {at_ns}"), at_ns / NS_PER_MS, Tone::Warning, why)));
        }
        let rest = self.bytes.saturating_sub(LOG_BATCH_BYTES);
        while self.bytes > rest
            && let Some((_, entry)) = self.pop()
        {
            batch.push(entry);
        }
        batch
    }

    fn add(&mut self, at_ns: u64, entry: Waiting) {
        self.added += 1;
        self.bytes += entry.cost();
        self.entries.insert((at_ns, self.added), entry);
        if self.entries.len() > LOG_LINES_MAX {
            self.pop();
        }
        while self.bytes > LOG_WAITING_BYTES_MAX {
            self.lost_ns = self.lost_ns.max(self.pop().map(|(at_ns, _)| at_ns));
        }
    }

    fn pop(&mut self) -> Option<(u64, Waiting)> {
        let ((at_ns, _), entry) = self.entries.pop_first()?;
        self.bytes -= entry.cost();
        Some((at_ns, entry))
    }
}

impl Waiting {
    pub fn into_entry(self, mirror: &Mirror, subject: &Subject) -> Entry {
        let (id, line) = match self {
            Self::Line { id, line } => (id, line),
            Self::Event(event) => return Entry::Event(event),
        };
        let text = String::from_utf8_lossy(&line.text[..line.text.len().min(LOG_LINE_BYTES_MAX)]);
        let spans = styled::of_line(&text);
        let plain: String = spans.iter().map(|span| span.text.as_str()).collect();
        Entry::Line {
            id,
            at: line.at_ns / NS_PER_MS,
            origin: subject.origin(mirror, line.task, line.node),
            tone: match tone_of_request(&plain) {
                Tone::Neutral if !matches!(subject, Subject::Domain(_)) => tone_of_level(&plain),
                tone => tone,
            },
            spans,
            is_cut: line.text.len() > LOG_LINE_BYTES_MAX,
        }
    }

    fn cost(&self) -> usize {
        match self {
            Self::Line { line, .. } => ENTRY_COST + line.text.len(),
            Self::Event(_) => ENTRY_COST,
        }
    }
}

/// Finds a level as in `ERROR`, `[warn]`, `error:` or `level=error`. Many programs write all lines to stderr, so the
/// output says nothing.
fn tone_of_level(line: &str) -> Tone {
    let mut before = "";
    let words = line.split(|c: char| !c.is_alphanumeric() && !"[]:/_-.".contains(c));
    for word in words.filter(|word| !matches!(*word, "" | ":")).take(LEVEL_WORDS) {
        let name = word.trim_matches(['[', ']', ':']);
        let is_marked = name != word || !name.contains(char::is_lowercase) || matches!(before, "level" | "severity");
        let is_in = |names: &[&str]| is_marked && names.iter().any(|known| known.eq_ignore_ascii_case(name));
        if is_in(&["error", "err", "fatal", "panic", "crit", "critical", "alert", "emerg", "severe"]) {
            return Tone::Fault;
        } else if is_in(&["warn", "warning", "wrn"]) {
            return Tone::Warning;
        } else if is_in(&["info", "inf", "debug", "trace", "notice"]) {
            break;
        }
        before = name;
    }
    Tone::Neutral
}

/// Finds the status in `"GET / HTTP/1.1" STATUS`, as the edge and web servers write it. They escape the quotes that a
/// client sends.
fn tone_of_request(line: &str) -> Tone {
    let is_end = |(at, _): &(usize, &str)| {
        line[..*at].rsplit(' ').next().is_some_and(|word| word.starts_with("HTTP/") && !word.ends_with('\\'))
    };
    let status = line.match_indices("\" ").find(is_end).and_then(|(at, _)| line[at + 2..].split(' ').next());
    match status.and_then(|text| text.parse().ok()) {
        Some(500..=599_u16) => Tone::Fault,
        Some(400..=499) => Tone::Warning,
        _ => Tone::Neutral,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, NOW};

    fn add(backlog: &mut Backlog, at_ns: u64, bytes: usize) {
        backlog.add_line(at_ns.to_string(), LogLine { at_ns, text: vec![b'x'; bytes], ..LogLine::default() });
    }

    fn drain(backlog: &mut Backlog) -> Vec<String> {
        let mut ids = Vec::new();
        while !backlog.is_empty() {
            let batch = backlog.take();
            assert!(batch.iter().map(Waiting::cost).sum::<usize>() < LOG_BATCH_BYTES + 2 * LOG_LINE_BYTES_MAX);
            ids.extend(batch.into_iter().map(|entry| match entry {
                Waiting::Line { id, .. } | Waiting::Event(Event { id, .. }) => id,
            }));
        }
        ids
    }

    #[test]
    fn the_newest_lines_stay_whichever_service_answers_first() {
        let mut backlog = Backlog::default();
        for at_ns in (10_000..16_000).chain(0..6_000) {
            add(&mut backlog, at_ns, 10);
        }
        let expected: Vec<String> = (2_000..6_000).chain(10_000..16_000).map(|at: u64| at.to_string()).collect();
        assert_eq!(drain(&mut backlog), expected);
    }

    #[test]
    fn huge_lines_are_cut_and_their_loss_is_told() {
        let mut backlog = Backlog::default();
        for at_ns in 0..3_000 {
            add(&mut backlog, at_ns, 2 * LOG_LINE_BYTES_MAX);
        }
        assert!(backlog.bytes <= LOG_WAITING_BYTES_MAX);
        let ids = drain(&mut backlog);
        assert!(ids[0].starts_with("lost") && ids.len() > 2_000 && ids[ids.len() - 1] == "2999");
    }

    #[test]
    fn the_level_decides_the_tone() {
        for (line, expected) in [
            ("2026-01-02 13:23:37 ERROR api did not answer", Tone::Fault),
            ("2026/01/02 13:23:37 [warn] 7#7: slow", Tone::Warning),
            (r#"{"time":"13:23","level":"error","msg":"x"}"#, Tone::Fault),
            ("ts=1 level=warn msg=slow", Tone::Warning),
            ("panic: index out of range", Tone::Fault),
            ("INFO retrying after ERROR", Tone::Neutral),
            ("GET /error 200 without error", Tone::Neutral),
        ] {
            assert_eq!(tone_of_level(line), expected, "{line}");
        }
        assert_eq!(tone_of_request(r#"::1 "GET http://a/\" 200 HTTP/1.1" 502 - 1ms"#), Tone::Fault);
        assert_eq!(
            tone_of_request(r#"10.0.0.7 - - [05/Jan/2027:17:00:00 +0000] "GET /cart HTTP/1.1" 404 157"#),
            Tone::Warning
        );
        assert_eq!(tone_of_request(r#"sold "tea" 500 times"#), Tone::Neutral);
        assert_eq!(tone_of_request(r#"::1 "GET http://a/ERROR HTTP/1.1" 200 5 1ms"#), Tone::Neutral);
    }

    #[test]
    fn the_example_of_entries_is_current() {
        let mirror = example::cluster();
        let service = mirror.service("shop_web").unwrap().service.id;
        let task = &mirror.tasks_of(service)[0].task;
        let text = b"\x1b[1;31mERROR\x1b[m no answer".to_vec();
        let line =
            LogLine { task: task.id, node: task.node.unwrap(), at_ns: NOW.0 * NS_PER_MS, text, ..Default::default() };
        let note = Event::note("note".into(), NOW.0, Tone::Warning, "Lines are missing".into());
        let subject = Subject::Services(vec![service.to_string()]);
        let entries = [Waiting::Line { id: "line".into(), line }, Waiting::Event(note)];
        example::write("log-entries", "logs", "Entry", &entries.map(|entry| entry.into_entry(&mirror, &subject)));
    }
}
