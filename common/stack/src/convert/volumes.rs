//! Converts the volumes of a stack, and the mounts of its services.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::parse::mount::{check_node_path, driver_name};
use rswarm_types::parse::{ParseError, ShortVolume, parse_compose_volume, parse_tmpfs};
use rswarm_types::spec::{BindOptions, Mount, MountKind, STACK_LABEL, ServiceSpec, VolumeOptions};
use rswarm_types::validate;

use super::networks::{external_name, own_name};
use super::service::Origins;
use super::{Context, labels};
use crate::report::Report;
use crate::tree::{Entry, Node, Position, Value};

const VOLUME_KEYS: [&str; 6] = ["driver", "driver_opts", "external", "labels", "name", "x-cluster-spec"];
const BIND_KEYS: [&str; 4] = ["create_host_path", "propagation", "recursive", "selinux"];
const MOUNT_KEYS: [&str; 10] =
    ["bind", "cluster", "consistency", "image", "read_only", "source", "target", "tmpfs", "type", "volume"];

/// A volume that the stack declares. For an external volume, only the name is set.
#[derive(Default)]
pub struct Volume {
    /// The volume's name on the nodes.
    pub name: String,
    /// Labels for the volume. A node sets them when it creates the volume.
    labels: BTreeMap<String, String>,
    /// The volume driver. Empty: `local`.
    driver: String,
    options: BTreeMap<String, String>,
}

impl Volume {
    /// Returns whether the volume is a plain folder on a node, as far as the file tells.
    pub fn is_folder(&self) -> bool {
        self.driver.is_empty() && !self.options.contains_key("device")
    }
}

/// The stack's volumes, by their names in the file.
pub type Volumes = BTreeMap<String, Volume>;

/// Reads the top-level key `volumes`.
pub fn declared(context: &Context<'_>, node: Option<&Node>, report: &mut Report<'_>) -> Volumes {
    let mut volumes = BTreeMap::new();
    if let Some(node) = node.filter(|node| node.value != Value::Null) {
        for entry in report.any_map("volumes", node) {
            volumes.insert(entry.key.clone(), volume(context, entry, report));
        }
    }
    volumes
}

/// Returns the stack's own volumes that none of these services mounts.
pub fn unused(volumes: &Volumes, services: &[ServiceSpec]) -> Vec<Mount> {
    let mounted = BTreeSet::from_iter(services.iter().flat_map(ServiceSpec::named_volumes).map(|mount| &mount.source));
    let as_mount = |Volume { name, labels, driver, options }: &Volume| {
        let volume = VolumeOptions {
            labels: labels.clone(),
            driver: driver.clone(),
            options: options.clone(),
            ..Default::default()
        };
        Mount { kind: MountKind::Volume, source: name.clone(), volume, ..Mount::default() }
    };
    let own = volumes.values().filter(|volume| volume.labels.contains_key(STACK_LABEL));
    own.filter(|volume| !mounted.contains(&volume.name)).map(as_mount).collect()
}

fn volume(context: &Context<'_>, entry: &Entry, report: &mut Report<'_>) -> Volume {
    let path = format!("volumes.{}", entry.key);
    let labels_of_stack = context.labelled(BTreeMap::new());
    let mut volume = Volume { name: context.scoped(&entry.key), labels: labels_of_stack, ..Volume::default() };
    // Positions of the driver's name and options.
    let mut places = Vec::new();
    if entry.value.value == Value::Null {
        return volume;
    }
    let entries = report.map(&path, &entry.value, &VOLUME_KEYS);
    if let Some(name) = external_name(&path, entry, report) {
        return Volume { name, ..Volume::default() };
    }
    for Entry { key, value, place } in entries {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "name" => volume.name = own_name(&path, value, report).unwrap_or(volume.name),
            "labels" => volume.labels = context.labelled(labels(&path, value, report)),
            "driver" => {
                volume.driver = driver_name(&report.text(&path, value).unwrap_or_default());
                places.push((volume.driver.clone(), value.place));
            }
            "driver_opts" => {
                for pair in report.pairs(&path, value) {
                    places.push((pair.key.clone(), pair.place));
                    volume.options.insert(pair.key, pair.value.unwrap_or_default());
                }
            }
            "x-cluster-spec" => report.error(*place, format!("{path}: cluster volumes are not supported")),
            _ => {}
        }
    }
    let problems = validate::volume_driver(&volume.driver, &volume.options);
    for problem in &problems {
        let about = places.iter().find(|(word, _)| problem.contains(&format!("\"{word}\"")));
        report.error(about.map_or(entry.place, |(_, place)| *place), format!("{path}: {problem}"));
    }
    if !problems.is_empty() {
        // Remove the invalid settings, so that the errors are not repeated for each service.
        (volume.driver, volume.options) = Default::default();
    }
    volume
}

