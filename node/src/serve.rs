//! Serves the local sockets for users, and port 2377 for nodes.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt};
use std::os::unix::net::UnixListener as StdListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::Ipv6V6Only;
use rswarm_api::grpc::{self, Accepted};
use rswarm_api::pb::node_api_server::NodeApiServer;
use rswarm_api::tls::{Credentials, CredentialsError};
use rswarm_docker_api::Engine;
use rswarm_docker_api::tcp_listener::{Certificates, CertificatesError, OwnClients, serve_port};
use rswarm_manager::Manager;
use rswarm_netd::Listeners;
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::docker_listeners::DockerListeners;
use crate::entrance::{Entrance, Socket};
use crate::gateway::Gateway;
use crate::local::LocalApi;

/// Maximum number of connections to the manager's port that wait to be accepted.
const BACKLOG: u32 = 4_096;
/// Maximum time for running calls when a server stops. Without a limit, a dead peer would delay it until its keepalive
/// expires.
const LAST_CALLS: Duration = Duration::from_secs(1);

/// A socket cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot listen on {}", path.display())]
    Unix {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(
        "cannot listen on {address}: {reason}\n       stop what holds the port, or choose another with --listen-addr"
    )]
    Tcp { address: SocketAddr, reason: String },
    #[error("Docker's API cannot be served with --tlsverify")]
    Certificates(#[from] CertificatesError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

/// Path of a socket, and the group whose members may use it like root.
pub type Place<'a> = (&'a Path, Option<u32>);

/// Creates a socket for root and the group. An old socket of another daemon is removed.
fn bind_unix(place: Place<'_>) -> io::Result<UnixListener> {
    let listener = open_socket(place, None)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Opens a socket for root and the group. `last` is the socket of the last daemon, if it still exists.
///
/// # Errors
///
/// If another program uses the path, or the permissions cannot be set.
pub fn open_socket((path, group): Place<'_>, last: Option<StdListener>) -> io::Result<StdListener> {
    let listener = last.map_or_else(|| new_socket(path), Ok)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    // Without a configured group, use the daemon's own group, because the socket may still belong to an earlier one.
    std::os::unix::fs::chown(path, None, Some(group.unwrap_or(nix::unistd::getegid().as_raw())))?;
    Ok(listener)
}

fn new_socket(path: &Path) -> io::Result<StdListener> {
    match std::fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(e),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "something else than a socket is there"));
        }
        Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "another program answers there"));
        }
        Ok(_) => std::fs::remove_file(path)?,
    }
    StdListener::bind(path)
}

/// Serves Docker's clients on sockets until the engine stops. The first socket is the read-only one.
///
/// # Errors
///
/// If no descriptors are left.
pub fn docker(listeners: &Listeners, engine: &Arc<Engine>, tasks: &TaskTracker) -> io::Result<()> {
    for (place, listener) in listeners.copies()?.into_iter().enumerate() {
        listener.set_nonblocking(true)?;
        let engine = if place == 0 { engine.read_only() } else { Arc::clone(engine) };
        tasks.spawn(rswarm_docker_api::serve(engine, UnixListener::from_std(listener)?));
    }
    Ok(())
}

/// Serves Docker's clients on TCP ports until the engine stops. Clients of the daemon's own API go to `own`.
///
/// # Errors
///
/// If a port is in use, or the certificates cannot be used.
pub async fn docker_ports(
    listeners: &DockerListeners,
    engine: &Arc<Engine>,
    own: &OwnClients,
    tasks: &TaskTracker,
) -> Result<(), ServeError> {
    let guard = listeners.certificates.as_ref().map(Certificates::guard).transpose()?;
    for address in &listeners.ports {
        let listener = bind(*address).await?;
        match &guard {
            Some(_) => tracing::info!(%address, "Docker's API is served to clients with certificates"),
            None => tracing::warn!(
                %address,
                "Docker's API is served without --tlsverify: whoever reaches the port is as good as root on this machine"
            ),
        }
        tasks.spawn(serve_port(Arc::clone(engine), listener, guard.clone(), own.clone()));
    }
    Ok(())
}

