//! Plans the restore that gives a stack the data of another stack's backups. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::service::Service;
use rswarm_types::service_data::DataKind;
use rswarm_types::spec::{Mount, MountKind, SLOT, STACK_LABEL, is_project_volume};
use rswarm_types::stack::{FolderState, ProjectFolder, StackRecord};
use rswarm_types::task::Slot;
use rswarm_types::volume::{
    Adoption, CopiedFrom, GroupRestore, NewOperation, Operation, Phase, RestoreSource, SnapshotSource, Step,
    VolumeChange,
};
use rswarm_types::{GroupId, NodeId, Refusal, TimestampMs};

use super::requests::time;
use super::views::Seen;
use super::{snapshots, target, usage};

/// The stacks of a copy.
#[derive(Clone, Copy)]
pub struct Copying<'a> {
    /// The state in which the stack has the services that get the data.
    pub state: &'a State,
    pub stack: &'a str,
    pub from: &'a str,
    /// The copy replaces existing data, as `stack restore --from` does. A deploy only fills new data.
    pub replaces: bool,
}

/// A volume or a project's folder of the stack that gets the copy.
#[derive(Clone, Debug)]
pub struct Item {
    pub copy: CopiedFrom,
    pub folder: Option<ProjectFolder>,
}

/// The answers of nodes and repositories.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub seen: Seen,
    /// The paths of the project's folders that have content, although no task has written them.
    pub occupied: BTreeSet<String>,
    /// The chosen backup for each of the source's groups.
    pub backups: BTreeMap<GroupId, pb::StoredBackup>,
}

impl Item {
    fn name(&self) -> String {
        self.folder.as_ref().map_or_else(|| format!("volume {}", self.copy.volume), |folder| folder.path.clone())
    }
}

