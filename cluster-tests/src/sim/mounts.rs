//! The mounts of a simulated container, with those that only its node knows.

use std::path::Path;

use rswarm_types::assignment::AssignedTask;
use rswarm_types::spec::{Mount, MountKind, path_name};

use crate::sequences::Image;

/// Returns the paths that an image declares with `VOLUME`.
pub fn image_volumes(image: &str) -> Vec<String> {
    let known = Image::ALL.into_iter().find(|known| image.contains(known.name()));
    known.and_then(Image::volume).map(str::to_owned).into_iter().collect()
}

/// Returns a task's mounts, each with its name on the host's disk as its source. Mirrors `RealHost::local_spec`.
pub fn of_task(task: &AssignedTask) -> Vec<Mount> {
    let spec = &task.spec;
    let mut mounts = spec.task.container.mounts.clone();
    for mount in mounts.iter_mut().filter(|mount| mount.is_named_volume()) {
        mount.source = spec.volume_name(mount, task.service, task.slot).unwrap_or_else(|| mount.source.clone());
    }
    for target in image_volumes(&spec.task.container.image) {
        if mounts.iter().all(|mount| mount.target != target) {
            mounts.push(Mount { target, ..Mount::default() });
        }
    }
    for mount in mounts.iter_mut().filter(|mount| mount.kind == MountKind::Volume && mount.source.is_empty()) {
        mount.source = match spec.unnamed_prefix(task.slot) {
            Some(prefix) => prefix + &path_name(Path::new(&mount.target)),
            None => private(task, &mount.target),
        };
    }
    mounts
}

/// Returns a name for data that no other task can find. Like a folder's, it starts with a slash, so no node lists it.
pub fn private(task: &AssignedTask, path: &str) -> String {
    format!("/tasks/{}{path}", task.id)
}

/// Returns a path as it is after a folder was renamed.
pub fn renamed(path: &str, from: &str, to: &str) -> String {
    if Path::new(path).starts_with(from) { path.replacen(from, to, 1) } else { path.to_owned() }
}
