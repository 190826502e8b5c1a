//! Adapts Raft's timeouts to the network latency between managers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::join_all;
use rswarm_raft::{HEARTBEAT_MS, MemberId, SLOWNESS_MAX, in_step};
use rswarm_types::sort::SortExt;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::consensus::Consensus;
use crate::cluster::consensus::grpc_peers::GrpcPeers;

/// Number of latest measurements per manager. The median of several is used, so that a single slow reply has no effect.
const SAMPLES: usize = 5;
/// Time between two checks whether there is a leader.
const LOOK: Duration = Duration::from_secs(1);
/// Number of checks between two measurements, as long as there is a leader.
const CALM_LOOKS: usize = 4;
/// Time between two measurements if there is no leader or if replies are late. The timeouts may then be too short.
const HURRY: Duration = Duration::from_millis(200);
/// Minimum time before the timeouts become shorter again. A link that was slow once is likely to become slow again.
const CALM: Duration = Duration::from_secs(5);
/// Maximum time to wait for a reply. Slower replies are ignored.
const PATIENCE: Duration = Duration::from_secs(3);

/// The latest response times of each manager, oldest first.
#[derive(Debug, Default)]
struct Distances(BTreeMap<MemberId, VecDeque<Duration>>);

impl Distances {
    fn note(&mut self, manager: MemberId, took: Duration) {
        let times = self.0.entry(manager).or_default();
        if times.len() == SAMPLES {
            times.pop_front();
        }
        times.push_back(took);
    }

    fn farthest(&self) -> Duration {
        let middle = |times: &VecDeque<Duration>| {
            // The first measurement includes the time to connect, so one or two are not enough.
            if times.len() <= SAMPLES / 2 {
                return None;
            }
            let mut sorted: Vec<Duration> = times.iter().copied().collect();
            sorted.order();
            sorted.get(sorted.len() / 2).copied()
        };
        self.0.values().filter_map(middle).max().unwrap_or_default()
    }

    /// Returns the factor by which Raft's timeouts must grow, so that even the slowest manager replies within a
    /// heartbeat period. Includes a reserve of 50 %.
    fn slowness(&self, heartbeat: Duration) -> u32 {
        let needed = (self.farthest() * 3 / 2).as_micros().div_ceil(heartbeat.as_micros().max(1));
        u32::try_from(needed).unwrap_or(SLOWNESS_MAX).clamp(1, SLOWNESS_MAX)
    }
}

/// Measures the response times of the other managers, and adapts Raft's timeouts to them, until `stop` is cancelled.
pub async fn keep_pace(consensus: Consensus, peers: GrpcPeers, stop: CancellationToken) {
    let heartbeat = Duration::from_millis(HEARTBEAT_MS);
    let mut distances = Distances::default();
    let mut changed_at = Instant::now();
    loop {
        let status = consensus.engine().status();
        consensus.peek(|now| peers.follow_sites(&now.state));
        let members: BTreeMap<_, _> = status.voters.clone().into_iter().chain(status.learners.clone()).collect();
        let others = members.iter().filter(|(id, _)| **id != status.member);
        let answers =
            join_all(others.map(|(id, address)| async { (*id, peers.distance(*id, address, PATIENCE).await) }));
        let answers = tokio::select! {
            () = stop.cancelled() => return,
            answers = answers => answers,
        };
        distances.0.retain(|id, _| members.contains_key(id));
        let mut is_late = status.leader.is_none();
        for (id, took) in answers {
            if let Some(took) = took {
                is_late |= took > heartbeat;
                distances.note(id, took);
            }
        }
        let (now, wanted) = (rswarm_raft::slowness(), distances.slowness(heartbeat));
        if wanted > now || wanted < now && changed_at.elapsed() >= CALM {
            let slowness = wanted.max(now / 2);
            let round_trip_ms = distances.farthest().as_millis();
            tracing::info!(round_trip_ms, slowness, "adapted the timeouts of Raft to the distance between managers");
            rswarm_raft::set_slowness(slowness);
            changed_at = Instant::now();
        }
        let looks = if is_late { 1 } else { CALM_LOOKS };
        for _ in 0..looks {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(in_step(if is_late { HURRY } else { LOOK })) => {}
            }
            if !consensus.hears_leader() || !consensus.engine().status().learners.is_empty() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timing_adapts_to_the_farthest_manager_and_ignores_a_single_late_answer() {
        let heartbeat = Duration::from_millis(50);
        let ms = Duration::from_millis;
        let mut distances = Distances::default();
        assert_eq!(distances.slowness(heartbeat), 1, "nobody has answered");
        for took in [1, 2, 900, 1, 3] {
            distances.note(MemberId(1), ms(took));
        }
        assert_eq!(distances.slowness(heartbeat), 1);
        for _ in 0..3 {
            distances.note(MemberId(2), ms(200));
        }
        assert_eq!(distances.slowness(heartbeat), 6, "300 ms");
        for _ in 0..SAMPLES {
            distances.note(MemberId(2), ms(60_000));
        }
        assert_eq!(distances.slowness(heartbeat), SLOWNESS_MAX);
        for _ in 0..SAMPLES {
            distances.note(MemberId(2), ms(1));
        }
        assert_eq!(distances.slowness(heartbeat), 1, "it came nearer");
    }
}
