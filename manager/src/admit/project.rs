//! Tells a project from another one of its name, and recognises it under a new name.

use std::path::Path;

use rswarm_store::State;
use rswarm_types::command::StackChange;
use rswarm_types::service_data::{DataKind, DataPath, accepted_paths};
use rswarm_types::spec::{Mount, MountKind, ServiceSpec};
use rswarm_types::stack::{FolderState, StackRecord};
use rswarm_types::{Refusal, shell};

/// Refuses a name that a project has only from its folder, if it leads to another project's data, or away from its own.
pub(super) fn check_name(before: &State, after: &State, change: &StackChange) -> Result<(), Refusal> {
    let Some(project) = change.project.as_ref().filter(|project| !project.is_named) else { return Ok(()) };
    // The deploy of a renamed project leaves no record if its ports clash with those under its old name.
    let new = after.stack(&change.name);
    let name = &change.name;
    let has_data = |stack: &StackRecord| !before.data_of_stack(&stack.name).is_empty() || !stack.folders.is_empty();
    if let Some(old) = before.stack(name).filter(|old| has_data(old) || !before.members(name).is_empty()) {
        let Some(origin) = old.origin.as_ref().filter(|origin| !origin.is_same_folder(&project.origin)) else {
            return Ok(());
        };
        if new.is_none_or(|new| is_same_project(old, new)) {
            return Ok(());
        }
        let host = if origin.host.is_empty() { String::new() } else { format!(" on {}", origin.host) };
        return Err(Refusal::Conflict(format!(
            "stack {name} belongs to the project in {}{host}, which has other services or images\n       \
             give this project its own name with -p NAME; or, if it is the same project: rswarm up -p {name}",
            origin.folder
        )));
    }
    for old in project.vanished.iter().filter_map(|other| before.stack(other)).filter(|old| has_data(old)) {
        let Some(origin) = &old.origin else { continue };
        if origin.is_same_folder(&project.origin)
            || new.is_some_and(|new| is_same_project(old, new) && has_same_paths(before, after, old, new))
        {
            return Err(Refusal::Conflict(format!(
                "this project was in {}, and its data belongs to stack {1}\n       \
                 to go on with that data: rswarm up -p {1}\n       \
                 to keep that name for good, add `name: {1}` to the file; a new stack without its volumes needs -p {name}",
                origin.folder, old.name
            )));
        }
    }
    Ok(())
}

/// Refuses a project's folder that another stack has, whatever their names. A running task follows a renamed folder, so
/// the paths do not show that.
pub(super) fn check_folders(before: &State, after: &State, change: &StackChange) -> Result<(), Refusal> {
    let Some((project, new)) = change.project.as_ref().zip(after.stack(&change.name)) else { return Ok(()) };
    if !before.members(&new.name).is_empty() {
        return Ok(());
    }
    for old in before.stacks().filter(|old| old.name != new.name && old.home == new.home) {
        let Some(origin) = &old.origin else { continue };
        let is_renamed = project.vanished.contains(&old.name)
            && (origin.is_same_folder(&project.origin) || origin.identity.is_empty() && is_same_project(old, new));
        for folder in old.folders.iter().filter(|folder| folder.is_written) {
            let (path, name) = (&folder.path, &old.name);
            let mut own = new.folders.iter().filter(|own| own.state != FolderState::Volume);
            if !own.any(|own| own.source == folder.source || is_renamed && own.path == *path) {
                continue;
            }
            if folder.state == FolderState::Volume {
                return Err(Refusal::Conflict(format!(
                    "{path} is outdated, because its data has moved to volume {}\n       \
                     go on with that data: rswarm up -p {name}; or return to the old data: rswarm stack rm --forget {name}",
                    old.volume_of(folder)
                )));
            }
            if is_renamed && !before.members(name).is_empty() {
                return Err(Refusal::Conflict(format!(
                    "stack {name} already runs on {path}, from before the project's folder was renamed\n       \
                     update it with -p {name}, or first: rswarm down -p {name}"
                )));
            }
        }
    }
    Ok(())
}

