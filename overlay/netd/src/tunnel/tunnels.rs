//! Handle to all tunnels of this node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use arc_swap::ArcSwap;
use nix::sys::socket::{setsockopt, sockopt};
use rswarm_types::TunnelKey;

use super::key::SecretKey;
use super::limits::{KEYS_MAX, PEERS_MAX, SOCKET_BUFFER_BYTES};
use super::outbox::send_alone;
use super::peer::{Contact, Identity, Link, Peer, View};
use super::sys;
use super::tap::{Network, Tap};
use super::threads::{Counts, Shared, Worker, start_inwards, start_outwards};
use crate::mac::Mac;

/// Number of link indexes. WireGuard's index has 32 bits, of which boringtun uses eight for sessions.
///
/// While one table replaces another, there may be twice as many links as a table contains.
const INDEXES: u32 = 1 << 24;
const _: () = assert!(2 * PEERS_MAX * KEYS_MAX * KEYS_MAX < INDEXES as usize);

/// Peers and networks of the tunnels.
#[derive(Clone, Debug)]
pub struct TunnelTable {
    /// Address of this node inside the tunnels.
    pub inner: Ipv4Addr,
    /// Keys of this node. The current key is the first one. Only the first [`KEYS_MAX`] are used.
    pub keys: Vec<SecretKey>,
    pub peers: Vec<TunnelPeer>,
    /// Encrypted networks by VNI. Each maps the endpoints on other nodes to the node's address inside the tunnels.
    pub networks: BTreeMap<u32, HashMap<Mac, Ipv4Addr>>,
}

/// Node that shares an encrypted network with this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelPeer {
    /// Address of the node inside the tunnels.
    pub inner: Ipv4Addr,
    /// Address to which datagrams for the node are sent.
    pub endpoint: SocketAddr,
    /// Keys of the node. The current key is the first one. Only the first [`KEYS_MAX`] are used.
    pub keys: Vec<TunnelKey>,
    /// See [`crate::PlannedPeer::attempt`].
    pub attempt: Option<u32>,
}

/// Carries frames between this node's encrypted networks and its peers, until dropped.
pub struct Tunnels {
    shared: Arc<Shared>,
    networks: BTreeMap<u32, (Arc<Tap>, Worker)>,
    next_index: u32,
    /// Stops the thread when it is dropped.
    _inwards: Worker,
}

/// Number of packets that were dropped since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TunnelCounts {
    /// Datagrams that no session could decrypt.
    pub unopened: u64,
    /// Decrypted packets whose source or destination is not allowed for their sender.
    pub foreign: u64,
    /// Frames whose destination is not on another node, or which cannot be split.
    pub unroutable: u64,
}

