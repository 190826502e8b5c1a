//! Sends encrypted datagrams in batches, which the kernel splits (GSO).

use std::io::{self, IoSlice, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use boringtun::noise::{Tunn, TunnResult};
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};

use super::limits::{BATCH_BYTES_MAX, BATCH_DATAGRAMS_MAX, DATAGRAM_BYTES_MAX};
use super::peer::HANDSHAKE_BYTES_MAX;

/// Length of WireGuard's header and authentication tag (§5.4.6).
const OVERHEAD_BYTES: usize = 32;

/// Batch of datagrams to one peer. All have the same size, except that the last one may be shorter.
pub struct Outbox<'a> {
    socket: BorrowedFd<'a>,
    buffer: Vec<u8>,
    to: Option<SocketAddr>,
    used: usize,
    datagrams: usize,
    datagram_bytes: usize,
    is_complete: bool,
}

impl<'a> Outbox<'a> {
    pub fn new(socket: &'a impl AsFd) -> Self {
        let buffer = vec![0; BATCH_BYTES_MAX + HANDSHAKE_BYTES_MAX];
        Self { socket: socket.as_fd(), buffer, to: None, used: 0, datagrams: 0, datagram_bytes: 0, is_complete: false }
    }

    /// Encrypts a packet and adds it to the batch. The batch is sent by [`Outbox::flush`] or when the next packet does
    /// not fit.
    pub fn seal(&mut self, to: SocketAddr, session: &mut Tunn, packet: &[u8]) {
        let length = packet.len() + OVERHEAD_BYTES;
        self.add_with(to, length, |room| {
            matches!(session.encapsulate(packet, room), TunnResult::WriteToNetwork(sealed) if sealed.len() == length)
        });
    }

    /// Like [`Outbox::seal`], for a datagram that is already encrypted.
    pub fn add(&mut self, to: SocketAddr, datagram: &[u8]) {
        self.add_with(to, datagram.len(), |mut room| room.write_all(datagram).is_ok());
    }

    fn add_with(&mut self, to: SocketAddr, length: usize, write: impl FnOnce(&mut [u8]) -> bool) {
        if length == 0 || length > DATAGRAM_BYTES_MAX {
            return;
        }
        let fits = self.to == Some(to)
            && !self.is_complete
            && length <= self.datagram_bytes
            && self.datagrams < BATCH_DATAGRAMS_MAX
            && self.used + length <= BATCH_BYTES_MAX;
        if !fits {
            self.flush();
            self.to = Some(to);
            self.datagram_bytes = length;
        }
        if write(&mut self.buffer[self.used..]) {
            self.used += length;
            self.datagrams += 1;
            self.is_complete = length < self.datagram_bytes;
        }
    }

    /// Sends the batch. Datagrams that cannot be sent are lost.
    pub fn flush(&mut self) {
        let bytes = &self.buffer[..self.used];
        if let Some(to) = self.to.filter(|_| self.datagrams > 0) {
            let sent = send(self.socket, to, bytes, (self.datagrams > 1).then_some(self.datagram_bytes));
            // The device does not support checksum offload, or the MTU of the path is too small. Send each datagram
            // separately.
            if matches!(sent, Err(Errno::EIO | Errno::EINVAL | Errno::EMSGSIZE)) && self.datagrams > 1 {
                for datagram in bytes.chunks(self.datagram_bytes) {
                    let _ = send(self.socket, to, datagram, None);
                }
            }
        }
        self.to = None;
        self.used = 0;
        self.datagrams = 0;
        self.datagram_bytes = 0;
        self.is_complete = false;
    }
}

/// Sends a single datagram. It is lost if it cannot be sent.
pub fn send_alone(socket: &UdpSocket, to: SocketAddr, datagram: &[u8]) {
    if let Err(error) = send(socket.as_fd(), to, datagram, None) {
        tracing::debug!(%to, error = %io::Error::from(error), "cannot send a datagram");
    }
}

fn send(socket: BorrowedFd<'_>, to: SocketAddr, bytes: &[u8], datagram_bytes: Option<usize>) -> Result<(), Errno> {
    let cut_at = datagram_bytes.map(|bytes| u16::try_from(bytes).unwrap_or(u16::MAX));
    let control = cut_at.as_ref().map(ControlMessage::UdpGsoSegments);
    let to = SockaddrStorage::from(to);
    loop {
        let sent =
            sendmsg(socket.as_raw_fd(), &[IoSlice::new(bytes)], control.as_slice(), MsgFlags::empty(), Some(&to));
        match sent {
            Err(Errno::EINTR) => {}
            result => return result.map(drop),
        }
    }
}
