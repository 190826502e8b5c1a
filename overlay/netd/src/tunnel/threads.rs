//! Threads that carry frames: one per network for outgoing frames, and one for all incoming frames.

use std::io::{self, ErrorKind, IoSliceMut, PipeReader, PipeWriter};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;
use boringtun::noise::TunnResult;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg};
use rustix::process::setpriority_process;

use super::address::{node_of, sender_address};
use super::gather::{Frame, Group, gather};
use super::limits::{BATCH_BYTES_MAX, DATAGRAM_BYTES_MAX, FRAME_BYTES_MAX, PRIORITY, TIMER_PERIOD};
use super::outbox::{Outbox, send_alone};
use super::peer::{Peer, Recipient, View};
use super::split::split;
use super::tap::Tap;
use super::vnet::{VNET_BYTES, Vnet};
use super::vxlan::{ENVELOPE_BYTES, Envelope};
use crate::mac::Mac;

/// Number of frames or batches that a thread handles before it checks for a new table.
const BURST: usize = 64;

/// State that all threads share.
pub struct Shared {
    pub socket: UdpSocket,
    pub view: ArcSwap<View>,
    pub counts: Counts,
}

/// Number of packets that were dropped since the start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Datagrams that no session could decrypt.
    pub unopened: AtomicU64,
    /// Decrypted packets whose source or destination is not allowed for their sender.
    pub foreign: AtomicU64,
    /// Frames whose destination is not on another node, or which cannot be split.
    pub unroutable: AtomicU64,
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Thread that stops when this value is dropped.
pub struct Worker {
    stop: Option<PipeWriter>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts a thread.
    ///
    /// # Errors
    /// Returns an error if no descriptors or threads are left.
    pub fn start(name: &str, work: impl FnOnce(PipeReader) + Send + 'static) -> io::Result<Self> {
        let (stopped, stop) = io::pipe()?;
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            // On Linux, this sets the priority of only the calling thread.
            if let Err(error) = setpriority_process(None, PRIORITY) {
                tracing::warn!(%error, "cannot raise the priority of a tunnel's thread");
            }
            work(stopped);
        })?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a tunnel's thread panicked");
        }
    }
}

/// Waits until `source` is readable. Returns `false` if the thread must stop.
fn wait(stopped: &PipeReader, source: impl AsFd, timeout: PollTimeout) -> bool {
    let mut polled = [PollFd::new(stopped.as_fd(), PollFlags::POLLIN), PollFd::new(source.as_fd(), PollFlags::POLLIN)];
    // If a signal interrupts the call, the caller just waits again.
    let _ = poll(&mut polled, timeout);
    !polled[0].any().unwrap_or(false)
}

/// Sends the frames from one network's containers, until the thread must stop or the TAP device no longer exists.
pub fn outwards(shared: &Shared, vni: u32, tap: &Tap, stopped: &PipeReader) {
    let mut buffer = vec![0; ENVELOPE_BYTES + FRAME_BYTES_MAX];
    let mut outbox = Outbox::new(&shared.socket);
    while wait(stopped, tap, PollTimeout::NONE) {
        let view = shared.view.load();
        for _ in 0..BURST {
            match tap.read(&mut buffer[ENVELOPE_BYTES - VNET_BYTES..]) {
                Ok(length) if length > VNET_BYTES => {
                    forward(shared, &view, vni, &mut buffer[..ENVELOPE_BYTES - VNET_BYTES + length], &mut outbox);
                }
                Ok(_) => break,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The device may be down, or its namespace may be about to disappear.
                Err(error) => {
                    tracing::debug!(vni, %error, "cannot read from the tap device");
                    if !wait(stopped, stopped, PollTimeout::from(100u16)) {
                        return;
                    }
                    break;
                }
            }
        }
        outbox.flush();
    }
}

