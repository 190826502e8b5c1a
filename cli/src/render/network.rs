//! The output of `network ls`.

use rswarm_types::NetworkId;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::network::{DEFAULT_BRIDGE, Network};
use rswarm_types::parse::fits_name;
use rswarm_types::sort::SortExt;

use crate::docker_json::scope;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::listed_time;
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;

/// Keys of `--filter`.
pub const FILTERS: [&str; 7] = ["dangling", "driver", "id", "label", "name", "scope", "type"];

/// Keys of `prune --filter`.
pub const PRUNE_FILTERS: [&str; 3] = ["until", "label", "label!"];

/// Parses the value of `until=`: a time, or a duration before now. Returns Unix nanoseconds, and at least 1, because the
/// daemon takes 0 for no limit.
///
/// # Errors
/// Returns an error for any other value.
pub fn until(text: &str, now: jiff::Timestamp) -> Result<u64> {
    rswarm_client::moment::time(text, now).map(|at| at.max(1)).ok_or_else(|| {
        Error::Usage(format!(
            "invalid --filter \"until={text}\": not a time\n       \
             allowed: 2026-01-02T13:23:37Z, 2026-01-02, Unix seconds, or how long ago, e.g. 24h"
        ))
    })
}

/// Returns whether `prune` removes the network if it is unused. `until` is a time in Unix nanoseconds: newer networks
/// stay.
pub fn may_prune(network: &Network, filters: &Filters, until: Option<u64>) -> bool {
    let labels = &network.spec.labels;
    let made_ns = network.meta.created_at.0.saturating_mul(1_000_000);
    !is_builtin(network) && until.is_none_or(|until| made_ns < until) && filters.allows_prune(labels)
}

/// Returns the networks that pass the filters, sorted by name. `is_used` returns whether a container or service uses a
/// network.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(
    mut networks: Vec<Network>,
    filters: &Filters,
    no_trunc: bool,
    is_used: &dyn Fn(NetworkId) -> bool,
) -> Result<Listing> {
    filters.check("dangling", &["true", "false", "1", "0"])?;
    filters.check("type", &["custom", "builtin"])?;
    filters.check("scope", &["swarm", "local", "global"])?;
    networks.retain(|network| {
        let spec = &network.spec;
        let kind = if is_builtin(network) { "builtin" } else { "custom" };
        let is_dangling = !is_builtin(network) && !is_used(network.id);
        filters.any("name", |pattern| fits_name(pattern, &spec.name))
            && filters.prefix("id", &network.id.to_string())
            && filters.equals("driver", &spec.driver.to_string())
            && filters.equals("scope", scope(spec))
            && filters.equals("type", kind)
            && filters.labels("label", &spec.labels)
            && filters.any("dangling", |value| matches!(value, "true" | "1") == is_dangling)
    });
    networks.order_by(|a, b| a.spec.name.cmp(&b.spec.name));
    Ok(Listing {
        headers: &[
            ("ID", "NETWORK ID"),
            ("Name", "NAME"),
            ("Driver", "DRIVER"),
            ("Scope", "SCOPE"),
            ("IPv4", "IPV4"),
            ("IPv6", "IPV6"),
            ("Internal", "INTERNAL"),
            ("Labels", "LABELS"),
            ("CreatedAt", "CREATED AT"),
        ],
        table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
        quiet: "ID",
        records: networks.iter().map(|network| record(network, no_trunc)).collect(),
    })
}

fn is_builtin(network: &Network) -> bool {
    network.spec.ingress || matches!(network.spec.name.as_str(), "host" | "none" | DEFAULT_BRIDGE)
}

fn record(network: &Network, no_trunc: bool) -> Object {
    let spec = &network.spec;
    let mut id = network.id.to_string();
    if !no_trunc {
        id.truncate(SHORT_ID_LENGTH);
    }
    Object::new()
        .with("ID", id)
        .with("Name", &spec.name)
        .with("Driver", spec.driver.to_string())
        .with("Scope", scope(spec))
        .with("IPv4", "true")
        .with("IPv6", spec.has_ipv6().to_string())
        .with("Internal", spec.internal.to_string())
        .with("Labels", labels_text(&spec.labels))
        .with("CreatedAt", listed_time(network.meta.created_at))
        .with(LABELS, &spec.labels)
}
