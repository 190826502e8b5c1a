//! Conversions for the edge: its settings, its certificates and its table.

use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::access::ui::UiSpec;
use rswarm_types::edge::certificate::*;
use rswarm_types::edge::changes::{EdgeChanges, Run};
use rswarm_types::edge::settings::{AcmeSpec, EdgeSpec};
use rswarm_types::edge::table::*;
use rswarm_types::service::Split;

use crate::pb;
use crate::wire::{Wire, WireError, required, wire_enum, wire_struct};

wire_enum!(Method { Http01 = 0, TlsAlpn01 = 1, Dns01 = 2 });
wire_struct!(AcmeSpec => pb::AcmeSpec { email, directory, roots, eab, profile, challenge, dns });

wire_struct!(Issued => pb::IssuedCertificate { authority, chain, key, not_before, not_after, renew_at, renewal_id });
wire_struct!(Proof => pb::AcmeProof { method, url, token, key_authorization, placed });
wire_struct!(Order => pb::AcmeOrder { directory, started, key, url, proof });
wire_struct!(Backoff => pb::AcmeBackoff { count, reason, retry_at, settings, failed_challenge });
wire_struct!(ManagedCertificate => pb::ManagedCertificate {
    name, version, issued, order, backoff, history, directory, order_times
});
wire_struct!(Account => pb::AcmeAccount { directory, key, url, email });
wire_struct!(EdgeKeys => pb::EdgeKeys { version, root, accounts });

wire_enum!(EntryPoints { Https = 0, Http = 1, Both = 2 });
wire_enum!(Scheme { Http = 0, H2c = 1, Https = 2 });
wire_enum!(ChallengeKind { Http01 = 0, TlsAlpn01 = 1 });
wire_struct!(Route => pb::EdgeRoute { name, priority, entry_points, middlewares, backend; matcher });
wire_struct!(BasicAuth => pb::middleware::BasicAuth { users, realm, removes_header, user_header });
wire_struct!(ForwardAuth => pb::middleware::ForwardAuth { address, service, request_headers, response_headers });
wire_struct!(AuthOptions => pb::middleware::AuthOptions { headers_pattern, cookies, keeps_method });
wire_struct!(Rewrite => pb::middleware::Rewrite { pattern, replacement });
wire_struct!(Compression => pb::middleware::Compression { min_bytes, included, excluded });
wire_struct!(Backend => pb::EdgeBackend {
    service, name, port, scheme, replaces_host, sticky, drain, socket, can_sleep, balance, sites, lan_names
});
wire_struct!(StickyCookie => pb::StickyCookie { name, is_secure, is_http_only, same_site });
wire_struct!(Certificate => pb::EdgeCertificate { names, chain, key });
wire_struct!(Challenge => pb::EdgeChallenge { kind, name, token, key_authorization });

/// The default value is omitted from the message.
impl Wire for EdgeSpec {
    type Pb = Option<pb::EdgeSpec>;
    fn to_pb(&self) -> Self::Pb {
        let Self { is_off, constraints, reads_traefik_labels, trusted, rules, acme } = self;
        (*self != Self::default()).then(|| pb::EdgeSpec {
            is_off: *is_off,
            constraints: constraints.clone(),
            reads_traefik_labels: *reads_traefik_labels,
            trusted: trusted.to_pb(),
            rules: rules.clone(),
            acme: Some(acme.to_pb()),
        })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::EdgeSpec { is_off, constraints, reads_traefik_labels, trusted, rules, acme } = pb.unwrap_or_default();
        let (trusted, acme) = (Wire::from_pb(trusted)?, Wire::from_pb(acme.unwrap_or_default())?);
        Ok(Self { is_off, constraints, reads_traefik_labels, trusted, rules, acme })
    }
}

/// The default value is omitted from the message.
impl Wire for UiSpec {
    type Pb = Option<pb::UiSpec>;
    fn to_pb(&self) -> Self::Pb {
        let Self { domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim, oidc_scopes } =
            self.clone();
        let pb = pb::UiSpec { domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim, oidc_scopes };
        (*self != Self::default()).then_some(pb)
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::UiSpec { domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim, oidc_scopes } =
            pb.unwrap_or_default();
        Ok(Self { domain, tls, oidc_issuer, oidc_client_id, oidc_secret, oidc_groups_claim, oidc_scopes })
    }
}

impl Wire for (ServiceId, Split) {
    type Pb = pb::EdgeSplit;
    fn to_pb(&self) -> Self::Pb {
        let Split { spec_version, percent, header, cookie } = self.1.clone();
        let [header, cookie] =
            [header, cookie].map(|pair| pair.map(|(name, value)| pb::middleware::Header { name, value }));
        pb::EdgeSplit { service: self.0.to_pb(), spec_version, percent: percent.to_pb(), header, cookie }
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let [header, cookie] = [pb.header, pb.cookie].map(|pair| pair.map(|pair| (pair.name, pair.value)));
        let split = Split { spec_version: pb.spec_version, percent: Wire::from_pb(pb.percent)?, header, cookie };
        Ok((Wire::from_pb(pb.service)?, split))
    }
}