impl Copying<'_> {
    /// Returns the data that the stack's services keep, without `copy.source` if the source has no match.
    pub fn items(&self) -> Vec<Item> {
        let (state, mut all) = (self.state, Vec::new());
        let mut sources = self.sources();
        let mut add = |volume: String, wanted: Option<String>, mount: &Mount, folder: Option<ProjectFolder>| {
            // One snapshot cannot fill two volumes from the same folder.
            let source = wanted.and_then(|name| sources.take(&name)).unwrap_or_default();
            let (mut labels, options) = (mount.volume.labels.clone(), mount.volume.options.clone());
            labels.insert(STACK_LABEL.to_owned(), self.stack.to_owned());
            all.push(Item { copy: CopiedFrom { volume, source, labels, options }, folder });
        };
        let record = state.stack(self.stack);
        let is_folder =
            |name: &String| record.is_some_and(|own| own.folders.iter().any(|it| own.volume_of(it) == *name));
        for (name, service, slot, mount) in state.declared_volumes(self.stack) {
            if !is_project_volume(self.stack, &name) && mount.is_plain_volume() {
                add(name.clone(), self.source_of(&name, service, slot, mount), mount, None);
            } else if is_project_volume(self.stack, &name) && !is_folder(&name) {
                // A deploy from another machine keeps the project's paths in volumes.
                add(name.clone(), self.renamed(&name), mount, None);
            }
        }
        for (record, folder) in record.iter().flat_map(|record| record.folders.iter().map(move |own| (record, own))) {
            let contains =
                |outer: &ProjectFolder| outer.path != folder.path && Path::new(&folder.path).starts_with(&outer.path);
            if !record.folders.iter().any(contains) && (folder.state.is_volume() || self.is_writable(folder)) {
                let volume = record.volume_of(folder);
                add(volume.clone(), self.renamed(&volume), &Mount::default(), Some(folder.clone()));
            }
        }
        all
    }

    fn sources(&self) -> BTreeSet<String> {
        let paths = self.state.data_of_stack(self.from).into_iter().flat_map(|data| &data.paths);
        let all = paths.flat_map(|path| self.state.volumes_behind(path));
        all.filter(|name| !self.state.belongs_elsewhere(name, self.from)).collect()
    }

    fn renamed(&self, volume: &str) -> Option<String> {
        Some(format!("{}_{}", self.from, volume.strip_prefix(self.stack)?.strip_prefix('_')?))
    }

    /// Returns the source's volume with the same name in the file. No record has that name if the file sets `name:` on
    /// either side, so the service and the path of the mount count then.
    fn source_of(&self, volume: &str, service: &Service, slot: Slot, mount: &Mount) -> Option<String> {
        let theirs = format!("{}_{}", self.from, service.spec.name_in_stack());
        let data = self.state.data_of_stack(self.from).into_iter().find(|data| data.service == theirs);
        let path = data.and_then(|data| data.at(&mount.target)).filter(|path| path.kind == DataKind::Named);
        let at_path = path.map(|path| path.mount.source.replace(SLOT, &slot.to_string()));
        let has_own_name = at_path.as_ref().is_some_and(|name| !name.starts_with(&format!("{}_", self.from)));
        self.renamed(volume).filter(|_| !has_own_name).or(at_path)
    }

    fn is_writable(&self, folder: &ProjectFolder) -> bool {
        let members = self.state.members(self.stack);
        let mut mounts = members.iter().flat_map(|own| &own.spec.task.container.mounts);
        mounts.any(|own| {
            !own.read_only
                && !own.bind.project_path.is_empty()
                && Path::new(&own.bind.project_path).starts_with(&folder.path)
        })
    }

    /// Returns whether the state alone shows that an item has data.
    pub fn has_data(&self, item: &Item) -> bool {
        let (state, name) = (self.state, &item.copy.volume);
        let folders = state.stack(self.stack).into_iter().flat_map(|own| &own.folders);
        let is_written = |folder: &ProjectFolder| {
            folders.filter(|own| Path::new(&own.path).starts_with(&folder.path)).any(|own| own.is_written)
        };
        state.group_of_volume(name).is_some_and(|group| !matches!(group.phase, Phase::Releasing { removes_data: true }))
            || state.group_of_volume(name).is_none() && state.locations_of(name).any(|one| !one.is_report())
            || item.folder.as_ref().is_some_and(is_written)
    }

    /// A node reports a new or deleted volume only after a moment, so its answer counts.
    fn is_found(&self, item: &Item, facts: &Facts) -> bool {
        let name = &item.copy.volume;
        facts.seen.folders.contains_key(name)
            || self.state.reports_of(name).any(|one| facts.seen.silent.contains_key(&one.node))
            || item.folder.as_ref().is_some_and(|folder| facts.occupied.contains(&folder.path))
    }

    /// Returns a service outside the stack that uses an item.
    fn other_user(&self, item: &Item) -> Option<&String> {
        let state = self.state;
        let shares = |mount: &Mount, folder: &ProjectFolder| {
            let (theirs, ours) = (Path::new(&mount.source), Path::new(&folder.source));
            mount.kind == MountKind::Bind
                && (theirs.starts_with(ours) || !mount.bind.project_path.is_empty() && ours.starts_with(theirs))
        };
        let folder = item.folder.as_ref().filter(|folder| !folder.state.is_volume());
        let home = state.stack(self.stack).and_then(|own| state.node(state.host_of(own.home?)?));
        let mut others = state.services().filter(|own| !own.removing && own.spec.stack() != Some(self.stack));
        let at_path = folder.zip(home).and_then(|(folder, home)| {
            let has_it = |other: &&StackRecord| {
                let mut folders = other.folders.iter().filter(|own| own.is_written && !own.state.is_volume());
                other.name != self.stack
                    && other.home == Some(home.id)
                    && folders.any(|own| own.source == folder.source)
            };
            let user = others.find(|own| {
                own.spec.allows(home) && own.spec.task.container.mounts.iter().any(|it| shares(it, folder))
            });
            user.map(|own| &own.spec.name).or_else(|| state.stacks().find(has_it).map(|other| &other.name))
        });
        at_path.or_else(|| state.user_outside(self.stack, &item.copy.volume))
    }

    /// Returns the items that get a copy, and a note for each other one that the user may expect to get one.
    ///
    /// # Errors
    /// Refuses a source without backups.
    pub fn choose(&self, facts: &Facts) -> Result<(Vec<Item>, Vec<String>), Refusal> {
        let (state, from) = (self.state, self.from);
        let (mut chosen, mut notes) = (Vec::new(), Vec::new());
        let is_first = state.data_of_stack(self.stack).is_empty();
        let (mut items, sources) = (self.items(), self.sources());
        if let Some(live) = items.iter().find(|item| !self.replaces && sources.contains(&item.copy.volume)) {
            self.check_source()?;
            return Err(Refusal::Conflict(format!(
                "{} would be no copy, but the live data of stack {from}\n       \
                 remove its name: from the file; to share it, declare it as external",
                live.name()
            )));
        }
        items.retain(|item| self.replaces || !self.has_data(item));
        if self.replaces || is_first || !items.is_empty() {
            self.check_source()?;
        }
        for item in items {
            let (name, source) = (item.name(), &item.copy.source);
            let exists = self.has_data(&item) || self.is_found(&item, facts);
            let fate = if exists { "stays as it is" } else { "starts empty" };
            let group = state.group_of_volume(source).filter(|group| state.volume_settings(group).backup.is_some());
            let why = match self.other_user(&item) {
                _ if exists && !self.replaces => Some("it exists already".to_owned()),
                Some(other) => Some(format!("{other} uses it too")),
                None if source.is_empty() => Some(format!("stack {from} has no such data")),
                None if group.is_none() || state.is_left_out(source) => Some(format!("{source} has no backups")),
                None => self.why_unmanageable(&item).filter(|_| exists),
            };
            match why {
                Some(why) => notes.push(format!("{name} {fate}: {why}")),
                None => chosen.push(item),
            }
        }
        if self.replaces || is_first {
            let is_copied = |name: &String| chosen.iter().any(|item| item.copy.source == *name);
            for data in state.data_of_stack(from) {
                let unnamed = data.paths.iter().filter(|path| path.kind == DataKind::Unnamed);
                for path in unnamed.filter(|path| !state.volumes_behind(path).iter().any(is_copied)) {
                    let place = format!("{}:{}", data.service, path.mount.target);
                    notes.push(format!("the volume at {place} is not copied: it has no name; give it one in the file"));
                }
            }
        }
        Ok((chosen, notes))
    }

    fn why_unmanageable(&self, item: &Item) -> Option<String> {
        let folder = item.folder.as_ref().filter(|folder| folder.state == FolderState::Plain)?;
        let marked = self.state.with_copied_folders(self.stack, std::slice::from_ref(&folder.path));
        marked.why_unmanageable(marked.stack(self.stack)?, folder)
    }

    fn check_source(&self) -> Result<(), Refusal> {
        let (state, from) = (self.state, self.from);
        if from == self.stack {
            let why = format!("must be another stack; for its own backups: rswarm stack restore {from}");
            return Err(Refusal::invalid(format!("source \"{from}\""), why));
        }
        let record = state.stack(from).ok_or_else(|| Refusal::not_found("stack", from))?;
        let groups = state.protected_groups(record);
        if groups.iter().any(|group| group.host_path.is_none() && group.backup.last_success.is_some()) {
            return Ok(());
        }
        let advice = match groups.is_empty() {
            true => "an admin can deploy it with --backup TARGET".to_owned(),
            false => format!("an admin can make one: rswarm stack backup {from}"),
        };
        Err(Refusal::Conflict(format!("stack {from} has no backup to copy\n       {advice}")))
    }

    /// Returns the latest time of the backups to take. Some groups of a running round may have their backups already.
    pub fn last_whole_round(&self) -> Option<TimestampMs> {
        let groups = self.state.groups_of_stack(self.from);
        let running = Vec::from_iter(groups.iter().filter_map(|group| Some(group.backup.running.as_ref()?.entry)));
        let done = groups.iter().filter_map(|group| group.backup.last_success.as_ref());
        done.filter(|last| running.contains(&last.entry)).map(|last| TimestampMs(last.wall.0.saturating_sub(1))).min()
    }

    /// Returns the operation that makes the copy, unless no item gets one, and the notes for the user.
    ///
    /// # Errors
    /// Returns why an item cannot get its data.
    pub fn plan(
        &self,
        facts: &Facts,
        ids: &mut dyn FnMut() -> u128,
    ) -> Result<(Option<NewOperation>, Vec<String>), Refusal> {
        let (mut items, mut notes) = self.choose(facts)?;
        let folders =
            items.iter().filter_map(|item| item.folder.as_ref()).filter(|own| own.state == FolderState::Plain);
        let mut new = NewOperation {
            stack: self.stack.to_owned(),
            folders: folders.map(|folder| folder.path.clone()).collect(),
            operation: Operation { from: self.from.to_owned(), is_of_deploy: !self.replaces, ..Operation::default() },
            ..NewOperation::default()
        };
        let mut trial = self.state.with_copied_folders(self.stack, &new.folders).without_logs();
        let mut times = BTreeSet::new();
        while let Some(first) = items.first().cloned() {
            let cannot = |why: &str| Refusal::Conflict(format!("cannot copy into {}: {why}", first.name()));
            let (mates, node) = usage::unmanaged(&trial, &first.copy.volume).map_err(|why| cannot(&why))?;
            let known = trial.group_of_volume(&first.copy.volume).cloned();
            // New volumes get a group for each backup. The leader joins these groups afterwards.
            let is_empty = known.is_none() && !self.has_data(&first) && !self.is_found(&first, facts);
            let of_source = |item: &Item| self.state.group_of_volume(&item.copy.source).map(|group| group.id);
            let is_mate = |item: &mut Item| match &known {
                Some(group) => group.volumes.contains(&item.copy.volume),
                None => {
                    let is_alike = trial.group_of_volume(&item.copy.volume).is_none()
                        && is_empty == (!self.has_data(item) && !self.is_found(item, facts));
                    mates.contains(&item.copy.volume) && is_alike && of_source(item) == of_source(&first)
                }
            };
            let part: Vec<Item> = items.extract_if(.., is_mate).collect();
            if let Some(other) = part.iter().find(|item| of_source(item) != of_source(&first)) {
                let (ours, theirs) = (&first.copy.source, &other.copy.source);
                return Err(cannot(&format!(
                    "it shares a task with {}, but {ours} and {theirs} have separate backups\n       \
                     delete the stack with its volumes, and deploy it with --data-from {}",
                    other.name(),
                    self.from
                )));
            }
            let (source, at) = self.source(&part, facts, (is_empty, &mut notes)).map_err(|why| cannot(&why))?;
            times.insert(at);
            let found = facts.seen.folders.get(&first.copy.volume).and_then(|nodes| nodes.keys().next().copied());
            let owner = known.as_ref().map_or(node.or(found).filter(|_| !is_empty), |group| group.owner);
            let group = match &known {
                Some(group) if matches!(group.phase, Phase::Releasing { .. }) => {
                    return Err(cannot("its earlier data is still being deleted; try again"));
                }
                Some(group) => group.id,
                None => {
                    let (id, volumes) = (GroupId(ids()), source.volumes.clone());
                    new.adoptions.push(Adoption { id, volumes: volumes.clone(), owner });
                    apply(&mut trial, VolumeChange::Adopt { id, volumes, owner })?;
                    id
                }
            };
            let reader = trial.backup_target(&source.target).and_then(|own| own.node);
            let to = self.destination(&trial, &mates, owner.or(node), reader).map_err(|why| cannot(&why))?;
            if let Some(why) = facts.seen.running_use(&mates, to) {
                return Err(cannot(&why));
            }
            if owner.is_some() {
                notes.push(format!("the present data of {} will stay as a kept copy", source.volumes.join(", ")));
            }
            let source = RestoreSource::Snapshot(SnapshotSource { reader: reader.filter(|own| *own != to), ..source });
            // The next groups must see the room that this one takes.
            let after = trial.volume_group(group).map(|own| own.entry).unwrap_or_default();
            apply(
                &mut trial,
                VolumeChange::Step { group, after, step: Step::BeginRestore { to, source: source.clone() } },
            )?;
            new.operation.volumes.push(first.copy.volume.clone());
            new.restores.push(GroupRestore { group, from: owner, to, source });
        }
        if times.len() > 1 {
            notes.push(format!("warning: the backups of stack {} do not show one instant", self.from));
        }
        Ok(((!new.restores.is_empty()).then_some(new), notes))
    }

    /// Returns the snapshot for the items of one group, and its time.
    fn source(
        &self,
        part: &[Item],
        facts: &Facts,
        (is_empty, notes): (bool, &mut Vec<String>),
    ) -> Result<(SnapshotSource, u64), String> {
        let group = part.first().and_then(|item| self.state.group_of_volume(&item.copy.source));
        let found =
            group.and_then(|group| Some((facts.backups.get(&group.id)?, self.state.volume_settings(group).backup?)));
        let (backup, settings) = found.ok_or("the stacks have just changed; try again")?;
        for item in part {
            let (source, paths) = (&item.copy.source, snapshots::parts(backup, &item.copy.source).join(", "));
            if !backup.volumes.contains(source) {
                return Err(format!(
                    "the backup lacks {source}; an admin can make one: rswarm stack backup {}",
                    self.from
                ));
            } else if !paths.is_empty() && !is_empty {
                return Err(format!(
                    "only {paths} of {source} is backed up, so its tasks would lose their other files"
                ));
            }
            let only = if paths.is_empty() { String::new() } else { format!(" only {paths} of") };
            notes.push(format!(
                "{} gets{only} the data of {source} from {}",
                item.name(),
                time(TimestampMs(backup.at))
            ));
        }
        if !backup.changed.is_empty() {
            let files = backup.changed.join(", ");
            notes.push(format!("warning: that backup is inexact, because files changed while it was made: {files}"));
        }
        let source = SnapshotSource {
            target: settings.target,
            repository: backup.repository.clone(),
            id: backup.id.clone(),
            volumes: part.iter().map(|item| item.copy.volume.clone()).collect(),
            copies: part.iter().map(|item| item.copy.clone()).collect(),
            ..SnapshotSource::default()
        };
        Ok((source, backup.at))
    }

    /// Chooses the node for volumes that share a task. `given` already has some of them, or must get them.
    fn destination(
        &self,
        trial: &State,
        mates: &[String],
        given: Option<NodeId>,
        reader: Option<NodeId>,
    ) -> Result<NodeId, String> {
        let arriving = mates.iter().find_map(|name| trial.group_of_volume(name)?.target());
        if let Some(node) = given.or(arriving) {
            return Ok(node);
        }
        let home = usage::services(trial, mates).into_iter().find_map(|own| trial.preferred_home(&own.spec));
        // The node with the backups needs no second transfer.
        let mut preferred = home.into_iter().chain(reader);
        // `fits` takes volumes without a record for data that must leave a node.
        let own = Vec::from_iter(mates.iter().filter(|name| trial.group_of_volume(name).is_some()).cloned());
        preferred
            .find(|node| target::fits(trial, &own, *node).is_ok())
            .map_or_else(|| target::choose(trial, &own, None), Ok)
    }
}

fn apply(state: &mut State, change: VolumeChange) -> Result<(), Refusal> {
    state.try_out(Body::Volume(Box::new(change)), TimestampMs(0)).result.map(drop)
}
