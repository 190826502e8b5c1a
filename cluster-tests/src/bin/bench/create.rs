//! Measures the time from `service create` until all tasks run, on one host.

use std::time::Instant;

use anyhow::Result;

use crate::swarm::{NETWORK, Swarm};
use crate::{OURS, times};

/// Measured services: key, network, replicas, rounds for rswarm, and rounds for other systems, which need minutes for
/// the large ones.
const SHAPES: &[(&str, &str, usize, usize, usize)] = &[
    ("create-1-host", "host", 1, 20, 20),
    ("create-1-overlay", NETWORK, 1, 20, 20),
    ("create-100-host", "host", 100, 5, 1),
    ("create-100-overlay", NETWORK, 100, 5, 1),
];

/// Measures from the start of the command until the API reports all tasks as running.
pub fn run(swarm: &dyn Swarm) -> Result<()> {
    for (key, network, replicas, ours, theirs) in SHAPES {
        let rounds = if swarm.name() == OURS { ours } else { theirs };
        let count = replicas.to_string();
        let mut measured = Vec::new();
        // Do not count the first round, in which caches are cold and the host does not have the network yet.
        for round in 0..=*rounds {
            crate::turn()?;
            let service = format!("{key}-{round}");
            let began = Instant::now();
            swarm.create(&service, &["--network", network, "--replicas", &count])?;
            swarm.await_running(&service, *replicas, None)?;
            let took = began.elapsed();
            eprintln!("{}: {key}: {took:.3?}", swarm.name());
            if round > 0 {
                measured.push(took);
            }
            swarm.remove(&service)?;
        }
        times(key, swarm.name(), &measured);
    }
    Ok(())
}
