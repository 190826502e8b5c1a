//! The daemon's side: opens the ports, and finds, starts and replaces the edge process.

mod counts;
mod dashboard;
mod link;
mod log;
mod wakes;

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

pub use counts::{CountReader, split_counts};
use dashboard::Dashboard;
use link::Link;
pub use log::LogReader;
use rswarm_netd::limits::{POLL_PERIOD, RESTART_PAUSE};
use rswarm_netd::owners::PortOwners;
use rswarm_netd::{edge_sockets, last_line};
use rswarm_types::edge::table::{EdgeStatus, EdgeTable, PortState};
use rswarm_types::sort::SortExt;
use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::time::sleep;
pub use wakes::Processes;

use crate::confine::Context as _;
use crate::control::{self, Request, Response};
use crate::endpoints::Endpoints;
use crate::limits::CONTROL_TIMEOUT;
use crate::ports::{Ports, Published};
use crate::proxy::Port;

/// Settings for starting the edge.
#[derive(Clone, Debug)]
pub struct Launch {
    pub run_dir: PathBuf,
    /// Binary to run as `EXE edge --run-dir …`.
    pub exe: PathBuf,
    /// Cgroups for the edge, one folder per hierarchy.
    pub cgroups: Vec<PathBuf>,
}

impl Launch {
    /// Returns the start of the command `EXE KIND --run-dir DIR`, and the path of its log.
    fn command(&self, kind: &str) -> io::Result<(Command, PathBuf)> {
        let folder = control::folder(&self.run_dir);
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).context("cannot create its folder")?;
        let path = control::log(&self.run_dir, kind);
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
        let mut command = Command::new(&self.exe);
        command.args([kind, "--run-dir"]).arg(&self.run_dir);
        // The daemon's environment may contain secrets.
        let passed = ["RUST_LOG", "SSL_CERT_FILE", "SSL_CERT_DIR"];
        command.env_clear().envs(passed.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        Ok((command, path))
    }
}

/// Desired state of the edge.
pub struct Wanted {
    /// Empty = the edge opens no port, and ends after its last connection.
    pub table: Arc<EdgeTable>,
    pub endpoints: Arc<Endpoints>,
    pub published: Published,
    /// Mount of the network namespace from which the edge connects to tasks.
    pub netns: PathBuf,
}

/// See the module comment.
pub struct Supervisor {
    launch: Launch,
    /// Identifies the daemon's binary, as it was when the daemon started.
    binary: String,
    ports: Ports,
    has_adopted: bool,
    /// Connections to the processes, oldest first. Only the last one may accept connections.
    links: Vec<Link>,
    /// Processes that this daemon has started and must reap.
    children: Vec<Child>,
    started_at: Option<Instant>,
    /// Highest number that a process has had.
    last_number: u64,
    /// Connection that ends with netd, and the generation of the sockets that this netd keeps.
    netd: Option<(UnixStream, u64)>,
    dashboard: Dashboard,
}

impl Supervisor {
    pub fn new(launch: Launch, port_owners: PortOwners) -> Self {
        let binary = fs::metadata(&launch.exe).map(|file| format!("{}-{}-{}", file.ino(), file.len(), file.mtime()));
        Self {
            launch,
            binary: binary.unwrap_or_default(),
            ports: Ports::new(port_owners),
            has_adopted: false,
            links: Vec::new(),
            children: Vec::new(),
            started_at: None,
            last_number: 0,
            netd: None,
            dashboard: Dashboard::default(),
        }
    }

    /// Returns whether the edge is known to have no process and no claim to a port.
    pub fn is_idle(&self) -> bool {
        let is_closed = |port| self.ports.state(port) == PortState::Closed;
        let has_no_process = self.links.is_empty() && self.children.is_empty() && self.dashboard.is_idle();
        self.has_adopted && has_no_process && Port::BOTH.into_iter().all(is_closed)
    }

    /// Frees the ports that services or containers publish. Call this before netd binds them.
    pub async fn yield_ports(&mut self, published: &Published) {
        self.connect().await;
        self.ports.yield_to(published);
    }

    /// Brings the edge to the desired state. When this returns, no edge process sends new requests to a draining task.
    ///
    /// # Cancel safety
    /// The next call continues.
    pub async fn apply(&mut self, wanted: &Wanted) -> EdgeStatus {
        self.connect().await;
        let mut errors = Vec::new();
        match wanted.table.is_empty() {
            true => self.ports.close_all(),
            false => errors = self.ports.open(&wanted.published).await,
        }
        self.give_netd_the_sockets().await;
        errors.extend(self.dashboard.apply(&self.launch, &wanted.table).await);
        let is_needed = !self.ports.sockets().0.is_empty();
        let mut status = EdgeStatus {
            version: wanted.table.version,
            http: self.ports.state(Port::Http),
            https: self.ports.state(Port::Https),
            errors,
        };
        // After a failure, an outdated process is better than none.
        let mut kept = self.links.last().map(|link| link.number).filter(|_| is_needed);
        if is_needed {
            match self.serve(wanted).await {
                Ok(link) => {
                    kept = Some(link.number);
                    status.errors.extend(link.errors.clone());
                }
                Err(error) => {
                    status = EdgeStatus { version: 0, http: PortState::Closed, https: PortState::Closed, ..status };
                    status.errors.push(format!("the edge does not run: {error}"));
                }
            }
        }
        for link in &mut self.links {
            if Some(link.number) != kept {
                link.retire().await;
            }
            if let Err(error) = link.update(&wanted.table, &wanted.endpoints).await {
                tracing::debug!(%error, "cannot update an edge process");
            }
        }
        // At most two processes run at a time, because each has its own memory.
        while self.links.len() > 2 {
            let oldest = self.links.remove(0);
            tracing::warn!(number = oldest.number, "the edge was replaced twice; cutting the oldest one's connections");
            oldest.kill().await;
        }
        status
    }

