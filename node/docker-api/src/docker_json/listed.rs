//! Docker's `ContainerSummary` object for lists of containers.

use rswarm_api::container::ContainerView;
use rswarm_types::spec::{PortConfig, PublishMode};

use super::image_name;
use super::mount_point::{is_listed, mount_point};
use super::standalone::{endpoint, nowhere};
use crate::json::{Json, Object, list};

/// Returns a container in Docker's format.
pub fn container_listed(container: &ContainerView) -> Json {
    let attachment =
        |name: &String| container.attachments.iter().find(|joined| joined.name == *name).map_or_else(nowhere, endpoint);
    let networks = container.networks.iter().fold(Object::new(), |all, name| all.with(name.clone(), attachment(name)));
    let mounts = container.mounts.iter().filter(|point| is_listed(point) || !container.service.is_empty());
    let first = container.networks.first().map_or("default", String::as_str);
    let host = Object::new().with("NetworkMode", first).with_some("Annotations", &container.annotations);
    let health = Object::new().with("Status", container.health.as_str()).with("FailingStreak", container.failed_checks);
    let shown = Object::new()
        .with("Id", container.id.container_id())
        .with("Names", list(container.names(), |name| format!("/{name}")))
        .with("Image", image_name(&container.image))
        .with("ImageID", &container.image_id)
        .with("Command", &container.command)
        .with("Created", container.created_at.0 / 1_000)
        .with("Ports", list(&container.ports, |config| port(config, !container.compose_name.is_empty())))
        .with("Labels", &container.labels)
        .with("State", container.state.as_str())
        .with("Status", &container.status)
        .with("HostConfig", host)
        .with("Health", health)
        .with("NetworkSettings", Object::new().with("Networks", networks))
        .with("Mounts", list(mounts, mount_point));
    match container.size_whole {
        0 => shown,
        whole => shown.with("SizeRw", container.size_written).with("SizeRootFs", whole),
    }
    .into()
}

fn port(port: &PortConfig, is_of_project: bool) -> Object {
    let address = port.address.map_or_else(|| "0.0.0.0".to_owned(), |address| address.to_string());
    // Ports on the routing mesh belong to the service, but Compose's users look for them at the container.
    let published = if port.mode == PublishMode::Ingress && !is_of_project { 0 } else { port.published };
    let shown = Object::new();
    let shown = if published == 0 { shown } else { shown.with("IP", address) };
    shown.with("PrivatePort", port.target).with_some("PublicPort", published).with("Type", port.protocol.to_string())
}
