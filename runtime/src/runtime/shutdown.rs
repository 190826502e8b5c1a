//! Stops containers because the host shuts down, and records that they did not end by themselves.

use std::fs;
use std::time::Duration;

use rswarm_types::errors::chain;
use rswarm_types::limits::{SHUTDOWN_GRACE_MAX_MS, STOP_GRACE_MS};
use tokio::time::{sleep, timeout};

use super::{ContainerState, OperateError, Runtime};
use crate::plan::{ContainerPlan, NetNs};

/// Name of the mark in the state folder. It is a link to the file with the run's start time, so it needs no free space, and
/// says nothing about later runs.
const SHUT_DOWN: &str = "shut-down";
const STARTED: &str = "started";
/// File in the container's run folder with its grace period in milliseconds, unless it has the default.
const STOP_GRACE: &str = "stop-grace";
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

    /// Records the grace period of a running container for [`Runtime::shut_down`].
    pub fn set_stop_grace(&self, id: &str, grace: Option<Duration>) {
        if let Some(grace) = grace.filter(|_| self.is_running(id))
            && let Err(error) = fs::write(self.inner.run_dir(id).join(STOP_GRACE), grace.as_millis().to_string())
        {
            tracing::warn!(container.id = id, %error, "cannot record a container's grace period");
        }
    }

    /// Stops all running containers, each with its stop signal and grace period. Returns the errors.
    pub async fn shut_down(&self) -> Vec<String> {
        let (mut running, mut errors) = (Vec::new(), Vec::new());
        for (id, state) in self.observe() {
            let ContainerState::Running { started_at_ns, .. } = state else { continue };
            match self.inner.dir(&id).order() {
                Ok(order) => running.push((started_at_ns, order.plan)),
                Err(source) => errors.push(chain(&OperateError::Io { id, source })),
            }
        }
        let running = &running;
        let stops = running.iter().map(|(started, plan)| async move {
            // Sidecars stop first. Otherwise, the packets of a VPN's sidecar could leave without the tunnel.
            for (_, sidecar) in running.iter().filter(|(at, other)| at > started && shares_namespace(other, plan)) {
                // The sidecar's own stop reports a failure.
                let _ = timeout(self.stop_grace(&sidecar.id) + KILL_WAIT, self.ended(&sidecar.id)).await;
            }
            self.shut_down_one(plan).await
        });
        errors.extend(futures::future::join_all(stops).await.into_iter().filter_map(|stop| Some(chain(&stop.err()?))));
        errors
    }

    fn stop_grace(&self, id: &str) -> Duration {
        let text = fs::read_to_string(self.inner.run_dir(id).join(STOP_GRACE));
        let grace_ms = text.map_or(STOP_GRACE_MS, |text| text.parse().unwrap_or(u64::MAX));
        Duration::from_millis(grace_ms.min(SHUTDOWN_GRACE_MAX_MS))
    }

    async fn shut_down_one(&self, plan: &ContainerPlan) -> Result<(), OperateError> {
        let (id, grace) = (plan.id.as_str(), self.stop_grace(&plan.id));
        if !self.is_running(id) {
            return Ok(());
        }
        self.mark_shut_down(id);
        self.signal(id, plan.stop_signal)?;
        self.wake(id)?;
        tracing::info!(container.id = id, "sent the stop signal to the container");
        if timeout(grace, self.ended(id)).await.is_err() {
            tracing::warn!(container.id = id, ?grace, "the container did not stop in time; killing it");
            self.kill(id)?;
        }
        timeout(KILL_WAIT, self.ended(id))
            .await
            .map_err(|late| OperateError::Io { id: id.to_owned(), source: late.into() })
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

fn shares_namespace(sidecar: &ContainerPlan, leader: &ContainerPlan) -> bool {
    [&sidecar.host.pid_of, &sidecar.host.ipc_of].contains(&&leader.id)
        || matches!(leader.netns, NetNs::Path(_)) && sidecar.netns == leader.netns
}
