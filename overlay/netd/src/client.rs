//! The daemon's side: finds or starts netd and sends it the tables.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rswarm_types::{NodeId, TaskId};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::change::TableChange;
use super::layout::Layout;
use super::limits::{
    EXAMINE_TIMEOUT, GOSSIP_REQUEST_TIMEOUT, POLL_PERIOD, REQUEST_TIMEOUT, RESTART_PAUSE, START_TIMEOUT, STOP_TIMEOUT,
};
use super::protocol::{
    GossipTable, GossipView, Hello, NetdTable, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, Reached, Reply, Request,
    Response, TaskOnNode, read_frame, write_frame,
};
use super::sys::watch_readable;

/// Settings for starting netd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Launch {
    /// Run folder of the daemon. netd's files are in its subfolder `netd/`.
    pub run_dir: PathBuf,
    /// Binary to run as `EXE netd --run-dir …`.
    pub exe: PathBuf,
    /// Cgroups for netd, one folder per hierarchy. Missing folders are created.
    ///
    /// With its own cgroup, netd survives when systemd kills all processes in the daemon's cgroup. Empty: netd stays in
    /// the daemon's cgroup.
    pub cgroups: Vec<PathBuf>,
}

/// Error in the communication with netd.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("{what} {}", path.display())]
    File {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("netd exited immediately ({status}): {log}")]
    Ended { status: ExitStatus, log: String },
    #[error("netd did not answer on {} within {} s; see {}", socket.display(), after.as_secs(), log.display())]
    Silent { socket: PathBuf, after: Duration, log: PathBuf },
    #[error("the connection to netd failed")]
    Broken(#[source] io::Error),
    #[error("netd rejected the request: {0}")]
    Refused(String),
}

/// Handle to the node's netd. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    launch: Arc<Launch>,
    layout: Layout,
    state: Arc<Mutex<State>>,
    /// Separate connection for gossip, so that its requests do not wait for tables.
    gossip: Arc<Mutex<Option<UnixStream>>>,
    deaths: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct State {
    /// Connection to netd. A request takes it out until it has the response. A cancelled request therefore drops the
    /// connection, and the next request cannot read an outdated response.
    link: Option<Link>,
    /// Process that this daemon started and has to reap.
    child: Option<Child>,
    started_at: Option<Instant>,
    /// Newest table from the daemon. netd may not have received it yet.
    table: Option<NetdTable>,
    /// netd has confirmed that it serves `table`.
    is_in_force: bool,
    reply: Reply,
}

#[derive(Debug)]
struct Link {
    stream: UnixStream,
    process: Arc<AsyncFd<OwnedFd>>,
    hello: Hello,
}

impl Launch {
    /// Returns settings with which netd stays in the caller's cgroup.
    pub fn new(run_dir: &Path, exe: &Path) -> Self {
        Self { run_dir: run_dir.to_owned(), exe: exe.to_owned(), cgroups: Vec::new() }
    }
}

impl Client {
    /// Returns a client without a connection to netd.
    pub(crate) fn new(launch: Launch) -> Self {
        let layout = Layout::new(&launch.run_dir);
        Self { launch: Arc::new(launch), layout, state: Arc::default(), gossip: Arc::default(), deaths: Arc::default() }
    }

    /// Kills netd if it is running but does not answer.
    pub(crate) async fn end_if_silent(&self) {
        // Any other problem is reported when the worker connects.
        let _ = self.adopt().await;
    }

    /// Connects to the netd of this run folder, or starts one.
    ///
    /// A netd with another protocol version is replaced. The new one serves the same table on the same ports.
    ///
    /// # Errors
    /// Returns an error if no netd is running and none can be started.
    pub async fn ensure(launch: Launch) -> Result<Self, ClientError> {
        let client = Self::new(launch);
        client.connect(&mut *client.state.lock().await).await?;
        Ok(client)
    }

    /// Returns how many times netd had to be restarted since the first table.
    pub fn deaths(&self) -> u64 {
        self.deaths.load(Ordering::Relaxed)
    }

    /// Returns the version and process id of netd.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::ensure`].
    pub async fn hello(&self) -> Result<Hello, ClientError> {
        let mut state = self.state.lock().await;
        match self.request(&mut state, &Request::Hello).await? {
            Response::Hello(hello) => Ok(hello),
            other => Err(unexpected(other)),
        }
    }

