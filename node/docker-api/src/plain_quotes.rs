//! Escapes the quotes in a request's query, which Docker accepts and hyper refuses: `?filters={"status":["running"]}`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use hyper::body::{Body as _, Incoming};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Says whether the next bytes of a connection belong to the first line of a request.
#[derive(Clone)]
pub struct AtFirstLine(Arc<AtomicBool>);

impl AtFirstLine {
    /// Notes a request. If a body or a stream may follow it, only hyper knows where the next one begins.
    pub fn follow(&self, request: &http::Request<Incoming>) {
        let is_plain = request.method().is_safe() && !request.headers().contains_key(http::header::UPGRADE);
        self.0.store(is_plain && request.body().is_end_stream(), Relaxed);
    }
}

/// A client's connection, with escaped quotes in the first lines of its requests.
pub struct Escaped<C> {
    client: C,
    at_first_line: AtFirstLine,
    /// Escaped bytes that the server has not read yet.
    pending: Bytes,
}

impl<C> Escaped<C> {
    pub fn new(client: C) -> (Self, AtFirstLine) {
        let at_first_line = AtFirstLine(Arc::new(AtomicBool::new(true)));
        (Self { client, at_first_line: at_first_line.clone(), pending: Bytes::new() }, at_first_line)
    }

    /// Returns the connection, and all that the client has sent after the bytes in `read`.
    pub fn into_parts(self, read: Bytes) -> (C, Bytes) {
        (self.client, if self.pending.is_empty() { read } else { [read, self.pending].concat().into() })
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Escaped<C> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.client).poll_read(cx, buf))?;
            if !self.at_first_line.0.load(Relaxed) {
                return Poll::Ready(Ok(()));
            }
            let new = &buf.filled()[before..];
            let end = new.iter().position(|byte| *byte == b'\n');
            self.at_first_line.0.store(end.is_none(), Relaxed);
            let (line, rest) = new.split_at(end.unwrap_or(new.len()));
            let parts = Vec::from_iter(line.split(|byte| *byte == b'"'));
            if parts.len() == 1 {
                return Poll::Ready(Ok(()));
            }
            self.pending = [&parts.join(&b"%22"[..])[..], rest].concat().into();
            buf.set_filled(before);
        }
        let length = self.pending.len().min(buf.remaining());
        buf.put_slice(&self.pending[..length]);
        self.pending.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Escaped<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.client).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        all: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.client).poll_write_vectored(cx, all)
    }

    fn is_write_vectored(&self) -> bool {
        self.client.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_shutdown(cx)
    }
}
