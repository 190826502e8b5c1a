//! Decides about the number of tasks of services that scale automatically. Pure.

mod formula;
mod history;
pub mod wake;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Wire as _, pb};
use rswarm_scheduler::{Cluster, Group, Outcome};
use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::load::STEP_MS;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::spec::Autoscale;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

use crate::jobs::schedule;
use formula::Usage;
use history::{Choice, Facts, History};

/// Time between two rounds, in milliseconds. The leader must see every step, or it would miss requests.
const ROUND_MS: u64 = STEP_MS / 2;
/// Time that the nodes get for their samples after a step has ended, in milliseconds.
const SAMPLING_MS: u64 = 1_000;
/// Time for which the processor use of a running task does not count, because programs use more while they start.
const WARM_UP: Duration = Duration::from_secs(30);

/// The latest step of some services' tasks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskLoads {
    /// Tasks without a sample and without requests are left out.
    pub tasks: BTreeMap<TaskId, pb::TaskLoad>,
    /// Ready nodes without a sample. The values of their tasks and the requests through their edges are missing.
    pub missing: Vec<NodeId>,
}

/// This leader's observations of all services.
#[derive(Default)]
pub struct Memory {
    services: BTreeMap<ServiceId, History>,
}

/// The decisions of one round, and the reason for each service's number of tasks.
#[derive(Default)]
pub struct Round {
    pub changes: Vec<Change>,
    pub verdicts: BTreeMap<ServiceId, pb::ScalingVerdict>,
}

/// Returns the time until the next round. Every second round comes right after the nodes have taken their samples.
pub fn until_next_round(wall: TimestampMs) -> Duration {
    let left = ROUND_MS - (wall.0 + ROUND_MS - SAMPLING_MS) % ROUND_MS;
    // A timer may end a moment before the wall clock gets there.
    Duration::from_millis(if left < SAMPLING_MS { left + ROUND_MS } else { left })
}

/// Returns the services whose samples the next round needs.
pub fn measured(state: &State) -> Vec<ServiceId> {
    let is_measured = |service: &&Arc<Service>| match service.spec.autoscaled() {
        Some((autoscale, tasks)) => tasks > 0 && (autoscale.has_target() || autoscale.idle.is_some()),
        None => false,
    };
    state
        .services()
        .filter(|service| !service.removing && !service.is_stopped())
        .filter(is_measured)
        .map(|service| service.id)
        .collect()
}

impl Memory {
    /// Decides about all services. `loads` has the samples of the services that [`measured`] returns for this state.
    pub fn round(&mut self, state: &State, loads: &TaskLoads, now: TimestampMs, wall: TimestampMs) -> Round {
        let (mut round, mut room) = (Round::default(), Room::default());
        let mut known = std::mem::take(&mut self.services);
        for service in state.services().filter(|service| !service.removing && !service.is_stopped()) {
            let Some((autoscale, from)) = service.spec.autoscaled() else { continue };
            let mut history = known.remove(&service.id).unwrap_or_else(|| History::new(now));
            let facts = Facts {
                now,
                tasks: from,
                min: minimum(autoscale, wall),
                // After a paused update, the old tasks may be the only ones that work.
                is_updating: service.update.as_ref().is_some_and(|update| {
                    !matches!(update.state, UpdateState::Completed | UpdateState::RollbackCompleted)
                }),
                running_since: running(state, service).map(|task| task.running_since).min(),
                usage: usage(state, service, loads, now),
                is_fresh: wall.0 % STEP_MS < ROUND_MS,
            };
            let Choice { tasks: mut to, mut why, details } = history.choose(autoscale, &facts);
            if to == 0 && crate::volumes::backups::needs_task(state, service) {
                (to, why) = (from.max(1), "a backup needs a task for its hook".to_owned());
            }
            let mut advice = Vec::new();
            if to > from
                && let Err((fitting, lack)) = room.take(state, service, to - from, now)
            {
                why = format!("{why}, but only {fitting} of {} more tasks can start: {lack}", to - from);
                to = from + fitting;
                advice.push("add a node, or lower the reservations of this or other services".to_owned());
            }
            let summary = if to == from { format!("stays at {to}: {why}") } else { format!("goes to {to}: {why}") };
            let verdict = pb::ScalingVerdict { service: service.id.to_pb(), summary, details, advice };
            round.verdicts.insert(service.id, verdict);
            if to != from {
                history.change(now);
                let version = service.meta.version;
                round.changes.push(Change::Scale { service: service.id, version, from, to, reason: why });
            }
            self.services.insert(service.id, history);
        }
        round
    }
}

