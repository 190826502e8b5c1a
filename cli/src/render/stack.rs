//! The output of `stack ls`.

use std::collections::BTreeMap;

use rswarm_types::TimestampMs;
use rswarm_types::spec::STACK_LABEL;

use crate::json::Object;
use crate::listing::Listing;
use crate::view::ServiceView;

/// Returns the name of the stack that a service belongs to.
pub fn of(view: &ServiceView) -> Option<&str> {
    view.service.spec.labels.get(STACK_LABEL).map(String::as_str)
}

/// Returns the stacks of these services, sorted by name.
pub fn listing(services: &[ServiceView]) -> Listing {
    let mut stacks: BTreeMap<&str, (u64, Option<TimestampMs>)> = BTreeMap::new();
    for (name, view) in services.iter().filter_map(|view| Some((of(view)?, view))) {
        stacks.entry(name).or_insert((0, view.stack_expires_at)).0 += 1;
    }
    let has_expiry = stacks.values().any(|(_, expires)| expires.is_some());
    let record = |(name, (services, expires)): (&str, (u64, Option<TimestampMs>))| {
        Object::new()
            .with("Name", name)
            .with("Services", services.to_string())
            .with("Orchestrator", "Swarm")
            .with("Namespace", "")
            .with("Expires", expires.map(crate::human::rfc3339).unwrap_or_default())
    };
    Listing {
        headers: &[
            ("Name", "NAME"),
            ("Services", "SERVICES"),
            ("Orchestrator", "ORCHESTRATOR"),
            ("Namespace", "NAMESPACE"),
            ("Expires", "EXPIRES"),
        ],
        table: if has_expiry { "{{.Name}}\t{{.Services}}\t{{.Expires}}" } else { "{{.Name}}\t{{.Services}}" },
        quiet: "Name",
        records: stacks.into_iter().map(record).collect(),
    }
}
