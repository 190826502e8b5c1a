//! Describes the state of each domain for users. Pure.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::{INTERNAL, ManagedCertificate, Method};
use rswarm_types::edge::domain::Tls;
use rswarm_types::edge::rule::url_host;
use rswarm_types::edge::table::{PortState, Route};
use rswarm_types::message::HAS_PORT;
use rswarm_types::node::Node;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Role;

use crate::Edge;
use crate::certificates::plan::{self, Facts, Step};
use crate::routes::{Entry, Source};
use crate::table::edge_nodes;

/// Whether clients can use a domain, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    #[default]
    Serving,
    Pending,
    Failed,
    Refused,
}

/// State of a domain or of its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub condition: Condition,
    /// `acme`, `internal`, `off` or `secret NAME`.
    pub certificate: String,
    /// Current step or last error, for display.
    pub detail: String,
    /// Start and end of the certificate's validity.
    pub validity: Option<(TimestampMs, TimestampMs)>,
    pub next_attempt: Option<TimestampMs>,
}

/// Returns the state of each domain.
pub fn domains<'a>(state: &State, edge: &'a Edge, now: TimestampMs) -> Vec<(&'a Entry, Status)> {
    let facts = Facts::of(state);
    let is_open = |port: &PortState| *port == PortState::Open;
    let has_http = edge_nodes(state).any(|node| is_open(&node.description.edge.http));
    let has_https = edge_nodes(state).any(|node| is_open(&node.description.edge.https));
    let error = edge_nodes(state).find_map(|node| node.description.edge.errors.first());
    // The errors of a node that still has an earlier table may be solved already.
    let current = edge_nodes(state).filter(|node| node.description.edge.version == edge.table_for_role(node).version);
    let errors: BTreeSet<&String> = current.flat_map(|node| &node.description.edge.errors).collect_tree();
    let of_managers = port_of_managers(state);
    let status = |entry: &Entry| {
        if let Some(reason) = &entry.refusal {
            return Status { condition: Condition::Refused, detail: reason.clone(), ..Status::default() };
        }
        let has_tls = entry.tls != Tls::Off;
        let sources = entry.hosts.iter().filter(|_| has_tls).filter_map(|host| edge.routing.source_of(host));
        let all = sources.map(|(name, source)| certificate(state, name, source, &facts, now));
        let worst = all.max_by_key(|status| (status.condition, !status.detail.is_empty()));
        let status = worst
            .unwrap_or_else(|| Status { certificate: if has_tls { "" } else { "off" }.into(), ..Status::default() });
        let (problem, is_open) = match has_tls {
            true if entry.is_dashboard() => (&of_managers.0, of_managers.1),
            true => (&facts.https_problem, has_https),
            false => (&facts.http_problem, has_http),
        };
        let prefix = entry.route.as_ref().map(Route::error_prefix).unwrap_or_default();
        if let Some(reason) = errors.iter().find_map(|error| error.strip_prefix(&prefix)) {
            return Status { condition: Condition::Failed, detail: reason.into(), next_attempt: None, ..status };
        }
        let (condition, detail) = match (problem, error) {
            (Some(problem), _) => (Condition::Failed, problem.clone()),
            _ if is_open || status.condition != Condition::Serving => return status,
            (None, Some(error)) => (Condition::Failed, error.clone()),
            (None, None) => (Condition::Pending, "waiting for the edge to start".into()),
        };
        Status { condition, detail, next_attempt: None, ..status }
    };
    edge.routing.entries.iter().map(|entry| (entry, status(entry))).collect()
}

/// Returns why no manager can serve the dashboard, and whether one of them has opened port 443.
fn port_of_managers(state: &State) -> (Option<String>, bool) {
    let managers = edge_nodes(state).filter(|node| node.membership.role == Role::Manager);
    let ports: Vec<&PortState> = managers.map(|node| &node.description.edge.https).collect();
    let problem = match ports.first() {
        None => Some("no ready manager satisfies --edge-constraint".to_owned()),
        Some(PortState::Taken(holder)) if ports.iter().all(|port| matches!(port, PortState::Taken(_))) => {
            Some(format!("{holder} has port 443"))
        }
        Some(_) => None,
    };
    (problem, ports.contains(&&PortState::Open))
}

/// Returns the state of each certificate that a route needs.
pub fn certificates<'a>(state: &State, edge: &'a Edge, now: TimestampMs) -> Vec<(&'a str, Status)> {
    let facts = Facts::of(state);
    let all = edge.routing.sources.iter();
    all.map(|(name, source)| (name.as_str(), certificate(state, name, source, &facts, now))).collect()
}

/// Returns what keeps edges from serving, each with the nodes that have this problem.
pub fn problems<'a>(state: &'a State, edge: &Edge) -> BTreeMap<String, Vec<&'a Node>> {
    let mut problems: BTreeMap<String, Vec<&Node>> = BTreeMap::new();
    for node in edge_nodes(state).filter(|_| !edge.table.is_empty()) {
        let status = &node.description.edge;
        let taken = [(80, &status.http), (443, &status.https)].into_iter().filter_map(|(number, port)| match port {
            PortState::Taken(holder) => Some(format!("{holder}{HAS_PORT}{number}, so the edge does not listen on it")),
            PortState::Open | PortState::Closed => None,
        });
        taken.chain(status.errors.iter().cloned()).for_each(|problem| problems.entry(problem).or_default().push(node));
    }
    problems
}

fn certificate(state: &State, name: &str, source: &Source, facts: &Facts, now: TimestampMs) -> Status {
    let (certificate, authority) = match source {
        Source::Acme => ("acme", facts.settings.directory()),
        Source::Internal => (INTERNAL, INTERNAL),
        Source::Secret(secret, own) => {
            let (certificate, validity) = (format!("secret {secret}"), Some((own.not_before, own.not_after)));
            let status = Status { certificate, validity, ..Status::default() };
            let detail = format!("the certificate has expired: rswarm secret update {secret} FILE");
            return if now < own.not_after {
                status
            } else {
                Status { condition: Condition::Failed, detail, ..status }
            };
        }
    };
    let new = ManagedCertificate { name: name.into(), ..ManagedCertificate::default() };
    let record = state.certificate(name).map_or(&new, AsRef::as_ref);
    let current = record.issued.as_ref().filter(|issued| issued.authority == authority);
    let host = url_host(authority).unwrap_or("the internal authority");
    let (condition, detail, next_attempt) = match plan::next(record, Some(source), facts, now) {
        Step::Wait(at) => (Condition::Serving, String::new(), Some(at)),
        Step::Delayed(at, reason) => (Condition::Failed, reason, Some(at)),
        Step::Blocked(reason) => (Condition::Failed, reason, None),
        _ => match record.order.as_ref().and_then(|order| order.proof.as_ref()).map(|proof| proof.method) {
            Some(Method::Dns01) => (Condition::Pending, format!("waiting for {host} to check the DNS record"), None),
            Some(Method::Http01) => (Condition::Pending, format!("waiting for {host} to check port 80"), None),
            Some(Method::TlsAlpn01) => (Condition::Pending, format!("waiting for {host} to check port 443"), None),
            None => (Condition::Pending, format!("waiting for a certificate from {host}"), None),
        },
    };
    let is_valid = current.is_some_and(|issued| now < issued.not_after);
    Status {
        condition: if is_valid { Condition::Serving } else { condition },
        certificate: certificate.into(),
        detail,
        validity: record.issued.as_ref().map(|issued| (issued.not_before, issued.not_after)),
        next_attempt,
    }
}
