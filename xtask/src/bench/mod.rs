//! `cargo xtask bench`: measures the release build, and optionally other systems on the same machine in the same run.

mod measure;
mod peers;
mod rows;
mod scale;
mod table;
mod turns;

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use measure::Measure;
use turns::Player;

use crate::npm::Node;
use crate::rights::Rights;
use crate::{Result, browser, docker, images, install, sh};

/// Groups of rows, with the other systems that can be measured in each.
const GROUPS: &[(&str, &[&str])] = &[
    // Its cases need both daemons at once, so one program measures rswarm and Docker.
    ("breadth", &[]),
    ("scheduling", &["nomad"]),
    ("create", &["docker"]),
    ("update", &["docker"]),
    ("pull", &["docker"]),
    ("stack", &["docker"]),
    ("up", &["docker"]),
    ("exec", &["docker"]),
    ("lists", &["docker"]),
    ("build", &["docker"]),
    ("density", &[]),
    ("containers", &["runc", "crun"]),
    ("leader", &["docker", "etcd", "nomad"]),
    ("node", &["docker"]),
    ("address", &["keepalived"]),
    ("writes", &["etcd"]),
    ("idle", &[]),
    ("growth", &[]),
    ("samples", &[]),
    ("dns", &["dnsmasq"]),
    ("edge", &["nginx", "haproxy", "traefik"]),
    ("sites", &[]),
    ("wake", &[]),
    ("dashboard", &[]),
    // rsync and restic need the same data as rswarm, so one program measures all three.
    ("volumes", &[]),
    ("preview", &[]),
    ("scheduler", &[]),
    ("ageing", &[]),
];

/// Options that set the sizes for the group `volumes`.
const SIZES: [&str; 4] = ["--scale=", "--files=", "--sparse-gb=", "--library="];

/// Results of a run.
#[derive(Default)]
struct Report {
    measures: Vec<Measure>,
    notes: Vec<String>,
    /// Table from the scheduler's own benchmark.
    scheduler: Vec<String>,
    not_measured: Vec<String>,
}

