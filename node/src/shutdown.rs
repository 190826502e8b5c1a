//! Detects whether the host shuts down or only the daemon stops, and stops the containers in the first case.

use std::path::Path;
use std::time::Duration;

use rswarm_runtime::Runtime;
use tokio::process::Command;
use tokio::time::timeout;

use crate::daemon::Daemon;

/// Folder that exists if systemd is the init system (`sd_booted(3)`).
const SYSTEMD: &str = "/run/systemd/system";
/// Timeout for the question to systemd. It normally answers within milliseconds, but is busy during a shutdown.
const ASK_TIMEOUT: Duration = Duration::from_secs(120);
const ASK_PAUSE: Duration = Duration::from_secs(1);
/// Maximum time to move the node's tasks to other nodes.
const MOVE_TIMEOUT: Duration = Duration::from_secs(70);
/// Interval at which the daemon asks systemd for more time while containers stop, and the time that it asks for.
const EXTEND_PERIOD: Duration = Duration::from_secs(5);
const EXTENSION_US: u32 = 90_000_000;

pub fn has_systemd() -> bool {
    Path::new(SYSTEMD).is_dir()
}

/// Returns whether the host is shutting down. Init systems other than systemd send SIGPWR instead of SIGTERM in this
/// case.
pub async fn is_host_stopping() -> bool {
    if !has_systemd() {
        return false;
    }
    match with_more_time(timeout(ASK_TIMEOUT, system_state())).await {
        Ok(Ok(state)) => state == b"stopping",
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot ask systemd whether the host shuts down; treating this as a restart of the daemon");
            false
        }
        // A needless stop does less harm than a database that is killed.
        Err(_) => {
            tracing::warn!("systemd does not say whether the host shuts down; treating this as a shutdown");
            true
        }
    }
}

/// Asks until systemd answers. The exit code does not help: it is 0 only for a running system without failed units.
async fn system_state() -> std::io::Result<Vec<u8>> {
    loop {
        let answer = Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output().await?;
        match answer.stdout.trim_ascii() {
            b"unknown" => tokio::time::sleep(ASK_PAUSE).await,
            state => return Ok(state.to_vec()),
        }
    }
}

/// Stops the containers that no worker has stopped. Returns whether all have ended.
pub async fn stop_remaining(runtime: &Runtime) -> bool {
    let errors = with_more_time(runtime.shut_down()).await;
    for error in &errors {
        tracing::error!(error, "cannot stop a container");
    }
    errors.is_empty()
}

/// Keeps systemd from killing this process during `work`, which must have a time limit of its own.
async fn with_more_time<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        // Ignore errors: systemd may not be the init system.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::ExtendTimeoutUsec(EXTENSION_US)]);
        if let Ok(done) = timeout(EXTEND_PERIOD, &mut work).await {
            return done;
        }
    }
}

impl Daemon {
    /// Lets the managers move this node's tasks, and then stops all containers that are left. Standalone containers stop
    /// only then, because the tasks may need them.
    pub async fn shut_down(&self) {
        with_more_time(self.move_out()).await;
        let Some(worker) = self.running_worker() else { return };
        tracing::info!("the host shuts down; stopping its containers");
        if let Err(left) = with_more_time(worker.stop_containers()).await {
            tracing::warn!(left, "not all containers have stopped; retrying");
        }
    }

    /// Moves this node's tasks to other nodes before the host shuts down.
    async fn move_out(&self) {
        let worker = self.membership.view().member.as_ref().map(|member| member.worker.clone());
        let Some(worker) = worker.filter(|worker| worker.connected().is_some()) else { return };
        tracing::info!("the host shuts down; moving its tasks to other nodes");
        match worker.move_out(MOVE_TIMEOUT).await {
            Ok(()) => tracing::info!("all tasks have moved to other nodes"),
            Err(left) => tracing::warn!(left, "not all tasks have moved to other nodes"),
        }
    }
}
