//! The scenarios to simulate. Each one returns its measured values.

use std::fmt;
use std::time::Duration;

use rswarm_types::TaskId;

use crate::world::{Fault, World};

/// Time after which every member was probed and the first exchanges are complete.
const WARM_UP: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);

/// The measured values of one scenario.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures {
    pub scenario: &'static str,
    pub nodes: usize,
    pub seconds: u64,
    /// Time from a node's death until the first node knows of it: median and 99th percentile.
    pub first: Option<(Duration, Duration)>,
    /// Time from a node's death until the last healthy node knows of it: median and 99th percentile.
    pub all: Option<(Duration, Duration)>,
    /// Time until all healthy nodes have the same, correct view.
    pub agreed: Option<Duration>,
    /// Number of wrong views at the end.
    pub disagreeing: usize,
    pub false_suspicions: u64,
    pub false_deaths: u64,
    /// Number of healthy nodes that another healthy node has considered dead.
    pub flapped: usize,
    /// Number of faulty nodes that a healthy node has considered dead.
    pub faulty_flapped: usize,
    pub in_faulty_views: u64,
    /// Time until 50, 99 and 100 % of the nodes know of a withdrawal.
    pub spread: Option<[Duration; 3]>,
    /// Sent bytes per node and second, including headers.
    pub bytes_per_node_second: u64,
}

/// No node dies.
pub fn quiet(nodes: usize, loss: u64, seconds: u64, seed: u64) -> Figures {
    let mut world = warm(nodes, 0, loss, seed);
    world.run_for(Duration::from_secs(seconds));
    figures("quiet", &world, seconds)
}

/// Hosts fail one after another. Each one comes back when all nodes know of its death.
pub fn deaths(nodes: usize, loss: u64, count: usize, seed: u64) -> Figures {
    let mut world = warm(nodes, 0, loss, seed);
    let (mut first, mut all) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let victim = world.below(nodes as u64) as usize;
        let died = world.now;
        world.kill(victim);
        world.run_until(died + 20 * SECOND, World::is_agreed);
        let (_, known) = world.report.deaths[&victim].clone();
        first.push(known.iter().min().map_or(20 * SECOND, |at| *at - died));
        all.push(if world.is_agreed() { world.now - died } else { 20 * SECOND });
        let back = world.now + Duration::from_millis(world.below(1_000));
        world.start(victim, back);
        world.run_until(back + Duration::from_millis(1), |_| false);
        world.run_until(back + 20 * SECOND, World::is_agreed);
    }
    let seconds = (world.now - WARM_UP).as_secs();
    Figures { first: Some(percentiles(first)), all: Some(percentiles(all)), ..figures("one death", &world, seconds) }
}

/// Ten hosts fail at once.
pub fn ten_at_once(nodes: usize, loss: u64, seed: u64) -> Figures {
    let mut world = warm(nodes, 0, loss, seed);
    let since = world.now;
    let known = kill_ten(&mut world);
    let seconds = (world.now - since).as_secs_f64().ceil() as u64;
    Figures { first: known.first, all: known.all, agreed: known.agreed, ..figures("ten at once", &world, seconds) }
}

/// One percent of the nodes is faulty. At the end, ten healthy nodes fail at once.
pub fn faulty(scenario: &'static str, nodes: usize, faults: &[Fault], seconds: u64, seed: u64) -> Figures {
    let mut world = warm(nodes, 0, 1, seed);
    let count = (nodes / 100).max(1);
    for place in 0..count {
        world.set_fault(place * (nodes / count), faults[place % faults.len()]);
    }
    world.run_for(Duration::from_secs(seconds));
    // Measure the traffic before the ten nodes fail, so that it only includes the effect of the faulty ones.
    let before = figures(scenario, &world, seconds);
    let known = kill_ten(&mut world);
    let after = figures(scenario, &world, seconds);
    let bytes_per_node_second = before.bytes_per_node_second;
    Figures { first: known.first, all: known.all, agreed: known.agreed, bytes_per_node_second, ..after }
}

/// Stops ten healthy nodes, and waits until all others know of it. Returns only the times.
fn kill_ten(world: &mut World) -> Figures {
    let died = world.now;
    let mut victims = Vec::new();
    while victims.len() < 10.min(world.len() / 2) {
        let victim = world.below(world.len() as u64) as usize;
        if world.is_healthy(victim) {
            world.kill(victim);
            victims.push(victim);
        }
    }
    world.run_until(died + 30 * SECOND, World::is_agreed);
    let agreed = world.is_agreed().then(|| world.now - died);
    let known = |at: fn(&[Duration]) -> Option<&Duration>| {
        let times = victims.iter().map(|v| at(&world.report.deaths[v].1).map_or(30 * SECOND, |at| *at - died));
        Some(percentiles(times.collect()))
    };
    let (first, all) = (known(|times| times.iter().min()), known(|times| times.iter().max()));
    Figures { first, all, agreed, ..Figures::default() }
}

