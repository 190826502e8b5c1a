//! The output of `service ls` and `stack services`.

pub use rswarm_client::status::{mode, replicas};
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::PublishMode;

use super::{ports, service_image};
use crate::errors::Result;
use crate::filter::Filters;
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;
use crate::view::ServiceView;

/// Returns the services that pass the filters, sorted by name.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(mut services: Vec<ServiceView>, filters: &Filters) -> Result<Listing> {
    filters.check("mode", &["replicated", "global", "replicated-job", "global-job"])?;
    services.retain(|view| filters.service(view));
    services.order_by(|a, b| a.service.spec.name.cmp(&b.service.spec.name));
    Ok(Listing {
        headers: &[
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Mode", "MODE"),
            ("Replicas", "REPLICAS"),
            ("Image", "IMAGE"),
            ("Ports", "PORTS"),
        ],
        table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}",
        quiet: "ID",
        records: services.iter().map(record).collect(),
    })
}

fn record(view: &ServiceView) -> Object {
    let service = &view.service;
    let mut id = service.id.to_string();
    id.truncate(SHORT_ID_LENGTH);
    Object::new()
        .with("ID", id)
        .with("Name", &service.spec.name)
        .with("Mode", mode(view))
        .with("Replicas", replicas(view))
        .with("Image", service_image(&service.spec.task.container.image))
        .with("Ports", ports(&service.ports, Some(PublishMode::Ingress)))
        .with("Labels", labels_text(&service.spec.labels))
        .with(LABELS, &service.spec.labels)
}
