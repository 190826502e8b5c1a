//! The output of `node ls`.

pub use rswarm_client::status::manager_status;
use rswarm_types::sort::SortExt;

use crate::errors::Result;
use crate::filter::Filters;
use crate::human::capital;
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;
use crate::view::NodeView;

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
