//! Measures the time from `exec` to the first byte of the output.

use std::io::Read as _;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::swarm::Swarm;
use crate::times;

const ROUNDS: usize = 50;

/// Measures a container on the node that receives the command, and one on another node if there is one.
pub fn run(swarm: &dyn Swarm) -> Result<()> {
    let here = swarm.members().first().copied();
    let there = swarm.workers().first().copied();
    for (key, host) in [("exec-here", here), ("exec-there", there)] {
        let Some(host) = host else { continue };
        let place = format!("node.hostname=={host}");
        swarm.create(key, &["--network", "host", "--constraint", &place])?;
        swarm.await_running(key, 1, None)?;
        let container = swarm.container(key)?;
        let mut measured = Vec::new();
        // Do not count the first round, in which caches are cold.
        for round in 0..=ROUNDS {
            crate::turn()?;
            let began = Instant::now();
            let mut command = swarm.command()?;
            let mut child = command.args(["exec", &container, "echo", "x"]).stdout(Stdio::piped()).spawn()?;
            let mut first = [0];
            let got = child.stdout.take().map_or(Ok(0), |mut output| output.read(&mut first))?;
            let took = began.elapsed();
            ensure!(child.wait()?.success() && got == 1, "{}: exec in {container} failed", swarm.name());
            if round > 0 {
                measured.push(took);
            }
        }
        times(key, swarm.name(), &measured);
        swarm.remove(key)?;
    }
    Ok(())
}
