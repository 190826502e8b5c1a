//! Published ports on `[::1]`. The kernel does not route packets from `[::1]` to other addresses. netd therefore
//! accepts the connections and forwards them to the same port of [`LOOPBACK_STAND_IN`], an address that the kernel does
//! translate.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use rswarm_types::spec::Protocol;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::limits::{
    ACCEPT_PAUSE, DATAGRAM_BYTES_MAX, LOOPBACK_BUFFER_BYTES, LOOPBACK_CLIENT_IDLE, LOOPBACK_CLIENTS_MAX,
    LOOPBACK_CONNECTIONS_MAX,
};
use super::sockets::connected_udp;
use crate::published_port::{LOOPBACK_STAND_IN, PublishedPort};

/// All published ports on `[::1]`.
#[derive(Debug)]
pub struct Loopback {
    /// One permit for each connection.
    permits: Arc<Semaphore>,
    servers: JoinSet<()>,
}

/// One published port on `[::1]`.
#[derive(Debug)]
pub struct Entrance {
    close: oneshot::Sender<()>,
    is_closed: oneshot::Receiver<()>,
}

impl Default for Loopback {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(LOOPBACK_CONNECTIONS_MAX)), servers: JoinSet::new() }
    }
}

impl Loopback {
    /// Starts to accept connections on `[::1]`. `holder` is the socket that reserves the port. Returns `None` for SCTP,
    /// which netd does not forward.
    ///
    /// # Errors
    /// Returns an error if the host does not have this address or no descriptors are left.
    pub fn open(&mut self, port: PublishedPort, holder: &OwnedFd) -> io::Result<Option<Entrance>> {
        let to = SocketAddr::from((LOOPBACK_STAND_IN, port.port));
        let (close, closes) = oneshot::channel();
        let (closed, is_closed) = oneshot::channel();
        let end = End { closes, _closed: closed };
        // Remove the tasks that have ended since the last call.
        while self.servers.try_join_next().is_some() {}
        match port.protocol {
            Protocol::Tcp => {
                // `holder` is already listening, and its filter accepts only connections to `[::1]`.
                let listener = std::net::TcpListener::from(holder.try_clone()?);
                listener.set_nonblocking(true)?;
                let listener = TcpListener::from_std(listener)?;
                self.servers.spawn(serve_tcp(listener, to, Arc::clone(&self.permits), end).boxed());
            }
            Protocol::Udp => {
                let socket = UdpSocket::from_std(datagrams(port.port, holder)?.into())?;
                self.servers.spawn(serve_udp(socket, to, end).boxed());
            }
            Protocol::Sctp => return Ok(None),
        }
        Ok(Some(Entrance { close, is_closed }))
    }
}

impl Entrance {
    /// Closes the socket, and returns when the port is free. Existing connections continue.
    pub async fn close(self) {
        // An error means that the server has already ended.
        let _ = self.close.send(());
        let _ = self.is_closed.await;
    }
}

/// Lets [`Entrance::close`] stop a server. The server waits for `closes`, closes its socket, and then drops this value
/// to confirm it.
struct End {
    closes: oneshot::Receiver<()>,
    _closed: oneshot::Sender<()>,
}

/// Opens a UDP socket on `[::1]`, which receives all datagrams to this address.
///
/// `holder` already uses the port. Two sockets can share a port if both have `SO_REUSEADDR` while the second one is
/// bound. The option is then turned off again, because otherwise other programs could bind the port too.
fn datagrams(port: u16, holder: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::INET6, SocketType::DGRAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseaddr(holder, true)?;
    let shared = bind(&socket, &SocketAddr::from((Ipv6Addr::LOCALHOST, port)));
    sockopt::set_socket_reuseaddr(holder, false)?;
    shared?;
    sockopt::set_socket_reuseaddr(&socket, false)?;
    Ok(socket)
}

