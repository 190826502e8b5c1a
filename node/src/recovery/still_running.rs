//! Checks whether a cluster is still running before it is restored from a backup.
//!
//! The cluster may have other managers than those in the backup, so the other nodes are asked too.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rswarm_api::{notice, tls};
use rswarm_manager::cluster::recover::Saved;
use rswarm_manager::cluster::trust::ca;
use rswarm_types::NodeId;
use rswarm_types::limits::{GOSSIP_PORT, NOTICE_BYTES_MAX};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Role;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until, timeout};

use super::certify;
use crate::admission::{self, AdmissionError};
use crate::daemon::Daemon;
use crate::files::FilesError;
use crate::membership::MembershipError;

/// Timeout for the answer of a manager in the backup.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// Total time for asking the nodes, and the interval between questions.
const ASK_FOR: Duration = Duration::from_millis(1_500);
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Maximum number of addresses to try, because anyone can send answers.
const TOLD_MAX: usize = 32;

/// Returns an error if the saved cluster is still running. To find out, requests a certificate from its managers: only
/// managers with a leader issue or refuse one. `own` is the address of this host that the nodes can reach.
///
/// # Errors
///
/// If the cluster is running.
pub async fn refuse_if_running(daemon: &Daemon, saved: &Saved, own: IpAddr) -> Result<(), MembershipError> {
    let managers = saved.state.nodes().filter(|node| node.membership.role == Role::Manager);
    let managers: Vec<_> = managers.filter_map(|node| Some((node.id, node.description.control_address?))).collect();
    let Some((somebody, _)) = managers.first().copied() else { return Ok(()) };
    let mut asked = JoinSet::new();
    for (node, address) in &managers {
        asked.spawn(question(daemon, saved, *node, *address)?);
    }
    let mut tried: BTreeSet<SocketAddr> = managers.iter().map(|(_, address)| *address).collect_tree();
    let nodes = Nodes::of(saved, own).await;
    let (mut again, until) = (interval(ASK_EVERY), Instant::now() + ASK_FOR);
    loop {
        // Cancel safe: unused answers arrive again after the next question.
        tokio::select! {
            Some(answer) = asked.join_next() => {
                if let Ok(Some(address)) = answer {
                    return Err(runs(address));
                }
            }
            told = nodes.told(), if Instant::now() < until => {
                for address in told {
                    if tried.len() < managers.len() + TOLD_MAX && tried.insert(address) {
                        asked.spawn(question(daemon, saved, somebody, address)?);
                    }
                }
            }
            _ = again.tick(), if Instant::now() < until => nodes.ask().await,
            () = sleep_until(until), if Instant::now() < until => {}
            else => return Ok(()),
        }
    }
}

/// Asks one manager, and returns its address if it belongs to the running cluster.
fn question(
    daemon: &Daemon,
    saved: &Saved,
    node: NodeId,
    address: SocketAddr,
) -> Result<impl Future<Output = Option<SocketAddr>> + Send + use<>, MembershipError> {
    let credentials = certify(daemon, saved, node, ca::request()?)?.credentials().map_err(FilesError::from)?;
    let cluster = saved.state.cluster().map(|cluster| cluster.id);
    Ok(async move {
        let answers = async {
            match admission::renew(address, &credentials).await {
                Ok(_) | Err(AdmissionError::Refused { .. }) => true,
                // If the root certificate has changed since the backup, neither side trusts the other. In this case,
                // rely on the cluster id that the manager claims to have.
                Err(_) => cluster.is_some() && tls::cluster_at(address).await == cluster,
            }
        };
        timeout(ANSWER_WITHIN, answers).await.unwrap_or(false).then_some(address)
    })
}

fn runs(address: SocketAddr) -> MembershipError {
    MembershipError::Refused(format!(
        "the saved cluster runs: its manager at {address} answers. Restored, it would lose what changed since \
         the backup, and its managers\n       \
         to have another manager there: rswarm join-token manager\n       \
         to go back to the backup all the same: rswarm backup restore --force"
    ))
}

/// The nodes in the backup, and the socket for their answers.
struct Nodes<'a> {
    saved: &'a Saved,
    addresses: Vec<SocketAddr>,
    socket: Option<(UdpSocket, SocketAddr)>,
}

impl<'a> Nodes<'a> {
    async fn of(saved: &'a Saved, own: IpAddr) -> Self {
        let addresses =
            saved.state.nodes().filter_map(|node| node.description.data_path_address.or(node.status.address));
        let addresses = addresses.map(|address| SocketAddr::new(address, GOSSIP_PORT)).collect();
        // Use the gossip port, because firewalls allow it, and it is free on a host without a cluster.
        let at = [SocketAddr::new(own, GOSSIP_PORT), SocketAddr::new(own, 0)];
        let socket = UdpSocket::bind(&at[..]).await.ok();
        let socket = socket.and_then(|socket| socket.local_addr().ok().map(|at| (socket, at)));
        Self { saved, addresses, socket }
    }

    async fn ask(&self) {
        let (Some((socket, own)), Some(cluster)) = (&self.socket, self.saved.state.cluster()) else { return };
        // Sign each question again, because nodes answer the same one only once.
        let Some(question) = notice::ask(&cluster.root.key, cluster.id, *own) else { return };
        for address in &self.addresses {
            // Ignore errors: the node may be down.
            let _ = socket.send_to(&question, address).await;
        }
    }

    /// Waits for an answer, and returns the managers in it.
    async fn told(&self) -> Vec<SocketAddr> {
        let Some((socket, _)) = &self.socket else { return std::future::pending().await };
        let mut datagram = [0; NOTICE_BYTES_MAX];
        match socket.recv_from(&mut datagram).await {
            Ok((length, _)) => notice::read_answer(&datagram[..length]),
            // The port of a node is closed.
            Err(_) => Vec::new(),
        }
    }
}
