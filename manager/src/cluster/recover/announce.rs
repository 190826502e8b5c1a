//! Announces the current managers to nodes that cannot find them, and stops managers of a superseded cluster.
//!
//! Workers connect to managers, and never listen for them. A worker that knows only former managers or old addresses
//! cannot find the cluster by itself. The leader therefore announces the managers to all nodes without a session.
//!
//! `init --force-new-cluster` and `backup restore` continue a cluster with a single manager. This starts a new *era*,
//! which supersedes the previous one (see `docs/internals/adr/0015-eras.md`). Managers of an earlier era may still be
//! running, and may even have a majority among themselves. The current managers call them until they stop acting as
//! managers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use rswarm_api::identity::Identity;
use rswarm_api::notice;
use rswarm_raft::in_step;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::node::NodeState;
use rswarm_types::spec::Role;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cluster::consensus::Consensus;
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::trust::access::{self, Denied};

/// Time between two rounds of announcements and calls, times the size factor.
const PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of addresses in `Announcements::strays`. Callers add them, so the list needs a limit.
const STRAYS_MAX: usize = 64;

/// Managers of other eras that this manager has heard from. All clones share the same lists.
#[derive(Clone, Debug, Default)]
pub struct Announcements {
    /// Addresses of the managers of a later era. Empty as long as this manager's era is the latest one.
    successors: watch::Sender<Vec<SocketAddr>>,
    /// Addresses of callers that may be managers of an earlier era. The next round calls them back.
    strays: Arc<Mutex<BTreeSet<SocketAddr>>>,
}

impl Announcements {
    /// Returns the managers that supersede this one. This manager must stop as soon as the list is not empty.
    pub fn successors(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.successors.subscribe()
    }

    /// Records that the caller `who` belongs to a later era of this cluster, in which `managers` are the managers.
    ///
    /// # Errors
    /// Returns [`Denied::NoManager`] if the caller is not a manager of a later era, or if `managers` is empty.
    pub fn take(&self, snapshot: &Snapshot, who: &Identity, managers: Vec<SocketAddr>) -> Result<(), Denied> {
        if !access::is_successor(snapshot, who) || managers.is_empty() {
            return Err(Denied::NoManager);
        }
        tracing::warn!(node.id = %who.node, ?managers, "the cluster was recreated; this manager is superseded");
        self.successors.send_replace(managers);
        Ok(())
    }

    /// Remembers the address of a manager whose Raft message was refused.
    ///
    /// Such a manager may belong to an earlier era without knowing it.
    pub fn note_stray(&self, address: SocketAddr) {
        let mut strays = self.strays.lock().unwrap_or_else(PoisonError::into_inner);
        if strays.len() < STRAYS_MAX {
            strays.insert(address);
        }
    }

    /// Returns the addresses that may belong to managers of an earlier era, and removes the remembered callers.
    ///
    /// If this manager leads, the result includes all nodes that are not ready: any of them may be such a manager.
    fn targets(&self, snapshot: &Snapshot, leads: bool) -> BTreeSet<SocketAddr> {
        let absent = snapshot.state.nodes().filter(|node| leads && node.status.state != NodeState::Ready);
        let strays = std::mem::take(&mut *self.strays.lock().unwrap_or_else(PoisonError::into_inner));
        absent.filter_map(|node| node.description.control_address).chain(strays).collect()
    }
}

/// Returns the control addresses of the cluster's managers.
pub fn managers(snapshot: &Snapshot) -> Vec<SocketAddr> {
    let managers = snapshot.state.nodes().filter(|node| node.membership.role == Role::Manager);
    managers.filter_map(|node| node.description.control_address).collect()
}

/// Announces the managers to nodes without a session, in signed UDP datagrams.
struct Announcer {
    /// Managers in the last datagram, and the datagram itself. It is reused, because signing costs more than sending.
    signed: (Vec<SocketAddr>, Vec<u8>),
}