async fn serve_tcp(listener: TcpListener, to: SocketAddr, permits: Arc<Semaphore>, mut end: End) {
    let mut connections = JoinSet::new();
    loop {
        // Cancel safety: a permit that was taken but not used is returned.
        let accepted = tokio::select! {
            _ = &mut end.closes => break,
            Some(_) = connections.join_next() => continue,
            accepted = accept(&listener, &permits) => accepted,
        };
        match accepted {
            Ok((client, permit)) => {
                connections.spawn(
                    async move {
                        let _permit = permit;
                        if let Err(error) = pass_on(client, to).await {
                            tracing::debug!(port = to.port(), %error, "connection to [::1] failed");
                        }
                    }
                    .boxed(),
                );
            }
            Err(error) => {
                tracing::debug!(port = to.port(), %error, "cannot accept a connection to [::1]");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop((listener, end));
    while connections.join_next().await.is_some() {}
}

async fn accept(listener: &TcpListener, permits: &Arc<Semaphore>) -> io::Result<(TcpStream, OwnedSemaphorePermit)> {
    let permit = Arc::clone(permits).acquire_owned().await.map_err(io::Error::other)?;
    Ok((listener.accept().await?.0, permit))
}

/// Forwards data in both directions until both sides have finished.
///
/// If one side resets its connection, the other one is reset too, because a normal end would look like complete data.
async fn pass_on(mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let mut server = match TcpStream::connect(to).await {
        Ok(server) => server,
        Err(error) => return client.set_zero_linger().and(Err(error)),
    };
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let is_broken = AtomicBool::new(false);
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let there = carry(from_client, to_server, &is_broken);
    let back = carry(from_server, to_client, &is_broken);
    if let Err(error) = tokio::try_join!(there, back) {
        client.set_zero_linger()?;
        server.set_zero_linger()?;
        return Err(error);
    }
    Ok(())
}

/// Forwards data in one direction until the sender closes its side, and then closes the receiver's side too.
async fn carry(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, is_broken: &AtomicBool) -> io::Result<()> {
    let mut buffer = vec![0; LOOPBACK_BUFFER_BYTES];
    loop {
        match from.read(&mut buffer).await? {
            // The other direction could not write to this sender. Its connection is therefore broken, and did not end
            // normally.
            0 if is_broken.load(Ordering::Relaxed) => return Err(io::ErrorKind::ConnectionReset.into()),
            0 => return to.shutdown().await,
            length => {
                if to.write_all(&buffer[..length]).await.is_err() {
                    // Do not return an error yet. `to` may have sent data before its connection broke, and the other
                    // direction must still deliver this data.
                    is_broken.store(true, Ordering::Relaxed);
                    return Ok(());
                }
            }
        }
    }
}

/// Forwards datagrams. Each client has its own socket to the published port, so that answers reach the right client.
async fn serve_udp(socket: UdpSocket, to: SocketAddr, mut end: End) {
    let socket = Arc::new(socket);
    let mut clients: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
    let mut answers = JoinSet::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        // Cancel safety: all branches can be cancelled without losing data. Idle clients are removed first, so that a
        // new datagram does not use a client whose answers nobody forwards any more.
        let received = tokio::select! {
            biased;
            _ = &mut end.closes => break,
            Some(silent) = answers.join_next() => {
                silent.map(|client| clients.remove(&client)).ok();
                continue;
            }
            received = socket.recv_from(&mut buffer) => received,
        };
        let passed = async {
            let (length, client) = received?;
            let server = match clients.entry(client) {
                Entry::Occupied(known) => Arc::clone(known.get()),
                Entry::Vacant(_) if answers.len() == LOOPBACK_CLIENTS_MAX => return Ok(()),
                Entry::Vacant(new) => {
                    let server = Arc::new(UdpSocket::from_std(connected_udp(to)?)?);
                    answers.spawn(answer(Arc::clone(&server), Arc::clone(&socket), client).boxed());
                    Arc::clone(new.insert(server))
                }
            };
            server.send(&buffer[..length]).await.map(drop)
        };
        if let Err(error) = passed.await {
            tracing::debug!(port = to.port(), %error, "cannot forward a datagram to [::1]");
        }
    }
    answers.shutdown().await;
}

/// Forwards answers to a client until none have arrived for a while.
async fn answer(server: Arc<UdpSocket>, socket: Arc<UdpSocket>, client: SocketAddr) -> SocketAddr {
    while let Ok(Ok(())) = timeout(LOOPBACK_CLIENT_IDLE, server.readable()).await {
        let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        let passed = match server.try_recv_buf(&mut datagram) {
            Ok(_) => socket.send_to(&datagram, client).await.map(drop),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
        };
        if passed.is_err() {
            break;
        }
    }
    client
}
