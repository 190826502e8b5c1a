//! Measures three managers with thousands of hollow workers. `docs/start/lab.md` describes the phases.

mod faults;
pub mod progress;
mod requests;

use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rswarm_cluster_tests::scale::{Scale, Waited, Workload};
use rswarm_hollow::LABEL;
use rswarm_lab::cluster::{BUSYBOX, words};
use rswarm_lab::until;

use self::progress::{Peaks, memory_mib};
use crate::{OURS, cpu_time, values};

const REAL_WORKERS: usize = 2;
const COMPLETE_WORKERS: u32 = 20;
/// Limits of the waits: at least twice the targets, so that a miss still has a figure.
const JOIN_LIMIT: Duration = Duration::from_secs(300);
const START_LIMIT: Duration = Duration::from_secs(900);
const PUBLISHED_START_LIMIT: Duration = Duration::from_secs(240);
const UPDATE_LIMIT: Duration = Duration::from_secs(120);
/// Time in which the real nodes must be ready again before a check. The waits for sessions see only hollow workers.
const READY_LIMIT: Duration = Duration::from_secs(30);
/// Time in which the work that follows an earlier phase ends.
const SETTLE: Duration = Duration::from_secs(5);
/// Length of the measurement of idle daemons: two periods of the leader's rarest regular work.
const IDLE_WINDOW: Duration = Duration::from_secs(20);
/// With timers that are later than this, the hollow workers no longer behave like separate machines.
const LATENESS_MAX: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub struct Sizes {
    /// Number of hollow workers for the group scale
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(10..=i64::from(rswarm_hollow::NODES_MAX)))]
    nodes: u32,
    /// Phases of the group scale; the nodes always join [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    phases: Vec<Phase>,
    /// Services of the group scale
    #[arg(long, value_enum, default_value_t = Load::Full)]
    workload: Load,
}

/// The services that the phase `start` creates.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Load {
    /// 30 tasks for each node, nearly all on overlay networks
    Full,
    /// Two tasks with a published port for each node, which managers of version 0.3.0 can still start
    Published,
}

/// All phases, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Phase {
    Join,
    Start,
    Idle,
    Lists,
    Latency,
    Update,
    Kill,
    Restart,
    Cut,
    Starve,
    Check,
}

struct Run<'a> {
    scale: &'a Scale,
    peaks: &'a Peaks,
    nodes: u32,
    load: Load,
    /// Set once the phase `start` has begun.
    workload: Option<Workload>,
    /// Number of workers with wrong orders in each check.
    wrong: Vec<f64>,
}

pub fn run(sizes: &Sizes) -> Result<()> {
    let is_wanted = |phase: &Phase| *phase == Phase::Join || sizes.phases.is_empty() || sizes.phases.contains(phase);
    ensure!(is_wanted(&Phase::Start) || !is_wanted(&Phase::Update), "the phase update needs the phase start");
    // Leave some thin workers, because the last tenth is cut off.
    let scale = Scale::new(REAL_WORKERS, COMPLETE_WORKERS.min(sizes.nodes / 2))?;
    let peaks = Peaks::default();
    let (nodes, load) = (sizes.nodes, sizes.workload);
    let mut run = Run { scale: &scale, peaks: &peaks, nodes, load, workload: None, wrong: Vec::new() };
    let (mut failed, mut lateness) = (Vec::new(), Vec::new());
    for phase in Phase::value_variants().iter().copied().filter(is_wanted) {
        let name = format!("{phase:?}").to_lowercase();
        eprintln!("-- {name}");
        let result = std::thread::scope(|scope| {
            let (_until_dropped, end) = mpsc::channel();
            let (scale, peaks, name) = (&scale, &peaks, name.as_str());
            scope.spawn(move || progress::show(scale, peaks, name, &end));
            run.phase(phase)
        });
        peaks.note(&scale);
        if let Err(error) = result {
            note(&format!("the phase {name} failed: {error:#}"));
            failed.push(name.clone());
        }
        let late = scale.take_lateness()?;
        if late > LATENESS_MAX {
            note(&format!("the figures of {name} are not reliable: the hollow workers' timers were {late:.1?} late"));
        }
        lateness.push(late.as_secs_f64() * 1e3);
    }
    figures("memory", "MiB", &peaks.mib());
    figures("wrong", "nodes", &run.wrong);
    figures("late", "ms", &lateness);
    let tasks = run.workload.map_or(0, |workload| workload.tasks(sizes.nodes));
    note(&format!("{} hollow nodes with {tasks} tasks", sizes.nodes));
    if !failed.is_empty() || std::env::var_os("RSWARM_LAB_LOGS").is_some() {
        note(&format!("the logs are in {}", scale.cluster.lab.collect()?.display()));
    }
    ensure!(failed.is_empty(), "these phases failed: {}", failed.join(", "));
    Ok(())
}

