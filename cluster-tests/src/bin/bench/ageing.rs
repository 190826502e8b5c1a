//! Runs many short tasks with deploys, logs and `exec`, and checks that memory, descriptors and disk use level off.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster};

use crate::{note, status_mb};

const PROCESSES: [&str; 3] = ["daemon", "netd", "edge"];
const TASKS_PER_ROUND: usize = 250;
/// Size of a variable that each deploy changes. The worker's ledger stores it.
const LARGE_BYTES: usize = 100_000;
/// The mean of the last quarter may exceed that of the third by this share, and by this many MB or descriptors.
const GROWTH_MAX: f64 = 0.05;
const SLACK: f64 = 0.5;

/// The value of each figure after each round.
type Series = BTreeMap<String, Vec<f64>>;

pub fn run(tasks: usize) -> Result<()> {
    let rounds = tasks / TASKS_PER_ROUND;
    ensure!(rounds >= 4, "--tasks must be at least {}", 4 * TASKS_PER_ROUND);
    let (cluster, mut series) = (Cluster::new(1, 1), Series::new());
    for number in 0..rounds {
        round(&cluster, number)?;
        cluster.names().try_for_each(|name| sample(cluster.host(name), &mut series))?;
        let latest: Vec<_> =
            series.iter().filter_map(|(name, all)| Some(format!("{name} {:.1}", all.last()?))).collect();
        eprintln!("{} tasks: {}", (number + 1) * TASKS_PER_ROUND, latest.join("; "));
    }
    let mut growing = Vec::new();
    for (name, all) in &series {
        // Logs grow until their next snapshot, and free memory is released in steps, so single samples say little.
        let [early, late] = [&all[all.len() / 2..all.len() * 3 / 4], &all[all.len() * 3 / 4..]]
            .map(|part| part.iter().sum::<f64>() / part.len() as f64);
        note(&format!("ageing: {name}: on average {early:.1} in the third quarter, and {late:.1} in the last"));
        growing.extend((late > early * (1.0 + GROWTH_MAX) + SLACK).then_some(name.as_str()));
    }
    ensure!(growing.is_empty(), "still growing: {}", growing.join("; "));
    Ok(())
}

fn round(cluster: &Cluster, number: usize) -> Result<()> {
    let (file, large) = (cluster.manager().log("stack"), "x".repeat(LARGE_BYTES));
    let on_worker = "placement: {constraints: [node.role==worker]}";
    let network = if number.is_multiple_of(4) { "default" } else { "host" };
    let text = format!(
        "networks: {{host: {{external: true}}}}
services:
  web:
    image: {BUSYBOX}
    command: httpd -f -h /www
    stop_signal: SIGKILL
    environment: {{LARGE: {large}{number}}}
    x-rswarm: {{domain: ['web.localhost:80,tls=off']}}
    deploy: {{{on_worker}, update_config: {{monitor: 1ms}}}}
  job:
    image: {BUSYBOX}
    command: echo {number}
    networks: [{network}]
    deploy: {{{on_worker}, mode: replicated-job, replicas: {TASKS_PER_ROUND}}}
"
    );
    std::fs::write(&file, text)?;
    let script = &format!(
        "rswarm stack deploy -q --resolve-image never -c $0 old
        test $(rswarm service logs --raw old_job | grep -cx {number}) -ge {TASKS_PER_ROUND}
        rswarm service create -qd --no-resolve-image --name brief{number} --constraint node.role==worker \\
            --network old_default --stop-signal KILL {BUSYBOX} sleep 600
        for each in 1 2 3 4 5; do
            rswarm exec old_web true
            curl -fsS --unix-socket /run/rswarm/docker.sock 'http://docker/services/old_web/logs?stdout=1'
        done
        curl -fsS --retry 5 --retry-all-errors http://web.localhost/
        rswarm service rm brief{number}"
    );
    let words = ["sh", "-ec", script, file.to_str().context("a path that is no text")?];
    cluster.manager().exec_within(&words, Duration::from_secs(600))?.text().map(drop)
}

fn sample(host: &Host, series: &mut Series) -> Result<()> {
    let mut add = |what: String, value| series.entry(format!("{} {what}", host.name())).or_default().push(value);
    let daemon = host.daemon_pid()?.to_string();
    for name in PROCESSES {
        let found =
            host.exec(&["pgrep", "-o", "--ns", &daemon, "--nslist", "uts", "-f", &format!("^[^ ]* {name} ")])?;
        let pid = if name == "daemon" { daemon.parse()? } else { found.text()?.trim().parse()? };
        add(format!("{name} MB"), status_mb(pid, "RssAnon:")?);
        add(format!("{name} descriptors"), std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64);
    }
    for (name, folder) in
        [("ledger", "/var/lib/rswarm/ledger"), ("disk", "/var/lib/rswarm"), ("run folder", "/run/rswarm")]
    {
        // Files come and go meanwhile, so the exit code says nothing.
        let said = host.exec(&["du", "-sxB1", folder])?.stdout;
        add(format!("{name} MB"), said.split('\t').next().unwrap_or_default().parse::<f64>()? / 1e6);
    }
    Ok(())
}
