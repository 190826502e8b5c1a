//! The protocol between a node and a relay.
//!
//! The node sends [`MARK`] and its number. The relay answers with its own number and a new public key, and the node
//! proves that it has its tunnel key. Then both send frames: a node's number, a length and a datagram. Frames with the
//! number 0 are heartbeats, in which the relay lists its nodes.

use std::convert::Infallible;
use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::limits::{RELAY_PERIOD, RELAY_QUEUE, RELAY_TIMEOUT};
use crate::tunnel::SecretKey;
use crate::tunnel::limits::BATCH_DATAGRAMS_MAX;

/// Replaces the length of a gossip packet at the start of a connection.
pub(crate) const MARK: u32 = u32::MAX - 1;
pub(super) const HEARTBEAT: u16 = 0;
const READ_BYTES: usize = 64 << 10;

pub(super) type Queue = mpsc::Sender<Vec<u8>>;
/// A node's number and a datagram.
pub(super) type Frame<'a> = (u16, &'a [u8]);

/// Returns a value that only the holders of these two keys can compute. Its comparison takes constant time.
pub(super) fn proof(own: &SecretKey, other: rswarm_types::TunnelKey, relay: u16) -> blake3::Hash {
    let shared = own.secret().diffie_hellman(&other.0.into());
    blake3::Hasher::new_derive_key("rswarm relay 1").update(shared.as_bytes()).update(&relay.to_be_bytes()).finalize()
}

fn frame(node: u16, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).unwrap_or(u16::MAX);
    [&node.to_be_bytes()[..], &length.to_be_bytes(), &content[..usize::from(length)]].concat()
}

/// Takes the first frame from these bytes, if it is complete.
fn next_frame<'a>(bytes: &mut &'a [u8]) -> Option<Frame<'a>> {
    let (&[a, b, c, d], rest) = bytes.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u16::from_be_bytes([c, d]).into())?;
    *bytes = rest;
    Some((u16::from_be_bytes([a, b]), content))
}

/// Queues a datagram. A full queue drops it, like a router.
pub(super) fn send(queue: &Queue, node: u16, datagram: &[u8]) {
    let _ = queue.try_send(frame(node, datagram));
}

/// Exchanges frames until the connection fails, falls silent, or loses its queue.
pub(super) async fn exchange(
    mut stream: TcpStream,
    mut queue: mpsc::Receiver<Vec<u8>>,
    heartbeat: impl Fn() -> Vec<u8>,
    take: impl Fn(&[Frame<'_>]),
) -> io::Result<Infallible> {
    stream.set_nodelay(true)?;
    // Without a limit, megabytes could wait in the socket, and delay heartbeats and pings for seconds.
    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(READ_BYTES as u32)?;
    let (mut from, mut to) = stream.split();
    let reading = async {
        let mut unread = Vec::with_capacity(2 * READ_BYTES);
        loop {
            if timeout(RELAY_TIMEOUT, from.read_buf(&mut unread)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut rest = &unread[..];
            let frames = Vec::from_iter(std::iter::from_fn(|| next_frame(&mut rest)));
            for batch in frames.chunks(BATCH_DATAGRAMS_MAX) {
                take(batch);
                // The writers must get their turn before their queues are full.
                tokio::task::yield_now().await;
            }
            unread.drain(..unread.len() - rest.len());
        }
    };
    let writing = async {
        let (mut beats, mut frames) = (interval(RELAY_PERIOD), Vec::new());
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = beats.tick() => frames.push(frame(HEARTBEAT, &heartbeat())),
                count = queue.recv_many(&mut frames, RELAY_QUEUE) => if count == 0 { return Err(io::ErrorKind::ConnectionAborted.into()) },
            }
            to.write_all(&std::mem::take(&mut frames).concat()).await?;
        }
    };
    // Cancel safety: either branch ends the connection.
    tokio::select! {
        ended = reading => ended,
        ended = writing => ended,
    }
}