/// Returns the minimum of the schedule that was due last.
fn minimum(autoscale: &Autoscale, wall: TimestampMs) -> u64 {
    let entries = autoscale.at.iter();
    let due =
        entries.filter_map(|entry| Some((schedule::previous(&entry.cron, &autoscale.time_zone, wall)?, entry.min)));
    due.max().map_or(autoscale.min, |(_, min)| min).into()
}

fn running<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Arc<Task>> {
    state.tasks_of_service(service.id).filter(|task| task.is_live() && task.status.state == TaskState::Running)
}

fn usage(state: &State, service: &Service, loads: &TaskLoads, now: TimestampMs) -> Usage {
    let mut usage = Usage { silent_nodes: loads.missing.len(), ..Usage::default() };
    for load in state.tasks_of_service(service.id).filter_map(|task| loads.tasks.get(&task.id)) {
        usage.requests_per_s += load.requests.saturating_add(load.unanswered) as f64 * 1e3 / STEP_MS as f64;
        usage.open_requests += load.open as f64;
    }
    for task in running(state, service).filter(|task| now.since(task.running_since) >= WARM_UP) {
        let resources = &task.spec.task.resources;
        let nanos = [resources.limit_cpu.0, resources.reserve_cpu.0].into_iter().find(|nanos| *nanos > 0);
        let whole = nanos.map_or(1.0, |nanos| nanos as f64 / 1e9);
        let used = loads.tasks.get(&task.id).and_then(|load| load.cpus);
        usage.cpu_percents.extend(used.map(|cpus| f64::from(cpus) * 100.0 / whole));
    }
    usage
}

/// The free room on the nodes, which the services of one round share.
#[derive(Default)]
struct Room {
    cluster: Option<Cluster>,
    /// Number of imagined tasks so far.
    tried: u128,
}

