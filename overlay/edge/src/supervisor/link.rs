//! The daemon's connection to one edge process.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_netd::descriptors;
use rswarm_netd::protocol::{read_frame, write_frame};
use rswarm_types::edge::table::EdgeTable;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::control::{self, Request, Response, encode_table};
use crate::endpoints::Endpoints;
use crate::limits::CONTROL_TIMEOUT;
use crate::ports::Ports;

pub struct Link {
    pub number: u64,
    pub identity: String,
    pub is_retired: bool,
    /// Problems of the table that the process has.
    pub errors: Vec<String>,
    path: PathBuf,
    stream: UnixStream,
    /// Set during a request. If it is still set later, the request failed or was cancelled, and the stream is unusable.
    is_asking: bool,
    process: OwnedFd,
    table: Option<Arc<EdgeTable>>,
    endpoints: Option<Arc<Endpoints>>,
    /// [`Ports::generation`] of the sockets that the process has.
    sockets: Option<u64>,
}

impl Link {
    /// Connects to the process with this number.
    pub async fn open(run_dir: &Path, number: u64) -> io::Result<Self> {
        let path = control::socket(run_dir, number);
        let stream = UnixStream::connect(&path).await?;
        let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        let mut link = Self {
            number,
            identity: String::new(),
            is_retired: false,
            errors: Vec::new(),
            path,
            stream,
            is_asking: false,
            process: pidfd_open(pid, PidfdFlags::empty())?,
            table: None,
            endpoints: None,
            sockets: None,
        };
        match link.ask(&Request::Hello).await? {
            Response::Hello { identity, is_retired } => Ok(Self { identity, is_retired, ..link }),
            other => Err(unexpected(other)),
        }
    }

    /// Returns whether the connection can take another request.
    pub fn is_usable(&self) -> bool {
        !self.is_asking && super::is_open(&self.stream)
    }

    /// Returns a copy of the connection. It becomes readable when the process closes it.
    pub fn watch(&self) -> io::Result<OwnedFd> {
        self.stream.as_fd().try_clone_to_owned()
    }

    pub async fn ask(&mut self, request: &Request) -> io::Result<Response> {
        self.exchange(Some(request), &[]).await
    }

    /// Sends the table and the endpoints, unless the process has them.
    pub async fn update(&mut self, table: &Arc<EdgeTable>, endpoints: &Arc<Endpoints>) -> io::Result<()> {
        if self.endpoints.as_ref() != Some(endpoints) {
            self.ask(&Request::Endpoints(Endpoints::clone(endpoints))).await?;
            self.endpoints = Some(Arc::clone(endpoints));
        }
        if self.table.as_ref() != Some(table) {
            self.errors = match self.ask(&Request::Table(STANDARD.encode(encode_table(table)))).await? {
                Response::Loaded(errors) => errors,
                other => return Err(unexpected(other)),
            };
            self.table = Some(Arc::clone(table));
        }
        Ok(())
    }

    /// Makes the process accept connections on exactly these ports.
    pub async fn listen(&mut self, ports: &Ports) -> io::Result<()> {
        if self.sockets != Some(ports.generation) {
            let (open, sockets) = ports.sockets();
            self.ask(&Request::Listen(open)).await?;
            self.exchange(None, &sockets).await?;
            self.sockets = Some(ports.generation);
        }
        Ok(())
    }

    /// Returns copies of the process's listening sockets.
    pub async fn sockets(&mut self) -> io::Result<Vec<OwnedFd>> {
        let Response::Sockets(count) = self.ask(&Request::GiveSockets).await? else { return Ok(Vec::new()) };
        self.is_asking = true;
        let sockets = timeout(CONTROL_TIMEOUT, descriptors::receive(&self.stream, count)).await??;
        self.is_asking = false;
        Ok(sockets)
    }

    pub async fn retire(&mut self) {
        if !std::mem::replace(&mut self.is_retired, true) {
            // Ignore errors: a process without clients may end before it answers.
            let _ = self.ask(&Request::Retire).await;
        }
    }

    /// Ends the process with all its connections, and waits for that.
    pub async fn kill(&self) {
        // Ignore errors: the process may have ended already.
        let _ = pidfd_send_signal(&self.process, Signal::KILL);
        let _ = std::fs::remove_file(&self.path);
        let _ = timeout(CONTROL_TIMEOUT, super::readable(self.process.try_clone())).await;
    }

    /// Sends a request or descriptors, and reads the response. Kills a process that does not answer, because it keeps its clients
    /// waiting too.
    async fn exchange(&mut self, request: Option<&Request>, sockets: &[BorrowedFd<'_>]) -> io::Result<Response> {
        self.is_asking = true;
        let stream = &mut self.stream;
        let exchanged = timeout(CONTROL_TIMEOUT, async {
            if let Some(request) = request {
                write_frame(stream, request).await?;
            }
            descriptors::send(stream, sockets).await?;
            read_frame(stream).await?.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))
        });
        let Ok(response) = exchanged.await else {
            tracing::error!("the edge does not respond; killing it");
            self.kill().await;
            return Err(io::ErrorKind::TimedOut.into());
        };
        self.is_asking = response.is_err();
        response
    }
}

/// Sends a request on a connection of its own. Returns `None` if the process has ended, or if it is too old for the
/// request and therefore closes the connection.
pub async fn ask_once(socket: &Path, request: &Request) -> io::Result<Option<Response>> {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound};
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        write_frame(&mut stream, request).await?;
        read_frame::<Response, _>(&mut stream).await
    };
    match exchange.await {
        Err(error) if [BrokenPipe, ConnectionRefused, ConnectionReset, NotFound].contains(&error.kind()) => Ok(None),
        answer => answer,
    }
}

fn unexpected(response: Response) -> io::Error {
    io::Error::other(format!("unexpected response: {response:?}"))
}
