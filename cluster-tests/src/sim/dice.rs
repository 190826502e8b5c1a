//! Random numbers that depend only on a seed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Stream of random numbers (SplitMix64). All clones share it.
#[derive(Clone, Debug)]
pub struct Dice(Arc<Mutex<u64>>);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(seed)))
    }

    /// Returns a separate stream, so that numbers drawn by one part of the simulation do not affect another part.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self::new(self.number())
    }

    /// Returns 64 random bits.
    pub fn number(&self) -> u64 {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns 128 random bits.
    pub fn wide(&self) -> u128 {
        (u128::from(self.number()) << 64) | u128::from(self.number())
    }

    /// Returns a number below `limit`, which must not be 0.
    pub fn below(&self, limit: u64) -> u64 {
        self.number() % limit
    }

    /// Returns a number from `low` to `high - 1`.
    pub fn between(&self, low: u64, high: u64) -> u64 {
        low + self.below(high - low)
    }

    /// Returns a random duration between `low` and `high` milliseconds.
    pub fn millis(&self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.between(low, high))
    }

    /// Returns true with this probability.
    pub fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Puts the elements in a random order.
    pub fn shuffle<T>(&self, all: &mut [T]) {
        for last in (1..all.len()).rev() {
            all.swap(last, self.below(last as u64 + 1) as usize);
        }
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn pick<'a, T>(&self, from: &'a [T]) -> Option<&'a T> {
        let at = if from.is_empty() { 0 } else { self.below(from.len() as u64) };
        from.get(usize::try_from(at).unwrap_or(0))
    }
}
