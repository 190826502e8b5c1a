//! Measures a host with many containers, each on two networks: the cost of one more container, and whether everything
//! still works.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::cluster::{self, HTTPD};

use crate::rswarm::Rswarm;
use crate::swarm::{Quorum as _, Swarm as _, await_until};
use crate::{OURS, cpu_time, note, times, values};

/// Number of tasks per service.
const TASKS: usize = 20;
/// Maximum number of services on the same two networks, because a bridge in the kernel has only 1,023 ports.
const SERVICES_MAX: usize = 40;
/// Number of measurements for one more container.
const ROUNDS: u32 = 5;
/// How long the idle daemon is observed.
const IDLE: Duration = Duration::from_secs(20);

/// Starts this many containers on the host.
pub fn run(swarm: &Rswarm, containers: usize) -> Result<()> {
    let count = containers.div_ceil(TASKS);
    for number in 0..2 * count.div_ceil(SERVICES_MAX) {
        // Use larger subnets, because the default has only 254 addresses.
        let (name, subnet) = (format!("dense-{number}"), format!("10.{}.0.0/16", 120 + number));
        swarm.cli(&["network", "create", "--driver", "overlay", "--subnet", &subnet, &name])?;
    }
    let host = swarm.lab().host("m1");
    let server: Vec<&str> = HTTPD.split(' ').collect();
    // The image is already loaded, so no registry is needed.
    let create_web = ["service", "create", "--quiet", "--no-resolve-image", "--name", "web"];
    let web = [&create_web[..], &["--network", "dense-0", "--publish", "8080:80"]].concat();
    swarm.cli(&[&web[..], &[swarm.image()], &server].concat())?;
    one_more(swarm, "density-first")?;

    let (before, began) = (available_bytes()?, Instant::now());
    let services: Vec<String> = (0..count).map(|number| format!("idle-{number}")).collect();
    for (number, name) in services.iter().enumerate() {
        create(swarm, name, 2 * (number / SERVICES_MAX), TASKS)?;
    }
    for name in &services {
        swarm.await_running(name, TASKS, None)?;
    }
    let there = services.len() * TASKS;
    #[expect(clippy::cast_precision_loss, reason = "a figure for people")]
    let each = there as f64;
    times("density-start", OURS, &[began.elapsed().div_f64(each)]);
    let used = before.saturating_sub(available_bytes()?);
    #[expect(clippy::cast_precision_loss, reason = "a figure for people")]
    values("density-memory", OURS, "MiB", [used as f64 / each / f64::from(1 << 20)].into_iter());

    one_more(swarm, "density-next")?;
    works(swarm, "with all of them")?;
    let daemon = host.daemon_pid()?;
    let spent = processor_seconds(daemon)?;
    std::thread::sleep(IDLE);
    let share = (processor_seconds(daemon)? - spent) / IDLE.as_secs_f64() * 100.0;
    values("density-idle", OURS, "%", [share].into_iter());

    let began = Instant::now();
    host.sigkill_daemon()?;
    cluster::start(host)?;
    await_until("the host is whole again", || swarm.is_whole())?;
    one_more(swarm, "density-after")?;
    note(&format!("density: a daemon that was killed started {ROUNDS} more after {:.1?}", began.elapsed()));
    works(swarm, "after a restart of the daemon")?;
    let left = swarm.containers("m1")?;
    ensure!(left > there, "{left} of {there} containers are left after a restart of the daemon");

    let began = Instant::now();
    for name in services.iter().map(String::as_str).chain(["web"]) {
        swarm.cli(&["service", "rm", name])?;
    }
    await_until("the containers are gone", || swarm.containers("m1").is_ok_and(|count| count == 0))?;
    times("density-stop", OURS, &[began.elapsed().div_f64(each)]);
    Ok(())
}

/// Creates a service on the network with this number and the next one.
fn create(swarm: &Rswarm, name: &str, network: usize, tasks: usize) -> Result<()> {
    let (one, other) = (format!("dense-{network}"), format!("dense-{}", network + 1));
    swarm.create(name, &["--network", &one, "--network", &other, "--replicas", &tasks.to_string()])
}

/// Measures the time from the command until one more container runs, and the daemon's CPU time from its creation to its
/// removal.
fn one_more(swarm: &Rswarm, key: &str) -> Result<()> {
    let daemon = swarm.lab().host("m1").daemon_pid()?;
    let mut measured = Vec::new();
    let mut spent = 0.0;
    for round in 0..=ROUNDS {
        let name = format!("{key}-{round}");
        let began = Instant::now();
        if round == 1 {
            spent = processor_seconds(daemon)?;
        }
        create(swarm, &name, 0, 1)?;
        swarm.await_running(&name, 1, None)?;
        // Do not count the first round, in which the host does not have the network yet.
        if round > 0 {
            measured.push(began.elapsed());
        }
        swarm.cli(&["service", "rm", &name])?;
    }
    times(key, OURS, &measured);
    let each = (processor_seconds(daemon)? - spent) * 1e3 / f64::from(ROUNDS);
    note(&format!("{key}: {each:.0} ms of the daemon's processor time for each"));
    Ok(())
}

/// Checks names, published ports and `rswarm doctor`.
fn works(swarm: &Rswarm, when: &str) -> Result<()> {
    let host = swarm.lab().host("m1");
    let server = host.container_processes("httpd").into_iter().next().context("no httpd runs")?;
    let pid = server.pid.to_string();
    let ask = ["nsenter", "--target", &pid, "--mount", "--net", "--", "nslookup", "idle-0"];
    let answer = swarm.lab().client().exec(&ask)?.text().with_context(|| format!("a name {when}"))?;
    ensure!(answer.contains("10.120."), "{when} idle-0 is {answer}");
    let url = format!("http://{}:8080/cgi-bin/hostname", host.address());
    swarm.lab().client().curl(&url).with_context(|| format!("a published port {when}"))?;
    let began = Instant::now();
    let doctor = host.rswarm(&["doctor"])?;
    ensure!(doctor.is_success(), "doctor {when}:\n{}{}", doctor.stdout, doctor.stderr);
    note(&format!("density: doctor {when} took {:.1?}", began.elapsed()));
    Ok(())
}

/// Returns the memory that is available without swapping. File caches count as available.
fn available_bytes() -> Result<u64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")).context("no MemAvailable")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}

fn processor_seconds(pid: u32) -> Result<f64> {
    Ok(cpu_time(pid)?.as_secs_f64())
}
