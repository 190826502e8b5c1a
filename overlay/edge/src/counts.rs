//! Counts the requests of each service and task, for the node's samples of its load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::{HeaderMap, HeaderName, StatusCode};
use rswarm_types::load::{BUCKETS, bucket_of};
use serde::{Deserialize, Serialize};

use crate::metrics::Gauge;

/// Counts since the start of an edge process, by the id of the service.
pub type Counts = BTreeMap<String, ServiceCounts>;

/// Requests that the edge has forwarded to a service, or tried to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceCounts {
    /// The errors of the tasks, and those of the edge itself.
    pub errors: u64,
    /// All answers, by the time until their headers.
    pub buckets: [u64; BUCKETS],
    /// The counts of each task, by its id. Tasks without requests are left out.
    pub tasks: BTreeMap<String, TaskCounts>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskCounts {
    /// Answers of the task.
    pub requests: u64,
    /// Answers with a status from 500 on, a server error of gRPC, or a body that broke off.
    pub errors: u64,
    /// Answers with the status 404.
    pub not_found: u64,
    /// Attempts without an answer. The edge may have repeated them with another task.
    pub unanswered: u64,
    /// Requests in flight at the moment, including WebSockets.
    pub open: u64,
}

/// Attempts at one port of a service since its split began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitCounts {
    /// Id of the service.
    pub service: String,
    /// Version of the canaries.
    pub spec_version: u64,
    pub canaries: TaskCounts,
    pub old: TaskCounts,
}

impl ServiceCounts {
    /// Adds what was counted between `before` and `now`. Counters can fall, because they end with their route.
    pub(crate) fn add_between(&mut self, before: &Self, now: &Self) {
        self.errors += now.errors.saturating_sub(before.errors);
        for (sum, (before, now)) in self.buckets.iter_mut().zip(before.buckets.iter().zip(now.buckets)) {
            *sum += now.saturating_sub(*before);
        }
        for (id, now) in &now.tasks {
            let before = before.tasks.get(id).copied().unwrap_or_default();
            let between = TaskCounts {
                requests: now.requests.saturating_sub(before.requests),
                errors: now.errors.saturating_sub(before.errors),
                not_found: now.not_found.saturating_sub(before.not_found),
                unanswered: now.unanswered.saturating_sub(before.unanswered),
                open: now.open,
            };
            self.add_task(id, between);
        }
    }

    pub(crate) fn add_task(&mut self, id: &str, counts: TaskCounts) {
        if counts != TaskCounts::default() {
            let sum = self.tasks.entry(id.to_owned()).or_default();
            sum.requests += counts.requests;
            sum.errors += counts.errors;
            sum.not_found += counts.not_found;
            sum.unanswered += counts.unanswered;
            sum.open += counts.open;
        }
    }
}

pub fn is_error(status: StatusCode) -> bool {
    status.as_u16() >= 500
}

/// Returns whether headers or trailers have a gRPC status that blames the server: `UNKNOWN`, `DEADLINE_EXCEEDED`,
/// `UNIMPLEMENTED`, `INTERNAL`, `UNAVAILABLE` or `DATA_LOSS`.
pub fn is_grpc_error(headers: &HeaderMap) -> bool {
    static STATUS: HeaderName = HeaderName::from_static("grpc-status");
    headers.get(&STATUS).is_some_and(|code| matches!(code.as_bytes(), b"2" | b"4" | b"12" | b"13" | b"14" | b"15"))
}

/// Counters of one port of a service.
#[derive(Default)]
pub struct ServiceCounters {
    errors: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

impl ServiceCounters {
    pub fn count(&self, status: StatusCode, duration: Duration) {
        self.buckets[bucket_of(duration.as_secs_f64())].fetch_add(1, Relaxed);
        if is_error(status) {
            self.count_error();
        }
    }

    pub fn count_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    pub fn add_to(&self, sum: &mut ServiceCounts) {
        sum.errors += self.errors.load(Relaxed);
        sum.buckets.iter_mut().zip(&self.buckets).for_each(|(sum, own)| *sum += own.load(Relaxed));
    }
}

/// Counters of one port of a task.
#[derive(Default)]
pub struct TaskCounters {
    requests: AtomicU64,
    errors: AtomicU64,
    not_found: AtomicU64,
    unanswered: AtomicU64,
    pub open: Gauge,
}

impl TaskCounters {
    pub fn count(&self, status: StatusCode) {
        self.requests.fetch_add(1, Relaxed);
        if is_error(status) {
            self.count_error();
        } else if status == StatusCode::NOT_FOUND {
            self.not_found.fetch_add(1, Relaxed);
        }
    }

    pub fn count_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    pub fn count_unanswered(&self) {
        self.unanswered.fetch_add(1, Relaxed);
    }

    pub fn read(&self) -> TaskCounts {
        TaskCounts {
            requests: self.requests.load(Relaxed),
            errors: self.errors.load(Relaxed),
            not_found: self.not_found.load(Relaxed),
            unanswered: self.unanswered.load(Relaxed),
            open: self.open.get() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_from_500_on_is_an_error() {
        let (service, task) = (ServiceCounters::default(), TaskCounters::default());
        for (status, ms) in [(200, 1), (404, 7), (500, 7), (503, 60_000)] {
            let status = StatusCode::from_u16(status).unwrap();
            service.count(status, Duration::from_millis(ms));
            task.count(status);
        }
        let mut sum = ServiceCounts::default();
        service.add_to(&mut sum);
        assert_eq!((sum.errors, sum.buckets), (2, [1, 2, 0, 0, 0, 0, 0, 0, 0, 1]));
        assert_eq!(task.read(), TaskCounts { requests: 4, errors: 2, not_found: 1, unanswered: 0, open: 0 });
    }

    #[test]
    fn a_difference_keeps_open_requests_and_is_never_negative() {
        let counts = |errors, requests, open| ServiceCounts {
            errors,
            buckets: [requests; BUCKETS],
            tasks: [("t".to_owned(), TaskCounts { requests, errors, not_found: errors, unanswered: errors, open })]
                .into(),
        };
        let mut sum = ServiceCounts::default();
        sum.add_between(&counts(5, 10, 3), &counts(2, 14, 3));
        assert_eq!(sum, counts(0, 4, 3));
        let mut idle = ServiceCounts::default();
        idle.add_between(&counts(5, 10, 3), &counts(5, 10, 0));
        assert_eq!(idle, ServiceCounts::default());
    }
}