/// Measures the given groups, or all of them. With `--peer`, also measures other systems.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    if args.contains(&"scale") {
        return scale::run(args);
    }
    let has_peers = args.contains(&"--peer");
    let is_option = |arg: &&str| *arg == "--peer" || SIZES.iter().any(|size| arg.starts_with(size));
    let (options, names): (Vec<&str>, Vec<&str>) = args.iter().copied().partition(is_option);
    let has_volumes = names.is_empty() || names.contains(&"volumes");
    if let Some(size) = options.iter().find(|option| **option != "--peer" && !has_volumes) {
        return Err(format!("{size} is only for the group volumes").into());
    }
    let known: Vec<&str> = GROUPS.iter().map(|(name, _)| *name).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("unknown group {name:?}\n       allowed: {}; or scale alone", known.join(", ")).into());
    }
    Rights::Hosts.require("the benchmark")?;
    install::ensure(&[install::DEMO, install::BENCH])?;
    let versions =
        if has_peers || names.is_empty() || names.contains(&"breadth") { peers::unpack()? } else { Vec::new() };
    let has = |groups: &[&str]| names.is_empty() || groups.iter().any(|group| names.contains(group));
    if has(&["breadth", "build", "up"]) {
        docker::unpack_clients()?;
    }
    if has(&["breadth", "preview"]) {
        install::ensure(&[install::VOLUME_BENCH])?;
        crate::backup::unpack_restic()?;
    }
    images::build()?;
    if has_volumes {
        install::ensure(&[install::DATABASE, install::VOLUME_BENCH])?;
        images::build_postgres()?;
    }
    build()?;
    let mut report = Report { notes: versions, ..Report::default() };
    let disk = measured(&mut report, "disk", "disk");
    note_failure(&mut report, "disk", "disk", disk);
    for (group, peers) in
        GROUPS.iter().filter(|(group, _)| names.is_empty() && *group != "ageing" || names.contains(group))
    {
        eprintln!("\n== {group}");
        let ours = match *group {
            "scheduler" => scheduler(&mut report),
            "volumes" => ["volumes", "library"]
                .into_iter()
                .try_for_each(|part| measured_with(&mut report, bench(&[&[part, "rswarm"][..], &options].concat())?)),
            "growth" => growth(&mut report),
            "dashboard" => dashboard(&mut report),
            _ => {
                take_turns(&mut report, group, if has_peers { peers } else { &[] })?;
                if *group == "writes" { raft(&mut report) } else { Ok(()) }
            }
        };
        note_failure(&mut report, group, "rswarm", ours);
    }
    print(&report, args)?;
    Ok(if report.not_measured.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Builds all programs with one command, so that cargo uses the same features for all of them.
fn build() -> Result<()> {
    let mut command = sh::command("cargo", &["build", "--release"]);
    for package in ["cluster-tests", "copier", "hollow", "lab", "raft", "scheduler"] {
        command.arg(format!("--package=rswarm-{package}"));
    }
    command.args(["--package=rswarm", "--bin=bench", "--bin=hollow", "--bin=lab"]);
    command.args(["--example=writes", "--example=place", "--example=copy", "--example=change"]);
    if std::env::var_os("RSWARM_BIN").is_none() {
        command.arg("--bin=rswarm");
    }
    sh::run(&mut command)
}

/// Returns the program under test: the one in `RSWARM_BIN`, or else the release build.
fn measured_program() -> Result<PathBuf> {
    Ok(std::env::var_os("RSWARM_BIN").map_or_else(|| Ok(program("rswarm")), std::path::absolute)?)
}

fn program(name: &str) -> PathBuf {
    sh::target_dir().join("release").join(name)
}

/// Runs the benchmark program for one group and one system.
fn measured(report: &mut Report, group: &str, who: &str) -> Result<()> {
    measured_with(report, bench(&[group, who])?)
}

fn growth(report: &mut Report) -> Result<()> {
    measured(report, "growth", "rswarm")?;
    measured_with(report, sh::command(program("examples/change"), &[]))
}

fn dashboard(report: &mut Report) -> Result<()> {
    browser::prepare()?;
    let mut command = bench(&["dashboard", "rswarm"])?;
    Node::prepare()?.add_to(&mut command);
    measured_with(report, command)
}

fn bench(args: &[&str]) -> Result<Command> {
    let mut command = sh::command(program("bench"), args);
    command.env("RSWARM_BIN", measured_program()?).env("RSWARM_IMAGES", images::dir());
    command.env("PATH", format!("{}:{}", peers::folder().display(), std::env::var("PATH").unwrap_or_default()));
    Ok(command)
}

fn measured_with(report: &mut Report, command: Command) -> Result<()> {
    read_lines(command, |line| record(report, line))
}

fn record(report: &mut Report, line: &str) {
    report.measures.extend(Measure::parse(line));
    report.notes.extend(line.strip_prefix("note\t").map(str::to_owned));
}

/// Measures one group for rswarm and its peers.
fn take_turns(report: &mut Report, group: &str, peers: &[&str]) -> Result<()> {
    let mut players = Vec::new();
    for who in ["rswarm"].iter().chain(peers) {
        players.push((who, Player::new(bench(&[group, who])?)));
    }
    while !players.is_empty() {
        players.retain_mut(|(who, player)| {
            player.play(|line| record(report, line)).unwrap_or_else(|error| {
                note_failure(report, group, who, Err(error));
                false
            })
        });
    }
    Ok(())
}

/// Measures the consensus engine without the rest of rswarm, and how many groups of writes the disk can store per
/// second.
fn raft(report: &mut Report) -> Result<()> {
    // Use the same disk as the labs' hosts.
    let command = sh::command(program("examples/writes"), &["/var/lib"]);
    read_lines(command, |line| report.measures.extend(measure::raft_line(line)))
}

fn scheduler(report: &mut Report) -> Result<()> {
    let command = sh::command(program("examples/place"), &[]);
    read_lines(command, |line| report.scheduler.push(line.to_owned()))
}

/// Runs a program that must succeed, and passes each line of its standard output to `take`.
fn read_lines(command: Command, mut take: impl FnMut(&str)) -> Result<()> {
    let mut player = Player::new(command);
    while player.play(&mut take)? {}
    Ok(())
}

fn note_failure(report: &mut Report, group: &str, who: &str, result: Result<()>) {
    if let Err(error) = result {
        eprintln!("error: {group} of {who}: {error}");
        report.not_measured.push(format!("{group} of {who}: {error}"));
    }
}

fn print(report: &Report, args: &[&str]) -> Result<()> {
    println!("\n$ cargo xtask bench {}", args.join(" "));
    println!("{}\nprogram: {}\n", machine()?, measured_program()?.display());
    print!("{}", table::table(&report.measures));
    if !report.scheduler.is_empty() {
        println!("\nscheduler, best of several runs:\n");
        for line in &report.scheduler {
            println!("{line}");
        }
    }
    println!();
    for note in &report.notes {
        println!("note: {note}");
    }
    for missing in &report.not_measured {
        println!("not measured: {missing}");
    }
    Ok(())
}

/// Describes the machine and the commit.
fn machine() -> Result<String> {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo")?;
    let field = |key: &str| cpuinfo.lines().find(|line| line.starts_with(key)).and_then(|line| line.split_once(": "));
    let model = field("model name").map_or("unknown processor", |(_, model)| model);
    let cores = std::thread::available_parallelism()?;
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let load = std::fs::read_to_string("/proc/loadavg")?;
    let load = load.split(' ').next().unwrap_or_default();
    let commit = sh::output(&mut sh::command("git", &["describe", "--always", "--dirty"])).unwrap_or_default();
    Ok(format!("{cores} x {model}, Linux {}, load at the end {load}, commit {}", kernel.trim(), commit.trim()))
}
