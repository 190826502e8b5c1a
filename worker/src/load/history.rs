//! The samples of the last hour, and their averages for the last 24 hours. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rswarm_api::{Wire as _, pb};
use rswarm_types::load::{LONG_STEP_MS, LONG_STEPS, LoadQuestion, SERVICES_MAX, STEP_MS, STEPS};
use rswarm_types::sort::CollectExt;
use rswarm_types::{ServiceId, TimestampMs};

use super::sample::{Point, Sample};

/// Number of steps in a long step.
const PER_LONG: u64 = LONG_STEP_MS / STEP_MS;
/// Number of steps after which a sample is no longer part of any point.
const KEPT: u64 = (LONG_STEPS as u64 + 1) * PER_LONG;

/// Number of the latest steps, and of the latest requests in them, that decide whether a service fails its visitors.
const JUDGED_STEPS: usize = 30;
const JUDGED_REQUESTS: u64 = 20;
/// Number of errors from which a service can count as failing. One broken connection causes a few.
const ERRORS_MIN: u64 = 5;

/// Steps are numbered from 1970 on, so that the long steps of all nodes end at the same time.
#[derive(Default)]
pub struct History {
    /// Number of the latest step; 0 = there is none yet.
    step: u64,
    latest: Sample,
    host: Series,
    services: BTreeMap<ServiceId, ServiceSeries>,
    /// The latest step for which a service's sample was dropped for lack of room; 0 = none.
    dropped: u64,
    /// The samples are those of an earlier daemon, and the gap since then is not filled yet.
    is_restored: bool,
}

/// Points, newest first.
struct Series {
    short: VecDeque<Point>,
    long: VecDeque<Point>,
}

struct ServiceSeries {
    series: Series,
    /// The first and the latest step in which the service was on this node.
    first: u64,
    last: u64,
}

impl Default for Series {
    fn default() -> Self {
        Self { short: VecDeque::with_capacity(STEPS as usize), long: VecDeque::with_capacity(LONG_STEPS as usize) }
    }
}

impl Series {
    fn points(&self, is_long: bool) -> &VecDeque<Point> {
        if is_long { &self.long } else { &self.short }
    }

    fn push(&mut self, point: Point) {
        self.short.truncate(STEPS as usize - 1);
        self.short.push_front(point);
    }

    /// Returns whether a tenth of the latest requests have failed. The problem lasts down to half of that share, so
    /// that it does not come and go with each step.
    fn is_failing(&self, was_failing: bool) -> bool {
        let (mut requests, mut errors) = (0, 0);
        for (age, point) in self.short.iter().take(JUDGED_STEPS).enumerate() {
            if age >= 2 && requests >= JUDGED_REQUESTS {
                break;
            }
            requests += point.buckets.into_iter().map(u64::from).sum::<u64>();
            errors += u64::from(point.errors);
        }
        if was_failing { errors * 20 > requests } else { errors >= ERRORS_MIN && errors * 10 >= requests }
    }

    /// Ends a long step, in which the node has taken `known` samples.
    fn push_long(&mut self, known: u64) {
        let mut sum = Point::default();
        self.short.iter().take(PER_LONG as usize).for_each(|point| sum.add(point));
        sum.cpus /= known.max(1) as f32;
        sum.memory /= known.max(1);
        self.long.truncate(LONG_STEPS as usize - 1);
        self.long.push_front(sum);
    }
}

impl History {
    /// Adds a sample after `missed` steps without one. Only the first sample's time matters, so that a change of the
    /// clock loses nothing.
    pub fn add(&mut self, wall: TimestampMs, missed: u64, sample: Sample) {
        let step_before = ((wall.0 + STEP_MS / 2) / STEP_MS).saturating_sub(1);
        let missed = if std::mem::take(&mut self.is_restored) { step_before.saturating_sub(self.step) } else { missed };
        if self.step == 0 {
            self.step = step_before;
        } else {
            (0..missed.min(KEPT)).for_each(|_| self.push(&Sample::default()));
        }
        self.make_room(&sample);
        self.push(&sample);
        self.latest = sample;
    }

    pub fn ends_long_step(&self) -> bool {
        !self.is_restored && self.step > 0 && self.step.is_multiple_of(PER_LONG)
    }

