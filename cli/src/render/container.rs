//! The output of `ps`.

use std::collections::BTreeMap;

use rswarm_api::pb;
pub use rswarm_docker_api::docker_json::CONTAINER_FILTERS as FILTERS;
use rswarm_types::TimestampMs;
use rswarm_types::parse::fits_container;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::MountKind;

use super::{image_name, ports};
use crate::docker_json::{Listed, MountPoint, is_port};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::{ago, ellipsis, listed_second, size};
use crate::json::Object;
use crate::listing::{Listing, labels_text};
use crate::template::LABELS;
use crate::visible::quoted;

const STATES: [&str; 7] = ["created", "running", "paused", "restarting", "removing", "exited", "dead"];
const HEALTH: [&str; 4] = ["starting", "healthy", "unhealthy", "none"];
/// Maximum length of a command in a table, in characters.
const COMMAND_LENGTH: usize = 20;
/// Maximum length of a mount in a table, in characters.
const MOUNT_LENGTH: usize = 15;

/// Options for the list of containers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shown<'a> {
    /// Also show containers that are not running.
    pub all: bool,
    /// Maximum number of containers. The newest ones are shown.
    pub last: Option<usize>,
    pub no_trunc: bool,
    /// Add a column with sizes.
    pub size: bool,
    /// The node's platform, such as `linux/amd64`.
    pub platform: &'a str,
    /// The node's images, for the filter `ancestor`.
    pub images: &'a [pb::Image],
    pub now: TimestampMs,
}

/// Returns the containers that pass the filters, newest first.
///
/// # Errors
/// Returns an error if a filter has an invalid value, or if the daemon's answer cannot be read.
pub fn listing(containers: Vec<pb::Container>, filters: &Filters, shown: Shown<'_>) -> Result<Listing> {
    filters.check("status", &STATES)?;
    filters.check("health", &HEALTH)?;
    filters.check("is-task", &["true", "false", "1", "0"])?;
    let before = bound(&containers, filters, "before")?;
    let since = bound(&containers, filters, "since")?;
    if let Some(text) = filters.values("publish").chain(filters.values("expose")).find(|text| !is_port(text)) {
        return Err(Error::Usage(format!(
            "invalid --filter of a port \"{text}\"\n       allowed: PORT[-PORT][/tcp|/udp|/sctp], e.g. 8080 or 8000-8080/tcp"
        )));
    }
    let others = filters.without("name", &FILTERS);
    let mut containers: Vec<Listed> =
        containers.into_iter().map(Listed::read).collect::<std::result::Result<_, _>>()?;
    containers.retain(|read| {
        let c = &read.container;
        (shown.all || matches!(c.state.as_str(), "running" | "paused" | "restarting"))
            && filters.any("name", |pattern| read.names().any(|name| fits_container(pattern, name)))
            && read.passes(&others, shown.images)
            && before.is_none_or(|at| c.created_at < at)
            && since.is_none_or(|at| c.created_at > at)
    });
    containers.order_by(|a, b| {
        let (a, b) = (&a.container, &b.container);
        b.created_at.cmp(&a.created_at).then_with(|| a.id.cmp(&b.id))
    });
    containers.truncate(shown.last.unwrap_or(usize::MAX));
    Ok(Listing {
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
        records: containers.into_iter().map(|read| record(read, shown)).collect(),
    })
}

/// Returns the creation time of the container that the filter `before` or `since` names.
fn bound(containers: &[pb::Container], filters: &Filters, key: &str) -> Result<Option<u64>> {
    let Some(wanted) = filters.values(key).last() else { return Ok(None) };
    let found = rswarm_docker_api::docker_json::find_listed(containers.iter(), wanted);
    let found = found.ok_or_else(|| Error::NotFound(format!("container \"{wanted}\" of --filter {key} not found")))?;
    Ok(Some(found.created_at))
}

fn labels(container: &pb::Container) -> BTreeMap<String, String> {
    container.labels.clone().into_iter().collect()
}

/// Lists the names of volumes and the paths on the host. Other mounts have neither, so they are omitted.
fn mounts(mounts: &[MountPoint], no_trunc: bool) -> String {
    let named = mounts.iter().map(|point| point.mount.source.as_str()).filter(|source| !source.is_empty());
    let shown = named.map(|source| if no_trunc { source.to_owned() } else { ellipsis(source, MOUNT_LENGTH) });
    shown.collect::<Vec<_>>().join(",")
}

/// Formats the size of the container's own data, and its size with the image: `2B (virtual 187MB)`.
fn sizes(container: &pb::Container) -> String {
    let written = size(container.size_written);
    match container.size_whole {
        0 => written,
        whole => format!("{written} (virtual {})", size(whole)),
    }
}

fn record(read: Listed, shown: Shown<'_>) -> Object {
    let Listed { container, mounts: mounted, ports: published } = read;
    let labels = labels(&container);
    let no_trunc = shown.no_trunc;
    let created = TimestampMs(container.created_at);
    let cut = |text: &str, length| if no_trunc { text.to_owned() } else { ellipsis(text, length) };
    let volumes = mounted.iter().filter(|point| point.mount.kind == MountKind::Volume).count();
    Object::new()
        .with("ID", if no_trunc { container.id.clone() } else { container.id.chars().take(12).collect() })
        .with("Image", if no_trunc { container.image.clone() } else { image_name(&container.image) })
        .with("Command", quoted(&cut(&container.command, COMMAND_LENGTH)))
        .with("RunningFor", ago(created, shown.now))
        .with("CreatedAt", listed_second(created))
        .with("Size", sizes(&container))
        .with("Status", container.status)
        .with("State", container.state)
        .with("HealthStatus", container.health)
        // As in Docker, `ps` shows `0.0.0.0:` for ports on all addresses. Only lists of services show `*:`.
        .with("Ports", ports(&published, None).replace("*:", "0.0.0.0:"))
        .with("Names", container.name)
        .with("Labels", labels_text(&labels))
        .with("Mounts", mounts(&mounted, no_trunc))
        .with("LocalVolumes", volumes.to_string())
        .with("Networks", container.networks.join(","))
        // Images for other platforms do not run here, so this is always the node's platform.
        .with("Platform", shown.platform)
        .with("Service", container.service)
        .with("Pid", container.pid)
        .with(LABELS, &labels)
}
