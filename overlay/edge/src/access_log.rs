//! The latest requests, for `rswarm edge logs`. They stay in memory, so that a request costs no system call.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use http::Version;
use rswarm_types::edge::domain::covers;
use serde::{Deserialize, Serialize};

use crate::limits::{LOGGED_FAILURES, LOGGED_REQUESTS, LOGGED_TEXT_BYTES};
use crate::lock;

/// Selects lines of the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Query {
    /// Name or wildcard in lower case; empty = all.
    pub domain: String,
    /// Only lines after this Unix time in nanoseconds.
    pub after_ns: u64,
    /// Number of lines from the end; `None` = all.
    pub tail: Option<u64>,
}

/// Answer to a [`Query`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// Unix times in nanoseconds with their lines, oldest first.
    pub lines: Vec<(u64, String)>,
    /// Time of the newest request, also if the query does not select it.
    pub newest_ns: u64,
    /// Time of the newest request that had to make room.
    pub dropped_ns: u64,
}

/// The numbers of one request.
#[derive(Clone, Copy)]
pub struct Facts {
    pub client: IpAddr,
    pub version: Version,
    pub is_secure: bool,
    pub status: u16,
    /// Length of the response's body, if it is known in advance.
    pub bytes: Option<u64>,
    pub duration: Duration,
}

#[derive(Default)]
pub struct AccessLog(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    latest: VecDeque<Record>,
    /// Older requests with a status from 500, so that other traffic does not push the cause of a 502 out.
    failures: VecDeque<Record>,
    newest_ns: u64,
    dropped_ns: u64,
}

#[derive(Clone)]
struct Record {
    at_ns: u64,
    facts: Facts,
    /// The texts of [`AccessLog::add`], each followed by a null byte.
    texts: Vec<u8>,
}

impl AccessLog {
    /// Adds a request. The texts are the host, the path, the service, the task, the cause of an error and the method.
    pub fn add(&self, facts: Facts, parts: [&[u8]; 6]) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let mut kept = lock(&self.0);
        let mut texts = kept.make_room();
        texts.clear();
        for part in parts {
            texts.extend_from_slice(&part[..part.len().min(LOGGED_TEXT_BYTES)]);
            texts.push(0);
        }
        // No two requests have the same time, so that a reader can continue after any of them.
        let at_ns = u64::try_from(now).unwrap_or_default().max(kept.newest_ns + 1);
        kept.newest_ns = at_ns;
        kept.latest.push_back(Record { at_ns, facts, texts });
    }

    pub fn read(&self, query: &Query) -> Page {
        let kept = lock(&self.0);
        let newer = kept.failures.iter().chain(&kept.latest).rev().take_while(|record| record.at_ns > query.after_ns);
        let selected = newer.filter(|record| query.domain.is_empty() || covers(&query.domain, record.host()));
        let count = query.tail.and_then(|tail| usize::try_from(tail).ok()).unwrap_or(usize::MAX);
        let records: Vec<Record> = selected.take(count).cloned().collect();
        let (newest_ns, dropped_ns) = (kept.newest_ns, kept.dropped_ns);
        drop(kept);
        Page {
            lines: records.iter().rev().map(|record| (record.at_ns, record.line())).collect(),
            newest_ns,
            dropped_ns,
        }
    }
}

impl Kept {
    /// Removes the oldest request if the log is full, and returns a buffer for the next one.
    fn make_room(&mut self) -> Vec<u8> {
        let is_full = self.latest.len() >= LOGGED_REQUESTS;
        let Some(oldest) = is_full.then(|| self.latest.pop_front()).flatten() else { return Vec::new() };
        self.dropped_ns = oldest.at_ns;
        if oldest.facts.status < 500 {
            return oldest.texts;
        }
        self.failures.push_back(oldest);
        let is_full = self.failures.len() > LOGGED_FAILURES;
        is_full.then(|| self.failures.pop_front()).flatten().map(|record| record.texts).unwrap_or_default()
    }
}

impl Record {
    fn host(&self) -> &str {
        str::from_utf8(self.texts.split(|byte| *byte == 0).next().unwrap_or_default()).unwrap_or_default()
    }

    fn line(&self) -> String {
        let Facts { client, version, is_secure, status, bytes, duration } = self.facts;
        let mut texts = self.texts.split(|byte| *byte == 0);
        let [host, path, service, task, cause, method] = std::array::from_fn(|_| texts.next().unwrap_or_default());
        let scheme = if is_secure { "https" } else { "http" };
        // Escaping keeps a client from writing quotes or a terminal's control sequences into the log.
        let url = format!("{scheme}://{}{}", host.escape_ascii(), path.escape_ascii());
        let method = method.escape_ascii();
        let size = bytes.map_or_else(|| "-".to_owned(), |bytes| bytes.to_string());
        let mut line = format!("{client} \"{method} {url} {version:?}\" {status} {size} {}ms", duration.as_millis());
        for (key, value) in [("service", service), ("task", task), ("cause", cause)] {
            if !value.is_empty() {
                let quote = if key == "cause" { "\"" } else { "" };
                // Writing to a string cannot fail.
                let _ = write!(line, " {key}={quote}{}{quote}", String::from_utf8_lossy(value).trim_end());
            }
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_outlive_other_requests_and_a_reader_continues_where_it_stopped() {
        let log = AccessLog::default();
        let add = |status, host: &str| {
            let (client, version, duration) = ([10, 0, 0, 1].into(), Version::HTTP_11, Duration::from_millis(3));
            let facts = Facts { client, version, is_secure: true, status, bytes: None, duration };
            log.add(facts, [host.as_bytes(), b"/\"\x9b", b"web", b"", b"why\n", b"GET"]);
        };
        add(502, "a.test");
        (0..=LOGGED_REQUESTS).for_each(|_| add(200, "b.example"));
        let page = log.read(&Query { domain: "*.test".into(), ..Query::default() });
        let line = r#"10.0.0.1 "GET https://a.test/\"\x9b HTTP/1.1" 502 - 3ms service=web cause="why""#;
        assert_eq!(page.lines.iter().map(|(_, line)| line).collect::<Vec<_>>(), [line]);
        assert!(page.dropped_ns > page.lines[0].0);
        add(200, "a.test");
        assert_eq!(log.read(&Query { after_ns: page.newest_ns, ..Query::default() }).lines.len(), 1);
        assert_eq!(log.read(&Query { tail: Some(3), ..Query::default() }).lines.len(), 3);
    }
}
