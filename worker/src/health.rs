//! Decides when to run health checks and how to interpret the results. This module is pure.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rswarm_image::ImageHealthcheck;
use rswarm_types::access::hide::CHECK_EXITED;
use rswarm_types::spec::Healthcheck;
use rswarm_types::{TaskId, TimestampMs};

const SHELL: [&str; 2] = ["/bin/sh", "-c"];
const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: u32 = 3;
/// Maximum length of a check's output in an error message, in characters.
const WORDS_MAX: usize = 200;
/// Maximum length of a check's stored output in characters, and number of stored checks, as in Docker.
const OUTPUT_MAX: usize = 4_096;
const RUNS_MAX: usize = 5;

/// Settings of a health check, with all defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub argv: Vec<String>,
    pub interval: Duration,
    pub timeout: Duration,
    pub start_period: Duration,
    pub start_interval: Duration,
    pub retries: u32,
}

/// Result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResult {
    /// Exit code; 0 means healthy. `None` if the check could not start or did not exit by itself.
    pub code: Option<i32>,
    /// Output of the check, or the reason if there is no exit code.
    pub output: String,
}

impl ProbeResult {
    pub fn healthy() -> Self {
        Self { code: Some(0), ..Self::default() }
    }

    fn problem(&self) -> String {
        // Use the last line, because it usually contains the error. `inspect` shows the complete output.
        let last = self.output.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
        match (self.code, last) {
            (None, _) => self.output.trim().to_owned(),
            (Some(code), "") => format!("{CHECK_EXITED} {code}"),
            (Some(code), output) => format!("{CHECK_EXITED} {code}: {output}"),
        }
    }
}

/// A completed check, for `inspect`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRun {
    pub began: TimestampMs,
    pub ended: TimestampMs,
    pub result: ProbeResult,
}

/// The latest checks of a container, newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckLog {
    /// Number of consecutive failures, without those in the start period.
    pub failures: u32,
    pub runs: VecDeque<CheckRun>,
}

/// Results of all health checks since the daemon started.
#[derive(Debug, Default)]
pub struct Checks(Mutex<BTreeMap<TaskId, CheckLog>>);

impl Checks {
    pub fn add(&self, id: TaskId, mut run: CheckRun, failures: u32) {
        if let Some((end, _)) = run.result.output.char_indices().nth(OUTPUT_MAX) {
            run.result.output.truncate(end);
            run.result.output.shrink_to_fit();
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let log = all.entry(id).or_default();
        log.failures = failures;
        log.runs.push_back(run);
        while log.runs.len() > RUNS_MAX {
            log.runs.pop_front();
        }
    }

    pub fn of(&self, id: TaskId) -> CheckLog {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&id).cloned().unwrap_or_default()
    }

    /// Removes the results of a container that was removed or restarted.
    pub fn forget(&self, id: TaskId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
    }
}

/// A change of a container's health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Healthy,
    Unhealthy(String),
}

/// Combines the health check of the service and the image. As in Docker, the image provides all settings that the
/// service omits.
pub fn check_of(spec: Option<&Healthcheck>, image: Option<&ImageHealthcheck>) -> Option<Check> {
    let test = spec.map(|s| &s.test).filter(|test| !test.is_empty()).or_else(|| image.map(|i| &i.test))?;
    let argv = match test.first().map(String::as_str) {
        Some("CMD") => test[1..].to_vec(),
        Some("CMD-SHELL") => SHELL.iter().map(|s| (*s).to_owned()).chain(test.get(1).cloned()).collect(),
        // `NONE`, or no command.
        _ => return None,
    };
    if argv.is_empty() {
        return None;
    }
    let time = |of_spec: Option<Duration>, of_image: Option<u64>, default: Duration| {
        let of_image = of_image.map(Duration::from_nanos);
        of_spec.filter(|d| !d.is_zero()).or(of_image.filter(|d| !d.is_zero())).unwrap_or(default)
    };
    let retries = spec.map(|s| s.retries).filter(|r| *r > 0);
    let of_image = image.and_then(|i| u32::try_from(i.retries).ok()).filter(|r| *r > 0);
    Some(Check {
        argv,
        interval: time(spec.and_then(|s| s.interval), image.map(|i| i.interval_ns), INTERVAL),
        timeout: time(spec.and_then(|s| s.timeout), image.map(|i| i.timeout_ns), TIMEOUT),
        start_period: time(spec.and_then(|s| s.start_period), image.map(|i| i.start_period_ns), Duration::ZERO),
        start_interval: time(spec.and_then(|s| s.start_interval), image.map(|i| i.start_interval_ns), START_INTERVAL),
        retries: retries.or(of_image).unwrap_or(RETRIES),
    })
}

/// Health of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    check: Check,
    failures: u32,
    is_healthy: bool,
}

impl Health {
    /// Creates the state for a container that has just started. With `is_healthy`, it was already healthy when the
    /// daemon started.
    pub fn new(check: Check, is_healthy: bool) -> Self {
        Self { check, failures: 0, is_healthy }
    }

    /// Returns the number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns the pause until the next check. `age` is the time since the start.
    pub fn pause(&self, age: Duration) -> Duration {
        if self.is_in_start_period(age) { self.check.start_interval } else { self.check.interval }
    }

    /// Processes a result, and returns the change of the health. `age` is the time since the start.
    pub fn take(&mut self, age: Duration, result: &ProbeResult) -> Option<Verdict> {
        if result.code == Some(0) {
            self.failures = 0;
            let was = std::mem::replace(&mut self.is_healthy, true);
            return (!was).then_some(Verdict::Healthy);
        }
        if self.is_in_start_period(age) {
            return None;
        }
        self.failures += 1;
        if self.failures < self.check.retries {
            return None;
        }
        self.is_healthy = false;
        Some(Verdict::Unhealthy(result.problem().trim().chars().take(WORDS_MAX).collect()))
    }