/// Refuses a new folder at the project's path, such as a fresh clone, if the data was in the earlier one.
pub(super) fn check_replaced(before: &State, change: &StackChange) -> Result<(), Refusal> {
    let Some(project) = change.project.as_ref().filter(|project| !project.relocates) else { return Ok(()) };
    let Some(old) = before.stack(&change.name).and_then(|stack| stack.origin.as_ref()) else { return Ok(()) };
    if !project.vanished.contains(&change.name) || old.folder != project.origin.folder {
        return Ok(());
    }
    let mut flags = Vec::new();
    for spec in change.services.iter().map(|listed| &listed.spec) {
        let accepted = accepted_paths(&change.accept_data, spec);
        for DataPath { kind, mount, .. } in before.data_of(spec).into_iter().flat_map(|data| &data.paths) {
            let was_inside = *kind == DataKind::Project && Path::new(&mount.source).starts_with(&old.folder);
            if was_inside && !accepted.iter().any(|path| mount.is_at(path)) {
                flags.push(format!("--accept-data {}", shell::word(&mount.target)));
            }
        }
    }
    flags.dedup();
    if flags.is_empty() {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "{} is a new folder, but stack {} has written its data in the earlier one\n       \
         put that folder back; or move its data here, and add: --force-recreate {}",
        old.folder,
        change.name,
        flags.join(" ")
    )))
}

/// Returns whether one project has all services of the other, with the same images. A copy may have other profiles.
fn is_same_project(one: &StackRecord, other: &StackRecord) -> bool {
    let [one, other] = [one, other].map(|stack| -> Vec<(&str, &str)> {
        // The names of services and of built images start with that of the stack.
        let listed = stack.services.iter();
        listed
            .map(|own| (own.name.trim_start_matches(&stack.name), own.image_name.trim_start_matches(&stack.name)))
            .collect()
    });
    one.iter().all(|service| other.contains(service)) || other.iter().all(|service| one.contains(service))
}

/// Returns whether a new stack has the same kinds of data at the same paths as an old one. A folder loses its identity
/// when it moves to another file system.
fn has_same_paths(before: &State, after: &State, old: &StackRecord, new: &StackRecord) -> bool {
    let members = after.members(&new.name);
    let has_path = |spec: &ServiceSpec, path: &DataPath| match spec.mount_at(&path.mount.target) {
        Some(mount) => DataKind::of(spec, mount) == Some(path.kind),
        None => path.kind == DataKind::Unnamed || path.mount.is_at(rswarm_store::UNKNOWN_PATH),
    };
    let mut paths =
        before.data_of_stack(&old.name).into_iter().filter(|data| !data.is_of_jobs()).flat_map(|data| &data.paths);
    paths.all(|path| members.iter().any(|own| has_path(&own.spec, path)))
        && old.folders.iter().all(|folder| new.folders.iter().any(|own| own.path == folder.path))
}

