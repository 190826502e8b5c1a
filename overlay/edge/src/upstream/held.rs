//! Holds the requests for a service that has scaled to zero, and asks for a task.
//!
//! The table only says which services can sleep. An edge asks whenever such a service has no ready task, and the
//! managers ignore the question if it is awake. A request therefore cannot arrive "too early" for a new table.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use rswarm_types::ServiceId;
use rswarm_types::edge::table::EdgeTable;
use rswarm_types::sort::CollectExt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::{Unanswered, Upstream, Upstreams};
use crate::limits::{HELD_REQUESTS_MAX, KNOCK_PAUSE_MAX, KNOCK_PAUSE_MIN, WAKE_PERIOD};
use crate::lock;
use crate::metrics::{Gauge, Open};

/// Services for which the edge wants a task, until the daemon fetches them.
pub(super) type Wakes = watch::Sender<BTreeSet<ServiceId>>;

/// The held requests of one port of a service.
#[derive(Default)]
pub(super) struct Sleeper {
    /// `None`: the service never sleeps.
    alarm: Mutex<Option<Alarm>>,
    held: Gauge,
    /// Changes when another attempt may succeed.
    progress: watch::Sender<()>,
}

struct Alarm {
    service: ServiceId,
    wakes: Wakes,
    /// Earliest time of the next question to the managers.
    due: Instant,
}

/// Place of a request among the held ones.
pub(super) struct Held {
    /// Number of requests that were already waiting.
    ahead: usize,
    progress: watch::Receiver<()>,
    _counted: Open,
}

impl Upstreams {
    /// Notes which services can sleep. This includes their ports that only forward auth uses.
    pub fn set_sleepers(&self, table: &EdgeTable) {
        let sleepers: BTreeSet<ServiceId> = table.sleepers().collect_tree();
        for (&(service, ..), upstream) in &lock(&self.known).of_services {
            let Some(upstream) = upstream.upgrade() else { continue };
            let mut alarm = lock(&upstream.sleeper.alarm);
            if sleepers.contains(&service) {
                alarm.get_or_insert_with(|| Alarm { service, wakes: self.wakes.clone(), due: Instant::now() });
            } else if alarm.take().is_some() {
                upstream.sleeper.release();
            }
        }
    }

    /// Waits until requests need a task, and returns their services.
    ///
    /// # Cancel safety
    /// The services stay for the next call.
    pub async fn wakes(&self) -> Vec<ServiceId> {
        let mut changes = self.wakes.subscribe();
        // The wait cannot fail, because `self` has a sender.
        let _ = changes.wait_for(|services| !services.is_empty()).await;
        self.wakes.send_replace(BTreeSet::new()).into_iter().collect()
    }
}

impl Sleeper {
    pub fn can_sleep(&self) -> bool {
        lock(&self.alarm).is_some()
    }

    /// Lets all held requests try again.
    pub fn release(&self) {
        self.progress.send_replace(());
    }

    fn admit(&self) -> Option<Held> {
        // The lock makes the limit exact.
        let _alone = lock(&self.alarm);
        let ahead = self.held.get();
        (ahead < HELD_REQUESTS_MAX).then(|| Held {
            ahead,
            progress: self.progress.subscribe(),
            _counted: self.held.open(),
        })
    }

    /// Asks for a task, unless another request has just done so. Returns the time to ask again.
    fn ask(&self, now: Instant) -> Instant {
        let mut alarm = lock(&self.alarm);
        let Some(Alarm { service, wakes, due }) = alarm.as_mut() else { return now };
        if *due <= now {
            *due = now + WAKE_PERIOD;
            wakes.send_if_modified(|services| services.insert(*service));
        }
        *due
    }
}

impl Upstream {
    /// Holds a request that no task has accepted, until another attempt may succeed.
    ///
    /// # Errors
    /// Returns the answer for the client if the request cannot wait any longer. `problem` is that of the last attempt.
    pub(super) async fn hold(
        &self,
        held: &mut Option<Held>,
        began: Instant,
        problem: Unanswered,
    ) -> Result<Unanswered, Unanswered> {
        let (patience, now) = (self.connector.timeouts.wake, Instant::now());
        let has_task = self.targets.load().iter().any(|target| target.is_ready());
        let age = lock(&self.changed_at).map_or(Duration::MAX, |at| now.duration_since(at));
        let is_late = now.duration_since(began) >= patience;
        // A task that has refused connections for that long is broken, not starting.
        if has_task && matches!(problem, Unanswered::Unreachable(_)) && (is_late || age >= patience) {
            return Err(problem);
        }
        if is_late {
            return Err(Unanswered::NotAwake(patience));
        }
        let Some(place) = held.as_mut() else {
            *held = Some(self.sleeper.admit().ok_or(Unanswered::Crowded)?);
            // Look again at once, because a task may have become ready before the request began to listen.
            return Ok(problem);
        };
        let next = if has_task { now + knock_pause(place.ahead, age) } else { self.sleeper.ask(now) };
        // Both results lead to another attempt.
        let _ = timeout_at(next.min(began + patience), place.progress.changed()).await;
        Ok(problem)
    }
}

/// Returns the time between two attempts to connect to a task that has run for `age`, but does not listen yet. Only the
/// first requests try often, because an answer to one of them releases the others.
fn knock_pause(ahead: usize, age: Duration) -> Duration {
    let of_place = KNOCK_PAUSE_MIN.saturating_mul(u32::try_from(ahead + 1).unwrap_or(u32::MAX));
    of_place.max(age / 20).min(KNOCK_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_requests_knock_often_and_only_at_a_new_task() {
        let pause = |(ahead, age_ms)| knock_pause(ahead, Duration::from_millis(age_ms)).as_millis();
        assert_eq!([(0, 0), (4, 0), (999, 0), (0, 1_000), (0, 20_000)].map(pause), [2, 10, 250, 50, 250]);
    }

    #[test]
    fn a_place_becomes_free_when_its_request_ends() {
        let sleeper = Sleeper::default();
        let mut places: Vec<Held> = std::iter::from_fn(|| sleeper.admit()).collect();
        assert_eq!(places.len(), HELD_REQUESTS_MAX);
        places.truncate(1);
        assert_eq!(sleeper.admit().map(|place| place.ahead), Some(1));
    }

    #[test]
    fn many_requests_ask_once_per_period() {
        let (sleeper, wakes, start) = (Sleeper::default(), Wakes::default(), Instant::now());
        *lock(&sleeper.alarm) = Some(Alarm { service: ServiceId(7), wakes: wakes.clone(), due: start });
        let ask = |after: Duration| (sleeper.ask(start + after) - start, wakes.send_replace(BTreeSet::new()).len());
        assert_eq!(ask(Duration::ZERO), (WAKE_PERIOD, 1));
        assert_eq!(ask(WAKE_PERIOD / 2), (WAKE_PERIOD, 0));
        assert_eq!(ask(WAKE_PERIOD), (2 * WAKE_PERIOD, 1));
    }
}
