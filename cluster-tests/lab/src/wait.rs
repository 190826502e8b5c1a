//! Waits for a condition.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Shortest and longest pause between two checks. Most checks run a command, which takes CPU time from the clusters, so
/// the pause grows with the time that has passed.
const PERIOD: Duration = Duration::from_millis(25);
const PERIOD_MAX: Duration = Duration::from_millis(250);

/// Limit for each step of a lab's removal. On a busy machine, the kernel needs long to flush a killed container's files.
pub(crate) const REMOVAL_WAIT: Duration = Duration::from_secs(240);

/// Factor for all time limits, from `RSWARM_TEST_PATIENCE`. Emulated machines need more time.
pub fn patience() -> u32 {
    std::env::var("RSWARM_TEST_PATIENCE").ok().and_then(|times| times.parse().ok()).unwrap_or(1)
}

/// Waits until `condition` is true. Prints and returns how long that took.
///
/// Use generous time limits. Benchmarks check whether something is fast enough, not tests.
///
/// # Errors
/// Returns an error if the condition is not true within `deadline`.
pub fn until(what: &str, deadline: Duration, mut condition: impl FnMut() -> bool) -> Result<Duration> {
    let (began, deadline) = (Instant::now(), deadline * patience());
    loop {
        if condition() {
            let took = began.elapsed();
            eprintln!("lab: {what}: after {:.3} s", took.as_secs_f64());
            return Ok(took);
        }
        if began.elapsed() >= deadline {
            bail!("{what}: not within {:.1} s", deadline.as_secs_f64());
        }
        std::thread::sleep((began.elapsed() / 8).clamp(PERIOD, PERIOD_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_returns_when_its_condition_holds_and_fails_otherwise() {
        let mut left = 3;
        let took = until("counted down", Duration::from_secs(5), || {
            left -= 1;
            left == 0
        });
        assert!(took.unwrap() >= 2 * PERIOD);
        let error = until("pigs fly", Duration::ZERO, || false).unwrap_err();
        assert_eq!(error.to_string(), "pigs fly: not within 0.0 s");
    }
}
