//! Writes the records of stacks and of their data when a cluster reaches feature level 6. No task restarts for that.
//!
//! Level 5 keeps these facts in labels and in the names of volumes. Only this file reads them from there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{
    BindOptions, Mount, MountKind, STACK_LABEL, ServiceSpec, folder_volume, is_project_volume, path_name,
};
use rswarm_types::stack::{FolderState, Meaning, ProjectOrigin};
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::{Data, VolumeLocation};

use crate::State;
use crate::apply::Draft;
use crate::apply::locations::has_started;
use crate::apply::stack_record::{home_in_label, listed, note_folder};

impl Draft {
    pub(super) fn write_first_records(&mut self) {
        let old = self.state.clone();
        let of_services = old.services().filter_map(|service| service.spec.stack());
        let names: BTreeSet<&str> =
            of_services.chain(old.volume_locations().map(|one| one.stack.as_str())).collect_tree();
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            self.first_stack(&old, name);
        }
        for service in old.services() {
            self.first_data(&old, service);
        }
        for location in old.volume_locations().filter(|one| one.data() == Data::Unnamed) {
            self.first_unnamed_volume(&old, location);
        }
        for (service, uses) in uses_of_removed(&old) {
            self.first_data_of_removed(&old, service, &uses);
        }
        // Level 5 remembers a home without folders as a use of the root folder.
        old.locations_of("/").for_each(|one| self.state.locations.remove(&crate::locations::key(one)));
        self.refresh_stacks();
        self.tolerate_running();
    }

    fn first_stack(&mut self, old: &State, name: &str) {
        let (mut stack, members) = (self.own_stack(name), old.members(name));
        let (mut folders, volumes): (Vec<&VolumeLocation>, Vec<_>) =
            old.volume_locations().filter(|one| one.stack == name).partition(|one| one.data() == Data::Folder);
        folders.order_by_key(|one| one.at);
        let host = |node: rswarm_types::NodeId| old.host_of(node).unwrap_or(node);
        stack.home =
            members.iter().find_map(|own| home_in_label(&own.spec)).or(folders.last().map(|one| one.node)).map(host);
        stack.uses_home = !folders.is_empty();
        let is_of_project = |one: &&VolumeLocation| {
            is_project_volume(name, &one.volume)
                || old.locations_of(&one.volume).any(|other| other.data() == Data::Unnamed)
        };
        if stack.uses_home || volumes.iter().any(is_of_project) {
            stack.meaning = Meaning::Compose;
        }
        stack.services = members.iter().map(|own| listed(&own.spec)).collect();

        let source = old.deploys_of(name).pop().and_then(|deploy| deploy.source.clone()).unwrap_or_default();
        let is_file = |path: &str| {
            source.mounted.get(path.trim_start_matches("./")).is_some_and(|kind| kind == "file" || kind == "data")
        };
        folders.retain(|one| Some(host(one.node)) == stack.home);
        let used = folders.iter().map(|one| Mount {
            source: one.volume.clone(),
            bind: BindOptions { project_path: one.storage.clone(), ..BindOptions::default() },
            ..Mount::default()
        });
        for mount in used.chain(members.iter().flat_map(|own| own.spec.task.container.mounts.clone())) {
            note_folder(&mut stack, &mount, is_file(&mount.bind.project_path), true);
        }
        for folder in &mut stack.folders {
            folder.is_written = folders.iter().any(|one| one.has_run && one.volume == folder.source);
            if old.has_data_in(&folder_volume(name, Path::new(&folder.path))) {
                folder.state = FolderState::Volume;
            }
        }
        let of_folder = stack.folders.first().and_then(|own| own.source.strip_suffix(own.path.trim_start_matches('.')));
        let folder = Some(source.folder.as_str()).filter(|folder| !folder.is_empty()).or(of_folder);
        stack.origin = folder.map(|folder| ProjectOrigin { folder: folder.to_owned(), ..ProjectOrigin::default() });
        self.put_stack(stack);
    }

    fn first_data(&mut self, old: &State, service: &Service) {
        let spec = &service.spec;
        let started = old.tasks_of_service(service.id).filter(|task| has_started(task));
        let mut sources =
            spec.volume_names(service.id, Slot::Number(1)).into_iter().chain(spec.written_folders().map(str::to_owned));
        if let Some(task) = started.max_by_key(|task| (task.spec_version, task.has_run(), task.created)) {
            self.record_start(task);
        } else if sources.any(|name| old.location(&name, &spec.name, Slot::Number(1)).is_some_and(|one| one.has_run)) {
            // A service that is scaled to 0 has no tasks.
            self.record_start(&Task { spec: spec.clone(), ..Task::default() });
        }
        // Level 5 does not know the `VOLUME`s of images. Until the next start, any path may be one.
        let mut data = self.own_data(spec);
        data.paths.iter_mut().for_each(|path| path.is_declared = spec.is_compose());
        self.put_service_data(data);
    }

    /// Records the named volumes and the folders that a removed service had at its last start.
    fn first_data_of_removed(&mut self, old: &State, service: &str, uses: &[&VolumeLocation]) {
        let reports = uses.iter().filter_map(|one| old.report_on(&one.volume, one.node));
        let mut stacks = uses.iter().copied().chain(reports).map(|one| &one.stack);
        let Some(stack) = stacks.find(|stack| service.starts_with(&format!("{stack}_"))) else { return };
        // A stack that runs without this service has pruned it.
        if !old.members(stack).is_empty() {
            return;
        }
        let mut data = self.own_data(&member(service, stack));
        let is_outdated = |one: &VolumeLocation| {
            one.left.is_none() && uses.iter().any(|other| other.slot == one.slot && other.at > one.at)
        };
        for path in uses.iter().filter(|one| !is_outdated(one)).map(|one| at_unknown_path(stack, one)) {
            if !data.paths.contains(&path) {
                data.paths.push(path);
            }
        }
        self.put_service_data(data);
    }

    /// Records an image's `VOLUME`. If the volume's name does not tell its path, the next start records it.
    fn first_unnamed_volume(&mut self, old: &State, location: &VolumeLocation) {
        let Some(report) = old.report_on(&location.volume, location.node) else { return };
        let Some(name) = location.volume.strip_prefix(&format!("{}.{}.", location.service, location.slot)) else {
            return;
        };
        let is_kept = old.user_of(location).is_none_or(|user| user.spec.keeps_unnamed_volumes());
        if !is_kept || matches!(location.slot, Slot::Node(_)) {
            return;
        }
        let Some(target) = path_of_name(name) else { return };
        let spec = member(&location.service, &report.stack);
        let mut data = self.own_data(&spec);
        if data.at(&target).is_none() && old.user_of(location).is_none_or(|user| user.spec.mount_at(&target).is_none())
        {
            let mount = Mount { source: spec.unnamed_volume_at(&target), target, ..Mount::default() };
            data.paths.push(DataPath { kind: DataKind::Unnamed, mount, is_declared: true });
            self.put_service_data(data);
        }
    }

    /// Lets services that already share their data start again. `status` reports them.
    fn tolerate_running(&mut self) {
        let state = self.state.clone();
        for service in state.services().filter(|service| !service.removing && state.is_guarded(&service.spec)) {
            let mut data = self.own_data(&service.spec);
            for twin in state.twins(service) {
                data.agree(Consent { risk: Risk::OldSecondWriter, ..twin.obstacle.consent });
            }
            self.put_service_data(data);
        }
    }
}

