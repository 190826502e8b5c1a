//! Waits for the programs in new containers to finish starting.
//!
//! A task counts as running as soon as its first process exists. On a busy machine, it can take seconds more until a
//! server listens, or a shell has written its file. Whatever the program is, it has got that far when all its threads wait
//! for something. The kernel shows this, so a test can still demand that its first request succeeds.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;

use super::{cgroup, patience, until};

const DEADLINE: Duration = Duration::from_secs(90);
/// CPU time after which a program that never waits counts as started, in hundredths of a second.
const BUSY_TICKS: u64 = 30;

static STARTED: Mutex<BTreeSet<Run>> = Mutex::new(BTreeSet::new());

/// One program in a container. A restarted container has another thread.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    cgroup: PathBuf,
    first_thread: u32,
    /// The runtime also waits in this thread, before it starts the container's program there.
    program: Option<PathBuf>,
}

/// A thread's state and counters, from `/proc`.
#[derive(Debug, PartialEq)]
struct Thread {
    id: u32,
    /// The thread runs, or only waits for a processor or a disk.
    is_working: bool,
    /// How often the thread has gone to sleep.
    sleeps: u64,
    /// CPU time of its process and of that process's ended children.
    ticks: u64,
}

/// Waits until the programs in all containers of a lab have finished starting.
///
/// # Errors
/// Returns an error if the time runs out.
pub fn await_programs(lab: &str) -> Result<()> {
    let started = || STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    for container in cgroup::containers(lab)? {
        let Some(first) = cgroup::thawed_threads(&container).into_iter().min() else { continue };
        let program = fs::read_link(format!("/proc/{first}/exe")).ok();
        let key = Run { cgroup: container.clone(), first_thread: first, program };
        if !started().contains(&key) && !has_started(&container) {
            until(&format!("the program in {} has started", container.display()), DEADLINE, || {
                has_started(&container)
            })?;
        }
        started().insert(key);
    }
    Ok(())
}

fn has_started(container: &Path) -> bool {
    let look = || cgroup::thawed_threads(container).into_iter().map(Thread::read).collect::<Option<Vec<_>>>();
    let Some(threads) = look() else { return false };
    let is_busy = threads.iter().any(|thread| thread.ticks >= BUSY_TICKS * u64::from(patience()));
    // While this process reads one thread after the other, a later one may wake an earlier one. The second look shows that.
    is_busy || (threads.iter().all(|thread| !thread.is_working) && look() == Some(threads))
}

impl Thread {
    /// Returns `None` if the thread has ended.
    fn read(id: u32) -> Option<Thread> {
        // The name of a thread need not be UTF-8.
        let read = |file| Some(String::from_utf8_lossy(&fs::read(format!("/proc/{id}/{file}")).ok()?).into_owned());
        Thread::parse(id, &read("stat")?, &read("status")?)
    }

    fn parse(id: u32, stat: &str, status: &str) -> Option<Thread> {
        let after_name: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let (state, times) = (after_name.first()?, after_name.get(11..15)?);
        let sleeps = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        Some(Thread {
            id,
            is_working: ["R", "D"].contains(state),
            sleeps: sleeps.trim().parse().ok()?,
            ticks: times.iter().map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_waits_for_the_disk_is_still_working() {
        let status = "Name:\tsh\nvoluntary_ctxt_switches:\t7\nnonvoluntary_ctxt_switches:\t9\n";
        for (state, is_working) in [("D", true), ("R", true), ("S", false), ("T", false)] {
            let stat = format!("42 (a) b) {state} 1 1 1 0 -1 64 500 600 700 800 1 2 3 4 20 0");
            assert_eq!(Thread::parse(42, &stat, status), Some(Thread { id: 42, is_working, sleeps: 7, ticks: 10 }));
        }
    }
}
