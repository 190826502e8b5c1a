//! Remembers the instructions that add no layer, such as `ENV`. They have no cache record, but clients of the classic
//! builder expect to learn whether they have changed.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use rswarm_image::Digest;

use crate::limits::DIGESTS_MAX;

/// The keys of the instructions that builds have followed since the daemon started.
#[derive(Default)]
pub struct SeenInstructions(Mutex<HashSet<Digest>>);

impl SeenInstructions {
    /// Adds a key, and returns whether it was known.
    pub fn add(&self, key: Digest) -> bool {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() >= DIGESTS_MAX {
            *seen = HashSet::new();
        }
        !seen.insert(key)
    }
}
