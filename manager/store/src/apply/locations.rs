//! Keeps the record of where each named volume is: from the assignment of its first task, until its node reports that
//! it is gone.

use std::collections::BTreeSet;

use rswarm_types::NodeId;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::{DATA_LEVEL, RECORD_LEVEL};
use rswarm_types::node::NodeDescription;
use rswarm_types::sort::SortExt;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::units::TimestampMs;
use rswarm_types::volume::{Data, HELD_VOLUMES_MAX, Origin, VolumeGroup, VolumeLocation};

use super::Draft;
use crate::locations::{OTHERS_MAX, key, rank};

/// Returns whether a task may have written. It does so before its first health check has passed.
pub(super) fn has_started(task: &Task) -> bool {
    task.has_run()
        || task.status.exit_code.is_some()
        || [TaskState::Starting, TaskState::Complete].contains(&task.status.state)
}

pub(super) fn is_on_its_node(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && !task.status.state.is_terminal()
}

impl Draft {
    /// Follows a task that is about to be stored.
    pub(super) fn locate_task(&mut self, task: &Task) {
        if let Some(node) = task.node.filter(|_| has_started(task)) {
            self.locate_unnamed(task, node);
        }
        let has_place = !task.spec.task.container.mounts.is_empty() || task.spec.is_at_home();
        if !has_place || task.is_attachment() || self.state.level() < DATA_LEVEL {
            return;
        }
        let before = self.state.task(task.id);
        let (was_there, had_started) = before.map_or((false, false), |old| (is_on_its_node(old), has_started(old)));
        let mates = self.state.tasks_of_slot(task.service, task.slot).filter(|mate| mate.id != task.id);
        let survivor = mates.filter(|mate| mate.is_live() && is_on_its_node(mate) && has_started(mate)).last().cloned();
        if has_started(task) && !had_started && (task.is_live() || survivor.is_none()) {
            self.note_start(task, self.at, true);
        } else if is_on_its_node(task) != was_there {
            self.note_claim(task);
        }
        // A replacement is stopped again if the node of its predecessor comes back.
        if let Some(survivor) = survivor.filter(|mate| !task.is_live() && mate.created < task.created) {
            self.note_start(&survivor, self.at, false);
        }
        if self.state.level() >= SAFE_DEFAULTS_LEVEL {
            self.note_disks(task);
        }
    }

    /// Records whether a task's data is on its node's own disk. The node has looked before it reports that the task runs.
    fn note_disks(&mut self, task: &Task) {
        let Some(node) = task.node.filter(|_| task.is_live() && has_started(task)) else { return };
        for mount in task.spec.task.container.mounts.iter().filter(|mount| task.spec.has_slots_own(mount)) {
            let is_on_own_disk = task.status.is_on_own_disk(mount);
            let name = mount.host_path().cloned().or_else(|| task.spec.volume_name(mount, task.service, task.slot));
            let Some(volume) = name.filter(|_| is_on_own_disk.is_some() || task.has_run()) else { continue };
            let (service, slot) = (task.spec.name.clone(), task.slot);
            let known = self.state.location(&volume, &service, slot).filter(|known| known.node == node).cloned();
            // The spec does not show a disk inside a system folder, so the task's start has not recorded it.
            let new =
                || VolumeLocation { volume, service, slot, node, at: self.at, has_run: true, ..Default::default() };
            if let Some(location) = known.or_else(|| (is_on_own_disk == Some(true)).then(new)) {
                self.state.locations.put(VolumeLocation { is_on_own_disk, ..location });
            }
        }
    }

