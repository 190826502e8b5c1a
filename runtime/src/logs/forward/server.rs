//! Connection to a log server, and the lines that it may not have received.
//!
//! A successful write does not mean that the server has read a line, because both hosts buffer data that is lost if the
//! connection fails. Written lines are therefore kept until the server must have read them, and are sent again if the
//! connection ends before that. Some lines may arrive twice, but none is lost.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use rswarm_types::backoff;
use tokio::time::{sleep, timeout};

use super::wire::{End, Wire};
use super::{LogLine, Sent, connect, frames};
use crate::plan::LogForward;

/// Shortest and longest pause between two attempts to connect.
const PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// Timeout for sending a batch of lines.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which rswarm assumes that a running server has read a line that its host has received.
pub(super) const READ_WITHIN: Duration = Duration::from_secs(2);
/// Time after which rswarm assumes that a server has processed a line, even if it has closed the connection since then.
const DONE_WITHIN: Duration = Duration::from_millis(50);
/// Maximum time to wait until the server closes the connection after this side has closed it.
/// Leaving earlier can reset the connection, and the server then loses the lines that it has not read.
const ENDED_WITHIN: Duration = READ_WITHIN;
/// A proxy that accepts connections for an unreachable server usually closes them within this time. It doubles after
/// each connection that ended before its lines were confirmed.
const CLOSED_WITHIN: Duration = Duration::from_millis(100);
/// Maximum number of connections that may end before the server has confirmed a certain line. After that, rswarm
/// assumes that the server rejects this line, and skips it.
const TRIES_MAX: u32 = 8;
/// Maximum size in bytes of the kept lines. It is larger than this host's send buffer and the data that servers usually
/// leave unread.
const KEPT_BYTES_MAX: u64 = 1 << 20;

/// A line that is being sent.
struct Sending {
    line: LogLine,
    /// Number of connections that ended after this line was written and before it was confirmed.
    tries: u32,
    written: Instant,
    /// Number of bytes that were written to the connection up to the end of this line.
    end: u64,
}

pub(super) struct Server<'a> {
    plan: &'a LogForward,
    wire: Option<Wire>,
    /// Number of bytes that were written to the connection.
    written: u64,
    /// Lines that the server may not have received yet, oldest first.
    lines: VecDeque<Sending>,
    /// Number of these lines that were written to the connection.
    on_way: usize,
    /// How much of the log the server has received.
    pub sent: Sent,
    /// Whether the server was reported as unreachable.
    pub is_away: bool,
}

impl<'a> Server<'a> {
    pub fn new(plan: &'a LogForward, sent: Sent) -> Self {
        Self { plan, wire: None, written: 0, lines: VecDeque::new(), on_way: 0, sent, is_away: false }
    }

    /// Adds lines for the next [`deliver`](Self::deliver).
    pub fn push(&mut self, lines: impl IntoIterator<Item = LogLine>) {
        let written = Instant::now();
        self.lines.extend(lines.into_iter().map(|line| Sending { line, tries: 0, written, end: 0 }));
    }

