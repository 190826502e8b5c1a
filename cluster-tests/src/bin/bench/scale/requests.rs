//! The phases that measure how long users wait for lists, writes and single tasks.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rswarm_cluster_tests::scale::hollow_service;
use rswarm_hollow::hostname;
use rswarm_types::task_state::TaskState;

use super::progress::memory_mib;
use super::{Run, figures, note};
use crate::http;

const LIST_ROUNDS: usize = 5;
const WRITES: usize = 200;
const STARTS: usize = 100;
/// Time after which a row gets no further rounds, and in which one task must start.
const ROW_LIMIT: Duration = Duration::from_secs(60);
/// Pause between two looks at a new task.
const POLL_PERIOD: Duration = Duration::from_millis(10);

impl Run<'_> {
    pub(super) fn lists(&self) -> Result<()> {
        let manager = self.scale.managers()[0];
        let pid = manager.daemon_pid()?;
        self.peaks.note(self.scale);
        // Writing 5 makes the kernel reset the daemon's peak memory, so that only the lists count.
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        let before = memory_mib(pid, "VmHWM")?;
        for line in ["node ls", "service ls", "status"] {
            let words: Vec<&str> = line.split(' ').collect();
            measure(&line.replace(' ', "-"), LIST_ROUNDS, &mut |_| manager.rswarm(&words)?.text().map(drop));
        }
        let without = ["status", "--without", &hostname(self.nodes / 2)];
        measure("status-without", LIST_ROUNDS, &mut |_| {
            // The command exits with 1 if something would stop.
            let answer = manager.rswarm(&without)?;
            ensure!(!answer.stdout.is_empty(), "{}", answer.stderr);
            Ok(())
        });
        let socket = manager.socket().with_file_name("docker.sock");
        let service = self.workload.as_ref().map(|workload| ("service", workload.service(workload.services / 2)));
        for (kind, name) in [("node", hostname(self.nodes / 2))].into_iter().chain(service) {
            let path = format!("/tasks?filters={}", http::quoted(&format!(r#"{{"{kind}":["{name}"]}}"#)));
            measure(&format!("tasks-of-{kind}"), LIST_ROUNDS, &mut |_| {
                let tasks = http::ask(&socket, "GET", &path, None)?;
                let has_tasks = tasks.as_array().is_some_and(|tasks| !tasks.is_empty());
                ensure!(has_tasks || self.workload.is_none(), "{name} has no tasks");
                Ok(())
            });
        }
        figures("lists-memory", "MiB", &[memory_mib(pid, "VmHWM")? - before]);
        Ok(())
    }

    pub(super) fn latency(&self) -> Result<()> {
        let api = &self.scale.api;
        let mut spec = hollow_service("written", 0, None);
        api.create_service(&spec)?;
        let mut version = api.service(&spec.name)?.meta.version;
        measure("write", WRITES, &mut |round| {
            spec.labels.insert("round".to_owned(), round.to_string());
            version = api.update_service(&spec, version)?;
            Ok(())
        });
        // The services stay, because their removal would disturb the next measurement.
        measure("task", STARTS, &mut |round| {
            let (began, name) = (Instant::now(), format!("single-{round}"));
            let network = self.workload.as_ref().map(|workload| workload.network(0));
            api.create_service(&hollow_service(&name, 1, network))?;
            while !api.tasks(&name, "")?.iter().any(|task| task.status.state == TaskState::Running) {
                ensure!(began.elapsed() < ROW_LIMIT, "the task of {name} does not run");
                std::thread::sleep(POLL_PERIOD);
            }
            Ok(())
        });
        Ok(())
    }
}

/// Prints the times of several rounds. A round that fails is the last one, and counts with the time until its failure.
fn measure(key: &str, rounds: usize, work: &mut dyn FnMut(usize) -> Result<()>) {
    let (first, mut times) = (Instant::now(), Vec::new());
    for round in (0..rounds).take_while(|_| first.elapsed() < ROW_LIMIT) {
        let began = Instant::now();
        let result = work(round);
        times.push(began.elapsed().as_secs_f64() * 1e3);
        if let Err(error) = result {
            note(&format!("{key} failed, and its row includes the time until then: {error:#}"));
            break;
        }
    }
    figures(key, "ms", &times);
}
