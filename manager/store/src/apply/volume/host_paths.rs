//! Gives each host path that a stack with a backup target writes a group of its own, and ends that group.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_types::command::StackChange;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::limits::{SAVED_PATHS_MAX, TRACKED_FILES_MAX};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{Mount, is_system_path};
use rswarm_types::stack::{NO_BACKUP, StackRecord, TrackedFolder};
use rswarm_types::task::Task;
use rswarm_types::template::{self, Subject};
use rswarm_types::volume::{HostData, Origin, Phase, SavedPath, SeenFolders, Step, VolumeGroup, is_inside};
use rswarm_types::{GroupId, NodeId, Refusal};

use crate::apply::Draft;
use crate::apply::locations::has_started;
use crate::{HostItem, State};

/// Number of compose files and files of variables that a stack remembers.
const OWN_FILES_MAX: usize = 200;

/// A path that a task writes on its node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenPath {
    pub node: NodeId,
    pub path: String,
    /// See [`SavedPath::source`].
    pub source: String,
}

impl State {
    /// Returns the host paths that a stack's tasks have written, and that its backups should have but have no group.
    pub fn unsaved_host_paths(&self, stack: &StackRecord) -> BTreeSet<WrittenPath> {
        let has_target = !stack.backup.is_empty() || stack.mount_backups.iter().any(|own| !own.target.is_empty());
        let services = self.users_of_data(&stack.name).filter(|_| stack.saves_host_paths && has_target);
        let writers = services.filter(|service| service.spec.written_host_paths().next().is_some());
        let tasks = writers.flat_map(|service| self.tasks_of_service(service.id));
        let mut all: BTreeSet<WrittenPath> = tasks.flat_map(|task| self.written_paths(task)).collect_tree();
        all.retain(|written| self.lacks_group(stack, written) && self.still_writes(stack, &written.source));
        all
    }

    fn written_paths(&self, task: &Task) -> Vec<WrittenPath> {
        let node = task.node.filter(|_| has_started(task)).and_then(|id| self.node(self.host_of(id)?));
        let Some(node) = node else { return Vec::new() };
        let has_data = |(mount, path): &(&Mount, &String)| {
            !is_system_path(path) || task.status.is_on_own_disk(mount) == Some(true)
        };
        let written = |(mount, source): (&Mount, &String)| {
            let subject = Subject::on(node, task.service, &task.spec, task.slot, task.id);
            let path = if *source == mount.source { template::source(&subject, mount) } else { source.clone() };
            let path = Path::new(&path).components().collect::<PathBuf>().display().to_string();
            WrittenPath { node: node.id, path, source: source.clone() }
        };
        task.spec.written_host_paths().filter(has_data).map(written).filter(|own| own.path.starts_with('/')).collect()
    }

    fn lacks_group(&self, stack: &StackRecord, WrittenPath { node, path, source }: &WrittenPath) -> bool {
        stack.target_for(path, source).is_some()
            && !self.is_of_target(*node, path)
            && !self.host_items(stack).any(|item| self.is_path_of(item.group, *node, path))
    }

    pub(super) fn is_path_of(&self, group: &VolumeGroup, node: NodeId, path: &str) -> bool {
        let holder = || group.owner.and_then(|owner| self.host_of(owner)).or(group.target());
        group.host_path.as_ref().is_some_and(|host| host.path == path) && holder() == Some(node)
    }

    /// Returns whether a stack mounts a path for writing, or has left its data there. `run --volume` does not count.
    fn still_writes(&self, stack: &StackRecord, source: &str) -> bool {
        let is_it = |mount: &Mount| {
            !mount.read_only
                && (mount.host_path().is_some_and(|path| path == source) || mount.bind.project_path == source)
        };
        self.members(&stack.name).iter().flat_map(|own| &own.spec.task.container.mounts).any(is_it)
            || self.data_of_stack(&stack.name).iter().flat_map(|data| &data.paths).any(|path| is_it(&path.mount))
    }

    /// Returns whether a path that has lost its node stays in the stack, so that its writers wait for its restore.
    fn is_worth_restoring(&self, HostItem { stack, saved, group, host }: &HostItem<'_>) -> bool {
        let members = self.members(&stack.name);
        let mounts = members.iter().flat_map(|own| own.spec.written_host_paths().map(move |path| (&own.spec, path)));
        let writers: Vec<_> = mounts.filter(|(_, (_, path))| **path == saved.source).collect();
        let is_spread = writers.iter().any(|(spec, (mount, _))| !spec.has_slots_own(mount));
        let is_of_replica = !is_spread && writers.iter().any(|(spec, _)| spec.is_stateful);
        // The tasks go on with another node's content.
        let is_superseded = self.host_items(stack).any(|other| {
            let is_restored = matches!(other.group.origin, Origin::Restored { .. });
            other.host.path == host.path && other.group.owner.is_some() && !is_restored
        });
        // The state of a restored cluster may be older than the path's backups.
        let is_of_lost_cluster = group.entry.era > group.owned_since.era && host.has_data();
        let is_saved = group.backup.last_success.is_some() || is_of_lost_cluster;
        is_saved && (is_of_replica || !is_superseded && (!is_spread || is_of_lost_cluster))
    }

