//! Provides random numbers and the wall-clock time. Both are put into commands, so that every manager applies the same
//! values.

use std::fmt;
use std::sync::Arc;

use rswarm_types::TimestampMs;

/// The source of ids and of wall-clock time: the operating system, or the simulator's seed.
#[derive(Clone)]
pub struct Environment {
    random: Arc<dyn Fn() -> u128 + Send + Sync>,
    wall: Arc<dyn Fn() -> TimestampMs + Send + Sync>,
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Environment")
    }
}

impl Environment {
    /// Creates an environment. `random` must return 128 random bits, and `wall` the time in milliseconds since 1970.
    pub fn new(
        random: impl Fn() -> u128 + Send + Sync + 'static,
        wall: impl Fn() -> TimestampMs + Send + Sync + 'static,
    ) -> Self {
        Self { random: Arc::new(random), wall: Arc::new(wall) }
    }

    /// Returns 128 random bits.
    pub fn random(&self) -> u128 {
        (self.random)()
    }

    /// Returns 256 random bits for a key.
    pub fn random_key(&self) -> [u8; 32] {
        let mut key = [0; 32];
        for half in key.chunks_exact_mut(16) {
            half.copy_from_slice(&self.random().to_be_bytes());
        }
        key
    }

    /// Returns the milliseconds since 1970. Only use them for display and for certificates.
    pub fn wall(&self) -> TimestampMs {
        (self.wall)()
    }
}
