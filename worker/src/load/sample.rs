//! Computes the load of one step from two readings of the kernel's counters. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_api::{Wire as _, pb};
use rswarm_edge::ServiceCounts;
use rswarm_metrics::Consumption;
use rswarm_types::load::BUCKETS;
use rswarm_types::{ServiceId, TaskId, TimestampMs};

/// The kernel's counters at one moment.
#[derive(Debug, Default)]
pub struct Reading {
    /// Monotonic time.
    pub uptime: Duration,
    pub wall: TimestampMs,
    pub host: Consumption,
    pub tasks: BTreeMap<TaskId, TaskReading>,
}

#[derive(Debug)]
pub struct TaskReading {
    pub service: ServiceId,
    /// Wall time at which the container started.
    pub started: TimestampMs,
    pub used: Consumption,
}

/// The load of a host or service during one step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Point {
    /// The node has a sample for this step.
    pub is_known: bool,
    pub cpus: f32,
    pub memory: u64,
    pub errors: u32,
    pub buckets: [u32; BUCKETS],
}

impl Point {
    pub fn add(&mut self, other: &Self) {
        self.is_known |= other.is_known;
        self.cpus += other.cpus;
        self.memory = self.memory.saturating_add(other.memory);
        self.errors = self.errors.saturating_add(other.errors);
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, more)| *sum = sum.saturating_add(more));
    }

    pub fn of_message(point: &pb::LoadPoint) -> Self {
        let (errors, buckets) =
            (point.errors.try_into().unwrap_or(u32::MAX), point.buckets[..].try_into().unwrap_or_default());
        Self { is_known: point.is_known, cpus: point.cpus, memory: point.memory, errors, buckets }
    }

    /// Leaves out the buckets of a step without requests, because most steps have none.
    pub fn message(&self) -> pb::LoadPoint {
        let Self { is_known, cpus, memory, errors, buckets } = *self;
        let requests: u64 = buckets.into_iter().map(u64::from).sum();
        let buckets = if requests == 0 { Vec::new() } else { buckets.to_vec() };
        pb::LoadPoint { is_known, cpus, memory, requests, errors: errors.into(), buckets }
    }
}

/// The load of a node during one step.
#[derive(Debug, Default)]
pub struct Sample {
    /// Processors and memory of the whole host, and the requests of all services.
    pub host: Point,
    /// Services that have a task on this node, or requests through its edge.
    pub services: BTreeMap<ServiceId, ServiceSample>,
}

#[derive(Debug, Default)]
pub struct ServiceSample {
    pub point: Point,
    pub task_memory_max: u64,
    pub tasks: BTreeMap<TaskId, pb::TaskLoad>,
}

impl Sample {
    /// `requests` are those of the edge between the two readings.
    pub fn between(before: &Reading, now: &Reading, requests: BTreeMap<ServiceId, ServiceCounts>) -> Self {
        let seconds = now.uptime.saturating_sub(before.uptime).as_secs_f64().max(1e-3);
        let cpus = |from: Option<f64>, to: Option<f64>| Some(((to? - from?).max(0.0) / seconds) as f32);
        let host = Point {
            is_known: true,
            cpus: cpus(before.host.cpu_s, now.host.cpu_s).unwrap_or_default(),
            memory: now.host.memory_bytes.unwrap_or_default(),
            ..Point::default()
        };
        let mut sample = Self { host, services: BTreeMap::new() };
        for (id, task) in &now.tasks {
            let from = match before.tasks.get(id).filter(|known| known.started == task.started) {
                Some(known) => known.used.cpu_s,
                // An older container may have used its processor time long ago.
                None => (task.started >= before.wall).then_some(0.0),
            };
            let (cpus, memory) = (cpus(from, task.used.cpu_s), task.used.memory_bytes.unwrap_or_default());
            let service = sample.services.entry(task.service).or_default();
            service.point.add(&Point { is_known: true, cpus: cpus.unwrap_or_default(), memory, ..Point::default() });
            service.task_memory_max = service.task_memory_max.max(memory);
            let load = service.task(task.service, *id);
            (load.cpus, load.memory) = (cpus, memory);
        }
        // The edge also knows services that nobody visits. They must not use up the room for histories.
        let is_used = |(_, counts): &(ServiceId, ServiceCounts)| *counts != ServiceCounts::default();
        for (id, counts) in requests.into_iter().filter(is_used) {
            let short = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
            let (errors, buckets) = (short(counts.errors), counts.buckets.map(short));
            let point = Point { is_known: true, errors, buckets, ..Point::default() };
            sample.host.add(&point);
            let service = sample.services.entry(id).or_default();
            service.point.add(&point);
            for (task, counts) in counts.tasks {
                let Ok(task) = task.parse() else { continue };
                let load = service.task(id, task);
                (load.requests, load.errors) = (counts.requests, counts.errors);
                (load.unanswered, load.open) = (counts.unanswered, counts.open);
            }
        }
        sample
    }
}

