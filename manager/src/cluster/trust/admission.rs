//! Issues certificates: to machines that join, and to nodes that renew theirs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rswarm_api::expired::former_holder;
use rswarm_api::identity::Identity;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::command::{Answer, Body, Caller};
use rswarm_types::host_network::{HostNetwork, SubnetClash};
use rswarm_types::node::NodeState;
use rswarm_types::spec::{Availability, Role};
use rswarm_types::{ClusterId, NodeId, Refusal, RequestId, level};
use tokio::time::Instant;

use crate::cluster::consensus::Consensus;
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::trust::access::{self, Denied};
use crate::cluster::trust::ca::{self, CheckedRequest, Grant};
use crate::cluster::trust::token::{self, TokenError};

/// Maximum number of calls without a certificate, per source address and second.
const ANONYMOUS_PER_SECOND: u32 = 10;
/// Maximum size of a certificate request, in bytes.
pub const CSR_BYTES_MAX: usize = 8 * 1_024;
/// Maximum number of source addresses for which calls are counted. Above it, old counters are removed.
const SOURCES_MAX: usize = 10_000;

/// A certificate, with everything else that a node needs to start.
#[derive(Clone, Debug)]
pub struct Issued {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub role: Role,
    /// The certificate chain in PEM, leaf first.
    pub chain: String,
    /// The key that encrypts a manager's secrets. `None` for workers and in clusters without autolock.
    pub unlock_key: Option<UnlockKey>,
    /// The root certificate to trust, in PEM.
    pub root: String,
    /// Warnings to show to the user who joins the node.
    pub warnings: Vec<String>,
}

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Request(#[from] ca::CaError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("{0}")]
    Unavailable(String),
}

/// Who requests a certificate, and with which proof.
#[derive(Clone, Copy, Debug)]
pub enum Applicant<'a> {
    /// A machine with a join token.
    Joiner {
        token: &'a str,
        /// Source address of the call.
        address: Option<IpAddr>,
        availability: Availability,
        /// Highest feature level that the node supports.
        level: u32,
        /// Addresses that the host uses outside the cluster's networks.
        network: &'a HostNetwork,
    },
    /// A node that presented its current certificate.
    Member(Identity),
    /// A node that was offline until its certificate expired. It presents the expired chain.
    Returning { expired: &'a str },
}

/// Checks the request, adds a joining node to the cluster, and signs the certificate.
///
/// # Errors
/// See [`AdmissionError`]. If the call fails after a node was added, the node can repeat it with the same key within
/// an hour, and gets the same id.
pub async fn issue(consensus: &Consensus, csr: &str, applicant: Applicant<'_>) -> Result<Issued, AdmissionError> {
    if csr.len() > CSR_BYTES_MAX {
        let text = format!("it has {} bytes; the limit is {CSR_BYTES_MAX}", csr.len());
        return Err(Refusal::invalid("certificate request", text).into());
    }
    let request = ca::check_request(csr)?;
    match applicant {
        Applicant::Joiner { token, address, availability, level, network } => {
            let role = role_of(consensus, token).await?;
            level::admit(level, consensus.local().state.level())?;
            let warnings = check_host_network(&consensus.local(), network)?;
            let body = Body::Admit {
                node: NodeId(consensus.environment().random()),
                role,
                key_hash: request.key_hash,
                address,
                availability,
            };
            let caller = Caller::default();
            match consensus.propose(body, RequestId::default(), caller).await {
                Ok((_, Answer::Node(node))) => Ok(Issued { warnings, ..sign(consensus, node, &request)? }),
                Ok(_) => Err(AdmissionError::Unavailable("the cluster did not assign a node id".into())),
                Err(crate::cluster::consensus::ProposeError::Refused(refusal)) => Err(refusal.into()),
                Err(error) => Err(AdmissionError::Unavailable(error.to_string())),
            }
        }
        Applicant::Member(identity) => {
            let snapshot = consensus.read().await.map_err(|e| AdmissionError::Unavailable(e.to_string()))?;
            if let Err(why @ Denied::LeftBehind) = access::node(&snapshot, &identity) {
                return Err(Refusal::Denied(why.to_string()).into());
            }
            sign(consensus, identity.node, &request)
        }
        Applicant::Returning { expired } => {
            let snapshot = consensus.read().await.map_err(|e| AdmissionError::Unavailable(e.to_string()))?;
            let node = returning(&snapshot, expired, &request)?;
            tracing::info!(node.id = %node, "node returned with an expired certificate");
            sign(consensus, node, &request)
        }
    }
}

/// Returns the node that owns an expired certificate.
///
/// The node must pass three checks: the cluster signed the certificate, the new request is signed with the same key,
/// and the node has not been removed since.
fn returning(snapshot: &Snapshot, expired: &str, request: &CheckedRequest) -> Result<NodeId, AdmissionError> {
    let root = snapshot.state.cluster().map(|cluster| cluster.root.certificate.as_str()).unwrap_or_default();
    let denied = |text: String| AdmissionError::Refused(Refusal::Denied(text));
    let holder = former_holder(root, expired).map_err(|error| {
        denied(format!(
            "the expired certificate cannot prove this node's identity ({error}); join again with: rswarm leave --force, then rswarm join"
        ))
    })?;
    if !request.is_of_key(&holder.public_key) {
        return Err(denied("the request is not signed with the key of the expired certificate".into()));
    }
    let node = holder.identity.node;
    identify(snapshot, node)?;
    // A node that is ready is already connected with a newer certificate. The caller must therefore be somebody else
    // with a copy of the node's old key.
    if snapshot.state.node(node).is_some_and(|node| node.status.state == NodeState::Ready) {
        return Err(denied(format!("node {node} is already connected, with a newer certificate")));
    }
    Ok(node)
}

