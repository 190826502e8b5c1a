//! One port of one task, and the open connections to it.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::{self, Authority};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ring::digest::{SHA256, digest};
use rswarm_types::edge::table::Scheme;
use rswarm_types::id::SHORT_ID_LENGTH;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::socket::Socket;
use super::sticky::Affinity;
use super::{Answer, Owner};
use crate::body::{Upload, UploadError};
use crate::counts::TaskCounters;
use crate::endpoints::Readiness;
use crate::limits::{
    AVOID_PERIOD, IDLE_CONNECTIONS_MAX, KEEPALIVE, STREAM_WINDOW_BYTES, STREAMS_MAX, TASK_BUFFER_BYTES, Timeouts,
};
use crate::metrics::{Gauge, Open};
use crate::{headers, lock, tls};

/// Settings that all connections to tasks share.
pub struct Connector {
    pub timeouts: Timeouts,
    pub tls: tls::Clients,
    pub tasks: TaskTracker,
}

#[derive(Debug)]
pub enum Location {
    Task(SocketAddr),
    /// Host name and port of a server outside the cluster.
    Named(String, u16),
    /// Path of a socket of the dashboard's process.
    Dashboard(String),
}

pub struct Target {
    pub task: String,
    /// Number that stands for the task in cookies. It is the same on all nodes, and does not reveal the task's id.
    pub mark: u64,
    pub counters: TaskCounters,
    location: Location,
    scheme: Scheme,
    is_ready: AtomicBool,
    canary_version: AtomicU64,
    /// See [`crate::endpoints::Endpoint::rank`].
    pub rank: std::sync::atomic::AtomicU8,
    pool: Mutex<Pool>,
    draining: CancellationToken,
    removed: CancellationToken,
}

#[derive(Default)]
struct Pool {
    /// HTTP/1 connections without a request, oldest first.
    idle: Vec<Idle>,
    /// HTTP/2 connections with their open requests and the start of their last one.
    shared: Vec<(http2::SendRequest<Upload>, Gauge, Instant)>,
    failed_at: Option<Instant>,
}

struct Idle {
    sender: http1::SendRequest<Upload>,
    /// The runtime that drives the connection. Others avoid it, because waking a thread costs more than a second
    /// connection.
    runtime: runtime::Id,
    since: Instant,
    terms: Terms,
}

/// Conditions for the next use of a connection.
#[derive(Clone, Copy)]
struct Terms {
    owner: Option<Owner>,
    /// Idle time that is safely below the one that the server has announced.
    idle_max: Duration,
}

enum Sender {
    Http1(http1::SendRequest<Upload>, runtime::Id),
    Http2 { sender: http2::SendRequest<Upload>, _open: Open },
}

/// Connection that a request uses. It returns to the pool when it is dropped.
pub struct Lease {
    pub target: Arc<Target>,
    sender: Option<Sender>,
    terms: Terms,
    _open: Open,
}

pub enum Failure {
    /// No byte of the request has left the edge.
    Unsent(Box<Request<Upload>>, String),
    Unanswered(String),
    Upload(StatusCode),
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(Sender::Http1(sender, runtime)) = self.sender.take() else { return };
        let mut pool = lock(&self.target.pool);
        if self.target.is_ready() && !sender.is_closed() && pool.idle.len() < IDLE_CONNECTIONS_MAX {
            pool.idle.push(Idle { sender, runtime, since: Instant::now(), terms: self.terms });
        }
    }
}

impl Target {
    pub fn new(task: &str, location: Location, scheme: Scheme) -> Self {
        let hash = digest(&SHA256, task.as_bytes());
        Self {
            task: task.to_owned(),
            mark: hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes),
            counters: TaskCounters::default(),
            is_ready: AtomicBool::new(!matches!(location, Location::Task(_))),
            canary_version: AtomicU64::new(0),
            rank: 0.into(),
            location,
            scheme,
            pool: Mutex::default(),
            draining: CancellationToken::new(),
            removed: CancellationToken::new(),
        }
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    pub fn is_canary(&self) -> bool {
        self.affinity().canary_version != 0
    }

