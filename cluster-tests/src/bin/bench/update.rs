//! Measures rolling updates, from the command until the service reports the update as complete.

use std::time::Instant;

use anyhow::{Result, bail};

use crate::swarm::{NETWORK, PATIENCE, Swarm};
use crate::{OURS, times};

/// Key, update order, and number of slots to update at the same time; 0 = all.
const SHAPES: &[(&str, &str, &str)] = &[
    ("update-stop-1", "stop-first", "1"),
    ("update-stop-5", "stop-first", "5"),
    ("update-stop-all", "stop-first", "0"),
    ("update-start-1", "start-first", "1"),
    ("update-start-5", "start-first", "5"),
    ("update-start-all", "start-first", "0"),
];

/// Measures updates that replace all tasks of a service, with each of [`SHAPES`].
pub fn run(swarm: &dyn Swarm, replicas: usize) -> Result<()> {
    let rounds = if swarm.name() == OURS { 5 } else { 1 };
    let count = replicas.to_string();
    for (key, order, parallelism) in SHAPES {
        // Monitor new tasks only for 1 ms, so that the measurement does not include this time.
        let how = ["--update-order", order, "--update-parallelism", parallelism, "--update-monitor", "1ms"];
        swarm.create(key, &[&["--network", NETWORK, "--replicas", &count], &how[..]].concat())?;
        swarm.await_running(key, replicas, None)?;
        let mut measured = Vec::new();
        for _ in 0..rounds {
            crate::turn()?;
            let began = Instant::now();
            swarm.cli(&["service", "update", "--detach", "--quiet", "--no-resolve-image", "--force", key])?;
            while !swarm.is_updated(key)? {
                if began.elapsed() > PATIENCE {
                    bail!("{}: {key} is not updated after {PATIENCE:?}", swarm.name());
                }
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            let took = began.elapsed();
            eprintln!("{}: {key}: {took:.3?}", swarm.name());
            measured.push(took);
            swarm.await_running(key, replicas, None)?;
        }
        times(key, swarm.name(), &measured);
        swarm.remove(key)?;
    }
    Ok(())
}
