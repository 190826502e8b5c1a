//! Random numbers for the order of answers and for the ids of forwarded queries. Others cannot predict them.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

/// Counter whose values are hashed with a random key.
#[derive(Debug, Default)]
pub struct Random {
    secret: RandomState,
    drawn: AtomicU64,
}

impl Random {
    pub fn draw(&self) -> u64 {
        self.secret.hash_one(self.drawn.fetch_add(1, Ordering::Relaxed))
    }
}
