//! Peers of the tunnels: their keys and the sessions with them.

use std::collections::{HashMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::PublicKey;
use rswarm_types::TunnelKey;

use super::key::SecretKey;
use super::limits::{HANDSHAKES_PER_SECOND, WAITING_MAX};
use super::tap::Network;

/// Maximum length of a handshake message (WireGuard §5.4.2).
pub const HANDSHAKE_BYTES_MAX: usize = 148;
/// First byte of WireGuard's handshake messages (§5.4).
const HANDSHAKE_INITIATION: u8 = 1;
const HANDSHAKE_RESPONSE: u8 = 2;
/// First byte of all later messages.
const DATA: u8 = 4;
/// The rate limiter counts each handshake message twice: when netd looks for its peer, and when the session handles it.
const CHECKS_PER_MESSAGE: u64 = 2;

/// One of this node's keys.
pub struct Identity {
    key: SecretKey,
    limiter: Arc<RateLimiter>,
}

impl Identity {
    pub fn new(key: SecretKey) -> Self {
        let public = PublicKey::from(key.public().0);
        let limiter = RateLimiter::new(&public, HANDSHAKES_PER_SECOND * CHECKS_PER_MESSAGE);
        Self { key, limiter: Arc::new(limiter) }
    }

    pub fn public(&self) -> TunnelKey {
        self.key.public()
    }
}

/// Tunnel between one of this node's keys and one of a peer's keys.
///
/// Each pair of keys has its own tunnel, so that traffic is not interrupted when a key is replaced.
pub struct Link {
    /// Number that incoming datagrams contain, to identify their link. Unique on this node, 24 bits.
    pub index: u32,
    pub identity: Arc<Identity>,
    pub peer: TunnelKey,
    tunn: Mutex<Tunn>,
}

impl Link {
    pub fn new(index: u32, identity: Arc<Identity>, peer: TunnelKey) -> Self {
        let tunn = Mutex::new(new_tunn(index, &identity, peer));
        Self { index, identity, peer, tunn }
    }

    pub fn lock(&self) -> MutexGuard<'_, Tunn> {
        self.tunn.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn new_tunn(index: u32, identity: &Identity, peer: TunnelKey) -> Tunn {
    let limiter = Some(identity.limiter.clone());
    Tunn::new(identity.key.secret(), PublicKey::from(peer.0), None, None, index, limiter)
}

/// Returns whether packets can be encrypted now.
fn has_session(tunn: &Tunn) -> bool {
    tunn.time_since_last_handshake().is_some()
}

/// Node that shares an encrypted network with this one.
pub struct Peer {
    /// Address of the node inside the tunnels.
    pub inner: Ipv4Addr,
    /// Address to which datagrams for the node are sent.
    pub endpoint: Arc<Endpoint>,
    /// Links in the order of preference. The first one uses the current keys of both nodes.
    pub links: Vec<Arc<Link>>,
    pub waiting: Arc<Waiting>,
    pub contact: Arc<Contacts>,
}

/// Address of a peer.
pub struct Endpoint {
    /// The values from the table.
    pub planned: (SocketAddr, Option<u32>),
    current: arc_swap::ArcSwap<SocketAddr>,
}

impl Endpoint {
    pub fn new(planned: (SocketAddr, Option<u32>), current: SocketAddr) -> Self {
        Self { planned, current: Arc::new(current).into() }
    }

    pub fn get(&self) -> SocketAddr {
        **self.current.load()
    }

    /// Follows a peer at another site to the source of a datagram that its session has accepted.
    pub fn follow(&self, from: SocketAddr, datagram: &[u8]) {
        if self.planned.1.is_some() && datagram.first() == Some(&DATA) && self.get() != from {
            self.current.store(Arc::new(from));
        }
    }
}

/// Last successful handshake messages of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// Time of the last handshake message from the peer.
    pub heard_at: Option<Instant>,
    /// Time of the last answer to a handshake that this node started.
    pub answered_at: Option<Instant>,
}

/// Last contact with one peer, shared by all threads.
#[derive(Default)]
pub struct Contacts(Mutex<Contact>);

impl Contacts {
    pub fn get(&self) -> Contact {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a datagram that a session accepted. Data packets are ignored at almost no cost.
    pub fn note(&self, datagram: &[u8]) {
        let is_answer = match datagram.first() {
            Some(&HANDSHAKE_INITIATION) => false,
            Some(&HANDSHAKE_RESPONSE) => true,
            _ => return,
        };
        let now = Instant::now();
        let mut contact = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        contact.heard_at = Some(now);
        if is_answer {
            contact.answered_at = Some(now);
        }
    }
}

/// Packets to one peer that wait for a session.
#[derive(Default)]
pub struct Waiting {
    is_anyone: AtomicBool,
    packets: Mutex<VecDeque<Vec<u8>>>,
}

impl Waiting {
    /// Adds a packet. If the queue is full, the packet is lost, as in any network.
    pub fn push(&self, packet: &[u8]) {
        let mut packets = self.packets.lock().unwrap_or_else(PoisonError::into_inner);
        if packets.len() < WAITING_MAX {
            packets.push_back(packet.to_vec());
            self.is_anyone.store(true, Ordering::Release);
        }
    }

    pub fn take(&self) -> VecDeque<Vec<u8>> {
        if !self.is_anyone.swap(false, Ordering::Acquire) {
            return VecDeque::new();
        }
        std::mem::take(&mut self.packets.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Peer {
    /// Returns the best link with a session, and the key of this node that it uses.
    ///
    /// Starts a handshake on each better link, and sends its messages with `send`.
    pub fn session(&self, mut send: impl FnMut(&[u8])) -> Option<(TunnelKey, MutexGuard<'_, Tunn>)> {
        for link in &self.links {
            let mut tunn = link.lock();
            if has_session(&tunn) {
                return Some((link.identity.public(), tunn));
            }
            let mut message = [0; HANDSHAKE_BYTES_MAX];
            // boringtun returns no message if a handshake is already running. `tick` repeats such a handshake.
            if let TunnResult::WriteToNetwork(message) = tunn.format_handshake_initiation(&mut message, false) {
                send(message);
            }
        }
        None
    }

    /// Starts a handshake on the best link, even if it has a session. Existing sessions continue.
    pub fn call(&self, mut send: impl FnMut(&[u8])) {
        let Some(link) = self.links.first() else { return };
        let mut message = [0; HANDSHAKE_BYTES_MAX];
        if let TunnResult::WriteToNetwork(message) = link.lock().format_handshake_initiation(&mut message, true) {
            send(message);
        }
    }

    /// Handles retransmissions, new sessions and keepalives. Call this every [`super::limits::TIMER_PERIOD`].
    pub fn tick(&self, mut send: impl FnMut(&[u8])) {
        for link in &self.links {
            let mut message = [0; HANDSHAKE_BYTES_MAX];
            let mut tunn = link.lock();
            match tunn.update_timers(&mut message) {
                TunnResult::WriteToNetwork(message) => send(message),
                TunnResult::Err(WireGuardError::ConnectionExpired) => {
                    tracing::warn!(peer = %self.endpoint.get(), key = %link.peer, "a peer does not answer");
                    // An expired `Tunn` no longer handles its sessions, so replace it.
                    *tunn = new_tunn(link.index, &link.identity, link.peer);
                    drop(self.waiting.take());
                }
                _ => {}
            }
        }
    }
}

/// Everything that the threads need from the current table.
#[derive(Clone, Default)]
pub struct View {
    /// Address of this node inside the tunnels.
    pub inner: Option<Ipv4Addr>,
    /// Keys of this node. The current key is the first one.
    pub identities: Vec<Arc<Identity>>,
    pub peers: HashMap<Ipv4Addr, Arc<Peer>>,
    /// Peers and links, by the index of the link.
    pub links: HashMap<u32, (Arc<Peer>, Arc<Link>)>,
    /// Networks, by VNI.
    pub networks: HashMap<u32, Network>,
}

/// Receiver of a datagram.
pub enum Recipient<'a> {
    Link(&'a Peer, &'a Link),
    /// There were too many handshakes. Send this cookie, with which the sender must prove its address.
    Cookie(Vec<u8>),
    Nobody,
}

impl View {
    pub fn recipient(&self, from: SocketAddr, datagram: &[u8]) -> Recipient<'_> {
        let index = match Tunn::parse_incoming_packet(datagram) {
            Ok(Packet::PacketData(packet)) => packet.receiver_idx,
            Ok(Packet::HandshakeResponse(packet)) => packet.receiver_idx,
            Ok(Packet::PacketCookieReply(packet)) => packet.receiver_idx,
            Ok(Packet::HandshakeInit(_)) => return self.initiator(from, datagram),
            Err(_) => return Recipient::Nobody,
        };
        match self.links.get(&(index >> 8)) {
            Some((peer, link)) => Recipient::Link(peer, link),
            None => Recipient::Nobody,
        }
    }

    /// Finds the peer that starts a handshake. The message contains the peer's key, encrypted for one of this node's
    /// keys.
    fn initiator(&self, from: SocketAddr, datagram: &[u8]) -> Recipient<'_> {
        let mut cookie = [0; HANDSHAKE_BYTES_MAX];
        for identity in &self.identities {
            let packet = match identity.limiter.verify_packet(Some(from.ip()), datagram, &mut cookie) {
                Ok(Packet::HandshakeInit(packet)) => packet,
                Err(TunnResult::WriteToNetwork(cookie)) => return Recipient::Cookie(cookie.to_vec()),
                // The message is for another of this node's keys, or for another node.
                _ => continue,
            };
            let public = PublicKey::from(identity.public().0);
            let Ok(half) = parse_handshake_anon(&identity.key.secret(), &public, &packet) else { continue };
            let is_theirs = |(_, link): &&(Arc<Peer>, Arc<Link>)| {
                link.peer.0 == half.peer_static_public && link.identity.public() == identity.public()
            };
            if let Some((peer, link)) = self.links.values().find(is_theirs) {
                return Recipient::Link(peer, link);
            }
        }
        Recipient::Nobody
    }

    pub fn tick(&self, mut send: impl FnMut(SocketAddr, &[u8])) {
        self.identities.iter().for_each(|identity| identity.limiter.reset_count());
        for peer in self.peers.values() {
            peer.tick(|message| send(peer.endpoint.get(), message));
        }
    }
}