    /// Makes netd serve this table. Sends only the differences if netd has the previous table.
    ///
    /// If netd has died or hangs, starts another one. When this returns, netd has no sockets in namespaces that are not
    /// in the table.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::ensure`]. Also returns an error if netd refuses the table because it is
    /// inconsistent.
    ///
    /// # Cancel safety
    /// After a cancellation, netd may or may not have applied the table. The next call sends the complete table.
    pub async fn load(&self, table: &NetdTable) -> Result<Reply, ClientError> {
        let mut state = self.state.lock().await;
        let names_device = table.tunnels.iter().flat_map(|plan| &plan.networks).any(|n| n.device.is_some());
        let needed = if table.relay.is_some() {
            crate::protocol::SITES_VERSION
        } else {
            PROTOCOL_VERSION_MIN + u32::from(names_device)
        };
        if let Some(link) = state.link.take_if(|link| link.hello.protocol < needed) {
            tracing::info!("replacing netd, because it is too old for these tunnels");
            state.is_in_force = false;
            end(link, false).await;
        }
        let last = state.table.replace(table.clone());
        let is_in_force = std::mem::take(&mut state.is_in_force);
        if let Some(last) = last.filter(|last| is_in_force && last.version != table.version) {
            let change = TableChange::between(&last, table);
            match self.request(&mut state, &Request::Change(change.clone())).await? {
                Response::Loaded(answer) => {
                    let reply = change.complete(&state.reply, answer);
                    return Ok(state.note(reply));
                }
                // A netd that has just been started may have a different table.
                Response::Refused(why) => tracing::debug!(why, "netd rejected the change; sending the whole table"),
                other => return Err(unexpected(other)),
            }
        }
        self.load_last(&mut state).await
    }

    /// Sends new settings for gossip. netd saves them, and a restarted netd uses them too.
    ///
    /// # Errors
    /// Returns an error if netd does not answer in time or refuses the settings because they are inconsistent.
    pub async fn gossip(&self, table: &GossipTable) -> Result<(), ClientError> {
        self.order(&Request::Gossip(table.clone())).await
    }

    /// Sends [`Request::PauseRelay`].
    ///
    /// # Errors
    /// Returns an error if netd does not answer in time.
    pub async fn pause_relay(&self, nodes: Vec<u16>) -> Result<(), ClientError> {
        self.order(&Request::PauseRelay(nodes)).await
    }

    /// Replaces [`GossipTable::kept`] in the last settings for gossip.
    ///
    /// # Errors
    /// Returns an error if netd does not answer in time, has no settings, or is too old.
    pub async fn keep_withdrawals(&self, kept: Vec<TaskOnNode>) -> Result<(), ClientError> {
        self.order(&Request::KeepWithdrawals(kept)).await
    }

    /// Withdraws an endpoint of this node from load balancing on all nodes.
    ///
    /// # Errors
    /// Returns an error if netd does not answer in time.
    pub async fn withdraw(&self, task: TaskId) -> Result<(), ClientError> {
        self.order(&Request::Withdraw { task }).await
    }

    /// Undoes [`Self::withdraw`].
    ///
    /// # Errors
    /// If netd cannot be reached, or is too old.
    pub async fn restore(&self, task: TaskId) -> Result<(), ClientError> {
        self.order(&Request::Restore { task }).await
    }

    /// Returns which of these members answer with gossip, and which nodes answer through their tunnels.
    ///
    /// Uses a separate connection, because this takes seconds if a node does not answer.
    ///
    /// # Errors
    /// Returns an error if netd does not answer in time.
    pub async fn examine(&self, nodes: Vec<NodeId>) -> Result<Reached, ClientError> {
        let asked = timeout(EXAMINE_TIMEOUT, ask_on(None, &self.layout.socket(), &Request::Examine { nodes })).await;
        match asked {
            Ok(Ok((_, Response::Reached(reached)))) => Ok(reached),
            Ok(Ok((_, other))) => Err(unexpected(other)),
            Ok(Err(error)) => Err(ClientError::Broken(error)),
            Err(_) => Err(ClientError::Broken(io::ErrorKind::TimedOut.into())),
        }
    }

