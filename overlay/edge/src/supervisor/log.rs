//! Reads the access logs of a node's edge processes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_types::sort::SortExt;
use tokio::time::timeout;

use super::link::ask_once;
use crate::access_log::{Page, Query};
use crate::control::{self, Request, Response};
use crate::limits::CONTROL_TIMEOUT;

/// Reader that continues where it stopped. It has its own connections, so that it never delays a new table.
pub struct LogReader {
    run_dir: PathBuf,
    query: Query,
    /// Time of the newest request that each process has reported, by the process's number.
    seen_ns: BTreeMap<u64, u64>,
}

impl LogReader {
    pub fn new(run_dir: PathBuf, query: Query) -> Self {
        Self { run_dir, query, seen_ns: BTreeMap::new() }
    }

    /// Returns the lines since the last call with their times, oldest first, and the reasons why lines are missing.
    pub async fn read(&mut self) -> (Vec<(u64, String)>, Vec<String>) {
        let (mut lines, mut problems) = (Vec::new(), Vec::new());
        let numbers = control::numbers(&self.run_dir);
        for &number in &numbers {
            let seen_ns = self.seen_ns.get(&number).copied();
            let query = Query { after_ns: self.query.after_ns.max(seen_ns.unwrap_or(0)), ..self.query.clone() };
            let asked = timeout(CONTROL_TIMEOUT, ask(&control::socket(&self.run_dir, number), query)).await;
            match asked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(Some(page)) => {
                    if seen_ns.is_some_and(|seen_ns| seen_ns < page.dropped_ns) {
                        problems.push("requests arrived faster than they were read".to_owned());
                    }
                    self.seen_ns.insert(number, page.newest_ns);
                    lines.extend(page.lines);
                }
                Ok(None) => {}
                Err(error) => problems.push(format!("the edge does not answer: {error}")),
            }
        }
        self.seen_ns.retain(|number, _| numbers.contains(number));
        lines.order_by_key(|(at_ns, _)| *at_ns);
        if let Some(tail) = self.query.tail.take().and_then(|tail| usize::try_from(tail).ok()) {
            lines.drain(..lines.len().saturating_sub(tail));
        }
        (lines, problems)
    }
}

/// Returns `None` if the process has ended, or if it is too old to have a log and therefore closes the connection.
async fn ask(socket: &Path, query: Query) -> io::Result<Option<Page>> {
    let Some(Response::Log(page)) = ask_once(socket, &Request::Log(query)).await? else { return Ok(None) };
    Ok(Some(page))
}
