//! Compares schedulers through their HTTP APIs, each with three managers and two workers.

use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::Host;
use serde_json::{Value, json};

use crate::http::{self, Connection};
use crate::rswarm::Rswarm;
use crate::swarm::{IMAGE, PATIENCE, Quorum, Swarm as _};
use crate::writes::VALUE_BYTES;
use crate::{cpu_time, status_mb, times, values};

const SETTLE: Duration = Duration::from_secs(5);
const IDLE_WINDOW: Duration = Duration::from_secs(10);
const WRITE_WINDOW: Duration = Duration::from_secs(2);
const ROUNDS: usize = 3;

/// Runs tasks that sleep, on the network of their worker.
pub trait Scheduler: Quorum {
    fn connect(&self, host: &str) -> Result<Connection>;
    fn submit(&self, api: &mut Connection, name: &str, tasks: usize) -> Result<()>;
    /// Changes a label of a service without tasks.
    fn relabel(&self, api: &mut Connection, name: &str, value: &str) -> Result<()>;
    fn running_tasks(&self, name: &str) -> Result<u64>;
}

pub fn run(system: &dyn Scheduler) -> Result<()> {
    idle(system)?;
    for clients in [1, 64] {
        updates(system, clients)?;
    }
    for (tasks, rounds) in [(1, 5), (20, 1)] {
        let start = |round| {
            crate::turn()?;
            let (name, began) = (format!("run-{tasks}-{round}"), Instant::now());
            system.submit(&mut system.connect("m1")?, &name, tasks)?;
            while system.running_tasks(&name)? < tasks as u64 {
                ensure!(began.elapsed() < PATIENCE, "the tasks do not start");
                std::thread::sleep(Duration::from_millis(3).max(began.elapsed() / 50));
            }
            Ok(began.elapsed())
        };
        times(&format!("api-start-{tasks}"), system.name(), &(0..rounds).map(start).collect::<Result<Vec<_>>>()?);
    }
    Ok(())
}

/// Measures all processes of a host, not only its daemon.
fn idle(system: &dyn Scheduler) -> Result<()> {
    crate::turn()?;
    std::thread::sleep(SETTLE);
    let hosts = system.lab().hosts();
    let (managers, workers): (Vec<&Host>, Vec<&Host>) =
        hosts.iter().partition(|host| system.members().contains(&host.name()));
    let groups = [("manager", processes(&managers)?, managers.len()), ("worker", processes(&workers)?, workers.len())];
    let spent = |pids: &[u32]| pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration>>();
    let mut shares = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        crate::turn()?;
        let before = [spent(&groups[0].1)?, spent(&groups[1].1)?];
        std::thread::sleep(IDLE_WINDOW);
        for (((_, pids, count), before), shares) in groups.iter().zip(before).zip(&mut shares) {
            shares.push((spent(pids)? - before).div_duration_f64(IDLE_WINDOW) * 100.0 / *count as f64);
        }
    }
    for ((role, pids, count), shares) in groups.into_iter().zip(shares) {
        values(&format!("api-idle-{role}"), system.name(), "%", shares.into_iter());
        let memory = pids.iter().map(|pid| status_mb(*pid, "RssAnon:")).sum::<Result<f64>>()?;
        values(&format!("api-memory-{role}"), system.name(), "MB", [memory / count as f64].into_iter());
    }
    Ok(())
}

/// Returns the processes in the networks of these hosts.
fn processes(hosts: &[&Host]) -> Result<Vec<u32>> {
    let networks = hosts.iter().map(|host| Ok(host.network().metadata()?.ino())).collect::<Result<Vec<_>>>()?;
    let pids = std::fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(pids
        .filter(|pid| std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|own| networks.contains(&own.ino())))
        .collect())
}

fn updates(system: &dyn Scheduler, clients: usize) -> Result<()> {
    let names = Vec::from_iter((0..clients).map(|number| format!("label-{clients}-{number}")));
    names.iter().try_for_each(|name| system.submit(&mut system.connect("m1")?, name, 0))?;
    let mut rates = Vec::new();
    for round in 0..ROUNDS {
        // The managers finish the work that the last writes have left.
        std::thread::sleep(SETTLE);
        crate::turn()?;
        let (leader, began) = (system.leader("m1")?, Instant::now());
        let client = |name: &String| {
            let (mut api, mut done) = (system.connect(&leader)?, 0);
            while began.elapsed() < WRITE_WINDOW {
                system.relabel(&mut api, name, &format!("{round}{done:0VALUE_BYTES$}"))?;
                done += 1;
            }
            anyhow::Ok(done)
        };
        let done = std::thread::scope(|scope| {
            let clients = Vec::from_iter(names.iter().map(|name| scope.spawn(|| client(name))));
            clients.into_iter().map(|client| client.join().ok().context("a client has panicked")?).sum::<Result<u32>>()
        });
        rates.push(f64::from(done?) / began.elapsed().as_secs_f64());
    }
    std::thread::sleep(SETTLE);
    values(&format!("api-updates-{clients}"), system.name(), "/s", rates.into_iter());
    Ok(())
}

fn service(name: &str, tasks: usize, value: &str) -> Value {
    let container = json!({"Image": IMAGE, "Command": ["sleep", "100000"], "StopSignal": "SIGKILL"});
    let task = json!({"ContainerSpec": container, "Networks": [{"Target": "host"}], "Placement": {"Constraints": ["node.role==worker"]}});
    json!({"Name": name, "Labels": {"value": value}, "Mode": {"Replicated": {"Replicas": tasks}}, "TaskTemplate": task})
}

impl Scheduler for Rswarm {
    fn connect(&self, host: &str) -> Result<Connection> {
        http::connect(&self.lab().find(host)?.socket().with_file_name("docker.sock"))
    }

    fn submit(&self, api: &mut Connection, name: &str, tasks: usize) -> Result<()> {
        api.fetch("POST", "/services/create", Some(&service(name, tasks, ""))).map(drop)
    }

    /// Docker's API wants the present version, and its answer lacks the new one, so an update takes two requests.
    fn relabel(&self, api: &mut Connection, name: &str, value: &str) -> Result<()> {
        let version = api.ask("GET", &format!("/services/{name}"), None)?["Version"]["Index"].take();
        api.fetch("POST", &format!("/services/{name}/update?version={version}"), Some(&service(name, 0, value)))
            .map(drop)
    }

    fn running_tasks(&self, name: &str) -> Result<u64> {
        Ok(self.running(name)?.len() as u64)
    }
}
