//! The process that answers for the dashboard's domain: the pages, Docker's API and the control API. It has no
//! credential, and passes each client's token to the daemon.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::{HeaderMap, HeaderName};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rswarm_api::caller::ADDRESS_KEY;
use rswarm_api::grpc::{self, Accepted};
use rswarm_api::pb;
use rswarm_client::{Daemon, socket_channel};
use rswarm_dashboard::Dashboard;
use rswarm_docker_api::Engine;
use rswarm_edge::dashboard::{DAEMON_SOCKET, Sockets};
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::{Channel, Server};
use tower::{Service, ServiceExt as _};

use crate::entrance::{SIGN_IN_CALLS, token_metadata};

/// The edge replaces this header with the client's address.
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const THREADS: usize = 2;
/// Pause after a connection could not be accepted, for example because no descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Bytes that a client may send ahead in one call.
const CALL_WINDOW_BYTES: u32 = 256 << 10;
/// The edge sends the calls of up to 100 clients over one connection. One that stalls must not hold up the others.
const CONNECTION_WINDOW_BYTES: u32 = 200 * CALL_WINDOW_BYTES;
/// Maximum size of a sign-in's message, and the time for it to arrive. Anybody may send one.
const SIGN_IN_BYTES_MAX: usize = 16 << 10;
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the process until the daemon ends. `args` are the arguments after `--run-dir`.
///
/// Call this before the process starts other threads, because they would keep root's rights.
pub fn run_dashboard(args: &[OsString]) -> ExitCode {
    let [run_dir, domain, cgroups @ ..] = args else {
        eprintln!("rswarm dashboard: only the daemon starts this process; to open the dashboard, run: rswarm ui");
        return ExitCode::from(2);
    };
    let cgroups: Vec<PathBuf> = cgroups.iter().map(PathBuf::from).collect();
    let ended = rswarm_edge::dashboard::enter(Path::new(run_dir), &cgroups).and_then(|sockets| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?;
        let ended = runtime.block_on(serve(sockets, domain.to_string_lossy().into_owned()));
        runtime.shutdown_background();
        ended
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rswarm dashboard: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Serves the edge. No connection is of use without the daemon, so all tasks end with the process.
async fn serve(sockets: Sockets, domain: String) -> io::Result<()> {
    let (socket, tasks, stop) = (Path::new(DAEMON_SOCKET), TaskTracker::new(), CancellationToken::new());
    let dashboard = Dashboard::for_domain(socket, domain);
    let pages = serve_pages(dashboard, UnixListener::from_std(sockets.pages)?, &tasks);
    let engine = Engine::for_domain(socket, tasks.clone(), stop.clone());
    let docker = rswarm_docker_api::serve(engine, UnixListener::from_std(sockets.docker)?);
    let control = serve_control(socket, UnixListener::from_std(sockets.control)?, stop);
    let mut parent = UnixStream::from_std(sockets.parent)?;
    // Cancel safe: the process ends after the first branch.
    tokio::select! {
        () = pages => Ok(()),
        () = docker => Ok(()),
        ended = control => ended.map_err(io::Error::other),
        _ = parent.read_u8() => Ok(()),
    }
}

async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept a connection from the edge; retrying"),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

async fn serve_pages(dashboard: Arc<Dashboard>, listener: UnixListener, tasks: &TaskTracker) {
    loop {
        let (stream, dashboard) = (accept(&listener).await, Arc::clone(&dashboard));
        let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let client = client_of(request.headers());
            Arc::clone(&dashboard).answer(request, client).map(Ok::<_, Infallible>).boxed()
        });
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        tasks.spawn(connection.with_upgrades());
    }
}

fn client_of(headers: &HeaderMap) -> Option<IpAddr> {
    headers.get(REAL_IP)?.to_str().ok()?.parse().ok()
}

