//! Makes a spec agree with the records: the stack's present home, its folders, and the service's unnamed volumes.
//!
//! Every spec passes through here when it enters the state, and again when a record changes. So the scheduler, groups,
//! drains and backups need only specs, and no client or rollback can bring an outdated fact back.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_types::service_data::{DataKind, DataPath, ServiceData};
use rswarm_types::spec::{
    ARCHIVE_ROOT, BindOptions, COMPOSE_LABEL, FOREVER, Mount, MountKind, STACK_LABEL, ServiceSpec, VolumeOptions,
};
use rswarm_types::stack::{FolderBind, FolderState, ProjectFolder, StackRecord};

use crate::State;

impl State {
    /// Returns the spec as the records want it. Settling it again changes nothing.
    pub(crate) fn settled(&self, given: &Arc<ServiceSpec>) -> Arc<ServiceSpec> {
        let stack = self.stack_of(given).filter(|stack| given.is_compose() || !stack.folders.is_empty());
        if stack.is_none() && given.task.container.mounts.iter().all(|mount| mount.bind.volume.is_empty()) {
            return Arc::clone(given);
        }
        let mut spec = ServiceSpec::clone(given);
        for mount in &mut spec.task.container.mounts {
            settle_mount(stack, given.name_in_files(), mount);
        }
        if let Some(stack) = stack.filter(|_| given.is_compose()) {
            follow_home(stack, &mut spec);
            let mut mounts = given.task.container.mounts.iter().chain(&spec.task.container.mounts);
            if mounts.any(|mount| !mount.bind.project_path.is_empty()) {
                self.tie_to_home(&mut spec);
            }
            if let Some(data) = self.data_of(given) {
                name_unnamed_volumes(data, &mut spec);
            }
        }
        if spec == **given { Arc::clone(given) } else { Arc::new(spec) }
    }

    /// Keeps a service with folders of its project on the home, until groups decide where these folders are.
    fn tie_to_home(&self, spec: &mut ServiceSpec) {
        let Some(constraint) = spec.home_constraint() else { return };
        let mut folders = spec.task.container.mounts.iter().filter(|mount| !mount.bind.project_path.is_empty());
        if folders.any(|mount| self.group_of_volume(&mount.bind.volume).is_none()) {
            if !spec.is_at_home() {
                spec.task.placement.constraints.push(constraint);
            }
        } else if self.home_need(spec).is_none() {
            spec.task.placement.constraints.retain(|other| *other != constraint);
        }
    }

    /// Names something that would keep a service on its stack's home, apart from folders that can move.
    pub fn home_need(&self, spec: &ServiceSpec) -> Option<String> {
        let host_network = self.find_network("host").map(|network| network.id.to_string()).unwrap_or_default();
        let has_partner = !spec.task.container.host.leader.is_empty() || !self.sidecars_of(spec).is_empty();
        let others = [
            (has_partner, "the files of a sidecar"),
            (spec.mode.is_global(), "one folder for all its tasks"),
            (spec.has_fixed_address() && !spec.endpoint.ports.is_empty(), "the ports of its fixed address"),
        ];
        let other = others.into_iter().find(|(applies, _)| *applies).map(|(_, need)| need.to_owned());
        spec.host_need(&host_network).or(other)
    }
}

/// Points the label and the constraint for the home to the record's node.
fn follow_home(stack: &StackRecord, spec: &mut ServiceSpec) {
    let Some((home, old)) = stack.home.zip(spec.home_constraint()) else { return };
    spec.labels.insert(COMPOSE_LABEL.to_owned(), home.to_string());
    let new = spec.home_constraint().unwrap_or_default();
    for constraint in spec.task.placement.constraints.iter_mut().filter(|constraint| **constraint == old) {
        constraint.clone_from(&new);
    }
}

/// Points the mount of a project's folder to the present place of its data.
pub(crate) fn settle_mount(stack: Option<&StackRecord>, service: &str, mount: &mut Mount) {
    if let Some(bind) = stack.and_then(|stack| returned_bind(stack, service, mount)) {
        *mount = bind;
    }
    mount.bind.volume.clear();
    let Some(stack) = stack.filter(|_| mount.kind == MountKind::Bind) else { return };
    if let Some(folder) = stack.folders.iter().find(|folder| folder.path == mount.bind.project_path) {
        mount.source.clone_from(&folder.source);
    }
    let mut managed = stack.folders.iter().filter(|folder| folder.state != FolderState::Plain);
    let Some((folder, inner)) = managed.find_map(|folder| Some((folder, path_inside(folder, mount)?))) else { return };
    let volume = stack.volume_of(folder);
    if folder.state == FolderState::InPlace {
        mount.bind.volume = volume;
        return;
    }
    let subpath = if folder.is_file { ARCHIVE_ROOT.to_owned() } else { inner.display().to_string() };
    let labels = [(STACK_LABEL.to_owned(), stack.name.clone())].into();
    (mount.kind, mount.source, mount.bind) = (MountKind::Volume, volume, BindOptions::default());
    mount.volume = VolumeOptions { no_copy: true, labels, subpath, ..VolumeOptions::default() };
}

