//! Cache keys.

use std::fmt::Debug;

use rswarm_image::{Digest, Hasher};

/// The kind of the keys of steps. Raise the number if the same inputs give another layer than before, or if keys used
/// to miss an input. No build then finds the records of earlier releases, on any node.
pub const STEP: &str = "step 2";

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
