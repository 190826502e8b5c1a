//! Tells a project from another one of its name, and recognises it under a new name.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::command::StackChange;
use rswarm_types::service::Service;
use rswarm_types::service_data::accepted_paths;
use rswarm_types::spec::{Mount, MountKind, ServiceSpec};
use rswarm_types::stack::StackRecord;
use rswarm_types::{Refusal, shell};

/// Refuses a name that a project has only from its folder, if it leads to another project's data.
pub(super) fn check_name(before: &State, after: &State, change: &StackChange) -> Result<(), Refusal> {
    let Some(project) = change.project.as_ref().filter(|project| !project.is_named) else { return Ok(()) };
    let name = &change.name;
    let Some(old) = before.stack(name).filter(|old| has_data(before, old) || !before.members(name).is_empty()) else {
        return Ok(());
    };
    let Some(origin) = old.origin.as_ref().filter(|origin| !origin.is_same_folder(&project.origin)) else {
        return Ok(());
    };
    if after.stack(name).is_none_or(|new| is_same_project(old, new)) {
        return Ok(());
    }
    let host = if origin.host.is_empty() { String::new() } else { format!(" on {}", origin.host) };
    Err(Refusal::Conflict(format!(
        "stack {name} belongs to the project in {}{host}, which has other services or images\n       \
         give this project its own name with -p NAME; or, if it is the same project: rswarm up -p {name}",
        origin.folder
    )))
}

/// A stopped database counts as a writer, because nothing checks its folder when it starts again.
fn has_database(spec: &ServiceSpec) -> bool {
    spec.task
        .container
        .mounts
        .iter()
        .any(|mount| !mount.bind.project_path.is_empty() && spec.may_have_database_in(mount))
}

fn has_data(state: &State, stack: &StackRecord) -> bool {
    !state.data_of_stack(&stack.name).is_empty() || !stack.folders.is_empty()
}

/// Returns whether a stack has services or volumes. Without them, a user who deletes its folder has removed all of it.
fn outlives_folder(state: &State, stack: &StackRecord) -> bool {
    let mut paths = state.data_of_stack(&stack.name).into_iter().flat_map(|data| &data.paths);
    !state.members(&stack.name).is_empty() || paths.any(|path| !state.volumes_behind(path).is_empty())
}

/// Returns the warnings about a project's name and folders.
pub fn warnings(before: &State, after: &State, change: &StackChange) -> Vec<String> {
    let folders = misplaced_folders(before, after, change).into_iter();
    let folders = folders.map(|folder| format!("service {}: {}", folder.spec.name, folder.problem));
    renamed(before, after, change).into_iter().chain(folders).collect()
}

