//! Measures how well this node itself works: Lifeguard's local health multiplier (Dadgar, Phillips, Currey 2018,
//! §IV.A).

use std::time::Duration;

use super::limits::HEALTH_WORST;

/// The local health. The best score is 0. Each point gives other members more time to answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    score: u32,
}

impl Health {
    pub fn score(self) -> u32 {
        self.score
    }

    /// Records a probe that was answered in time.
    pub fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Records `by` missing answers that a healthy node would have received.
    pub fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(HEALTH_WORST);
    }

    /// Extends a period or timeout according to the score.
    pub fn stretch(self, time: Duration) -> Duration {
        time * (self.score + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_stays_within_its_bounds() {
        let mut health = Health::default();
        health.improve();
        assert_eq!(health.stretch(Duration::from_millis(200)), Duration::from_millis(200));
        health.worsen(u32::MAX);
        assert_eq!(health.score(), HEALTH_WORST);
        health.improve();
        assert_eq!(health.score(), HEALTH_WORST - 1);
    }
}
