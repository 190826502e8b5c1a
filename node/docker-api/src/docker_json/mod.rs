//! Converts objects to the format of Docker's API, as printed by `inspect`.

use std::time::Duration;

use rswarm_types::TaskId;
use rswarm_types::cluster::Meta;
use rswarm_types::spec::PortConfig;

use crate::json::{Json, Object, list};
use crate::time::rfc3339;

mod as_given;
mod cluster;
mod container;
mod event;
mod host_config;
mod image;
mod info;
mod listed;
mod mount_point;
mod network;
mod node;
mod payload;
mod service;
mod standalone;
mod task;
mod volume;

pub use as_given::{as_given, host_as_given};
pub use cluster::cluster;
pub use event::{EVENT_FILTERS, event, is_wanted};
pub use image::{Step, find_image, fits_reference, image, image_listed, image_name, parent, steps};
pub use info::{go_arch, id, info, node_address, security_options};
pub use listed::container_listed;
pub use network::{Attached, local_network, network, scope, with_remote_containers};
pub use node::{architecture, node};
pub use payload::payload;
pub use service::{Defaults, Networks, service, service_with, task_template};
pub use standalone::standalone;
pub use task::{ingress_of, task, task_with};
pub use volume::volume;

/// Returns a container's id in the form of Docker's API, see [`TaskId::container_id`].
pub fn container_id(id: &str) -> String {
    id.parse().map_or_else(|_| id.to_owned(), TaskId::container_id)
}

/// Returns whether a container's id starts with a text, in its own form or in that of Docker's API.
pub fn is_id_of(id: &str, text: &str) -> bool {
    id.starts_with(rswarm_types::TaskId::in_short_name(text)) || container_id(id).starts_with(text)
}

/// Returns an object with the fields that all kinds have.
fn object(id: &str, meta: &Meta) -> Object {
    Object::new()
        .with("ID", id)
        .with("Version", Object::new().with("Index", meta.version))
        .with("CreatedAt", rfc3339(meta.created_at))
        .with("UpdatedAt", rfc3339(meta.updated_at))
}

/// Returns a duration in nanoseconds, as in Docker's API.
fn nanos(duration: Duration) -> Json {
    Json::Unsigned(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

fn ports(ports: &[PortConfig], names: &as_given::PortNames) -> Json {
    list(ports, |port| {
        Object::new()
            .with_some("Name", names.get(port).unwrap_or_default())
            .with("Protocol", port.protocol.to_string())
            .with("TargetPort", port.target)
            .with_some("PublishedPort", port.published)
            .with("PublishMode", port.mode.to_string())
            .with_some("HostIP", port.address.map(|address| address.to_string()))
    })
}

#[cfg(test)]
mod tests;