    async fn order(&self, request: &Request) -> Result<(), ClientError> {
        let mut link = self.gossip.lock().await;
        let mut broken = io::Error::from(io::ErrorKind::NotConnected);
        // netd may have been restarted since the last request. The second attempt connects to the new socket.
        for _ in 0..2 {
            let asked = timeout(GOSSIP_REQUEST_TIMEOUT, ask_on(link.take(), &self.layout.socket(), request)).await;
            match asked {
                Ok(Ok((stream, response))) => {
                    *link = Some(stream);
                    return if response == Response::Done { Ok(()) } else { Err(unexpected(response)) };
                }
                Ok(Err(error)) => broken = error,
                Err(_) => broken = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(ClientError::Broken(broken))
    }

    /// Keeps `view` up to date with the state of netd's gossip. Runs until the future is dropped. Without netd, the
    /// view says that gossip is not running.
    pub async fn follow_gossip(&self, view: watch::Sender<GossipView>) {
        loop {
            if let Err(error) = self.follow(&view).await {
                tracing::debug!(%error, "cannot read the state of gossip");
            }
            view.send_if_modified(|known| std::mem::take(&mut known.is_running));
            sleep(GOSSIP_REQUEST_TIMEOUT).await;
        }
    }

    async fn follow(&self, view: &watch::Sender<GossipView>) -> io::Result<()> {
        let mut stream = UnixStream::connect(self.layout.socket()).await?;
        write_frame(&mut stream, &Request::WatchGossip).await?;
        while let Some(Response::Gossip(now)) = read_frame(&mut stream).await? {
            view.send_if_modified(|known| {
                let is_news = *known != now;
                *known = now;
                is_news
            });
        }
        Ok(())
    }

    /// Waits until netd dies, starts another one, loads the last table and returns the reply.
    ///
    /// Some ports in the reply may differ from before, because another program may have taken a port in the meantime.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::load`]. Call this function again after an error.
    ///
    /// # Cancel safety
    /// Nothing is lost: the next call of any function here notices that netd is dead and starts another one.
    pub async fn watch(&self) -> Result<Reply, ClientError> {
        loop {
            let process = {
                let mut state = self.state.lock().await;
                let link = self.take_link(&mut state).await?;
                let process = Arc::clone(&link.process);
                state.link = Some(link);
                if state.table.is_some() && !state.is_in_force {
                    return self.load_last(&mut state).await;
                }
                process
            };
            // A pidfd becomes readable when its process ends.
            process.readable().await.map_err(ClientError::Broken)?.retain_ready();
            let mut state = self.state.lock().await;
            if state.link.as_ref().is_none_or(|link| Arc::ptr_eq(&link.process, &process)) {
                tracing::warn!("netd died; restarting it");
                (state.link, state.is_in_force) = (None, false);
                continue;
            }
            // Another call has already restarted netd.
            return Ok(state.reply.clone());
        }
    }

    /// Stops netd and removes its files, because the node leaves the cluster. If netd is not running, only removes the
    /// files.
    ///
    /// # Errors
    /// Returns an error if netd cannot be stopped or its folder cannot be removed.
    pub async fn stop(&self) -> Result<(), ClientError> {
        let mut state = self.state.lock().await;
        (state.table, state.is_in_force) = (None, false);
        let link = match state.link.take() {
            Some(link) => Some(link),
            None => self.adopt().await?,
        };
        if let Some(link) = link {
            end(link, true).await;
        }
        reap(&mut state).await;
        match std::fs::remove_dir_all(self.layout.folder()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(file_error("cannot remove", self.layout.folder())(error))
            }
            _ => Ok(()),
        }
    }

    async fn load_last(&self, state: &mut State) -> Result<Reply, ClientError> {
        let Some(table) = state.table.clone() else {
            return Ok(Reply::default());
        };
        match self.request(state, &Request::Load(table)).await? {
            Response::Loaded(reply) => Ok(state.note(reply)),
            other => Err(unexpected(other)),
        }
    }

    /// Sends a request. If netd has just died, the second attempt reaches its replacement.
    async fn request(&self, state: &mut State, request: &Request) -> Result<Response, ClientError> {
        let mut broken = io::Error::from(io::ErrorKind::BrokenPipe);
        for _ in 0..2 {
            let mut link = self.take_link(state).await?;
            match timeout(REQUEST_TIMEOUT, link.ask(request)).await {
                Ok(Ok(response)) => {
                    state.link = Some(link);
                    return Ok(response);
                }
                Ok(Err(error)) => broken = error,
                Err(_) => {
                    tracing::error!(pid = link.hello.pid, "netd does not respond; killing it");
                    link.kill().await;
                    broken = io::ErrorKind::TimedOut.into();
                }
            }
        }
        Err(ClientError::Broken(broken))
    }

    async fn take_link(&self, state: &mut State) -> Result<Link, ClientError> {
        if state.link.is_none() {
            self.connect(state).await?;
        }
        state.link.take().ok_or_else(|| ClientError::Broken(io::ErrorKind::NotConnected.into()))
    }

    /// Connects to netd, or starts it.
    async fn connect(&self, state: &mut State) -> Result<(), ClientError> {
        state.link = self.adopt().await?;
        if state.link.is_some() {
            return Ok(());
        }
        reap(state).await;
        if let Some(pause) = state.started_at.and_then(|at| RESTART_PAUSE.checked_sub(at.elapsed())) {
            sleep(pause).await;
        }
        state.started_at = Some(Instant::now());
        state.child = Some(self.spawn()?);
        if state.table.is_some() {
            self.deaths.fetch_add(1, Ordering::Relaxed);
        }
        state.link = Some(self.await_start(state).await?);
        Ok(())
    }

    /// Connects to a running netd. Stops it instead if it uses another protocol version or does not answer.
    async fn adopt(&self) -> Result<Option<Link>, ClientError> {
        let link = match Link::open(&self.layout.socket()).await {
            Ok(link) => link,
            Err(LinkError::Absent) => return Ok(None),
            Err(LinkError::Silent(process)) => {
                tracing::error!("netd does not respond; killing it");
                kill(&process).await;
                return Ok(None);
            }
            Err(LinkError::Io(error)) => {
                tracing::debug!(%error, "cannot connect to netd");
                return Ok(None);
            }
        };
        if (PROTOCOL_VERSION_MIN..=PROTOCOL_VERSION).contains(&link.hello.protocol) {
            return Ok(Some(link));
        }
        tracing::info!(
            theirs = link.hello.protocol,
            ours = PROTOCOL_VERSION,
            "replacing netd, because it uses another protocol version"
        );
        end(link, false).await;
        Ok(None)
    }

    fn spawn(&self) -> Result<Child, ClientError> {
        let folder = self.layout.folder();
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)
            .map_err(file_error("cannot create folder", folder))?;
        let log = self.open_log().map_err(file_error("cannot open", &self.layout.log()))?;
        let second = log.try_clone().map_err(file_error("cannot open", &self.layout.log()))?;
        let mut command = Command::new(&self.launch.exe);
        command.arg("netd").arg("--run-dir").arg(&self.launch.run_dir);
        for cgroup in &self.launch.cgroups {
            command.arg("--cgroup").arg(cgroup);
        }
        // Do not pass on the daemon's environment, which may contain secrets. netd keeps running after the daemon ends.
        command
            .env_clear()
            .envs(["PATH", "RUST_LOG"].iter().filter_map(|name| std::env::var_os(name).map(|value| (name, value))));
        command.current_dir("/").stdin(Stdio::null()).stdout(log).stderr(second);
        command.spawn().map_err(file_error("cannot start netd from", &self.launch.exe))
    }

