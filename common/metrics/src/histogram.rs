//! Distributions of durations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Upper bounds of the buckets, in seconds. dockerd has the same ones.
pub const BOUNDS_S: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The last bucket contains everything above the highest bound.
const BUCKETS: usize = BOUNDS_S.len() + 1;

/// Durations of one kind of action since the start of the process.
#[derive(Debug)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

/// Content of a [`Histogram`]. Each bucket only contains the durations above the previous bound.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    pub buckets: [u64; BUCKETS],
    pub sum_s: f64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self::new()
    }
}

impl Histogram {
    #[must_use]
    pub const fn new() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum_ns: AtomicU64::new(0) }
    }

    pub fn observe(&self, duration: Duration) {
        let bucket = BOUNDS_S.partition_point(|bound| *bound < duration.as_secs_f64());
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_ns.fetch_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Performs an action, and records its duration if it succeeds.
    ///
    /// # Errors
    /// Returns the error of the action.
    pub async fn time<T, E>(&self, action: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let began = Instant::now();
        let done = action.await?;
        self.observe(began.elapsed());
        Ok(done)
    }

    #[must_use]
    pub fn counts(&self) -> Counts {
        let sum = Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed));
        let buckets = self.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed));
        Counts { buckets, sum_s: sum.as_secs_f64() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_successful_actions_are_recorded() {
        let histogram = Histogram::new();
        assert_eq!(histogram.time(async { Ok::<_, ()>(7) }).await, Ok(7));
        assert_eq!(histogram.time(async { Err::<(), _>("no") }).await, Err("no"));
        assert_eq!(histogram.counts().buckets.iter().sum::<u64>(), 1);
    }
}