/// The default value is omitted from the message.
impl Wire for EdgeTable {
    type Pb = Option<pb::EdgeTable>;
    fn to_pb(&self) -> Self::Pb {
        let Self { version, routes, certificates, challenges, trusted, splits } = self;
        (*self != Self::default()).then(|| pb::EdgeTable {
            version: *version,
            routes: routes.to_pb(),
            certificates: certificates.to_pb(),
            challenges: challenges.to_pb(),
            splits: splits.to_pb(),
            trusted: trusted.to_pb(),
        })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb = pb.unwrap_or_default();
        Ok(Self {
            version: pb.version,
            routes: Wire::from_pb(pb.routes)?,
            certificates: Wire::from_pb(pb.certificates)?,
            challenges: Wire::from_pb(pb.challenges)?,
            splits: Wire::from_pb(pb.splits)?,
            trusted: Wire::from_pb(pb.trusted)?,
        })
    }
}

wire_struct!(Run => pb::EdgeRun { start, kept, added });
wire_struct!(EdgeChanges => pb::EdgeChanges { from, added, routes, certificates, challenges });

impl Wire for EdgeStatus {
    type Pb = Option<pb::EdgeStatus>;
    fn to_pb(&self) -> Self::Pb {
        let Self { version, http, https, errors } = self;
        (*self != Self::default()).then(|| pb::EdgeStatus {
            version: *version,
            http: Some(http.to_pb()),
            https: Some(https.to_pb()),
            errors: errors.clone(),
        })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::EdgeStatus { version, http, https, errors } = pb.unwrap_or_default();
        let (http, https) = (Wire::from_pb(http.unwrap_or_default())?, Wire::from_pb(https.unwrap_or_default())?);
        Ok(Self { version, http, https, errors })
    }
}

impl Wire for Arc<[u8]> {
    type Pb = bytes::Bytes;
    fn to_pb(&self) -> bytes::Bytes {
        bytes::Bytes::from_owner(Arc::clone(self))
    }
    fn from_pb(pb: bytes::Bytes) -> Result<Self, WireError> {
        Ok(pb[..].into())
    }
}

impl Wire for Confidential {
    type Pb = bytes::Bytes;
    fn to_pb(&self) -> bytes::Bytes {
        self.0.to_pb()
    }
    fn from_pb(pb: bytes::Bytes) -> Result<Self, WireError> {
        Wire::from_pb(pb).map(Self)
    }
}

impl Wire for EdgeChange {
    type Pb = pb::EdgeChange;
    fn to_pb(&self) -> pb::EdgeChange {
        use pb::edge_change::{Change as Pb, Remove};
        let change = match self {
            Self::SetCertificate(certificate) => Pb::SetCertificate(certificate.to_pb()),
            Self::RemoveCertificate { name, version } => {
                Pb::RemoveCertificate(Remove { name: name.clone(), version: *version })
            }
            Self::SetKeys(keys) => Pb::SetKeys(keys.to_pb()),
        };
        pb::EdgeChange { change: Some(change) }
    }
    fn from_pb(pb: pb::EdgeChange) -> Result<Self, WireError> {
        use pb::edge_change::{Change as Pb, Remove};
        Ok(match pb.change.ok_or(WireError::Missing("EdgeChange.change"))? {
            Pb::SetCertificate(certificate) => Self::SetCertificate(Wire::from_pb(certificate)?),
            Pb::RemoveCertificate(Remove { name, version }) => Self::RemoveCertificate { name, version },
            Pb::SetKeys(keys) => Self::SetKeys(Wire::from_pb(keys)?),
        })
    }
}