    /// Returns whether failures are still ignored: the start period has not passed, and no check has succeeded yet.
    fn is_in_start_period(&self, age: Duration) -> bool {
        !self.is_healthy && age < self.check.start_period
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(test: &[&str]) -> Healthcheck {
        Healthcheck { test: test.iter().map(|t| (*t).to_owned()).collect(), ..Default::default() }
    }

    fn image(test: &[&str]) -> ImageHealthcheck {
        let test = test.iter().map(|t| (*t).to_owned()).collect();
        ImageHealthcheck { test, interval_ns: 7_000_000_000, retries: 5, ..Default::default() }
    }

    #[test]
    fn the_health_check_of_the_service_overrides_that_of_the_image() {
        let argv = |spec: Option<Healthcheck>, image: Option<ImageHealthcheck>| {
            check_of(spec.as_ref(), image.as_ref()).map(|c| c.argv.join(" "))
        };
        for (of_spec, of_image, expected) in [
            (None, None, None),
            (None, Some(image(&["CMD", "a"])), Some("a")),
            (Some(spec(&["NONE"])), Some(image(&["CMD", "a"])), None),
            (Some(spec(&[])), Some(image(&["CMD", "a"])), Some("a")),
            (Some(spec(&["CMD-SHELL", "x | y"])), Some(image(&["CMD", "a"])), Some("/bin/sh -c x | y")),
            (Some(spec(&["CMD", "b", "c"])), None, Some("b c")),
            (Some(spec(&["CMD"])), None, None),
            (None, Some(image(&["NONE"])), None),
        ] {
            assert_eq!(argv(of_spec, of_image), expected.map(str::to_owned));
        }
    }

    #[test]
    fn missing_timings_come_from_the_image_and_then_from_dockers_defaults() {
        let inherits = Healthcheck { timeout: Some(Duration::from_secs(2)), ..spec(&[]) };
        let check = check_of(Some(&inherits), Some(&image(&["CMD", "a"]))).unwrap();
        assert_eq!((check.interval, check.timeout), (Duration::from_secs(7), Duration::from_secs(2)));
        assert_eq!((check.retries, check.start_interval), (5, START_INTERVAL));
        // The image's times also apply to the service's command.
        let slow = ImageHealthcheck { start_period_ns: 60_000_000_000, ..image(&["CMD", "a"]) };
        let own = check_of(Some(&spec(&["CMD", "b"])), Some(&slow)).unwrap();
        assert_eq!((own.interval, own.retries, own.start_period), (Duration::from_secs(7), 5, Duration::from_secs(60)));
        assert_eq!(check_of(Some(&spec(&["CMD", "b"])), None).unwrap().interval, INTERVAL);
    }

    fn health(start_period_s: u64) -> Health {
        let check = check_of(Some(&spec(&["CMD", "a"])), None).unwrap();
        let start_period = Duration::from_secs(start_period_s);
        Health::new(Check { start_period, ..check }, false)
    }

    fn bad() -> ProbeResult {
        ProbeResult { code: Some(1), output: "Traceback:\n  line 1\n no answer\n\n".into() }
    }

    #[test]
    fn only_failures_in_a_row_make_a_container_unhealthy() {
        let mut health = health(0);
        let age = Duration::from_secs(60);
        assert_eq!(health.take(age, &bad()), None);
        assert_eq!(health.take(age, &bad()), None);
        assert_eq!(health.take(age, &ProbeResult::healthy()), Some(Verdict::Healthy));
        assert_eq!(health.take(age, &ProbeResult::healthy()), None);
        assert_eq!(health.take(age, &bad()), None);
        assert_eq!(health.take(age, &bad()), None);
        assert_eq!(
            health.take(age, &bad()),
            Some(Verdict::Unhealthy("the health check exited with 1: no answer".into()))
        );
    }

    #[test]
    fn failures_in_the_start_period_do_not_count_until_a_check_succeeded() {
        let mut health = health(30);
        let early = Duration::from_secs(10);
        assert_eq!(health.pause(early), START_INTERVAL);
        for _ in 0..9 {
            assert_eq!(health.take(early, &bad()), None);
        }
        assert_eq!(health.take(early, &ProbeResult::healthy()), Some(Verdict::Healthy));
        assert_eq!(health.pause(early), INTERVAL);
        health.take(early, &bad());
        health.take(early, &bad());
        assert!(matches!(health.take(early, &bad()), Some(Verdict::Unhealthy(_))));
    }

    #[test]
    fn a_healthy_container_stays_healthy_until_checks_fail() {
        let mut health = Health { is_healthy: true, ..health(0) };
        assert_eq!(health.take(Duration::ZERO, &ProbeResult::healthy()), None);
    }

    #[test]
    fn the_last_checks_are_kept_with_output_truncated_as_in_docker() {
        let (checks, id) = (Checks::default(), TaskId(7));
        for second in 0..9 {
            let (at, result) = (TimestampMs(second), ProbeResult { code: Some(1), output: "é".repeat(5_000) });
            checks.add(id, CheckRun { began: at, ended: at, result }, 3);
        }
        let log = checks.of(id);
        assert_eq!((log.failures, log.runs.len(), log.runs[0].began), (3, RUNS_MAX, TimestampMs(4)));
        assert_eq!(log.runs[4].result.output.chars().count(), OUTPUT_MAX);
        checks.forget(id);
        assert_eq!(checks.of(id), CheckLog::default());
    }
}
