//! Slows down verdicts while many nodes are silent.
//!
//! Hosts rarely fail together. The cause is usually the network or the managers, and the nodes' containers still run.
//! Replacing all their tasks would overload the remaining nodes, and managers that are just recovering.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rswarm_metrics::recorded::NODES_SPARED;
use tokio::time::Instant;

/// Number of silent nodes from which verdicts slow down.
pub const MANY: usize = 30;
/// Number of heartbeat periods without verdicts, from the start and again whenever a silent node returns.
const WAIT_PERIODS: u32 = 20;
/// Number of heartbeat periods after which verdicts begin, even if nodes keep returning.
const WAIT_PERIODS_MAX: u32 = 240;
/// Average time between two verdicts after that.
const VERDICT_GAP: Duration = Duration::from_millis(100);
/// Maximum number of verdicts at once, if the leader was delayed.
const VERDICTS_AT_ONCE: u32 = 20;

/// Decides how many nodes may be marked as down.
#[derive(Debug, Default)]
pub struct MassSilence(Option<Episode>);

#[derive(Debug)]
struct Episode {
    began: Instant,
    /// Number of nodes that are still silent at the next check, unless one has returned.
    silent: usize,
    next_verdict: Instant,
    wait_until: Instant,
    is_logged: bool,
}

impl MassSilence {
    /// Returns how many of the `overdue` nodes may be marked as down now. `silent` also counts the nodes that are about
    /// to become overdue, and `period` is the heartbeat period.
    pub fn allow(&mut self, now: Instant, silent: usize, overdue: usize, period: Duration) -> usize {
        let allowed = self.count(now, silent, overdue, period);
        NODES_SPARED.store((overdue - allowed) as u64, Ordering::Relaxed);
        allowed
    }

    fn count(&mut self, now: Instant, silent: usize, overdue: usize, period: Duration) -> usize {
        if self.0.is_none() && silent < MANY {
            return overdue;
        }
        let wait_until = now + period * WAIT_PERIODS;
        let episode =
            self.0.get_or_insert(Episode { began: now, silent, next_verdict: now, wait_until, is_logged: false });
        if silent < episode.silent {
            episode.wait_until = wait_until.min(episode.began + period * WAIT_PERIODS_MAX);
        }
        // The last nodes of a crowd that is returning are only a little later than the others, so wait for them too.
        let is_waiting = now < episode.wait_until;
        if silent == 0 || (silent < MANY && !is_waiting) {
            if episode.is_logged {
                tracing::info!(silent, "few nodes are silent now; the usual timeouts apply again");
            }
            self.0 = None;
            return overdue;
        }
        if overdue > 0 && !std::mem::replace(&mut episode.is_logged, true) {
            let wait = episode.wait_until.saturating_duration_since(now);
            tracing::warn!(silent, ?wait, "many nodes are silent at once; waiting, then marking them as down slowly");
        }
        let mut allowed = 0;
        let oldest = now.checked_sub(VERDICT_GAP * (VERDICTS_AT_ONCE - 1)).unwrap_or(now);
        episode.next_verdict = if is_waiting { episode.wait_until } else { episode.next_verdict.max(oldest) };
        while allowed < overdue && episode.next_verdict <= now {
            allowed += 1;
            episode.next_verdict += VERDICT_GAP;
        }
        episode.silent = silent.saturating_sub(allowed);
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(5);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_few_silent_nodes_are_down_at_once() {
        assert_eq!(MassSilence::default().allow(Instant::now(), MANY - 1, MANY - 1, PERIOD), MANY - 1);
    }

    #[test]
    fn many_silent_nodes_get_more_time_and_then_go_down_slowly() {
        let (mut mass, began, mut silent) = (MassSilence::default(), Instant::now(), 500);
        let mut verdicts = Vec::new();
        for second in 0..200 {
            verdicts.push(mass.allow(began + SECOND * second, silent, silent, PERIOD));
            silent -= verdicts[second as usize];
        }
        assert_eq!(verdicts[..100], [0; 100]);
        assert_eq!(verdicts[101..140], [10; 39]);
        assert_eq!(silent, 0);
        assert_eq!(mass.allow(began + SECOND * 200, 1, 1, PERIOD), 1, "the usual timeouts apply again");
    }

    #[test]
    fn nobody_is_down_while_the_crowd_returns() {
        let (mut mass, began) = (MassSilence::default(), Instant::now());
        for second in 0..=500 {
            let silent = 5_001 - 10 * second as usize;
            assert_eq!(mass.allow(began + SECOND * second, silent, silent, PERIOD), 0, "{second} s");
        }
        assert_eq!(mass.allow(began + SECOND * 599, 1, 1, PERIOD), 0);
        assert_eq!(mass.allow(began + SECOND * 600, 1, 1, PERIOD), 1, "this one is really gone");
    }

    #[test]
    fn a_node_that_comes_and_goes_does_not_delay_verdicts_for_ever() {
        let (mut mass, began) = (MassSilence::default(), Instant::now());
        let first =
            (0..2_000).find(|&second| mass.allow(began + SECOND * second, 100 + second as usize % 2, 100, PERIOD) > 0);
        assert_eq!(first, Some(5 * WAIT_PERIODS_MAX));
    }
}
