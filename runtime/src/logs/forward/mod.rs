//! Forwards log lines to a log server.
//!
//! The lines are read from the container's log files, which buffer them while the server is unreachable. The container
//! only waits for the server if that was requested. The position is stored, so that the next daemon continues there.

mod fluentd;
mod gelf;
mod journald;
mod server;
mod syslog;
mod wire;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt as _};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::server::{READ_WITHIN, Server};
use self::wire::{Frame, Wire};
use super::{LogLine, LogNews, LogSource};
use crate::plan::LogForward;

/// Name of the file that stores how much of the log the server has received.
const SENT: &str = "sent";
/// File that allows the reaper of a blocking container to rotate the log and delete the oldest file.
const FREE: &str = "free";
/// Time without new lines after which the log counts as completely sent.
const IDLE: Duration = Duration::from_millis(300);
/// Interval for storing the position. After a crash of the daemon, the lines of this time are sent again.
const NOTE_PERIOD: Duration = Duration::from_secs(1);
/// Maximum time to send the last lines when the daemon stops.
const STOP_WITHIN: Duration = Duration::from_secs(1);

/// How much of a container's log its server has received: everything before this time, and some lines with this time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sent {
    at_ns: u64,
    /// Number of sent lines with this timestamp.
    known: u64,
}

impl Sent {
    fn read(logs: &Path) -> Self {
        let text = std::fs::read_to_string(logs.join(SENT)).unwrap_or_default();
        let mut numbers = text.split_whitespace().map(|number| number.parse().unwrap_or_default());
        Self { at_ns: numbers.next().unwrap_or_default(), known: numbers.next().unwrap_or_default() }
    }

    fn write(self, logs: &Path) -> io::Result<()> {
        let line = format!("{} {}\n", self.at_ns, self.known);
        rswarm_files::replace_unsynced(&logs.join(SENT), &logs.join("sent.tmp"), line.as_bytes())
    }

    fn pass(&mut self, at_ns: u64) {
        match at_ns.cmp(&self.at_ns) {
            std::cmp::Ordering::Greater => *self = Self { at_ns, known: 1 },
            std::cmp::Ordering::Equal => self.known += 1,
            // Keep the later position. The lines of stdout and stderr are each sorted by time, but not relative to each
            // other.
            std::cmp::Ordering::Less => {}
        }
    }
}

/// Sends a container's log to its server until the container has exited and everything is sent, or `stop` is cancelled.
/// `wants` returns false while the container is being removed: rswarm then gives up if the server is unreachable.
/// `open` opens the log at a position.
pub(crate) async fn forward<S: Stream<Item = LogNews> + Send>(
    plan: &LogForward,
    logs: PathBuf,
    open: impl FnOnce(LogSource) -> S,
    wants: impl Fn() -> bool,
    stop: &CancellationToken,
) {
    let sent = Sent::read(&logs);
    let lines = open(LogSource { since_ns: sent.at_ns, known: sent.known, ..LogSource::default() });
    let mut lines = std::pin::pin!(lines);
    let (mut server, mut noted, mut noted_at) = (Server::new(plan, sent), sent, Instant::now());
    let is_wanted = loop {
        // Cancel safe: the stream keeps items that were not returned yet.
        tokio::select! {
            () = stop.cancelled() => break true,
            news = lines.next() => match news {
                Some(LogNews::Lines(batch)) => server.push(batch.into_iter().map(|(_, line)| line)),
                Some(LogNews::Current | LogNews::Unreadable(..)) => {}
                None => break true,
            },
            () = server.watch() => {}
            () = sleep(IDLE) => {
                if plan.is_blocking {
                    // Ignore errors: if the disk is full, the container continues to wait.
                    let _ = std::fs::write(logs.join(FREE), "");
                }
            }
        }
        match stop.run_until_cancelled(server.deliver(&wants)).await {
            Some(true) => server.confirm(READ_WITHIN),
            Some(false) => break false,
            None => break true,
        }
        if server.sent != noted && noted_at.elapsed() >= NOTE_PERIOD {
            // Ignore errors: without the file, some lines are sent twice after a crash of the daemon.
            let _ = server.sent.write(&logs);
            (noted, noted_at) = (server.sent, Instant::now());
        }
    };
    if is_wanted && stop.run_until_cancelled(server.finish(&wants)).await.is_none() && !server.is_away {
        // The next daemon sends the lines that the server does not receive now.
        let _ = timeout(STOP_WITHIN, server.finish(&|| false)).await;
    }
    if logs.is_dir() {
        let _ = server.sent.write(&logs);
    }
}

/// Returns the message for a line, or nothing if the server would reject it.
fn frames(plan: &LogForward, line: &LogLine) -> io::Result<Vec<Frame>> {
    match plan.driver.as_str() {
        "syslog" => Ok(syslog::frame(plan, line).into_iter().collect()),
        "gelf" => gelf::frames(plan, line),
        "fluentd" => Ok(vec![fluentd::frame(plan, line)?]),
        _ => Ok(vec![journald::frame(plan, line)]),
    }
}

async fn connect(plan: &LogForward) -> io::Result<Wire> {
    match plan.driver.as_str() {
        "syslog" => syslog::connect(plan).await,
        "gelf" => gelf::connect(plan).await,
        "fluentd" => fluentd::connect(plan).await,
        _ => journald::connect().await,
    }
}

/// Returns the host name for log messages.
fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests;
