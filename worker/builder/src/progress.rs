//! Reports the progress of steps to the client.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use rswarm_client::now_ns;

use crate::client::Client;
use crate::failure::Result;
use crate::limits::{PROGRESS_PERIOD, WAIT_NOTE_DELAY};

/// A step that has started. If it is dropped before [`Step::end`], the client learns that it was cancelled.
pub struct Step {
    state: pb::BuildStep,
    pub log: StepLog,
}

/// Sends the output and the transfers of a step. Cheap to clone.
#[derive(Clone)]
pub struct StepLog {
    client: Client,
    step: u32,
    /// Start of each transfer in nanoseconds since 1970, and the time of its last report.
    transfers: Arc<Mutex<HashMap<String, (u64, Instant)>>>,
}

impl Step {
    pub fn start(client: &Client, title: impl Into<String>) -> Self {
        Self::start_as(client, client.new_id(), title)
    }

    pub fn start_as(client: &Client, id: u32, title: impl Into<String>) -> Self {
        let state = pb::BuildStep { id, title: title.into(), started: now_ns(), ..pb::BuildStep::default() };
        client.tell(Output::Step(state.clone()));
        Self { state, log: StepLog { client: client.clone(), step: id, transfers: Arc::default() } }
    }

    /// Notes that the result comes from the cache.
    pub fn set_cached(&mut self) {
        self.state.is_cached = true;
    }

    /// Reports the end of the step, and returns its result.
    pub fn end<T>(mut self, result: Result<T>) -> Result<T> {
        self.complete(result.as_ref().err().map(ToString::to_string).unwrap_or_default());
        result
    }

    fn complete(&mut self, error: String) {
        (self.state.completed, self.state.error) = (now_ns(), error);
        self.log.client.tell(Output::Step(self.state.clone()));
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        if self.state.completed == 0 {
            // Docker's clients show "CANCELED" for this text.
            self.complete("context canceled".to_owned());
        }
    }
}

impl StepLog {
    pub async fn write(&self, is_stderr: bool, data: Bytes) -> Result<()> {
        self.client.send(Output::Log(pb::BuildLog { step: self.step, is_stderr, data, at: now_ns() })).await
    }

    /// Adds a line of rswarm's own to the step's output.
    pub fn note(&self, line: &str) {
        let data = format!("{line}\n").into();
        self.client.tell(Output::Log(pb::BuildLog { step: self.step, is_stderr: true, data, at: now_ns() }));
    }

    /// Adds a warning to those that the client shows for the whole build.
    pub fn warn(&self, message: String) {
        self.client.warn(message);
    }

    /// Waits for something that another step has. If that takes a while, the step's output says `waiting for {what}`.
    pub async fn wait_for<T>(&self, what: &str, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        if let Ok(result) = tokio::time::timeout(WAIT_NOTE_DELAY, &mut future).await {
            return result;
        }
        self.note(&format!("waiting for {what}"));
        future.await
    }

    /// Reports that `current` of `total` bytes have been transferred. 0 means that the total is unknown.
    pub fn transfer(&self, name: &str, current: u64, total: u64) {
        self.report(name, current, total, false);
    }

    /// Reports the end of a transfer or of another part of the step.
    pub fn done(&self, name: &str, bytes: u64) {
        self.report(name, bytes, 0, true);
    }

    fn report(&self, name: &str, current: u64, total: u64, is_done: bool) {
        let mut transfers = self.transfers.lock().unwrap_or_else(PoisonError::into_inner);
        let started = match transfers.get(name) {
            Some((_, last)) if !is_done && last.elapsed() < PROGRESS_PERIOD => return,
            Some((started, _)) => *started,
            None => now_ns(),
        };
        transfers.insert(name.to_owned(), (started, Instant::now()));
        let (step, name, completed) = (self.step, name.to_owned(), if is_done { now_ns() } else { 0 });
        self.client.tell(Output::Transfer(pb::BuildTransfer { step, name, current, total, started, completed }));
    }
}
