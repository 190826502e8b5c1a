//! Asks the authority when to renew a certificate (RFC 9773, section 4).

use std::time::Duration;

use rswarm_types::{TimestampMs, backoff};

use super::account::access;
use super::keeper::{Keeper, Stop, record};
use super::plan::{self, DAY, HOUR, MINUTE};
use super::{ErrorKind, RetryAfter};

/// Time between two requests if the authority names none, also after an error that lasts.
const PERIOD: Duration = HOUR.saturating_mul(6);

/// The next request for a certificate's renewal information. A new leader asks at once.
#[derive(Clone)]
pub(super) struct Schedule {
    /// Identifier of the certificate.
    pub id: String,
    pub at: TimestampMs,
    /// Delay after the next transient error.
    backoff: Duration,
}

impl Schedule {
    pub fn new(id: &str) -> Self {
        Self { id: id.into(), at: TimestampMs(0), backoff: MINUTE }
    }
}

impl Keeper<'_> {
    /// Moves the renewal into the authority's window, and returns when to ask again.
    pub(super) async fn follow_advice(&self, name: &str, schedule: Schedule) -> Schedule {
        let doubled = backoff::next(schedule.backoff, PERIOD);
        let (delay, backoff) = match self.ask_advice(name).await.inspect_err(|stop| stop.log(name, "renewal advice")) {
            Ok(retry_after) => (retry_after.unwrap_or(PERIOD), MINUTE),
            Err(Stop::Failed(error)) if error.kind != ErrorKind::Transient => {
                (error.retry_after.unwrap_or(PERIOD), MINUTE)
            }
            Err(Stop::Failed(error)) => (error.retry_after.unwrap_or(schedule.backoff), doubled),
            Err(Stop::NotStored(_)) => (schedule.backoff, doubled),
        };
        Schedule { at: self.cluster.wall().after(delay.clamp(MINUTE, DAY)), backoff, ..schedule }
    }

    async fn ask_advice(&self, name: &str) -> Result<RetryAfter, Stop> {
        let (state, _) = self.cluster.view();
        let (mut record, access) = (record(&state, name), access(&state)?);
        drop(state);
        let Some(issued) = &mut record.issued else { return Ok(None) };
        self.check_hold(&access.account.directory)?;
        // A delay in this answer concerns only the advice, and must not hold up orders.
        let (window, retry_after) = self.authority.renewal_window(&access, &issued.renewal_id).await?;
        let Some(at) = window.and_then(|window| plan::advised_time(issued, window, self.cluster.random())) else {
            return Ok(retry_after);
        };
        // An authority that always advises an immediate renewal must not cause a loop.
        let at = record.history.last().map_or(at, |last| last.after(HOUR).min(issued.renew_at).max(at));
        if at != issued.renew_at {
            issued.renew_at = at;
            self.put(record).await?;
        }
        Ok(retry_after)
    }
}