    /// Returns the process that accepts connections, with the desired table. Starts one if necessary.
    async fn serve(&mut self, wanted: &Wanted) -> io::Result<&Link> {
        let netns = fs::metadata(&wanted.netns).context("its network is not set up")?;
        let identity = format!("{}-{}", self.binary, netns.ino());
        if !self.links.last().is_some_and(|link| link.identity == identity && !link.is_retired) {
            let link = self.start(&identity, wanted).await?;
            self.links.push(link);
        }
        let link = self.links.last_mut().ok_or(io::ErrorKind::NotFound)?;
        link.update(&wanted.table, &wanted.endpoints).await?;
        link.listen(&self.ports).await?;
        Ok(link)
    }

    /// Connects to all processes that run without a usable connection, and takes over their sockets the first time.
    async fn connect(&mut self) {
        self.children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        self.links.retain(Link::is_usable);
        let run_dir = &self.launch.run_dir;
        for number in control::numbers(run_dir) {
            if self.links.iter().any(|link| link.number == number) {
                continue;
            }
            self.last_number = self.last_number.max(number);
            match Link::open(run_dir, number).await {
                Ok(link) => self.links.push(link),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    drop(fs::remove_file(control::socket(run_dir, number)))
                }
                Err(error) => tracing::debug!(%error, "cannot connect to an edge process"),
            }
        }
        self.links.order_by_key(|link| link.number);
        if !self.has_adopted {
            self.ports.adopt(edge_sockets::take(run_dir).await.unwrap_or_default());
            for link in &mut self.links {
                self.ports.adopt(link.sockets().await.unwrap_or_default());
            }
            self.has_adopted = true;
        }
    }

    async fn give_netd_the_sockets(&mut self) {
        let generation = self.ports.generation;
        if generation == 0 || self.netd.as_ref().is_some_and(|(netd, kept)| *kept == generation && is_open(netd)) {
            return;
        }
        let kept = edge_sockets::keep(&self.launch.run_dir, &self.ports.sockets().1).await;
        let kept = kept.inspect_err(|error| tracing::debug!(%error, "netd does not keep the edge's sockets"));
        self.netd = kept.ok().map(|netd| (netd, generation));
    }

    async fn start(&mut self, identity: &str, wanted: &Wanted) -> io::Result<Link> {
        if let Some(pause) = self.started_at.and_then(|at| RESTART_PAUSE.checked_sub(at.elapsed())) {
            sleep(pause).await;
        }
        let began = *self.started_at.insert(Instant::now());
        self.last_number += 1;
        let (run_dir, number) = (&self.launch.run_dir, self.last_number);
        let (mut command, log) = self.launch.command("edge")?;
        command.args([&number.to_string(), identity]).arg(&wanted.netns).args(&self.launch.cgroups);
        self.children.push(command.spawn().context("cannot start it")?);
        loop {
            if let Ok(link) = Link::open(run_dir, number).await {
                tracing::info!(number, "started the edge");
                return Ok(link);
            }
            let child = self.children.last_mut().ok_or(io::ErrorKind::NotFound)?;
            if began.elapsed() > CONTROL_TIMEOUT {
                child.kill()?;
            }
            if let Some(status) = child.try_wait()? {
                return Err(io::Error::other(format!("{status}: {}", last_line(&log))));
            }
            sleep(POLL_PERIOD).await;
        }
    }

    /// Returns a future that completes when the current process or the dashboard's may have ended or retired.
    pub fn disturbed(&self) -> impl Future<Output = ()> + use<> {
        let current = self.links.last().filter(|link| !link.is_retired && link.is_usable());
        let watched = current.map(Link::watch);
        let edge = async move {
            if readable(watched.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))).await.is_err() {
                std::future::pending().await
            }
        };
        let dashboard = self.dashboard.disturbed();
        async move {
            tokio::select! {
                () = edge => {}
                () = dashboard => {}
            }
        }
    }

    /// Returns the metrics of the current process in Prometheus' text format, or nothing if there is none.
    pub async fn metrics(&mut self) -> String {
        let Some(link) = self.links.last_mut().filter(|link| link.is_usable()) else { return String::new() };
        match link.ask(&Request::Metrics).await {
            Ok(Response::Metrics(text)) => text,
            _ => String::new(),
        }
    }

    /// Closes the ports, ends all processes and removes their files.
    ///
    /// # Errors
    /// If the files cannot be removed.
    pub async fn stop(&mut self) -> io::Result<()> {
        self.connect().await;
        self.ports.close_all();
        self.dashboard.stop().await;
        for link in std::mem::take(&mut self.links) {
            link.kill().await;
        }
        self.connect().await;
        match fs::remove_dir_all(control::folder(&self.launch.run_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// Returns whether the other side has neither closed a connection nor sent anything.
fn is_open(stream: &UnixStream) -> bool {
    recv(stream, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT) == Err(rustix::io::Errno::AGAIN)
}

/// Waits until a connection has data or has ended, or until the process of a pidfd has ended.
async fn readable(descriptor: io::Result<OwnedFd>) -> io::Result<()> {
    rswarm_netd::watch_readable(descriptor?)?.ready(Interest::READABLE).await.map(drop)
}
