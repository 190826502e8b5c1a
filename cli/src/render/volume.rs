//! The output of `volume ls` and `volume inspect`.

use std::collections::BTreeSet;

use rswarm_api::pb;
use rswarm_types::parse::fits_name;
use rswarm_types::sort::SortExt;

use crate::errors::Result;
use crate::filter::Filters;
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;

/// Keys of `--filter`.
pub const FILTERS: [&str; 4] = ["dangling", "driver", "label", "name"];

/// Returns the volumes that pass the filters, sorted by name. `used` contains the volumes that containers use.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(mut volumes: Vec<pb::Volume>, filters: &Filters, used: &BTreeSet<String>) -> Result<Listing> {
    filters.check("dangling", &["true", "false", "1", "0"])?;
    volumes.retain(|volume| {
        filters.any("name", |pattern| fits_name(pattern, &volume.name))
            && filters.equals("driver", driver(volume))
            && filters.labels("label", &labels(volume))
            && filters.any("dangling", |value| matches!(value, "true" | "1") != used.contains(&volume.name))
    });
    volumes.order_by(|a, b| a.name.cmp(&b.name));
    Ok(Listing {
        headers: &[
            ("Driver", "DRIVER"),
            ("Name", "VOLUME NAME"),
            ("Scope", "SCOPE"),
            ("Mountpoint", "MOUNTPOINT"),
            ("Labels", "LABELS"),
        ],
        table: "{{.Driver}}\t{{.Name}}",
        quiet: "Name",
        records: volumes.iter().map(record).collect(),
    })
}

fn driver(volume: &pb::Volume) -> &str {
    if volume.driver.is_empty() { "local" } else { &volume.driver }
}

fn labels(volume: &pb::Volume) -> std::collections::BTreeMap<String, String> {
    volume.labels.clone().into_iter().collect()
}

fn record(volume: &pb::Volume) -> Object {
    Object::new()
        .with("Driver", driver(volume))
        .with("Name", &volume.name)
        .with("Scope", &volume.scope)
        .with("Mountpoint", &volume.mountpoint)
        .with("Labels", labels_text(&labels(volume)))
        .with(LABELS, &labels(volume))
}
