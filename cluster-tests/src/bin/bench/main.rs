//! Benchmark program: `bench ROW WHO` measures one group of values for one system. `cargo xtask bench` builds
//! everything, runs all groups and formats the output as a table.
//!
//! Each measurement is a line with `result`, the key, the name of the system, the unit, and all values, separated by
//! tabs. Lines that start with `note` are notes.
#![expect(clippy::print_stdout, reason = "its output is read by cargo xtask bench")]

mod address;
mod ageing;
mod breadth;
mod build;
mod containers;
mod create;
mod density;
mod disk;
mod dns;
mod docker;
mod edge;
mod etcd;
mod exec;
mod failover;
mod growth;
mod http;
mod idle;
mod library;
mod lists;
mod nomad;
mod preview;
mod pull;
mod registry;
mod rswarm;
mod samples;
mod scale;
mod scheduling;
mod sites;
mod stack;
mod swarm;
mod tunnels;
mod update;
mod volumes;
mod wake;
mod writes;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use nix::time::ClockId;
use nix::unistd::Pid;

use self::docker::Docker;
use self::etcd::Etcd;
use self::nomad::Nomad;
use self::rswarm::Rswarm;

/// Name of this project in the results.
const OURS: &str = "rswarm";

/// With this variable, the programs for all systems of a group run at once; see [`turn`].
const TAKES_TURNS: &str = "RSWARM_TAKES_TURNS";

