//! Follows a container, also while `init`, `join` or `leave` replace the node's worker.

use std::sync::Arc;

use futures::FutureExt as _;
use rswarm_types::TaskId;
use rswarm_types::standalone::RunEnd;
use rswarm_worker::CallError;
use rswarm_worker::Worker;
use rswarm_worker::local::standing::Mark;
use tonic::Status;

use super::containers::refused;
use crate::daemon::Daemon;
use crate::errors::chain;

/// Keeps a container that removes itself until its exit code was read.
pub(super) struct Watch {
    pub id: TaskId,
    daemon: Arc<Daemon>,
    worker: Worker,
    _held: Mark,
}

impl Watch {
    pub fn new(daemon: &Arc<Daemon>, worker: Worker, id: TaskId) -> Self {
        Self { id, daemon: Arc::clone(daemon), _held: worker.hold(id), worker }
    }

    /// See [`Worker::await_end_after`].
    pub async fn end_after(&mut self, runs: u64, is_any: bool) -> Result<RunEnd, Status> {
        let id = self.id;
        self.call(|worker| async move { worker.await_end_after(id, runs, is_any).await }).await
    }

    /// Makes a call that may be repeated, again with each new worker.
    pub async fn call<T, F>(&mut self, call: impl Fn(Worker) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        loop {
            tokio::select! {
                biased;
                () = self.worker.stopped() => {}
                result = call(self.worker.clone()) => return result.map_err(|error| refused(&error)),
            }
            if !self.worker.is_standalone(self.id) {
                return Err(Status::unavailable("the daemon is stopping, or the node is leaving its cluster"));
            }
            let next = self.daemon.worker().await.map_err(|error| Status::unavailable(chain(&*error)))?;
            if next.stopped().now_or_never().is_some() {
                return Err(Status::unavailable("the daemon is stopping"));
            }
            *self = Self::new(&self.daemon, next, self.id);
        }
    }

    /// Keeps the container during work that needs no running worker. Drops the work if the daemon stops.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Status> {
        tokio::select! {
            done = work => Ok(done),
            stopped = self.call(|_| std::future::pending()) => stopped,
        }
    }

    /// Lets the container go, and returns the worker that has it now.
    pub fn release(self) -> Worker {
        self.worker
    }
}
