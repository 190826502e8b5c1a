//! Asks a node to call this manager, because managers cannot open connections to workers.

use std::net::SocketAddr;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use rswarm_types::NodeId;
use rswarm_types::session::{Down, StreamRequest};

use super::Entry;
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;

/// Maximum time until the node connects.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks a node to call this manager, and waits for the call. The manager that has the node's session forwards the
/// request.
///
/// # Errors
/// Returns the reason, for the user, if the node does not call.
pub async fn call(core: &Core, peers: &GrpcPeers, node: NodeId) -> Result<Entry, &'static str> {
    let id = core.consensus.environment().random();
    let mut asked = core.entries.expect(id, node);
    let mut request = StreamRequest { id, is_entry: true, ..StreamRequest::default() };
    if !core.sessions.pass(node, Down::Stream(request.clone())).await {
        let status = core.consensus.engine().status();
        request.to = status.voters.get(&status.member).and_then(|address| address.parse().ok());
        let others = status.voters.iter().filter(|(member, _)| **member != status.member);
        let others: Vec<SocketAddr> = others.filter_map(|(_, address)| address.parse().ok()).collect();
        let mut passing: FuturesUnordered<_> =
            others.into_iter().map(|manager| peers.pass_request(manager, node, &request)).collect();
        loop {
            match passing.next().await {
                Some(Ok(())) => break,
                Some(Err(_)) => {}
                None => return Err("it is down, or not connected to a manager"),
            }
        }
    }
    match tokio::time::timeout(CALL_TIMEOUT, &mut asked.entry).await {
        Ok(Ok(entry)) => Ok(entry),
        _ => Err("it does not answer"),
    }
}
