//! Serves Docker's clients on a socket.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use hyper::body::Incoming;
use hyper::server::conn::http1::Parts;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rswarm_api::caller::UID_PREFIX;
use rswarm_client::Daemon;
use rswarm_types::access::Rights;
use tokio::net::unix::SocketAddr;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::answer::{ApiError, Response};
use crate::builder::Builds;
use crate::caller::{Door, Origin, Socket};
use crate::hijack::{Connection, Handover};
use crate::plain_quotes::Escaped;
use crate::request::{ENGINE_VERSION, Request, VERSION_MAX};
use crate::route::route;
use crate::sessions::{Sessions, TokenSessions};

/// Headers of every response. Clients read the operating system from them.
const HEADERS: [(&str, &str); 2] = [("docker-experimental", "false"), ("ostype", "linux")];

/// State that all request handlers share. Each request gets a copy whose calls name its client.
#[derive(Clone)]
pub struct Engine {
    pub(crate) daemon: Daemon,
    /// Tracks tasks that continue after the response.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) builds: Arc<Builds>,
    pub(crate) socket: Socket,
    pub(crate) door: Door,
    /// Rights of the request's token; `None` if it has none.
    pub(crate) token: Option<Rights>,
    pub(crate) of_tokens: Arc<TokenSessions>,
}

impl Engine {
    /// Creates a server that forwards requests to the daemon's socket, and those with a token to the second socket beside
    /// it. Its background tasks run in `tasks` and end when `stop` is cancelled.
    pub fn new(socket: &Path, tasks: TaskTracker, stop: CancellationToken) -> Arc<Self> {
        Self::behind(Door::Full, socket, tasks, stop)
    }

    /// Creates a server for clients that come through the edge. They need a token, and all calls go to the daemon's second
    /// socket.
    pub fn for_domain(team_socket: &Path, tasks: TaskTracker, stop: CancellationToken) -> Arc<Self> {
        Self::behind(Door::Domain, team_socket, tasks, stop)
    }

    /// Returns the server for the read-only socket of the same daemon.
    pub fn read_only(&self) -> Arc<Self> {
        Arc::new(Self { door: Door::ReadOnly, ..self.clone() })
    }

    fn behind(door: Door, socket: &Path, tasks: TaskTracker, stop: CancellationToken) -> Arc<Self> {
        let socket = Socket::new(socket);
        Arc::new(Self {
            daemon: socket.connect(),
            tasks,
            stop,
            sessions: Arc::default(),
            builds: Arc::default(),
            socket,
            door,
            token: None,
            of_tokens: Arc::default(),
        })
    }
}

/// Serves clients on a socket until the engine stops. The future is boxed, so that the handlers are compiled in this
/// crate.
pub fn serve(engine: Arc<Engine>, listener: UnixListener) -> BoxFuture<'static, ()> {
    let served = async move {
        let meet = |(connection, _): (UnixStream, SocketAddr)| {
            let author = connection.peer_cred().ok().map(|peer| format!("{UID_PREFIX}{}", peer.uid()));
            drop(engine.tasks.spawn(talk(Arc::clone(&engine), connection, Origin { author, address: None }).boxed()));
        };
        take(&engine, || listener.accept(), meet).await;
    };
    served.boxed()
}

