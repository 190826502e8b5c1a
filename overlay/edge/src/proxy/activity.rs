//! Observes a client's connection, to tell an idle client from one that sends a request slowly.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::framing::Framing;
use super::interim::Interim;
use crate::limits::{HEAD_BYTES_MAX, LARGE_PART_BYTES};
use crate::memory::Charge;
use crate::metrics::{Gauge, Open};

#[derive(Default)]
pub struct Activity {
    open: Gauge,
    requests: AtomicU64,
    /// A part of the head of an HTTP/1 request has arrived.
    is_receiving: AtomicBool,
    /// See [`Framing::ambiguous`].
    ambiguous: AtomicU64,
    /// The connection no longer speaks HTTP.
    has_switched: AtomicBool,
    pub interim: Interim,
}

/// State of a connection at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Busy,
    /// No request is open, after this number of requests.
    Idle(u64),
    /// Like `Idle`, but a part of the next request has arrived.
    Receiving(u64),
}

impl Activity {
    /// Notes the start of a request, and returns its number.
    pub fn begin(&self) -> (Open, u64) {
        (self.open.open(), self.requests.fetch_add(1, Relaxed) + 1)
    }

    /// Returns whether a chunked request had a `Content-Length`. hyper hides that header, but a proxy in front of the
    /// edge may have used it to find the end of the request.
    pub fn has_two_lengths(&self, number: u64) -> bool {
        self.ambiguous.load(Relaxed) == number
    }

    /// Notes a switch of protocols.
    pub fn switch(&self) -> Open {
        self.has_switched.store(true, Relaxed);
        self.open.open()
    }

    pub fn phase(&self) -> Phase {
        let requests = self.requests.load(Relaxed);
        match self.open.get() {
            1.. => Phase::Busy,
            0 if self.is_receiving.load(Relaxed) => Phase::Receiving(requests),
            0 => Phase::Idle(requests),
        }
    }
}

/// HTTP/1 connection that reports to an [`Activity`].
pub struct Observed<S> {
    stream: S,
    activity: Arc<Activity>,
    framing: Framing,
    /// Bytes with escapes that hyper has not read yet.
    unread: Bytes,
    /// Interim responses that are on their way.
    unsent: Bytes,
    /// Memory of the connection. A buffer that has grown for a large head stays large.
    charge: Charge,
    has_grown: bool,
    large_head: Option<Open>,
    /// Maximum time to read what a client still sends after the last response.
    linger: Duration,
    lingering: Option<Pin<Box<Sleep>>>,
}

impl<S> Observed<S> {
    pub fn new(stream: S, activity: Arc<Activity>, charge: Charge, linger: Duration) -> Self {
        Self {
            stream,
            activity,
            framing: Framing::default(),
            unread: Bytes::new(),
            unsent: Bytes::new(),
            charge,
            has_grown: false,
            large_head: None,
            linger,
            lingering: None,
        }
    }

    /// Returns the positions of the new bytes that need escapes.
    fn observe(&mut self, new: &[u8]) -> io::Result<Vec<usize>> {
        let escapes = self.framing.scan(new).map_err(|_| io::ErrorKind::InvalidData)?;
        self.activity.is_receiving.store(self.framing.head_bytes > 0, Relaxed);
        self.activity.ambiguous.store(self.framing.ambiguous, Relaxed);
        if self.framing.head_bytes < LARGE_PART_BYTES {
            self.large_head = None;
        } else if self.large_head.is_none() {
            self.has_grown = self.has_grown || self.charge.grow(2 * HEAD_BYTES_MAX);
            let counted = self.charge.large_head().filter(|_| self.has_grown);
            self.large_head = Some(counted.ok_or(io::ErrorKind::OutOfMemory)?);
        }
        Ok(escapes)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.unread.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let new = &buffer.filled()[before..];
            let escapes = if this.activity.has_switched.load(Relaxed) { Vec::new() } else { this.observe(new)? };
            if escapes.is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.unread = with_escapes(new, &escapes);
            buffer.set_filled(before);
        }
        buffer.put_slice(&this.unread.split_to(this.unread.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

fn with_escapes(bytes: &[u8], positions: &[usize]) -> Bytes {
    let (mut escaped, mut from) = (Vec::new(), 0);
    for &at in positions {
        escaped.extend_from_slice(&bytes[from..at]);
        escaped.extend_from_slice(format!("%{:02X}", bytes[at]).as_bytes());
        from = at + 1;
    }
    escaped.extend_from_slice(&bytes[from..]);
    escaped.into()
}

impl<S: AsyncWrite + Unpin> Observed<S> {
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(self.unsent.split_to(count)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper calls this only when its own buffer is empty, so an interim response cannot land inside another response.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        if let Some(responses) = self.activity.interim.take(cx) {
            self.unsent = responses;
            ready!(self.poll_unsent(cx))?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Closing a socket with unread bytes resets the connection, and the client may lose the response (RFC 9112 §9.6).
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.lingering.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
            if this.framing.is_between_requests() || this.activity.has_switched.load(Relaxed) {
                return Poll::Ready(Ok(()));
            }
        }
        let timer = this.lingering.get_or_insert_with(|| Box::pin(sleep(this.linger)));
        let mut ignored = [0; LARGE_PART_BYTES];
        while timer.as_mut().poll(cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut ignored);
            if ready!(Pin::new(&mut this.stream).poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
