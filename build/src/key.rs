//! Cache keys.

use std::fmt::Debug;

use rswarm_image::{Digest, Hasher};

/// Computes a key from a list of values.
pub struct Key(Hasher);

impl Key {
    /// Starts a key. `kind` keeps keys for different purposes apart.
    pub fn new(kind: &str) -> Self {
        let mut key = Self(Hasher::default());
        key.bytes(kind.as_bytes());
        key
    }

    /// Adds bytes with their length, so that the end of one value cannot be taken for the start of the next.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.0.update(&(bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
    }

    /// Adds a value in its debug format. If a release changes that format, its builds only miss the cache once.
    pub fn with(mut self, value: &dyn Debug) -> Self {
        self.bytes(format!("{value:?}").as_bytes());
        self
    }

    pub fn finish(self) -> Digest {
        self.0.finish()
    }
}
