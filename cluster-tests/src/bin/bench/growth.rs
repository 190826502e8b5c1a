//! Measures by which factor the daemons' CPU time grows with ten times the projects, volumes and backups.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use rswarm_cluster_tests::growth::{MANAGER, Projects, WORKER};

use crate::{OURS, cpu_time, note, values};

const SIZES: [usize; 2] = [10, 100];
const KEYS: [&str; 6] =
    ["growth-idle-leader", "growth-idle-worker", "growth-status", "growth-status-worker", "growth-up", "growth-new-up"];
/// Time in which the work that follows the last backup ends.
const SETTLE: Duration = Duration::from_secs(10);
/// A multiple of the periods of the daemons' regular work.
const IDLE: Duration = Duration::from_secs(30);
const ROUNDS: usize = 5;

/// A value for the manager, and one for the worker.
type Pair = [f64; 2];

pub fn run() -> Result<()> {
    let mut projects = Projects::new(|_| {})?;
    let (small, large) = (costs(&mut projects, SIZES[0])?, costs(&mut projects, SIZES[1])?);
    for (key, (small, large)) in KEYS.into_iter().zip(small.into_iter().zip(large)) {
        values(key, OURS, "x", [large / small].into_iter());
        note(&format!("{key}: {small:.1} ms with {} projects, and {large:.1} ms with {}", SIZES[0], SIZES[1]));
    }
    Ok(())
}

/// Returns the milliseconds of CPU time for each of [`KEYS`]. Those of idle daemons are for one second.
fn costs(projects: &mut Projects, size: usize) -> Result<[f64; KEYS.len()]> {
    projects.grow_to(size)?;
    sleep(SETTLE);
    let daemons = [projects.cluster.host(MANAGER).daemon_pid()?, projects.cluster.host(WORKER).daemon_pid()?];
    let idle = cost(daemons, [0.0; 2], || sleep(IDLE))?.map(|ms| ms / IDLE.as_secs_f64());
    let status = median(|| cost(daemons, idle, || drop(projects.cluster.run("status"))))?;
    let [unchanged, _] = median(|| cost(daemons, idle, || projects.up(0, "")))?;
    let [new, _] = median(|| projects.write_next().and_then(|next| cost(daemons, idle, || projects.up(next, ""))))?;
    Ok([idle[0], idle[1], status[0], status[1], unchanged, new])
}

/// Returns the CPU time of the daemons during some work, without the idle cost of the time that it takes.
fn cost(daemons: [u32; 2], idle: Pair, work: impl FnOnce()) -> Result<Pair> {
    let read = || anyhow::Ok([cpu_time(daemons[0])?, cpu_time(daemons[1])?]);
    let (began, before) = (Instant::now(), read()?);
    work();
    let (seconds, after) = (began.elapsed().as_secs_f64(), read()?);
    Ok([0, 1].map(|at| after[at].saturating_sub(before[at]).as_secs_f64() * 1e3 - idle[at] * seconds))
}

fn median(round: impl FnMut() -> Result<Pair>) -> Result<Pair> {
    let mut all: Vec<Pair> = std::iter::repeat_with(round).take(ROUNDS).collect::<Result<_>>()?;
    Ok([0, 1].map(|at| {
        all.sort_by(|one, other| one[at].total_cmp(&other[at]));
        all[ROUNDS / 2][at]
    }))
}
