//! Writes the records of stacks and of their data when a cluster reaches feature level 6. No task restarts for that.
//!
//! Level 5 keeps these facts in labels and in the names of volumes. Only this file reads them from there.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_types::level::{DATA_LEVEL, RECORD_LEVEL};
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{BindOptions, Mount, STACK_LABEL, ServiceSpec, folder_volume, is_project_volume};
use rswarm_types::stack::{FolderState, Meaning, ProjectOrigin};
use rswarm_types::task::{Slot, Task};
use rswarm_types::volume::VolumeLocation;

use super::Draft;
use super::locations::has_started;
use super::stack_record::{home_in_label, listed, note_folder};
use crate::State;

impl State {
    /// Returns the state with the records that it has, or will get at feature level 6. So commands pass the same checks
    /// during an upgrade.
    #[must_use]
    pub fn with_records(&self) -> Self {
        let Some(cluster) = self.cluster().filter(|_| self.level() < RECORD_LEVEL) else { return self.clone() };
        let mut draft = Draft::scratch(self);
        if self.level() < DATA_LEVEL {
            draft.locate_all();
        }
        draft
            .state
            .put_cluster(rswarm_types::cluster::Cluster { feature_level: RECORD_LEVEL, ..cluster.as_ref().clone() });
        draft.write_first_records();
        draft.state
    }
}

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
        for location in old.volume_locations().filter(|one| one.is_unnamed()) {
            self.first_unnamed_volume(&old, location);
        }
        // Level 5 remembers a home without folders as a use of the root folder.
        old.locations_of("/").for_each(|one| self.state.locations.remove(&crate::locations::key(one)));
        self.refresh_stacks();
        self.tolerate_running();
    }

    fn first_stack(&mut self, old: &State, name: &str) {
        let (mut stack, members) = (self.own_stack(name), old.members(name));
        let (mut folders, volumes): (Vec<&VolumeLocation>, Vec<_>) =
            old.volume_locations().filter(|one| one.stack == name).partition(|one| one.volume.starts_with('/'));
        folders.order_by_key(|one| one.at);
        let host = |node: rswarm_types::NodeId| old.host_of(node).unwrap_or(node);
        stack.home =
            members.iter().find_map(|own| home_in_label(&own.spec)).or(folders.last().map(|one| one.node)).map(host);
        stack.uses_home = !folders.is_empty();
        let is_of_project = |one: &&VolumeLocation| {
            is_project_volume(name, &one.volume) || old.locations_of(&one.volume).any(VolumeLocation::is_unnamed)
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

    /// Reads the path of an image's `VOLUME` from the name of its volume. A name with a hash does not tell it, so the
    /// next start records that volume.
    fn first_unnamed_volume(&mut self, old: &State, location: &VolumeLocation) {
        let Some(report) = old.location(&location.volume, "", Slot::Node(location.node)) else { return };
        let Some(name) = location.volume.strip_prefix(&format!("{}.{}.", location.service, location.slot)) else {
            return;
        };
        let has_hash =
            name.rsplit_once('-').is_some_and(|(_, end)| end.len() == 8 && u32::from_str_radix(end, 16).is_ok());
        let is_kept = old.user_of(location).is_none_or(|user| user.spec.keeps_unnamed_volumes());
        if has_hash || !is_kept || matches!(location.slot, Slot::Node(_)) {
            return;
        }
        let labels = [(STACK_LABEL.to_owned(), report.stack.clone())].into();
        let spec = ServiceSpec { name: location.service.clone(), labels, ..ServiceSpec::default() };
        let (mut data, target) = (self.own_data(&spec), format!("/{}", name.replace('.', "/")));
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
