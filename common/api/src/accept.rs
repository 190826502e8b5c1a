//! Accepts TLS connections so that thousands of workers at once neither exhaust a manager nor delay other callers.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::ReadBuf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::TaskTracker;

use crate::tls::HANDSHAKE_TIMEOUT;

/// Maximum number of unfinished handshakes. Further connections wait in the kernel's queue.
const UNFINISHED_MAX: usize = 1_024;
/// Number of unfinished handshakes that one address may have while half of all places are taken. Further connections
/// are closed, so that a client that stalls cannot take every place.
const UNFINISHED_PER_ADDRESS: usize = 8;
/// Maximum number of handshakes per lane that compute at the same time. More would delay Raft's messages.
const TURNS_PER_LANE: usize = 16;
/// Maximum number of handshakes from one address that have a turn or wait in a lane. The others wait behind them.
const TURNS_PER_ADDRESS: usize = 4;
/// Time after which a handshake ends its turn, because it only waits for a distant or stalled client.
const TURN_MAX: Duration = Duration::from_millis(20);
/// Maximum time that a worker's session waits for its turn. Workers may give up after a second, and a later handshake
/// would be wasted.
const SESSION_WAIT_MAX: Duration = Duration::from_millis(500);
/// Pause after `accept` failed, for example because the process has no free file descriptor. It keeps the loop from
/// using a whole CPU.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections and performs their TLS handshakes, each in its own task. Their number and duration are limited.
///
/// The returned receiver yields established connections, as `tonic`'s `serve_with_incoming` expects them. The accept
/// loop ends when the receiver is dropped.
pub fn accept(
    listener: TcpListener,
    config: Arc<ServerConfig>,
    tasks: &TaskTracker,
) -> mpsc::Receiver<io::Result<TlsStream<TcpStream>>> {
    let (sender, receiver) = mpsc::channel(UNFINISHED_MAX);
    let slots = Arc::new(Semaphore::new(UNFINISHED_MAX));
    let (turns, mut addresses) = (new_turns(TURNS_PER_LANE), Addresses::default());
    let handshakes = tasks.clone();
    tasks.spawn(async move {
        loop {
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
            let tcp = tokio::select! {
                biased;
                () = sender.closed() => return,
                tcp = listener.accept() => tcp,
            };
            let (tcp, from) = match tcp {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(own) = addresses.admit(from.ip(), slots.available_permits()) else {
                tracing::debug!(%from, "too many unfinished TLS handshakes from one address");
                continue;
            };
            let (config, turns, sender) = (Arc::clone(&config), Arc::clone(&turns), sender.clone());
            handshakes.spawn(async move {
                let _slot = slot;
                let _ = tcp.set_nodelay(true);
                match timeout(HANDSHAKE_TIMEOUT, shake_hands(tcp, config, &own, &turns)).await {
                    // Sending fails if the receiver was dropped. The server is then stopping, and the connection is
                    // closed.
                    Ok(Ok(tls)) => drop(sender.send(Ok(tls)).await),
                    Ok(Err(error)) => tracing::debug!(%from, %error, "TLS handshake failed"),
                    Err(_) => tracing::debug!(%from, "TLS handshake timed out"),
                }
            });
        }
    });
    receiver
}

/// The queue in which a handshake waits. The certificate comes too late to choose it, so the client names the lane as
/// an additional application protocol, which servers never select. A false name only gets a place in another queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Sessions of workers, and all connections that name no lane.
    Session,
    /// Joins, images, logs and other streams.
    Bulk,
    /// Calls of users and managers, and the managers' own sessions.
    Call,
}

/// The free turns of each [`Lane`].
type Turns = [Semaphore; 3];

fn new_turns(per_lane: usize) -> Arc<Turns> {
    Arc::new(std::array::from_fn(|_| Semaphore::new(per_lane)))
}

/// The turns of each client address. Each unfinished handshake has one strong reference.
#[derive(Default)]
struct Addresses(BTreeMap<IpAddr, Weak<Turns>>);

impl Addresses {
    /// Returns the address's own turns, or `None` if it must leave the `free` places to others.
    fn admit(&mut self, address: IpAddr, free: usize) -> Option<Arc<Turns>> {
        if self.0.len() >= 2 * UNFINISHED_MAX {
            self.0.retain(|_, own| own.strong_count() > 0);
        }
        let known = self.0.entry(address).or_default();
        if known.strong_count() >= UNFINISHED_PER_ADDRESS && free < UNFINISHED_MAX / 2 {
            return None;
        }
        let own = known.upgrade().unwrap_or_else(|| new_turns(TURNS_PER_ADDRESS));
        *known = Arc::downgrade(&own);
        Some(own)
    }
}

