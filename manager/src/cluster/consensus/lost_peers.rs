//! Logs when another manager becomes unreachable, and when it is reachable again.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_raft::{MemberId, TransportError};
use tokio::time::Instant;

/// Time without a successful call after which a manager is considered unreachable. A single late reply is not worth a
/// log line.
const LOST_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Silence {
    since: Instant,
    is_told: bool,
}

/// The managers whose last call failed.
#[derive(Debug, Default)]
pub struct LostPeers {
    silent: BTreeMap<MemberId, Silence>,
}

impl LostPeers {
    /// Records the result of a call, and logs a change.
    pub fn note<T>(&mut self, member: MemberId, address: &str, answer: &Result<T, TransportError>) {
        match answer {
            Ok(_) => {
                if let Some(silent) = self.answered(member) {
                    let silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
                    tracing::info!(member.id = member.0, address, silent_ms, "manager responds again");
                }
            }
            Err(error) => {
                if self.failed(member) {
                    let reason = match error {
                        TransportError::Unreachable { reason, .. } => reason.clone(),
                        TransportError::Timeout { ttl, .. } => format!("no answer within {ttl:?}"),
                    };
                    tracing::warn!(member.id = member.0, address, reason, "manager does not respond; retrying");
                }
            }
        }
    }

    /// Returns whether the member has just become unreachable.
    fn failed(&mut self, member: MemberId) -> bool {
        let silence = self.silent.entry(member).or_insert_with(|| Silence { since: Instant::now(), is_told: false });
        let is_news = !silence.is_told && silence.since.elapsed() >= LOST_AFTER;
        silence.is_told |= is_news;
        is_news
    }

    /// Returns how long the member was silent, if it had been logged as unreachable.
    fn answered(&mut self, member: MemberId) -> Option<Duration> {
        self.silent.remove(&member).filter(|silence| silence.is_told).map(|silence| silence.since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_loss_and_the_return_of_a_peer_are_each_logged_once() {
        let (mut peers, peer) = (LostPeers::default(), MemberId(2));
        assert!(!peers.failed(peer));
        assert_eq!(peers.answered(peer), None, "one late answer is no loss");
        let mut told = 0;
        for _ in 0..100 {
            told += u32::from(peers.failed(peer));
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        assert_eq!(told, 1);
        assert_eq!(peers.answered(peer), Some(Duration::from_secs(10)));
        assert_eq!(peers.answered(peer), None);
        assert!(!peers.failed(peer), "it has its second again");
    }
}
