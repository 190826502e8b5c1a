//! Observes a client's connection, to tell an idle client from one that sends a request slowly.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HEAD_BYTES_MAX;
use crate::lock;
use crate::metrics::{Gauge, Open};

/// Capacity that the copy of a head keeps between requests.
const KEPT_BYTES: usize = 2_048;

#[derive(Default)]
pub struct Activity {
    open: Gauge,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    requests: u64,
    /// Bytes that arrived while no request was open: the head of the next HTTP/1 request.
    head: Vec<u8>,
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
    /// Notes the start of a request. Also returns whether a chunked request had a `Content-Length`. hyper hides that
    /// header, but a proxy in front of the edge may have used it to find the end of the request.
    pub fn begin(&self, is_chunked: bool) -> (Open, bool) {
        let mut state = lock(&self.state);
        let lines = state.head.trim_ascii_start().split(|byte| *byte == b'\n');
        let mut headers = lines.take_while(|line| !line.trim_ascii().is_empty());
        let is_length = |line: &[u8]| line.get(..15).is_some_and(|name| name.eq_ignore_ascii_case(b"content-length:"));
        let has_two_lengths = is_chunked && headers.any(is_length);
        state.requests += 1;
        state.head.clear();
        state.head.shrink_to(KEPT_BYTES);
        (self.open.open(), has_two_lengths)
    }

    pub fn phase(&self) -> Phase {
        let state = lock(&self.state);
        match self.open.get() {
            1.. => Phase::Busy,
            0 if state.head.is_empty() => Phase::Idle(state.requests),
            0 => Phase::Receiving(state.requests),
        }
    }
}

/// HTTP/1 connection that reports to an [`Activity`].
pub struct Observed<S> {
    pub stream: S,
    pub activity: Arc<Activity>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if self.activity.open.get() == 0 {
            let head = &mut lock(&self.activity.state).head;
            let new = &buffer.filled()[before..];
            head.extend_from_slice(&new[..new.len().min(HEAD_BYTES_MAX - head.len())]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
