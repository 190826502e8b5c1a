//! The samples that each node keeps of its load, and the question with which managers read them.

use crate::id::ServiceId;

/// Time between two samples, in milliseconds.
pub const STEP_MS: u64 = 10_000;
/// Number of samples that a node keeps: one hour.
pub const STEPS: u32 = 360;
/// Length of the steps for longer spans, in milliseconds.
pub const LONG_STEP_MS: u64 = 300_000;
/// Number of long steps that a node keeps: 24 hours.
pub const LONG_STEPS: u32 = 288;
const _: () = assert!(LONG_STEP_MS.is_multiple_of(STEP_MS) && LONG_STEP_MS <= STEPS as u64 * STEP_MS);
/// Maximum number of services whose history a node keeps. Each one needs 41 KB.
pub const SERVICES_MAX: usize = 200;

/// Upper ends of the buckets of response times, in milliseconds. They include those of the edge's metrics.
pub const BUCKET_LIMITS_MS: [u32; 9] = [5, 10, 25, 50, 100, 300, 600, 1_200, 5_000];
/// The last bucket contains all longer response times.
pub const BUCKETS: usize = BUCKET_LIMITS_MS.len() + 1;

/// Returns the position of a response time's bucket.
pub fn bucket_of(seconds: f64) -> usize {
    BUCKET_LIMITS_MS.partition_point(|limit| f64::from(*limit) / 1e3 < seconds)
}

/// Selects samples of a node. Steps count back from the node's latest one, so the clocks of nodes need not agree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadQuestion {
    /// Number of steps; 0 = only the latest values.
    pub steps: u32,
    /// The steps have the length [`LONG_STEP_MS`].
    pub is_long: bool,
    /// Processors and memory are those of the whole host, not the sum of the services.
    pub is_of_host: bool,
    /// Selects all services, instead of `services`.
    pub is_of_all: bool,
    pub services: Vec<ServiceId>,
    /// Also asks for the latest step of each task of the selected services.
    pub has_tasks: bool,
    /// Asks only for the edge's current counts of the canaries of `services`, instead of samples.
    pub is_of_splits: bool,
    /// Asks only for the incidents since this time, in milliseconds since 1970. Only `is_of_all` selects the node's own.
    pub incidents_since: Option<u64>,
    /// Asks only for the tasks of `services` whose logs the node has.
    pub is_of_logs: bool,
}

impl LoadQuestion {
    pub fn step_ms(&self) -> u64 {
        if self.is_long { LONG_STEP_MS } else { STEP_MS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_end() {
        assert_eq!([0.0, 0.005, 0.0051, 0.1, 0.3, 1.2, 5.0, f64::INFINITY].map(bucket_of), [0, 0, 1, 4, 5, 7, 8, 9]);
    }
}
