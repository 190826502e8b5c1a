//! Notices that a manager no longer answers. `bytes` is always the result of [`crate::link::Link::bytes_received`].

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::TIMER_LATE;

/// The oldest heartbeat after which nothing has arrived.
#[derive(Debug, Default)]
pub struct Silence(Option<Unanswered>);

#[derive(Debug)]
struct Unanswered {
    deadline: Instant,
    bytes: Option<u64>,
    is_extended: bool,
}

impl Silence {
    /// Records a heartbeat that the manager must answer before `deadline`.
    pub fn asked(&mut self, deadline: Instant, bytes: Option<u64>) {
        if self.0.as_ref().is_none_or(|oldest| oldest.bytes != bytes) {
            self.0 = Some(Unanswered { deadline, bytes, is_extended: false });
        }
    }

    /// Records any message from the manager.
    pub fn heard(&mut self) {
        self.0 = None;
    }

    /// Returns the time at which to call [`Self::is_too_long`].
    pub fn deadline(&self) -> Option<Instant> {
        self.0.as_ref().map(|oldest| oldest.deadline)
    }

    /// Returns whether the worker must leave the manager. A worker that was delayed itself waits once more.
    pub fn is_too_long(&mut self, now: Instant, bytes: Option<u64>, timeout: Duration) -> bool {
        let Some(oldest) = self.0.take().filter(|oldest| oldest.bytes == bytes) else { return false };
        let is_excused = now > oldest.deadline + TIMER_LATE && !oldest.is_extended;
        if is_excused {
            self.0 = Some(Unanswered { deadline: now + timeout, bytes, is_extended: true });
        }
        !is_excused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_oldest_heartbeat_counts_until_bytes_arrive() {
        let (mut silence, at) = (Silence::default(), Instant::now());
        silence.asked(at, Some(7));
        silence.asked(at + SECOND, Some(7));
        assert_eq!(silence.deadline(), Some(at));
        assert!(!silence.is_too_long(at, Some(8), SECOND), "a large message is arriving");
        silence.asked(at + SECOND, Some(8));
        silence.asked(at + 2 * SECOND, Some(9));
        assert_eq!(silence.deadline(), Some(at + 2 * SECOND));
        assert!(silence.is_too_long(at + 2 * SECOND, Some(9), SECOND));
    }

    #[test]
    fn a_worker_that_was_delayed_itself_waits_once_more() {
        let (mut silence, at) = (Silence::default(), Instant::now());
        silence.asked(at, None);
        assert!(!silence.is_too_long(at + SECOND, None, SECOND));
        assert_eq!(silence.deadline(), Some(at + 2 * SECOND));
        assert!(silence.is_too_long(at + 3 * SECOND, None, SECOND));
    }
}
