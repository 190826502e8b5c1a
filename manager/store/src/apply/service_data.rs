//! Keeps the record of the data that each path of a service has had, and the user's consents to change it.

use std::sync::Arc;

use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::{DROPPED_VOLUME_LEVEL, RECORD_LEVEL};
use rswarm_types::service::Service;
use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk, ServiceData, accepted_paths};
use rswarm_types::spec::{Healthcheck, Mount, STACK_LABEL, ServiceMode, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::task::{Task, TaskStatus};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::VolumeLocation;

use super::Draft;
use super::locations::has_started;
use crate::gate::{UNKNOWN_PATH, mounts_anywhere};

impl Draft {
    /// Records the data of a task that is about to be stored, when it starts and when it has become healthy.
    pub(super) fn follow_task_data(&mut self, task: &Task) {
        let has_data = !task.spec.task.container.mounts.is_empty()
            || !task.status.image_volumes.is_empty()
            || self.state.data_of(&task.spec).is_some();
        if !has_data || !has_started(task) || self.state.level() < RECORD_LEVEL {
            return;
        }
        self.follow_task_paths(task);
        if task.spec.is_one_off() {
            self.note_written_folders(&task.spec);
            if self.state.task(task.id).is_none_or(|old| !has_started(old)) {
                self.record_job(task);
            }
            return;
        }
        let is_news = self.state.task(task.id).is_none_or(|old| !has_started(old) || old.has_run() != task.has_run());
        let is_news = is_news || self.was_stopped_at_start(task);
        if is_news && (self.is_current(task) || self.state.data_of(&task.spec).is_none() || self.is_latest_run(task)) {
            self.record_start(task);
        }
    }

    /// Records the project's folders and volumes that a one-off job writes, unless the stack already has them on record.
    fn record_job(&mut self, task: &Task) {
        let Some(stack) = self.state.stack_of(&task.spec).map(|own| own.name.clone()) else { return };
        let (service, known) = (ServiceData::name_for_jobs(&stack), self.state.data_of_jobs(&stack).cloned());
        let mut data = known.unwrap_or_else(|| ServiceData { service, stack: stack.clone(), ..ServiceData::default() });
        for new in paths_of(task, &data) {
            // External volumes and those of `run --volume` lack the stack's label.
            let label = task.spec.mount_at(&new.mount.target).and_then(|mount| mount.volume.labels.get(STACK_LABEL));
            let is_in_files = self.own_stack(&stack).mount_backups.iter().any(|own| own.path == new.mount.source);
            let is_own = match new.kind {
                DataKind::Project => true,
                DataKind::Named => label == Some(&stack),
                DataKind::Host => is_in_files,
                _ => false,
            };
            let is_same = |old: &DataPath| {
                old.mount.source == new.mount.source
                    || crate::volumes::is_instance_of(&old.mount.source, &new.mount.source)
            };
            if is_own && !self.state.data_of_stack(&stack).iter().any(|other| other.paths.iter().any(is_same)) {
                data.paths.push(new);
            }
        }
        self.put_service_data(data);
    }

    /// Records the existing volumes of stopped services that have never started here, as after a takeover. A new image
    /// may come before their first start, so the stack's backups must already cover them.
    pub(super) fn record_stopped_services(&mut self, stack: &str) {
        if self.state.stack(stack).is_none_or(|own| own.backup.is_empty()) {
            return;
        }
        let state = self.state.clone();
        for service in state.members(stack).into_iter().filter(|own| own.is_stopped() && !own.spec.mode.is_global()) {
            if state.data_of(&service.spec).is_some_and(|data| !data.paths.is_empty()) {
                continue;
            }
            let all = &service.spec.task.container.mounts;
            let is_inside = |inner: &Mount, outer: &Mount| {
                !inner.is_at(&outer.target) && std::path::Path::new(&inner.target).starts_with(&outer.target)
            };
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.task.container.mounts.retain(|mount| {
                mount.is_plain_volume()
                    && state.reports_of(&mount.source).count() == 1
                    && state.locations_of(&mount.source).all(|one| !one.has_run)
                    // The gate would take data inside a recorded path for a new mount.
                    && !all.iter().any(|other| !other.read_only && is_inside(other, mount))
            });
            if !spec.task.container.mounts.is_empty() {
                self.record_start(&Task { spec: Arc::new(spec), ..Task::default() });
            }
        }
    }

    /// Records the paths at which stopped services bring data from Docker, given as `SERVICE:/PATH`. No node reports
    /// a folder, or the `VOLUME`s of an image without a task, so only the takeover knows them.
    pub(super) fn record_taken_over(&mut self, stack: &str, names: &[String]) {
        let state = self.state.clone();
        for service in state.members(stack).into_iter().filter(|own| own.is_stopped() && !own.spec.mode.is_global()) {
            let mut paths = accepted_paths(names, &service.spec);
            let is_missing = |mount: &&Mount| {
                matches!(DataKind::of(&service.spec, mount), Some(DataKind::Named | DataKind::Project))
                    && !paths.iter().any(|path| mount.is_at(path))
            };
            let missing: Vec<&Mount> = service.spec.task.container.mounts.iter().filter(is_missing).collect();
            // The gate would take data inside a recorded path for a new mount.
            paths.retain(|path| !missing.iter().any(|inner| std::path::Path::new(&inner.target).starts_with(path)));
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.task.container.mounts.retain(|mount| paths.iter().any(|path| mount.is_at(path)));
            // Until the first start, any of these paths may be a `VOLUME` of the image.
            let image_volumes = paths.into_iter().map(str::to_owned).collect();
            let status = TaskStatus { image_volumes, ..TaskStatus::default() };
            self.record_start(&Task { spec: Arc::new(spec), status, ..Task::default() });
        }
    }

    /// Records the data of a service that this entry has rolled back, if no task will start to do so. Call this after
    /// [`Self::accept_data`].
    pub(super) fn follow_rollback(&mut self, name: &str) {
        let Some(service) = self.state.service_named(name).cloned() else { return };
        let is_idle = service.is_stopped() || service.spec.mode == ServiceMode::Replicated { replicas: 0 };
        if is_idle && service.spec_version == self.index {
            self.record_returned_data(&service.spec);
        }
    }

    /// Records the earlier data to which a rollback has returned a service. Otherwise, backups, moves and save points
    /// would follow the abandoned data until the next start.
    pub(super) fn record_returned_data(&mut self, spec: &Arc<ServiceSpec>) {
        let Some(mut data) = self.state.data_of(spec).cloned() else { return };
        let returned = self.returned_paths(spec, &data);
        // The record must keep the data that nobody has agreed to leave, because the gate reads it.
        if returned.is_empty() || !self.state.other_data(spec).is_empty() {
            return;
        }
        data.paths.retain(|path| path.kind == DataKind::Temporary || spec.mount_at(&path.mount.target).is_some());
        for new in returned {
            data.left.retain(|left| left.mount != new.mount);
            match data.paths.iter_mut().find(|known| known.mount.is_at(&new.mount.target)) {
                // Only a start shows the `VOLUME`s of the image.
                Some(known) => *known = DataPath { is_declared: known.is_declared, ..new },
                None => data.paths.push(new),
            }
        }
        self.put_service_data(data);
    }

    /// Returns the paths at which a spec mounts existing data that is not on record. A save point would wait forever
    /// for the backup of missing data.
    fn returned_paths(&self, spec: &Arc<ServiceSpec>, data: &ServiceData) -> Vec<DataPath> {
        let mut others = paths_of(&Task { spec: Arc::clone(spec), ..Task::default() }, data);
        others
            .retain(|new| data.at(&new.mount.target).is_none_or(|old| old.mount.data_name() != new.mount.data_name()));
        let (mut returned, missing): (Vec<_>, Vec<_>) = others.into_iter().partition(|path| self.was_used(spec, path));
        // The gate would take data inside a recorded path for a new mount.
        returned.retain(|outer| {
            missing.iter().all(|inner| !std::path::Path::new(&inner.mount.target).starts_with(&outer.mount.target))
        });
        returned
    }

    /// Returns whether the data behind a path may be there from an earlier task.
    fn was_used(&self, spec: &ServiceSpec, path: &DataPath) -> bool {
        match path.kind {
            DataKind::Temporary => false,
            DataKind::Host | DataKind::Foreign => true,
            DataKind::Project if !path.mount.is_named_volume() => {
                let mut folders = self.state.stack_of(spec).into_iter().flat_map(|stack| &stack.folders);
                folders.any(|folder| folder.is_written && folder.path == path.mount.bind.project_path)
            }
            DataKind::Named | DataKind::Unnamed | DataKind::Project => {
                self.state.volumes_behind(path).iter().any(|name| self.state.has_data_in(name))
            }
        }
    }

    /// Returns whether a task that is about to be stored may have accepted writes.
    fn has_served(&self, task: &Task) -> bool {
        task.has_run() || self.was_stopped_at_start(task)
    }

    /// Returns whether the order to stop has overtaken the report that a container runs. Such a container has worked
    /// until its end, unless it waited for a health check. A project's task reports its PID while it waits.
    fn was_stopped_at_start(&self, task: &Task) -> bool {
        let was_unreported = |old: &Arc<Task>| old.status.state < TaskState::Running && old.status.pid == 0;
        task.status.state == TaskState::Shutdown
            && task.status.exit_code.is_some()
            && task.spec.task.container.healthcheck.as_ref().is_none_or(Healthcheck::is_disabled)
            && self.state.task(task.id).is_some_and(was_unreported)
    }

    fn is_current(&self, task: &Task) -> bool {
        self.state.service(task.service).is_some_and(|own| own.spec_version == task.spec_version)
    }

    /// Returns whether a task of an earlier version has the service's latest data: a deploy has overtaken its start.
    /// A restarted task must not undo what a later version has recorded.
    fn is_latest_run(&self, task: &Task) -> bool {
        let is_later = |other: &Arc<Task>| other.spec_version > task.spec_version && has_started(other);
        self.has_served(task) && !self.state.tasks_of_service(task.service).any(is_later)
    }

    pub(super) fn record_start(&mut self, task: &Task) {
        let spec = &task.spec;
        let mut data = self.own_data(spec);
        let (present, has_served) = (paths_of(task, &data), self.has_served(task));
        // A task that never becomes healthy serves nobody, so the service can still return to its earlier data.
        if has_served {
            self.drop_replaced(task, &present, &mut data);
        }
        // The consents are meant for the present version.
        if has_served && self.is_current(task) {
            self.use_consents(task, &mut data);
            // The consent to lose an anonymous volume ends with that mount.
            let is_temporary =
                |path: &str| present.iter().any(|own| own.kind == DataKind::Temporary && own.mount.is_at(path));
            data.consents.retain(|consent| consent.risk != Risk::Temporary || is_temporary(&consent.path));
        }
        if has_served || data.image.is_empty() {
            (data.image, data.program) = (spec.task.container.image.clone(), spec.program());
        }
        for new in present {
            match data.paths.iter_mut().find(|old| old.mount.is_at(&new.mount.target)) {
                Some(old) if has_served => {
                    // The task still has the volume of a dropped `VOLUME`. An unchanged `up` must not take it away.
                    let is_kept = old.is_declared && old.kind == DataKind::Unnamed && old.mount == new.mount;
                    let is_declared = new.is_declared || is_kept && self.state.level() >= DROPPED_VOLUME_LEVEL;
                    *old = DataPath { is_declared, ..new };
                }
                Some(_) => {}
                None => data.paths.push(new),
            }
        }
        self.put_service_data(data);
    }

    /// Removes the paths that a task no longer has. Data that it has left without consent stays on record.
    fn drop_replaced(&self, task: &Task, present: &[DataPath], data: &mut ServiceData) {
        let spec = &task.spec;
        let is_mounted = |old: &DataPath| {
            spec.mount_at(&old.mount.target).is_some_and(|now| now.data_name() == old.mount.data_name())
        };
        let is_found = |old: &DataPath| old.mount.is_at(UNKNOWN_PATH) && mounts_anywhere(spec, &old.mount.source);
        let returned: Vec<DataPath> = data.left.extract_if(.., |old| is_mounted(old) || is_found(old)).collect();
        for obstacle in self.state.other_data(spec) {
            // The user has gone back to the earlier data, as `status` advises, and so gives up what came between.
            let is_return = returned.iter().any(|old| old.mount.is_at(&obstacle.consent.path));
            if is_return && self.state.level() >= SAFE_DEFAULTS_LEVEL {
                continue;
            }
            for old in data.paths.iter().filter(|old| old.mount.is_at(&obstacle.consent.path) && !is_found(old)) {
                if old.kind != DataKind::Temporary && !data.stack.is_empty() && !data.left.contains(old) {
                    data.left.push(old.clone());
                }
            }
        }
        data.paths.retain(|old| is_mounted(old) || present.iter().any(|new| new.mount.is_at(&old.mount.target)));
    }

    /// Ends the consents that hold only once, when the last of the service's tasks has started with them.
    fn use_consents(&mut self, task: &Task, data: &mut ServiceData) {
        if !data.consents.iter().any(|consent| consent.risk.is_taken_once()) {
            return;
        }
        for consent in data.consents.iter().filter(|consent| consent.risk == Risk::OtherNode) {
            self.accept_present_node(&task.spec, &consent.path);
        }
        let is_behind = |other: &Arc<Task>| {
            let is_misplaced = other.node.and_then(|id| self.state.node(id)).is_none_or(|node| !task.spec.allows(node));
            !other.has_run() || other.spec_version != task.spec_version || is_misplaced
        };
        let mut others =
            self.state.tasks_of_service(task.service).filter(|other| other.slot != task.slot && other.is_live());
        if !others.any(is_behind) {
            data.consents.retain(|consent| !consent.risk.is_taken_once());
        }
    }

    /// Ends the report that a path's earlier data is on another node.
    fn accept_present_node(&mut self, spec: &ServiceSpec, path: &str) {
        let Some(mount) = spec.mount_at(path) else { return };
        let is_meant = |one: &&VolumeLocation| {
            one.left.is_some() && one.service == spec.name && crate::volumes::is_instance_of(&mount.source, &one.volume)
        };
        for location in self.state.volume_locations().filter(is_meant).cloned().collect::<Vec<_>>() {
            self.state.locations.put(VolumeLocation { left: None, had_data: false, ..location });
        }
    }

    /// Gives a new service the record of a removed one with the same image, as after a rename with `--prune`.
    pub(super) fn inherit_data(&mut self, spec: &ServiceSpec) {
        let Some(stack) =
            self.state.stack_of(spec).filter(|_| self.state.data_of(spec).is_none() && !spec.is_one_off())
        else {
            return;
        };
        let mut former = self.state.data_of_stack(&stack.name);
        former.retain(|old| {
            old.program.split(' ').next() == Some(spec.image_name())
                && !stack.lists(&old.service)
                && self.state.service_named(&old.service).is_none()
        });
        // A service whose profile is off is not listed either, so a rename needs more: common data, or this very deploy.
        let is_mounted = |path: &DataPath| {
            !path.mount.source.is_empty()
                && spec.mount_at(&path.mount.target).is_some_and(|own| own.source == path.mount.source)
        };
        let is_pruned = |name: &String| {
            self.state
                .services_labelled_with_stack(&stack.name)
                .any(|own| own.spec.name == *name && own.meta.version == self.index)
        };
        if former.iter().any(|old| old.paths.iter().any(is_mounted)) {
            former.retain(|old| old.paths.iter().any(is_mounted));
        } else {
            former.retain(|old| is_pruned(&old.service) && old.program == spec.program());
        }
        if former.len() > 1 {
            former.retain(|old| old.program == spec.program());
        }
        if let [old] = former[..] {
            let old = old.clone();
            self.state.drop_service_data(&old.service);
            self.put_service_data(ServiceData { service: spec.name.clone(), ..old });
        }
    }

    /// Stores the consents that a user's command gives for a service: the values of `--accept-data`, and in mounts that
    /// the user has written, the new names of volumes.
    pub(super) fn accept_data(&mut self, name: &str, values: &[String], has_new_mounts: bool) {
        let Some(service) = self.state.service_named(name).cloned() else { return };
        let spec = &service.spec;
        if spec.is_one_off() || values.is_empty() && self.state.data_of(spec).is_none() {
            return;
        }
        let mut data = self.own_data(spec);
        let needed = self.needed_consents(&service);
        // A consent must not wait for a later loss that the user never saw.
        data.consents.retain(|consent| !consent.risk.is_taken_once() || needed.contains(consent));
        for replacement in self.state.replacements(spec) {
            if has_new_mounts && replacement.is_renamed_volume(spec) {
                data.agree(replacement.consent());
            }
        }
        for path in accepted_paths(values, spec) {
            let is_meant = |consent: &&Consent| std::path::Path::new(&consent.path) == std::path::Path::new(path);
            needed.iter().filter(is_meant).for_each(|consent| data.agree(consent.clone()));
            data.left.retain(|old| !old.mount.is_at(path));
            self.accept_present_node(spec, path);
        }
        self.put_service_data(data);
    }

    /// Returns all consents that would make a difference for a service now, including those that it has.
    fn needed_consents(&self, service: &Service) -> Vec<Consent> {
        let (spec, mut state) = (&service.spec, self.state.clone());
        let data = ServiceData { consents: Vec::new(), ..self.own_data(spec) };
        let mut needed = Vec::new();
        for path in &data.paths {
            if path.is_declared && data.image != spec.task.container.image {
                needed.push(Consent::new(&path.mount.target, Risk::OtherImage, &spec.task.container.image));
            }
            // The consent to a change of this data must not silence its finding after a rollback.
            let stays =
                !spec.keeps_unnamed_volumes() && spec.mount_at(&path.mount.target).is_none_or(Mount::is_anonymous);
            if path.kind == DataKind::Temporary && stays {
                needed.push(Consent::new(&path.mount.target, Risk::Temporary, ""));
            }
        }
        state.put_service_data(data);
        let waiting = state.tasks_of_service(service.id).filter(|task| task.is_live() && !task.has_run());
        needed.extend(
            waiting
                .filter_map(|task| state.moved_volume(&task.spec, &task.status.image_volumes))
                .map(|obstacle| obstacle.consent),
        );
        needed.extend(state.obstacles(service).into_iter().map(|obstacle| obstacle.consent));
        needed.extend(state.twins(service).into_iter().map(|twin| twin.obstacle.consent));
        if state.level() >= SAFE_DEFAULTS_LEVEL {
            let slots = (1..=spec.tasks_at_most().clamp(1, crate::SLOTS_MAX)).map(Slot::Number);
            needed.extend(slots.flat_map(|slot| state.excluded_data(service, slot)).map(|tether| tether.consent()));
        }
        needed
    }

    /// Forgets the data of a removed service that no longer exists. Outside stacks, a folder counts only while its
    /// location is known, which limits the number of records.
    pub(super) fn forget_missing_data(&mut self, service: &str) {
        let Some(old) = self.state.service_data.get(service).map(|row| Arc::clone(&row.record)) else { return };
        let mut data = ServiceData::clone(&old);
        data.left.retain(|path| self.state.exists(&old, path));
        if self.state.service_named(service).is_none() {
            let is_located =
                |path: &DataPath| self.state.locations_of(&path.mount.source).any(|one| one.service == service);
            data.paths.retain(|path| {
                self.state.exists(&old, path)
                    && (!old.stack.is_empty() || path.mount.is_named_volume() || is_located(path))
            });
            let has_data = !data.paths.is_empty();
            data.consents.retain(|consent| has_data && !consent.risk.is_taken_once());
        }
        self.put_service_data(data);
    }

    /// Forgets these deleted volumes in the records of removed services. Otherwise, a save point would wait for a new,
    /// empty volume with the same name, and take its backup for the old image's data.
    pub(super) fn forget_released(&mut self, volumes: &[String], are_deleted: bool) {
        let state = self.state.clone();
        let is_released = |path: &DataPath| {
            volumes.iter().any(|name| crate::volumes::is_instance_of(path.mount.volume_source(), name))
                && state.volumes_behind(path).iter().all(|name| volumes.contains(name))
        };
        for old in state.all_service_data().filter(|data| state.service_named(&data.service).is_none()) {
            let is_saved = state.stack(&old.stack).is_some_and(|stack| !stack.backup.is_empty());
            // The leader would manage the data of one-off jobs again at once.
            let ends = |path: &DataPath| old.is_of_jobs() || are_deleted && is_saved && path.mount.is_named_volume();
            let mut data = old.clone();
            data.paths.retain(|path| !(ends(path) && is_released(path)));
            self.put_service_data(data);
        }
    }

    pub(super) fn own_data(&self, spec: &ServiceSpec) -> ServiceData {
        self.state.data_of(spec).cloned().unwrap_or_else(|| ServiceData {
            service: spec.name.clone(),
            stack: spec.stack().unwrap_or_default().to_owned(),
            ..ServiceData::default()
        })
    }

    /// Stores a record, or removes it if it is empty.
    pub(super) fn put_service_data(&mut self, data: ServiceData) {
        let is_empty = data.paths.is_empty() && data.left.is_empty() && data.consents.is_empty();
        let known = self.state.service_data.get(&data.service);
        if known.map_or(is_empty, |known| *known.record == data) {
            return;
        }
        // The gate may let tasks through now.
        if known.is_none_or(|known| known.record.consents != data.consents) && !data.consents.is_empty() {
            self.changed.policies = true;
            self.changed.services.extend(self.state.service_named(&data.service).map(|service| service.id));
        }
        self.touch_stack(&data.stack);
        if is_empty {
            self.state.drop_service_data(&data.service);
        } else {
            self.state.put_service_data(data);
        }
    }
}

/// Returns the paths that a task has for writing, including the `VOLUME`s of its image.
fn paths_of(task: &Task, known: &ServiceData) -> Vec<DataPath> {
    let (spec, declared) = (&task.spec, &task.status.image_volumes);
    let is_free = |path: &&String| {
        spec.mount_at(path).is_none() && spec.task.container.files.iter().all(|file| file.path() != **path)
    };
    let of_image = declared.iter().filter(is_free).map(|path| Mount { target: path.clone(), ..Mount::default() });
    let mut paths = Vec::new();
    for mut mount in spec.task.container.mounts.iter().cloned().chain(of_image) {
        let Some(mut kind) = DataKind::of(spec, &mount) else { continue };
        let unnamed = known.at(&mount.target).filter(|old| old.kind == DataKind::Unnamed);
        if kind == DataKind::Unnamed {
            // The node may mount the volume of another service here.
            if !spec.task.container.host.volumes_from.is_empty() {
                continue;
            }
            mount.source = spec.unnamed_volume_at(&mount.target);
        } else if unnamed.is_some_and(|old| old.mount.source == mount.source) {
            kind = DataKind::Unnamed;
        }
        mount.volume.labels.clear();
        mount.volume.options.clear();
        paths.push(DataPath { kind, is_declared: declared.iter().any(|path| mount.is_at(path)), mount });
    }
    paths
}
