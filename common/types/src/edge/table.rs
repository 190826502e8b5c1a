//! The table that managers send to the edge of a node, and the status that the node reports back.
//!
//! The table names services, not tasks. Each node finds the tasks among the endpoints in its orders.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use crate::id::ServiceId;
use crate::service::Split;

/// Everything that the edge of a node serves. Without routes and challenges, the edge opens no port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EdgeTable {
    /// Number that the node repeats in [`EdgeStatus::version`] once the edge uses this table.
    pub version: u64,
    pub routes: Vec<Route>,
    pub certificates: Vec<Certificate>,
    pub challenges: Vec<Challenge>,
    /// Networks of load balancers in front of the edge. Only they may send `X-Forwarded-*` and PROXY headers.
    pub trusted: Vec<IpNet>,
    /// Services with canaries. The splits are not part of the routes, because a changed route forgets its rate limits.
    pub splits: Vec<(ServiceId, Split)>,
}

impl EdgeTable {
    /// Returns whether the edge has nothing to serve.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty() && self.challenges.is_empty()
    }

    /// Returns the services that can scale to zero, once for each of their routes.
    pub fn sleepers(&self) -> impl Iterator<Item = ServiceId> {
        let backends = self.routes.iter().filter_map(|route| route.backend.as_ref());
        backends.filter(|backend| backend.can_sleep).map(|backend| backend.service)
    }
}

/// Rule that selects requests, and what happens to them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Name for logs. Unique in the table.
    pub name: String,
    pub matcher: Matcher,
    /// The matching route with the highest priority gets the request. If several have it, a protected route comes
    /// first and a refused one last; otherwise the first one wins.
    pub priority: i64,
    pub entry_points: EntryPoints,
    /// Steps that a request passes, in order. Responses pass them in reverse order.
    pub middlewares: Vec<Middleware>,
    /// Service that answers. `None` = a middleware answers (a redirect), or else the edge answers 503.
    pub backend: Option<Backend>,
}

impl Route {
    /// Returns whether the route only answers 503, so that no wider route gets its requests.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.backend.is_none() && self.middlewares.is_empty()
    }

    /// Returns the start of the line in [`EdgeStatus::errors`] with which an edge refuses this route.
    #[must_use]
    pub fn error_prefix(&self) -> String {
        format!("route {} is not served: ", self.name)
    }
}

/// Ports on which a route is served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EntryPoints {
    /// Port 443. Port 80 redirects matching requests to HTTPS, unless a route for port 80 matches them.
    #[default]
    Https,
    /// Port 80, without TLS.
    Http,
    Both,
}

/// Condition on the host name and the path of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Matcher {
    /// Host name in lower case, without a port and without a dot at the end.
    Host(String),
    /// Names with exactly one more label than this one: `example.org` stands for `*.example.org`.
    WildcardHost(String),
    Path(String),
    /// Paths that start with this text, as in Traefik: `/api` also matches `/apiary`.
    PathPrefix(String),
    /// A path and all paths below it: `/api` matches `/api` and `/api/users`, but not `/apiary`.
    PathBelow(String),
    /// All conditions hold. An empty list matches every request.
    And(Vec<Matcher>),
    Or(Vec<Matcher>),
    Not(Box<Matcher>),
}

/// Step between the client and the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Middleware {
    /// Redirects requests on port 80 to HTTPS.
    RedirectToHttps {
        is_permanent: bool,
    },
    /// Redirects to another host name, with the same scheme, path and query.
    RedirectToHost {
        host: String,
        is_permanent: bool,
    },
    BasicAuth(BasicAuth),
    ForwardAuth(ForwardAuth),
    /// Sets headers. An empty value removes the header. The edge sends `Strict-Transport-Security` only over HTTPS.
    Headers {
        request: Vec<(String, String)>,
        response: Vec<(String, String)>,
    },
    /// Removes the first of these prefixes that the path has, and sends it in `X-Forwarded-Prefix`.
    StripPrefix(Vec<String>),
    AddPrefix(String),
    /// Answers 403 to clients outside these networks.
    AllowClients(Vec<IpNet>),
    /// Answers 429 to a client that sends more than `average` requests per `period`, after a first `burst`. Each node
    /// counts separately. An `average` of 0 = no limit.
    RateLimit {
        average: u32,
        period: Duration,
        burst: u32,
    },
    /// Forward auth with further options. They are not fields of [`ForwardAuth`], because an older edge would ignore
    /// those.
    ExtendedForwardAuth(ForwardAuth, AuthOptions),
    /// Redirects if the pattern matches the URL, with its path in the normal form.
    RedirectUrl {
        rewrite: Rewrite,
        is_permanent: bool,
    },
    /// Replaces what the pattern matches in the normal form of the path, and sends the old path in `X-Replaced-Path`.
    ReplacePath(Rewrite),
    Compress(Compression),
    /// Answers 413 to a request whose body has more bytes.
    LimitBody(u64),
}

impl Middleware {
    /// Returns whether this is a login, forward auth or an allow list.
    #[must_use]
    pub fn protects(&self) -> bool {
        matches!(
            self,
            Self::BasicAuth(_) | Self::ForwardAuth(_) | Self::ExtendedForwardAuth(..) | Self::AllowClients(_)
        )
    }
}

