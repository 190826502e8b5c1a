//! Encrypts gossip messages with XChaCha20-Poly1305 and a key of the cluster, and decides which received messages to
//! accept.
//!
//! ```text
//! version 1 | key id 4 | instance 16 | counter 8 | encrypted: sender 16, body | tag 16
//! ```
//!
//! The nonce consists of the instance and the counter. Each process chooses a new instance, so that a nonce is never
//! used twice with the same key, even after a restart. The version, cluster, key id and purpose are authenticated too.
//!
//! Each counter of a sender is accepted only once. Messages of an older instance are rejected as replays while the
//! sender is alive. A replay that is accepted nevertheless does no harm: updates are ordered by incarnation or sequence
//! number, and an answer counts only while the request is open.

use std::collections::BTreeMap;
use std::fmt;

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use rswarm_types::cluster::GossipKey;
use rswarm_types::limits::GOSSIP_KEYS_MAX;
use rswarm_types::{ClusterId, NodeId};

use super::bytes::ID_BYTES;
use super::limits::EXCHANGE_BYTES_MAX;

/// The version of the format. Increase it if older nodes would misread the content.
pub const VERSION: u8 = 1;
const NONCE_BYTES: usize = 24;
const HEAD_BYTES: usize = 1 + 4 + NONCE_BYTES;
const TAG_BYTES: usize = 16;
/// Number of bytes that encryption adds.
pub const SEAL_BYTES: usize = HEAD_BYTES + ID_BYTES + TAG_BYTES;
/// This bit marks the counters of streams, which are separate from those of datagrams. A stream may take a second to
/// connect, and its message must not be rejected as a replay because of the datagrams that were sent in the meantime.
const STREAM_COUNTER: u64 = 1 << 63;

/// An error in a list of keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    #[error("{0} gossip keys: must be 1-{GOSSIP_KEYS_MAX}")]
    Count(usize),
    #[error("gossip key {0} is in the list twice")]
    Twice(u32),
    #[error("primary gossip key {0} is not in the list")]
    NoPrimary(u32),
}

/// The reason for rejecting a received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    #[error("wrong length or version")]
    Shape,
    #[error("encrypted with a key that this node does not use")]
    UnknownKey,
    #[error("from another cluster, changed, or unexpected")]
    Forged,
    #[error("already received")]
    Replay,
}

/// The purpose of a message. A message is not accepted for any other purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Datagram,
    /// The first message on a stream.
    Request,
    /// The answer to the request with this stamp.
    Reply(Stamp),
}

/// Identifies one encrypted message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    instance: u128,
    counter: u64,
}

/// A message that was accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    pub sender: NodeId,
    pub stamp: Stamp,
    pub body: Vec<u8>,
}

/// Encrypts and decrypts the gossip messages of one node.
pub struct Channel {
    cluster: ClusterId,
    own: NodeId,
    instance: u128,
    datagrams: u64,
    streams: u64,
    keys: BTreeMap<u32, XChaCha20Poly1305>,
    primary: u32,
    seen: BTreeMap<NodeId, Seen>,
    refused: BTreeMap<Refusal, u64>,
}

/// The messages that were received from one member.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    instance: u128,
    datagrams: Window,
    streams: Window,
}

/// Records which of the last 64 counters were received.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    highest: u64,
    /// Bit n is set if the counter `highest` - n was received.
    came: u64,
}

impl Channel {
    /// Creates a channel without keys. Call [`Channel::set_keys`] before encrypting or decrypting.
    ///
    /// `instance` must be different for each process. The high 64 bits contain the milliseconds since 1970, and the low
    /// 64 bits are random.
    pub fn new(cluster: ClusterId, own: NodeId, instance: u128) -> Self {
        Self {
            cluster,
            own,
            instance,
            datagrams: 0,
            streams: STREAM_COUNTER,
            keys: BTreeMap::new(),
            primary: 0,
            seen: BTreeMap::new(),
            refused: BTreeMap::new(),
        }
    }

