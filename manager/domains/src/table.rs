//! Computes the table that the edges of a cluster serve. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use ring::digest::{Context, SHA256};
use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::edge::certificate::{ManagedCertificate, Method};
use rswarm_types::edge::domain::{self, Tls};
use rswarm_types::edge::table::{
    Certificate, Challenge, ChallengeKind, DEFAULT_CERTIFICATE, EdgeTable, Matcher, Middleware, PortState, Route,
};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Split;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Role;

use crate::routes::{Entry, Routing, Source, dashboard, redirects};
use crate::{lan, probe};

/// Everything about the edge that follows from the services, secrets, certificates and settings of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Edge {
    pub routing: Routing,
    /// The table for the edges of managers.
    pub table: Arc<EdgeTable>,
    /// The table without the dashboard and its key.
    of_workers: Arc<EdgeTable>,
}

impl Edge {
    pub fn of(state: &State) -> Self {
        let routing = Routing::of(state);
        let Some(cluster) = state.cluster().filter(|_| routing.served().next().is_some()) else {
            return Self { routing, ..Self::default() };
        };
        let proofs = state.certificates().filter(|record| routing.sources.get(&record.name) == Some(&Source::Acme));
        let probes = probe::names(&routing).into_iter().map(|name| probe::challenge(cluster.id, name));
        let of_services = routing.entries.iter().filter(|entry| !entry.is_dashboard());
        let mut table = EdgeTable {
            version: 0,
            routes: of_services
                .filter_map(|entry| with_limits(state, entry))
                .chain(redirects(&routing.entries))
                .collect(),
            certificates: certificates(state, &routing),
            challenges: proofs.filter_map(|record| challenge(record)).chain(probes).collect(),
            trusted: cluster.spec.edge.trusted.clone(),
            splits: splits(state, &routing),
        };
        let numbered = |table: EdgeTable| Arc::new(EdgeTable { version: version(&table), ..table });
        let Some(entry) = routing.dashboard() else {
            let table = numbered(table);
            return Self { routing, of_workers: Arc::clone(&table), table };
        };
        let mut of_workers = Arc::default();
        if routing.served().any(|entry| !entry.is_dashboard()) {
            let mut table = table.clone();
            table.routes.push(dashboard::barrier(entry));
            table.certificates.retain(|certificate| !certificate.names.contains(&entry.name));
            of_workers = numbered(table);
        }
        table.routes.extend(dashboard::routes(entry));
        Self { routing, table: numbered(table), of_workers }
    }

    /// Returns the table for a node. Nodes that run no edge get no keys.
    pub fn table_of(&self, state: &State, node: &Node) -> Arc<EdgeTable> {
        let table = self.table_for_role(node);
        let is_edge = table.is_empty() || state.cluster().is_some_and(|cluster| cluster.spec.edge.selects(node));
        if is_edge { Arc::clone(table) } else { Arc::default() }
    }

    pub(crate) fn table_for_role(&self, node: &Node) -> &Arc<EdgeTable> {
        if node.membership.role == Role::Manager { &self.table } else { &self.of_workers }
    }

    /// Returns the nodes that do not serve the current table yet, although they have the ports.
    pub fn lagging<'a>(&self, state: &'a State) -> Vec<&'a Node> {
        let is_taken = |port: &PortState| matches!(port, PortState::Taken(_));
        let lags = |node: &&Node| {
            let status = &node.description.edge;
            status.version != self.table_for_role(node).version && !(is_taken(&status.http) && is_taken(&status.https))
        };
        edge_nodes(state).filter(lags).collect()
    }
}

/// Returns an entry's route with the limits of its private names: the sites of its service's ports, or local networks.
fn with_limits(state: &State, entry: &Entry) -> Option<Route> {
    let mut route = entry.route.clone()?;
    if let Some((backend, service)) = route.backend.as_mut().zip(state.service(entry.service))
        && (entry.hosts.iter().any(|host| domain::is_local(host)) || !needs_host(&route.matcher))
    {
        backend.sites.clone_from(&service.spec.endpoint.access.sites);
    }
    if let Some(backend) = &mut route.backend {
        backend.lan_names = lan::limited_names(entry);
    }
    Some(route)
}