/// Serves a local socket until `stop` is cancelled. Returns a sender for further connections, which get the same service.
///
/// # Errors
///
/// If the socket cannot be created.
pub fn local(
    place: Place<'_>,
    socket: Socket,
    api: LocalApi,
    gateway: Gateway,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> Result<OwnClients, ServeError> {
    let listener = bind_unix(place).map_err(|source| ServeError::Unix { path: place.0.to_owned(), source })?;
    let api = NodeApiServer::new(api).max_decoding_message_size(4 << 20).max_encoding_message_size(usize::MAX);
    let (own, remote) = mpsc::channel::<Box<dyn Accepted>>(1);
    let incoming = UnixListenerStream::new(listener).map_ok(|stream| Box::new(stream) as Box<dyn Accepted>);
    let incoming = futures::stream::select(incoming, ReceiverStream::new(remote).map(Ok));
    let routes = Routes::new(Entrance::new(api, socket)).add_service(Entrance::new(gateway, socket));
    let server = grpc::serve(
        Server::builder().max_frame_size(rswarm_client::FRAME_BYTES),
        routes,
        Box::pin(incoming),
        stop.clone(),
    );
    let shown = place.0.display().to_string();
    tasks.spawn(
        async move {
            if let Some(Err(error)) = until_last_calls(server, stop).await {
                tracing::error!(path = shown, %error, "the local socket is no longer served");
            }
        }
        .boxed(),
    );
    Ok(own)
}

/// Returns the server's result, or `None` if calls are still running too long after `stop` was cancelled.
async fn until_last_calls<T>(server: impl Future<Output = T>, stop: CancellationToken) -> Option<T> {
    let too_late = async {
        stop.cancelled().await;
        tokio::time::sleep(LAST_CALLS).await;
    };
    tokio::select! {
        ended = server => Some(ended),
        () = too_late => {
            tracing::info!("calls did not end in time");
            None
        }
    }
}

/// Listens on the manager's address. `[::]` also accepts IPv4, independent of the host's default.
///
/// # Errors
///
/// If the port is in use.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ServeError> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        if address.is_ipv6() {
            setsockopt(&socket, Ipv6V6Only, &false)?;
        }
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    listen().map_err(|e: std::io::Error| ServeError::Tcp { address, reason: e.to_string() })
}

/// Serves a manager on port 2377 until `stop` is cancelled. `unserved` is cancelled when the server has stopped.
///
/// # Errors
///
/// If the credentials cannot be used.
pub fn manager(
    listener: TcpListener,
    manager: &Manager,
    credentials: &Credentials,
    tasks: &TaskTracker,
    stop: CancellationToken,
    unserved: CancellationToken,
) -> Result<(), ServeError> {
    let server = manager.serve(listener, credentials, tasks, stop.clone())?;
    tasks.spawn(
        async move {
            if let Some(Err(error)) = until_last_calls(server, stop).await {
                tracing::error!(%error, "port 2377 is no longer served");
            }
            unserved.cancel();
        }
        .boxed(),
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_wildcard_listener_accepts_ipv4_and_ipv6_and_reports_the_real_client_address() {
        let listener = bind((Ipv6Addr::UNSPECIFIED, 0).into()).await.expect("this host has IPv6");
        let port = listener.local_addr().expect("bound").port();
        for to in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            let call = TcpStream::connect((to, port)).await.expect("it listens");
            let (_, from) = listener.accept().await.expect("a connection");
            assert_eq!(from.ip().to_canonical(), call.local_addr().expect("connected").ip());
        }
        let taken = bind((Ipv6Addr::UNSPECIFIED, port).into()).await.expect_err("held").to_string();
        assert!(taken.contains(&format!("cannot listen on [::]:{port}")), "{taken}");
        let four = bind((Ipv4Addr::UNSPECIFIED, 0).into()).await.expect("a free port");
        assert!(four.local_addr().expect("bound").is_ipv4());
    }
}