    /// See [`crate::endpoints::Endpoint::canary_version`].
    pub fn set_canary_version(&self, version: u64) {
        self.canary_version.store(version, Ordering::Relaxed);
    }

    pub fn affinity(&self) -> Affinity {
        Affinity { mark: self.mark, canary_version: self.canary_version.load(Ordering::Relaxed) }
    }

    pub fn has_failed_lately(&self) -> bool {
        lock(&self.pool).failed_at.is_some_and(|at| at.elapsed() < AVOID_PERIOD)
    }

    /// Applies the task's state. A task that is not ready loses its idle connections at once, and the others after
    /// their requests. The task's node waits for this before it sends the stop signal.
    pub fn set_state(&self, state: Readiness) {
        let mut pool = lock(&self.pool);
        self.is_ready.store(state == Readiness::Ready, Ordering::Relaxed);
        if state != Readiness::Ready {
            *pool = Pool::default();
        }
        if state == Readiness::Draining {
            self.draining.cancel();
        }
    }

    /// Notes that the task has ended, or that its node is down.
    pub fn remove(&self) {
        self.set_state(Readiness::Draining);
        self.removed.cancel();
    }

    /// Waits until a WebSocket or an event stream must end: `drain` after the task began to drain.
    pub async fn drained(self: Arc<Self>, drain: Duration) {
        self.draining.cancelled().await;
        self.removed.run_until_cancelled(sleep(drain)).await;
    }

    pub fn close_idle(&self, after: Duration) {
        let mut pool = lock(&self.pool);
        pool.idle.retain(|idle| !idle.sender.is_closed() && idle.since.elapsed() < after.min(idle.terms.idle_max));
        pool.shared.retain(|(sender, open, since)| !sender.is_closed() && (open.get() > 0 || since.elapsed() < after));
    }

    /// Sends a request. Without a `Host` header, it gets the task's address.
    pub async fn send(
        self: &Arc<Self>,
        connector: &Connector,
        mut request: Request<Upload>,
        idle_max: Duration,
        owner: Option<Owner>,
    ) -> Result<Answer, Failure> {
        // Only HTTP/1 can log in a connection, and all visitors share those with HTTP/2.
        let needs_http1 = request.headers().contains_key(UPGRADE) || owner.is_some() && self.scheme != Scheme::H2c;
        let has_host = request.headers().contains_key(HOST);
        let open = self.counters.open.open();
        loop {
            let pooled = self.pooled(needs_http1, idle_max, owner);
            let is_new = pooled.is_none();
            let sender = match pooled {
                Some(sender) => Ok(sender),
                // Boxed, because the handshakes would make the future of every request several times larger.
                None => self.connect(connector, needs_http1).boxed().await,
            };
            let mut sender = match sender {
                Ok(sender) => sender,
                Err(error) => return Err(Failure::Unsent(Box::new(request), self.cause("cannot be reached", &error))),
            };
            if !has_host && let Ok(host) = HeaderValue::try_from(self.authority()) {
                request.headers_mut().insert(HOST, host);
            }
            let sent = tokio::select! {
                biased;
                sent = self.exchange(&mut sender, request) => sent,
                () = self.removed.cancelled() => return Err(Failure::Unanswered(format!("{} has ended, or its node is down", self.name()))),
            };
            let mut error = match sent {
                Ok(response) => return self.answer(response, sender, owner, open),
                Err(error) => error,
            };
            let Some(unsent) = error.take_message() else { return Err(self.failure(&error.into_error())) };
            request = with_host_header(unsent);
            if !has_host {
                request.headers_mut().remove(HOST);
            }
            if is_new {
                return Err(Failure::Unsent(Box::new(request), format!("{} closed a new connection", self.name())));
            }
        }
    }

