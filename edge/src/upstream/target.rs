//! One port of one task, and the open connections to it.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use http::header::{HOST, UPGRADE};
use http::uri::{self, Authority};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ring::digest::{SHA256, digest};
use rswarm_types::edge::table::Scheme;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Answer;
use crate::body::{Upload, UploadError};
use crate::endpoints::Readiness;
use crate::limits::{AVOID_PERIOD, IDLE_CONNECTIONS_MAX, KEEPALIVE, STREAM_WINDOW_BYTES, STREAMS_MAX, Timeouts};
use crate::metrics::{Gauge, Open};
use crate::{lock, tls};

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
}

pub struct Target {
    pub task: String,
    /// Number that stands for the task in cookies. It is the same on all nodes, and does not reveal the task's id.
    pub mark: u64,
    location: Location,
    scheme: Scheme,
    is_ready: AtomicBool,
    pool: Mutex<Pool>,
    draining: CancellationToken,
    removed: CancellationToken,
}

#[derive(Default)]
struct Pool {
    /// HTTP/1 connections with the end of their last request, oldest first.
    idle: Vec<(http1::SendRequest<Upload>, Instant)>,
    /// HTTP/2 connections with their open requests and the start of their last one.
    shared: Vec<(http2::SendRequest<Upload>, Gauge, Instant)>,
    failed_at: Option<Instant>,
}

enum Sender {
    Http1(http1::SendRequest<Upload>),
    Http2 { sender: http2::SendRequest<Upload>, _open: Open },
}

/// Connection that a request uses. It returns to the pool when it is dropped.
pub struct Lease {
    pub target: Arc<Target>,
    sender: Option<Sender>,
}

pub enum Failure {
    /// No byte of the request has left the edge.
    Unsent(Box<Request<Upload>>),
    Unanswered,
    Upload(StatusCode),
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(Sender::Http1(sender)) = self.sender.take() else { return };
        let mut pool = lock(&self.target.pool);
        if self.target.is_ready() && !sender.is_closed() && pool.idle.len() < IDLE_CONNECTIONS_MAX {
            pool.idle.push((sender, Instant::now()));
        }
    }
}

impl Target {
    pub fn new(task: &str, location: Location, scheme: Scheme) -> Self {
        let hash = digest(&SHA256, task.as_bytes());
        Self {
            task: task.to_owned(),
            mark: hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes),
            is_ready: AtomicBool::new(matches!(location, Location::Named(..))),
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
        pool.idle.retain(|(sender, since)| !sender.is_closed() && since.elapsed() < after);
        pool.shared.retain(|(sender, open, since)| !sender.is_closed() && (open.get() > 0 || since.elapsed() < after));
    }

    /// Sends a request. Without a `Host` header, it gets the task's address.
    pub async fn send(
        self: &Arc<Self>,
        connector: &Connector,
        mut request: Request<Upload>,
    ) -> Result<Answer, Failure> {
        let needs_http1 = request.headers().contains_key(UPGRADE);
        let has_host = request.headers().contains_key(HOST);
        loop {
            let pooled = self.pooled(needs_http1, connector.timeouts.pooled);
            let is_new = pooled.is_none();
            let sender = match pooled {
                Some(sender) => Some(sender),
                // Boxed, because the handshakes would make the future of every request several times larger.
                None => self.connect(connector, needs_http1).boxed().await,
            };
            let Some(mut sender) = sender else { return Err(Failure::Unsent(Box::new(request))) };
            if !has_host && let Ok(host) = HeaderValue::try_from(self.authority()) {
                request.headers_mut().insert(HOST, host);
            }
            let sent = tokio::select! {
                biased;
                sent = self.exchange(&mut sender, request) => sent,
                () = self.removed.cancelled() => return Err(Failure::Unanswered),
            };
            let mut error = match sent {
                Ok(response) => {
                    return Ok(Answer { response, lease: Lease { target: Arc::clone(self), sender: Some(sender) } });
                }
                Err(error) => error,
            };
            let Some(unsent) = error.take_message() else { return Err(self.failure(&error.into_error())) };
            request = with_host_header(unsent);
            if !has_host {
                request.headers_mut().remove(HOST);
            }
            if is_new {
                return Err(Failure::Unsent(Box::new(request)));
            }
        }
    }

    async fn exchange(
        &self,
        sender: &mut Sender,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match sender {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2 { sender, .. } => sender.try_send_request(with_authority(request, self.scheme)).await,
        }
    }

    fn failure(&self, error: &hyper::Error) -> Failure {
        match error.source().and_then(|source| source.downcast_ref()) {
            Some(UploadError::Stalled) => Failure::Upload(StatusCode::REQUEST_TIMEOUT),
            Some(UploadError::Broken(_)) => Failure::Upload(StatusCode::BAD_REQUEST),
            None => {
                tracing::debug!(task.id = self.task, %error, "a request got no response");
                // The server has probably closed its other idle connections too. The retry needs a new one.
                let mut pool = lock(&self.pool);
                pool.idle.clear();
                pool.failed_at = Some(Instant::now());
                Failure::Unanswered
            }
        }
    }

    fn authority(&self) -> String {
        match &self.location {
            Location::Task(address) => address.to_string(),
            Location::Named(host, port) => format!("{host}:{port}"),
        }
    }

    fn pooled(&self, needs_http1: bool, max_idle: Duration) -> Option<Sender> {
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
        let position = pool.idle.iter().rposition(|(sender, _)| sender.is_ready())?;
        let (sender, since) = pool.idle.remove(position);
        (since.elapsed() < max_idle).then_some(Sender::Http1(sender))
    }

    async fn connect(&self, connector: &Connector, needs_http1: bool) -> Option<Sender> {
        let opened = timeout(connector.timeouts.connect, self.open(connector, needs_http1)).await;
        let sender = opened.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|error| {
            tracing::debug!(task.id = self.task, server = self.authority(), %error, "cannot connect");
            lock(&self.pool).failed_at = Some(Instant::now());
        });
        sender.ok()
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
        };
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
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
            let (sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
            connector.tasks.spawn(connection.with_upgrades());
            return Ok(Sender::Http1(sender));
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