    fn new_locations(&self, task: &Task, at: TimestampMs) -> Vec<VolumeLocation> {
        let Some(node) = task.node else { return Vec::new() };
        let (slot, force_update) = (task.slot, task.spec.task.force_update);
        let new =
            VolumeLocation { service: task.spec.name.clone(), slot, node, at, force_update, ..Default::default() };
        let mut volumes = task.spec.located_volumes(task.service, slot);
        // If a task mounts a volume twice, the writable mount counts.
        volumes.sort_by_key(|(name, mount)| (name.clone(), mount.read_only));
        volumes.dedup_by_key(|(name, _)| name.clone());
        let volumes = volumes.into_iter().map(|(volume, mount)| VolumeLocation {
            volume,
            is_guest: mount.read_only,
            ..new.clone()
        });
        let stack = task.spec.stack().filter(|_| task.spec.is_at_home()).unwrap_or_default();
        // Until stacks have records, the root folder stands for devices and ports, so that the home outlives `down`.
        let root =
            (self.state.level() < RECORD_LEVEL && !stack.is_empty() && task.spec.written_folders().next().is_none())
                .then_some("/");
        let folders =
            task.spec.written_folders().chain(root).filter(|_| !task.spec.mode.is_global() || !stack.is_empty()).map(
                |path| {
                    let mount = task.spec.task.container.mounts.iter().find(|mount| mount.source == path);
                    let storage = mount.map(|mount| mount.bind.project_path.clone()).unwrap_or_default();
                    VolumeLocation { volume: path.to_owned(), stack: stack.to_owned(), storage, ..new.clone() }
                },
            );
        volumes.chain(folders).collect()
    }

    /// Records the volumes that a task has used before its spec had their names.
    pub(super) fn locate_new_volumes(&mut self, task: &Task) {
        for new in self.new_locations(task, self.at).into_iter().filter(|_| has_started(task)) {
            if self.state.location(&new.volume, &new.service, new.slot).is_none() {
                let owner = self.state.group_of_volume(&new.volume).and_then(|group| group.owner);
                self.state.locations.put(VolumeLocation { has_run: true, node: owner.unwrap_or(new.node), ..new });
            }
        }
    }

    /// Claims the node of a task for its new volumes, or gives it up if the task has ended without a start.
    pub(super) fn note_claim(&mut self, task: &Task) {
        for new in self.new_locations(task, self.at) {
            let known = self.state.location(&new.volume, &new.service, new.slot);
            if let Some(known) = known.filter(|known| known.has_run).cloned() {
                // A task that moved and then never became ready has served nobody, so the slot still needs its old data.
                let has_failed =
                    [TaskState::Failed, TaskState::Shutdown].contains(&task.status.state) && !task.has_run();
                let has_moved = known.node == new.node && known.at >= task.created && has_started(task);
                if let Some(node) = known.left.filter(|_| has_failed && has_moved) {
                    self.state.locations.put(VolumeLocation { node, left: None, had_data: false, ..known });
                }
                continue;
            }
            // An orphaned task may have started without a report.
            if is_on_its_node(task) {
                self.state.locations.put(new);
            } else if task.status.state != TaskState::Orphaned && known.is_some_and(|known| known.node == new.node) {
                self.state.locations.remove(&key(&new));
            }
        }
    }

