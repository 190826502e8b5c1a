//! Measures what the samples for the dashboard's charts cost a node with 100 containers.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_types::load::STEP_MS;

use crate::{OURS, values};

const SERVICES: usize = 10;
const TASKS: usize = 10;
const STEP: Duration = Duration::from_millis(STEP_MS);
const SAMPLES: usize = 5;

/// Reads the durations that the daemon records. They include waits, so they are an upper limit for the CPU time.
pub fn run() -> Result<()> {
    let cluster = Cluster::with(1, 0, &["--metrics-addr", "127.0.0.1:9323"]);
    for number in 0..SERVICES {
        let flags = format!("--name idle-{number} --replicas {TASKS} --stop-grace-period 100ms");
        cluster.create(&format!("{flags} {BUSYBOX} sleep 100000"));
        cluster.await_running(&format!("idle-{number}"), TASKS);
    }
    let recorded = || -> Result<(f64, f64)> {
        let page = cluster.manager().curl("http://127.0.0.1:9323/metrics")?;
        let value = |name: &str| -> Result<f64> {
            let text = page.lines().find_map(|line| line.strip_prefix(name));
            Ok(text.with_context(|| format!("no metric {name}"))?.trim().parse()?)
        };
        Ok((value("rswarm_load_sample_seconds_sum")?, value("rswarm_load_sample_seconds_count")?))
    };
    let (mut before, mut shares) = (recorded()?, Vec::new());
    for _ in 0..SAMPLES {
        std::thread::sleep(STEP);
        let now = recorded()?;
        if now.1 > before.1 {
            shares.push((now.0 - before.0) / (now.1 - before.1) / STEP.as_secs_f64() * 100.0);
        }
        before = now;
    }
    anyhow::ensure!(!shares.is_empty(), "the daemon took no sample");
    values("samples", OURS, "%", shares.into_iter());
    Ok(())
}