    /// Sends all waiting lines. Retries without a time limit while the server is unreachable, but gives up and returns
    /// false when `wants` returns false.
    ///
    /// # Cancel safety
    ///
    /// The lines are kept, and some may be sent twice.
    pub async fn deliver(&mut self, wants: &impl Fn() -> bool) -> bool {
        let mut pause = PAUSE.0;
        while self.on_way < self.lines.len() {
            let is_away = self.is_away;
            let sent = tokio::select! {
                sent = timeout(SEND_TIMEOUT, self.send_some()) => sent.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())),
                // If the server is already known to be unreachable, do not wait for the end of this attempt.
                () = unwanted(wants), if is_away => return false,
            };
            let (name, driver) = (&self.plan.name, &self.plan.driver);
            let Err(error) = sent else {
                if std::mem::take(&mut self.is_away) {
                    tracing::info!(container.name = name, driver, "log server is reachable again");
                }
                continue;
            };
            if !std::mem::replace(&mut self.is_away, true) {
                tracing::warn!(container.name = name, driver, %error, "log server is unreachable; retrying");
            }
            self.hang_up(Some(End::Broken));
            tokio::select! {
                () = sleep(pause) => {}
                () = unwanted(wants) => return false,
            }
            pause = backoff::next(pause, PAUSE.1);
        }
        true
    }

    /// Sends as many lines as possible at once.
    async fn send_some(&mut self) -> io::Result<()> {
        let end = self.wire.as_mut().map(|wire| wire.ended().now_or_never());
        if end != Some(None) {
            self.hang_up(end.flatten());
        }
        // If this is cancelled in the middle of a line, the connection cannot be used again, so drop it.
        let mut wire = match self.wire.take() {
            Some(wire) => wire,
            None => {
                let mut wire = connect(self.plan).await?;
                let tries = self.lines.front().map_or(0, |sending| sending.tries);
                let is_doubtful = self.is_away || tries > 0;
                if is_doubtful && timeout(CLOSED_WITHIN * 2_u32.pow(tries), wire.ended()).await.is_ok() {
                    return Err(io::Error::new(ErrorKind::ConnectionAborted, "it closes connections immediately"));
                }
                self.written = 0;
                wire
            }
        };
        let (mut batch, mut ends, mut end) = (Vec::new(), Vec::new(), self.written);
        for sending in self.lines.range(self.on_way..) {
            let more = frames(self.plan, &sending.line)?;
            end += more.iter().map(|frame| frame.bytes.len() as u64).sum::<u64>();
            ends.push(end);
            batch.extend(more);
            if wire.is_enough(&batch, usize::try_from(end - self.written).unwrap_or(usize::MAX)) {
                break;
            }
        }
        let is_confirmed = !wire.is_stream() || batch.iter().any(|frame| frame.answer.is_some());
        let sent = wire.send(batch).await;
        self.wire = Some(wire);
        sent?;
        self.written = end;
        let now = Instant::now();
        for (sending, end) in self.lines.range_mut(self.on_way..).zip(&ends) {
            (sending.written, sending.end) = (now, *end);
        }
        self.on_way += ends.len();
        if is_confirmed {
            self.pass(self.on_way);
        } else {
            self.confirm(READ_WITHIN);
        }
        Ok(())
    }

    /// Waits until the server closes the connection. The next [`deliver`](Self::deliver) then repeats the lines that it
    /// may not have.
    ///
    /// # Cancel safety
    ///
    /// Nothing is lost.
    pub async fn watch(&mut self) {
        let end = match &mut self.wire {
            Some(wire) => wire.ended().await,
            None => std::future::pending().await,
        };
        self.hang_up(Some(end));
    }

    /// Sends everything and waits until the server has read it. Returns false if the server is unreachable and `wants`
    /// returns false.
    pub async fn finish(&mut self, wants: &impl Fn() -> bool) -> bool {
        while self.deliver(wants).await {
            let Some(wire) = &mut self.wire else { return true };
            let patience = if self.lines.is_empty() { Duration::ZERO } else { ENDED_WITHIN };
            let end = wire.finish(patience).await;
            if end != Some(End::Broken) {
                self.confirm(Duration::ZERO);
            }
            if self.lines.is_empty() {
                return true;
            }
            self.hang_up(end);
        }
        false
    }

    /// Marks lines as received if the server's host has had them for this time.
    pub fn confirm(&mut self, age: Duration) {
        let Some(wire) = self.wire.as_ref().filter(|_| self.on_way > 0) else { return };
        let taken = self.written.saturating_sub(wire.untaken());
        let is_old =
            |sending: &&Sending| sending.written.elapsed() >= age || self.written - sending.end > KEPT_BYTES_MAX;
        let lines = self.lines.range(..self.on_way);
        self.pass(lines.take_while(|sending| sending.end <= taken && is_old(sending)).count());
    }

    /// Removes the first lines, which the server has received.
    fn pass(&mut self, lines: usize) {
        self.lines.drain(..lines).for_each(|sending| self.sent.pass(sending.line.at_ns));
        self.on_way -= lines;
    }

    /// Closes the connection, and keeps the lines that the server may not have read. `end` is how the connection ended,
    /// if the caller knows that. The kernel reports a reset only once; afterwards, it looks like an orderly end.
    fn hang_up(&mut self, end: Option<End>) {
        let end = end.or_else(|| self.wire.as_mut()?.ended().now_or_never());
        if end == Some(End::Closed) {
            self.confirm(DONE_WITHIN);
        }
        self.wire = None;
        self.lines.range_mut(..self.on_way).for_each(|sending| sending.tries += 1);
        let left = self.lines.iter().take_while(|sending| sending.tries >= TRIES_MAX).count();
        if left > 0 {
            let (name, driver) = (&self.plan.name, &self.plan.driver);
            tracing::warn!(
                container.name = name,
                driver,
                lines = left,
                "log lines skipped because the log server closes the connection when it receives them"
            );
            self.pass(left);
        }
        self.on_way = 0;
    }
}

/// Waits until `wants` returns false.
async fn unwanted(wants: &impl Fn() -> bool) {
    while wants() {
        sleep(PAUSE.0).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    fn line(text: &str) -> LogLine {
        LogLine { is_stderr: false, at_ns: 1, text: text.into(), is_unended: false, is_note: false }
    }

    async fn accept(listener: &TcpListener) -> Lines<BufReader<TcpStream>> {
        BufReader::new(listener.accept().await.unwrap().0).lines()
    }

    async fn hear(connection: &mut Lines<BufReader<TcpStream>>) -> String {
        connection.next_line().await.unwrap().unwrap().rsplit(' ').next().unwrap().to_owned()
    }

    fn plan(listener: &TcpListener) -> LogForward {
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        let options = [("syslog-address".to_owned(), address)].into();
        LogForward { driver: "syslog".into(), options, ..LogForward::default() }
    }

    #[tokio::test]
    async fn a_closed_connection_loses_no_line_and_repeats_no_delivered_line() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plan = plan(&listener);
        let mut server = Server::new(&plan, Sent::default());
        server.push([line("one")]);
        assert!(server.deliver(&|| true).await);
        let mut connection = accept(&listener).await;
        assert_eq!(hear(&mut connection).await, "one");
        // Simulate that the line was read some time ago.
        server.lines[0].written -= DONE_WITHIN;
        drop(connection);
        server.watch().await;
        assert_eq!((server.lines.len(), server.sent.known), (0, 1));
        server.push([line("two")]);
        assert!(server.deliver(&|| true).await);
        let mut connection = accept(&listener).await;
        assert_eq!(hear(&mut connection).await, "two");
        // The server may have died before it processed this line.
        drop(connection);
        server.watch().await;
        assert!(server.deliver(&|| true).await);
        assert_eq!(hear(&mut accept(&listener).await).await, "two");
    }

    #[tokio::test]
    async fn lines_wait_while_connections_are_closed_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plan = plan(&listener);
        let mut server = Server::new(&plan, Sent::default());
        server.push([line("one")]);
        let closing = async {
            for _ in 0..3 {
                drop(listener.accept().await.unwrap());
            }
            hear(&mut accept(&listener).await).await
        };
        let sending = async {
            while server.deliver(&|| true).await {
                server.watch().await;
            }
        };
        let heard = tokio::select! {
            heard = closing => heard,
            () = sending => String::new(),
        };
        assert_eq!(heard, "one");
        assert_eq!(server.lines[0].tries, 1, "after the first it was given no line");
    }
}
