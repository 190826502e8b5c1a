//! Opens sockets in other network namespaces, in a separate thread.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, mpsc};

use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::sync::oneshot;

/// Address of the DNS server in containers, as in Docker.
pub const DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Large enough for a burst of queries while netd is busy with a new table.
const RECEIVE_BUFFER_BYTES: usize = 1024 * 1024;

/// Network namespace. The open descriptor keeps it alive.
#[derive(Clone, Debug)]
pub struct Namespace {
    file: Arc<OwnedFd>,
    identity: Identity,
}

/// Identity of a namespace. It is equal for all mounts of the same namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    device: u64,
    inode: u64,
}

/// Sockets of a sandbox's DNS server.
#[derive(Debug)]
pub struct DnsSockets {
    pub udp: UdpSocket,
    pub tcp: TcpListener,
}

/// Thread that enters namespaces for short jobs, and returns to its own namespace after each of them.
#[derive(Debug, Default)]
pub struct Doorman {
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
}

/// Namespace, with the function to run inside it. The function receives an error if the namespace could not be entered.
type Job = (Namespace, Box<dyn FnOnce(io::Result<()>) + Send>);

impl Namespace {
    /// Opens a namespace.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened. A file that is not a namespace causes an error only when it is
    /// entered.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let identity = Identity { device: metadata.dev(), inode: metadata.ino() };
        Ok(Self { file: Arc::new(file.into()), identity })
    }

    /// Returns the identity of the namespace that is currently mounted at a path.
    ///
    /// # Errors
    /// Returns an error if the file does not exist.
    pub fn identity_at(path: &Path) -> io::Result<Identity> {
        let metadata = std::fs::metadata(path)?;
        Ok(Identity { device: metadata.dev(), inode: metadata.ino() })
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }
}

impl Doorman {
    /// Runs `work` inside a namespace. It must be short, such as opening a socket.
    ///
    /// # Errors
    /// Returns the error from `work`, or an error if the namespace cannot be entered.
    pub async fn within<T: Send + 'static>(
        &self,
        namespace: &Namespace,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let job: Job = (
            namespace.clone(),
            Box::new(move |entered| {
                // The caller may have dropped the receiver.
                let _ = done.send(entered.and_then(|()| work()));
            }),
        );
        self.send(job)?;
        result.await.unwrap_or_else(|_| Err(io::Error::other("the namespace thread has ended")))
    }

    fn send(&self, job: Job) -> io::Result<()> {
        let mut jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        let job = match jobs.as_ref() {
            None => job,
            Some(thread) => match thread.send(job) {
                Ok(()) => return Ok(()),
                Err(mpsc::SendError(job)) => job,
            },
        };
        Self::start(&mut jobs, job)
    }

    fn start(jobs: &mut Option<mpsc::Sender<Job>>, job: Job) -> io::Result<()> {
        let (sender, receiver) = mpsc::channel::<Job>();
        let home = File::open("/proc/thread-self/ns/net")?;
        std::thread::Builder::new().name("netd-doorman".into()).spawn(move || {
            for (namespace, work) in receiver {
                let file = namespace.file.as_fd();
                let network = Some(LinkNameSpaceType::Network);
                work(move_into_link_name_space(file, network).map_err(io::Error::from));
                // End the thread: if it stayed in this namespace, it would keep a removed sandbox alive.
                if let Err(error) = move_into_link_name_space(home.as_fd(), network) {
                    tracing::error!(%error, "the namespace thread cannot return to the host's namespace");
                    break;
                }
            }
        })?;
        // This cannot fail, because the new thread has the receiver and waits for its first job.
        let _ = sender.send(job);
        *jobs = Some(sender);
        Ok(())
    }
}

/// Opens the DNS sockets of a sandbox. Must run inside its namespace. Tries the given ports in order, then any free
/// port.
///
/// # Errors
/// Returns an error if no descriptors or ports are left.
pub fn open_dns_sockets(udp_ports: &[u16], tcp_ports: &[u16]) -> io::Result<DnsSockets> {
    let udp = bind_first(udp_ports, UdpSocket::bind)?;
    // Exceeding the limit net.core.rmem_max needs CAP_NET_ADMIN. Without it, use as much as the limit allows.
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&udp, RECEIVE_BUFFER_BYTES)
        .or_else(|_| rustix::net::sockopt::set_socket_recv_buffer_size(&udp, RECEIVE_BUFFER_BYTES))?;
    let tcp = bind_first(tcp_ports, TcpListener::bind)?;
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    Ok(DnsSockets { udp, tcp })
}

fn bind_first<T>(ports: &[u16], bind: fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    let wanted = ports.iter().find_map(|port| bind((DNS_ADDRESS, *port).into()).ok());
    wanted.map_or_else(|| bind((DNS_ADDRESS, 0).into()), Ok)
}

/// Opens a UDP socket in the caller's namespace that communicates only with `server`.
///
/// # Errors
/// Returns an error if no descriptors are left or there is no route.
pub fn connected_udp(server: SocketAddr) -> io::Result<UdpSocket> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any)?;
    socket.connect(server)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Opens an unconnected TCP socket in the caller's namespace.
///
/// # Errors
/// Returns an error if no descriptors are left.
pub fn unconnected_tcp(server: SocketAddr) -> io::Result<TcpStream> {
    let family = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    Ok(rustix::net::socket_with(family, SocketType::STREAM, flags, None)?.into())
}

/// Binds both protocols on an IPv4 address that the host may get only later.
pub fn bind_ahead(at: std::net::SocketAddr) -> io::Result<(tokio::net::UdpSocket, tokio::net::TcpListener)> {
    const BACKLOG: i32 = 128;
    let bind = |kind: socket2::Type| {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, kind.nonblocking(), None)?;
        socket.set_freebind_v4(true)?;
        socket.set_reuse_address(kind == socket2::Type::STREAM)?;
        socket.bind(&at.into()).map(|()| socket)
    };
    let (udp, tcp) = (bind(socket2::Type::DGRAM)?, bind(socket2::Type::STREAM)?);
    tcp.listen(BACKLOG)?;
    Ok((tokio::net::UdpSocket::from_std(udp.into())?, tokio::net::TcpListener::from_std(tcp.into())?))
}
