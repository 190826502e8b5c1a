//! Sends the output of a step's container to the client.

use std::collections::VecDeque;

use futures::StreamExt as _;
use rswarm_runtime::{LogLine, LogNews, LogSource, Runtime};

use crate::failure::Result;
use crate::limits::{LOG_BYTES_MAX, LOG_TAIL_BYTES, PIECE_BYTES};
use crate::progress::StepLog;

/// The position in a container's log.
pub struct Output<'a> {
    runtime: &'a Runtime,
    log: &'a StepLog,
    position: LogSource,
    /// Lines that were read but not sent yet.
    waiting: VecDeque<LogLine>,
    waiting_bytes: usize,
    sent_bytes: usize,
    is_clipped: bool,
}

impl<'a> Output<'a> {
    pub fn new(runtime: &'a Runtime, id: &str, log: &'a StepLog) -> Self {
        let position = LogSource { id: id.to_owned(), ..LogSource::default() };
        Self { runtime, log, position, waiting: VecDeque::new(), waiting_bytes: 0, sent_bytes: 0, is_clipped: false }
    }

    /// Sends the lines that were not sent yet. With `follows`, continues until the container has exited.
    ///
    /// # Cancel safety
    /// No line is lost or sent twice.
    pub async fn send(&mut self, follows: bool) -> Result<()> {
        let mut news = self.runtime.merged_logs(vec![self.position.clone()], follows);
        while let Some(next) = news.next().await {
            let LogNews::Lines(lines) = next else { continue };
            lines.into_iter().for_each(|(_, line)| self.take(line));
            while self.sent_bytes < LOG_BYTES_MAX && self.send_some().await? {}
            while self.waiting_bytes > LOG_TAIL_BYTES && self.waiting.len() > 1 {
                self.waiting_bytes -= self.waiting.pop_front().map_or(0, |line| line.text.len());
                if !std::mem::replace(&mut self.is_clipped, true) {
                    self.log.note(&format!("[output clipped, log limit {}MiB reached]", LOG_BYTES_MAX >> 20));
                }
            }
        }
        while self.send_some().await? {}
        Ok(())
    }

    fn take(&mut self, mut line: LogLine) {
        let position = &mut self.position;
        position.known = if line.at_ns == position.since_ns { position.known + 1 } else { 1 };
        position.since_ns = line.at_ns;
        line.text.extend((!line.is_unended).then_some(b'\n'));
        self.waiting_bytes += line.text.len();
        self.waiting.push_back(line);
    }

    /// Sends the next lines of the same stream in one message. Returns whether there were any.
    async fn send_some(&mut self) -> Result<bool> {
        let Some(is_stderr) = self.waiting.front().map(|line| line.is_stderr) else { return Ok(false) };
        let (mut data, mut count) = (Vec::new(), 0);
        for line in self.waiting.iter().take_while(|line| line.is_stderr == is_stderr) {
            if count > 0 && data.len() + line.text.len() > PIECE_BYTES {
                break;
            }
            data.extend_from_slice(&line.text);
            count += 1;
        }
        let length = data.len();
        self.log.write(is_stderr, data.into()).await?;
        self.waiting.drain(..count);
        (self.waiting_bytes, self.sent_bytes) = (self.waiting_bytes - length, self.sent_bytes + length);
        Ok(true)
    }
}