/// Waits for one of the address's `own` turns, and then for one of the lane's. `None`: that takes too long.
async fn take_turn<'a>(lane: Lane, own: &'a Turns, all: &'a Turns) -> Option<[SemaphorePermit<'a>; 2]> {
    let wait = if lane == Lane::Session { SESSION_WAIT_MAX } else { HANDSHAKE_TIMEOUT };
    let both = async {
        let first = own[lane as usize].acquire().await.ok()?;
        Some([first, all[lane as usize].acquire().await.ok()?])
    };
    timeout(wait, both).await.ok().flatten()
}

const NAMED_LANES: [(Lane, &[u8]); 2] = [(Lane::Bulk, b"rswarm-bulk"), (Lane::Call, b"rswarm-call")];

impl Lane {
    /// Returns the application protocols that a client offers.
    pub(crate) fn protocols(self) -> Vec<Vec<u8>> {
        let own = NAMED_LANES.iter().filter(|(lane, _)| *lane == self).map(|(_, name)| name.to_vec());
        std::iter::once(b"h2".to_vec()).chain(own).collect()
    }

    fn of<'a>(mut protocols: impl Iterator<Item = &'a [u8]>) -> Self {
        let named = protocols.find_map(|offered| NAMED_LANES.into_iter().find(|(_, name)| *name == offered));
        named.map_or(Self::Session, |(lane, _)| lane)
    }
}

async fn shake_hands(
    tcp: TcpStream,
    config: Arc<ServerConfig>,
    own: &Turns,
    all: &Turns,
) -> io::Result<TlsStream<TcpStream>> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
    let lane = Lane::of(start.client_hello().alpn().into_iter().flatten());
    let Some(turn) = take_turn(lane, own, all).await else {
        return Err(io::Error::other("too many handshakes at once"));
    };
    if has_left(&start.io).await {
        return Err(io::Error::other("the client has left"));
    }
    let mut rest = pin!(start.into_stream(config));
    if let Ok(done) = timeout(TURN_MAX, &mut rest).await {
        return done;
    }
    drop(turn);
    rest.await
}

/// Returns whether the client has closed the connection. Does not wait.
async fn has_left(tcp: &TcpStream) -> bool {
    poll_fn(|context| {
        let peeked = tcp.poll_peek(context, &mut ReadBuf::new(&mut [0]));
        Poll::Ready(matches!(peeked, Poll::Ready(Ok(0) | Err(_))))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_names_its_lane_and_clients_without_one_wait_with_the_sessions() {
        for lane in [Lane::Session, Lane::Bulk, Lane::Call] {
            let offered = lane.protocols();
            assert_eq!(offered[0], b"h2");
            assert_eq!(Lane::of(offered.iter().map(Vec::as_slice)), lane);
        }
        assert_eq!(Lane::Session.protocols().len(), 1);
    }

    #[test]
    fn one_address_cannot_take_all_places() {
        let (mut addresses, mut taken) = (Addresses::default(), Vec::new());
        let mut fill = |number: u8, taken: &mut Vec<Arc<Turns>>| {
            let before = taken.len();
            while taken.len() < UNFINISHED_MAX
                && let Some(own) = addresses.admit(IpAddr::from([127, 0, 0, number]), UNFINISHED_MAX - taken.len() - 1)
            {
                taken.push(own);
            }
            taken.len() - before
        };
        assert_eq!(fill(1, &mut taken), UNFINISHED_MAX / 2);
        assert_eq!(fill(2, &mut taken), UNFINISHED_PER_ADDRESS);
        taken.pop();
        assert_eq!(fill(2, &mut taken), 1, "a finished handshake no longer counts");
    }

    #[test]
    fn addresses_without_handshakes_are_forgotten() {
        let mut addresses = Addresses::default();
        for number in 0..10_000_u32 {
            assert!(addresses.admit(IpAddr::from(number.to_be_bytes()), 0).is_some());
        }
        assert!(addresses.0.len() <= 2 * UNFINISHED_MAX);
    }

    #[tokio::test]
    async fn stalled_handshakes_of_one_address_leave_turns_for_others() {
        let (all, stalling) = (new_turns(TURNS_PER_LANE), new_turns(TURNS_PER_ADDRESS));
        let (other, mut held) = (new_turns(TURNS_PER_ADDRESS), Vec::new());
        while let Some(turn) = take_turn(Lane::Session, &stalling, &all).await {
            held.push(turn);
        }
        assert_eq!(held.len(), TURNS_PER_ADDRESS);
        assert!(take_turn(Lane::Session, &other, &all).await.is_some());
    }

    #[tokio::test]
    async fn a_client_that_has_closed_its_connection_gets_no_handshake() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (tcp, _) = listener.accept().await.unwrap();
        assert!(!has_left(&tcp).await);
        drop(client);
        assert_eq!(tcp.peek(&mut [0]).await.unwrap(), 0);
        assert!(has_left(&tcp).await);
    }
}