impl Run<'_> {
    fn phase(&mut self, phase: Phase) -> Result<()> {
        // An earlier phase may have failed while a manager was stopped.
        self.start_managers()?;
        match phase {
            Phase::Join => self.join(),
            Phase::Start => self.start(),
            Phase::Idle => self.idle(),
            Phase::Lists => self.lists(),
            Phase::Latency => self.latency(),
            Phase::Update => self.update(),
            Phase::Kill => self.kill(),
            Phase::Restart => self.restart(),
            Phase::Cut => self.cut(),
            Phase::Starve => self.starve(),
            Phase::Check => self.check(),
        }
    }

    /// Starts the managers that do not run, without waiting for them.
    fn start_managers(&self) -> Result<()> {
        let mut stopped = self.scale.managers().into_iter().filter(|host| !host.is_daemon_running());
        stopped.try_for_each(|host| host.start_daemon(&[]))
    }

    fn join(&self) -> Result<()> {
        let began = Instant::now();
        self.scale.grow(self.nodes)?;
        waited("join", self.scale.await_sessions(self.nodes, began, Duration::ZERO, JOIN_LIMIT)?);
        self.missing_nodes("join")
    }

    fn missing_nodes(&self, key: &str) -> Result<()> {
        count(&format!("{key}-missing"), "nodes", u64::from(self.nodes) - self.scale.counts()?.present());
        Ok(())
    }

    fn start(&mut self) -> Result<()> {
        let scale = self.scale;
        let (services, published, limit) = match self.load {
            Load::Full => (self.nodes, self.nodes.div_ceil(100), START_LIMIT),
            // The real workers' containers need one network.
            Load::Published => (1, self.nodes.div_ceil(15), PUBLISHED_START_LIMIT),
        };
        let workload =
            Workload { name: "load".to_owned(), services, services_per_network: 10, published, replicas: 30 };
        self.workload = Some(workload.clone());
        let (began, tasks) = (Instant::now(), workload.tasks(self.nodes));
        let created = workload.create(&scale.api, began + limit);
        if created.is_ok() {
            note(&format!("creating the services took {:.1?}", began.elapsed()));
            waited("start", scale.await_tasks(began, limit, &|| Ok(scale.counts()?.running() >= tasks))?);
        }
        count("start-missing", "tasks", tasks.saturating_sub(scale.counts()?.running()));
        created?;
        let line = words(&format!(
            "service create --name real --mode global --network {} --constraint node.role==worker \
             --constraint engine.labels.{LABEL}!=true --update-monitor 300ms {BUSYBOX} sleep 100000",
            workload.network(0)
        ));
        scale.managers()[0].rswarm(&line.iter().map(String::as_str).collect::<Vec<_>>())?.text()?;
        let containers = scale.cluster.processes("sleep").len();
        ensure!(containers == REAL_WORKERS, "{containers} real containers run, not {REAL_WORKERS}");
        self.check()
    }

    fn idle(&self) -> Result<()> {
        std::thread::sleep(SETTLE);
        let cluster = &self.scale.cluster;
        // The managers come first.
        let daemons: Vec<u32> = cluster.names().map(|name| cluster.host(name).daemon_pid()).collect::<Result<_>>()?;
        let spent = || daemons.iter().map(|pid| cpu_time(*pid)).collect::<Result<Vec<_>>>();
        let (began, before) = (Instant::now(), spent()?);
        std::thread::sleep(IDLE_WINDOW);
        let share = |(after, before): (Duration, Duration)| (after - before).div_duration_f64(began.elapsed()) * 100.0;
        let shares: Vec<f64> = spent()?.into_iter().zip(before).map(share).collect();
        let memory: Vec<f64> = daemons.iter().map(|pid| memory_mib(*pid, "VmRSS")).collect::<Result<_>>()?;
        let managers = daemons.len() - REAL_WORKERS;
        figures("idle", "%", &shares[..managers]);
        figures("idle-memory", "MiB", &memory[..managers]);
        figures("worker", "%", &shares[managers..]);
        figures("worker-memory", "MiB", &memory[managers..]);
        Ok(())
    }

    fn update(&self) -> Result<()> {
        let (scale, workload) = (self.scale, self.workload.as_ref().context("there are no services")?);
        let (began, before) = (Instant::now(), scale.counts()?.started);
        let tasks = workload.update(&scale.api, 100, began + UPDATE_LIMIT)?;
        waited("update", scale.await_tasks(began, UPDATE_LIMIT, &|| Ok(scale.counts()?.started >= before + tasks))?);
        Ok(())
    }

    fn check(&mut self) -> Result<()> {
        let are_ready = || self.scale.all_are_ready(self.nodes);
        if until("all nodes are ready", READY_LIMIT, || are_ready().is_ok()).is_err() {
            // Ask once more, because the timeout does not say how many nodes are ready.
            are_ready()?;
        }
        let wrong = self.scale.wrong_orders()?;
        self.wrong.push(wrong.len() as f64);
        ensure!(wrong.is_empty(), "wrong orders: {}", wrong.join("; "));
        Ok(())
    }
}

/// Prints a row of the table. It is also shown at once, because a run takes long.
fn figures(key: &str, unit: &str, all: &[f64]) {
    if let Some(most) = all.iter().copied().reduce(f64::max) {
        eprintln!("=> {key}: {most:.1} {unit}{}", if all.len() > 1 { " at most" } else { "" });
        values(&format!("scale-{key}"), OURS, unit, all.iter().copied());
    }
}

fn count(key: &str, unit: &str, count: u64) {
    figures(key, unit, &[count as f64]);
}

fn waited(key: &str, waited: Waited) {
    figures(key, "s", &[waited.took.as_secs_f64()]);
    if !waited.is_reached {
        note(&format!("{key} did not finish; its row shows the time until the benchmark gave up"));
    }
}

fn note(text: &str) {
    eprintln!("=> {text}");
    crate::note(&format!("scale: {}", text.replace('\n', " ")));
}