    /// Sets the keys. All of them decrypt, and the primary key encrypts.
    ///
    /// # Errors
    /// Returns an error if there are no keys or too many, if a key is in the list twice, or if the primary key is
    /// missing. The old keys then stay in use.
    pub fn set_keys(&mut self, keys: &[GossipKey], primary: u32) -> Result<(), KeyringError> {
        if keys.is_empty() || keys.len() > GOSSIP_KEYS_MAX {
            return Err(KeyringError::Count(keys.len()));
        }
        let mut ciphers = BTreeMap::new();
        for key in keys {
            let cipher = XChaCha20Poly1305::new((&key.secret).into());
            if ciphers.insert(key.id, cipher).is_some() {
                return Err(KeyringError::Twice(key.id));
            }
        }
        if !ciphers.contains_key(&primary) {
            return Err(KeyringError::NoPrimary(primary));
        }
        self.keys = ciphers;
        self.primary = primary;
        Ok(())
    }

    /// Encrypts a message. Returns `None` if there are no keys.
    pub fn seal(&mut self, body: &[u8], purpose: Purpose) -> Option<(Vec<u8>, Stamp)> {
        let cipher = self.keys.get(&self.primary)?;
        let counter = match purpose {
            Purpose::Datagram => &mut self.datagrams,
            Purpose::Request | Purpose::Reply(_) => &mut self.streams,
        };
        *counter += 1;
        let stamp = Stamp { instance: self.instance, counter: *counter };
        let mut plain = Vec::with_capacity(ID_BYTES + body.len());
        plain.extend_from_slice(&self.own.to_bytes());
        plain.extend_from_slice(body);
        let aad = associated(self.cluster, self.primary, purpose);
        let sealed = cipher.encrypt(&nonce(stamp), Payload { msg: &plain, aad: &aad }).ok()?;
        let mut packet = Vec::with_capacity(HEAD_BYTES + sealed.len());
        packet.push(VERSION);
        packet.extend_from_slice(&self.primary.to_be_bytes());
        packet.extend_from_slice(&nonce(stamp));
        packet.extend_from_slice(&sealed);
        Some((packet, stamp))
    }

    /// Decrypts a message. `is_live` returns whether a member is considered alive. If it is not, an older instance is
    /// accepted too, because the member may have restarted with a clock that went back.
    ///
    /// # Errors
    /// Returns an error if the message is from another cluster, uses an unknown key, has another purpose, or was
    /// received before. The counters include it.
    pub fn open(
        &mut self,
        packet: &[u8],
        purpose: Purpose,
        is_live: impl FnOnce(NodeId) -> bool,
    ) -> Result<Opened, Refusal> {
        let opened = self.authenticate(packet, purpose).and_then(|opened| {
            let is_reply = matches!(purpose, Purpose::Reply(_));
            if is_reply || self.is_new(opened.sender, opened.stamp, is_live) {
                Ok(opened)
            } else {
                Err(Refusal::Replay)
            }
        });
        if let Err(refusal) = opened {
            *self.refused.entry(refusal).or_default() += 1;
        }
        opened
    }

    fn authenticate(&self, packet: &[u8], purpose: Purpose) -> Result<Opened, Refusal> {
        let (head, sealed) = packet.split_first_chunk::<HEAD_BYTES>().ok_or(Refusal::Shape)?;
        if head[0] != VERSION || sealed.len() < ID_BYTES + TAG_BYTES || packet.len() > EXCHANGE_BYTES_MAX {
            return Err(Refusal::Shape);
        }
        let key = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
        let stamp = stamp(&head[5..]).ok_or(Refusal::Shape)?;
        let cipher = self.keys.get(&key).ok_or(Refusal::UnknownKey)?;
        let aad = associated(self.cluster, key, purpose);
        let plain = cipher.decrypt(&nonce(stamp), Payload { msg: sealed, aad: &aad });
        let mut plain = plain.map_err(|_| Refusal::Forged)?;
        let body = plain.split_off(ID_BYTES);
        let sender = <[u8; ID_BYTES]>::try_from(plain).map_err(|_| Refusal::Shape)?;
        Ok(Opened { sender: NodeId(u128::from_be_bytes(sender)), stamp, body })
    }

    fn is_new(&mut self, sender: NodeId, stamp: Stamp, is_live: impl FnOnce(NodeId) -> bool) -> bool {
        let seen = self.seen.entry(sender).or_insert(Seen { instance: stamp.instance, ..Seen::default() });
        if seen.instance != stamp.instance {
            if stamp.instance < seen.instance && is_live(sender) {
                return false;
            }
            *seen = Seen { instance: stamp.instance, ..Seen::default() };
        }
        let is_stream = stamp.counter & STREAM_COUNTER != 0;
        let window = if is_stream { &mut seen.streams } else { &mut seen.datagrams };
        window.admit(stamp.counter & !STREAM_COUNTER)
    }

