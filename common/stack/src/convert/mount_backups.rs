//! Converts `x-rswarm` of mounts, which says whether backups have a path, and on which target.

use std::collections::BTreeMap;
use std::path::Path;

use rswarm_types::spec::{Mount, ServiceSpec, file_volume, folder_volume, is_system_path};
use rswarm_types::stack::NO_BACKUP;
use rswarm_types::volume::{BackupSettings, MountBackup, VolumePolicy, VolumeSettings};

use super::Context;
use super::EXTENSION;
use crate::compose::{DataPath, Found};
use crate::report::Report;
use crate::tree::{Node, Position};

/// The settings of the stack's volumes, to which those of their mounts are added.
pub struct Settings<'a> {
    pub without_backup: &'a mut Vec<String>,
    pub policies: &'a mut Vec<VolumePolicy>,
}

/// Returns the paths that services mount for writing, with their settings. Data is left out only if all its mounts say so.
pub fn read(
    context: &Context<'_>,
    tree: &Node,
    (services, data_paths): (&[ServiceSpec], &[DataPath]),
    settings: Settings<'_>,
    report: &mut Report<'_>,
) -> Vec<MountBackup> {
    let given = given(context, tree, report);
    let mut all = BTreeMap::<&str, (&Mount, String)>::new();
    for spec in services {
        for mount in spec.task.container.mounts.iter().filter(|mount| !mount.read_only) {
            let is_left_out = mount.is_named_volume() && settings.without_backup.contains(&mount.source);
            let own = own_setting(&given, spec, mount, services);
            let target = own.map_or(if is_left_out { NO_BACKUP } else { "" }, |(target, _)| target);
            let name = match mount.host_path() {
                Some(_) if !mount.bind.project_path.is_empty() => &mount.bind.project_path,
                Some(path) => path,
                None if mount.is_named_volume() && (mount.volume.subpath.is_empty() || is_file(mount, data_paths)) => {
                    &mount.source
                }
                None => {
                    let why = "only the mount of a whole named volume, a folder or a file has a setting for backups";
                    own.into_iter().for_each(|(_, place)| report.error(*place, format!("{}: {why}", mount.target)));
                    continue;
                }
            };
            let (_, known) = all.entry(name).or_insert((mount, target.to_owned()));
            match (known.as_str(), target, own) {
                (old, new, _) if old == new => {}
                (NO_BACKUP, new, _) | ("", new, Some(_)) if new != NO_BACKUP => new.clone_into(known),
                (old, new, Some((_, place))) if !old.is_empty() && new != NO_BACKUP => {
                    report.error(*place, format!("{name} has the backup targets {old} and {new}; choose one"));
                }
                _ => {}
            }
        }
    }
    for (mount, target) in all.values().filter(|(_, target)| !target.is_empty()) {
        let Some(name) = volume_of(context.name, mount, data_paths) else { continue };
        if target == NO_BACKUP {
            settings.without_backup.extend((!settings.without_backup.contains(&name)).then_some(name));
            continue;
        }
        let at = settings.policies.iter().position(|policy| policy.name == name).unwrap_or_else(|| {
            settings.policies.push(VolumePolicy {
                name,
                stack: context.name.into(),
                settings: VolumeSettings::default(),
            });
            settings.policies.len() - 1
        });
        let backup = settings.policies[at].settings.backup.get_or_insert_with(|| BackupSettings::new(String::new()));
        backup.target.clone_from(target);
    }
    let is_listed = |path: &str, target: &str| {
        path.starts_with('.') || path.starts_with('/') && !is_system_path(path) || !target.is_empty()
    };
    let paths =
        all.into_iter().filter(|(path, (mount, target))| mount.host_path().is_some() && is_listed(path, target));
    paths.map(|(path, (_, target))| MountBackup { path: path.to_owned(), target }).collect()
}

/// The settings in the files, by service and path in the container.
type Given = BTreeMap<(String, String), (String, Position)>;

fn given(context: &Context<'_>, tree: &Node, report: &mut Report<'_>) -> Given {
    let mut all = Given::new();
    for service in tree.get("services").map(Node::entries).unwrap_or_default() {
        let path = format!("services.{}.volumes.{EXTENSION}", service.key);
        for item in service.value.get("volumes").map_or(&[][..], Node::items) {
            let Some((node, target)) = item.get(EXTENSION).zip(item.get("target").and_then(Node::scalar)) else {
                continue;
            };
            for entry in report.map(&path, node, &["backup"]).into_iter().filter(|entry| entry.key == "backup") {
                let Some(text) = report.text(&format!("{path}.backup"), &entry.value) else { continue };
                all.insert((context.service_name(&service.key), target.to_owned()), (text, entry.value.place));
            }
        }
    }
    all
}

/// Returns the setting of a mount, which may come from a service in `volumes_from`.
fn own_setting<'a>(
    given: &'a Given,
    spec: &ServiceSpec,
    mount: &Mount,
    services: &[ServiceSpec],
) -> Option<&'a (String, Position)> {
    let has_it = |other: &&ServiceSpec| {
        spec.task.container.host.volumes_from.contains(&other.name) && other.mount_at(&mount.target) == Some(mount)
    };
    let names: Vec<&String> = [spec].into_iter().chain(services.iter().filter(has_it)).map(|own| &own.name).collect();
    given.iter().find(|((service, target), _)| names.contains(&service) && mount.is_at(target)).map(|(_, own)| own)
}

fn is_file(mount: &Mount, data_paths: &[DataPath]) -> bool {
    let is_at = |own: &&DataPath| own.mounts.iter().any(|(_, target)| mount.is_at(target));
    data_paths.iter().filter(is_at).any(|own| mount.source.ends_with(&file_volume("", Path::new(&own.path))))
}

/// Returns the name under which a group has the data of a mount. A host path gets its name from its node.
fn volume_of(stack: &str, mount: &Mount, data_paths: &[DataPath]) -> Option<String> {
    let path = &mount.bind.project_path;
    match data_paths.iter().find(|own| own.path == *path) {
        Some(own) if own.found == Found::File => Some(file_volume(stack, Path::new(path))),
        Some(_) => Some(folder_volume(stack, Path::new(path))),
        None => mount.host_path().is_none().then(|| mount.source.clone()),
    }
}
