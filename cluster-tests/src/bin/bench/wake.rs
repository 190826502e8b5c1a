//! Measures the first request to nginx after it has scaled to zero.

use std::time::Duration;

use anyhow::{Result, ensure};
use rswarm_lab::cluster::{Cluster, load};

use crate::{OURS, note, times};

/// Each service gives one value per round, because falling asleep takes about half a minute.
const SERVICES: usize = 10;
const ROUNDS: usize = 2;

pub fn run() -> Result<()> {
    let cluster = Cluster::new(1, 0);
    let (host, client) = (cluster.host("m1"), cluster.lab.client());
    load(host, "nginx")?;
    let names: Vec<String> = (0..SERVICES).map(|number| format!("web-{number}")).collect();
    for name in &names {
        let flags = format!("--detach --name {name} --domain {name}.test,tls=off --autoscale min=0,idle=10s");
        cluster.create(&format!("{flags} nginx:1.22"));
        cluster.await_running(name, 1);
    }
    let through = format!("::{}:", host.address());
    let mut measured = Vec::new();
    for _ in 0..ROUNDS {
        for name in &names {
            cluster.until(&format!("{name} sleeps"), || cluster.tasks(name).is_empty());
        }
        for name in &names {
            let url = format!("http://{name}.test/");
            let words = ["curl", "-fsS", "--write-out", "\n%{time_total}", "--connect-to", &through, &url];
            let text = client.exec(&words)?.text()?;
            ensure!(text.contains("<title>nginx"), "{name} sent another page: {text}");
            let took = Duration::try_from_secs_f64(text.lines().last().unwrap_or_default().trim().parse()?)?;
            eprintln!("{OURS}: {name}: {took:.3?}");
            measured.push(took);
        }
    }
    times("wake", OURS, &measured);
    note("wake: one node that has the image; curl's time for the whole request, without TLS");
    Ok(())
}