/// Sends the frame that starts at `ENVELOPE_BYTES`. The virtio header is in front of it.
fn forward(shared: &Shared, view: &View, vni: u32, buffer: &mut [u8], outbox: &mut Outbox<'_>) {
    let header = buffer[ENVELOPE_BYTES - VNET_BYTES..ENVELOPE_BYTES].first_chunk();
    let vnet = header.and_then(Vnet::read);
    let peer = buffer[ENVELOPE_BYTES..].first_chunk().and_then(|mac| {
        let to = view.networks.get(&vni)?.remotes.get(&Mac(*mac))?;
        view.peers.get(to)
    });
    let (Some(vnet), Some(peer), Some(inner)) = (vnet, peer, view.inner) else {
        count(&shared.counts.unroutable);
        return;
    };
    let mut session = peer.session(|message| send_alone(&shared.socket, peer.endpoint.get(), message));
    // The source address depends on the key of the session. If there is no session yet, `release` sets the address
    // later.
    let from = session.as_ref().map_or(inner, |(key, _)| sender_address(inner, *key));
    let envelope = Envelope { from, to: peer.inner, vni };
    let endpoint = peer.endpoint.get();
    let cut = split(buffer, ENVELOPE_BYTES, &vnet, |buffer, frame| {
        let start = frame.start - ENVELOPE_BYTES;
        buffer[start..frame.start].copy_from_slice(&envelope.bytes(frame.len()));
        let packet = &buffer[start..frame.end];
        match &mut session {
            Some((_, session)) => outbox.seal(endpoint, session, packet),
            None => peer.waiting.push(packet),
        }
    });
    if cut.is_err() {
        count(&shared.counts.unroutable);
    }
}

/// Handles datagrams from other nodes and the timers of the sessions, until the thread must stop.
pub fn inwards(shared: &Shared, stopped: &PipeReader) {
    let mut inbox = Inbox {
        shared,
        outbox: Outbox::new(&shared.socket),
        opened: vec![0; BATCH_BYTES_MAX + DATAGRAM_BYTES_MAX],
        used: 0,
        frames: Vec::new(),
        groups: Vec::new(),
    };
    let mut received = vec![0; BATCH_BYTES_MAX + DATAGRAM_BYTES_MAX];
    let mut ticked = Instant::now();
    let period = u16::try_from(TIMER_PERIOD.as_millis()).unwrap_or(u16::MAX);
    while wait(stopped, &shared.socket, PollTimeout::from(period)) {
        let view = shared.view.load();
        for _ in 0..BURST {
            let Some((from, length, datagram_bytes)) = receive(&shared.socket, &mut received) else { break };
            inbox.take(&view, from, &received[..length], datagram_bytes);
        }
        if ticked.elapsed() >= TIMER_PERIOD {
            ticked = Instant::now();
            view.tick(|to, message| send_alone(&shared.socket, to, message));
        }
    }
}

/// Receives a batch of datagrams from one peer. Returns the sender, the total length, and the length of each datagram
/// except the last one.
pub fn receive(socket: &impl AsRawFd, buffer: &mut [u8]) -> Option<(SocketAddr, usize, usize)> {
    let mut control = nix::cmsg_space!(i32);
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_DONTWAIT;
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags).ok()?;
    let cut_at = message.cmsgs().ok()?.find_map(|control| match control {
        ControlMessageOwned::UdpGroSegments(bytes) => usize::try_from(bytes).ok().filter(|bytes| *bytes > 0),
        _ => None,
    });
    let from = address(message.address?)?;
    Some((from, message.bytes, cut_at.unwrap_or(message.bytes.max(1))))
}

fn address(from: SockaddrStorage) -> Option<SocketAddr> {
    let v4 = from.as_sockaddr_in().map(|a| SocketAddr::from(SocketAddrV4::from(*a)));
    v4.or_else(|| from.as_sockaddr_in6().map(|a| SocketAddr::from(SocketAddrV6::from(*a))))
}

/// Buffers for handling one batch of datagrams.
struct Inbox<'a> {
    shared: &'a Shared,
    outbox: Outbox<'a>,
    /// Decrypted packets.
    opened: Vec<u8>,
    used: usize,
    frames: Vec<Frame>,
    groups: Vec<Group>,
}

