//! Passes interim responses such as `103 Early Hints` to an HTTP/1.1 client. hyper's server cannot send them.

use std::future::poll_fn;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::task::AtomicWaker;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, StatusCode};

use crate::limits::HEAD_BYTES_MAX;
use crate::{headers, lock};

/// The interim responses that wait for one connection.
#[derive(Default)]
pub struct Interim {
    waiting: Mutex<Vec<u8>>,
    /// Lets a request without interim responses pass without the lock.
    has_waiting: AtomicBool,
    /// Number of the last request that has its final response.
    answered: AtomicU64,
    connection: AtomicWaker,
}

impl Interim {
    /// Adds a response to the request with this number. Drops it if it is too late, or if the client does not read.
    pub fn add(&self, number: u64, status: StatusCode, headers: &HeaderMap) {
        let mut headers = headers.clone();
        headers::remove_hop_by_hop(&mut headers);
        headers.remove(CONTENT_LENGTH);
        let mut waiting = lock(&self.waiting);
        // Set before the check, so that `finish` either waits for this response or prevents it.
        self.has_waiting.store(true, SeqCst);
        if self.answered.load(SeqCst) < number && waiting.len() < HEAD_BYTES_MAX {
            let reason = status.canonical_reason().unwrap_or_default();
            waiting.extend_from_slice(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).as_bytes());
            for (name, value) in &headers {
                let mut last = b'-';
                waiting.extend(name.as_str().bytes().map(|byte| match std::mem::replace(&mut last, byte) {
                    b'-' => byte.to_ascii_uppercase(),
                    _ => byte,
                }));
                waiting.extend_from_slice(&[b": ", value.as_bytes(), b"\r\n"].concat());
            }
            waiting.extend_from_slice(b"\r\n");
        }
        self.connection.wake();
    }

    /// Returns the bytes to send, and wakes the connection when there are more.
    pub fn take(&self, cx: &Context<'_>) -> Option<Bytes> {
        self.connection.register(cx.waker());
        self.has_waiting.load(SeqCst).then(|| {
            let mut waiting = lock(&self.waiting);
            self.has_waiting.store(false, SeqCst);
            // For `finish`, which runs in the connection's task.
            cx.waker().wake_by_ref();
            std::mem::take(&mut *waiting).into()
        })
    }

    /// Waits until the final response of a request may follow.
    pub async fn finish(&self, number: u64) {
        self.answered.store(number, SeqCst);
        poll_fn(|_| if self.has_waiting.load(SeqCst) { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}