fn member(service: &str, stack: &str) -> ServiceSpec {
    let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
    ServiceSpec { name: service.to_owned(), labels, ..ServiceSpec::default() }
}

/// Returns the named volumes and the folders that removed services have written, by service.
fn uses_of_removed(old: &State) -> BTreeMap<&str, Vec<&VolumeLocation>> {
    let mut found: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for one in old.volume_locations().filter(|one| one.has_run && !one.is_guest) {
        let is_recorded = old.indexes.service_names.contains_key(&one.service) || one.data() == Data::Unnamed;
        if !is_recorded && one.volume != "/" {
            found.entry(&one.service).or_default().push(one);
        }
    }
    found
}

fn at_unknown_path(stack: &str, location: &VolumeLocation) -> DataPath {
    let mut mount = Mount { source: location.volume.clone(), target: crate::UNKNOWN_PATH.into(), ..Mount::default() };
    let kind = match location.data() {
        Data::Folder => {
            (mount.kind, mount.bind.project_path) = (MountKind::Bind, location.storage.clone());
            if location.storage.is_empty() { DataKind::Host } else { DataKind::Project }
        }
        _ if is_project_volume(stack, &location.volume) => DataKind::Project,
        _ => DataKind::Named,
    };
    DataPath { kind, mount, is_declared: false }
}

/// Undoes [`path_name`]. That function writes a dot for each slash, dot and space, so this tries all of them until the
/// name's hash fits.
pub(crate) fn path_of_name(name: &str) -> Option<String> {
    /// Limits the search to 3⁸ paths.
    const DOTS_MAX: usize = 8;
    let is_hash = |end: &str| end.len() == 8 && u32::from_str_radix(end, 16).is_ok();
    let Some((stem, _)) = name.rsplit_once('-').filter(|(_, end)| is_hash(end)) else {
        return Some(format!("/{}", name.replace('.', "/")));
    };
    let mut parts = stem.split('.');
    let mut paths = vec![format!("/{}", parts.next()?)];
    for part in parts.take(DOTS_MAX) {
        paths = paths.iter().flat_map(|start| ['/', '.', ' '].map(|sign| format!("{start}{sign}{part}"))).collect();
    }
    paths.into_iter().find(|path| path_name(Path::new(path)) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_unnamed_volume_tells_its_path() {
        for path in ["/var/lib/mysql", "/home/node/.n8n", "/.cache", "/etc/nginx/conf.d", "/my files", "/data_"] {
            assert_eq!(path_of_name(&path_name(Path::new(path))).as_deref(), Some(path));
        }
        assert_eq!(path_of_name(&path_name(Path::new("/a@b"))), None);
    }
}
