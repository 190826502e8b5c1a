//! Holds rswarm's ports from early in a boot until the daemon needs them, so that no faster program takes one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rswarm_types::spec::Protocol;
use socket2::{Domain, Socket, Type};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::PublishedPort;
use crate::limits::KEEP_TIMEOUT;
use crate::protocol::{read_frame, write_frame};

/// Socket in the run folder on which the daemon asks for ports.
const SOCKET: &str = "ports.sock";

/// Ports that are bound, but refuse connections.
pub struct BootHold {
    held: BTreeMap<PublishedPort, Vec<Socket>>,
    listener: UnixListener,
    path: PathBuf,
}

impl BootHold {
    /// Binds the ports that are still free.
    ///
    /// # Errors
    /// If the socket for the daemon cannot be created.
    pub fn new(run_dir: &Path, ports: &BTreeSet<PublishedPort>) -> io::Result<Self> {
        let path = run_dir.join(SOCKET);
        let mut hold = Self { held: BTreeMap::new(), listener: UnixListener::bind(&path)?, path };
        std::fs::set_permissions(&hold.path, std::fs::Permissions::from_mode(0o600))?;
        for port in ports {
            match bind(*port, port.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())) {
                Ok(first) => {
                    // Ignore errors: the host may have no IPv6.
                    let v6 = port.address.is_none().then(|| bind(*port, Ipv6Addr::UNSPECIFIED.into()).ok()).flatten();
                    hold.held.insert(*port, std::iter::once(first).chain(v6).collect());
                }
                Err(error) => tracing::warn!(%port, %error, "cannot hold a published port for the daemon"),
            }
        }
        tracing::info!(ports = hold.held.len(), "holding the published ports for the daemon");
        Ok(hold)
    }

    /// Frees the ports that the daemon asks for, until none is left.
    ///
    /// # Errors
    /// If no connection can be accepted.
    pub async fn serve(mut self) -> io::Result<()> {
        while !self.held.is_empty() {
            let (mut daemon, _) = self.listener.accept().await?;
            // Ignore errors: the daemon asks again until it gets an answer.
            if let Ok(Ok(Some(ports))) = timeout(KEEP_TIMEOUT, read_frame::<Vec<PublishedPort>, _>(&mut daemon)).await {
                for port in ports {
                    self.held.remove(&port);
                }
                let _ = write_frame(&mut daemon, &true).await;
            }
        }
        Ok(())
    }
}

impl Drop for BootHold {
    fn drop(&mut self) {
        // Ignore errors: a socket without a server also means that no port is held.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Binds a socket, even if the host does not have the address yet.
fn bind(port: PublishedPort, address: IpAddr) -> io::Result<Socket> {
    let address = SocketAddr::new(address, port.port);
    let (kind, protocol) = match port.protocol {
        Protocol::Tcp => (Type::STREAM, None),
        Protocol::Udp => (Type::DGRAM, None),
        Protocol::Sctp => (Type::STREAM, Some(socket2::Protocol::SCTP)),
    };
    let socket = Socket::new(Domain::for_address(address), kind, protocol)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
        socket.set_freebind_v6(true)?;
    } else {
        socket.set_freebind_v4(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Frees these ports if they are held. Returns whether they are free now.
pub(crate) async fn release(run_dir: &Path, ports: &[PublishedPort]) -> bool {
    let asking = async {
        let mut holder = UnixStream::connect(run_dir.join(SOCKET)).await?;
        write_frame(&mut holder, &ports).await?;
        read_frame::<bool, _>(&mut holder).await
    };
    match timeout(KEEP_TIMEOUT, asking).await.unwrap_or_else(|late| Err(late.into())) {
        Ok(answer) => answer.is_some(),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => true,
        Err(error) => {
            tracing::warn!(%error, "cannot get the ports that were held during the boot; retrying");
            false
        }
    }
}
