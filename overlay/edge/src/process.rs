//! The edge process. The daemon starts it as `rswarm edge --run-dir DIR NUMBER IDENTITY NETNS [CGROUP]...`.

use std::ffi::OsString;
use std::io;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use rswarm_netd::descriptors;
use rswarm_netd::protocol::{read_frame, write_frame};
use rustls::RootCertStore;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::DropGuard;
use tracing_subscriber::EnvFilter;

use crate::confine::{self, Context as _};
use crate::control::{self, Request, Response, decode_table};
use crate::limits::{ACCEPT_PAUSE, RETIRED_MAX, THREADS_MAX, Timeouts};
use crate::lock;
use crate::proxy::{Port, Proxy};

struct Edge {
    proxy: Arc<Proxy>,
    /// Text by which the daemon recognises whether this process is up to date.
    identity: String,
    /// Copies of the listening sockets. Dropping a guard ends the accepting.
    listeners: Mutex<Vec<(TcpListener, DropGuard)>>,
}

/// Runs the edge until it has retired and its last connection has ended. `args` are the arguments after `--run-dir`.
///
/// Call this before the process starts other threads, because they would keep root's rights.
pub fn main(args: &[OsString]) -> ExitCode {
    let number = args.get(1).and_then(|number| number.to_str()?.parse().ok());
    let (Some(number), [run_dir, _, identity, netns, cgroups @ ..]) = (number, args) else {
        eprintln!("rswarm edge: only the daemon starts this process; to list the domains, run: rswarm edge ls");
        return ExitCode::from(2);
    };
    let cgroups: Vec<PathBuf> = cgroups.iter().map(PathBuf::from).collect();
    match run(Path::new(run_dir), number, identity.to_string_lossy().into_owned(), Path::new(netns), &cgroups) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rswarm edge: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(run_dir: &Path, number: u64, identity: String, netns: &Path, cgroups: &[PathBuf]) -> io::Result<()> {
    start_logging();
    confine::detach(cgroups)?;
    // Read everything that the edge needs from the host's files, before it loses access to them.
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let memory_bytes = confine::memory_bytes();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let control = std::os::unix::net::UnixListener::bind(control::socket(run_dir, number));
    let control = control.context("cannot create the control socket")?;
    control.set_nonblocking(true)?;
    confine::give_up_rights(Some(netns), &control::root(run_dir), confine::EDGE_USER)?;
    let proxy = Proxy::new(Timeouts::default(), memory_bytes, roots).map_err(io::Error::other)?;
    let edge = Arc::new(Edge { proxy, identity, listeners: Mutex::default() });
    edge.proxy.serve_on(crate::threads::start(threads)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(async { edge.serve(UnixListener::from_std(control)?).await });
    runtime.shutdown_background();
    ended
}

pub(crate) fn start_logging() {
    let level = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    // Ignore errors: the binary may already have set up logging.
    let _ = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false).with_env_filter(level).try_init();
}

impl Edge {
    async fn serve(self: &Arc<Self>, control: UnixListener) -> io::Result<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        tracing::info!(pid = std::process::id(), version = env!("CARGO_PKG_VERSION"), "the edge is ready");
        let mut running = std::pin::pin!(self.proxy.run());
        let mut overdue = std::pin::pin!(self.proxy.retired().cancelled().then(|()| sleep(RETIRED_MAX)));
        let mut daemons = JoinSet::new();
        loop {
            // Cancel safe: the two long futures are kept, and the others only wait.
            tokio::select! {
                () = &mut running => break,
                () = &mut overdue => break,
                Some(_) = daemons.join_next() => {}
                _ = terminate.recv() => {
                    self.retire();
                    // The end of its connection makes the daemon start another edge.
                    daemons.abort_all();
                }
                accepted = control.accept() => match accepted {
                    Ok((stream, _)) => drop(daemons.spawn(Arc::clone(self).converse(stream))),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                },
            }
        }
        tracing::info!(pid = std::process::id(), "the edge ends");
        Ok(())
    }

    fn retire(&self) {
        tracing::info!(pid = std::process::id(), "no longer accepting connections");
        self.proxy.retire();
        lock(&self.listeners).clear();
    }

    async fn converse(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        while let Some(request) = read_frame(&mut stream).await? {
            let response = match request {
                Request::Hello => {
                    Response::Hello { identity: self.identity.clone(), is_retired: self.proxy.retired().is_cancelled() }
                }
                Request::Table(text) => {
                    let table = STANDARD.decode(text).map_err(|e| e.to_string()).and_then(|bytes| decode_table(&bytes));
                    table.map_or_else(Response::Refused, |table| Response::Loaded(self.proxy.set_table(&table)))
                }
                Request::Endpoints(endpoints) => {
                    self.proxy.set_endpoints(endpoints);
                    Response::Done
                }
                Request::Listen(ports) => self.listen(&mut stream, ports).await.map(|()| Response::Done)?,
                Request::GiveSockets => {
                    let copies: Vec<_> = lock(&self.listeners).iter().flat_map(|(own, _)| own.try_clone()).collect();
                    let borrowed: Vec<BorrowedFd<'_>> = copies.iter().map(AsFd::as_fd).collect();
                    write_frame(&mut stream, &Response::Sockets(copies.len())).await?;
                    descriptors::send(&stream, &borrowed).await?;
                    continue;
                }
                Request::Metrics => Response::Metrics(self.proxy.metrics()),
                Request::Log(query) => Response::Log(self.proxy.log(&query)),
                Request::Counts => Response::Counts(self.proxy.counts()),
                Request::SplitCounts => Response::SplitCounts(self.proxy.split_counts()),
                Request::Wakes => tokio::select! {
                    biased;
                    // The daemon sends nothing while it waits, so it has closed the connection.
                    _ = stream.read_u8() => return Ok(()),
                    ids = self.proxy.wakes() => Response::Wakes(ids.iter().map(ToString::to_string).collect()),
                },
                Request::Retire => {
                    self.retire();
                    Response::Done
                }
            };
            write_frame(&mut stream, &response).await?;
        }
        Ok(())
    }

    async fn listen(&self, stream: &mut UnixStream, ports: Vec<Port>) -> io::Result<()> {
        write_frame(stream, &Response::Done).await?;
        let sockets = descriptors::receive(stream, ports.len()).await?;
        let mut listeners = Vec::new();
        for (port, socket) in ports.into_iter().zip(sockets.into_iter().map(TcpListener::from)) {
            let accepting = self.proxy.listen(port, socket.try_clone()?)?;
            listeners.push((socket, accepting.drop_guard()));
        }
        *lock(&self.listeners) = listeners;
        Ok(())
    }
}
