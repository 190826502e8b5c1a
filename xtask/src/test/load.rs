//! Chooses how many clusters run at the same time.
//!
//! A cluster of the debug build needs CPU time even while it waits. If too many share a processor, their heartbeats leave
//! little for the tests, and the whole run takes longer.

use std::time::Duration;

use crate::times::{TICKS_PER_S, Ticks};

/// Number of clusters on a machine with two or more idle processors.
pub const LABS_MAX: u64 = 6;
const LABS_PER_IDLE_CPU: u64 = 3;
const SAMPLE_S: u64 = 2;

/// Returns the number of clusters for the processors that other work leaves idle now.
pub fn labs_at_once() -> u64 {
    let read = || Ticks::read().map(|ticks| ticks.idle);
    let before = read();
    std::thread::sleep(Duration::from_secs(SAMPLE_S));
    before.zip(read()).map_or(LABS_MAX, |(before, after)| labs_for(after.saturating_sub(before)))
}

fn labs_for(idle_ticks: u64) -> u64 {
    (idle_ticks * LABS_PER_IDLE_CPU).div_ceil(SAMPLE_S * TICKS_PER_S).clamp(LABS_PER_IDLE_CPU, LABS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_machine_runs_fewer_clusters() {
        assert_eq!([0, 195, 390, 3_200].map(labs_for), [3, 3, 6, 6]);
    }
}
