//! Measures the time from `stack deploy` until all services of a large stack run, and that of a second `up`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::docker::newest_compose;

use crate::swarm::{NETWORK, Swarm};
use crate::{OURS, times};

const STACK: &str = "many";
const UP_ROUNDS: usize = 9;

/// Deploys and removes the stack repeatedly.
pub fn run(swarm: &dyn Swarm, services: usize) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("compose.yml");
    let mut text = file(swarm, services)?;
    writeln!(text, "networks: {{default: {{external: true, name: {NETWORK}}}}}")?;
    std::fs::write(&path, text)?;
    let path = path.to_str().context("a path that is no text")?;
    let rounds = if swarm.name() == OURS { 5 } else { 2 };
    let mut measured = Vec::new();
    // Do not count the first round, in which the host does not have the network yet.
    for round in 0..=rounds {
        crate::turn()?;
        let began = Instant::now();
        swarm.deploy(path, STACK)?;
        for number in 0..services {
            swarm.await_running(&format!("{STACK}_s{number}"), 1, None)?;
        }
        let took = began.elapsed();
        eprintln!("{}: a stack of {services}: {took:.3?}", swarm.name());
        if round > 0 {
            measured.push(took);
        }
        swarm.cli(&["stack", "rm", STACK])?;
        swarm.await_empty()?;
    }
    times("stack", swarm.name(), &measured);
    Ok(())
}

/// Measures `up` for a project whose services run and have not changed, and then `run --rm` and `restart` for one of them.
/// The peer is `docker compose`.
pub fn unchanged(swarm: &dyn Swarm, services: usize) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("compose.yml");
    std::fs::write(&path, file(swarm, services)?)?;
    let project = ["-f", path.to_str().context("a path that is no text")?, "-p", STACK];
    let time = |words: &[&str]| {
        crate::turn()?;
        let mut command = swarm.command()?;
        if swarm.name() == OURS {
            command.arg("compose");
        } else {
            command = Command::new(newest_compose()?);
            command.env("DOCKER_HOST", format!("unix://{}", swarm.docker_socket()?.display()));
        }
        let began = Instant::now();
        let output = command.args(project).args(words).output()?;
        ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(began.elapsed())
    };
    let running =
        || Ok::<_, anyhow::Error>(BTreeSet::from_iter(swarm.cli(&["ps", "--quiet"])?.lines().map(str::to_owned)));
    time(&["up", "--wait"])?;
    let first = running()?;
    for (key, words) in [
        ("up", &["up", "-d"][..]),
        ("up-run", &["run", "--rm", "-T", "s0", "true"]),
        ("up-restart", &["restart", "-t", "0", "s0"]),
    ] {
        let measured: Vec<_> = (0..UP_ROUNDS).map(|_| time(words)).collect::<Result<_>>()?;
        let now = running()?;
        ensure!(now.len() == services && (key == "up-restart" || now == first), "containers have changed");
        times(key, swarm.name(), &measured);
    }
    Ok(())
}

fn file(swarm: &dyn Swarm, services: usize) -> Result<String> {
    let (mut text, image) = ("version: \"3.8\"\nservices:\n".to_owned(), swarm.image());
    for number in 0..services {
        writeln!(text, "  s{number}: {{image: \"{image}\", command: [sleep, \"100000\"], stop_grace_period: 100ms}}")?;
    }
    Ok(text)
}
