//! Decides when the next message may be sent: the rate limit, and the pauses after failures. Pure.

use std::time::Duration;

use rswarm_types::alert::{Alert, Alerts};
use rswarm_types::{TimestampMs, backoff};

/// Number of messages that may follow each other directly, and the time after which one more is allowed. With the
/// reserve, this makes at most 250 messages a day, which is the limit of ntfy.sh.
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(370);
/// Number of further messages that only new faults may use, so that warnings and resolutions cannot delay them.
const RESERVE: u32 = 5;
/// Pause after the first failure. It doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Longest pause that a webhook can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Returns whether the rate limit allows a message.
pub fn is_allowed(record: &Alerts, wall: TimestampMs) -> bool {
    let has_new_fault = record.alerts.iter().any(|alert| alert.is_fault && !alert.is_sent && alert.ended_at.is_none());
    let burst = if has_new_fault { BURST + RESERVE } else { BURST };
    used(record, wall) <= INTERVAL * (burst - 1)
}

/// Returns the record after the webhook has accepted a message with all waiting alerts.
pub fn delivered(record: &Alerts, wall: TimestampMs) -> Alerts {
    let open = record.alerts.iter().filter(|alert| alert.ended_at.is_none());
    Alerts {
        version: record.version,
        alerts: open.map(|alert| Alert { is_sent: true, ..alert.clone() }).collect(),
        rested_at: wall.after(used(record, wall) + INTERVAL),
        error: String::new(),
        delivered_at: wall,
    }
}

/// Returns how long the earlier messages still count. An impossible value comes from a wrong clock, which must not
/// silence the cluster.
fn used(record: &Alerts, wall: TimestampMs) -> Duration {
    let used = record.rested_at.since(wall);
    if used > INTERVAL * (BURST + RESERVE + 1) { Duration::ZERO } else { used }
}

/// The failed attempts since the last delivery. Its times are from a clock that never jumps.
#[derive(Debug, Default)]
pub struct Retries {
    pause: Duration,
    next_at: TimestampMs,
}

impl Retries {
    pub fn is_due(&self, now: TimestampMs) -> bool {
        now >= self.next_at
    }

    /// Notes a failure. `asked` is the pause that the webhook has asked for.
    pub fn failed(&mut self, now: TimestampMs, asked: Duration) {
        self.pause = backoff::next(self.pause, RETRY_MAX).max(RETRY_FIRST);
        self.next_at = now.after(self.pause.max(asked.min(RETRY_AFTER_MAX)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: TimestampMs = TimestampMs(1_700_000_000_000);

    /// Lets such an alert wait at all times. Returns the last record, and the seconds in which messages were sent.
    fn flood(alert: &Alert, last_second: u64) -> (Alerts, Vec<u64>) {
        let (mut record, mut seconds) = (Alerts::default(), Vec::new());
        for second in 0..=last_second {
            let wall = START.after(Duration::from_secs(second));
            record.alerts = vec![alert.clone()];
            if is_allowed(&record, wall) {
                record = delivered(&record, wall);
                seconds.push(second);
            }
        }
        (record, seconds)
    }

    #[test]
    fn a_day_has_at_most_250_messages_and_the_first_ones_do_not_wait() {
        let (record, seconds) = flood(&Alert { is_fault: true, ..Alert::default() }, 86_400);
        assert_eq!((seconds.len(), seconds[14], seconds[15]), (248, 14, 370));
        assert!(is_allowed(&record, TimestampMs(1_600_000_000_000)), "the clock was set back");
    }

    #[test]
    fn warnings_and_resolutions_leave_a_reserve_for_new_faults() {
        let fault = Alert { is_fault: true, ..Alert::default() };
        for other in [Alert::default(), Alert { ended_at: Some(START), ..fault.clone() }] {
            let (mut record, seconds) = flood(&other, 60);
            let wall = START.after(Duration::from_secs(60));
            record.alerts.push(Alert { is_sent: true, ..fault.clone() });
            assert_eq!((seconds.len(), is_allowed(&record, wall)), (10, false));
            record.alerts.push(fault.clone());
            assert!(is_allowed(&record, wall));
        }
    }

    #[test]
    fn the_pause_doubles_up_to_a_limit_unless_the_webhook_asks_for_more() {
        let mut retries = Retries::default();
        let pauses = [0, 0, 60, 0, 0, 0, 0, 0, 0, u64::MAX].map(|asked| {
            retries.failed(TimestampMs(0), Duration::from_secs(asked));
            assert!(!retries.is_due(TimestampMs(1_999)));
            retries.next_at.0 / 1_000
        });
        assert_eq!(pauses, [2, 4, 60, 16, 32, 64, 128, 256, 300, 3_600]);
    }
}
