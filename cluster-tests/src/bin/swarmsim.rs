//! Runs simulations of whole clusters and prints the seeds that violate an invariant.
#![expect(clippy::print_stdout, reason = "a tool for people at a terminal")]

use std::collections::{BTreeMap, VecDeque};
use std::process::{Command, ExitCode};

use clap::Parser;
use rswarm_cluster_tests::sequences::{Failure, Script, in_lab};
use rswarm_cluster_tests::sim::{
    Act, Events, Outcome, Sequence, Story, backups, command, failover, loss, recovery, run, scaling, sequence, volumes,
};

/// Number of lines to show from a failed run without --verbose.
const LINES_SHOWN: usize = 30;
/// Number of sequences in a part of `--backups`. Their losses make about twenty times as many.
const SEQUENCES_PER_PART: usize = 13;

/// Simulate clusters with random faults, one for each seed
#[derive(Parser)]
#[command(name = "swarmsim")]
struct Arguments {
    /// First seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds
    #[arg(long, default_value_t = 1)]
    iterations: u64,
    /// Cause faults for a shorter time
    #[arg(long)]
    quick: bool,
    /// Aim the faults at the leader, at elections and at the managers' disks
    #[arg(long, conflicts_with_all = ["quick", "recovery", "scaling", "volumes"])]
    failover: bool,
    /// Let the cluster lose its managers, and recover it
    #[arg(long, conflicts_with = "quick")]
    recovery: bool,
    /// Let a service follow its load
    #[arg(long, conflicts_with_all = ["quick", "recovery", "volumes"])]
    scaling: bool,
    /// Move, fail over and restore a database with a managed volume
    #[arg(long, conflicts_with_all = ["quick", "recovery"])]
    volumes: bool,
    /// Boot the owner of a project's database without managers, in each phase of a move or a restore
    #[arg(long, conflicts_with_all = ["quick", "failover", "recovery", "scaling", "volumes", "sequences"])]
    boots: bool,
    /// Cut the power of each node of a random cluster, and compare the result with the answer of `status --without`
    #[arg(long, conflicts_with_all = ["quick", "failover", "recovery", "scaling", "volumes", "boots", "sequences", "backups"])]
    loss: bool,
    /// Let a random administrator type commands; a single seed that fails is shortened
    #[arg(long, conflicts_with_all = ["quick", "failover", "recovery", "scaling", "volumes"])]
    sequences: bool,
    /// Play this script instead of the seed's own, such as '1+2 Up Drain/nowait Rename'
    #[arg(long, requires = "sequences")]
    script: Option<Script>,
    /// Play the sequences on real hosts, without shortening them; needs root
    #[arg(long, requires = "sequences")]
    lab: bool,
    /// Play all sequences of this many commands on a project with backups, and lose the leader or a node at each entry of their last restore or move
    #[arg(long, value_name = "LENGTH", conflicts_with_all = ["quick", "failover", "recovery", "scaling", "volumes", "boots", "sequences"])]
    backups: Option<usize>,
    /// Play only this part of those sequences, from 0
    #[arg(long, requires = "backups")]
    part: Option<usize>,
    /// Play one of those sequences, such as 'UpNew RollBackWithData Leader@3'
    #[arg(long, conflicts_with_all = ["quick", "failover", "recovery", "scaling", "volumes", "boots", "sequences", "backups"])]
    orders: Option<Sequence>,
    /// Show the whole trace, and the program's own log (RUST_LOG) on standard error
    #[arg(long)]
    verbose: bool,
}