/// Accepts clients until the engine stops.
pub(crate) async fn take<C, F>(engine: &Engine, accept: impl Fn() -> F, meet: impl Fn(C))
where
    F: Future<Output = io::Result<C>>,
{
    loop {
        let accepted = tokio::select! {
            () = engine.stop.cancelled() => return,
            accepted = accept() => accepted,
        };
        match accepted {
            Ok(client) => meet(client),
            // The error may be temporary, for example if there are no free file descriptors.
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client of Docker's API; retrying");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves one client until it disconnects.
pub(crate) async fn talk(engine: Arc<Engine>, client: impl Connection, origin: Origin) {
    let stop = engine.stop.clone();
    let (sender, mut handovers) = mpsc::channel(1);
    let (client, at_first_line) = Escaped::new(client);
    let answerer = service_fn(move |request| {
        at_first_line.follow(&request);
        answer(Arc::clone(&engine), origin.clone(), request, sender.clone())
    });
    let mut connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(client), answerer);
    tokio::select! {
        // Streams may be endless, so close them.
        () = stop.cancelled() => {}
        served = &mut connection => {
            if let Err(error) = served {
                tracing::debug!(%error, "connection to a client of Docker's API failed");
            }
        }
        Some(handover) = handovers.recv() => {
            let Parts { io, read_buf, .. } = connection.into_parts();
            let (client, early) = io.into_inner().into_parts(read_buf);
            handover.complete(client, early).await;
        }
    }
}

/// Answers a request. If a handler takes the connection over, [`talk`] sends the response instead.
async fn answer(
    engine: Arc<Engine>,
    origin: Origin,
    request: http::Request<Incoming>,
    handovers: mpsc::Sender<Handover>,
) -> Result<Response, Infallible> {
    let mut answer = Box::pin(respond(&engine, &origin, request)).await.unwrap_or_else(Response::from);
    let headers = answer.headers_mut();
    HEADERS.into_iter().for_each(|(name, value)| drop(headers.insert(name, HeaderValue::from_static(value))));
    for (name, value) in
        [("api-version", format!("1.{VERSION_MAX}")), ("server", format!("Docker/{ENGINE_VERSION} (linux)"))]
    {
        headers.extend(HeaderValue::from_str(&value).map(|value| (HeaderName::from_static(name), value)));
    }
    if let Some(handover) = Handover::of(&mut answer) {
        // `talk` then drops the HTTP server, and this future with it.
        let _ = handovers.send(handover).await;
        std::future::pending::<()>().await;
    }
    Ok(answer)
}

async fn respond(engine: &Engine, origin: &Origin, request: http::Request<Incoming>) -> Result<Response, ApiError> {
    let asked = Request::read(request, &engine.tasks)?;
    let engine = engine.for_request(origin, &asked).await?;
    route(&engine, asked).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// As large as the context of a small image build.
    const BODY_BYTES: usize = 8 << 20;

    #[tokio::test]
    async fn a_query_may_have_plain_quotes() {
        let engine = Engine::new(Path::new("/nobody"), TaskTracker::new(), CancellationToken::new());
        let (mut client, server) = UnixStream::pair().unwrap();
        engine.tasks.spawn(talk(Arc::clone(&engine), server, Origin::default()).boxed());
        for _ in 0..2 {
            client.write_all(b"GET /nothing?filters={\"a\":[\"b\"]} HTTP/1.1\r\nHost: docker\r\n\r\n").await.unwrap();
            let mut answer = [0; 4_096];
            let length = client.read(&mut answer).await.unwrap();
            assert!(answer[..length].starts_with(b"HTTP/1.1 404"), "{}", String::from_utf8_lossy(&answer[..length]));
        }
    }

    #[tokio::test]
    async fn an_error_reaches_a_client_that_is_still_sending() {
        let engine = Engine::new(Path::new("/nobody"), TaskTracker::new(), CancellationToken::new());
        let (mut client, server) = UnixStream::pair().unwrap();
        engine.tasks.spawn(talk(Arc::clone(&engine), server, Origin::default()).boxed());
        let head =
            format!("POST /v1.43/build?squash=1 HTTP/1.1\r\nHost: docker\r\nContent-Length: {BODY_BYTES}\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        client.write_all(&vec![0; BODY_BYTES]).await.unwrap();
        // The connection can still be used.
        client.write_all(b"GET /nothing HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut answers = String::new();
        client.read_to_string(&mut answers).await.unwrap();
        assert!(answers.starts_with("HTTP/1.1 501") && answers.contains("HTTP/1.1 404"), "{answers}");
    }
}
