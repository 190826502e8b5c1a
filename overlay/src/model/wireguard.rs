//! Settings of a WireGuard device.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use rswarm_types::TunnelKey;

/// Settings of the device in a namespace. A new device has no key and no peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WireGuard {
    /// Public key of the device.
    pub key: Option<TunnelKey>,
    /// UDP port in the namespace in which the device was created.
    pub port: u16,
    pub peers: BTreeMap<TunnelKey, WireGuardPeer>,
}

/// A peer, which is one key of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireGuardPeer {
    /// Address of the peer. WireGuard updates it if packets arrive from another one.
    pub endpoint: SocketAddr,
    /// Addresses behind this peer. Packets from these addresses are only accepted from this peer.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// See [`rswarm_netd::PlannedPeer::attempt`].
    pub attempt: Option<u32>,
}

impl WireGuard {
    /// Adds a peer, and removes its addresses from other peers, because each address belongs to a single peer.
    pub fn set_peer(&mut self, key: TunnelKey, peer: WireGuardPeer) {
        for other in self.peers.values_mut() {
            other.addresses.retain(|address| !peer.addresses.contains(address));
        }
        self.peers.insert(key, peer);
    }
}
