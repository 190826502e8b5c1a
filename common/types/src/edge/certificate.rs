//! Certificates that the cluster obtains for its domains, as the replicated state stores them.
//!
//! All times are wall times, because certificates and their authorities use them.

use std::fmt;
use std::sync::Arc;

use super::table::Confidential;
use crate::cluster::RootCa;
use crate::units::TimestampMs;

/// Value of [`Issued::authority`] for the cluster's own certificate authority.
pub const INTERNAL: &str = "internal";

/// The certificate for one name, and the progress towards the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ManagedCertificate {
    /// Domain name in lower case. A wildcard starts with `*.`.
    pub name: String,
    /// Log index of the last change; 0 = not stored yet.
    pub version: u64,
    pub issued: Option<Issued>,
    pub order: Option<Order>,
    pub backoff: Option<Backoff>,
    /// Times at which the ACME authority issued certificates for this name during the last week, oldest first.
    pub history: Vec<TimestampMs>,
    /// URL of the ACME directory that `backoff` and `order_times` belong to; empty = any.
    pub directory: String,
    /// Times of the recent orders that count towards the account's limit, oldest first.
    pub order_times: Vec<TimestampMs>,
}

/// Certificate with its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Issued {
    /// URL of the ACME directory, or [`INTERNAL`].
    pub authority: String,
    /// Certificates as DER, the server's own first.
    pub chain: Vec<Arc<[u8]>>,
    /// PKCS #8 as DER.
    pub key: Confidential,
    pub not_before: TimestampMs,
    pub not_after: TimestampMs,
    pub renew_at: TimestampMs,
    /// Identifier for renewal information (RFC 9773); empty = the certificate has none.
    pub renewal_id: String,
}

/// Order at an ACME authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Order {
    /// URL of the authority's directory.
    pub directory: String,
    pub started: TimestampMs,
    /// Key of the new certificate, PKCS #8 as DER. It is stored before the authority sees it, so that a new leader can
    /// use the certificate that the previous one requested.
    pub key: Confidential,
    /// URL of the order; empty = the authority may not know the order yet.
    pub url: String,
    pub proof: Option<Proof>,
}

/// Answer to a challenge, which proves that the cluster controls the name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Proof {
    pub method: Method,
    /// URL of the challenge.
    pub url: String,
    pub token: String,
    /// The token, a dot, and the thumbprint of the account's key.
    pub key_authorization: String,
    pub placed: TimestampMs,
}

/// Type of an ACME challenge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Method {
    #[default]
    Http01,
    TlsAlpn01,
    Dns01,
}

impl Method {
    /// All methods, the preferred one first.
    pub const ALL: [Self; 3] = [Self::Http01, Self::TlsAlpn01, Self::Dns01];
}

/// Prints the names of RFC 8555 and RFC 8737.
impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Http01 => "http-01",
            Self::TlsAlpn01 => "tls-alpn-01",
            Self::Dns01 => "dns-01",
        })
    }
}

/// The last failed attempt to get a certificate, and the delay before the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Backoff {
    /// Number of failures in a row, without outages and rate limits of the authority.
    pub count: u32,
    /// Reason for display.
    pub reason: String,
    pub retry_at: TimestampMs,
    /// Hash of the ACME settings and secrets of the attempt. The delay ends when they change; 0 = it does not depend on
    /// them.
    pub settings: u64,
    /// Method of the last failed ACME challenge.
    pub failed_challenge: Option<Method>,
}

/// Keys with which the cluster gets certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EdgeKeys {
    /// Log index of the last change; 0 = not stored yet.
    pub version: u64,
    /// Root of the internal authority. It is never the root of the nodes, whose certificates give access to the cluster.
    pub root: Option<RootCa>,
    /// One account for each directory that the cluster has used.
    pub accounts: Vec<Account>,
}

/// Account at an ACME authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Account {
    pub directory: String,
    /// PKCS #8 as DER.
    pub key: Confidential,
    /// URL of the account; empty = not registered yet.
    pub url: String,
    /// Contact address that the authority knows.
    pub email: String,
}

/// Change of the stored certificates. It is refused unless its `version` is that of the stored record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EdgeChange {
    SetCertificate(Box<ManagedCertificate>),
    RemoveCertificate { name: String, version: u64 },
    SetKeys(Box<EdgeKeys>),
}
