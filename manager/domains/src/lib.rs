//! The managers' part of the edge: computes the routes of all services, and obtains certificates for their domains.

pub mod lan;
pub mod routes;
pub mod status;
mod table;

pub mod certificates;
mod pki;

pub mod acme;
mod dns;
pub mod probe;

#[cfg(test)]
mod fixture;

pub use acme::connection::{cause, client, client_builder};
pub use table::Edge;

/// Returns the latest content of the secret with exactly this name, or a message that says how to create it.
pub fn secret<'a>(state: &'a rswarm_store::State, name: &str) -> Result<&'a std::sync::Arc<[u8]>, String> {
    let found = state.find_payload(rswarm_types::payload::PayloadKind::Secret, name).ok();
    let latest = found.filter(|secret| secret.spec.name == name).and_then(|secret| secret.versions.last());
    let missing = || format!("secret \"{name}\" not found; create it with: rswarm secret create {name} FILE");
    latest.map(|version| &version.content.bytes).ok_or_else(missing)
}
