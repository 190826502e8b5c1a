//! Keeps the daemon's memory close to what it uses. glibc returns only the end of a heap to the kernel, so every heap
//! would stay at the size of its worst moment.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const PERIOD: Duration = Duration::from_secs(5);
/// Maximum time between two releases. Freed memory stays resident, so the size does not show the end of a long peak.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Allows one heap for each thread of the runtime, and two more. By default, the short-lived threads for disks and
/// containers spread their allocations over eight heaps per core.
pub fn limit_arenas() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    rswarm_runtime::limit_arenas(u16::try_from(cores + 2).unwrap_or(u16::MAX));
}

/// Releases free memory whenever the daemon has grown by a tenth, once more when it has stopped growing, and after
/// [`PAUSE_MAX`] at the latest.
pub async fn keep_small(stop: CancellationToken) {
    let (mut after_release, mut was_growing, mut released) = (0, false, Instant::now());
    while stop.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some() {
        let is_growing = private_pages().is_some_and(|pages| pages > after_release + after_release / 10);
        let is_due = is_growing || was_growing || released.elapsed() >= PAUSE_MAX;
        if is_due && tokio::task::spawn_blocking(rswarm_runtime::release_free_memory).await.is_ok() {
            (after_release, released) = (private_pages().unwrap_or(after_release), Instant::now());
        }
        was_growing = is_growing;
    }
}

fn private_pages() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let field = |at| text.split(' ').nth(at)?.parse::<u64>().ok();
    let (resident, shared) = (field(1)?, field(2)?);
    resident.checked_sub(shared)
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn free_memory_between_live_allocations_returns_to_the_kernel_after_short_and_long_peaks() {
        for (peak, wait) in [(Duration::ZERO, 2 * PERIOD), (4 * PERIOD, PAUSE_MAX + PERIOD)] {
            let mut keeping = std::pin::pin!(keep_small(CancellationToken::new()));
            let blocks: Vec<Vec<u8>> = (0..1_000).map(|_| vec![1; 100_000]).collect();
            let full = private_pages().unwrap();
            tokio::time::timeout(peak, &mut keeping).await.unwrap_err();
            let live: Vec<Vec<u8>> = blocks.into_iter().rev().step_by(20).collect();
            tokio::time::timeout(wait, keeping).await.unwrap_err();
            assert!(private_pages().unwrap() < full / 2, "after a peak of {peak:?}");
            std::hint::black_box(live);
        }
    }
}