/// Returns the mounts of a service from `volumes` and `tmpfs`.
pub fn mounts(
    context: &Context<'_>,
    service: &Entry,
    volumes: &Volumes,
    origins: &mut Origins,
    report: &mut Report<'_>,
) -> Vec<Mount> {
    let mut mounts = Vec::new();
    if let Some(node) = service.value.get("volumes") {
        let path = format!("services.{}.volumes", service.key);
        for item in report.list(&path, node) {
            let Some(mut mount) = mount(&path, item, report) else { continue };
            let short =
                item.scalar().filter(|_| context.compose.is_some()).and_then(|text| parse_compose_volume(text).ok());
            for option in short.into_iter().flat_map(|short| short.unknown) {
                report.warn_at(
                    item.place,
                    &format!("{path}: ignoring the unknown option \"{option}\"; did you mean ro or rw?"),
                );
            }
            origins.add("mount", &mount.target, item.place);
            // If there was an error, leave out the mount, so that it causes no further errors.
            if resolve(context, &path, item.place, volumes, &mut mount, report) {
                // In Compose, the last mount of a target wins.
                mounts.retain(|other: &Mount| !report.is_compose || other.target != mount.target);
                mounts.push(mount);
            }
        }
    }
    if let Some(node) = service.value.get("tmpfs") {
        let path = format!("services.{}.tmpfs", service.key);
        for (place, text) in report.one_or_more(&path, node) {
            if let Some(mount) = report.accept(&path, place, parse_tmpfs(&text)) {
                origins.add("mount", &mount.target, place);
                mounts.push(mount);
            }
        }
    }
    mounts
}

/// Replaces a volume's name with its name on the nodes, and makes paths absolute. Returns `false` after an error.
fn resolve(
    context: &Context<'_>,
    path: &str,
    place: Position,
    volumes: &Volumes,
    mount: &mut Mount,
    report: &mut Report<'_>,
) -> bool {
    match mount.kind {
        MountKind::Bind => {
            if let Err(problem) = check_node_path(&mount.source) {
                report.error(place, format!("{path}: {problem}"));
                return false;
            }
            mount.source = context.absolute(&mount.source).to_string_lossy().into_owned();
        }
        MountKind::Volume if !mount.source.is_empty() => match volumes.get(&mount.source) {
            Some(volume) => {
                mount.source = volume.name.clone();
                mount.volume.labels.extend(volume.labels.clone());
                mount.volume.driver.clone_from(&volume.driver);
                mount.volume.options.clone_from(&volume.options);
            }
            None => {
                report.error(
                    place,
                    format!("{path}: undefined volume \"{}\"; declare it under the top-level volumes, or start a path with / or .", mount.source),
                );
                return false;
            }
        },
        MountKind::Volume | MountKind::Tmpfs | MountKind::Image => {}
    }
    true
}

/// Reads one item of `volumes`.
pub fn mount(path: &str, node: &Node, report: &mut Report<'_>) -> Option<Mount> {
    let mut mount = match &node.value {
        Value::Map(_) => long(path, node, report),
        _ => short(path, node, report),
    }?;
    // Compose creates a missing folder unless the file says otherwise.
    let is_said = node.get("bind").is_some_and(|bind| bind.get("create_host_path").is_some());
    mount.bind.create_source |= report.is_compose && mount.kind == MountKind::Bind && !is_said;
    Some(mount)
}