impl ServiceSample {
    fn task(&mut self, service: ServiceId, id: TaskId) -> &mut pb::TaskLoad {
        let new = || pb::TaskLoad { task: id.to_pb(), service: service.to_pb(), ..pb::TaskLoad::default() };
        self.tasks.entry(id).or_insert_with(new)
    }
}

#[cfg(test)]
mod tests {
    use rswarm_edge::TaskCounts;

    use super::*;

    const WEB: ServiceId = ServiceId(1);

    /// Each task is its id, its start in seconds, and its processor time. It uses 100 bytes times its id.
    fn reading(at_s: u64, host_cpu_s: f64, tasks: &[(u64, u64, f64)]) -> Reading {
        let task = |&(id, started_s, cpu_s): &(u64, u64, f64)| {
            let used = Consumption { cpu_s: Some(cpu_s), memory_bytes: Some(100 * id) };
            (TaskId(id.into()), TaskReading { service: WEB, started: TimestampMs(started_s * 1_000), used })
        };
        Reading {
            uptime: Duration::from_secs(at_s),
            wall: TimestampMs(at_s * 1_000),
            host: Consumption { cpu_s: Some(host_cpu_s), memory_bytes: Some(5_000) },
            tasks: tasks.iter().map(task).collect(),
        }
    }

    #[test]
    fn processor_time_counts_only_for_the_step_in_which_it_was_used() {
        let before = reading(100, 50.0, &[(1, 0, 30.0), (4, 0, 7.0), (5, 0, 9.0)]);
        // Task 2 is new, 3 is old but was not read before, 4 was restarted, and 5 has ended.
        let now = reading(110, 70.0, &[(1, 0, 35.0), (2, 105, 2.5), (3, 0, 900.0), (4, 104, 1.25)]);
        let sample = Sample::between(&before, &now, BTreeMap::new());
        assert_eq!((sample.host.cpus, sample.host.memory), (2.0, 5_000));
        let web = &sample.services[&WEB];
        let cpus: Vec<_> = web.tasks.values().map(|task| task.cpus).collect();
        assert_eq!(cpus, [Some(0.5), Some(0.25), None, Some(0.125)]);
        assert_eq!((web.point.cpus, web.point.memory, web.task_memory_max), (0.875, 1_000, 400));
    }

    #[test]
    fn requests_count_for_the_host_the_service_and_tasks_on_any_node() {
        let remote = TaskCounts { requests: 10, errors: 2, not_found: 0, unanswered: 1, open: 3 };
        let tasks = [(TaskId(9).to_string(), remote)].into();
        let counts = ServiceCounts { errors: 2, buckets: [1; BUCKETS], tasks };
        let requests = [(WEB, counts), (ServiceId(2), ServiceCounts::default())].into();
        let sample = Sample::between(&reading(0, 0.0, &[]), &reading(10, 0.0, &[]), requests);
        assert_eq!(sample.services.len(), 1);
        for point in [sample.host.message(), sample.services[&WEB].point.message()] {
            assert_eq!((point.requests, point.errors, point.buckets.len()), (10, 2, BUCKETS));
        }
        let task = &sample.services[&WEB].tasks[&TaskId(9)];
        assert_eq!((task.cpus, task.requests, task.errors, task.unanswered, task.open), (None, 10, 2, 1, 3));
    }
}