fn serve_control(
    daemon: &Path,
    listener: UnixListener,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    let incoming = stream::unfold(listener, |listener| async move {
        let accepted: io::Result<Box<dyn Accepted>> = Ok(Box::new(accept(&listener).await));
        Some((accepted, listener))
    });
    let routes = Routes::new(Relay::<true>(daemon.into())).add_service(Relay::<false>(daemon.into()));
    let server = Server::builder()
        .initial_stream_window_size(CALL_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    grpc::serve(server, routes, incoming.boxed(), stop)
}

/// Passes the calls of one gRPC service to the daemon's socket at this path.
#[derive(Clone)]
struct Relay<const IS_CONTROL: bool>(Arc<Path>);

impl<const IS_CONTROL: bool> NamedService for Relay<IS_CONTROL> {
    const NAME: &'static str = if IS_CONTROL { "rswarm.v1.ControlApi" } else { "rswarm.v1.NodeApi" };
}

impl<const IS_CONTROL: bool> Service<http::Request<Body>> for Relay<IS_CONTROL> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        name_client(request.headers_mut());
        // Each call has its own connection, so that a client that stops reading holds up nobody else.
        let channel = socket_channel(&self.0);
        Box::pin(async move {
            let request = match admit(channel.clone(), request).await {
                Ok(request) => request,
                Err(status) => return Ok(status.into_http()),
            };
            let answer = channel.oneshot(request).await;
            Ok(answer.unwrap_or_else(|_| Status::unavailable("the manager's daemon does not answer").into_http()))
        })
    }
}

/// Returns a request if its token is valid, or if it is a small and complete step of a sign-in. The daemon reads a whole
/// message before it checks the token, so strangers could otherwise fill its memory with messages that never end.
async fn admit(daemon: Channel, request: http::Request<Body>) -> Result<http::Request<Body>, Status> {
    let (head, body) = request.into_parts();
    if !SIGN_IN_CALLS.contains(&head.uri.path()) {
        let caller = Daemon::new(daemon).with_metadata(token_metadata(&head.headers));
        let asking = caller.control().get_caller(pb::Empty {});
        asking.await?;
        return Ok(http::Request::from_parts(head, body));
    }
    let Ok(Ok(message)) = timeout(SIGN_IN_TIMEOUT, Limited::new(body, SIGN_IN_BYTES_MAX).collect()).await else {
        return Err(Status::invalid_argument(format!(
            "the sign-in is incomplete, or has more than {SIGN_IN_BYTES_MAX} bytes"
        )));
    };
    Ok(http::Request::from_parts(head, Body::new(Full::new(message.to_bytes()))))
}

/// Replaces the address that a client claims with the one that the edge has seen.
fn name_client(headers: &mut HeaderMap) {
    headers.remove(ADDRESS_KEY);
    if let Some(address) = headers.remove(REAL_IP) {
        headers.insert(ADDRESS_KEY, address);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn without_a_checked_token_only_a_small_sign_in_is_passed_on() {
        let folder = tempfile::tempdir().unwrap();
        for (path, size, is_passed) in [
            (SIGN_IN_CALLS[1], SIGN_IN_BYTES_MAX, true),
            (SIGN_IN_CALLS[1], SIGN_IN_BYTES_MAX + 1, false),
            ("/rswarm.v1.ControlApi/DeployStack", 1, false),
        ] {
            let body = Body::new(Full::new(hyper::body::Bytes::from(vec![0_u8; size])));
            let request = http::Request::post(path).header("authorization", "Bearer rswarm_a").body(body).unwrap();
            let admitted = admit(socket_channel(&folder.path().join("none.sock")), request).await;
            assert_eq!(admitted.is_ok(), is_passed, "{path} with {size} bytes");
        }
    }

    #[test]
    fn a_client_cannot_choose_its_address() {
        let mut headers = HeaderMap::new();
        headers.append(ADDRESS_KEY, HeaderValue::from_static("192.0.2.1"));
        headers.append(ADDRESS_KEY, HeaderValue::from_static("192.0.2.2"));
        let mut alone = headers.clone();
        name_client(&mut alone);
        assert!(alone.is_empty());
        headers.insert(REAL_IP, HeaderValue::from_static("2001:db8::7"));
        assert_eq!(client_of(&headers), "2001:db8::7".parse().ok());
        name_client(&mut headers);
        assert_eq!(headers.get_all(ADDRESS_KEY).iter().collect::<Vec<_>>(), ["2001:db8::7"]);
    }
}
