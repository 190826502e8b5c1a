//! Settings of the edge and of its certificates, for the whole cluster.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::certificate::Method;
use crate::constraint::Constraint;
use crate::node::Node;

/// ACME directory of Let's Encrypt, the default certificate authority.
pub const DEFAULT_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Settings of the edge, as set by `rswarm swarm update` and `rswarm edge rule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EdgeSpec {
    pub is_off: bool,
    /// Only nodes that satisfy all these constraints run an edge and hold keys.
    pub constraints: Vec<String>,
    pub reads_traefik_labels: bool,
    /// Networks of load balancers in front of the edge.
    pub trusted: Vec<IpNet>,
    /// Options of each named rule, in the syntax of [`super::rule::Rule::parse`].
    pub rules: BTreeMap<String, String>,
    pub acme: AcmeSpec,
}

/// Settings for the certificate authority. Empty = the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AcmeSpec {
    pub email: String,
    /// URL of the authority's directory.
    pub directory: String,
    /// Root certificates (PEM) that managers trust for the directory and the DNS hook, besides those of their hosts.
    pub roots: String,
    /// Name of the secret with the external account binding, `KEY-ID:HMAC-KEY`.
    pub eab: String,
    pub profile: String,
    /// The only challenge to use; `None` = any that can work.
    pub challenge: Option<Method>,
    /// Name of the secret that says how to set DNS records.
    pub dns: String,
}

impl EdgeSpec {
    /// Returns whether a node runs an edge.
    #[must_use]
    pub fn selects(&self, node: &Node) -> bool {
        !self.is_off && self.constraints.iter().all(|text| Constraint::parse(text).is_ok_and(|c| c.matches(node)))
    }
}

impl AcmeSpec {
    /// Returns the URL of the directory in use.
    #[must_use]
    pub fn directory(&self) -> &str {
        if self.directory.is_empty() { DEFAULT_DIRECTORY } else { &self.directory }
    }
}
