//! Reports this manager's sessions to the leader. The reply contains the log indexes up to which the nodes have applied
//! changes of endpoints. Stopping tasks wait for them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rswarm_raft::in_step;

use crate::consensus::Consensus;
use crate::core::Core;
use crate::peers::Peers;

/// Time between two reports. Workers send a heartbeat every half second. A node that gossip considers dead is down
/// after three missed heartbeats, so reports must be frequent.
const PERIOD: Duration = Duration::from_millis(400);
/// Time between two reports while tasks are stopping. Such a task waits until all nodes have stopped sending traffic to
/// it.
const PERIOD_OF_STOPS: Duration = Duration::from_millis(200);
/// Time to wait after an urgent change, so that several changes are reported together.
const COALESCE: Duration = Duration::from_millis(2);
/// Time after which a closed session is no longer reported, in milliseconds.
const KEEP_CLOSED_MS: u128 = 60_000;

/// Runs the reports on this manager until it stops.
pub async fn relay(core: Core, peers: Arc<dyn Peers>) {
    let Core { consensus, sessions, liveness, standings, .. } = &core;
    let stop = core.stopping();
    loop {
        let period = if consensus.peek(|snapshot| snapshot.state.last_stop()) == 0 { PERIOD } else { PERIOD_OF_STOPS };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sessions.urgent.notified() => tokio::time::sleep(COALESCE).await,
            () = tokio::time::sleep(in_step(period)) => {}
        }
        sessions.sweep(KEEP_CLOSED_MS);
        let facts = sessions.facts();
        if consensus.leads() {
            liveness.absorb(consensus.member(), &facts);
            standings.measure(&consensus.engine().status());
            sessions.set_settled(liveness.settled(&consensus.local()));
            continue;
        }
        let Some(leader) = leader_address(consensus) else { continue };
        match peers.relay(leader, facts).await {
            Ok(Some(answer)) => {
                standings.hear(answer.managers);
                sessions.set_settled(answer.settled);
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "cannot relay facts to the leader"),
        }
    }
}

fn leader_address(consensus: &Consensus) -> Option<SocketAddr> {
    let status = consensus.engine().status();
    let (id, address) = status.leader?;
    (id != status.member).then(|| address.parse().ok()).flatten()
}
