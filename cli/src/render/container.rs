//! The output of `ps`, and the columns that `compose ps` shares with it.

use rswarm_api::container::ContainerView;
use rswarm_types::TimestampMs;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{MountKind, PortConfig};

use super::{image_name, ports};
use crate::human::{ago, ellipsis, listed_second, size};
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;
use crate::visible::quoted;

/// Maximum length of a command in a table, in characters.
const COMMAND_LENGTH: usize = 20;
/// Maximum length of a mount in a table, in characters.
const MOUNT_LENGTH: usize = 15;

/// Options for the list of containers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shown<'a> {
    pub no_trunc: bool,
    /// Add a column with sizes.
    pub size: bool,
    /// The node's platform, such as `linux/amd64`.
    pub platform: &'a str,
    pub now: TimestampMs,
}

pub fn listing(containers: &[ContainerView], shown: Shown<'_>) -> Listing {
    Listing {
        headers: &[
            ("ID", "CONTAINER ID"),
            ("Image", "IMAGE"),
            ("Command", "COMMAND"),
            ("RunningFor", "CREATED"),
            ("CreatedAt", "CREATED AT"),
            ("Status", "STATUS"),
            ("State", "STATE"),
            ("Ports", "PORTS"),
            ("Names", "NAMES"),
            ("Labels", "LABELS"),
            ("Mounts", "MOUNTS"),
            ("LocalVolumes", "LOCAL VOLUMES"),
            ("Networks", "NETWORKS"),
            ("Size", "SIZE"),
            ("Platform", "PLATFORM"),
            ("HealthStatus", "HEALTH"),
            ("Service", "SERVICE"),
            ("Pid", "PID"),
        ],
        table: if shown.size {
            "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}\t{{.Size}}"
        } else {
            "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}"
        },
        quiet: "ID",
        records: containers.iter().map(|container| record(container, shown)).collect(),
    }
}

pub fn format_command(container: &ContainerView, no_trunc: bool) -> String {
    quoted(&if no_trunc { container.command.clone() } else { ellipsis(&container.command, COMMAND_LENGTH) })
}

pub fn format_image(container: &ContainerView, no_trunc: bool) -> String {
    if no_trunc { container.image.clone() } else { image_name(&container.image) }
}

pub fn format_mounts(container: &ContainerView, no_trunc: bool) -> String {
    let length = if no_trunc { usize::MAX } else { MOUNT_LENGTH };
    Vec::from_iter(container.mount_sources().map(|source| ellipsis(source, length))).join(",")
}

pub fn count_volumes(container: &ContainerView) -> usize {
    container.mounts.iter().filter(|point| point.mount.kind == MountKind::Volume).count()
}

/// Formats the exposed and then the published ports, and joins neighbours: `9000-9002/tcp, 0.0.0.0:8080->80/tcp`.
pub fn format_ports(container: &ContainerView) -> String {
    let mut exposed: Vec<PortConfig> = container.ports.iter().filter(|port| port.published == 0).copied().collect();
    exposed.order_by_key(|port| (port.protocol, port.target));
    let runs = exposed
        .chunk_by(|port, next| port.protocol == next.protocol && port.target.checked_add(1) == Some(next.target));
    let format_run = |run: &[PortConfig]| match run {
        [first, .., last] => format!("{}-{}/{}", first.target, last.target, first.protocol),
        _ => run.iter().map(|port| format!("{}/{}", port.target, port.protocol)).collect(),
    };
    // As in Docker, `ps` shows `0.0.0.0:` for ports on all addresses. Only lists of services show `*:`.
    let published = ports(&container.ports, None).replace("*:", "0.0.0.0:");
    Vec::from_iter(runs.map(format_run).chain([published]).filter(|text| !text.is_empty())).join(", ")
}

/// Formats the size of the container's own data, and its size with the image: `2B (virtual 187MB)`.
fn sizes(container: &ContainerView) -> String {
    let written = size(container.size_written);
    match container.size_whole {
        0 => written,
        whole => format!("{written} (virtual {})", size(whole)),
    }
}

fn record(container: &ContainerView, shown: Shown<'_>) -> Object {
    let no_trunc = shown.no_trunc;
    Object::new()
        .with("ID", if no_trunc { container.id.to_string() } else { container.id.short() })
        .with("Image", format_image(container, no_trunc))
        .with("Command", format_command(container, no_trunc))
        .with("RunningFor", ago(container.created_at, shown.now))
        .with("CreatedAt", listed_second(container.created_at))
        .with("Size", sizes(container))
        .with("Status", &container.status)
        .with("State", container.state.as_str())
        .with("HealthStatus", container.health.as_str())
        .with("Ports", format_ports(container))
        .with("Names", container.display_name())
        .with("Labels", labels_text(&container.labels))
        .with("Mounts", format_mounts(container, no_trunc))
        .with("LocalVolumes", count_volumes(container).to_string())
        .with("Networks", container.networks.join(","))
        // Images for other platforms do not run here, so this is always the node's platform.
        .with("Platform", shown.platform)
        .with("Service", &container.service)
        .with("Pid", container.pid)
        .with(LABELS, &container.labels)
}
