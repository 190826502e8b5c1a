//! Decides which manager to try next, and when.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rswarm_types::assignment::Assignments;
use rswarm_types::limits::FAVOURED_SIZE_FACTOR_MAX;
use rswarm_types::session::size_factor;
use rswarm_types::spec::Role;
use rswarm_types::{NodeId, backoff};
use tokio::time::Instant;

use crate::limits::{RETRY_PAUSE_MAX, RETRY_PAUSE_MIN};

/// Returns the size factor of a restarted worker with these orders, until a manager names one.
pub fn first_size_factor(node: NodeId, orders: &Assignments) -> u32 {
    let has_lease = orders.volumes.iter().any(|row| row.group.owner == Some(node) && row.group.renews_lease());
    let factor = size_factor(orders.peers.len());
    if has_lease || orders.node.role == Role::Manager { factor.min(FAVOURED_SIZE_FACTOR_MAX) } else { factor }
}

/// The managers that were tried, and the time of the next attempt.
pub struct Tries {
    pub round: Round,
    pub next_at: Instant,
    pub pauses: Pauses,
    /// Last logged error of each manager, so that it is not repeated for each attempt.
    pub told: BTreeMap<SocketAddr, String>,
    /// The manager whose last answer was that it is behind this node. Only that error says what the user must do.
    pub behind: Option<SocketAddr>,
}

impl Default for Tries {
    fn default() -> Self {
        Self {
            round: Round::default(),
            next_at: Instant::now(),
            pauses: Pauses::default(),
            told: BTreeMap::new(),
            behind: None,
        }
    }
}

impl Tries {
    pub fn failed(&mut self, manager: SocketAddr, why: String) {
        if self.told.get(&manager) != Some(&why) {
            tracing::warn!(%manager, reason = why, "no session with this manager; trying the next");
            self.told.insert(manager, why);
        }
        self.behind.take_if(|behind| *behind == manager);
    }
}

/// Pauses between attempts to connect. A round tries each manager once, without pauses. The pause after a round is
/// twice as long as the one before. In a large cluster, a random pause follows every attempt.
#[derive(Debug)]
pub struct Pauses {
    tries: usize,
    next: Duration,
    must_pause: bool,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { tries: 0, next: RETRY_PAUSE_MIN, must_pause: false }
    }
}

impl Pauses {
    pub fn longest(&mut self) {
        self.next = RETRY_PAUSE_MAX;
        self.must_pause = true;
    }

    /// Returns the pause after a failed attempt.
    pub fn after_try(&mut self, managers: usize, size_factor: u32, random: u64) -> Option<Duration> {
        self.tries += 1;
        if size_factor > 1 {
            // Thousands of nodes lose a manager at the same moment. Spread their first attempts over one heartbeat
            // period, and the later ones over two.
            let longest = RETRY_PAUSE_MAX * size_factor;
            let half = part_of(longest / 2, random);
            return Some(match (std::mem::take(&mut self.must_pause), self.tries) {
                (true, _) => longest - half,
                (false, 1) => half,
                (false, _) => part_of(longest, random),
            });
        }
        // Pause only after all managers were tried, or after a call of `longest`. The first failure causes no pause, so
        // that a node with a single manager reconnects at once after it has lost its session.
        if !std::mem::take(&mut self.must_pause) && (self.tries <= 1 || !self.tries.is_multiple_of(managers.max(1))) {
            return None;
        }
        let pause = self.next;
        self.next = backoff::next(pause, RETRY_PAUSE_MAX);
        Some(pause - part_of(pause / 5, random))
    }
}

/// Returns a random time below `whole`.
pub fn part_of(whole: Duration, random: u64) -> Duration {
    Duration::from_nanos(random % u64::try_from(whole.as_nanos()).unwrap_or(u64::MAX).max(1))
}

/// Removes duplicates, because a manager that left and joined again may be listed twice.
pub fn each_once(managers: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    for manager in managers {
        if !all.contains(&manager) {
            all.push(manager);
        }
    }
    all
}

/// Tries each manager once, in random order, so that the workers spread over all managers.
#[derive(Debug, Default)]
pub struct Round {
    tried: Vec<SocketAddr>,
}

impl Round {
    /// Returns a round in which this manager has had its turn.
    pub fn after(manager: SocketAddr) -> Self {
        Self { tried: vec![manager] }
    }

    /// Returns the next manager. The worker of a manager begins with its `own` address if the list begins with it.
    pub fn choose(&mut self, managers: &[SocketAddr], own: Option<SocketAddr>, random: u64) -> Option<SocketAddr> {
        let (first, last) = (*managers.first()?, self.tried.last().copied());
        if managers.iter().all(|manager| self.tried.contains(manager)) {
            self.tried = last.into_iter().collect();
        }
        let after = managers.iter().position(|manager| Some(*manager) == last).map_or(0, |at| at + 1);
        let in_turn = managers[after..].iter().chain(&managers[..after]).copied();
        let left: Vec<SocketAddr> = in_turn.filter(|manager| !self.tried.contains(manager)).collect();
        let is_own_turn = last.is_none() && own == Some(first);
        let place = if is_own_turn { 0 } else { random % left.len().max(1) as u64 };
        let chosen = left.get(place as usize).copied().unwrap_or(first);
        self.tried.push(chosen);
        Some(chosen)
    }
}
