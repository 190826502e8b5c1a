//! The output of `node ls`.

pub use rswarm_client::status::manager_status;
use rswarm_types::constraint::Constraint;
use rswarm_types::node::NodeState;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Availability, Role};

use crate::errors::Result;
use crate::filter::Filters;
use crate::human::capital;
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;
use crate::view::{NodeView, ServiceView};

/// The default columns in a cluster with one site.
macro_rules! columns { () => { "{{.ID}} {{if .Self}}*{{else}} {{end}}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}\t{{.ManagerStatus}}{{if .ManagerNote}} ({{.ManagerNote}}){{end}}\t{{.EngineVersion}}" }; }

/// Keys of `--filter`.
pub const FILTERS: [&str; 7] = ["id", "label", "node.label", "membership", "name", "role", "site"];

/// Returns the nodes that pass the filters, sorted by hostname.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(mut nodes: Vec<NodeView>, filters: &Filters) -> Result<Listing> {
    filters.check("role", &["manager", "worker"])?;
    filters.check("membership", &["accepted", "pending"])?;
    let has_sites = nodes.iter().any(|view| view.node.site != nodes[0].node.site);
    nodes.retain(|view| {
        let node = &view.node;
        filters.prefix("id", &node.id.to_string())
            && filters.prefix("name", &node.description.hostname)
            && filters.labels("node.label", &node.spec.labels)
            && filters.labels("label", &node.description.engine_labels)
            && filters.equals("role", &node.membership.role.to_string())
            // All known nodes have been accepted, because nodes are accepted when they join.
            && filters.equals("membership", "accepted")
            && filters.equals("site", rswarm_types::site::shown(&node.site))
    });
    nodes.order_by_key(|view| (view.node.display_name(), view.node.id));
    Ok(Listing {
        headers: &[
            ("ID", "ID"),
            ("Self", ""),
            ("Hostname", "HOSTNAME"),
            ("Status", "STATUS"),
            ("Availability", "AVAILABILITY"),
            ("ManagerStatus", "MANAGER STATUS"),
            ("ManagerNote", ""),
            ("TLSStatus", "TLS STATUS"),
            ("EngineVersion", "ENGINE VERSION"),
            ("Control", "CONTROL"),
            ("Site", "SITE"),
            ("Paths", "PATHS"),
        ],
        table: if has_sites { concat!(columns!(), "\t{{.Site}}\t{{.Paths}}") } else { columns!() },
        quiet: "ID",
        records: nodes.iter().map(record).collect(),
    })
}

fn record(view: &NodeView) -> Object {
    let node = &view.node;
    Object::new()
        .with("ID", node.id.to_string())
        .with("Self", view.is_self)
        .with("Hostname", &node.description.hostname)
        .with("Status", capital(&node.status.state.to_string()))
        .with("Availability", capital(&node.spec.availability.to_string()))
        .with("ManagerStatus", manager_status(view))
        .with("ManagerNote", &view.manager_note)
        .with("TLSStatus", if view.awaits_certificate { "Needs Rotation" } else { "Ready" })
        .with("EngineVersion", &node.description.engine_version)
        .with("Control", node.spec.control.to_string())
        .with("Site", rswarm_types::site::shown(&node.site))
        .with("Paths", node.site_paths())
        .with("Labels", labels_text(&node.spec.labels))
        .with(LABELS, &node.spec.labels)
}

/// Returns a warning if services may run only on workers, and no worker accepts tasks.
pub fn missing_workers(nodes: &[NodeView], services: &[ServiceView]) -> Option<String> {
    let has_worker = nodes.iter().map(|view| &view.node).any(|node| {
        node.spec.role == Role::Worker
            && node.spec.availability == Availability::Active
            && node.status.state == NodeState::Ready
    });
    let needs_worker = |text: &String| Constraint::parse(text).is_ok_and(|rule| rule.role() == Some(Role::Worker));
    let specs = services.iter().map(|view| &view.service.spec);
    let names: Vec<&str> = specs
        .filter(|spec| spec.task.placement.constraints.iter().any(needs_worker))
        .map(|spec| spec.name.as_str())
        .collect();
    (!has_worker && !names.is_empty()).then(|| {
        format!(
            "warning: no worker is available, and these services may not run on managers: {}\n         \
             add a worker, demote a manager, or remove their constraint on node.role\n         \
             for a deployer's stack: rswarm stack allow --managers STACK, and deploy it again\n",
            names.join(", ")
        )
    })
}