    /// Records that a task uses its volumes on its node. With `may_leave`, also records the data that it lacks there.
    pub(super) fn note_start(&mut self, task: &Task, at: TimestampMs, may_leave: bool) {
        for mut new in self.new_locations(task, at) {
            let (state, node) = (&self.state, new.node);
            let is_here =
                |other: &VolumeLocation| state.host_of(other.node).unwrap_or(other.node) == node || other.node == node;
            let mut all = state.candidates(&new.volume, &task.spec, task.slot);
            all.retain(|other| other.has_run);
            let own = all.iter().copied().find(|other| key(other) == key(&new));
            new.is_on_own_disk = own.and_then(|own| own.is_on_own_disk);
            all.retain(|other| other.service != new.service || other.slot != new.slot);
            // Another service that still has the data elsewhere is reported as a split instead. A reader succeeds nobody.
            let ended: Vec<_> = all.iter().copied().filter(|other| !new.is_guest && !state.is_in_use(other)).collect();
            let writers = ended.iter().copied().filter(|other| !other.is_guest || other.left.is_some());
            // A predecessor that has left the data has written its own since.
            let stray = writers
                .clone()
                .find(|other| other.left.is_some() && !is_here(other) && own.is_none_or(|own| own.at < other.at));
            let former =
                stray.or(own).or(writers.max_by_key(|other| (is_here(other), rank(other, &task.spec, task.slot))));
            let is_forced = own.is_some_and(|own| own.force_update < new.force_update);
            let is_replaced = |other: &&&VolumeLocation| {
                other.slot == new.slot && (is_here(other) || is_forced) || Some(**other) == stray
            };
            let replaced: Vec<_> = ended.iter().filter(is_replaced).map(|other| key(other)).collect();
            let hosts = all.iter().copied().chain(own).filter(|other| !other.is_guest);
            // A writer that has outlived the other service is no longer its guest.
            let is_settled = own.is_some_and(|own| is_here(own) && own.left.is_none());
            let is_away = |other: &VolumeLocation| {
                other.service != new.service
                    && !replaced.contains(&key(other))
                    && (!is_settled || state.is_in_use(other))
            };
            // Without any earlier service, the data is where a container or a user has put it.
            let reports = state.reports_of(&new.volume);
            let oldest =
                reports.take(if own.is_none() && all.is_empty() { OTHERS_MAX } else { 0 }).min_by_key(|other| other.at);
            let misses_report = oldest.is_some_and(|other| !is_here(other) && other.at < task.created);
            let reads_the_data = new.is_guest && hosts.clone().any(is_here);
            new.is_guest |= misses_report || !hosts.clone().any(is_here) && hosts.clone().any(is_away);
            match former.filter(|_| !reads_the_data) {
                Some(former) if former.is_on_own_disk == Some(false) => {}
                // A managed volume comes along with its task.
                Some(former) if !is_here(former) && may_leave && state.group_of_volume(&new.volume).is_none() => {
                    new.left = Some(former.node);
                    new.had_data =
                        state.locations_of(&new.volume).any(|other| is_here(other) && other.at < task.created);
                }
                Some(former) if is_here(former) && former.left.is_some() && !is_forced => {
                    (new.left, new.had_data, new.at) = (former.left, former.had_data, former.at);
                }
                _ => {}
            }
            replaced.iter().for_each(|key| self.state.locations.remove(key));
            self.state.locations.put(VolumeLocation { has_run: true, ..new });
        }
    }

    /// Takes the list of volumes from a node's description.
    pub(super) fn locate_reported(&mut self, node: NodeId, description: &NodeDescription) {
        self.follow_rejoin(node, &description.former);
        let is_usable = |held: &&Vec<_>| held.len() <= HELD_VOLUMES_MAX && self.state.level() >= DATA_LEVEL;
        let Some(held) = description.volumes.as_ref().filter(is_usable) else { return };
        let names: BTreeSet<&String> = held.iter().map(|volume| &volume.name).collect();
        let former = description.former.iter().filter(|former| self.state.host_of(**former) == Some(node));
        let known: Vec<_> = former.chain([&node]).flat_map(|id| self.state.locations.on_node(*id)).collect();
        // The list may be older than a task's new volume, so only a volume from an earlier list can be gone.
        let reported = known.iter().filter(|location| location.is_report()).map(|location| &location.volume);
        let gone: BTreeSet<&String> = reported.filter(|name| !names.contains(name)).collect();
        for location in &known {
            if gone.contains(&location.volume) || location.is_report() && location.node != node {
                self.state.locations.remove(&key(location));
            } else {
                self.state.locations.put(VolumeLocation { node, ..location.clone() });
            }
        }
        for one in held {
            let (volume, slot, covered) = (one.name.clone(), Slot::Node(node), one.covered.clone());
            let at = self.state.report_on(&volume, node).map_or(self.at, |known| known.at);
            self.state.locations.put(VolumeLocation {
                volume,
                slot,
                node,
                at,
                covered,
                containers: one.containers.clone(),
                stack: one.stack.clone(),
                storage: one.storage.clone(),
                ..Default::default()
            });
        }
        let tasks: Vec<_> = self.state.tasks_on_node(node).filter(|task| task.spec.is_compose()).cloned().collect();
        tasks.iter().for_each(|task| self.locate_unnamed(task, node));
        self.forget_oldest(
            self.state.locations.on_node(node).into_iter().filter(|one| one.data() == Data::Folder).collect(),
        );
        // Tasks that wait for this node are free now.
        self.changed.policies |= !gone.is_empty();
        for user in known.iter().filter(|location| gone.contains(&location.volume)) {
            self.forget_missing_data(&user.service);
            self.touch_stack(&user.stack);
        }
    }

