//! Runs many short tasks with deploys, logs and `exec`, and checks that memory, descriptors and disk use level off.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster};

use crate::{note, status_mb};

const PROCESSES: [&str; 3] = ["daemon", "netd", "edge"];
const LEDGER: &str = "/var/lib/rswarm/ledger";
const TASKS_PER_ROUND: usize = 250;
/// Size of a variable that each deploy changes. The worker's ledger stores it.
const LARGE_BYTES: usize = 100_000;
/// A cycle lasts from one rebuild of the worker's ledger to the next. The run has two, after the first rebuild.
const REBUILDS: usize = 3;
/// The mean of the second cycle may exceed that of the first by this share, and by this many MB or descriptors.
const GROWTH_MAX: f64 = 0.05;
const SLACK: f64 = 0.5;

/// The value of each figure after each round.
type Series = BTreeMap<String, Vec<f64>>;

pub fn run(tasks_max: usize) -> Result<()> {
    let (cluster, mut series) = (Cluster::new(1, 1), Series::new());
    let worker = cluster.host(cluster.names().last().context("the cluster has no worker")?);
    // A rebuild replaces the ledger's folder.
    let ledger = || worker.exec(&["stat", "-c", "%i", LEDGER])?.text();
    let (mut folder, mut rebuilt_in) = (ledger()?, Vec::new());
    for number in 0..tasks_max / TASKS_PER_ROUND {
        round(&cluster, number)?;
        cluster.names().try_for_each(|name| sample(cluster.host(name), &mut series))?;
        let latest: Vec<_> =
            series.iter().filter_map(|(name, all)| Some(format!("{name} {:.1}", all.last()?))).collect();
        eprintln!("{} tasks: {}", (number + 1) * TASKS_PER_ROUND, latest.join("; "));
        if std::mem::replace(&mut folder, ledger()?) != folder {
            rebuilt_in.push(number);
        }
        if rebuilt_in.len() == REBUILDS {
            break;
        }
    }
    let [first, second, end] = rebuilt_in[..] else { bail!("{tasks_max} tasks were too few for two whole cycles") };
    note(&format!(
        "ageing: cycles of {} and {} tasks",
        (second - first) * TASKS_PER_ROUND,
        (end - second) * TASKS_PER_ROUND
    ));
    let mut growing = Vec::new();
    for (name, all) in &series {
        // Logs grow until their next snapshot, and free memory is released in steps, so single samples say little.
        let [early, late] =
            [&all[first..second], &all[second..end]].map(|part| part.iter().sum::<f64>() / part.len() as f64);
        note(&format!("ageing: {name}: on average {early:.1} in the first cycle, and {late:.1} in the second"));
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
    for (name, folder) in [("ledger", LEDGER), ("disk", "/var/lib/rswarm"), ("run folder", "/run/rswarm")] {
        // Files come and go meanwhile, so the exit code says nothing.
        let said = host.exec(&["du", "-sxB1", folder])?.stdout;
        add(format!("{name} MB"), said.split('\t').next().unwrap_or_default().parse::<f64>()? / 1e6);
    }
    Ok(())
}