/// Regular expression, and its replacement with groups as `$1` or `${name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrite {
    pub pattern: String,
    pub replacement: String,
}

/// Compresses responses with gzip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compression {
    /// Responses that are known to be shorter stay as they are.
    pub min_bytes: u64,
    /// Media types to compress, in lower case; empty = text.
    pub included: Vec<String>,
    pub excluded: Vec<String>,
}

impl Default for Compression {
    fn default() -> Self {
        Self { min_bytes: 1_024, included: Vec::new(), excluded: Vec::new() }
    }
}

/// Further options of forward auth.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthOptions {
    /// Regular expression for further names in [`ForwardAuth::response_headers`]; empty = none.
    pub headers_pattern: String,
    /// Cookies of the server's answer that the client gets with the task's response.
    pub cookies: Vec<String>,
    /// The server is asked with the request's method instead of GET.
    pub keeps_method: bool,
}

/// Login with a user name and a password (RFC 7617).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BasicAuth {
    /// Lines of an htpasswd file, with bcrypt, apr1 or `{SHA}` hashes. No lines = nobody can log in.
    pub users: Confidential,
    /// Empty = `rswarm`.
    pub realm: String,
    /// The service does not get the `Authorization` header.
    pub removes_header: bool,
    /// Header in which the service gets the user's name; empty = none.
    pub user_header: String,
}

/// Asks another server about each request. A 2xx answer lets the request pass; the client gets any other answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardAuth {
    /// URL that starts with `http://` or `https://`.
    pub address: String,
    /// Service that the URL's host name stands for. `None` = the edge looks the name up in DNS.
    pub service: Option<ServiceId>,
    /// Headers of the request that the server gets; empty = all.
    pub request_headers: Vec<String>,
    /// Headers of the server's answer that replace those of the request.
    pub response_headers: Vec<String>,
}

/// Service that answers the requests of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backend {
    pub service: ServiceId,
    /// Name of the service, for metrics.
    pub name: String,
    /// Port in the container.
    pub port: u16,
    pub scheme: Scheme,
    /// The service gets the task's address in `Host` (Traefik's `passhostheader=false`).
    pub replaces_host: bool,
    pub sticky: Option<StickyCookie>,
    /// Time for which WebSockets and event streams delay the stop of a task. Zero = they do not.
    pub drain: Duration,
    /// Unix socket in the edge's root folder that answers instead of tasks; empty = none. Only the dashboard has one.
    pub socket: String,
    /// The service scales to zero. Without a task, the edge holds requests and asks for one (feature level 4).
    pub can_sleep: bool,
    /// The service's preference for near tasks. The default below feature level 5.
    pub balance: crate::spec::Balance,
    /// The sites whose edges serve the route; empty = all.
    pub sites: Vec<String>,
    /// The route's host names and wildcards that answer only clients in local networks. Empty below feature level 6.
    pub lan_names: Vec<String>,
}

/// Protocol between the edge and a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    #[default]
    Http,
    /// HTTP/2 without TLS, as for gRPC.
    H2c,
    /// The edge does not verify the task's certificate.
    Https,
}

/// Cookie that keeps a client with one task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StickyCookie {
    /// Empty = a name that is derived from the service's id.
    pub name: String,
    pub is_secure: bool,
    pub is_http_only: bool,
    /// `none`, `lax`, `strict`, or empty.
    pub same_site: String,
}

/// Name under which the table has the certificate for clients that send no name.
pub const DEFAULT_CERTIFICATE: &str = "*";

/// Certificate with its key. If several cover a name, an exact name wins over a wildcard, and then the first one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Names for which the edge shows the certificate, in lower case. A wildcard starts with `*.`.
    pub names: Vec<String>,
    /// Certificates as DER, the server's own first.
    pub chain: Vec<Arc<[u8]>>,
    /// Private key as DER: PKCS #8, PKCS #1 or SEC 1.
    pub key: Confidential,
}

/// Open ACME challenge (RFC 8555, RFC 8737).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Challenge {
    pub kind: ChallengeKind,
    /// Domain name that the certificate authority validates.
    pub name: String,
    pub token: String,
    /// The token, a dot, and the thumbprint of the account's key.
    pub key_authorization: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChallengeKind {
    #[default]
    Http01,
    TlsAlpn01,
}

/// Bytes that must not appear in logs or on a disk.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Confidential(pub Arc<[u8]>);

impl fmt::Debug for Confidential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.0.len())
    }
}

/// State of a node's edge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EdgeStatus {
    /// [`EdgeTable::version`] of the table in use; 0 = none.
    pub version: u64,
    /// Port 80.
    pub http: PortState,
    /// Port 443.
    pub https: PortState,
    /// Problems in plain words, for example a certificate that the edge cannot use.
    pub errors: Vec<String>,
}

/// State of one port of the edge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum PortState {
    /// The edge has nothing to serve, or has not started yet.
    #[default]
    Closed,
    Open,
    /// Something else has the port. The text names it: `service "traefik"`, `another program`.
    Taken(String),
}
