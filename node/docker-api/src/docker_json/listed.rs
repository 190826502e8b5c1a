//! Docker's `ContainerSummary` object for lists of containers, and the filters for containers.

use rswarm_api::{Wire, WireError, pb};
use rswarm_types::NetworkId;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::parse::fits_container;
use rswarm_types::spec::{PortConfig, PublishMode};

use super::mount_point::MountPoint;
use super::standalone::{endpoint, nowhere};
use super::{container_id, find_image, image_name, is_id_of};
use crate::filters::Filters;
use crate::json::{Json, Object, list};

/// Filter keys for containers.
pub const CONTAINER_FILTERS: [&str; 15] = [
    "id", "name", "label", "status", "health", "ancestor", "exited", "before", "since", "volume", "network", "publish",
    "expose", "is-task", "service",
];

/// A container of this node, and the parsed details from the daemon.
pub struct Listed {
    pub container: pb::Container,
    pub mounts: Vec<MountPoint>,
    pub ports: Vec<PortConfig>,
}

/// A port filter of the form `PORT[-PORT][/PROTOCOL]`. The default protocol is TCP.
struct PortFilter {
    from: u16,
    to: u16,
    protocol: String,
}

impl PortFilter {
    fn read(text: &str) -> Option<Self> {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (from, to) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let (from, to) = (from.parse().ok()?, to.parse().ok()?);
        (from <= to).then(|| Self { from, to, protocol: protocol.to_lowercase() })
    }

    fn fits(&self, number: u16, port: &PortConfig) -> bool {
        (self.from..=self.to).contains(&number) && port.protocol.to_string() == self.protocol
    }
}

/// Returns whether a port filter is valid.
pub fn is_port(text: &str) -> bool {
    PortFilter::read(text).is_some()
}

/// Returns the container that the filter `before` or `since` names. A slot means its newest container.
pub fn find_listed<'a>(all: impl Iterator<Item = &'a pb::Container> + Clone, text: &str) -> Option<&'a pb::Container> {
    let name = Some(text.trim_start_matches('/')).filter(|name| !name.is_empty())?;
    let named = all.clone().filter(|one| one.name == name || one.name == format!("{name}.{}", one.id));
    named.max_by_key(|one| one.created_at).or_else(|| all.clone().find(|one| is_id_of(&one.id, name)))
}

impl Listed {
    /// # Errors
    /// If this version does not understand the response.
    pub fn read(container: pb::Container) -> Result<Self, WireError> {
        let mounts = MountPoint::read(container.mounted.clone())?;
        let ports = Wire::from_pb(container.ports.clone())?;
        Ok(Self { container, mounts, ports })
    }

    /// Returns whether the container matches the filters. `before` and `since` depend on other containers and are not
    /// checked here. `ancestor` can name one of `images`.
    pub fn passes(&self, filters: &Filters, images: &[pb::Image]) -> bool {
        let c = &self.container;
        let is_mounted =
            |wanted: &str| self.mounts.iter().any(|m| m.mount.source == wanted || m.mount.target == wanted);
        let is_published = |p: &&PortConfig| p.published != 0;
        let port = PortFilter::read;
        // A shorter text is more likely a name.
        let has_id = |id: &str, text: &str| {
            text.len() >= SHORT_ID_LENGTH
                && id.trim_start_matches("sha256:").starts_with(text.trim_start_matches("sha256:"))
        };
        let is_network = |joined: &pb::JoinedNetwork, text: &str| {
            NetworkId::from_pb(joined.id.clone()).is_ok_and(|id| has_id(&id.to_string(), text))
        };
        let is_image = |text: &str| {
            image_name(text) == image_name(&c.image)
                || has_id(&c.image_id, text)
                || find_image(images, text).is_some_and(|image| image.id == c.image_id)
        };
        filters.any("id", |value| is_id_of(&c.id, value))
            && filters.any("name", |pattern| self.names().any(|name| fits_container(pattern, name)))
            && filters.labels("label", &c.labels)
            && filters.equals("status", &c.state)
            && filters.equals("health", &c.health)
            && filters.equals("service", &c.service)
            && filters.any("ancestor", is_image)
            && filters.any("exited", |value| c.exit_code.is_some_and(|code| value == code.to_string()))
            && filters.any("volume", is_mounted)
            && filters.any("network", |value| {
                c.networks.iter().any(|name| name == value) || c.joined.iter().any(|joined| is_network(joined, value))
            })
            && filters.any("publish", |value| {
                port(value).is_some_and(|w| self.ports.iter().filter(is_published).any(|p| w.fits(p.published, p)))
            })
            && filters
                .any("expose", |value| port(value).is_some_and(|w| self.ports.iter().any(|p| w.fits(p.target, p))))
            && filters.any("is-task", |value| matches!(value, "true" | "1") != c.service.is_empty())
    }

    /// Returns the container's names. Docker's clients show the first one.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        [&self.container.compose_name, &self.container.name].into_iter().filter(|name| !name.is_empty())
    }

    /// Returns the container in Docker's format. `image` is the id of its image, if known.
    pub fn shown(&self, image: &str) -> Json {
        let container = &self.container;
        let place = |name: &String| match self.container.joined.iter().find(|joined| joined.name == *name) {
            // Omit details that cannot be parsed.
            Some(joined) => endpoint(joined).unwrap_or_default(),
            None => nowhere(),
        };
        let networks = container.networks.iter().fold(Object::new(), |all, name| all.with(name.clone(), place(name)));
        let mounts = self.mounts.iter().filter(|mount| mount.is_listed() || !container.service.is_empty());
        let first = container.networks.first().map_or("default", String::as_str);
        let host = Object::new().with("NetworkMode", first).with_some("Annotations", &container.annotations);
        let shown = Object::new()
            .with("Id", container_id(&container.id))
            .with("Names", list(self.names(), |name| format!("/{name}")))
            .with("Image", image_name(&container.image))
            .with("ImageID", image)
            .with("Command", &container.command)
            .with("Created", container.created_at / 1_000)
            .with("Ports", list(&self.ports, |own| port(own, !container.compose_name.is_empty())))
            .with("Labels", &container.labels)
            .with("State", &container.state)
            .with("Status", &container.status)
            .with("HostConfig", host)
            .with(
                "Health",
                Object::new().with("Status", &container.health).with("FailingStreak", container.failed_checks),
            )
            .with("NetworkSettings", Object::new().with("Networks", networks))
            .with("Mounts", list(mounts, MountPoint::shown));
        match container.size_whole {
            0 => shown,
            whole => shown.with("SizeRw", container.size_written).with("SizeRootFs", whole),
        }
        .into()
    }
}

fn port(port: &PortConfig, is_of_project: bool) -> Object {
    let address = port.address.map_or_else(|| "0.0.0.0".to_owned(), |address| address.to_string());
    // Ports on the routing mesh belong to the service, but Compose's users look for them at the container.
    let published = if port.mode == PublishMode::Ingress && !is_of_project { 0 } else { port.published };
    let shown = Object::new();
    let shown = if published == 0 { shown } else { shown.with("IP", address) };
    shown.with("PrivatePort", port.target).with_some("PublicPort", published).with("Type", port.protocol.to_string())
}