    /// Removes the records of nodes that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.seen.retain(|node, _| is_member(*node));
    }

    /// Returns the number of rejected messages for each reason.
    pub fn refused(&self) -> &BTreeMap<Refusal, u64> {
        &self.refused
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<u32> = self.keys.keys().copied().collect();
        f.debug_struct("Channel").field("keys", &keys).field("primary", &self.primary).finish_non_exhaustive()
    }
}

impl Window {
    /// Records a counter, and returns whether it is new. Counters start at 1.
    fn admit(&mut self, counter: u64) -> bool {
        if counter > self.highest {
            let step = counter - self.highest;
            self.came = if step < 64 { self.came << step } else { 0 } | 1;
            self.highest = counter;
            return true;
        }
        let behind = self.highest - counter;
        let bit = if behind < 64 { 1 << behind } else { 0 };
        let is_new = bit != 0 && self.came & bit == 0;
        self.came |= bit;
        is_new
    }
}

fn nonce(stamp: Stamp) -> XNonce {
    let mut nonce = [0; NONCE_BYTES];
    nonce[..16].copy_from_slice(&stamp.instance.to_be_bytes());
    nonce[16..].copy_from_slice(&stamp.counter.to_be_bytes());
    nonce.into()
}

fn stamp(nonce: &[u8]) -> Option<Stamp> {
    let (instance, counter) = nonce.split_first_chunk::<16>()?;
    let counter = counter.first_chunk::<8>()?;
    Some(Stamp { instance: u128::from_be_bytes(*instance), counter: u64::from_be_bytes(*counter) })
}

