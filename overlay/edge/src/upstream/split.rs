//! Divides the requests of a service between its canaries and its old tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::HeaderMap;
use rswarm_types::service::Split;
use tokio::time::Instant;

use crate::counts::TaskCounters;
use crate::headers;
use crate::limits::ABANDONED_AFTER;

/// Tasks that may get a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Any,
    /// Never a canary, even if no other task is ready.
    Old,
    OldFirst,
    CanariesFirst,
    /// One attempt at a canary, and then only old tasks.
    Share,
}

impl Side {
    /// Returns the side for the next attempt. A second attempt at a canary would exceed the share.
    pub fn after_failure(self) -> Self {
        if self == Self::Share { Self::Old } else { self }
    }
}

/// The split of one port of a service, with its counters.
pub struct Splitter {
    pub split: Split,
    /// Number of requests that the share has decided.
    turns: AtomicU64,
    /// Attempts at old tasks and at canaries, in this order.
    counters: Arc<[TaskCounters; 2]>,
}

impl Splitter {
    /// Continues the counters of `last` if it has the same canaries.
    pub fn new(split: &Split, last: Option<&Self>) -> Self {
        let same = last.filter(|last| last.split.spec_version == split.spec_version);
        let counters = same.map(|last| Arc::clone(&last.counters)).unwrap_or_default();
        Self { split: split.clone(), turns: AtomicU64::new(0), counters }
    }

    pub fn counters(&self, of_canaries: bool) -> &TaskCounters {
        &self.counters[usize::from(of_canaries)]
    }

    /// Decides about a request. `had_canary` tells which version a sticky client has used; `None` = a new client.
    pub fn side(&self, request: &HeaderMap, had_canary: Option<bool>) -> Side {
        if self.asks_for_canary(request) {
            return Side::CanariesFirst;
        }
        match (self.split.percent, had_canary) {
            // A rollback and a promotion also move the sticky clients.
            (Some(0), _) => Side::Old,
            (Some(100..), _) | (_, Some(true)) => Side::CanariesFirst,
            (Some(_), Some(false)) => Side::Old,
            (Some(percent), None) if is_canary_turn(self.turns.fetch_add(1, Relaxed) + 1, percent) => Side::Share,
            (Some(_), None) => Side::Old,
            (None, Some(false)) => Side::OldFirst,
            (None, None) => Side::Any,
        }
    }

    fn asks_for_canary(&self, request: &HeaderMap) -> bool {
        let has_header = |(name, value): &(String, String)| {
            request.get_all(name.as_str()).iter().any(|given| given.as_bytes() == value.as_bytes())
        };
        let has_cookie =
            |(name, value): &(String, String)| headers::cookies(request).any(|given| given == (&**name, &**value));
        self.split.header.as_ref().is_some_and(has_header) || self.split.cookie.as_ref().is_some_and(has_cookie)
    }
}

/// An attempt that waits for its answer. The edge has no time limit for that, so a version that hangs only shows in the
/// clients that give up, which drops this value.
pub struct Awaited<'a> {
    counters: Option<&'a TaskCounters>,
    began: Instant,
}

impl<'a> Awaited<'a> {
    pub fn new(counters: &'a TaskCounters) -> Self {
        Self { counters: Some(counters), began: Instant::now() }
    }

    /// Returns the counters for the result of the attempt.
    pub fn end(mut self) -> Option<&'a TaskCounters> {
        self.counters.take()
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if let Some(counters) = self.counters.filter(|_| self.began.elapsed() >= ABANDONED_AFTER) {
            counters.count_unanswered();
        }
    }
}

/// Returns whether the request with this number, from 1 on, goes to a canary.
///
/// The canaries get a request only after they have earned it, so they never exceed their share, on one edge or on all.
/// They get it at a varying position before they earn the next one. With fixed positions, a client that repeats a
/// series of requests would always send the same ones to the canaries.
fn is_canary_turn(number: u64, percent: u8) -> bool {
    let percent = u64::from(percent);
    let earned = number * percent / 100;
    if earned == 0 {
        return false;
    }
    let (first, next) = ((earned * 100).div_ceil(percent), ((earned + 1) * 100).div_ceil(percent));
    // The factor is 2^64 divided by the golden ratio, which spreads consecutive numbers evenly.
    let fraction = earned.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    number == first + ((fraction * (next - first)) >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn splitter(percent: Option<u8>) -> Splitter {
        let (header, cookie) = (Some(("X-Try".into(), "new".into())), Some(("try".into(), "1".into())));
        Splitter::new(&Split { spec_version: 9, percent, header, cookie }, None)
    }

    #[test]
    fn canaries_never_exceed_their_share_and_lack_at_most_one_request() {
        for percent in 0..=100 {
            let mut served = 0;
            for number in 1..=2_000 {
                served += u64::from(is_canary_turn(number, percent));
                let share = number * u64::from(percent) / 100;
                assert!(served <= share && share <= served + 1, "{served} of {number} at {percent}%");
            }
        }
    }

    #[test]
    fn canaries_see_each_request_of_a_repeated_series() {
        for (percent, length) in [(10, 10), (10, 5), (10, 2), (50, 2), (25, 4), (1, 10)] {
            let mut seen = vec![0_usize; length];
            (1..=20_000).filter(|n| is_canary_turn(*n as u64, percent)).for_each(|n: usize| seen[n % length] += 1);
            let fair = 200 * usize::from(percent) / length;
            assert!(seen.iter().all(|count| count.abs_diff(fair) <= fair / 4), "{seen:?} at {percent}%");
        }
    }

    #[test]
    fn sticky_clients_keep_their_version_until_a_promotion_or_a_rollback() {
        let sides = |percent| [Some(false), Some(true)].map(|had| splitter(percent).side(&HeaderMap::new(), had));
        assert_eq!(sides(Some(10)), [Side::Old, Side::CanariesFirst]);
        assert_eq!(sides(None), [Side::OldFirst, Side::CanariesFirst]);
        assert_eq!(sides(Some(0)), [Side::Old; 2]);
        assert_eq!(sides(Some(100)), [Side::CanariesFirst; 2]);
    }

    #[test]
    fn only_the_exact_value_of_the_header_or_cookie_asks_for_a_canary() {
        let asks = |name: &'static str, value: &str| {
            let mut request = HeaderMap::new();
            request.insert(name, value.parse().unwrap());
            splitter(Some(0)).side(&request, Some(false)) == Side::CanariesFirst
        };
        assert!(asks("x-try", "new") && asks("cookie", "try=1") && asks("cookie", "a=b; try=1; c"));
        assert!(!asks("x-try", "New") && !asks("x-try", "newer") && !asks("try", "1"));
        assert!(!asks("cookie", "retry=1") && !asks("cookie", "try=10") && !asks("cookie", "a=try=1"));
    }

    #[test]
    fn a_client_that_gives_up_counts_only_after_a_long_wait() {
        let counters = TaskCounters::default();
        let late = || Awaited { counters: Some(&counters), began: Instant::now() - ABANDONED_AFTER };
        drop(Awaited::new(&counters));
        assert!(late().end().is_some());
        assert_eq!(counters.read().unanswered, 0);
        drop(late());
        assert_eq!(counters.read().unanswered, 1);
    }
}
