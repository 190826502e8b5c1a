//! The output of `stack ls`.

use std::collections::BTreeMap;

use rswarm_types::spec::STACK_LABEL;

use crate::json::Object;
use crate::listing::Listing;
use crate::view::ServiceView;

/// Returns the name of the stack that a service belongs to.
pub fn of(view: &ServiceView) -> Option<&str> {
    view.service.spec.labels.get(STACK_LABEL).map(String::as_str)
}

/// Returns the names of the stacks whose services are all stopped.
pub fn stopped(services: &[ServiceView]) -> Vec<&str> {
    by_name(services).into_iter().filter(|(_, members)| is_stopped(members)).map(|(name, _)| name).collect()
}

fn is_stopped(members: &[&ServiceView]) -> bool {
    let mut lasting = members.iter().filter(|view| !view.service.spec.is_one_off()).peekable();
    lasting.peek().is_some() && lasting.all(|view| view.service.is_stopped())
}

fn by_name(services: &[ServiceView]) -> BTreeMap<&str, Vec<&ServiceView>> {
    let mut stacks: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, view) in services.iter().filter_map(|view| Some((of(view)?, view))) {
        stacks.entry(name).or_default().push(view);
    }
    stacks
}

/// Returns the stacks of these services, sorted by name.
pub fn listing(services: &[ServiceView]) -> Listing {
    let stacks = by_name(services);
    let has_expiry = services.iter().any(|view| view.stack_expires_at.is_some());
    let has_stopped = stacks.values().any(|members| is_stopped(members));
    let record = |(name, members): (&str, Vec<&ServiceView>)| {
        let expires = members.first().and_then(|view| view.stack_expires_at);
        Object::new()
            .with("Name", name)
            .with("Services", members.len().to_string())
            .with("State", if is_stopped(&members) { "stopped" } else { "" })
            .with("Orchestrator", "Swarm")
            .with("Namespace", "")
            .with("Expires", expires.map(crate::human::rfc3339).unwrap_or_default())
    };
    Listing {
        headers: &[
            ("Name", "NAME"),
            ("Services", "SERVICES"),
            ("State", "STATE"),
            ("Orchestrator", "ORCHESTRATOR"),
            ("Namespace", "NAMESPACE"),
            ("Expires", "EXPIRES"),
        ],
        table: match (has_stopped, has_expiry) {
            (false, false) => "{{.Name}}\t{{.Services}}",
            (false, true) => "{{.Name}}\t{{.Services}}\t{{.Expires}}",
            (true, false) => "{{.Name}}\t{{.Services}}\t{{.State}}",
            (true, true) => "{{.Name}}\t{{.Services}}\t{{.State}}\t{{.Expires}}",
        },
        quiet: "Name",
        records: stacks.into_iter().map(record).collect(),
    }
}