/// Returns whether a mount of a folder's volume has replaced a bind mount. A deployer can write the same form, and a path
/// inside may be a link to anywhere, so such a path must be on record.
pub(crate) fn stands_for_folder(stack: &StackRecord, folder: &ProjectFolder, mount: &Mount) -> bool {
    let VolumeOptions { no_copy, labels, subpath, .. } = &mount.volume;
    let is_known = |bind: &FolderBind| path_inside(folder, &bind.mount).is_some_and(|own| own == Path::new(subpath));
    mount.kind == MountKind::Volume
        && mount.source == stack.volume_of(folder)
        && *no_copy
        && labels.get(STACK_LABEL) == Some(&stack.name)
        && (folder.is_file || subpath.is_empty() || folder.binds.iter().any(is_known))
}

/// Returns the bind mount that replaces the mount of a volume, if its folder has returned to its path.
fn returned_bind(stack: &StackRecord, service: &str, mount: &Mount) -> Option<Mount> {
    let has_returned = |folder: &&ProjectFolder| folder.state == FolderState::InPlace && !folder.binds.is_empty();
    let folder = stack.folders.iter().filter(has_returned).find(|folder| stands_for_folder(stack, folder, mount))?;
    let inner = Path::new(if folder.is_file { "" } else { &mount.volume.subpath });
    let join = |outer: &str| Path::new(outer).join(inner).components().as_path().display().to_string();
    let own = folder.binds.iter().find(|bind| bind.service == service && bind.mount.target == mount.target);
    // A mount that no deploy has made gets its options from the next one.
    let mut bind = own.unwrap_or(&folder.binds[0]).mount.bind.clone();
    if !bind.project_path.is_empty() {
        bind.project_path = join(&folder.path);
    }
    let (source, target, read_only) = (join(&folder.source), mount.target.clone(), mount.read_only);
    Some(Mount { kind: MountKind::Bind, source, target, read_only, bind, ..Mount::default() })
}

/// Returns the rest of a mount's path, if it is the folder or lies inside it. Swarm's meaning knows only host paths.
pub(crate) fn path_inside(folder: &ProjectFolder, mount: &Mount) -> Option<PathBuf> {
    let (own, outer) = match mount.bind.project_path.as_str() {
        "" => (mount.source.as_str(), &folder.source),
        path => (path, &folder.path),
    };
    Some(Path::new(own).strip_prefix(outer).ok()?.to_owned())
}

/// Mounts the recorded unnamed volumes by their names, wherever the service mounts nothing else.
fn name_unnamed_volumes(data: &ServiceData, spec: &mut ServiceSpec) {
    let keeps = spec.keeps_unnamed_volumes();
    let container = &mut spec.task.container;
    for DataPath { mount: known, is_declared, .. } in data.paths.iter().filter(|path| path.kind == DataKind::Unnamed) {
        let is_taken = container.mounts.iter().any(|mount| mount.is_at(&known.target))
            || container.files.iter().any(|file| known.is_at(&file.path()));
        if keeps && *is_declared && !is_taken {
            container.mounts.push(Mount { target: known.target.clone(), ..Mount::default() });
        }
        let Some(mount) = container.mounts.iter_mut().find(|mount| mount.is_at(&known.target)) else { continue };
        if keeps && mount.is_anonymous() {
            mount.source.clone_from(&known.source);
            mount.volume.labels.insert(STACK_LABEL.to_owned(), data.stack.clone());
            spec.task.placement.volume_wait.get_or_insert(FOREVER);
        } else if !keeps && mount.source == known.source {
            // `service update` sends the name back, but overlapping tasks cannot have this volume.
            mount.source.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::parse::parse_mount;

    use super::*;

    #[test]
    fn only_a_recorded_path_inside_a_folder_becomes_a_bind_mount_again() {
        let bind = |inner: &str| {
            let mut mount = parse_mount(&format!("type=bind,src=/srv/shop/inbox{inner},dst=/in")).unwrap();
            mount.bind.project_path = format!("./inbox{inner}");
            mount
        };
        let stack = |state| {
            let binds = vec![FolderBind { service: "shop_app".into(), mount: bind("/known") }];
            let (path, source) = ("./inbox".into(), "/srv/shop/inbox".into());
            let folder = ProjectFolder { path, source, state, binds, ..ProjectFolder::default() };
            StackRecord { name: "shop".into(), folders: vec![folder], ..StackRecord::default() }
        };
        for (inner, kind) in [("", MountKind::Bind), ("/known", MountKind::Bind), ("/link", MountKind::Volume)] {
            let mut mount = bind(inner);
            settle_mount(Some(&stack(FolderState::Away)), "shop_other", &mut mount);
            assert_eq!(mount.kind, MountKind::Volume);
            settle_mount(Some(&stack(FolderState::InPlace)), "shop_other", &mut mount);
            assert_eq!(mount.kind, kind, "{inner}");
        }
    }
}