    fn is_wanted(&self, item: &HostItem<'_>) -> bool {
        let HostItem { stack, saved, group, host } = item;
        let mut points = stack.save_points.iter().flat_map(|point| &point.backups);
        let members = self.members(&stack.name);
        let is_at_hand =
            group.owner.map_or_else(|| self.is_worth_restoring(item), |owner| !self.is_of_target(owner, &host.path));
        let is_written = members.is_empty() || self.still_writes(stack, &saved.source);
        is_at_hand && (is_written && item.target().is_some() || points.any(|own| own.volumes.contains(&saved.volume)))
    }
}

impl Draft {
    /// Records what a deploy says about the mounts of its files. Call this before its services change.
    pub(in crate::apply) fn record_mounts(&self, stack: &mut StackRecord, change: &StackChange) -> Result<(), Refusal> {
        if self.state.level() < SAFE_DEFAULTS_LEVEL {
            return Ok(());
        }
        let mut targets = change.mount_backups.iter().map(|own| own.target.as_str());
        if let Some(target) =
            targets.find(|own| !["", NO_BACKUP].contains(own) && self.state.backup_target(own).is_none())
        {
            return Err(Refusal::not_found("backup target", target));
        }
        // The files of `run` change no setting, and a service whose profile is off keeps its own.
        let mut old = std::mem::take(&mut stack.mount_backups);
        old.retain(|own| change.is_run() || self.state.still_writes(stack, &own.path));
        let new = change.mount_backups.clone();
        stack.mount_backups = if change.is_run() { [old, new] } else { [new, old] }.concat();
        stack.mount_backups.order_by(|one, other| one.path.cmp(&other.path));
        stack.mount_backups.dedup_by(|later, first| later.path == first.path);
        stack.saves_host_paths |= !change.is_run() || self.state.stack(&stack.name).is_none();
        // A deploy from another copy of the project says nothing about the files on the home.
        if let Some(folder) = change.own_files.first().and_then(|first| Path::new(first).parent()) {
            stack.own_files.retain(|old| !Path::new(old).starts_with(folder) && !change.own_files.contains(old));
            stack.own_files.splice(0..0, change.own_files.iter().cloned());
            stack.own_files.truncate(OWN_FILES_MAX);
        }
        stack.tracked.retain(|old| change.tracked.iter().all(|new| new.path != old.path));
        let count = |all: &[Arc<TrackedFolder>]| all.iter().map(|own| own.files.len() + 1).sum::<usize>();
        if count(&change.tracked) > 2 * TRACKED_FILES_MAX {
            return Err(Refusal::invalid("deploy", format!("it has more than {TRACKED_FILES_MAX} tracked files")));
        }
        // Only the lists of paths that are no longer mounted can exceed this.
        if count(&stack.tracked) > 4 * TRACKED_FILES_MAX {
            stack.tracked.clear();
        }
        stack.tracked.extend_from_slice(&change.tracked);
        stack.tracked.order_by(|one, other| one.path.cmp(&other.path));
        Ok(())
    }

    /// Has the stack of a task that is about to be stored look at its paths, if one of them is new.
    pub(in crate::apply) fn follow_task_paths(&mut self, task: &Task) {
        let stack = self.state.stack_of(&task.spec).filter(|own| own.saves_host_paths);
        let Some(stack) = stack.filter(|own| own.saved_paths.len() < SAVED_PATHS_MAX) else { return };
        if self.state.written_paths(task).iter().any(|written| self.state.lacks_group(stack, written)) {
            let name = stack.name.clone();
            self.touch_stack(&name);
        }
    }

    /// Brings the list of a stack's saved paths up to date.
    pub(in crate::apply) fn follow_host_paths(&mut self, name: &str) {
        let state = self.state.clone();
        let Some(stack) = state.stack(name) else { return };
        let wanted: Vec<&SavedPath> =
            state.host_items(stack).filter(|item| state.is_wanted(item)).map(|it| it.saved).collect();
        for saved in stack.saved_paths.iter().filter(|saved| !wanted.contains(saved)) {
            self.drop_saved_path(name, saved);
        }
        if stack.saved_paths.len() < SAVED_PATHS_MAX {
            self.state
                .unsaved_host_paths(&self.own_stack(name))
                .iter()
                .for_each(|written| self.save_path(name, written));
        }
    }

