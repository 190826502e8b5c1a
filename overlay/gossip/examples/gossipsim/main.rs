//! Simulates gossip in large clusters in virtual time, and prints the results as a table. Equal arguments give equal
//! results.
//!
//! `cargo run --release -p rswarm-gossip --example gossipsim -- [NODES] [SEED] [SCENARIO...]`

mod scenarios;
mod world;

use std::time::{Duration, Instant};

use scenarios::Figures;
use world::Fault;

const HEADER: &str = "| scenario | nodes | s | first knows p50 / p99 | all know p50 / p99 | one view | not agreed \
    | false suspicions | false deaths (nodes) | faulty held dead | in faulty views | withdrawal 50 / 99 / 100 % \
    | B/s a node |\n|---|---|---|---|---|---|---|---|---|---|---|---|---|";

type Run = fn(usize, u64) -> Figures;

/// Maximum pause of a node that loses half of its processor time to other virtual machines.
const STILL_MAX: Duration = Duration::from_millis(1_000);

const RUNS: &[(&str, Run)] = &[
    ("quiet", |nodes, seed| scenarios::quiet(nodes, 1, 120, seed)),
    ("quiet10", |nodes, seed| scenarios::quiet(nodes, 10, 60, seed)),
    ("deaths", |nodes, seed| scenarios::deaths(nodes, 1, 100_000 / nodes, seed)),
    ("ten", |nodes, seed| scenarios::ten_at_once(nodes, 1, seed)),
    ("oneway", |nodes, seed| {
        scenarios::faulty("1 % lose 80 % one way", nodes, &[Fault::Deaf(80), Fault::Mute(80)], 60, seed)
    }),
    ("stolen", |nodes, seed| {
        scenarios::faulty("1 % half their CPU stolen", nodes, &[Fault::Stolen(STILL_MAX)], 60, seed)
    }),
    ("blocked", |nodes, seed| scenarios::faulty("1 % port blocked", nodes, &[Fault::Deaf(100)], 60, seed)),
    ("join", scenarios::join),
    ("withdrawal", |nodes, seed| scenarios::withdrawal(nodes, 1, 1, seed)),
    ("burst", |nodes, seed| scenarios::withdrawal(nodes, 1, 1_000, seed)),
    ("partition", |nodes, seed| scenarios::partition(nodes, 20, seed)),
];

#[expect(clippy::print_stdout, reason = "the table is the output")]
fn main() {
    let mut args = std::env::args().skip(1).peekable();
    let mut number = |default: u64| {
        let number = args.peek().and_then(|arg| arg.parse().ok());
        number.inspect(|_| drop(args.next())).unwrap_or(default)
    };
    let (nodes, seed) = (number(1_000) as usize, number(1));
    let wanted: Vec<String> = args.collect();
    let unknown = wanted.iter().find(|name| RUNS.iter().all(|(known, _)| known != name));
    if let Some(name) = unknown {
        let known: Vec<&str> = RUNS.iter().map(|(name, _)| *name).collect();
        eprintln!("unknown scenario \"{name}\": must be one of {}", known.join(", "));
        std::process::exit(2);
    }
    println!("{HEADER}");
    for (name, run) in RUNS {
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted == name) {
            let since = Instant::now();
            println!("{}", run(nodes, seed));
            eprintln!("{name}: {:.1} s", since.elapsed().as_secs_f64());
        }
    }
}
