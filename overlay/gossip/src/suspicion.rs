//! Decides when a suspected member is declared dead. Uses Lifeguard's dynamic timeout, with one additional rule.
//!
//! The timeout becomes shorter with each independent witness (Lifeguard §IV.B, "dogpile"). The additional rule: a
//! single witness is not enough if other nodes could check too. Otherwise, a node that receives no messages would
//! declare the whole cluster dead.

use std::time::Duration;

use super::limits::{SUSPICION_MIN, SUSPICION_PER_DECADE, SUSPICION_STRETCH, WITNESSES};

/// A suspicion that was neither confirmed nor refuted yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suspicion {
    /// The time at which this node learnt of the suspicion.
    since: Duration,
    /// Numbers of the nodes that could not reach the member, at most [`WITNESSES`].
    witnesses: Vec<u16>,
}

/// The current result of a suspicion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// Check again at this time.
    Wait(Duration),
    Dead,
    /// Too few nodes have confirmed the suspicion in time, so it is dropped.
    Forget,
}

impl Suspicion {
    pub fn new(since: Duration) -> Self {
        Self { since, witnesses: Vec::with_capacity(WITNESSES) }
    }

    pub fn since(&self) -> Duration {
        self.since
    }

    pub fn witnesses(&self) -> &[u16] {
        &self.witnesses
    }

    /// Adds a witness. Returns whether it is new, so that other nodes should learn about it.
    pub fn add(&mut self, witness: u16) -> bool {
        let is_new = self.witnesses.len() < WITNESSES && !self.witnesses.contains(&witness);
        if is_new {
            self.witnesses.push(witness);
        }
        is_new
    }

    /// Extends the timeout, because this process was paused and could not receive a refutation.
    pub fn postpone(&mut self, by: Duration) {
        self.since += by;
    }

    /// Returns the current result. `observers` is the number of members that could be witnesses, including this node.
    /// `members` is the number of all members.
    pub fn rule(&self, now: Duration, observers: usize, members: usize) -> Ruling {
        let needed = WITNESSES.min(observers).max(1);
        let end = self.since + timeout(self.witnesses.len(), needed, members);
        if now < end {
            return Ruling::Wait(end);
        }
        if self.witnesses.len() >= 2.min(needed) { Ruling::Dead } else { Ruling::Forget }
    }
}

/// Returns the time in which the suspicion can be refuted. It is longest with one witness, and shrinks logarithmically
/// to the minimum with `needed` witnesses.
fn timeout(witnesses: usize, needed: usize, members: usize) -> Duration {
    let least = least(members);
    if needed <= 1 {
        // No other node can confirm or disprove the suspicion.
        return 2 * least;
    }
    let longest = SUSPICION_STRETCH * least;
    let share = (witnesses.max(1) as f64).ln() / (needed as f64).ln();
    longest.saturating_sub((longest - least).mul_f64(share.min(1.0)))
}

/// Returns the minimum time to refute a suspicion. In this time, an update can reach the member, and the refutation can
/// reach all others.
fn least(members: usize) -> Duration {
    SUSPICION_PER_DECADE.mul_f64((members.max(1) as f64).log10()).max(SUSPICION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspicion(witnesses: u16) -> Suspicion {
        let mut suspicion = Suspicion::new(Duration::from_secs(10));
        for witness in 1..=witnesses {
            suspicion.add(witness);
        }
        suspicion
    }

    fn ruling_after(witnesses: u16, observers: usize, millis: u64) -> Ruling {
        let now = Duration::from_secs(10) + Duration::from_millis(millis);
        match suspicion(witnesses).rule(now, observers, 100) {
            Ruling::Wait(_) => Ruling::Wait(Duration::ZERO),
            other => other,
        }
    }

    #[test]
    fn each_witness_shortens_the_wait_and_one_alone_never_suffices() {
        const WAIT: Ruling = Ruling::Wait(Duration::ZERO);
        for (witnesses, observers, millis, ruling) in [
            (3, 99, 799, WAIT),
            (3, 99, 800, Ruling::Dead),
            (2, 99, 2_000, WAIT),
            (2, 99, 2_300, Ruling::Dead),
            (1, 99, 4_799, WAIT),
            (1, 99, 4_800, Ruling::Forget),
            (2, 2, 800, Ruling::Dead),
            (1, 2, 4_800, Ruling::Forget),
            (1, 1, 1_599, WAIT),
            (1, 1, 1_600, Ruling::Dead),
        ] {
            assert_eq!(ruling_after(witnesses, observers, millis), ruling, "{witnesses} of {observers} at {millis} ms");
        }
    }

    #[test]
    fn a_witness_counts_once_and_only_the_first_are_kept() {
        let mut suspicion = suspicion(1);
        assert!(!suspicion.add(1));
        assert!(suspicion.add(2) && suspicion.add(3));
        assert!(!suspicion.add(4));
    }

    #[test]
    fn large_clusters_have_a_longer_suspicion_timeout() {
        assert_eq!(least(3), SUSPICION_MIN);
        assert!(least(10_000) > least(1_000) && least(1_000) > SUSPICION_MIN);
    }
}