    /// Takes a path out of a stack's backups, and ends its group with the last stack. A busy group stays for now.
    pub(in crate::apply) fn drop_saved_path(&mut self, name: &str, saved: &SavedPath) {
        let group = self.state.group_of_volume(&saved.volume).filter(|group| group.host_path.is_some()).cloned();
        let last = group.filter(|group| self.state.items_of(group).len() == 1);
        let last = last.filter(|group| !matches!(group.phase, Phase::Releasing { .. }));
        let is_idle = |group: &VolumeGroup| match group.owner {
            Some(_) => group.phase == Phase::Ready && group.is_in_place() && group.protected.is_none(),
            None => group.target().is_none(),
        };
        if last.as_ref().is_some_and(|group| !is_idle(group)) {
            return;
        }
        let mut stack = self.own_stack(name);
        stack.saved_paths.retain(|other| other != saved);
        self.put_stack(stack);
        if let Some(group) = last {
            // No step refuses an idle group, and no release deletes a folder in place.
            drop(self.step(group.id, group.entry, &Step::Release { removes_data: group.owner.is_none() }));
        }
    }

    /// Adds the disks that a backup has found inside a group's folders to the stacks of these folders.
    pub(super) fn save_disks(&mut self, id: GroupId, seen: &SeenFolders) {
        let state = self.state.clone();
        let Some(group) = state.volume_group(id) else { return };
        let runs =
            [group.backup.running.as_ref().map(|run| run.entry), group.backup.last.as_ref().map(|last| last.entry)];
        let Some(node) = group.owner.filter(|_| runs.contains(&Some(seen.run))) else { return };
        let of_hosts = state.items_of(group).into_iter().map(|item| (item.stack, &item.host.path, &item.saved.source));
        let of_projects = state.folders_of(group).into_iter().map(|(stack, own)| (stack, &own.source, &own.path));
        for (stack, outer, source) in of_hosts.chain(of_projects) {
            for path in seen.disks.iter().take(SAVED_PATHS_MAX).filter(|path| is_inside(path, outer)) {
                let written = WrittenPath { node, path: path.clone(), source: source.clone() };
                if state.lacks_group(stack, &written) {
                    self.save_path(&stack.name, &written);
                }
            }
        }
    }

    /// Adds a path to a stack. A backup leaves out the paths inside that have groups, so their stacks get these too.
    fn save_path(&mut self, name: &str, written: &WrittenPath) {
        let Some(volume) = self.group_for(name, written) else { return };
        self.list_path(name, &volume, &written.source);
        let state = self.state.clone();
        let here = state.volume_groups().filter(|group| group.owner == Some(written.node));
        for item in here.filter(|group| group.host_path.is_some()).flat_map(|group| state.items_of(group)) {
            if is_inside(&item.host.path, &written.path) {
                self.list_path(name, &item.saved.volume, &written.source);
            } else if is_inside(&written.path, &item.host.path) {
                self.list_path(&item.stack.name, &volume, &item.saved.source);
            }
        }
    }

    fn list_path(&mut self, name: &str, volume: &str, source: &str) {
        let mut stack = self.own_stack(name);
        if stack.saved_paths.iter().any(|known| known.volume == volume) {
            return;
        }
        stack.saved_paths.push(SavedPath { volume: volume.to_owned(), source: source.to_owned() });
        // The next look at the stack would otherwise drop the path, and then add it again.
        if self.state.host_items(&stack).any(|item| item.saved.volume == volume && self.state.is_wanted(&item)) {
            self.put_stack(stack);
        }
    }

    /// Returns the volume that stands for a path, and creates its group if necessary. `None` = it cannot have one now.
    fn group_for(&mut self, name: &str, WrittenPath { node, path, .. }: &WrittenPath) -> Option<String> {
        self.state.stack(name).filter(|stack| stack.saved_paths.len() < SAVED_PATHS_MAX)?;
        let is_it = |group: &&Arc<VolumeGroup>| !group.volumes.is_empty() && self.state.is_path_of(group, *node, path);
        if let Some(group) = self.state.volume_groups().find(is_it) {
            return (!matches!(group.phase, Phase::Releasing { .. })).then(|| group.name.clone());
        }
        let names = [self.state.node(*node)?.description.hostname.clone(), node.short()];
        let volume =
            names.iter().map(|host| HostData::volume(host, path)).find(|name| !self.state.has_data_in(name))?;
        // Every manager must choose the same id, and no other cluster.
        let (cluster, entry) = (self.state.cluster()?.id.0, self.entry());
        let start = u128::from(entry.era) << 96 | u128::from(entry.index) << 16;
        let mut ids = (start..).map(|number| GroupId(number.wrapping_mul(cluster | 1) ^ cluster));
        let group = self
            .new_group(ids.find(|id| self.state.volume_group(*id).is_none())?, std::slice::from_ref(&volume))
            .ok()?;
        let host_path = Some(HostData { path: path.clone(), found: None });
        self.put_group(VolumeGroup { owner: Some(*node), owned_since: entry, host_path, ..group });
        Some(volume)
    }
}