impl Arguments {
    fn story(&self) -> Story {
        match (self.recovery, self.quick) {
            _ if self.failover => Story::Failover,
            _ if self.scaling => Story::Scaling,
            _ if self.volumes => Story::Volumes,
            _ if self.boots => Story::Boots,
            _ if self.loss => Story::Loss,
            (true, _) => Story::Recovery,
            (_, true) => Story::Quick,
            _ => Story::Faults,
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.verbose {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).without_time().init();
    }
    if arguments.sequences {
        return sequences(&arguments);
    }
    if let (Some(length), None) = (arguments.backups, arguments.part) {
        return enumerate_in_parts(length);
    }
    if arguments.backups.is_some() || arguments.orders.is_some() {
        return enumerate(&arguments);
    }
    let mut failed = 0;
    let mut events = Events::new();
    for seed in arguments.seed..arguments.seed.saturating_add(arguments.iterations) {
        let outcome = match arguments.story() {
            Story::Faults | Story::Quick => run(seed, arguments.quick),
            Story::Failover => failover(seed),
            Story::Recovery => recovery(seed),
            Story::Scaling => scaling(seed),
            Story::Loss => loss(seed),
            Story::Volumes => volumes(seed, &Act::of_seed(seed), None),
            Story::Boots => volumes(seed, &Act::boots_of_seed(seed), None),
        };
        print(&outcome, &arguments);
        for (event, count) in outcome.events {
            *events.entry(event).or_default() += count;
        }
        failed += u64::from(outcome.violation.is_some());
    }
    if arguments.iterations > 1 {
        println!("{} seeds, {failed} failed; {}", arguments.iterations, words(&events));
    }
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Plays a sequence of commands for each seed, and lists the seeds that fail by the kind of their failure.
fn sequences(arguments: &Arguments) -> ExitCode {
    let mut kinds: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let is_single = arguments.iterations == 1;
    for seed in arguments.seed..arguments.seed.saturating_add(arguments.iterations) {
        let script = arguments.script.clone().unwrap_or_else(|| Script::of(seed, arguments.lab));
        let play = |script: &Script| if arguments.lab { in_lab(script) } else { Ok(sequence(seed, script)) };
        // A panic prints its own message, and must not end a long run.
        let played = std::panic::catch_unwind(|| play(&script).expect("the lab starts"));
        let Ok(played) = played else {
            kinds.entry("panic").or_default().push(seed);
            continue;
        };
        let Some(mut failure) = Failure::of(&script, &played) else {
            if is_single || arguments.verbose {
                println!("{}\n\nseed {seed}: ok: {script}", played.story.join("\n"));
            }
            continue;
        };
        kinds.entry(failure.violation.invariant).or_default().push(seed);
        if is_single && !arguments.lab && arguments.script.is_none() {
            failure = failure.shrink(&play);
        }
        if is_single || arguments.lab || arguments.verbose {
            println!("seed {seed}: FAILED\n{failure}\n");
        } else {
            println!("seed {seed}: {}\n{}\n", failure.script, failure.violation);
        }
    }
    println!("{} seeds, {} failed", arguments.iterations, kinds.values().map(Vec::len).sum::<usize>());
    for (kind, seeds) in &kinds {
        println!("{:5} {kind}: {seeds:?}", seeds.len());
    }
    if kinds.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Plays each part in a process of its own, because a simulated cluster's memory is freed only when its process ends.
fn enumerate_in_parts(length: usize) -> ExitCode {
    let (parts, mut failed) = (Sequence::all(length).len().div_ceil(SEQUENCES_PER_PART), Vec::new());
    for part in 0..parts {
        println!("part {part} of {parts}");
        let ended = std::env::current_exe()
            .and_then(|own| Command::new(own).args(std::env::args_os().skip(1)).arg(format!("--part={part}")).status());
        if !ended.inspect_err(|error| println!("cannot start that part: {error}")).is_ok_and(|status| status.success())
        {
            failed.push(part);
        }
    }
    println!("{parts} parts, these failed: {failed:?}");
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Plays the sequences of commands on a project with backups, first without losses, and prints those that fail.
fn enumerate(arguments: &Arguments) -> ExitCode {
    let all = arguments.backups.map(Sequence::all).unwrap_or_default();
    let part = all.chunks(SEQUENCES_PER_PART).nth(arguments.part.unwrap_or_default()).unwrap_or_default();
    let (mut open, mut played, mut failed) = (VecDeque::from(part.to_vec()), 0, 0);
    open.extend(arguments.orders.clone());
    while let Some(sequence) = open.pop_front() {
        let verdict = backups(arguments.seed, &sequence, None);
        if arguments.orders.is_some() {
            println!("{}", verdict.story.join("\n"));
        } else if sequence.loss.is_none() && verdict.violation.is_none() {
            open.extend(sequence.with_losses(verdict.entries));
        }
        played += 1;
        if let Some(violation) = verdict.violation {
            println!("{sequence}: {violation}");
            failed += 1;
        }
    }
    println!("{played} sequences, {failed} failed");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn words(events: &Events) -> String {
    events.iter().map(|(event, count)| format!("{event:?} {count}")).collect::<Vec<_>>().join(", ")
}

fn print(outcome: &Outcome, arguments: &Arguments) {
    let is_verbose = arguments.verbose;
    let Outcome { seed, trace, hash, violation, counts, events, lasted } = outcome;
    let shown = if is_verbose {
        trace.len()
    } else if violation.is_some() {
        LINES_SHOWN
    } else {
        0
    };
    for line in &trace[trace.len().saturating_sub(shown)..] {
        println!("{line}");
    }
    println!(
        "seed {seed}: {} (trace {hash:016x} of {} lines; {:.1} virtual s, {} entries, {} terms, {} writes acknowledged)",
        if violation.is_some() { "FAILED" } else { "ok" },
        trace.len(),
        lasted.as_secs_f64(),
        counts.entries,
        counts.terms,
        counts.acknowledged,
    );
    if is_verbose {
        println!("{}", words(events));
    }
    if let Some(violation) = violation {
        println!("violated {violation}\nreplay with: {}", command(*seed, arguments.story()));
    }
}