    pub fn saved(&self) -> pb::SavedLoad {
        let points = |all: &VecDeque<Point>| all.iter().map(Point::message).collect();
        let saved = |service: Option<ServiceId>, Series { short, long }: &Series, first, last| pb::saved_load::Series {
            service: service.to_pb(),
            short: points(short),
            long: points(long),
            first,
            last,
        };
        let services = self.services.iter().map(|(id, own)| saved(Some(*id), &own.series, own.first, own.last));
        let series = services.chain([saved(None, &self.host, 0, 0)]).collect();
        pb::SavedLoad { step: self.step, dropped: self.dropped, series }
    }

    pub fn restore(pb::SavedLoad { step, dropped, series }: pb::SavedLoad) -> Self {
        let mut history = Self { step, dropped: dropped.min(step), is_restored: step > 0, ..Self::default() };
        for saved in series.into_iter().take(SERVICES_MAX + 1) {
            let mut series = Series::default();
            series.short.extend(saved.short.iter().take(STEPS as usize).map(Point::of_message));
            series.long.extend(saved.long.iter().take(LONG_STEPS as usize).map(Point::of_message));
            let (first, last) = (saved.first.max(1), saved.last.min(step));
            match rswarm_api::Wire::from_pb(saved.service) {
                Ok(Some(id)) => drop(history.services.insert(id, ServiceSeries { series, first, last })),
                Ok(None) => history.host = series,
                Err(_) => {}
            }
        }
        history
    }

    /// Gives each new service a series. If there are too many, the service that has been away longest loses its one.
    fn make_room(&mut self, sample: &Sample) {
        let step = self.step + 1;
        self.services.retain(|_, service| step - service.last <= KEPT);
        for id in sample.services.keys() {
            if let Some(service) = self.services.get_mut(id) {
                service.last = step;
            }
        }
        for id in sample.services.keys() {
            if self.services.contains_key(id) {
                continue;
            }
            if self.services.len() >= SERVICES_MAX {
                let oldest = self.services.iter().map(|(id, service)| (service.last, *id)).min();
                let Some((last, oldest)) = oldest.filter(|(last, _)| *last < step) else {
                    self.dropped = step;
                    return;
                };
                self.dropped = self.dropped.max(last);
                self.services.remove(&oldest);
            }
            self.services.insert(*id, ServiceSeries { series: Series::default(), first: step, last: step });
        }
    }

    fn push(&mut self, sample: &Sample) {
        self.step += 1;
        self.host.push(sample.host);
        for (id, service) in &mut self.services {
            service.series.push(sample.services.get(id).map(|found| found.point).unwrap_or_default());
        }
        if self.step.is_multiple_of(PER_LONG) {
            let known = self.host.short.iter().take(PER_LONG as usize).filter(|point| point.is_known).count() as u64;
            self.host.push_long(known);
            self.services.values_mut().for_each(|service| service.series.push_long(known));
        }
    }

    /// Returns the services whose requests through this node's edge fail.
    pub fn failing(&self, was_failing: &dyn Fn(ServiceId) -> bool) -> Vec<ServiceId> {
        self.services.iter().filter(|(id, own)| own.series.is_failing(was_failing(**id))).map(|(id, _)| *id).collect()
    }

    /// Returns everything except the node's id and its disk.
    pub fn answer(&self, question: &LoadQuestion) -> pb::NodeSamples {
        // Readers count the steps back from the present one.
        if self.is_restored {
            return Self::default().answer(question);
        }
        let wanted: BTreeSet<ServiceId> = question.services.iter().copied().collect_tree();
        let is_wanted = |id: &ServiceId| question.is_of_all || wanted.contains(id);
        let host = self.host.points(question.is_long);
        let mut points: Vec<Point> = host.iter().take(question.steps as usize).copied().collect();
        let mut complete_steps = host.len() as u64;
        // Neither the host's series nor the latest values lack the services without a series.
        if question.steps > 0 && !(question.is_of_all && question.is_of_host) {
            let mut sums = vec![Point::default(); points.len()];
            for (_, service) in self.services.iter().filter(|(id, _)| is_wanted(id)) {
                sums.iter_mut().zip(service.series.points(question.is_long)).for_each(|(sum, point)| sum.add(point));
            }
            for (point, sum) in points.iter_mut().zip(sums) {
                let (cpus, memory) =
                    if question.is_of_host { (point.cpus, point.memory) } else { (sum.cpus, sum.memory) };
                *point = Point { is_known: point.is_known, cpus, memory, ..sum };
            }
            complete_steps = complete_steps.min(self.steps_without_loss(question));
        }
        let Point { cpus, memory, .. } = self.latest.host;
        let mut answer = pb::NodeSamples {
            load: Some(pb::NodeLoad { cpus, memory, ..pb::NodeLoad::default() }),
            points: points.iter().map(Point::message).collect(),
            complete_steps,
            ..pb::NodeSamples::default()
        };
        for (id, service) in self.latest.services.iter().filter(|(id, _)| is_wanted(id)) {
            let (point, task_memory_max) = (Some(service.point.message()), service.task_memory_max);
            answer.services.push(pb::ServiceLoad { service: id.to_pb(), point, task_memory_max });
            if question.has_tasks {
                answer.tasks.extend(service.tasks.values().cloned());
            }
        }
        answer
    }

