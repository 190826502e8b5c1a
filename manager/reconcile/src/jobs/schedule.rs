//! Computes when scheduled jobs run, and starts them on the leader.

use std::collections::BTreeMap;

use jiff::civil::{Date, Time};
use jiff::tz::{AmbiguousTimestamp, TimeZone};
use jiff::{Timestamp, ToSpan};
use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::parse::cron::Cron;
use rswarm_types::spec::{Overlap, Schedule};
use rswarm_types::{ServiceId, TimestampMs};

/// Number of days to search for the next run. There can be eight years between two 29ths of February.
const DAYS_SEARCHED: i32 = 8 * 366 + 1;

/// Returns the time zone with this name.
///
/// # Errors
/// Returns a message for the user if there is no such time zone.
pub fn time_zone(name: &str) -> Result<TimeZone, String> {
    match name {
        "" | "UTC" => Ok(TimeZone::UTC),
        name => TimeZone::get(name)
            .map_err(|_| format!("unknown time zone \"{name}\"; expected a name such as Europe/Berlin")),
    }
}

/// Returns the first scheduled time after `after`, in wall-clock time.
#[must_use]
pub fn next(schedule: &Schedule, after: TimestampMs) -> Option<TimestampMs> {
    let (cron, zone) = (Cron::parse(&schedule.cron).ok()?, time_zone(&schedule.time_zone).ok()?);
    let after = Timestamp::from_millisecond(i64::try_from(after.0).ok()?).ok()?;
    let first = after.to_zoned(zone.clone()).date();
    (0..DAYS_SEARCHED).find_map(|days| {
        let date: Date = first.checked_add(days.days()).ok()?;
        let moment = has_day(&cron, date).then(|| next_on(date, &cron, &zone, after)).flatten()?;
        u64::try_from(moment.as_millisecond()).ok().map(TimestampMs)
    })
}

/// Returns the latest scheduled time up to `wall`.
pub fn previous(cron: &str, zone: &str, wall: TimestampMs) -> Option<Timestamp> {
    let (cron, zone) = (Cron::parse(cron).ok()?, time_zone(zone).ok()?);
    let wall = Timestamp::from_millisecond(i64::try_from(wall.0).ok()?).ok()?;
    let last = wall.to_zoned(zone.clone()).date();
    (0..DAYS_SEARCHED).find_map(|days| {
        let date: Date = last.checked_sub(days.days()).ok().filter(|date| has_day(&cron, *date))?;
        let moments = times_on(date, &cron, &zone).into_iter().filter_map(|time| time.compatible().ok());
        moments.filter(|moment| *moment <= wall).max()
    })
}

fn has_day(cron: &Cron, date: Date) -> bool {
    let [month, day, weekday] =
        [date.month(), date.day(), date.weekday().to_sunday_zero_offset()].map(|n| u32::try_from(n).unwrap_or(0));
    cron.has_day(month, day, weekday)
}

fn times_on(date: Date, cron: &Cron, zone: &TimeZone) -> Vec<AmbiguousTimestamp> {
    let times = cron.times().filter_map(|(hour, minute)| {
        let time = Time::new(i8::try_from(hour).ok()?, i8::try_from(minute).ok()?, 0, 0).ok()?;
        Some(zone.to_ambiguous_timestamp(date.to_datetime(time)))
    });
    times.collect()
}

/// Returns the first scheduled time on a day after `after`.
fn next_on(date: Date, cron: &Cron, zone: &TimeZone, after: Timestamp) -> Option<Timestamp> {
    let times = times_on(date, cron, zone);
    let mut moments = times.iter().filter_map(|time| time.compatible().ok());
    // If daylight saving time skips a time of day, the job runs later by the skipped period.
    let first = moments.find(|moment| *moment > after);
    // If a time occurs twice, jobs at fixed times run only the first time.
    let repeated = times.iter().filter(|time| cron.is_recurring() && time.is_ambiguous());
    let second = repeated.filter_map(|time| time.later().ok()).find(|moment| *moment > after);
    first.into_iter().chain(second).min()
}

/// The next run of each scheduled job. Computing it takes up to a few hundred microseconds, and the leader looks every
/// second.
#[derive(Default)]
pub struct Timetable {
    next_runs: BTreeMap<Basis, Option<TimestampMs>>,
}

/// A job, the version of its record, and the time after which its next run comes.
type Basis = (ServiceId, u64, TimestampMs);