impl Announcer {
    async fn announce(&mut self, snapshot: &Snapshot, managers: &[SocketAddr]) {
        let Some(cluster) = snapshot.state.cluster() else { return };
        if self.signed.0 != managers {
            let Some(datagram) = notice::sign(&cluster.root.key, cluster.id, managers) else { return };
            self.signed = (managers.to_vec(), datagram);
        }
        let absent = snapshot.state.nodes().filter(|node| node.status.state != NodeState::Ready);
        let addresses: Vec<IpAddr> = absent.flat_map(|node| [node.data_path(), node.public()]).flatten().collect();
        if addresses.is_empty() {
            return;
        }
        // An IPv6 socket also reaches IPv4 addresses. The IPv4 socket is for hosts without IPv6. It is closed after each
        // round, because it would look like an open port.
        let any = [SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))];
        let Ok(socket) = UdpSocket::bind(&any[..]).await else { return };
        let is_v6 = socket.local_addr().is_ok_and(|own| own.is_ipv6());
        for address in addresses {
            let address = match address {
                IpAddr::V4(v4) if is_v6 => v4.to_ipv6_mapped().into(),
                other => other,
            };
            // Ignore errors: the node may be down, and the next round tries again.
            let _ = socket.send_to(&self.signed.1, (address, GOSSIP_PORT)).await;
        }
    }
}

/// Announces the managers and calls those of earlier eras, regularly, until `stop` is cancelled.
pub async fn announce(consensus: Consensus, announcements: Announcements, peers: GrpcPeers, stop: CancellationToken) {
    let mut announcer = Announcer { signed: Default::default() };
    let pause = || in_step(PERIOD * consensus.peek(|snapshot| snapshot.state.size_factor()));
    while stop.run_until_cancelled(tokio::time::sleep(pause())).await.is_some() {
        let snapshot = consensus.local();
        let (managers, leads) = (managers(&snapshot), consensus.leads());
        // In its first era, a cluster has not superseded any managers yet.
        let is_first_era = snapshot.log_id().era == 0;
        let former = if is_first_era { BTreeSet::new() } else { announcements.targets(&snapshot, leads) };
        let calls = join_all(former.into_iter().map(|to| peers.give_way(to, &managers)));
        let announced = async {
            if leads {
                announcer.announce(&snapshot, &managers).await;
            }
        };
        if stop.run_until_cancelled(async { tokio::join!(calls, announced) }).await.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use rswarm_api::tls::Credentials;
    use rswarm_types::assignment::LogId;
    use rswarm_types::{ClusterId, NodeId, TimestampMs};

    use super::*;
    use crate::cluster::trust::ca::{self, Grant};

    #[test]
    fn a_notice_counts_only_if_the_nodes_own_authority_signed_it_for_its_cluster() {
        let now = TimestampMs(1_790_000_000_000);
        let (root, other) = (ca::new_root(now).expect("a root"), ca::new_root(now).expect("a root"));
        let asked = ca::request().expect("a request");
        let grant = Grant {
            cluster: ClusterId(7),
            node: NodeId(9),
            role: Role::Worker,
            now,
            life: Duration::from_secs(3_600),
            serial: 1,
            as_of: LogId::default(),
        };
        let chain = ca::sign(&root, &ca::check_request(&asked.csr).expect("usable"), grant).expect("signed");
        let credentials = Credentials::from_pem(&root.certificate, &chain, &asked.key).expect("usable");
        let managers = vec![SocketAddr::from(([10, 99, 0, 9], 2377)), "[fd99::9]:2377".parse().expect("an address")];
        let read = |key: &str, cluster| {
            let datagram = notice::sign(key, ClusterId(cluster), &managers).expect("it signs");
            credentials.read_notice(&datagram)
        };
        assert_eq!(read(&root.key, 7), Some(managers.clone()));
        assert_eq!(read(&root.key, 8), None, "another cluster's");
        assert_eq!(read(&other.key, 7), None, "another authority's");
        let datagram = notice::sign(&root.key, ClusterId(7), &managers).expect("it signs");
        for at in 0..datagram.len() {
            let mut altered = datagram.clone();
            altered[at] ^= 1;
            assert_eq!(credentials.read_notice(&altered), None, "byte {at}");
        }
    }
}