    /// Returns for how many of the latest steps no sample of the selected services can have been dropped.
    fn steps_without_loss(&self, question: &LoadQuestion) -> u64 {
        let lost_until =
            |id: &ServiceId| self.services.get(id).map_or(self.dropped, |own| self.dropped.min(own.first - 1));
        let lost =
            if question.is_of_all { self.dropped } else { question.services.iter().map(lost_until).max().unwrap_or(0) };
        match (lost, question.is_long) {
            (0, _) => u64::MAX,
            (_, false) => self.step - lost,
            (_, true) => (self.step / PER_LONG).saturating_sub(lost.div_ceil(PER_LONG)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::TaskId;

    use super::super::sample::ServiceSample;
    use super::*;

    /// End of the first step of a long step.
    const WALL: TimestampMs = TimestampMs(1_000 * LONG_STEP_MS + STEP_MS);

    /// The host uses 8 processors. Each service uses one, and has one request.
    fn sample(services: impl IntoIterator<Item = u128>) -> Sample {
        let mut sample = Sample::default();
        for id in services {
            let mut point = Point { is_known: true, cpus: 1.0, memory: 30, ..Point::default() };
            point.buckets[0] = 1;
            sample.host.add(&point);
            let tasks = [(TaskId(id), pb::TaskLoad::default())].into();
            sample.services.insert(ServiceId(id), ServiceSample { point, task_memory_max: 30, tasks });
        }
        sample.host = Point { is_known: true, cpus: 8.0, memory: 900, ..sample.host };
        sample
    }

    fn of_services(ids: &[u128]) -> LoadQuestion {
        LoadQuestion { steps: STEPS, services: ids.iter().copied().map(ServiceId).collect(), ..LoadQuestion::default() }
    }

    fn of_host() -> LoadQuestion {
        LoadQuestion { steps: STEPS, is_of_host: true, is_of_all: true, ..LoadQuestion::default() }
    }

    fn points(history: &History, question: &LoadQuestion) -> Vec<(bool, f32, u64)> {
        history.answer(question).points.iter().map(|point| (point.is_known, point.cpus, point.requests)).collect()
    }

    #[test]
    fn a_service_fails_while_a_tenth_of_its_latest_requests_do() {
        // Errors and requests of each step, oldest first.
        let cases: [(&[(u32, u32)], bool); 5] = [
            (&[(50, 100)], true),
            (&[(1, 1); 5], true),
            (&[(4, 4)], false),
            (&[(9, 100); 3], false),
            (&[(900, 900), (0, 10), (0, 10)], false),
        ];
        for (steps, expected) in cases {
            let mut series = Series::default();
            for &(errors, requests) in steps {
                let mut point = Point { errors, ..Point::default() };
                point.buckets[0] = requests;
                series.push(point);
            }
            assert_eq!(series.is_failing(false), expected, "{steps:?}");
            (0..JUDGED_STEPS).for_each(|_| series.push(Point::default()));
            assert!(!series.is_failing(true));
        }
    }

    #[test]
    fn points_add_the_selected_services_and_a_missed_step_is_unknown() {
        let mut history = History::default();
        assert_eq!(points(&history, &of_host()), []);
        history.add(WALL, 0, sample([1]));
        // The clock was set back.
        history.add(TimestampMs(5), 1, sample([1, 2, 3]));
        let gap = (false, 0.0, 0);
        assert_eq!(points(&history, &of_host()), [(true, 8.0, 3), gap, (true, 8.0, 1)]);
        assert_eq!(points(&history, &of_services(&[2, 3])), [(true, 2.0, 2), gap, (true, 0.0, 0)]);
        let own_requests = LoadQuestion { is_of_host: true, steps: 1, ..of_services(&[2]) };
        assert_eq!(points(&history, &own_requests), [(true, 8.0, 1)]);
        assert_eq!(history.answer(&of_services(&[2])).complete_steps, 3);
    }

    #[test]
    fn the_next_daemon_continues_after_a_gap() {
        let mut history = History::default();
        history.add(WALL, 0, sample([1]));
        let mut history = History::restore(history.saved());
        assert_eq!(points(&history, &of_host()), []);
        history.add(TimestampMs(WALL.0 + 2 * STEP_MS), 0, sample([]));
        assert_eq!(points(&history, &of_services(&[1])), [(true, 0.0, 0), (false, 0.0, 0), (true, 1.0, 1)]);
    }

    #[test]
    fn latest_values_are_those_of_the_selected_services_with_tasks_on_request() {
        let mut history = History::default();
        history.add(WALL, 0, sample([1, 2]));
        let answer = history.answer(&of_services(&[2]));
        assert_eq!((answer.services.len(), answer.tasks.len()), (1, 0));
        assert_eq!(answer.services[0].service, ServiceId(2).to_pb());
        let answer = history.answer(&LoadQuestion { has_tasks: true, steps: 0, ..of_services(&[2]) });
        assert_eq!((answer.points.len(), answer.tasks.len(), answer.load.unwrap().memory), (0, 1, 900));
    }

    #[test]
    fn a_long_step_averages_the_known_samples_and_adds_their_requests() {
        let mut history = History::default();
        let long = |question| LoadQuestion { is_long: true, ..question };
        (0..10).for_each(|_| history.add(WALL, 0, sample([])));
        history.add(WALL, 10, sample([1]));
        (0..8).for_each(|_| history.add(WALL, 0, sample([1])));
        assert_eq!(points(&history, &long(of_host())), []);
        history.add(WALL, 0, sample([1]));
        assert_eq!(points(&history, &long(of_host())), [(true, 8.0, 10)]);
        assert_eq!(points(&history, &long(of_services(&[1]))), [(true, 0.5, 10)]);
        assert_eq!(history.answer(&long(of_services(&[1]))).points[0].memory, 15);
    }

    #[test]
    fn memory_is_bounded_and_a_service_is_forgotten_after_a_day() {
        let mut history = History::default();
        history.add(WALL, 0, sample([1, 2]));
        (0..=KEPT).for_each(|_| history.add(WALL, 0, sample([1])));
        assert_eq!(history.services.len(), 1);
        let Series { short, long } = &history.services[&ServiceId(1)].series;
        assert_eq!((short.len(), long.len()), (360, 288));
        assert!((short.capacity() + long.capacity()) * size_of::<Point>() < 42_000);
    }

    #[test]
    fn a_service_without_room_has_latest_values_and_an_incomplete_history() {
        let (mut history, max) = (History::default(), SERVICES_MAX as u128);
        history.add(WALL, 0, sample(1..=max));
        history.add(WALL, 0, sample(1..=max + 1));
        let answer = history.answer(&of_services(&[max + 1]));
        assert_eq!((answer.complete_steps, answer.services.len()), (0, 1));
        let latest = history.answer(&LoadQuestion { steps: 0, has_tasks: true, ..of_services(&[max + 1]) });
        assert_eq!((latest.complete_steps, latest.tasks.len()), (2, 1), "autoscaling needs no history");
        assert_eq!(history.answer(&of_services(&[1])).complete_steps, 2);
        assert_eq!(points(&history, &of_host())[0].2, 201);

        history.add(WALL, 0, sample(2..=max + 1));
        assert_eq!(history.services.len(), SERVICES_MAX);
        assert_eq!(points(&history, &of_services(&[max + 1]))[0], (true, 1.0, 1));
        assert_eq!(history.answer(&of_services(&[max + 1])).complete_steps, 1);
    }
}