/// Measures one group of values for one system
#[derive(Parser)]
#[command(name = "bench")]
struct Arguments {
    /// Group: breadth, scheduling, preview, tunnels, create, update, pull, stack, up, exec, lists, build, density, leader, node, address, writes, idle, growth, samples, containers, dns, edge, sites, wake, dashboard, volumes, ageing, scale or disk
    row: String,
    /// System: rswarm, docker, nomad, etcd, runc, crun, dnsmasq, keepalived, nginx, haproxy or traefik, if the group supports it
    who: String,
    /// Number of containers for the group density
    #[arg(long, default_value_t = 500)]
    containers: usize,
    /// Number of tasks for the group update
    #[arg(long, default_value_t = 20)]
    replicas: usize,
    /// Number of services for the groups stack and up
    #[arg(long, default_value_t = 20)]
    stack: usize,
    /// Number of services, with ten tasks each, for the group lists
    #[arg(long, default_value_t = 1_000)]
    services: usize,
    /// Maximum number of tasks for the group ageing
    #[arg(long, default_value_t = 150_000)]
    tasks: usize,
    /// Parts of the group breadth, e.g. logs,lists [default: all]
    #[arg(long, value_delimiter = ',')]
    parts: Vec<String>,
    #[command(flatten)]
    scale: scale::Sizes,
    #[command(flatten)]
    volumes: volumes::Options,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<()> {
    let (row, who) = (arguments.row.as_str(), arguments.who.as_str());
    // The harness shares the cores with the measured programs, and contains the container runtime.
    if cfg!(debug_assertions) && std::env::var_os(TAKES_TURNS).is_some() {
        bail!("a comparison needs the release build: cargo xtask bench");
    }
    match (row, who) {
        ("breadth", "rswarm") => breadth::run(&arguments.parts),
        ("scheduling", "rswarm") => scheduling::run(&Rswarm::new(3, 2)?),
        ("scheduling", "nomad") => scheduling::run(&Nomad::new(2)?),
        ("leader", "nomad") => failover::leader(&Nomad::new(0)?, 5),
        ("preview", "rswarm") => preview::run(),
        ("tunnels", "rswarm") => tunnels::run(),
        ("density", "rswarm") => density::run(&Rswarm::new(1, 0)?, arguments.containers),
        ("create", "rswarm") => create::run(&Rswarm::new(1, 0)?),
        ("create", "docker") => create::run(&Docker::new(1, 0)?),
        ("update", "rswarm") => update::run(&Rswarm::new(1, 0)?, arguments.replicas),
        ("update", "docker") => update::run(&Docker::new(1, 0)?, arguments.replicas),
        ("pull", "rswarm") => pull::run(&Rswarm::new(1, 2)?),
        ("pull", "docker") => pull::run(&Docker::new(1, 2)?),
        ("stack", "rswarm") => stack::run(&Rswarm::new(1, 0)?, arguments.stack),
        ("up", "rswarm") => stack::unchanged(&Rswarm::new(1, 0)?, arguments.stack),
        ("up", "docker") => stack::unchanged(&Docker::new(1, 0)?, arguments.stack),
        ("stack", "docker") => stack::run(&Docker::new(1, 0)?, arguments.stack),
        ("exec", "rswarm") => exec::run(&Rswarm::new(1, 1)?),
        ("exec", "docker") => exec::run(&Docker::new(1, 0)?),
        ("lists", "rswarm") => lists::run(&Rswarm::new(1, 0)?, arguments.services),
        ("lists", "docker") => lists::run(&Docker::new(1, 0)?, arguments.services),
        ("build", "rswarm" | "docker") => build::run(who),
        ("leader", "rswarm") => failover::leader(&Rswarm::new(3, 0)?, 20),
        ("leader", "docker") => failover::leader(&Docker::new(3, 0)?, 5),
        ("leader", "etcd") => failover::leader(&Etcd::new()?, 20),
        ("node", "rswarm") => failover::node(&Rswarm::new(3, 2)?, 10),
        ("node", "docker") => failover::node(&Docker::new(3, 2)?, 3),
        ("address", "rswarm") => address::ours(),
        ("address", "keepalived") => address::keepalived(),
        ("writes", "rswarm") => Rswarm::new(3, 0)?.writes(),
        ("writes", "etcd") => Etcd::new()?.writes(),
        ("idle", "rswarm") => idle::run(&Rswarm::new(3, 0)?),
        ("growth", "rswarm") => growth::run(),
        ("samples", "rswarm") => samples::run(),
        ("containers", "rswarm") => containers::ours(),
        ("containers", "runc" | "crun") => containers::theirs(who),
        ("dns", "rswarm") => dns::ours(),
        ("dns", "dnsmasq") => dns::dnsmasq(),
        ("edge", _) => edge::run(who),
        ("sites", "rswarm") => sites::run(),
        ("wake", "rswarm") => wake::run(),
        ("dashboard", "rswarm") => {
            rswarm_lab::browser::run("bench.js", &std::env::current_exe()?.with_file_name("lab"))
        }
        ("volumes", "rswarm") => volumes::run(&arguments.volumes),
        ("library", "rswarm") => library::run(&arguments.volumes),
        ("scale", "rswarm") => scale::run(&arguments.scale),
        ("ageing", "rswarm") => ageing::run(arguments.tasks),
        ("disk", _) => disk::run(),
        _ => bail!("nothing is measured for row {row:?} of {who:?}"),
    }
}

/// Waits while each other system has one turn, so that all meet the same changes in the machine's speed.
fn turn() -> Result<()> {
    if std::env::var_os(TAKES_TURNS).is_some() {
        println!("turn");
        anyhow::ensure!(std::io::stdin().read_line(&mut String::new())? > 0, "the benchmark has ended");
    }
    Ok(())
}

/// Returns a size from a process's status, such as `VmRSS:`.
fn status_mb(pid: u32, key: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let Some(line) = status.lines().find_map(|line| line.strip_prefix(key)) else {
        bail!("process {pid} has no {key}")
    };
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? * 1_024.0 / 1e6)
}

/// Returns the CPU time that all threads of a process have used so far.
fn cpu_time(pid: u32) -> Result<Duration> {
    Ok(ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?.now()?.into())
}

/// Prints the values of a measurement in milliseconds.
fn times(key: &str, who: &str, times: &[Duration]) {
    values(key, who, "ms", times.iter().map(|time| time.as_secs_f64() * 1e3));
}

/// Prints the values of a measurement.
fn values(key: &str, who: &str, unit: &str, values: impl Iterator<Item = f64>) {
    let values: Vec<String> = values.map(|value| format!("{value:.4}")).collect();
    println!("result\t{key}\t{who}\t{unit}\t{}", values.join(" "));
}

/// Prints a note for the readers of the table.
fn note(text: &str) {
    println!("note\t{text}");
}