fn associated(cluster: ClusterId, key: u32, purpose: Purpose) -> Vec<u8> {
    let mut data = vec![VERSION];
    data.extend_from_slice(&cluster.to_bytes());
    data.extend_from_slice(&key.to_be_bytes());
    match purpose {
        Purpose::Datagram => data.push(0),
        Purpose::Request => data.push(1),
        Purpose::Reply(request) => {
            data.push(2);
            data.extend_from_slice(&nonce(request));
        }
    }
    data
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn key(id: u32) -> GossipKey {
        GossipKey { id, secret: [id as u8; 32] }
    }

    fn channel(own: u128, instance: u128) -> Channel {
        let mut channel = Channel::new(CLUSTER, NodeId(own), instance);
        channel.set_keys(&[key(1)], 1).unwrap();
        channel
    }

    fn open(channel: &mut Channel, packet: &[u8]) -> Result<Opened, Refusal> {
        channel.open(packet, Purpose::Datagram, |_| true)
    }

    #[test]
    fn a_sealed_packet_opens_once_and_identifies_its_sender() {
        let (mut a, mut b) = (channel(1, 10), channel(2, 20));
        let (packet, _) = a.seal(b"hello", Purpose::Datagram).unwrap();
        assert_eq!(packet.len(), 5 + SEAL_BYTES);
        assert!(!packet.windows(5).any(|w| w == b"hello"));
        let opened = open(&mut b, &packet).unwrap();
        assert_eq!((opened.sender, &*opened.body), (NodeId(1), &b"hello"[..]));
        assert_eq!(open(&mut b, &packet), Err(Refusal::Replay));
        assert_eq!(b.refused()[&Refusal::Replay], 1);
    }

    #[test]
    fn foreign_and_corrupted_packets_are_dropped_and_counted() {
        let mut a = channel(1, 10);
        let (packet, _) = a.seal(b"x", Purpose::Datagram).unwrap();
        let mut stranger = Channel::new(ClusterId(8), NodeId(2), 20);
        stranger.set_keys(&[key(1)], 1).unwrap();
        assert_eq!(open(&mut stranger, &packet), Err(Refusal::Forged));
        let mut rotated = channel(2, 20);
        rotated.set_keys(&[key(2)], 2).unwrap();
        assert_eq!(open(&mut rotated, &packet), Err(Refusal::UnknownKey));
        let mut b = channel(2, 20);
        for place in 0..packet.len() {
            let mut altered = packet.clone();
            altered[place] ^= 1;
            let expected = match place {
                0 => Refusal::Shape,
                1..5 => Refusal::UnknownKey,
                _ => Refusal::Forged,
            };
            assert_eq!(open(&mut b, &altered), Err(expected), "byte {place}");
        }
        assert_eq!(open(&mut b, &packet[..SEAL_BYTES - 1]), Err(Refusal::Shape));
        assert_eq!(b.refused().values().sum::<u64>(), packet.len() as u64 + 1);
        assert!(open(&mut b, &packet).is_ok());
    }

    #[test]
    fn packets_may_overtake_each_other_within_the_window() {
        let (mut a, mut b) = (channel(1, 10), channel(2, 20));
        let packets: Vec<_> = (0..100).map(|_| a.seal(b"", Purpose::Datagram).unwrap().0).collect();
        assert!(open(&mut b, &packets[99]).is_ok());
        for (place, packet) in packets[..99].iter().enumerate() {
            assert_eq!(open(&mut b, packet).is_ok(), place >= 36, "{place}");
        }
        assert!(packets[36..].iter().all(|packet| open(&mut b, packet) == Err(Refusal::Replay)));
    }

    #[test]
    fn packets_from_before_a_restart_are_replays_unless_the_node_is_considered_dead() {
        let mut b = channel(2, 20);
        let (old, _) = channel(1, 10).seal(b"old", Purpose::Datagram).unwrap();
        let (new, _) = channel(1, 11).seal(b"new", Purpose::Datagram).unwrap();
        assert!(open(&mut b, &new).is_ok());
        assert_eq!(open(&mut b, &old), Err(Refusal::Replay));
        assert!(b.open(&old, Purpose::Datagram, |_| false).is_ok());
    }

    #[test]
    fn a_message_is_valid_only_for_its_purpose() {
        let (mut a, mut b) = (channel(1, 10), channel(2, 20));
        let (request, stamp) = a.seal(b"q", Purpose::Request).unwrap();
        assert_eq!(open(&mut b, &request), Err(Refusal::Forged));
        let asked = b.open(&request, Purpose::Request, |_| true).unwrap();
        assert_eq!(asked.stamp, stamp);
        let (reply, _) = b.seal(b"r", Purpose::Reply(stamp)).unwrap();
        let (_, other) = a.seal(b"q", Purpose::Request).unwrap();
        assert_eq!(a.open(&reply, Purpose::Reply(other), |_| true), Err(Refusal::Forged));
        assert_eq!(a.open(&reply, Purpose::Reply(stamp), |_| true).unwrap().body, b"r");
    }

    #[test]
    fn a_rotation_in_three_steps_loses_nothing() {
        let (mut a, mut b) = (channel(1, 10), channel(2, 20));
        let both = [key(1), key(2)];
        // Add the new key, make it the primary key, and remove the old one. In each step, `b` follows after `a`.
        let steps: [(&[GossipKey], u32); 3] = [(&both, 1), (&both, 2), (&both[1..], 2)];
        for (keys, primary) in steps {
            for moves_first in [true, false] {
                let channel = if moves_first { &mut a } else { &mut b };
                channel.set_keys(keys, primary).unwrap();
                let (there, _) = a.seal(b"", Purpose::Datagram).unwrap();
                let (back, _) = b.seal(b"", Purpose::Datagram).unwrap();
                assert!(open(&mut b, &there).is_ok() && open(&mut a, &back).is_ok());
            }
        }
    }

    #[test]
    fn an_invalid_keyring_is_refused_and_changes_nothing() {
        let mut a = channel(1, 10);
        for (keys, primary, expected) in [
            (vec![], 1, KeyringError::Count(0)),
            (vec![key(1), key(2), key(3), key(4)], 1, KeyringError::Count(4)),
            (vec![key(1), key(1)], 1, KeyringError::Twice(1)),
            (vec![key(1)], 2, KeyringError::NoPrimary(2)),
        ] {
            assert_eq!(a.set_keys(&keys, primary), Err(expected));
        }
        assert!(a.seal(b"", Purpose::Datagram).is_some());
        assert!(Channel::new(CLUSTER, NodeId(1), 1).seal(b"", Purpose::Datagram).is_none());
        assert!(!format!("{:?}", key(0x41)).contains("65, 65"));
    }
}