/// Issues a certificate for this manager's own node, with the state and the CA key of this manager. This works even if
/// no manager has a valid certificate any more.
///
/// If the node has lost its role in the meantime, other managers notice this from the log position in the certificate.
///
/// # Errors
/// See [`AdmissionError`].
pub fn issue_to_self(consensus: &Consensus, node: NodeId, csr: &str) -> Result<Issued, AdmissionError> {
    sign(consensus, node, &ca::check_request(csr)?)
}

async fn role_of(consensus: &Consensus, given: &str) -> Result<Role, AdmissionError> {
    token::digest_of(given)?;
    // Read the latest state from the leader, so that all managers reject a token as soon as it has been rotated.
    let snapshot = consensus.read().await.map_err(|e| AdmissionError::Unavailable(e.to_string()))?;
    let Some(cluster) = snapshot.state.cluster() else {
        return Err(AdmissionError::Unavailable(
            "this manager does not have the cluster's state yet; try again in a moment".into(),
        ));
    };
    token::check_root(given, &cluster.root.certificate)?;
    // Always compare both tokens, so that the duration does not reveal which one matched.
    let is_worker = token::same(given, &cluster.tokens.worker);
    let is_manager = token::same(given, &cluster.tokens.manager);
    match (is_worker, is_manager) {
        (_, true) => Ok(Role::Manager),
        (true, _) => Ok(Role::Worker),
        _ => Err(TokenError::WrongSecret.into()),
    }
}

/// Rejects a host that could not reach its DNS server or gateway any more, because the ingress network uses the same
/// addresses. Returns warnings about other addresses that the host and the cluster both use.
fn check_host_network(snapshot: &Snapshot, host: &HostNetwork) -> Result<Vec<String>, Refusal> {
    let networks = snapshot.state.networks().map(AsRef::as_ref).filter(|network| !network.removing);
    let clashes = SubnetClash::all(networks, host);
    let (state, used) = (&snapshot.state, host.subnets().collect::<Vec<_>>());
    let text = |clash: &SubnetClash| {
        let free = state.free_subnet(rswarm_types::ipam::Family::of(clash.subnet.addr()), &used).ok();
        format!("this host's {clash}\n       {}", clash.advice(free))
    };
    match clashes.iter().find(|clash| clash.cuts_off()) {
        Some(clash) => Err(Refusal::Conflict(text(clash))),
        None => Ok(clashes.iter().map(text).collect()),
    }
}

/// Returns a node's identity with the role from this state, whatever role the node claims to have.
///
/// # Errors
/// Returns an error if the node is not in the cluster.
pub fn identify(snapshot: &Snapshot, node: NodeId) -> Result<Identity, Refusal> {
    let (Some(cluster), Some(record)) = (snapshot.state.cluster(), snapshot.state.node(node)) else {
        let text = format!("node {node} was removed from the cluster; join it again with: rswarm join");
        return Err(Refusal::Denied(text));
    };
    Ok(Identity { cluster: cluster.id, node, role: record.membership.role, as_of: Some(snapshot.log_id()) })
}

fn sign(consensus: &Consensus, node: NodeId, request: &CheckedRequest) -> Result<Issued, AdmissionError> {
    let snapshot = consensus.local();
    let Identity { cluster: id, role, .. } = identify(&snapshot, node)?;
    let Some(cluster) = snapshot.state.cluster() else {
        return Err(AdmissionError::Unavailable(
            "this manager does not have the cluster's state yet; try again in a moment".into(),
        ));
    };
    let grant = Grant {
        cluster: id,
        node,
        role,
        now: consensus.environment().wall(),
        life: cluster.spec.cert_expiry,
        serial: consensus.environment().random(),
        as_of: snapshot.log_id(),
    };
    let chain = ca::sign_for(cluster, request, grant)?;
    let unlock_key = cluster.unlock_key.filter(|_| role == Role::Manager);
    let root = cluster.root.certificate.clone();
    Ok(Issued { node, cluster: id, role, chain, unlock_key, root, warnings: Vec::new() })
}

/// Start of the current second for a source address, and the number of calls since then.
type Calls = (Option<Instant>, u32);

/// Limits calls without a certificate, per source address. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    sources: Arc<Mutex<BTreeMap<IpAddr, Calls>>>,
}

impl Gate {
    /// Counts a call, and returns whether it is within the limit.
    pub fn admits(&self, source: Option<IpAddr>, now: Instant) -> bool {
        let Some(source) = source else { return true };
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        if sources.len() >= SOURCES_MAX {
            sources.retain(|_, (since, _)| since.is_some_and(|s| now.duration_since(s) < Duration::from_secs(1)));
        }
        let (since, count) = sources.entry(source).or_insert((None, 0));
        if since.is_none_or(|s| now.duration_since(s) >= Duration::from_secs(1)) {
            (*since, *count) = (Some(now), 0);
        }
        *count += 1;
        *count <= ANONYMOUS_PER_SECOND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiting_one_source_does_not_affect_others() {
        let (gate, now) = (Gate::default(), Instant::now());
        let (a, b) = (Some(IpAddr::from([10, 99, 0, 1])), Some(IpAddr::from([10, 99, 0, 2])));
        assert!((0..ANONYMOUS_PER_SECOND).all(|_| gate.admits(a, now)));
        assert!(!gate.admits(a, now));
        assert!(gate.admits(b, now));
        assert!(gate.admits(a, now + Duration::from_secs(1)));
    }
}
