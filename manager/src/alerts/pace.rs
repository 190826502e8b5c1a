//! Decides when the next message may be sent: the rate limit, and the pauses after failures. Pure.

use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::alert::{Alert, Alerts};

/// Number of messages that may follow each other directly, and the time after which one more is allowed. This makes at
/// most 250 messages a day, which is the limit of ntfy.sh.
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(360);
/// Pause after the first failure. It doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Longest pause that a webhook can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Returns whether the rate limit allows a message.
pub fn is_allowed(record: &Alerts, wall: TimestampMs) -> bool {
    used(record, wall) <= INTERVAL * (BURST - 1)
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
    if used > INTERVAL * (BURST + 1) { Duration::ZERO } else { used }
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
        self.pause = (self.pause * 2).clamp(RETRY_FIRST, RETRY_MAX);
        self.next_at = now.after(self.pause.max(asked.min(RETRY_AFTER_MAX)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_has_at_most_250_messages_and_the_first_ten_do_not_wait() {
        let (mut record, mut seconds) = (Alerts::default(), Vec::new());
        for second in 0..=86_400 {
            let wall = TimestampMs(1_700_000_000_000 + second * 1_000);
            if is_allowed(&record, wall) {
                record = delivered(&record, wall);
                seconds.push(second);
            }
        }
        assert_eq!((seconds.len(), seconds[9], seconds[10]), (250, 9, 360));
        assert!(is_allowed(&record, TimestampMs(1_600_000_000_000)), "the clock was set back");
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
