//! Splits orders into small messages, and joins them again.
//!
//! Both ends of a gRPC stream keep a buffer as large as the largest message so far. With thousands of sessions, whole
//! orders would leave gigabytes behind.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use rswarm_types::session::Down;

use crate::pb;
use crate::pb::down_message::Down as Pb;
use crate::wire::{Wire, WireError};

/// Maximum content of a part, in bytes. With its headers, a part fits into one HTTP/2 frame and one TLS record.
pub const PART_BYTES: usize = 16_000;

/// Returns the messages that carry `message`. Each part is copied only when the connection asks for it.
pub fn split(message: Down) -> impl Iterator<Item = pb::DownMessage> + Send {
    let (whole, parts) = match message {
        Down::Orders(orders) => {
            let own = Unsent::new(vec![super::encode_own(&orders).into()]);
            (None, Some(Parts { shared: Unsent::new(orders.shared), own }))
        }
        other => (Some(other.to_pb()), None),
    };
    whole.into_iter().chain(parts.into_iter().flatten())
}

/// Joins the messages of [`split`].
pub struct Joiner {
    wants_shared_rows: bool,
    bytes_max: usize,
    shared: Vec<u8>,
    own: Vec<u8>,
}

impl Joiner {
    /// Without `wants_shared_rows`, the orders have no services, endpoints and peers.
    pub fn new(wants_shared_rows: bool, bytes_max: usize) -> Self {
        Self { wants_shared_rows, bytes_max, shared: Vec::new(), own: Vec::new() }
    }

    /// Takes the next message of a session. Returns `None` if more parts must follow.
    ///
    /// # Errors
    /// If the message is not valid, or the orders exceed the maximum size.
    pub fn take(&mut self, message: pb::DownMessage) -> Result<Option<Down>, WireError> {
        let part = match message.down {
            Some(Pb::Orders(part)) => part,
            down => return Down::from_pb(pb::DownMessage { down }).map(Some),
        };
        if self.wants_shared_rows {
            self.shared.extend_from_slice(&part.shared);
        }
        self.own.extend_from_slice(&part.own);
        if self.shared.len() + self.own.len() > self.bytes_max {
            let value = format!("above {} bytes", self.bytes_max);
            return Err(WireError::Unknown { what: "size of orders", value });
        }
        if !part.is_last {
            return Ok(None);
        }
        let (shared, own) = (take(&mut self.shared).into(), take(&mut self.own).into());
        Ok(Some(Down::Orders(Wire::from_pb(pb::OrdersPart { shared, own, is_last: true })?)))
    }
}

struct Parts {
    shared: Unsent,
    /// Never empty at first, and sent last.
    own: Unsent,
}

impl Iterator for Parts {
    type Item = pb::DownMessage;

    fn next(&mut self) -> Option<pb::DownMessage> {
        if self.own.left == 0 {
            return None;
        }
        let shared = self.shared.cut(PART_BYTES);
        let own = self.own.cut(PART_BYTES - shared.len());
        let part = pb::OrdersPart { shared, own, is_last: self.own.left == 0 };
        Some(pb::DownMessage { down: Some(Pb::Orders(part)) })
    }
}

/// Bytes that remain to be sent.
struct Unsent {
    chunks: VecDeque<Arc<[u8]>>,
    /// Number of bytes of the first chunk that were sent.
    offset: usize,
    left: usize,
}

impl Unsent {
    fn new(chunks: Vec<Arc<[u8]>>) -> Self {
        let left = chunks.iter().map(|chunk| chunk.len()).sum();
        Self { chunks: chunks.into(), offset: 0, left }
    }

    /// Removes and returns up to `bytes_max` bytes.
    fn cut(&mut self, bytes_max: usize) -> Bytes {
        let wanted = bytes_max.min(self.left);
        let mut bytes: Vec<u8> = Vec::with_capacity(wanted);
        while let Some(chunk) = self.chunks.front().filter(|_| bytes.len() < wanted) {
            let end = chunk.len().min(self.offset + wanted - bytes.len());
            bytes.extend_from_slice(&chunk[self.offset..end]);
            self.offset = end;
            if end == chunk.len() {
                self.chunks.pop_front();
                self.offset = 0;
            }
        }
        self.left -= wanted;
        bytes.into()
    }
}