impl Timetable {
    /// Returns the jobs that are due at this wall-clock time.
    pub fn due(&mut self, state: &State, wall: TimestampMs) -> Vec<Change> {
        let (known, mut changes) = (std::mem::take(&mut self.next_runs), Vec::new());
        for service in state.services().filter(|service| !service.removing && !service.is_stopped()) {
            let Some(schedule) = &service.spec.schedule else { continue };
            let (version, since) = (service.meta.version, service.last_run.max(service.meta.updated_at));
            let basis = (service.id, version, since);
            let next_run = known.get(&basis).copied().unwrap_or_else(|| next(schedule, since));
            self.next_runs.insert(basis, next_run);
            let is_at_work = || state.tasks_of_service(service.id).any(|task| task.is_live());
            if next_run.is_some_and(|at| at <= wall) && (schedule.overlap == Overlap::Replace || !is_at_work()) {
                changes.push(Change::StartRun { service: service.id, version });
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::Body;
    use rswarm_types::spec::{ServiceMode, ServiceSpec};
    use rswarm_types::task_state::TaskState;

    use super::*;
    use crate::harness::{Fate, Lab, replicated};

    fn schedule(cron: &str, time_zone: &str) -> Schedule {
        Schedule { cron: cron.into(), time_zone: time_zone.into(), overlap: Overlap::Wait }
    }

    #[test]
    fn schedules_follow_the_time_zone_across_clock_changes() {
        for (cron, zone, after, expected) in [
            ("30 3 * * *", "", "2026-03-01T03:30:00Z", "2026-03-02T03:30:00Z"),
            ("30 3 * * *", "Europe/Berlin", "2026-01-10T00:00:00Z", "2026-01-10T02:30:00Z"),
            ("0 0 29 2 *", "", "2026-01-01T00:00:00Z", "2028-02-29T00:00:00Z"),
            // The clock skips 02:30 on the first day, and shows it twice on the second day.
            ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", "2026-03-29T01:30:00Z"),
            ("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", "2026-10-25T00:30:00Z"),
            ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"),
            // Jobs that repeat during the day also run in the second hour.
            ("*/5 * * * *", "Europe/Berlin", "2026-03-29T00:55:00Z", "2026-03-29T01:00:00Z"),
            ("*/5 * * * *", "Europe/Berlin", "2026-10-25T00:55:00Z", "2026-10-25T01:00:00Z"),
            ("*/5 * * * *", "Europe/Berlin", "2026-10-25T01:55:00Z", "2026-10-25T02:00:00Z"),
            ("@hourly", "Europe/Berlin", "2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z"),
            ("*/30 2 * * *", "Europe/Berlin", "2026-10-25T00:30:00Z", "2026-10-25T01:00:00Z"),
        ] {
            let after: Timestamp = after.parse().unwrap();
            let after = TimestampMs(u64::try_from(after.as_millisecond()).unwrap());
            let found = next(&schedule(cron, zone), after).expect("there is one");
            let found = Timestamp::from_millisecond(i64::try_from(found.0).unwrap()).unwrap();
            assert_eq!(found.to_string(), expected, "{cron} {zone}");
        }
        assert!(time_zone("Mars/Olympus").is_err());
    }

    /// Returns the wall-clock time of the simulated cluster.
    fn wall(lab: &Lab) -> TimestampMs {
        TimestampMs(1_700_000_000_000 + lab.now)
    }

    fn start(timetable: &mut Timetable, lab: &mut Lab) -> usize {
        let changes = timetable.due(&lab.state, wall(lab));
        let count = changes.len();
        lab.run(Body::Reconcile(changes)).expect("never refused");
        count
    }

    #[test]
    fn a_scheduled_job_runs_at_its_times_once_and_not_before() {
        let (mut lab, mut timetable) = (Lab::new(2), Timetable::default());
        let mut start_what_is_due = |lab: &mut Lab| start(&mut timetable, lab);
        let mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
        let every_minute = Some(schedule("* * * * *", ""));
        let id = lab.create(50, ServiceSpec { mode, schedule: every_minute, ..replicated("job", 0) });
        lab.fate = Box::new(|_| Fate::Ends(90_000, TaskState::Complete));
        lab.settle();
        assert_eq!((start_what_is_due(&mut lab), lab.tasks(id).len()), (0, 0));
        lab.run_for(Duration::from_secs(60));
        assert_eq!(start_what_is_due(&mut lab), 1);
        lab.settle();
        assert_eq!((start_what_is_due(&mut lab), lab.running(id).len()), (0, 1));
        lab.run_for(Duration::from_secs(70));
        assert_eq!(start_what_is_due(&mut lab), 0, "the next run waits until this one is over");
        lab.run_for(Duration::from_secs(30));
        assert_eq!(start_what_is_due(&mut lab), 1);
        lab.run_for(Duration::from_secs(1));
        assert_eq!(lab.tasks(id).len(), 2, "the first run stays in the history");
        // A changed spec waits for the next scheduled time. A forced update runs immediately.
        lab.update(id, |spec| spec.task.container.image = "nginx:2".into());
        lab.run_for(Duration::from_secs(1));
        assert_eq!((lab.running(id).len(), start_what_is_due(&mut lab)), (0, 0));
        lab.update(id, |spec| spec.task.force_update += 1);
        lab.run_for(Duration::from_secs(1));
        assert_eq!(lab.running(id).len(), 1);
        lab.assert_converged();
    }
}
