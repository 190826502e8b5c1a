//! Suggests similar names when an object does not exist.

use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::parse::nearest;
use rswarm_types::payload::PayloadKind;
use tonic::Status;

use super::refuse;

/// Maximum number of names to compare.
pub(super) const NAMES_MAX: usize = 2_000;

/// Converts the error of a failed lookup to a status, with a suggestion.
pub(super) fn found<T>(state: &State, result: Result<T, Refusal>) -> Result<T, Status> {
    result.map_err(|refusal| refuse(with_nearest(state, refusal)))
}

/// Adds a similar name to a "not found" error, if there is one.
pub(super) fn with_nearest(state: &State, refusal: Refusal) -> Refusal {
    let (kind, name) = match refusal {
        Refusal::NotFound { kind, name, near } if near.is_empty() => (kind, name),
        other => return other,
    };
    let payloads = |kind: PayloadKind| state.payloads().filter(move |payload| payload.spec.kind == kind);
    let names: Vec<&str> = match kind.as_str() {
        "service" => state.services().take(NAMES_MAX).map(|service| service.spec.name.as_str()).collect(),
        "network" => state.networks().take(NAMES_MAX).map(|network| network.spec.name.as_str()).collect(),
        "node" => state.nodes().take(NAMES_MAX).map(|node| node.description.hostname.as_str()).collect(),
        "secret" => payloads(PayloadKind::Secret).take(NAMES_MAX).map(|secret| secret.spec.name.as_str()).collect(),
        "config" => payloads(PayloadKind::Config).take(NAMES_MAX).map(|config| config.spec.name.as_str()).collect(),
        _ => Vec::new(),
    };
    // An object that is being removed still has its name. Do not suggest it.
    let near = nearest(&name, &names).filter(|near| *near != name).unwrap_or_default().to_owned();
    Refusal::NotFound { kind, name, near }
}
