//! Runs the dashboard's process while the table has a route to it. Unlike the edge, it ends with the daemon, without
//! which it can answer nothing.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Instant;

use rswarm_netd::last_line;
use rswarm_netd::limits::RESTART_PAUSE;
use rswarm_types::edge::table::{EdgeTable, Matcher};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::{Launch, is_open, readable};
use crate::confine::Context as _;
use crate::dashboard::daemon_socket;
use crate::limits::CONTROL_TIMEOUT;

#[derive(Default)]
pub struct Dashboard {
    /// The domain to serve; `None` = no process is wanted.
    domain: Option<String>,
    /// The process, and the connection on its standard input. Each side ends it by ending.
    running: Option<(Child, UnixStream)>,
    started_at: Option<Instant>,
    error: Option<String>,
}

impl Dashboard {
    pub fn is_idle(&self) -> bool {
        self.domain.is_none()
    }

    /// Starts, replaces or ends the process. Returns why it does not run.
    pub async fn apply(&mut self, launch: &Launch, table: &EdgeTable) -> Option<String> {
        let wanted = table.routes.iter().find_map(|route| match (&route.matcher, &route.backend) {
            (Matcher::Host(domain), Some(backend)) if !backend.socket.is_empty() => Some((domain, route)),
            _ => None,
        });
        let has_ended = self.running.as_ref().is_some_and(|(_, link)| !is_open(link));
        if has_ended {
            tracing::warn!("the dashboard's process has ended; starting another one");
        }
        if has_ended || self.domain.as_ref() != wanted.map(|(domain, _)| domain) {
            self.stop().await;
        }
        let (domain, route) = wanted?;
        self.domain = Some(domain.clone());
        let is_due = self.running.is_none() && self.started_at.is_none_or(|at| at.elapsed() >= RESTART_PAUSE);
        // A daemon that is still starting has not opened the socket yet. A file that is there may be its predecessor's.
        if is_due && UnixStream::connect(daemon_socket(&launch.run_dir)).await.is_ok() {
            self.started_at = Some(Instant::now());
            match start(launch, domain).await {
                Ok(running) => (self.running, self.error) = (Some(running), None),
                Err(error) => self.error = Some(format!("{}cannot start its process: {error}", route.error_prefix())),
            }
        }
        self.error.clone()
    }

    /// Returns a future that completes when [`Self::apply`] may have something to do.
    pub fn disturbed(&self) -> impl Future<Output = ()> + use<> {
        let is_wanted = self.domain.is_some();
        let watched = self.running.as_ref().map(|(_, link)| link.as_fd().try_clone_to_owned());
        async move {
            if !is_wanted {
                std::future::pending::<()>().await;
            }
            if readable(watched.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))).await.is_err() {
                sleep(RESTART_PAUSE).await;
            }
        }
    }

    pub async fn stop(&mut self) {
        (self.domain, self.error) = (None, None);
        if let Some((mut child, _)) = self.running.take() {
            // Ignore errors: the process may have ended already.
            let _ = timeout(CONTROL_TIMEOUT, child.kill()).await;
        }
    }
}

async fn start(launch: &Launch, domain: &str) -> io::Result<(Child, UnixStream)> {
    let (link, of_child) = std::os::unix::net::UnixStream::pair()?;
    link.set_nonblocking(true)?;
    let mut link = UnixStream::from_std(link)?;
    let (mut command, log) = launch.command("dashboard")?;
    let cgroups = launch.cgroups.iter().map(|of_edge| of_edge.with_file_name("dashboard"));
    command.arg(domain).args(cgroups).stdin(OwnedFd::from(of_child));
    // The command is dropped here, and with it the daemon's copy of the child's end.
    let child = Command::from(command).kill_on_drop(true).spawn().context("cannot run the program")?;
    match timeout(CONTROL_TIMEOUT, link.read_u8()).await? {
        Ok(_) => {
            tracing::info!(domain, "started the dashboard");
            Ok((child, link))
        }
        Err(_) => Err(io::Error::other(last_line(&log))),
    }
}
