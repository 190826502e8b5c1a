//! The edge: the proxy on each node that ends TLS and routes HTTP requests to services by domain name.

pub mod certificate;
pub mod changes;
pub mod domain;
pub mod guards;
pub mod htpasswd;
pub mod network;
pub mod path;
pub mod rule;
pub mod settings;
pub mod table;
pub mod typed_guards;

use std::time::Duration;

use crate::spec::ServiceSpec;
use settings::EdgeSpec;

/// Label that lets the edge reach a service without a domain, for example to ask it about logins. Its value is `true`.
pub const REACH_LABEL: &str = "rswarm.edge";

/// Returns whether a service asks for routes, so that the edge must be able to reach its tasks.
#[must_use]
pub fn has_routes(spec: &ServiceSpec, edge: &EdgeSpec) -> bool {
    let has_domain = domain::labels(&spec.labels).next().is_some();
    let is_reached = spec.labels.get(REACH_LABEL).is_some_and(|value| value == "true");
    !edge.is_off && (has_domain || is_reached || edge.reads_traefik_labels && enables_traefik(spec))
}

/// Returns whether a service has a label that the edge reads, with any value.
#[must_use]
pub fn has_labels(spec: &ServiceSpec) -> bool {
    let is_of_traefik = |key: &str| key.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("traefik."));
    spec.labels.keys().any(|key| key.starts_with(domain::LABEL) || key == REACH_LABEL || is_of_traefik(key))
}

/// Returns whether a service has the label `traefik.enable=true`. Traefik ignores the case of keys.
#[must_use]
pub fn enables_traefik(spec: &ServiceSpec) -> bool {
    let is_true = |value: &str| crate::parse::parse_go_bool(value.trim()) == Some(true);
    spec.labels.iter().any(|(key, value)| key.eq_ignore_ascii_case("traefik.enable") && is_true(value))
}

/// Returns how long WebSockets and event streams may delay the stop of a service's task.
#[must_use]
pub fn drain(spec: &ServiceSpec) -> Duration {
    domain::of_labels(&spec.labels).iter().map(|domain| domain.drain).max().unwrap_or_default()
}
