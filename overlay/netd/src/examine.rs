//! Checks for `rswarm doctor`: asks gossip members and tunnel peers for an answer until all have answered or the time
//! is up.

use std::time::Instant;

use rswarm_types::NodeId;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::gossip::{Caller, Desk};
use super::limits::{EXAMINE_STEPS, EXAMINE_WINDOW};
use super::protocol::Reached;
use super::server::Netd;

/// Asks the given members and all peers of the tunnels, and returns who answered.
pub async fn examine(nodes: &[NodeId], netd: &Mutex<Netd>, gossip: &Mutex<Desk>) -> Reached {
    let began = Instant::now();
    let caller = gossip.lock().await.caller();
    let steps = EXAMINE_STEPS.iter().chain(std::iter::repeat(&EXAMINE_STEPS[EXAMINE_STEPS.len() - 1]));
    let mut reached = call(nodes, began, caller.as_ref(), netd).await;
    for step in steps {
        if reached.is_complete() || began.elapsed() > EXAMINE_WINDOW {
            break;
        }
        sleep(*step).await;
        reached = call(nodes, began, caller.as_ref(), netd).await;
    }
    reached
}

/// Asks the members and tunnel peers that have not answered since `began`, and returns the results so far.
async fn call(nodes: &[NodeId], began: Instant, caller: Option<&Caller>, netd: &Mutex<Netd>) -> Reached {
    let gossip = match caller {
        Some(caller) => caller.call(nodes, began).await,
        None => Vec::new(),
    };
    Reached { gossip, tunnels: netd.lock().await.call_peers(began) }
}

impl Reached {
    fn is_complete(&self) -> bool {
        let mut gossip = self.gossip.iter().map(|member| member.echo);
        let mut tunnels = self.tunnels.iter().map(|peer| peer.echo);
        gossip.all(|echo| echo.is_answered) && tunnels.all(|echo| echo.is_answered)
    }
}