impl Room {
    /// Takes the room for `count` more tasks. If it is not enough, returns how many fit, and why the others do not.
    fn take(&mut self, state: &State, service: &Service, count: u64, now: TimestampMs) -> Result<(), (u64, String)> {
        let live = || state.tasks_of_service(service.id).filter(|task| task.is_live());
        // Until canaries are promoted, further tasks get the old version. A canary that waits is no obstacle for them.
        let is_old = |task: &Task| service.canary().is_some() && task.spec_version != service.spec_version;
        let old = live().find(|task| is_old(task) && task.has_run());
        // The scheduler does not know all obstacles, such as a network without free addresses.
        if let Some(task) = live().find(|task| task.node.is_none() && (old.is_none() || is_old(task))) {
            return Err((0, format!("{} still waits for a node", task.short_name())));
        }
        let first = self.tried;
        self.tried += u128::from(count);
        let group = Group {
            service: service.id,
            spec: Arc::clone(old.map_or(&service.spec, |task| &task.spec)),
            tasks: (first..self.tried).map(|number| TaskId(u128::MAX - number)).collect(),
            preassigned: Vec::new(),
            homes: BTreeMap::new(),
            site: None,
            replaced: Vec::new(),
            failures: Vec::new(),
        };
        let cluster = self.cluster.get_or_insert_with(|| Cluster::from_scratch(state.nodes(), state.tasks()));
        let (mut fitting, mut lack) = (0, None);
        for decision in cluster.schedule(&[group], now) {
            match decision.outcome {
                Outcome::Node(_) => fitting += 1,
                Outcome::Unplaced { explanation } => lack = Some(explanation),
            }
        }
        lack.map_or(Ok(()), |lack| Err((fitting, lack.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::NanoCpus;
    use rswarm_types::command::Body;
    use rswarm_types::parse::{parse_autoscale, parse_canary};
    use rswarm_types::spec::ServiceSpec;

    use super::*;
    use crate::harness::{Lab, replicated};

    fn scaling(name: &str, settings: &str, reserved_cpus: u64) -> ServiceSpec {
        let mut spec = ServiceSpec { autoscale: parse_autoscale(settings).unwrap(), ..replicated(name, 1) };
        spec.task.resources.reserve_cpu = NanoCpus(reserved_cpus * 1_000_000_000);
        spec
    }

    /// Runs rounds in which every task has this load, and returns the last verdict about the first service.
    fn run(lab: &mut Lab, memory: &mut Memory, rounds: u32, load: &pb::TaskLoad) -> String {
        let mut summary = String::new();
        for _ in 0..rounds {
            lab.run_for(Duration::from_millis(ROUND_MS));
            let tasks = lab.state.tasks().map(|task| (task.id, load.clone())).collect();
            let loads = TaskLoads { tasks, missing: Vec::new() };
            let round = memory.round(&lab.state, &loads, TimestampMs(lab.now), TimestampMs(0));
            summary = round.verdicts.into_values().next().unwrap().summary;
            lab.run(Body::Reconcile(round.changes)).unwrap();
        }
        lab.settle();
        summary
    }

    #[test]
    fn processor_use_counts_after_the_warm_up_and_in_percent_of_the_reservation() {
        let (mut lab, mut memory) = (Lab::new(2), Memory::default());
        let web = lab.create(50, scaling("web", "max=9,cpu=40", 2));
        let load = pb::TaskLoad { cpus: Some(1.6), ..pb::TaskLoad::default() };
        run(&mut lab, &mut memory, 5, &load);
        assert_eq!(lab.running(web).len(), 1);
        run(&mut lab, &mut memory, 4, &load);
        assert_eq!(lab.running(web).len(), 2);
        assert_eq!(lab.service(web).scalings[0].reason, "cpu 80 % of 40 %");
    }

    #[test]
    fn services_in_a_full_cluster_only_get_the_tasks_that_fit() {
        let (mut lab, mut memory) = (Lab::new(2), Memory::default());
        let web = lab.create(50, scaling("web", "max=50,requests=1", 1));
        let api = lab.create(51, scaling("api", "max=50,requests=1", 1));
        let load = pb::TaskLoad { requests: 1_000, ..pb::TaskLoad::default() };
        let summary = run(&mut lab, &mut memory, 12, &load);
        assert_eq!((lab.running(web).len(), lab.running(api).len(), lab.state.task_count()), (5, 3, 8));
        assert!(summary.starts_with("stays at 5") && summary.contains("only 0 of 5 more tasks can start"), "{summary}");
        lab.join(9);
        run(&mut lab, &mut memory, 1, &load);
        assert_eq!(lab.running(web).len(), 9);
    }

    #[test]
    fn a_canary_without_a_node_does_not_stop_the_old_version_from_growing() {
        let (mut lab, mut memory) = (Lab::new(2), Memory::default());
        let canary = parse_canary("tasks=1").unwrap();
        let web = lab.create(50, ServiceSpec { canary, ..scaling("web", "max=3,requests=1", 1) });
        lab.settle();
        lab.update(web, |spec| spec.task.resources.reserve_cpu = NanoCpus(100_000_000_000));
        lab.settle();
        assert!(lab.service(web).canary().is_some() && lab.tasks(web).iter().any(|task| task.is_unplaced()));
        let summary = run(&mut lab, &mut memory, 12, &pb::TaskLoad { requests: 1_000, ..pb::TaskLoad::default() });
        assert_eq!(lab.running(web).len(), 3, "{summary}");
    }

    #[test]
    fn an_idle_service_sleeps_and_gets_a_whole_idle_time_after_it_wakes() {
        let (mut lab, mut memory, quiet) = (Lab::new(1), Memory::default(), pb::TaskLoad::default());
        let web = lab.create(50, scaling("web", "min=0,idle=20s", 0));
        for _ in 0..2 {
            run(&mut lab, &mut memory, 3, &quiet);
            assert_eq!((lab.running(web).len(), measured(&lab.state)), (1, vec![web]));
            assert_eq!(run(&mut lab, &mut memory, 6, &quiet), "stays at 0: it sleeps until the next request");
            assert_eq!((lab.running(web).len(), measured(&lab.state)), (0, Vec::new()));
            let wake = lab.service(web).wake().unwrap();
            lab.run(Body::Reconcile(vec![wake])).unwrap();
        }
    }

    #[test]
    fn the_schedule_that_was_due_last_sets_the_minimum() {
        let settings = "at=0 8 * * mon-fri:5,at=0 18 * * *:2,time-zone=Europe/Berlin";
        let autoscale = parse_autoscale(settings).unwrap().unwrap();
        for (time, expected) in [
            ("2026-01-09T06:59:59Z", 2),
            ("2026-01-09T07:00:00Z", 5),
            ("2026-01-09T17:00:00Z", 2),
            ("2026-01-10T12:00:00Z", 2),
            ("2026-07-06T06:00:00Z", 5),
        ] {
            let wall = TimestampMs(u64::try_from(time.parse::<jiff::Timestamp>().unwrap().as_millisecond()).unwrap());
            assert_eq!(minimum(&autoscale, wall), expected, "{time}");
        }
    }

    #[test]
    fn rounds_follow_the_samples() {
        let waits = [10_000, 10_999, 11_000, 11_040].map(|wall| until_next_round(TimestampMs(wall)).as_millis());
        assert_eq!(waits, [1_000, 5_001, 5_000, 4_960]);
    }
}