/// Two fifths of the cluster's nodes join within two seconds. In the same time, the existing nodes get the new list of
/// members.
pub fn join(nodes: usize, seed: u64) -> Figures {
    let joining = nodes * 2 / 5;
    let mut world = warm(nodes - joining, joining, 1, seed);
    let since = world.now;
    for node in 0..nodes {
        let at = since + Duration::from_micros(world.below(2_000_000));
        if node < nodes - joining { world.tell_roster(node, at) } else { world.start(node, at) }
    }
    world.run_for(2 * SECOND);
    world.run_until(world.now + 30 * SECOND, |world| world.is_agreed() && world.now > since + 10 * SECOND);
    let seconds = (world.now - WARM_UP).as_secs_f64().ceil() as u64;
    Figures { agreed: None, ..figures("join", &world, seconds) }
}

/// A node withdraws this many endpoints at once.
pub fn withdrawal(nodes: usize, loss: u64, count: usize, seed: u64) -> Figures {
    let mut world = warm(nodes, 0, loss, seed);
    let author = world.below(nodes as u64) as usize;
    let since = world.now;
    let tasks = || (1..=count as u128).map(TaskId);
    for task in tasks() {
        world.withdraw(author, task);
    }
    let is_done = |world: &World| tasks().all(|task| world.report.withdrawals_seen[&task].len() == nodes);
    for _ in 0..600 {
        world.run_for(SECOND / 10);
        if is_done(&world) {
            break;
        }
    }
    let mut seen: Vec<Duration> = world.report.withdrawals_seen.values().flatten().map(|at| *at - since).collect();
    seen.resize(nodes * count, 60 * SECOND);
    seen.sort_unstable();
    let at = |percent: usize| seen[(seen.len() * percent).div_ceil(100).saturating_sub(1)];
    let seconds = (world.now - since).as_secs_f64().ceil() as u64;
    let name = if count == 1 { "withdrawal" } else { "1,000 withdrawals" };
    Figures { spread: Some([at(50), at(99), at(100)]), ..figures(name, &world, seconds) }
}

/// The network is split into two halves for this time.
pub fn partition(nodes: usize, seconds: u64, seed: u64) -> Figures {
    let mut world = warm(nodes, 0, 1, seed);
    world.cut = Some(nodes / 2);
    world.run_for(Duration::from_secs(seconds));
    world.cut = None;
    let healed = world.now;
    world.run_until(healed + 120 * SECOND, World::is_agreed);
    let agreed = world.is_agreed().then(|| world.now - healed);
    Figures { agreed, ..figures("partition", &world, (world.now - WARM_UP).as_secs()) }
}

fn warm(nodes: usize, later: usize, loss: u64, seed: u64) -> World {
    let mut world = World::new(nodes, later, seed);
    world.loss = loss;
    world.run_for(WARM_UP);
    world.report = Default::default();
    world
}

fn figures(scenario: &'static str, world: &World, seconds: u64) -> Figures {
    let report = &world.report;
    Figures {
        scenario,
        nodes: world.len(),
        seconds,
        disagreeing: world.wrong(),
        false_suspicions: report.false_suspicions,
        false_deaths: report.false_deaths,
        flapped: report.flapped.len(),
        faulty_flapped: report.faulty_deaths.len(),
        in_faulty_views: report.deaths_in_faulty_views,
        bytes_per_node_second: report.bytes_sent / (world.len() as u64 * seconds.max(1)),
        ..Figures::default()
    }
}

fn percentiles(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort_unstable();
    let at = |percent: usize| times[(times.len() * percent).div_ceil(100).saturating_sub(1)];
    (at(50), at(99))
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time: Duration| format!("{:.2}", time.as_secs_f64());
        let pair = |pair: Option<(Duration, Duration)>| {
            pair.map_or_else(|| "-".to_owned(), |(p50, p99)| format!("{} / {}", seconds(p50), seconds(p99)))
        };
        write!(
            f,
            "| {} | {} | {} | {} | {} ",
            self.scenario,
            self.nodes,
            self.seconds,
            pair(self.first),
            pair(self.all)
        )?;
        let spread = self.spread.map(|spread| spread.map(seconds).join(" / "));
        write!(f, "| {} | {} ", self.agreed.map_or_else(|| "-".to_owned(), seconds), self.disagreeing)?;
        write!(f, "| {} | {} ({}) ", self.false_suspicions, self.false_deaths, self.flapped)?;
        write!(f, "| {} | {} ", self.faulty_flapped, self.in_faulty_views)?;
        write!(f, "| {} | {} |", spread.unwrap_or_else(|| "-".to_owned()), self.bytes_per_node_second)
    }
}
