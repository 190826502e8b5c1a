//! Simulated gossip. It returns only the final result of real gossip: a host is alive if it has power and others can
//! reach it.
//!
//! The gossip process survives the end of the daemon. `overlay/gossip/examples/gossipsim` simulates the real protocol and its
//! timing.

use rswarm_manager::Snapshot;
use rswarm_manager::cluster::liveness::{Gossip, GossipStatus};
use rswarm_types::NodeId;
use tokio::sync::watch;

use super::cluster::HOSTS;
use super::network::{HostId, Network};

/// Gossip as one host sees it.
pub struct FakeGossip {
    pub own: HostId,
    pub network: Network,
    pub current: watch::Receiver<Snapshot>,
}

impl FakeGossip {
    /// Returns whether another host can confirm a suspicion. Without one, real gossip needs longer for its verdict than
    /// a leader waits without any gossip.
    fn has_witness(&self) -> bool {
        (0..HOSTS).map(HostId).any(|other| other != self.own && self.network.is_heard_of(self.own, other))
    }
}

impl Gossip for FakeGossip {
    fn says(&self, node: NodeId) -> GossipStatus {
        let address = self.current.borrow().state.node(node).and_then(|n| n.status.address);
        match address.and_then(|ip| HostId::at((ip, 0).into())) {
            None => GossipStatus::Nothing,
            Some(host) if self.network.is_heard_of(self.own, host) => GossipStatus::Alive,
            Some(_) if self.has_witness() => GossipStatus::Dead,
            Some(_) => GossipStatus::Nothing,
        }
    }
}
