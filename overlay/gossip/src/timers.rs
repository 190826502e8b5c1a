//! Timers. A timer that is no longer needed has no effect when it expires.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use rswarm_types::NodeId;

/// The action to perform when a timer expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Probe the next member.
    Probe,
    /// Check whether the ping with this number was answered.
    Ping(u32),
    Suspicion(NodeId),
    /// Send updates.
    Tell,
    Knock,
    Exchange,
}

/// Timers, ordered by time and then by the order in which they were added.
#[derive(Clone, Debug, Default)]
pub struct Timers {
    heap: BinaryHeap<Reverse<(Duration, u64, Timer)>>,
    added: u64,
}

impl Timers {
    pub fn add(&mut self, at: Duration, timer: Timer) {
        self.added += 1;
        self.heap.push(Reverse((at, self.added, timer)));
    }

    /// Spares an idle node the wake-up for a timer without effect.
    pub fn cancel(&mut self, timer: Timer) {
        self.heap.retain(|Reverse((.., own))| *own != timer);
    }

    pub fn next(&self) -> Option<Duration> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }

    /// Returns the next timer that has expired.
    pub fn pop(&mut self, now: Duration) -> Option<Timer> {
        if self.next()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse((_, _, timer))| timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_come_in_their_order_and_not_before_their_time() {
        let mut timers = Timers::default();
        let second = Duration::from_secs(1);
        timers.add(second, Timer::Tell);
        timers.add(second, Timer::Probe);
        timers.add(Duration::ZERO, Timer::Knock);
        assert_eq!(timers.next(), Some(Duration::ZERO));
        let due: Vec<_> = std::iter::from_fn(|| timers.pop(second - Duration::from_nanos(1))).collect();
        assert_eq!(due, [Timer::Knock]);
        let due: Vec<_> = std::iter::from_fn(|| timers.pop(second)).collect();
        assert_eq!(due, [Timer::Tell, Timer::Probe]);
    }
}