    /// Below feature level 6, records that a task uses its unnamed volumes. From then on, its spec names them.
    fn locate_unnamed(&mut self, task: &Task, node: NodeId) {
        if self.state.level() >= RECORD_LEVEL {
            return;
        }
        let Some(prefix) = task.spec.unnamed_prefix(task.slot) else { return };
        let reports = self.state.locations_with_prefix(prefix).filter(|one| one.is_report() && one.node == node);
        for volume in reports.map(|one| one.volume.clone()).collect::<Vec<_>>() {
            let (service, slot, force_update) = (task.spec.name.clone(), task.slot, task.spec.task.force_update);
            let left = match self.state.location(&volume, &service, slot) {
                Some(known) if task.is_live() && known.node != node => {
                    Some(known.left.unwrap_or(known.node)).filter(|old| self.state.host_of(*old) != Some(node))
                }
                Some(known) if !task.is_live() || known.force_update >= force_update => continue,
                _ => None,
            };
            let new = VolumeLocation { volume, service, slot, node, force_update, left, ..Default::default() };
            self.state.locations.put(VolumeLocation { at: self.at, has_run: true, ..new });
        }
    }

    /// Moves the users of a managed volume to its owner, which they still need when it is no longer managed.
    /// Only a restore ends the record of data left behind. A move to the old node turns that data into a kept copy.
    pub(super) fn locate_group(&mut self, group: &VolumeGroup) {
        let Some(node) = group.owner else { return };
        let all = group.volumes.iter().flat_map(|name| self.state.locations_of(name));
        let is_restored = matches!(group.origin, Origin::Restored { .. });
        let moved = |one: &VolumeLocation| {
            // The backup may be one of the empty volume, so the record lasts while the other node has the data.
            let is_still_there = |old: NodeId| {
                let old = self.state.host_of(old).filter(|old| *old != node && self.state.level() >= RECORD_LEVEL);
                old.is_some_and(|old| self.state.report_on(&one.volume, old).is_some())
            };
            let left = one.left.filter(|old| !is_restored || is_still_there(*old));
            ((one.node, one.left) != (node, left)).then(|| VolumeLocation { node, left, ..one.clone() })
        };
        let moved: Vec<_> = all.filter(|one| !one.is_report()).filter_map(moved).collect();
        moved.into_iter().for_each(|location| self.state.locations.put(location));
    }

    /// Forgets the volumes that a group's owner has deleted. Its next list of volumes comes too late for a deploy that
    /// follows at once, whose save point would take the new, empty volumes for the old data.
    pub(super) fn forget_deleted(&mut self, group: &VolumeGroup) {
        if self.state.level() < RECORD_LEVEL {
            return;
        }
        let folders = self.state.folders_in_place(group);
        let deleted = group.volumes.iter().filter(|name| folders.iter().all(|folder| folder.volume != **name));
        let all = deleted.flat_map(|name| self.state.locations_of(name));
        let gone: Vec<_> = all.filter(|one| Some(one.node) == group.owner).cloned().collect();
        self.forget_locations(&gone);
    }

    pub(super) fn forget_locations(&mut self, gone: &[VolumeLocation]) {
        gone.iter().for_each(|one| self.state.locations.remove(&key(one)));
        for user in gone {
            self.forget_missing_data(&user.service);
            self.touch_stack(&user.stack);
        }
    }

    /// Forgets the reports of a removed node. Its users stay, so that their next start reports the loss.
    pub(super) fn forget_reported(&mut self, node: NodeId) {
        for location in self.state.locations.on_node(node).iter().filter(|location| location.is_report()) {
            self.state.locations.remove(&key(location));
        }
        let is_removed = |one: &&VolumeLocation| one.node == node || self.state.node(one.node).is_none();
        self.forget_oldest(self.state.volume_locations().filter(is_removed).cloned().collect());
    }

    /// Limits the unused locations whose end no node reports: those of folders, and those on removed nodes.
    fn forget_oldest(&mut self, mut all: Vec<VolumeLocation>) {
        all.retain(|one| self.state.user_of(one).is_none());
        all.order_by_key(|one| std::cmp::Reverse(one.at));
        for one in all.iter().skip(HELD_VOLUMES_MAX) {
            self.state.locations.remove(&key(one));
            self.forget_missing_data(&one.service);
        }
    }
}
