//! Measures the CPU time and the memory of managers that have nothing to do.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::rswarm::Rswarm;
use crate::swarm::{NETWORK, Quorum as _, Swarm as _};
use crate::{OURS, cpu_time, values};

const TASKS: usize = 5;
/// Time in which the work that follows the start of the tasks ends.
const SETTLE: Duration = Duration::from_secs(5);
/// Length of one measurement. The leader's rarest regular work has this period.
const WINDOW: Duration = Duration::from_secs(10);
const WINDOWS: usize = 3;

/// Starts a few tasks, and observes the daemons of all managers.
pub fn run(swarm: &Rswarm) -> Result<()> {
    swarm.create("idle", &["--network", NETWORK, "--replicas", &TASKS.to_string()])?;
    swarm.await_running("idle", TASKS, None)?;
    std::thread::sleep(SETTLE);
    let leader = swarm.leader("m1")?;
    let mut names = swarm.members();
    names.sort_by_key(|name| *name != leader);
    let daemons: Vec<u32> = names.iter().map(|name| swarm.lab().host(name).daemon_pid()).collect::<Result<_>>()?;
    let spent = || daemons.iter().map(|pid| cpu_time(*pid)).collect::<Result<Vec<_>>>();
    let (mut of_leader, mut of_others) = (Vec::new(), Vec::new());
    for _ in 0..WINDOWS {
        let (began, before) = (Instant::now(), spent()?);
        std::thread::sleep(WINDOW);
        let share = |(after, before): (Duration, Duration)| (after - before).div_duration_f64(began.elapsed()) * 100.0;
        let mut shares = spent()?.into_iter().zip(before).map(share);
        of_leader.extend(shares.next());
        of_others.extend(shares);
    }
    ensure!(swarm.leader("m1")? == leader, "the leader has changed while the cluster was idle");
    values("idle-leader", OURS, "%", of_leader.into_iter());
    values("idle-follower", OURS, "%", of_others.into_iter());
    for (key, line) in [("idle-memory", "VmRSS:"), ("idle-private", "RssAnon:")] {
        let memory: Vec<f64> = daemons.iter().map(|pid| crate::status_mb(*pid, line)).collect::<Result<_>>()?;
        values(key, OURS, "MB", memory.into_iter());
    }
    Ok(())
}
