//! The caller's identity, as proven by its certificate.

use std::net::IpAddr;

use rswarm_types::assignment::LogId;
use rswarm_types::examination::Validity;
use rswarm_types::spec::Role;
use rswarm_types::{ClusterId, NodeId, TimestampMs};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The organizational unit in managers' certificates. Clients also check it as the DNS name of a manager. The name
/// comes from SwarmKit.
pub const MANAGER_NAME: &str = "swarm-manager";
/// The organizational unit in workers' certificates.
pub const WORKER_NAME: &str = "swarm-worker";

/// Returns the name that certificates use for a role.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Manager => MANAGER_NAME,
        Role::Worker => WORKER_NAME,
    }
}

/// The certificate extension for [`Identity::as_of`]: an OCTET STRING with the era, term and index, in big-endian
/// order. The last seven numbers are a random UUID, below the arc that Microsoft provides for such identifiers.
pub const AS_OF_OID: &[u64] =
    &[1, 2, 840, 113_556, 1, 8_000, 2_554, 33_075, 57_619, 40_402, 20_370, 35_467, 7_705_218, 13_736_317];
/// OID that replaces [`AS_OF_OID`] in certificates from below feature level 4. Nodes may still have such certificates.
const FORMER_AS_OF_OID: &[u64] = &[2, 25, 4_602_883_147_120_539_871];
/// DER tag and length of that OCTET STRING.
const AS_OF_HEAD: [u8; 2] = [4, 24];

/// The contents of a node's certificate: CN is the node, OU the role and O the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub role: Role,
    /// The log position at which the node had this role. Managers that have applied later entries use the role in their
    /// own state instead. `None` for certificates of feature level 1.
    pub as_of: Option<LogId>,
}

/// Encodes [`Identity::as_of`] in DER.
pub fn as_of_to_der(at: LogId) -> Vec<u8> {
    let numbers = [at.era, at.term, at.index].into_iter().flat_map(u64::to_be_bytes);
    AS_OF_HEAD.into_iter().chain(numbers).collect()
}

fn as_of_from_der(der: &[u8]) -> Option<LogId> {
    let mut numbers = der.strip_prefix(&AS_OF_HEAD)?.chunks_exact(8).map(|n| n.try_into().map(u64::from_be_bytes));
    let mut next = || numbers.next()?.ok();
    Some(LogId { era: next()?, term: next()?, index: next()? })
}

/// Why a certificate does not identify a node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot read the certificate")]
    Unreadable,
    #[error("the certificate's {field} is \"{value}\"; expected {expected}")]
    Field { field: &'static str, value: String, expected: &'static str },
}

impl Identity {
    /// Reads the identity from a DER certificate. The caller must have verified the certificate chain.
    ///
    /// # Errors
    /// Returns an error if the subject is not that of a node's certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, IdentityError> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|_| IdentityError::Unreadable)?;
        let subject = certificate.subject();
        let text = |attribute: Option<&x509_parser::x509::AttributeTypeAndValue<'_>>| {
            attribute.and_then(|a| a.as_str().ok()).unwrap_or_default().to_owned()
        };
        let field = |field, value: String, expected| IdentityError::Field { field, value, expected };
        let node = text(subject.iter_common_name().next());
        let cluster = text(subject.iter_organization().next());
        let role = match text(subject.iter_organizational_unit().next()).as_str() {
            MANAGER_NAME => Role::Manager,
            WORKER_NAME => Role::Worker,
            other => return Err(field("OU", other.to_owned(), "a role")),
        };
        let extension = |oid: &[u64]| {
            let mut all = certificate.extensions().iter();
            all.find(|extension| extension.oid.iter().is_some_and(|numbers| numbers.eq(oid.iter().copied())))
        };
        let as_of = extension(AS_OF_OID).or_else(|| extension(FORMER_AS_OF_OID));
        Ok(Self {
            as_of: as_of.and_then(|extension| as_of_from_der(extension.value)),
            node: node.parse().map_err(|_| field("CN", node, "a node id"))?,
            cluster: cluster.parse().map_err(|_| field("O", cluster, "a cluster id"))?,
            role,
        })
    }
}

/// Returns the validity period of a DER certificate.
///
/// # Errors
/// Returns an error if the certificate cannot be parsed.
pub fn validity(der: &[u8]) -> Result<Validity, IdentityError> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| IdentityError::Unreadable)?;
    let ms = |seconds: i64| TimestampMs(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000));
    let validity = certificate.validity();
    Ok(Validity { from: ms(validity.not_before.timestamp()), to: ms(validity.not_after.timestamp()) })
}

/// The caller of a request, as identified by the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A process on this host that may open the daemon's socket.
    Local,
    /// A node with a certificate of the cluster.
    Node(Identity),
    /// A client without a certificate, with its address. It may only call the service `Ca`.
    Anonymous(Option<IpAddr>),
}

impl Peer {
    /// Returns the caller of a request that arrived over TLS or over the local socket.
    ///
    /// # Errors
    /// Returns an error if the certificate does not identify a node.
    pub fn of<T>(request: &tonic::Request<T>) -> Result<Self, tonic::Status> {
        use tonic::transport::server::UdsConnectInfo;
        if request.extensions().get::<UdsConnectInfo>().is_some() {
            return Ok(Self::Local);
        }
        match request.peer_certs().as_deref().map(Vec::as_slice) {
            Some([leaf, ..]) => {
                Identity::from_der(leaf).map(Self::Node).map_err(|e| tonic::Status::unauthenticated(e.to_string()))
            }
            _ => Ok(Self::Anonymous(source(request))),
        }
    }
}

/// Returns the client's address. Converts IPv4 addresses such as `::ffff:192.0.2.1`, which IPv6 sockets report, to
/// `192.0.2.1`.
pub fn source<T>(request: &tonic::Request<T>) -> Option<IpAddr> {
    request.remote_addr().map(|address| address.ip().to_canonical())
}