/// Returns advice if a project becomes a new stack only because its folder has another name.
pub(super) fn renamed(before: &State, after: &State, change: &StackChange) -> Option<String> {
    let project =
        change.project.as_ref().filter(|project| !project.is_named && before.members(&change.name).is_empty())?;
    // The new name may have a record from an earlier attempt. It then only matters that the old stack still runs.
    let is_left = |old: &&StackRecord| {
        old.name != change.name
            && has_data(before, old)
            && (before.stack(&change.name).is_none() || !before.members(&old.name).is_empty())
    };
    let mut candidates = project.vanished.iter().filter_map(|other| before.stack(other)).filter(is_left);
    candidates.find_map(|old| {
        let origin = old.origin.as_ref()?;
        // A folder loses its identity when it moves to another file system.
        let is_alike = after.stack(&change.name).is_some_and(|new| is_same_project(old, new));
        let is_it = origin.is_same_folder(&project.origin) || is_alike && outlives_folder(before, old);
        is_it.then(|| format!(
            "this project looks like stack {0}, whose folder {1} is gone; to go on with that stack and its data, use -p {0}, or add `name: {0}` to the file",
            old.name, origin.folder
        ))
    })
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
            && (origin.is_same_folder(&project.origin) || is_same_project(old, new));
        for folder in old.folders.iter().filter(|folder| folder.is_written) {
            let (path, name) = (&folder.path, &old.name);
            let mut own = new.folders.iter().filter(|own| !own.state.is_volume());
            if !own.any(|own| own.source == folder.source || is_renamed && own.path == *path) {
                continue;
            }
            if folder.state.is_volume() {
                return Err(Refusal::Conflict(format!(
                    "{path} is outdated, because its data has moved to volume {}\n       \
                     go on with that data: rswarm up -p {name}; or return to the old data: rswarm stack rm --forget {name}",
                    old.volume_of(folder)
                )));
            }
            if is_renamed
                && before.members(name).iter().any(|service| !service.is_stopped() || has_database(&service.spec))
            {
                return Err(still_running(name, path));
            }
        }
        if is_renamed && !project.is_named {
            let running = before.members(&old.name).into_iter().filter(|service| !service.is_stopped());
            let theirs = written_volumes(running);
            if let Some(volume) = written_volumes(after.members(&new.name)).intersection(&theirs).next() {
                return Err(still_running(&old.name, &format!("volume {volume}")));
            }
        }
        // The database's own folder may have another name too.
        let has_one = |state: &State, stack: &str| state.members(stack).iter().any(|own| has_database(&own.spec));
        let is_moved = is_renamed && origin.is_same_folder(&project.origin);
        if is_moved && !project.is_named && has_one(before, &old.name) && has_one(after, &new.name) {
            return Err(still_running(&old.name, "the project's data"));
        }
    }
    Ok(())
}

fn written_volumes<'a>(services: impl IntoIterator<Item = &'a Arc<Service>>) -> BTreeSet<&'a str> {
    let mounts = services.into_iter().flat_map(|service| service.spec.named_volumes());
    mounts.filter(|mount| !mount.read_only).map(|mount| mount.source.as_str()).collect()
}

fn still_running(stack: &str, data: &str) -> Refusal {
    Refusal::Conflict(format!(
        "stack {stack} already runs on {data}, from before the project's folder was renamed\n       \
         update it with -p {stack}, or first: rswarm down -p {stack}"
    ))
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

/// A folder that a stack begins to write where another stack has its data, or in a passing copy of its project, as in CI.
struct MisplacedFolder<'a> {
    spec: &'a ServiceSpec,
    mount: &'a Mount,
    is_second_database: bool,
    problem: String,
}

/// Refuses a database on the folder of another stack's database. Twins need the same command or a usual path.
pub(super) fn check_shared_database(before: &State, after: &State, change: &StackChange) -> Result<(), Refusal> {
    let Some(folder) = misplaced_folders(before, after, change).into_iter().find(|it| it.is_second_database) else {
        return Ok(());
    };
    Err(Refusal::Conflict(format!(
        "service {}: {}, and two databases can destroy that data\n       give this stack its own folder\n       \
         to go on anyway, add: --accept-data {}",
        folder.spec.name,
        folder.problem,
        shell::word(&folder.mount.target)
    )))
}

fn misplaced_folders<'a>(before: &State, after: &State, change: &'a StackChange) -> Vec<MisplacedFolder<'a>> {
    let mut found = Vec::new();
    let Some((project, stack)) = change.project.as_ref().zip(after.stack(&change.name)) else { return found };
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
            let other = before.stacks().find(has_it);
            let problem = match (other, original) {
                (Some(other), _) => format!("stack {} writes {path} too", other.name),
                (None, Some(original)) if source.starts_with(&project.origin.folder) => {
                    format!("the data of {path} will be in this copy of the project, and not in {}", original.folder)
                }
                (None, _) => continue,
            };
            let is_second_database = other.is_some() && spec.may_have_database_in(mount);
            found.push(MisplacedFolder { spec, mount, is_second_database, problem });
        }
    }
    found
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
    stack.folders.iter().filter(|folder| folder.state.is_volume()).find_map(|folder| {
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