impl Inbox<'_> {
    fn take(&mut self, view: &View, from: SocketAddr, batch: &[u8], datagram_bytes: usize) {
        self.used = 0;
        self.frames.clear();
        self.groups.clear();
        for datagram in batch.chunks(datagram_bytes) {
            match view.recipient(from, datagram) {
                Recipient::Link(peer, link) => self.open(view, from, peer, link, datagram),
                Recipient::Cookie(cookie) => send_alone(&self.shared.socket, from, &cookie),
                Recipient::Nobody => count(&self.shared.counts.unopened),
            }
        }
        let joins_udp = |vni: u32| view.networks.get(&vni).is_some_and(|network| network.tap.joins_udp());
        gather(&mut self.opened, &self.frames, joins_udp, &mut self.groups);
        for group in &self.groups {
            let network = view.networks.get(&self.frames[group.frames.start].vni);
            let Some(network) = network else { continue };
            if let Err(error) = network.tap.write(&self.opened, &self.frames, group) {
                tracing::debug!(%error, "cannot write to the tap device");
            }
        }
    }

    fn open(&mut self, view: &View, from: SocketAddr, peer: &Peer, link: &super::peer::Link, datagram: &[u8]) {
        let room = &mut self.opened[self.used..];
        // Drop datagrams that are longer than any that netd sends, or that do not fit into the rest of the buffer.
        if datagram.len() > DATAGRAM_BYTES_MAX || datagram.len() > room.len() {
            count(&self.shared.counts.unopened);
            return;
        }
        let mut session = link.lock();
        let taken = session.decapsulate(Some(from.ip()), datagram, room);
        if !matches!(taken, TunnResult::Err(_)) {
            peer.contact.note(datagram);
            peer.endpoint.follow(from, datagram);
        }
        match taken {
            TunnResult::WriteToTunnelV4(packet, _) => match frame_in(view, peer, packet) {
                Some(vni) => {
                    let end = self.used + packet.len();
                    self.frames.push(Frame { vni, range: self.used + ENVELOPE_BYTES..end });
                    self.used = end;
                }
                None => count(&self.shared.counts.foreign),
            },
            TunnResult::WriteToTunnelV6(..) => count(&self.shared.counts.foreign),
            TunnResult::WriteToNetwork(message) => send_alone(&self.shared.socket, from, message),
            TunnResult::Done => {}
            TunnResult::Err(_) => count(&self.shared.counts.unopened),
        }
        drop(session);
        self.release(view, peer);
    }

    /// Sends the packets that waited for a session. The last datagram may have completed the handshake.
    fn release(&mut self, view: &View, peer: &Peer) {
        let mut waiting = peer.waiting.take();
        if waiting.is_empty() {
            return;
        }
        let socket = &self.shared.socket;
        match peer.session(|message| send_alone(socket, peer.endpoint.get(), message)).zip(view.inner) {
            Some(((key, mut session), inner)) => {
                for packet in &mut waiting {
                    Envelope::set_sender(packet, sender_address(inner, key));
                    self.outbox.seal(peer.endpoint.get(), &mut session, packet);
                }
                self.outbox.flush();
            }
            None => waiting.iter().for_each(|packet| peer.waiting.push(packet)),
        }
    }
}

/// Returns the VNI of a packet, or `None` if the peer is not allowed to send this packet.
fn frame_in(view: &View, peer: &Peer, packet: &[u8]) -> Option<u32> {
    let envelope = Envelope::read(packet)?;
    let is_for_us = node_of(envelope.from) == peer.inner && Some(envelope.to) == view.inner;
    let network = view.networks.get(&envelope.vni)?;
    // The source MAC address must belong to an endpoint on the peer.
    let source: &[u8; 6] = packet.get(ENVELOPE_BYTES + 6..)?.first_chunk()?;
    let is_theirs = network.remotes.get(&Mac(*source)) == Some(&peer.inner);
    (is_for_us && is_theirs).then_some(envelope.vni)
}

/// Starts the thread for outgoing frames of one network.
///
/// # Errors
/// Returns the same errors as [`Worker::start`].
pub fn start_outwards(shared: &Arc<Shared>, vni: u32, tap: &Arc<Tap>) -> io::Result<Worker> {
    let (shared, tap) = (shared.clone(), tap.clone());
    Worker::start("tunnel-out", move |stopped| outwards(&shared, vni, &tap, &stopped))
}

/// Starts the thread for incoming datagrams.
///
/// # Errors
/// Returns the same errors as [`Worker::start`].
pub fn start_inwards(shared: &Arc<Shared>) -> io::Result<Worker> {
    let shared = shared.clone();
    Worker::start("tunnel-in", move |stopped| inwards(&shared, &stopped))
}
