//! Stops containers because the host shuts down, and records that they did not end by themselves.

use std::time::Duration;
use std::{fs, io};

use rswarm_types::errors::chain;
use rswarm_types::limits::{SHUTDOWN_GRACE_MAX_MS, STOP_GRACE_MS};
use tokio::time::{sleep, timeout};

use super::{ContainerState, OperateError, Runtime};

/// Name of the mark in the state folder. It is a link to the file with the run's start time, so it needs no free space, and
/// says nothing about later runs.
const SHUT_DOWN: &str = "shut-down";
const STARTED: &str = "started";
const POLL: Duration = Duration::from_millis(50);
/// Maximum time to wait after SIGKILL. A process that exists for longer is stuck in the kernel.
const KILL_WAIT: Duration = Duration::from_secs(10);

impl Runtime {
    /// Records that a shutdown ends the container's present run. Call this before sending the stop signal.
    pub fn mark_shut_down(&self, id: &str) {
        let dir = self.inner.dir(id);
        let mark = dir.join(SHUT_DOWN);
        if let Err(error) =
            super::remove::gone(fs::remove_file(&mark)).and_then(|()| fs::hard_link(dir.join(STARTED), mark))
        {
            tracing::warn!(container.id = id, %error, "cannot record that the shutdown stops a container");
        }
    }

    /// Returns whether a shutdown has ended the container's latest run.
    pub fn was_shut_down(&self, id: &str) -> bool {
        let read = |name| fs::read(self.inner.dir(id).join(name)).ok();
        read(SHUT_DOWN).is_some_and(|marked| read(STARTED) == Some(marked))
    }

    /// Stops all running containers at once, each with the signal and the grace period of its start. Returns the errors.
    pub async fn shut_down(&self) -> Vec<String> {
        let states = self.observe();
        let stops = states.keys().filter(|id| self.is_running(id)).map(|id| self.shut_down_one(id));
        futures::future::join_all(stops).await.into_iter().filter_map(|stop| Some(chain(&stop.err()?))).collect()
    }

    async fn shut_down_one(&self, id: &str) -> Result<(), OperateError> {
        let io = |source| OperateError::Io { id: id.to_owned(), source };
        let plan = self.inner.dir(id).order().map_err(io)?.plan;
        let grace = plan.stop_grace.unwrap_or(Duration::from_millis(STOP_GRACE_MS));
        self.mark_shut_down(id);
        self.signal(id, plan.stop_signal)?;
        self.wake(id)?;
        tracing::info!(container.id = id, "sent the stop signal to the container");
        if timeout(grace.min(Duration::from_millis(SHUTDOWN_GRACE_MAX_MS)), self.ended(id)).await.is_err() {
            tracing::warn!(container.id = id, ?grace, "the container did not stop in time; killing it");
            self.kill(id)?;
        }
        timeout(KILL_WAIT, self.ended(id)).await.map_err(|late| io(io::Error::from(late)))
    }

    async fn ended(&self, id: &str) {
        while self.is_running(id) {
            sleep(POLL).await;
        }
    }

    fn is_running(&self, id: &str) -> bool {
        matches!(self.inner.state_of(id), Some(ContainerState::Running { .. }))
    }
}