    fn open_log(&self) -> io::Result<File> {
        OpenOptions::new().create(true).append(true).mode(0o600).open(self.layout.log())
    }

    async fn await_start(&self, state: &mut State) -> Result<Link, ClientError> {
        let since = Instant::now();
        let mut ended = None;
        while since.elapsed() < START_TIMEOUT {
            match Link::open(&self.layout.socket()).await {
                Ok(link) => {
                    state.dismiss_all_but(link.hello.pid);
                    return Ok(link);
                }
                // The netd that this daemon started has ended, and no other netd answers.
                Err(_) if ended.is_some() => break,
                Err(_) => {}
            }
            ended = state.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            sleep(POLL_PERIOD).await;
        }
        Err(match ended {
            Some(status) => {
                state.child = None;
                ClientError::Ended { status, log: last_line(&self.layout.log()) }
            }
            None => ClientError::Silent { socket: self.layout.socket(), after: START_TIMEOUT, log: self.layout.log() },
        })
    }
}

impl State {
    fn note(&mut self, reply: Reply) -> Reply {
        self.is_in_force = true;
        self.reply.clone_from(&reply);
        reply
    }

    /// Kills the netd that this daemon started if another netd, with the process id `pid`, already answers. The new one
    /// would otherwise wait for the lock, and take over when the other one ends.
    fn dismiss_all_but(&mut self, pid: u32) {
        if let Some(mut child) = self.child.take_if(|child| child.id() != pid) {
            let killed = child.kill().and_then(|()| child.wait());
            tracing::info!(?killed, "another netd is already running");
        }
    }
}