/// Refuses a folder that a stack would begin to write in the wrong place: in a passing copy of its project, as in CI, or
/// where another stack has its data.
pub(super) fn check_new_folders(before: &State, after: &State, change: &StackChange) -> Result<(), Refusal> {
    let Some((project, stack)) = change.project.as_ref().zip(after.stack(&change.name)) else { return Ok(()) };
    let known = before.stack(&stack.name).map_or(&[][..], |old| &old.folders);
    for spec in change.services.iter().map(|listed| &listed.spec) {
        let accepted = accepted_paths(&change.accept_data, spec);
        for mount in spec.task.container.mounts.iter().filter(|mount| !mount.read_only) {
            let (path, source) = (&mount.bind.project_path, Path::new(&mount.source));
            let is_known = known.iter().any(|folder| folder.path == *path || source.starts_with(&folder.source));
            if path.is_empty() || is_known || accepted.iter().any(|path| mount.is_at(path)) {
                continue;
            }
            let has_it = |other: &&StackRecord| {
                let writes = other.folders.iter().any(|own| own.is_written && own.source == mount.source);
                writes && other.home == stack.home && !before.members(&other.name).is_empty()
            };
            let original = stack.origin.as_ref().filter(|origin| !origin.is_same_folder(&project.origin));
            let problem = match (before.stacks().find(has_it), original) {
                (Some(other), _) => {
                    format!("stack {} writes {path} too\n       give this stack its own folder", other.name)
                }
                (None, Some(original)) if source.starts_with(&project.origin.folder) => format!(
                    "the data of {path} would be in this copy of the project\n       deploy this change once from {}, or use a volume",
                    original.folder
                ),
                (None, _) => continue,
            };
            return Err(Refusal::Conflict(format!(
                "service {}: {problem}\n       to go on anyway, add: --accept-data {}",
                spec.name,
                shell::word(&mount.target)
            )));
        }
    }
    Ok(())
}

/// Refuses a new writable mount around a folder that has become a volume. Nodes see only the marks of the mounted folder
/// and of its parents.
pub(super) fn check_outer_folders(before: &State, after: &State, change: &StackChange) -> Result<(), Refusal> {
    let deployed = change.services.iter().filter_map(|listed| after.service_named(&listed.spec.name));
    for spec in deployed.map(|service| &*service.spec).filter(|spec| spec.is_compose() && !spec.is_one_off()) {
        let accepted = accepted_paths(&change.accept_data, spec);
        for mount in spec.task.container.mounts.iter().filter(|own| own.kind == MountKind::Bind && !own.read_only) {
            let is_same = |old: &Mount| {
                let path = &old.bind.project_path;
                !old.read_only && (old.source == mount.source || !path.is_empty() && *path == mount.bind.project_path)
            };
            let present = before.service_named(&spec.name).and_then(|old| old.spec.mount_at(&mount.target));
            let recorded = before.data_of(spec).and_then(|data| data.at(&mount.target)).map(|old| &old.mount);
            if present.or(recorded).is_some_and(is_same) || accepted.iter().any(|path| mount.is_at(path)) {
                continue;
            }
            if let Some(problem) = after.stacks().find_map(|stack| outdated_inside(stack, spec, mount)) {
                return Err(Refusal::Conflict(format!(
                    "service {}: {problem}\n       to go on anyway, add: --accept-data {}",
                    spec.name,
                    shell::word(&mount.target)
                )));
            }
        }
    }
    Ok(())
}

/// Describes an outdated folder of a stack that a mount shows to the container. Mounts above the stack's project do not
/// count, because file managers and monitors need them.
fn outdated_inside(stack: &StackRecord, spec: &ServiceSpec, mount: &Mount) -> Option<String> {
    let root = &stack.origin.as_ref()?.folder;
    if root.is_empty() || !Path::new(&mount.source).starts_with(root) {
        return None;
    }
    stack.folders.iter().filter(|folder| folder.state == FolderState::Volume).find_map(|folder| {
        let inner = Path::new(&folder.source).strip_prefix(&mount.source).ok()?;
        let target = Path::new(&mount.target).join(inner);
        let mut between = target.ancestors().take(inner.components().count());
        let is_hidden = between.any(|path| spec.mount_at(&path.to_string_lossy()).is_some());
        (!is_hidden && !inner.as_os_str().is_empty()).then(|| {
            let volume = stack.volume_of(folder);
            let data = if spec.stack() == Some(stack.name.as_str()) { folder.path.as_str() } else { "that volume" };
            format!(
                "{} contains the outdated {}, whose data has moved to volume {volume}\n       also mount {data} at {}",
                mount.source,
                inner.display(),
                target.display()
            )
        })
    })
}