    fn answer(
        self: &Arc<Self>,
        mut response: Response<Incoming>,
        sender: Sender,
        owner: Option<Owner>,
        open: Open,
    ) -> Result<Answer, Failure> {
        let headers = response.headers_mut();
        let mut sender = Some(sender);
        if headers.contains_key(TRANSFER_ENCODING) {
            if !headers::is_only_chunked(headers) {
                return Err(Failure::Unanswered(format!(
                    "{} sent another Transfer-Encoding than chunked",
                    self.name()
                )));
            }
            // RFC 9112 §6.3. Nobody knows where such a server thinks its response ends, so its connection is not reused.
            if headers.remove(CONTENT_LENGTH).is_some() {
                sender = sender.filter(|sender| matches!(sender, Sender::Http2 { .. }));
            }
        }
        let terms = Terms { owner, idle_max: announced_idle(headers).map_or(Duration::MAX, |idle| idle / 2) };
        self.counters.count(response.status());
        Ok(Answer { response, lease: Lease { target: Arc::clone(self), sender, terms, _open: open } })
    }

    /// Names the server for the access log.
    fn name(&self) -> String {
        match self.location {
            Location::Task(address) => format!("task {:.SHORT_ID_LENGTH$} at {address}", self.task),
            Location::Named(..) => self.authority(),
            Location::Dashboard(_) => "the dashboard".into(),
        }
    }

    fn cause(&self, what: &str, error: &dyn Error) -> String {
        let chain = std::iter::successors(Some(error), |error| (*error).source());
        chain.fold(format!("{} {what}", self.name()), |text, error| format!("{text}: {error}"))
    }

    async fn exchange(
        &self,
        sender: &mut Sender,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match sender {
            Sender::Http1(sender, _) => sender.try_send_request(request).await,
            Sender::Http2 { sender, .. } => sender.try_send_request(with_authority(request, self.scheme)).await,
        }
    }

    fn failure(&self, error: &hyper::Error) -> Failure {
        match error.source().and_then(|source| source.downcast_ref()) {
            Some(UploadError::Stalled) => Failure::Upload(StatusCode::REQUEST_TIMEOUT),
            Some(UploadError::Broken(_)) => Failure::Upload(StatusCode::BAD_REQUEST),
            Some(UploadError::TooLarge) => Failure::Upload(StatusCode::PAYLOAD_TOO_LARGE),
            Some(UploadError::NoMemory) => Failure::Upload(StatusCode::TOO_MANY_REQUESTS),
            None => {
                tracing::debug!(task.id = self.task, %error, "a request got no response");
                // The server has probably closed its other idle connections too. The retry needs a new one.
                let mut pool = lock(&self.pool);
                pool.idle.clear();
                pool.failed_at = Some(Instant::now());
                Failure::Unanswered(self.cause("sent no valid response", error))
            }
        }
    }

    fn authority(&self) -> String {
        match &self.location {
            Location::Task(address) => address.to_string(),
            Location::Named(host, port) => format!("{host}:{port}"),
            Location::Dashboard(_) => "localhost".into(),
        }
    }

    fn pooled(&self, needs_http1: bool, idle_max: Duration, owner: Option<Owner>) -> Option<Sender> {
        let mut pool = lock(&self.pool);
        let has_room = |sender: &http2::SendRequest<Upload>, open: &Gauge| {
            !needs_http1 && !sender.is_closed() && open.get() < STREAMS_MAX as usize
        };
        if let Some((sender, open, since)) = pool.shared.iter_mut().find(|(sender, open, _)| has_room(sender, open)) {
            *since = Instant::now();
            return Some(Sender::Http2 { sender: sender.clone(), _open: open.open() });
        }
        // Upgrades may have left HTTP/1 connections to a server whose other requests need HTTP/2.
        if self.scheme == Scheme::H2c && !needs_http1 {
            return None;
        }
        // A connection is not ready while it still sends the body of its last request.
        let is_usable = |idle: &Idle| idle.terms.owner == owner && idle.sender.is_ready();
        let here = Handle::current().id();
        let mut position = pool.idle.iter().rposition(|idle| idle.runtime == here && is_usable(idle));
        // A server with a single thread accepts no new connection while another of our threads keeps one open. So a
        // lone request uses that connection, or closes it if it is not ready.
        if position.is_none() && self.counters.open.get() <= 1 {
            position = pool.idle.iter().rposition(is_usable);
            if position.is_none() {
                pool.idle.retain(|idle| idle.terms.owner != owner || idle.runtime == here);
            }
        }
        let Idle { sender, runtime, since, terms } = pool.idle.remove(position?);
        (since.elapsed() < idle_max.min(terms.idle_max)).then_some(Sender::Http1(sender, runtime))
    }

