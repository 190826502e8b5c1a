//! The helper's end of its socket to the daemon.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use crate::enter::{Answer, EnterOrder, FRAME_BYTES_MAX, HEAD_BYTES, Inward, Outward, length};

/// Maximum number of bytes that are queued for the daemon. When the queue is full, no more output is read from the
/// process.
const WAITING_MAX: usize = 128 * 1_024;
const READ_BYTES: usize = HEAD_BYTES + FRAME_BYTES_MAX;

/// Sends and receives frames. Blocks unless [`Line::set_nonblocking`] has been called.
pub(super) struct Line {
    socket: UnixStream,
    heard: VecDeque<u8>,
    waiting: VecDeque<u8>,
    /// Whether the daemon has closed the connection.
    pub is_over: bool,
}

impl Line {
    pub fn new(socket: UnixStream) -> Self {
        Self { socket, heard: VecDeque::new(), waiting: VecDeque::new(), is_over: false }
    }

    pub fn order(&mut self) -> io::Result<EnterOrder> {
        let (_, text) = self.whole()?.ok_or(ErrorKind::UnexpectedEof)?;
        Ok(serde_json::from_slice(&text)?)
    }

    pub fn set_nonblocking(&self) -> io::Result<()> {
        self.socket.set_nonblocking(true)
    }

    /// Returns the next message, or `None` at the end. Blocks.
    pub fn next(&mut self) -> io::Result<Option<Inward>> {
        self.whole()?.map(|(kind, bytes)| Inward::read(kind, bytes)).transpose()
    }

    fn whole(&mut self) -> io::Result<Option<(u8, Vec<u8>)>> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            if self.is_over {
                return Ok(None);
            }
            self.hear()?;
        }
    }

    /// Returns the next frame if it has arrived completely.
    fn take(&mut self) -> io::Result<Option<(u8, Vec<u8>)>> {
        if self.heard.len() < HEAD_BYTES {
            return Ok(None);
        }
        let head: [u8; HEAD_BYTES] = std::array::from_fn(|n| self.heard[n]);
        let length = length(&head)?;
        if self.heard.len() < HEAD_BYTES + length {
            return Ok(None);
        }
        self.heard.drain(..HEAD_BYTES);
        let mut bytes = vec![0; length];
        self.heard.read_exact(&mut bytes)?;
        Ok(Some((head[0], bytes)))
    }

    /// Returns the next message if it has arrived completely.
    pub fn take_message(&mut self) -> io::Result<Option<Inward>> {
        self.take()?.map(|(kind, bytes)| Inward::read(kind, bytes)).transpose()
    }

    /// Reads once from the socket.
    pub fn hear(&mut self) -> io::Result<()> {
        let mut buffer = [0; READ_BYTES];
        match self.socket.read(&mut buffer) {
            Ok(0) => self.is_over = true,
            Ok(got) => self.heard.extend(&buffer[..got]),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(e) if e.kind() == ErrorKind::ConnectionReset => self.is_over = true,
            Err(e) => return Err(e),
        }
        Ok(())
    }

    pub fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() && !self.is_over
    }

    /// Sends an answer, or queues it until the daemon can receive it.
    pub fn say(&mut self, answer: &Answer) {
        let mut text = Vec::new();
        answer.write(&mut text);
        self.waiting.extend(&text);
        self.flush();
    }

    /// Sends a message and waits until the socket has accepted it. Blocks.
    ///
    /// # Errors
    /// Returns an error if the daemon has closed the connection.
    pub fn tell(&mut self, answer: &Outward) -> io::Result<()> {
        self.say(&Answer::Outward(answer.clone()));
        if self.is_over { Err(ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    /// Writes as much of the queued data as the socket accepts.
    pub fn flush(&mut self) {
        while !self.waiting.is_empty() {
            let written = self.socket.write(self.waiting.as_slices().0);
            match written {
                Ok(count) => drop(self.waiting.drain(..count)),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(_) => {
                    self.is_over = true;
                    self.waiting.clear();
                }
            }
        }
    }
}

impl AsFd for Line {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