impl Tunnels {
    /// Starts the tunnels on a bound UDP socket, without any peers.
    ///
    /// # Errors
    /// Returns an error if the kernel does not support a socket option, or if no threads are left.
    pub fn start(socket: UdpSocket) -> io::Result<Self> {
        let bytes = SOCKET_BUFFER_BYTES;
        // The `Force` options need CAP_NET_ADMIN. The others are limited by net.core.rmem_max and net.core.wmem_max.
        setsockopt(&socket, sockopt::RcvBufForce, &bytes).or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &bytes))?;
        setsockopt(&socket, sockopt::SndBufForce, &bytes).or_else(|_| setsockopt(&socket, sockopt::SndBuf, &bytes))?;
        setsockopt(&socket, sockopt::UdpGroSegment, &true)?;
        sys::allow_fragments(&socket, socket.local_addr()?.is_ipv6())?;
        let shared = Shared { socket, view: ArcSwap::default(), counts: Counts::default() };
        let shared = Arc::new(shared);
        let inwards = start_inwards(&shared)?;
        Ok(Self { shared, networks: BTreeMap::new(), next_index: 0, _inwards: inwards })
    }

    /// Returns whether a network has a TAP device that nobody has deleted.
    pub fn is_attached(&self, vni: u32) -> bool {
        self.networks.get(&vni).is_some_and(|(tap, _)| tap.read(&mut []).is_ok())
    }

    /// Attaches a network's TAP device, and replaces an existing one. The network carries frames as soon as a table
    /// contains it.
    ///
    /// # Errors
    /// Returns an error if no threads are left.
    pub fn attach(&mut self, vni: u32, tap: Tap) -> io::Result<()> {
        let tap = Arc::new(tap);
        let worker = start_outwards(&self.shared, vni, &tap)?;
        self.networks.insert(vni, (tap, worker));
        Ok(())
    }

    /// Detaches the TAP device of a network, so that nothing keeps the network's namespace alive.
    pub fn detach(&mut self, vni: u32) {
        let old = self.shared.view.load_full();
        if self.networks.remove(&vni).is_some() {
            let networks = old.networks.iter().filter(|(of, _)| **of != vni);
            let networks = networks.map(|(of, network)| (*of, network.clone())).collect();
            self.shared.view.store(Arc::new(View { networks, ..View::clone(&old) }));
        }
    }

    /// Applies a table.
    ///
    /// Existing sessions continue if both of their keys are still in the table. Networks that are not in the table lose
    /// their TAP device.
    pub fn load(&mut self, table: &TunnelTable) {
        let old = self.shared.view.load_full();
        let gone: BTreeSet<u32> =
            self.networks.keys().copied().filter(|vni| !table.networks.contains_key(vni)).collect();
        let mut view = View { inner: Some(table.inner), ..View::default() };
        for key in table.keys.iter().take(KEYS_MAX) {
            let known = old.identities.iter().find(|identity| identity.public() == key.public());
            view.identities.push(known.cloned().unwrap_or_else(|| Arc::new(Identity::new(key.clone()))));
        }
        let known: HashMap<_, _> =
            old.links.values().map(|(_, link)| ((link.identity.public(), link.peer), link)).collect();
        for peer in table.peers.iter().take(PEERS_MAX) {
            let mut links = Vec::new();
            for identity in &view.identities {
                for key in peer.keys.iter().take(KEYS_MAX) {
                    let link = known.get(&(identity.public(), *key)).map(|link| Arc::clone(link));
                    links.push(link.unwrap_or_else(|| {
                        Arc::new(Link::new(free_index(&mut self.next_index, &old), identity.clone(), *key))
                    }));
                }
            }
            let waiting = old.peers.get(&peer.inner).map(|p| p.waiting.clone()).unwrap_or_default();
            let contact = old.peers.get(&peer.inner).map(|p| p.contact.clone()).unwrap_or_default();
            let (planned, last) = ((peer.endpoint, peer.attempt), old.peers.get(&peer.inner).map(|p| &p.endpoint));
            // A new daemon starts with attempt 0, and must not undo a path that works.
            let kept =
                last.filter(|last| last.planned == planned || peer.attempt == Some(0) && last.planned.1 > Some(0));
            let endpoint = Arc::new(super::peer::Endpoint::new(planned, kept.map_or(planned.0, |last| last.get())));
            let peer = Arc::new(Peer { inner: peer.inner, endpoint, links, waiting, contact });
            if last.is_some() && kept.is_none() {
                // A handshake that was lost on the former path would be repeated only after 5 s.
                peer.call(|message| send_alone(&self.shared.socket, planned.0, message));
            }
            view.links.extend(peer.links.iter().map(|link| (link.index, (peer.clone(), link.clone()))));
            view.peers.insert(peer.inner, peer);
        }
        for (vni, remotes) in &table.networks {
            if let Some((tap, _)) = self.networks.get(vni) {
                view.networks.insert(*vni, Network { tap: tap.clone(), remotes: Arc::new(remotes.clone()) });
            }
        }
        self.shared.view.store(Arc::new(view));
        self.networks.retain(|vni, _| !gone.contains(vni));
        self.greet();
    }

    /// Starts a handshake with each peer that has no session.
    ///
    /// After a restart of netd, a peer may still have a session with the previous process, and would otherwise use it
    /// for several seconds.
    fn greet(&self) {
        let view = self.shared.view.load();
        for peer in view.peers.values() {
            let session = peer.session(|message| send_alone(&self.shared.socket, peer.endpoint.get(), message));
            drop(session);
        }
    }

    /// Returns the last contact with each peer. Starts a handshake with peers that have not answered since `since`,
    /// even if they have a session.
    pub fn call(&self, since: Instant) -> Vec<(Ipv4Addr, Contact)> {
        let view = self.shared.view.load();
        let mut known = Vec::with_capacity(view.peers.len());
        for peer in view.peers.values() {
            let contact = peer.contact.get();
            if contact.answered_at.is_none_or(|at| at < since) {
                peer.call(|message| send_alone(&self.shared.socket, peer.endpoint.get(), message));
            }
            known.push((peer.inner, contact));
        }
        known
    }

    /// Returns the number of dropped packets.
    pub fn counts(&self) -> TunnelCounts {
        let counts = &self.shared.counts;
        TunnelCounts {
            unopened: counts.unopened.load(Ordering::Relaxed),
            foreign: counts.foreign.load(Ordering::Relaxed),
            unroutable: counts.unroutable.load(Ordering::Relaxed),
        }
    }
}

/// Returns an unused index. There are always fewer links than indexes.
fn free_index(next: &mut u32, view: &View) -> u32 {
    loop {
        let index = *next;
        *next = (index + 1) % INDEXES;
        if !view.links.contains_key(&index) {
            return index;
        }
    }
}