fn short(path: &str, node: &Node, report: &mut Report<'_>) -> Option<Mount> {
    let text = report.text(path, node)?;
    let ShortVolume { mount, mut ignored, unknown } = report.accept(path, node.place, parse_compose_volume(&text))?;
    if report.is_compose {
        // Some projects have an option on each mount, and every `up` repeats the warning.
        ignored.iter().for_each(|option| report.warn(format!("Ignoring the unsupported volume option {option}")));
        return Some(mount);
    }
    ignored.extend(unknown);
    if !ignored.is_empty() {
        report.warn(format!("Ignoring unsupported volume options: {} ({text})", ignored.join(", ")));
    }
    Some(mount)
}

fn long(path: &str, node: &Node, report: &mut Report<'_>) -> Option<Mount> {
    let mut mount = Mount::default();
    let mut is_good = true;
    for Entry { key, value, place } in report.map(path, node, &MOUNT_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "type" => match report.choice(&path, value) {
                Some(kind) => mount.kind = kind,
                None => is_good = false,
            },
            "source" => mount.source = report.text(&path, value).unwrap_or_default(),
            "target" => mount.target = report.text(&path, value)?,
            "read_only" => mount.read_only = report.boolean(&path, value).unwrap_or_default(),
            // This setting only concerns file sharing on macOS and Windows. On Linux, all values have the same effect.
            "consistency" => consistency(&path, value, report),
            "bind" => bind(&path, value, &mut mount.bind, report),
            "volume" => {
                for Entry { key, value, .. } in report.map(&path, value, &["labels", "nocopy", "subpath"]) {
                    match key.as_str() {
                        "labels" => mount.volume.labels = labels(&path, value, report),
                        "nocopy" => mount.volume.no_copy = report.boolean(&path, value).unwrap_or_default(),
                        "subpath" => mount.volume.subpath = report.text(&path, value).unwrap_or_default(),
                        _ => {}
                    }
                }
            }
            "tmpfs" => {
                for Entry { key, value, .. } in report.map(&path, value, &["size", "mode"]) {
                    match key.as_str() {
                        "size" => mount.tmpfs.size = report.bytes(&path, value).unwrap_or_default(),
                        "mode" => mount.tmpfs.mode = report.mode(&format!("{path}.mode"), value),
                        _ => {}
                    }
                }
            }
            "image" => {
                report.map(&path, value, &["subpath"]);
                let subpath = value.get("subpath").and_then(|node| report.text(&path, node));
                mount.image_subpath = subpath.unwrap_or_default();
            }
            "cluster" => {
                report.error(*place, format!("{path} is not supported"));
                is_good = false;
            }
            _ => {}
        }
    }
    if node.get("type").is_none() {
        report.error(node.place, format!("{path} has no type; must be one of volume, bind, tmpfs, image"));
        return None;
    }
    if mount.kind == MountKind::Bind && mount.source.is_empty() {
        let place = node.get("source").map_or(node.place, |source| source.place);
        report.error(place, format!("{path}: a bind mount needs a source, the path of a file or folder on the nodes"));
        return None;
    }
    mount.read_only |= mount.kind == MountKind::Image;
    is_good.then_some(mount)
}

fn bind(path: &str, node: &Node, bind: &mut BindOptions, report: &mut Report<'_>) {
    for Entry { key, value, place } in report.map(path, node, &BIND_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "propagation" => bind.propagation = report.text(&path, value).unwrap_or_default(),
            "create_host_path" => bind.create_source = report.boolean(&path, value).unwrap_or_default(),
            "recursive" => match report.text(&path, value).as_deref() {
                Some("enabled") | None => {}
                Some("disabled") => bind.non_recursive = true,
                Some("writable") => bind.writable_below = true,
                Some("readonly") => bind.non_recursive = false,
                Some(_) => {
                    report.error(value.place, format!("{path}: must be enabled, disabled, writable or readonly"))
                }
            },
            "selinux" => report.ignore(&path, *place),
            _ => {}
        }
    }
}

fn consistency(path: &str, node: &Node, report: &mut Report<'_>) {
    const VALUES: [&str; 4] = ["default", "consistent", "cached", "delegated"];
    if let Some(text) = report.text(path, node).filter(|text| !VALUES.contains(&text.as_str())) {
        let error = ParseError::new(text, "unknown consistency", VALUES.join(", "));
        report.refuse(path, node.place, &error);
    }
}
