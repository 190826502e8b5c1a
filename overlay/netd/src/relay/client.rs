//! The side of every node: passes datagrams between the tunnel and the nearest manager that has their receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::select_ok;
use nix::sys::socket::{setsockopt, sockopt};
use rswarm_types::TunnelKey;
use rswarm_types::limits::GOSSIP_PORT;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::wire::{self, Frame, HEARTBEAT, MARK, Queue};
use super::{Relay, RelayPlan};
use crate::limits::{RELAY_DOUBT, RELAY_PAUSE, RELAY_QUEUE, RELAY_TIMEOUT};
use crate::tunnel::{Outbox, SecretKey, receive};

/// Room for a few batches from the tunnel, in bytes.
const RECEIVE_BYTES: usize = 512 << 10;

#[derive(Debug, Default)]
pub(super) struct Client {
    peers: BTreeMap<u16, Peer>,
    managers: BTreeMap<u16, Manager>,
}

#[derive(Debug)]
struct Peer {
    socket: Arc<UdpSocket>,
    sent_at: Option<Instant>,
    paused_until: Instant,
}

#[derive(Debug)]
struct Manager {
    queue: Queue,
    /// Time that the connection took to open.
    distance: Duration,
    heard_at: Instant,
    nodes: BTreeSet<u16>,
}

impl Client {
    pub fn follow(&mut self, plan: &RelayPlan) {
        self.peers.retain(|number, _| plan.peers.contains(number));
        self.managers.retain(|number, _| plan.managers.iter().any(|(other, _)| other == number));
    }

    fn send(&mut self, to: u16, datagram: &[u8]) {
        let now = Instant::now();
        let usable =
            self.managers.iter().filter(|(_, manager)| manager.nodes.contains(&to) && !manager.queue.is_closed());
        let best = usable
            .min_by_key(|(number, manager)| (now > manager.heard_at + RELAY_DOUBT, **number != to, manager.distance));
        if let Some(((_, manager), peer)) = best.zip(self.peers.get_mut(&to)) {
            peer.sent_at = Some(now);
            wire::send(&manager.queue, to, datagram);
        }
    }

    /// Takes frames from one node.
    fn take(&mut self, relay: u16, frames: &[Frame<'_>], port: u16) {
        let (Some(manager), Some(&(from, content))) = (self.managers.get_mut(&relay), frames.last()) else { return };
        let now = Instant::now();
        manager.heard_at = now;
        if from == HEARTBEAT {
            manager.nodes = content.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
        } else if let Some(peer) = self.peers.get(&from).filter(|peer| peer.paused_until <= now) {
            // The answer must not wait for the next heartbeat.
            manager.nodes.insert(from);
            let mut outbox = Outbox::new(&peer.socket);
            frames.iter().for_each(|(_, datagram)| outbox.add((Ipv4Addr::LOCALHOST, port).into(), datagram));
            outbox.flush();
        }
    }
}

impl Relay {
    /// Returns whether the tunnel sends its datagrams for this node through a relay.
    pub fn carries(&self, node: u16) -> bool {
        self.lock().client.peers.get(&node).and_then(|peer| peer.sent_at).is_some_and(|at| at.elapsed() < RELAY_DOUBT)
    }

    /// Drops the relayed datagrams of these nodes for a moment. They would make WireGuard return to the relay.
    pub fn pause(&self, nodes: &[u16]) {
        for (_, peer) in self.lock().client.peers.iter_mut().filter(|(number, _)| nodes.contains(number)) {
            peer.paused_until = Instant::now() + RELAY_PAUSE;
        }
    }

    pub(super) async fn stand_in_for(&self, node: u16) -> io::Result<Infallible> {
        self.lock().client.peers.remove(&node);
        let socket = Arc::new(UdpSocket::bind(super::endpoint(node)).await?);
        setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BYTES)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BYTES))?;
        self.lock()
            .client
            .peers
            .insert(node, Peer { socket: Arc::clone(&socket), sent_at: None, paused_until: Instant::now() });
        setsockopt(&socket, sockopt::UdpGroSegment, &true)?;
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            let next = || receive(&*socket, &mut buffer).ok_or(io::ErrorKind::WouldBlock.into());
            let (from, length, each) = socket.async_io(Interest::READABLE, next).await?;
            if from.port() == self.lock().plan.port {
                let client = &mut self.lock().client;
                buffer[..length].chunks(each).for_each(|datagram| client.send(node, datagram));
            }
            if length > each {
                // The writer must get its turn before its queue is full.
                tokio::task::yield_now().await;
            }
        }
    }

    pub(super) async fn use_manager(&self, number: u16, addresses: &[IpAddr]) -> io::Result<Infallible> {
        let (began, own, key) = {
            let state = self.lock();
            (Instant::now(), state.plan.own, state.plan.keys.first().cloned())
        };
        let key = SecretKey::load(&key.filter(|_| !addresses.is_empty()).ok_or(io::ErrorKind::InvalidInput)?.path)?;
        let calls: Vec<_> = addresses.iter().map(|address| call(*address, own, number).boxed()).collect();
        let (mut stream, challenge) = timeout(RELAY_TIMEOUT, select_ok(calls)).await??.0;
        stream.write_all(wire::proof(&key, challenge, number).as_bytes()).await?;
        let (queue, frames) = mpsc::channel(RELAY_QUEUE);
        let manager = Manager { queue, distance: began.elapsed(), heard_at: began, nodes: BTreeSet::new() };
        self.lock().client.managers.insert(number, manager);
        let take = |frames: &[Frame<'_>]| {
            let state = &mut *self.lock();
            frames
                .chunk_by(|one, next| one.0 == next.0)
                .for_each(|own| state.client.take(number, own, state.plan.port));
        };
        wire::exchange(stream, frames, Vec::new, take).await
    }
}

/// Connects to a relay, and returns its challenge.
async fn call(address: IpAddr, own: u16, relay: u16) -> io::Result<(TcpStream, TunnelKey)> {
    let mut stream = TcpStream::connect((address, GOSSIP_PORT)).await?;
    stream.write_all(&[&MARK.to_be_bytes()[..], &own.to_be_bytes()].concat()).await?;
    if stream.read_u16().await? != relay {
        return Err(io::Error::other(format!("another node answers at {address}")));
    }
    let mut challenge = TunnelKey([0; TunnelKey::BYTES]);
    stream.read_exact(&mut challenge.0).await?;
    Ok((stream, challenge))
}
