//! Hands connections that arrive at the gossip port over to the daemon, so that nodes need no other port to send each
//! other large data.
//!
//! The daemon registers a random ticket, and a manager tells it to the other node. That node starts its connection with
//! the ticket. netd reads nothing else: the daemons must authenticate each other.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::descriptors;
use super::gossip::connect;
use super::layout::Layout;
use super::limits::GOSSIP_REQUEST_TIMEOUT;
use super::protocol::{Request, Response, read_frame, write_frame};

/// Replaces the length of a gossip packet at the start of a connection. An older netd refuses it as too long.
pub(crate) const MARK: u32 = u32::MAX;

/// Random bytes that admit one connection.
pub type Ticket = [u8; 16];

/// The daemon's side: opens such connections, and waits for them.
#[derive(Clone, Debug)]
pub struct Handover {
    layout: Layout,
    /// This node's address for gossip. Other nodes accept connections only from it.
    address: IpAddr,
}

/// A connection that has not arrived yet. Dropping it makes the ticket invalid.
#[derive(Debug)]
pub struct Expected {
    pub ticket: Ticket,
    netd: UnixStream,
}

impl Handover {
    pub fn new(run_dir: &Path, address: IpAddr) -> Self {
        Self { layout: Layout::new(run_dir), address }
    }

    /// Registers a new ticket.
    ///
    /// # Errors
    /// Returns an error if netd does not answer in time, or is too old.
    pub async fn expect(&self) -> io::Result<Expected> {
        let mut ticket = Ticket::default();
        getrandom::fill(&mut ticket).map_err(|error| io::Error::other(error.to_string()))?;
        let registering = async {
            let mut netd = UnixStream::connect(self.layout.socket()).await?;
            write_frame(&mut netd, &Request::Expect { ticket }).await?;
            match read_frame(&mut netd).await? {
                Some(Response::Done) => Ok(Expected { ticket, netd }),
                _ => Err(io::Error::from(io::ErrorKind::Unsupported)),
            }
        };
        timeout(GOSSIP_REQUEST_TIMEOUT, registering).await?
    }

    /// Connects to the gossip port of the node that has registered the ticket. The caller must limit the time.
    ///
    /// # Errors
    /// Returns an error if the port cannot be reached. With an invalid ticket, the other node closes the connection.
    pub async fn dial(&self, to: SocketAddr, ticket: Ticket) -> io::Result<TcpStream> {
        let mut stream = connect(self.address, to).await?;
        stream.set_nodelay(true)?;
        stream.write_all(&[&MARK.to_be_bytes()[..], &ticket[..]].concat()).await?;
        Ok(stream)
    }
}

impl Expected {
    /// Waits for the connection, which may never come.
    ///
    /// # Errors
    /// Returns an error if netd ends.
    pub async fn arrived(self) -> io::Result<TcpStream> {
        let descriptor = descriptors::receive(&self.netd, 1).await?.pop().ok_or(io::ErrorKind::UnexpectedEof)?;
        // The descriptor shares its non-blocking mode with netd's copy.
        let stream = TcpStream::from_std(descriptor.into())?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// netd's side: the valid tickets. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tickets(Arc<Mutex<BTreeMap<Ticket, oneshot::Sender<TcpStream>>>>);

impl Tickets {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Ticket, oneshot::Sender<TcpStream>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a ticket valid until its connection arrives or the daemon disconnects.
    pub(crate) async fn serve(&self, mut daemon: UnixStream, ticket: Ticket) -> io::Result<()> {
        let (sender, arrived) = oneshot::channel();
        self.lock().insert(ticket, sender);
        let serving = async {
            write_frame(&mut daemon, &Response::Done).await?;
            // Cancel safe: both branches end the wait. The daemon sends nothing.
            let arrived = tokio::select! {
                arrived = arrived => arrived.ok(),
                _ = daemon.read_u8() => None,
            };
            let Some(stream) = arrived else { return Ok(()) };
            descriptors::send(&daemon, &[stream.as_fd()]).await
        };
        let served: io::Result<()> = serving.await;
        self.lock().remove(&ticket);
        served
    }

    /// Reads the ticket that follows [`MARK`], and passes the connection on.
    pub(crate) async fn admit(&self, mut stream: TcpStream) -> io::Result<()> {
        let mut ticket = Ticket::default();
        stream.read_exact(&mut ticket).await?;
        let waiting = self.lock().remove(&ticket);
        let sent = waiting.and_then(|waiting| waiting.send(stream).ok());
        sent.ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, "the ticket is not valid"))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn register(tickets: &Tickets, ticket: Ticket) -> (impl Future<Output = io::Result<()>>, Expected) {
        let (mut netd, daemon) = UnixStream::pair().unwrap();
        let mut serving = Box::pin(tickets.serve(daemon, ticket));
        tokio::select! {
            _ = &mut serving => panic!("the ticket has ended at once"),
            answer = read_frame::<Response, _>(&mut netd) => assert_eq!(answer.unwrap(), Some(Response::Done)),
        }
        (serving, Expected { ticket, netd })
    }

    async fn knock(tickets: &Tickets, ticket: Ticket) -> io::Result<TcpStream> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let mut dialled = Handover::new(Path::new("/unused"), to.ip()).dial(to, ticket).await.unwrap();
        dialled.write_u8(7).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        assert_eq!(accepted.read_u32().await.unwrap(), MARK);
        tickets.admit(accepted).await.map(|()| dialled)
    }

    #[tokio::test]
    async fn a_ticket_admits_one_connection_with_everything_that_follows_it() {
        let tickets = Tickets::default();
        let (serving, expected) = register(&tickets, [1; 16]).await;
        assert!(knock(&tickets, [2; 16]).await.is_err());
        let _dialled = knock(&tickets, [1; 16]).await.unwrap();
        assert!(knock(&tickets, [1; 16]).await.is_err());
        serving.await.unwrap();
        assert_eq!(expected.arrived().await.unwrap().read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_ticket_ends_when_the_daemon_stops_waiting() {
        let tickets = Tickets::default();
        let (serving, expected) = register(&tickets, [1; 16]).await;
        drop(expected);
        serving.await.unwrap();
        assert!(tickets.lock().is_empty());
    }
}