impl Wire for Matcher {
    type Pb = pb::Matcher;
    fn to_pb(&self) -> pb::Matcher {
        use pb::matcher::{Kind, List};
        let kind = match self {
            Self::Host(name) => Kind::Host(name.clone()),
            Self::WildcardHost(name) => Kind::WildcardHost(name.clone()),
            Self::Path(path) => Kind::Path(path.clone()),
            Self::PathPrefix(path) => Kind::PathPrefix(path.clone()),
            Self::PathBelow(path) => Kind::PathBelow(path.clone()),
            Self::And(all) => Kind::And(List { matchers: all.to_pb() }),
            Self::Or(any) => Kind::Or(List { matchers: any.to_pb() }),
            Self::Not(inner) => Kind::Not(Box::new(inner.to_pb())),
        };
        pb::Matcher { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Matcher) -> Result<Self, WireError> {
        use pb::matcher::Kind;
        Ok(match pb.kind.ok_or(WireError::Missing("Matcher.kind"))? {
            Kind::Host(name) => Self::Host(name),
            Kind::WildcardHost(name) => Self::WildcardHost(name),
            Kind::Path(path) => Self::Path(path),
            Kind::PathPrefix(path) => Self::PathPrefix(path),
            Kind::PathBelow(path) => Self::PathBelow(path),
            Kind::And(list) => Self::And(Wire::from_pb(list.matchers)?),
            Kind::Or(list) => Self::Or(Wire::from_pb(list.matchers)?),
            Kind::Not(inner) => Self::Not(Wire::from_pb(*inner)?),
        })
    }
}

impl Wire for Middleware {
    type Pb = pb::Middleware;
    fn to_pb(&self) -> pb::Middleware {
        use pb::middleware::{Header, Headers, Kind, RateLimit, Redirect, Texts};
        let headers =
            |all: &[(String, String)]| all.iter().cloned().map(|(name, value)| Header { name, value }).collect();
        let kind = match self {
            Self::RedirectToHttps { is_permanent } => {
                Kind::RedirectToHttps(Redirect { host: String::new(), is_permanent: *is_permanent })
            }
            Self::RedirectToHost { host, is_permanent } => {
                Kind::RedirectToHost(Redirect { host: host.clone(), is_permanent: *is_permanent })
            }
            Self::BasicAuth(auth) => Kind::BasicAuth(auth.to_pb()),
            Self::ForwardAuth(auth) => Kind::ForwardAuth(auth.to_pb()),
            Self::Headers { request, response } => {
                Kind::Headers(Headers { request: headers(request), response: headers(response) })
            }
            Self::StripPrefix(prefixes) => Kind::StripPrefix(Texts { texts: prefixes.clone() }),
            Self::AddPrefix(prefix) => Kind::AddPrefix(prefix.clone()),
            Self::AllowClients(networks) => Kind::AllowClients(Texts { texts: networks.to_pb() }),
            Self::RateLimit { average, period, burst } => {
                Kind::RateLimit(RateLimit { average: *average, period: period.to_pb(), burst: *burst })
            }
            Self::ExtendedForwardAuth(auth, options) => {
                Kind::ExtendedForwardAuth(pb::middleware::ExtendedForwardAuth {
                    auth: Some(auth.to_pb()),
                    options: Some(options.to_pb()),
                })
            }
            Self::RedirectUrl { rewrite, is_permanent } => Kind::RedirectUrl(pb::middleware::RedirectUrl {
                rewrite: Some(rewrite.to_pb()),
                is_permanent: *is_permanent,
            }),
            Self::ReplacePath(rewrite) => Kind::ReplacePath(rewrite.to_pb()),
            Self::Compress(compression) => Kind::Compress(compression.to_pb()),
            Self::LimitBody(bytes) => Kind::LimitBody(*bytes),
        };
        pb::Middleware { kind: Some(kind) }
    }
    fn from_pb(pb: pb::Middleware) -> Result<Self, WireError> {
        use pb::middleware::{Header, Headers, Kind, RateLimit, Redirect};
        let headers = |all: Vec<Header>| all.into_iter().map(|header| (header.name, header.value)).collect();
        Ok(match pb.kind.ok_or(WireError::Missing("Middleware.kind"))? {
            Kind::RedirectToHttps(Redirect { is_permanent, .. }) => Self::RedirectToHttps { is_permanent },
            Kind::RedirectToHost(Redirect { host, is_permanent }) => Self::RedirectToHost { host, is_permanent },
            Kind::BasicAuth(auth) => Self::BasicAuth(Wire::from_pb(auth)?),
            Kind::ForwardAuth(auth) => Self::ForwardAuth(Wire::from_pb(auth)?),
            Kind::Headers(Headers { request, response }) => {
                Self::Headers { request: headers(request), response: headers(response) }
            }
            Kind::StripPrefix(prefixes) => Self::StripPrefix(prefixes.texts),
            Kind::AddPrefix(prefix) => Self::AddPrefix(prefix),
            Kind::AllowClients(networks) => Self::AllowClients(Wire::from_pb(networks.texts)?),
            Kind::RateLimit(RateLimit { average, period, burst }) => {
                Self::RateLimit { average, period: Wire::from_pb(period)?, burst }
            }
            Kind::ExtendedForwardAuth(both) => Self::ExtendedForwardAuth(
                required(both.auth, "ExtendedForwardAuth.auth")?,
                required(both.options, "ExtendedForwardAuth.options")?,
            ),
            Kind::RedirectUrl(redirect) => Self::RedirectUrl {
                rewrite: required(redirect.rewrite, "RedirectUrl.rewrite")?,
                is_permanent: redirect.is_permanent,
            },
            Kind::ReplacePath(rewrite) => Self::ReplacePath(Wire::from_pb(rewrite)?),
            Kind::Compress(compression) => Self::Compress(Wire::from_pb(compression)?),
            Kind::LimitBody(bytes) => Self::LimitBody(bytes),
        })
    }
}

impl Wire for PortState {
    type Pb = pb::EdgePort;
    fn to_pb(&self) -> pb::EdgePort {
        let taken_by = if let Self::Taken(holder) = self { Some(holder.clone()) } else { None };
        pb::EdgePort { is_open: *self == Self::Open, taken_by }
    }
    fn from_pb(pb: pb::EdgePort) -> Result<Self, WireError> {
        Ok(pb.taken_by.map_or(if pb.is_open { Self::Open } else { Self::Closed }, Self::Taken))
    }
}