/// Returns whether a matcher accepts only requests for the hosts that it names.
fn needs_host(matcher: &Matcher) -> bool {
    match matcher {
        Matcher::Host(_) | Matcher::WildcardHost(_) => true,
        Matcher::And(all) => all.iter().any(needs_host),
        Matcher::Or(all) => all.iter().all(needs_host),
        Matcher::Path(_) | Matcher::PathPrefix(_) | Matcher::PathBelow(_) | Matcher::Not(_) => false,
    }
}

/// Returns the ready nodes that run an edge.
pub(crate) fn edge_nodes(state: &State) -> impl Iterator<Item = &Node> {
    let is_edge = |node: &&Node| state.cluster().is_some_and(|cluster| cluster.spec.edge.selects(node));
    state.nodes().map(AsRef::as_ref).filter(|node| node.status.state == NodeState::Ready).filter(is_edge)
}

/// Returns the splits of the services that answer routes or check their logins.
fn splits(state: &State, routing: &Routing) -> Vec<(ServiceId, Split)> {
    let mut used = BTreeSet::new();
    for route in routing.entries.iter().filter_map(|entry| entry.route.as_ref()) {
        used.extend(route.backend.as_ref().map(|backend| backend.service));
        for middleware in &route.middlewares {
            if let Middleware::ForwardAuth(auth) | Middleware::ExtendedForwardAuth(auth, _) = middleware {
                used.extend(auth.service);
            }
        }
    }
    used.into_iter().filter_map(|id| Some((id, state.service(id)?.traffic_split()?))).collect()
}

fn certificates(state: &State, routing: &Routing) -> Vec<Certificate> {
    let issued = |name: &str| {
        let issued = state.certificate(name)?.issued.as_ref()?;
        Some(Certificate { names: vec![name.to_owned()], chain: issued.chain.clone(), key: issued.key.clone() })
    };
    let mut all: Vec<Certificate> =
        routing.sources.iter().filter_map(|(name, source)| source.own(name).or_else(|| issued(name))).collect();
    // A name keeps its own certificate until the wildcard that replaces it has arrived.
    let hosts = routing.served().filter(|entry| entry.tls != Tls::Off).flat_map(|entry| &entry.hosts);
    let awaits_wildcard =
        |host: &&String| routing.source_of(host).is_some_and(|(name, _)| name != *host && issued(name).is_none());
    all.extend(hosts.filter(awaits_wildcard).collect_tree::<BTreeSet<_>>().into_iter().filter_map(|host| issued(host)));
    let default =
        routing.served().find(|entry| entry.is_tls_default).and_then(|entry| routing.source_of(entry.hosts.first()?));
    let default = default.and_then(|(name, source)| source.own(name).or_else(|| issued(name)));
    all.extend(default.map(|certificate| Certificate { names: vec![DEFAULT_CERTIFICATE.into()], ..certificate }));
    all
}

fn challenge(record: &ManagedCertificate) -> Option<Challenge> {
    let proof = record.order.as_ref()?.proof.as_ref()?;
    let kind = match proof.method {
        Method::Http01 => ChallengeKind::Http01,
        Method::TlsAlpn01 => ChallengeKind::TlsAlpn01,
        Method::Dns01 => return None,
    };
    let (token, key_authorization) = (proof.token.clone(), proof.key_authorization.clone());
    Some(Challenge { kind, name: record.name.clone(), token, key_authorization })
}

/// Returns a hash of the table. Nodes report it through the log, so it must change only when the content does.
fn version(table: &EdgeTable) -> u64 {
    let mut hash = Context::new(&SHA256);
    hash.update(format!("{:?}", (&table.routes, &table.challenges, &table.trusted)).as_bytes());
    for middleware in table.routes.iter().flat_map(|route| &route.middlewares) {
        if let Middleware::BasicAuth(auth) = middleware {
            hash.update(&auth.users.0);
        }
    }
    table.splits.iter().for_each(|split| hash.update(format!("{split:?}").as_bytes()));
    for certificate in &table.certificates {
        hash.update(certificate.names.join(",").as_bytes());
        certificate.chain.iter().for_each(|der| hash.update(der));
    }
    hash.finish().as_ref().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)).max(1)
}
