//! Ends a stall for lack of memory.
//!
//! Without swap, the kernel kills nothing as long as it can drop the code of running programs, which they read again at
//! once. The whole host then stands still for minutes, this daemon too. A thread with little code of its own notices that.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rswarm_metrics::{Room, host_file};
use rswarm_runtime::Runtime;

use super::rules;

/// Time between two readings, and while memory is tight.
const PERIOD: Duration = Duration::from_secs(1);
const TIGHT_PERIOD: Duration = Duration::from_millis(100);
/// Time in which the memory of a killed process returns.
const AFTER_KILL: Duration = Duration::from_secs(2);

/// The thread ends when this is dropped.
pub struct Guard(#[expect(dead_code, reason = "its end stops the thread")] mpsc::Sender<()>);

pub fn guard(runtime: Runtime) -> Guard {
    let (alive, ended) = mpsc::channel();
    let watch = move || {
        let (mut pause, mut last) = (PERIOD, None::<(Instant, Duration)>);
        while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let memory = Room::of_memory_and_swap();
            pause = if rules::is_tight(memory) { TIGHT_PERIOD } else { PERIOD };
            let now = rules::is_nearly_gone(memory).then(stalled).flatten().map(|total| (Instant::now(), total));
            let (Some((since, before)), Some((at, total))) = (last, now) else {
                last = now;
                continue;
            };
            match rules::is_stalled(at - since, total.saturating_sub(before)) {
                None => {}
                Some(false) => last = now,
                Some(true) => {
                    (last, pause) = (None, AFTER_KILL);
                    match runtime.kill_for_memory() {
                        Ok(id) => tracing::warn!(container.id = id, "the host stalls for lack of memory"),
                        Err(error) => tracing::warn!(%error, "cannot end a stall for lack of memory; retrying"),
                    }
                }
            }
        }
    };
    if let Err(error) = std::thread::Builder::new().name("memory-stall".into()).spawn(watch) {
        tracing::warn!(%error, "cannot watch for stalls for lack of memory");
    }
    Guard(alive)
}

/// Reads the total time in which some process has waited for memory. Not all kernels count it.
fn stalled() -> Option<Duration> {
    let text = host_file("/proc/pressure/memory");
    text.lines().next()?.rsplit_once("total=")?.1.parse().ok().map(Duration::from_micros)
}