    async fn connect(&self, connector: &Connector, needs_http1: bool) -> io::Result<Sender> {
        let opened = timeout(connector.timeouts.connect, self.open(connector, needs_http1)).await;
        opened.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|error| {
            tracing::debug!(task.id = self.task, server = self.authority(), %error, "cannot connect");
            lock(&self.pool).failed_at = Some(Instant::now());
        })
    }

    async fn open(&self, connector: &Connector, needs_http1: bool) -> io::Result<Sender> {
        let tls = &connector.tls;
        let (stream, name, config) = match &self.location {
            Location::Task(address) => {
                let config = if needs_http1 { &tls.upgrades } else { &tls.tasks };
                (TcpStream::connect(address).await?, ServerName::from(address.ip()), config)
            }
            Location::Named(host, port) => {
                let host = host.trim_matches(['[', ']']);
                let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                (TcpStream::connect((host, *port)).await?, name, &tls.outside)
            }
            Location::Dashboard(path) => {
                let stream = Socket(Either::Right(UnixStream::connect(path).await?));
                return self.handshake(connector, stream, self.scheme == Scheme::H2c && !needs_http1).await;
            }
        };
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        let stream = Socket(Either::Left(stream));
        if self.scheme != Scheme::Https {
            return self.handshake(connector, stream, self.scheme == Scheme::H2c && !needs_http1).await;
        }
        let stream = TlsConnector::from(Arc::clone(config)).connect(name, stream).await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(tls::HTTP2);
        self.handshake(connector, stream, is_http2).await
    }

    async fn handshake<S>(&self, connector: &Connector, stream: S, is_http2: bool) -> io::Result<Sender>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = TokioIo::new(stream);
        if !is_http2 {
            let mut builder = http1::Builder::new();
            builder.title_case_headers(true).max_buf_size(TASK_BUFFER_BYTES);
            // A proxy repairs both (RFC 9112 §5.1, §5.2).
            builder
                .allow_spaces_after_header_name_in_responses(true)
                .allow_obsolete_multiline_headers_in_responses(true);
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            connector.tasks.spawn(connection.with_upgrades());
            return Ok(Sender::Http1(sender, Handle::current().id()));
        }
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // The connection has room for all its streams, so that slow clients cannot hold up the responses of others.
        builder.initial_stream_window_size(STREAM_WINDOW_BYTES);
        builder.initial_connection_window_size(2 * STREAMS_MAX * STREAM_WINDOW_BYTES);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        connector.tasks.spawn(connection);
        let (open, mut pool) = (Gauge::default(), lock(&self.pool));
        if self.is_ready() {
            pool.shared.push((sender.clone(), open.clone(), Instant::now()));
        }
        Ok(Sender::Http2 { sender, _open: open.open() })
    }
}

/// Returns the time in `Keep-Alive: timeout=5`.
fn announced_idle(headers: &HeaderMap) -> Option<Duration> {
    let mut options = headers::items(headers, headers::KEEP_ALIVE).filter_map(|option| option.split_once('='));
    options.find(|(key, _)| key.eq_ignore_ascii_case("timeout"))?.1.parse().ok().map(Duration::from_secs)
}

/// Moves the host name from its header to the URI, where HTTP/2 has it.
fn with_authority(mut request: Request<Upload>, scheme: Scheme) -> Request<Upload> {
    let mut parts = request.uri().clone().into_parts();
    parts.scheme = Some(if scheme == Scheme::Https { uri::Scheme::HTTPS } else { uri::Scheme::HTTP });
    parts.authority = request.headers_mut().remove(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    *request.version_mut() = Version::HTTP_2;
    request
}

/// Reverts [`with_authority`].
fn with_host_header(mut request: Request<Upload>) -> Request<Upload> {
    let parts = request.uri().clone().into_parts();
    if let Some((host, path)) = parts.authority.zip(parts.path_and_query) {
        request.headers_mut().extend(HeaderValue::from_str(host.as_str()).map(|host| (HOST, host)));
        *request.uri_mut() = path.into();
    }
    *request.version_mut() = Version::HTTP_11;
    request
}
