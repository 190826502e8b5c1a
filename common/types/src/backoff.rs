//! The arithmetic of delays that double. Each caller has its own limits, and decides when to start again.

use std::time::Duration;

/// Returns the delay that follows `delay`.
pub fn next(delay: Duration, max: Duration) -> Duration {
    nth(delay, 1, max)
}

/// Returns `first`, doubled this many times, but at most `max`.
pub fn nth(first: Duration, doublings: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_never_overflow() {
        let seconds = |doublings| nth(Duration::from_secs(3), doublings, Duration::from_secs(20)).as_secs();
        assert_eq!([0, 1, 2, 3, u32::MAX].map(seconds), [3, 6, 12, 20, 20]);
        assert_eq!(next(Duration::MAX, Duration::MAX), Duration::MAX);
    }
}
