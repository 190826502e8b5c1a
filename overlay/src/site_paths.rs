//! Chooses between the direct path and the relay for a node at another site. This module is pure.
//!
//! WireGuard follows the source of the last packet, so one node that finds a path repairs both directions. Time counts
//! in pings, so that a daemon that was paused draws no conclusions.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_netd::{TunnelPlan, relay};
use rswarm_types::NodeId;
use rswarm_types::site::{PathState, SiteProbe};

/// Interval between the pings to each node. They also keep the mappings of routers open.
pub const PING_PERIOD: Duration = Duration::from_millis(400);
/// Number of unanswered pings after which the other path is tried.
const SWITCH_AFTER: u32 = 4;
/// Number of unanswered pings after which a node counts as unreachable.
const UNREACHABLE_AFTER: u32 = 25;
/// Numbers of pings between the trials of the direct path: 4 s, 20 s, a minute, and then ten minutes each.
const TRIALS_AFTER: [u32; 4] = [10, 50, 150, 1_500];

/// The paths to the running nodes of other sites. A node is missing until its first result.
pub type SiteProbes = BTreeMap<NodeId, SiteProbe>;

/// The endpoint that a tunnel got last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    attempt: u32,
    is_relayed: bool,
}

/// Choices by node number.
pub type Choices = BTreeMap<u16, Choice>;

/// Applies the choices to a plan with direct endpoints.
pub fn steer(mut plan: TunnelPlan, choices: &Choices) -> TunnelPlan {
    for peer in plan.peers.iter_mut().filter(|peer| peer.attempt.is_some()) {
        let [.., high, low] = peer.inner.octets();
        let number = u16::from_be_bytes([high, low]);
        let choice = choices.get(&number).copied().unwrap_or_default();
        peer.attempt = Some(choice.attempt);
        if choice.is_relayed {
            peer.endpoint = relay::endpoint(number);
        }
    }
    plan
}

/// The path to one node.
#[derive(Debug, Default)]
pub struct Path {
    pub choice: Choice,
    pub round_trip: Option<Duration>,
    unanswered: u32,
    /// Pings since the last trial or the last change between direct and relayed.
    age: u32,
    is_relayed: bool,
    trials: usize,
}

impl Path {
    pub fn answered(&mut self, round_trip: Duration) {
        (self.unanswered, self.round_trip) = (0, Some(round_trip));
    }

    /// Counts a ping. Returns whether a trial of the direct path begins. One node of each pair `is_second`, and acts
    /// later, because simultaneous handshakes fail.
    pub fn step(&mut self, is_relayed: bool, is_second: bool) -> bool {
        let has_changed = std::mem::replace(&mut self.is_relayed, is_relayed) != is_relayed;
        self.age = if has_changed { 0 } else { self.age.saturating_add(1) };
        let (lost, period) = (self.unanswered, SWITCH_AFTER + u32::from(is_second));
        self.unanswered += 1;
        if lost > 0 && lost.is_multiple_of(period) {
            self.choose(lost / period % 2 == 1);
            self.trials = 0;
        } else if !is_relayed && self.age > TRIALS_AFTER[0] {
            self.trials = 0;
        } else if is_relayed && lost < 2 && self.age >= TRIALS_AFTER[self.trials] + u32::from(is_second) * SWITCH_AFTER
        {
            self.choose(false);
            self.trials = (self.trials + 1).min(TRIALS_AFTER.len() - 1);
            return true;
        }
        false
    }

    fn choose(&mut self, is_relayed: bool) {
        (self.choice, self.age) = (Choice { attempt: self.choice.attempt + 1, is_relayed }, 0);
    }

    pub fn state(&self) -> Option<PathState> {
        let working = self.round_trip.map(|_| if self.is_relayed { PathState::Relayed } else { PathState::Direct });
        if self.unanswered > UNREACHABLE_AFTER { Some(PathState::Unreachable) } else { working }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_is_tried_on_both_paths_and_then_reported() {
        let mut path = Path::default();
        let mut tried: Vec<bool> = (0..13).map(|_| (path.step(false, false), path.choice.is_relayed).1).collect();
        tried.dedup();
        assert_eq!((tried, path.state()), (vec![false, true, false, true], None));
        assert!((0..13).all(|_| !path.step(false, false)));
        assert_eq!(path.state(), Some(PathState::Unreachable));
    }

    #[test]
    fn only_a_relayed_path_is_disturbed_and_ever_more_rarely() {
        let trials = |is_relayed| {
            let mut path = Path::default();
            let mut step = || {
                path.answered(Duration::ZERO);
                path.step(is_relayed, false)
            };
            (0..4_000).filter(|_| step()).collect::<Vec<u32>>()
        };
        assert_eq!((trials(false), trials(true)), (vec![], vec![10, 60, 210, 1_710, 3_210]));
    }
}
