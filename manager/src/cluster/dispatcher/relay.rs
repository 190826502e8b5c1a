//! Reports this manager's sessions to the leader. The reply contains the log indexes up to which the nodes have applied
//! changes of endpoints. Stopping tasks wait for them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rswarm_raft::{Status, in_step};
use tokio::time::{Instant, sleep_until};

use crate::cluster::consensus::peers::{Peers, SessionFact};
use crate::cluster::core::Core;

/// Time between two reports. Workers send a heartbeat every half second. A node that gossip considers dead is down
/// after three missed heartbeats, so reports must be frequent. In a large cluster, heartbeats are rarer, and most
/// reports contain only changes.
const PERIOD: Duration = Duration::from_millis(400);
/// Time between two reports while tasks are stopping. Such a task waits until all nodes have stopped sending traffic to
/// it.
const PERIOD_OF_STOPS: Duration = Duration::from_millis(200);
/// Time to wait after an urgent change, so that several changes are reported together.
const COALESCE: Duration = Duration::from_millis(2);
/// Minimum time between a report and an urgent one, for each session, because each report looks at all sessions.
const GAP_PER_SESSION: Duration = Duration::from_micros(100);
/// Time after which a closed session is no longer reported, in milliseconds.
const KEEP_CLOSED_MS: u128 = 60_000;

/// Runs the reports on this manager until it stops.
pub async fn relay(core: Core, peers: Arc<dyn Peers>) {
    let Core { consensus, sessions, liveness, standings, .. } = &core;
    let stop = core.stopping();
    let mut reported = Reported::default();
    let (mut regular_at, mut complete_at, mut calm_at) = (Instant::now() + PERIOD, Instant::now(), Instant::now());
    loop {
        if consensus.peek(|snapshot| snapshot.state.last_stop()) > 0 {
            regular_at = regular_at.min(Instant::now() + in_step(PERIOD_OF_STOPS));
        }
        let is_regular = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sleep_until(regular_at) => true,
            () = sessions.urgent.notified() => {
                sleep_until(calm_at.max(Instant::now() + COALESCE)).await;
                false
            }
        };
        let now = Instant::now();
        if is_regular {
            regular_at = now + in_step(PERIOD);
        }
        let is_complete = is_regular && now >= complete_at;
        if is_complete {
            complete_at = now + PERIOD * (consensus.peek(|snapshot| snapshot.state.size_factor()) - 1);
            sessions.sweep(KEEP_CLOSED_MS);
            reported = Reported::default();
        }
        let (all, status) = (sessions.facts(), consensus.engine().status());
        calm_at = now + GAP_PER_SESSION * u32::try_from(all.len()).unwrap_or(u32::MAX);
        let mut facts = reported.changes(status.term, all, consensus.peek(|snapshot| snapshot.state.last_stop()));
        if is_complete {
            facts.extend(sessions.door.facts().into_iter().chain(sessions.owners_door.facts()));
        }
        if consensus.leads() {
            liveness.absorb(consensus.member(), &facts);
            standings.measure(&status);
            sessions.set_settled(liveness.settled(&consensus.local()));
            continue;
        }
        let answer = match leader_address(&status) {
            Some(leader) => peers.relay(leader, facts).await,
            None => Ok(None),
        };
        match answer.inspect_err(|error| tracing::debug!(%error, "cannot relay facts to the leader")) {
            Ok(Some(answer)) => {
                standings.hear(answer.managers);
                sessions.set_settled(answer.settled);
            }
            Ok(None) | Err(_) => (reported, complete_at) = (Reported::default(), now),
        }
    }
}

/// The sessions at the time of the last report, ordered by node, and the term of the leader that got it.
#[derive(Debug, Default)]
struct Reported {
    term: u64,
    facts: Vec<SessionFact>,
}

impl Reported {
    /// Returns the facts that cannot wait for the next complete report. `last_stop` must be at least as new as `all`.
    fn changes(&mut self, term: u64, all: Vec<SessionFact>, last_stop: u64) -> Vec<SessionFact> {
        let known = if self.term == term { &self.facts[..] } else { &[] };
        let is_news = |fact: &&SessionFact| {
            let Ok(place) = known.binary_search_by_key(&fact.node, |old| old.node) else { return true };
            let old = &known[place];
            (old.epoch, old.leaving, old.is_open) != (fact.epoch, fact.leaving, fact.is_open)
                || old.applied < last_stop.min(fact.applied)
        };
        let changes = all.iter().filter(is_news).copied().collect();
        *self = Self { term, facts: all };
        changes
    }
}

fn leader_address(status: &Status) -> Option<SocketAddr> {
    let (id, address) = status.leader.as_ref()?;
    (*id != status.member).then(|| address.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use rswarm_types::session::Leaving;

    use super::*;

    fn fact(node: u128) -> SessionFact {
        let node = NodeId(node);
        SessionFact { node, epoch: 3, applied: 5, silent_ms: 0, leaving: None, is_open: true, is_waiting: false }
    }

    #[test]
    fn an_urgent_report_contains_only_what_the_leader_waits_for() {
        let mut reported = Reported::default();
        let mut all: Vec<SessionFact> = (0..5).map(fact).collect();
        assert_eq!(reported.changes(1, all.clone(), 0), all);
        (all[0].silent_ms, all[1].applied) = (400, 6);
        assert_eq!(reported.changes(1, all.clone(), 0), []);
        (all[1].applied, all[2].epoch, all[3].leaving) = (8, 4, Some(Leaving::Restart));
        assert_eq!(reported.changes(1, all.clone(), 7), all[1..4]);
        all[1].applied = 9;
        assert_eq!(reported.changes(1, all.clone(), 7), [], "no stop waits for this node any more");
        assert_eq!(reported.changes(2, all.clone(), 7), all, "a new leader knows nothing");
    }
}