/// Reason why there is no connection.
enum LinkError {
    /// The socket does not exist, or no process listens on it.
    Absent,
    /// A process listens on the socket but does not answer.
    Silent(AsyncFd<OwnedFd>),
    Io(io::Error),
}

impl Link {
    async fn open(socket: &Path) -> Result<Self, LinkError> {
        let stream = match UnixStream::connect(socket).await {
            Ok(stream) => stream,
            Err(error) => {
                return Err(match error.kind() {
                    io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => LinkError::Absent,
                    _ => LinkError::Io(error),
                });
            }
        };
        let process = open_process(&stream).map_err(LinkError::Io)?;
        let hello = Hello { protocol: 0, version: String::new(), pid: 0, table: 0 };
        let mut link = Self { stream, process: Arc::new(process), hello };
        match timeout(REQUEST_TIMEOUT, link.ask(&Request::Hello)).await {
            Ok(Ok(Response::Hello(hello))) => {
                link.hello = hello;
                Ok(link)
            }
            Ok(Ok(_)) => Err(LinkError::Io(io::ErrorKind::InvalidData.into())),
            Ok(Err(error)) => Err(LinkError::Io(error)),
            Err(_) => Err(match Arc::try_unwrap(link.process) {
                Ok(process) => LinkError::Silent(process),
                Err(_) => LinkError::Absent,
            }),
        }
    }

    async fn ask(&mut self, request: &Request) -> io::Result<Response> {
        write_frame(&mut self.stream, request).await?;
        let response = read_frame(&mut self.stream).await?;
        response.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    async fn kill(self) {
        kill(&self.process).await;
    }
}

/// Returns a pidfd of the process that listens on a socket.
///
/// netd may have ended since it accepted the connection, and another process may have its id. Use the pidfd only after
/// netd has answered a request on this connection, which proves that it is still running.
fn open_process(stream: &UnixStream) -> io::Result<AsyncFd<OwnedFd>> {
    let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the kernel does not report netd's process id"))?;
    watch_readable(pidfd_open(pid, PidfdFlags::NONBLOCK)?)
}

/// Asks netd to stop, and kills it if it does not. Ignores errors, because they mean that netd has already ended.
async fn end(mut link: Link, forget: bool) {
    let request = Request::Stop { forget };
    let asked = timeout(STOP_TIMEOUT, link.ask(&request)).await;
    let is_ended = matches!(asked, Ok(Ok(Response::Stopping)))
        && matches!(timeout(STOP_TIMEOUT, link.process.readable()).await, Ok(Ok(_)));
    if !is_ended {
        link.kill().await;
    }
}

async fn kill(process: &AsyncFd<OwnedFd>) {
    // This fails if the process has already ended, which is fine.
    let _ = pidfd_send_signal(process.get_ref(), Signal::KILL);
    let _ = timeout(STOP_TIMEOUT, process.readable()).await;
}

/// Reaps the netd process that this daemon started after it has ended, so that it does not stay a zombie.
async fn reap(state: &mut State) {
    let since = Instant::now();
    while let Some(child) = &mut state.child {
        if !matches!(child.try_wait(), Ok(None)) || since.elapsed() > STOP_TIMEOUT {
            state.child = None;
        } else {
            sleep(POLL_PERIOD).await;
        }
    }
}

async fn ask_on(link: Option<UnixStream>, socket: &Path, request: &Request) -> io::Result<(UnixStream, Response)> {
    let mut stream = match link {
        Some(stream) => stream,
        None => UnixStream::connect(socket).await?,
    };
    write_frame(&mut stream, request).await?;
    let response = read_frame(&mut stream).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((stream, response))
}

fn unexpected(response: Response) -> ClientError {
    match response {
        Response::Refused(why) => ClientError::Refused(why),
        other => {
            let what = format!("unexpected answer {other:?}");
            ClientError::Broken(io::Error::new(io::ErrorKind::InvalidData, what))
        }
    }
}

fn file_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ClientError + use<> {
    let path = path.to_owned();
    move |source| ClientError::File { what, path, source }
}

/// Returns the last line of a process's log that is not blank.
pub fn last_line(log: &Path) -> String {
    const TAIL_BYTES: u64 = 4096;
    let read = || -> io::Result<String> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut tail = Vec::new();
        file.read_to_end(&mut tail)?;
        Ok(String::from_utf8_lossy(&tail).into_owned())
    };
    let tail = read().unwrap_or_default();
    let line = tail.lines().rev().find(|line| !line.trim().is_empty());
    line.unwrap_or("the log is empty").to_owned()
}
