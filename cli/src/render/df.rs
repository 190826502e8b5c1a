//! The output of `system df`.

use std::collections::BTreeSet;

use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_client::selection::users;
use rswarm_types::parse::mount::LOCAL_DRIVER;

use super::{build_cache, image_name};
use crate::errors::Result;
use crate::human::{now, size};
use crate::json::Object;
use crate::listing::{ListArgs, Listing};

/// Objects that use disk space on a node.
#[derive(Default)]
pub struct Usage {
    pub containers: Vec<ContainerView>,
    pub images: Vec<pb::Image>,
    pub volumes: Vec<pb::Volume>,
    pub build_cache: Vec<pb::BuildCacheRecord>,
    /// Names of the volumes that containers use.
    pub used: BTreeSet<String>,
}

/// Number of objects of one kind, and their sizes.
#[derive(Default)]
struct Sum {
    total: u64,
    active: u64,
    bytes: u64,
    free: u64,
}

impl Sum {
    fn of(objects: impl Iterator<Item = (u64, bool)>) -> Self {
        objects.fold(Self::default(), |sum, (bytes, is_active)| Self {
            total: sum.total + 1,
            active: sum.active + u64::from(is_active),
            bytes: sum.bytes + bytes,
            free: sum.free + if is_active { 0 } else { bytes },
        })
    }

    fn record(&self, kind: &str) -> Object {
        let percent = (self.free * 100).checked_div(self.bytes);
        let reclaimable = match percent {
            Some(percent) => format!("{} ({percent}%)", size(self.free)),
            None => size(self.free),
        };
        Object::new()
            .with("Type", kind)
            .with("TotalCount", self.total.to_string())
            .with("Active", self.active.to_string())
            .with("Size", size(self.bytes))
            .with("Reclaimable", reclaimable)
    }
}

impl Usage {
    fn local_volumes(&self) -> impl Iterator<Item = &pb::Volume> {
        self.volumes.iter().filter(|volume| volume.driver == LOCAL_DRIVER)
    }
}

/// Returns a table with one line for each kind of object.
///
/// # Errors
/// Returns an error if the template is invalid or does not fit.
pub fn summary(usage: &Usage, format: Option<&str>) -> Result<String> {
    let users = users(&usage.containers);
    let images = Sum::of(usage.images.iter().map(|image| (image.size, users(image) > 0)));
    let containers =
        Sum::of(usage.containers.iter().map(|container| (container.size_written, container.state.is_alive())));
    let is_used = |volume: &pb::Volume| usage.used.contains(&volume.name);
    let volumes = Sum::of(usage.local_volumes().map(|volume| (volume.size.unwrap_or_default(), is_used(volume))));
    // The layers that images use are already counted there.
    let own_size = |record: &pb::BuildCacheRecord| if record.is_shared { 0 } else { record.size };
    let cache = Sum::of(usage.build_cache.iter().map(|record| (own_size(record), record.is_in_use)));
    let listing = Listing {
        headers: &[
            ("Type", "TYPE"),
            ("TotalCount", "TOTAL"),
            ("Active", "ACTIVE"),
            ("Size", "SIZE"),
            ("Reclaimable", "RECLAIMABLE"),
        ],
        table: "{{.Type}}\t{{.TotalCount}}\t{{.Active}}\t{{.Size}}\t{{.Reclaimable}}",
        quiet: "Type",
        records: vec![
            images.record("Images"),
            containers.record("Containers"),
            volumes.record("Local Volumes"),
            cache.record("Build Cache"),
        ],
    };
    listing.show(&ListArgs { format: format.map(str::to_owned), quiet: false })
}

/// Returns one table for each kind of object, with one line for each object.
///
/// # Errors
/// Never fails, because the templates are part of the program.
pub fn verbose(usage: &Usage) -> Result<String> {
    let users = users(&usage.containers);
    let images = Listing {
        headers: &[("Name", "IMAGE"), ("ID", "IMAGE ID"), ("Size", "SIZE"), ("Containers", "CONTAINERS")],
        table: "{{.Name}}\t{{.ID}}\t{{.Size}}\t{{.Containers}}",
        quiet: "ID",
        records: usage
            .images
            .iter()
            .map(|image| {
                let id = image.id.strip_prefix("sha256:").unwrap_or(&image.id);
                Object::new()
                    .with("Name", image.tags.first().map_or("<none>", String::as_str))
                    .with("ID", id.get(..12).unwrap_or(id))
                    .with("Size", size(image.size))
                    .with("Containers", users(image).to_string())
            })
            .collect(),
    };
    let containers = Listing {
        headers: &[("Names", "NAMES"), ("Image", "IMAGE"), ("Size", "SIZE"), ("Status", "STATUS")],
        table: "{{.Names}}\t{{.Image}}\t{{.Size}}\t{{.Status}}",
        quiet: "Names",
        records: usage
            .containers
            .iter()
            .map(|container| {
                Object::new()
                    .with("Names", container.display_name())
                    .with("Image", image_name(&container.image))
                    .with("Size", size(container.size_written))
                    .with("Status", &container.status)
            })
            .collect(),
    };
    let volumes = Listing {
        headers: &[("Name", "VOLUME NAME"), ("Links", "LINKS"), ("Size", "SIZE")],
        table: "{{.Name}}\t{{.Links}}\t{{.Size}}",
        quiet: "Name",
        records: usage
            .local_volumes()
            .map(|volume| {
                let has = |container: &&ContainerView| container.mount_sources().any(|source| source == volume.name);
                Object::new()
                    .with("Name", &volume.name)
                    .with("Links", usage.containers.iter().filter(has).count().to_string())
                    .with("Size", volume.size.map_or("N/A".into(), size))
            })
            .collect(),
    };
    let cache = build_cache::listing(&usage.build_cache, now());
    let mut text = String::new();
    for (title, listing) in
        [("Images", images), ("Containers", containers), ("Local Volumes", volumes), ("Build Cache", cache)]
    {
        text.push_str(&format!("{title} space usage:\n\n{}\n", listing.show(&ListArgs::default())?));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use rswarm_api::container::ContainerState;

    use super::*;

    #[test]
    fn unused_objects_count_as_reclaimable() {
        let image = |tag: &str, size| pb::Image { id: tag.into(), size, ..Default::default() };
        let container = |image: &str, state| ContainerView {
            image_id: image.into(),
            state,
            size_written: 500,
            ..Default::default()
        };
        let volume = |name: &str| pb::Volume {
            name: name.into(),
            driver: "local".into(),
            size: Some(1_000),
            ..Default::default()
        };
        let usage = Usage {
            containers: vec![
                container("nginx:1.22", ContainerState::Running),
                container("redis:latest", ContainerState::Exited),
            ],
            images: vec![image("nginx:1.22", 3_000), image("redis:latest", 1_000), image("busybox:1", 4_000)],
            volumes: vec![volume("db"), volume("old")],
            build_cache: [false, true]
                .map(|is_shared| pb::BuildCacheRecord { size: 300, is_shared, ..Default::default() })
                .into(),
            used: ["db".to_owned()].into(),
        };
        let text = summary(&usage, Some("{{.Type}} {{.TotalCount}} {{.Active}} {{.Size}} {{.Reclaimable}}")).unwrap();
        assert_eq!(
            text,
            "Images 3 2 8kB 4kB (50%)\nContainers 2 1 1kB 500B (50%)\nLocal Volumes 2 1 2kB 1kB (50%)\n\
             Build Cache 2 0 300B 300B (100%)\n"
        );
        assert!(verbose(&usage).unwrap().contains("Local Volumes space usage:\n\nVOLUME NAME"));
    }
}
