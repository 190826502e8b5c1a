//! Lists the data of a stack: where it is, whether it has a backup, and whether it can move. Pure.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use rswarm_api::pb;
use rswarm_store::HostItem;
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::TimestampMs;
use rswarm_types::command::Body;
use rswarm_types::limits::{SAVED_PATHS_MAX, VOLUME_GROUPS_MAX};
use rswarm_types::service_data::{DataKind, DataPath, ServiceData};
use rswarm_types::spec::is_system_path;
use rswarm_types::stack::NO_BACKUP;
use rswarm_types::stack::{FolderState, ProjectFolder, StackEdit, StackRecord, StackVerb};
use rswarm_types::volume::VolumeGroup;
use rswarm_types::volume::item_of;

use super::usage::Survey;
use super::{backups, host_paths};
use super::{target, usage};

const HOST_PATH: &str = "a path of the host";
const LEFT_OUT: &str = "it has backup: none";
const NO_TARGET: &str = "the stack has no backup target";
const NEXT_DEPLOY: &str = "its backups begin with the next deploy";

/// Returns a row for each volume, folder and host path that the stack's services have written, and for each path
/// of the project that they only read and that the cluster's state lacks. Files that travel get a row if a service
/// can write them, as after a deploy by 0.7.0.
pub fn rows(state: &State, stack: &StackRecord) -> Vec<pb::StackDataRow> {
    // Folders get the names of their volumes as in `stack move`. This cannot fail for a stack that exists.
    let (mut state, verb) = (state.clone().without_logs(), StackVerb::ManageFolders);
    state.try_out(
        Body::EditStack(StackEdit { stack: stack.name.clone(), verb, ..StackEdit::default() }),
        TimestampMs(0),
    );
    let paths = state.data_of_stack(&stack.name).into_iter().flat_map(|data| &data.paths);
    let survey = Survey::around(&state, paths.flat_map(|path| state.volumes_behind(path)).collect());
    let list = List { state: &state, survey, stack, anchors: RefCell::default() };
    let (mut rows, mut listed) = (Vec::new(), BTreeSet::new());
    for data in state.data_of_stack(&stack.name) {
        for row in data.paths.iter().flat_map(|path| list.of_path(data, path)) {
            if listed.insert((row.name.clone(), row.volume.clone())) {
                rows.push(row);
            }
        }
    }
    rows.extend(list.host_paths());
    rows.extend(list.only_read());
    rows.extend(list.writable_files());
    rows
}

struct List<'a> {
    state: &'a State,
    survey: Survey<'a>,
    stack: &'a StackRecord,
    /// The result of [`List::anchor`] for each volume whose group is known.
    anchors: RefCell<BTreeMap<String, Option<String>>>,
}

impl List<'_> {
    /// Returns the rows for the host paths that the stack's backups have, or should have.
    fn host_paths(&self) -> Vec<pb::StackDataRow> {
        let row = |path: &str, node: Option<NodeId>| pb::StackDataRow {
            name: path.to_owned(),
            node: node.map(|node| self.state.node_name(node)).unwrap_or_default(),
            no_move: HOST_PATH.to_owned(),
            is_host_path: true,
            ..pb::StackDataRow::default()
        };
        let of_item = |item: HostItem<'_>| {
            let (state, group, host) = (self.state, item.group, item.host);
            let (no_backup, is_lacking) = match backups::failure_since(state, group, u64::MAX) {
                _ if item.target().is_none() => (self.why_no_target(&item.saved.source).to_owned(), false),
                failure if group.awaits_survey() => (failure.clone().unwrap_or_default(), failure.is_some()),
                _ if !host.has_data() => ("it is a socket, a device, or a part of rswarm".to_owned(), false),
                _ if state.lacks_backup_setting(group) => {
                    let (why, advice) = host_paths::needed_setting();
                    (format!("{why}; {advice}"), true)
                }
                _ => (String::new(), false),
            };
            let (size, is_large) = (host.found.map(|found| found.size.0), host.is_large());
            let row = pb::StackDataRow { no_backup, is_lacking, size, is_large, ..row(&host.path, group.owner) };
            self.with_backups(row, group.name.clone(), Some(group))
        };
        let limits =
            format!("a stack saves at most {SAVED_PATHS_MAX} host paths, and a cluster {VOLUME_GROUPS_MAX} groups");
        let unsaved = self.state.unsaved_host_paths(self.stack).into_iter();
        let unsaved = unsaved.map(|own| pb::StackDataRow {
            no_backup: limits.clone(),
            is_lacking: true,
            ..row(&own.path, Some(own.node))
        });
        self.state.host_items(self.stack).map(of_item).chain(unsaved).collect()
    }

    fn why_no_target(&self, path: &str) -> &'static str {
        if self.stack.backup_setting(self.stack.host_path(path), path) == NO_BACKUP { LEFT_OUT } else { NO_TARGET }
    }

    /// Returns why a host path has no row of its own; `None` = it has one.
    fn why_unsaved(&self, data: &ServiceData, path: &String) -> Option<&'static str> {
        let mut items = self.state.host_items(self.stack);
        let is_listed = items.any(|item| item.saved.source == *path || Path::new(path) == Path::new(&item.host.path));
        let mut nodes = self.state.locations_of(path).filter(|one| one.service == data.service).map(|one| one.node);
        match self.stack.target_for(path, path) {
            _ if is_listed => None,
            _ if is_system_path(path) => Some("it belongs to the system"),
            None => Some(self.why_no_target(path)),
            _ if !self.stack.saves_host_paths => Some(NEXT_DEPLOY),
            _ if nodes.any(|node| self.state.is_of_target(node, path)) => Some("it belongs to a backup target"),
            _ if self.state.unsaved_host_paths(self.stack).iter().any(|own| own.source == *path) => None,
            _ => Some("no task writes it"),
        }
    }

    /// Returns whether a stack's backup counts as failed if it lacks this volume.
    fn expects(&self, volume: &str) -> bool {
        self.stack.saves_host_paths && !self.stack.backup.is_empty() && !State::is_without_backup(self.stack, volume)
    }

    /// Returns the rows for the paths that services read on the home, because they cannot travel with the stack.
    fn only_read(&self) -> Vec<pb::StackDataRow> {
        let (state, stack) = (self.state, self.state.stack(&self.stack.name).unwrap_or(self.stack));
        let members = state.members(&stack.name);
        let is_data = |folder: &ProjectFolder| {
            let mut mounts = members.iter().flat_map(|own| &own.spec.task.container.mounts);
            folder.is_written
                || folder.state != FolderState::Plain
                || mounts.any(|mount| !mount.read_only && mount.bind.project_path == folder.path)
        };
        let is_in_data = |folder: &ProjectFolder| {
            stack.folders.iter().any(|outer| Path::new(&folder.path).starts_with(&outer.path) && is_data(outer))
        };
        let home = stack.home.and_then(|home| state.host_of(home)).map(|id| state.node_name(id)).unwrap_or_default();
        let why = "it is read-only, and cannot travel with the stack";
        let row = |folder: &ProjectFolder| pb::StackDataRow {
            name: folder.path.clone(),
            node: home.clone(),
            no_backup: why.to_owned(),
            no_move: why.to_owned(),
            ..pb::StackDataRow::default()
        };
        stack.folders.iter().filter(|folder| !is_in_data(folder)).map(row).collect()
    }

    /// Returns the rows for the files that travel as deployed, although a service can write their originals.
    ///
    /// Most of them are only configuration. Their rows have no node, so that moves and restores ignore them.
    fn writable_files(&self) -> Vec<pb::StackDataRow> {
        let members = self.state.members(&self.stack.name);
        let files = members.iter().flat_map(|own| &own.spec.task.container.files);
        let originals = files.filter_map(|file| file.original.as_ref()).filter(|own| own.is_writable);
        let originals: BTreeSet<_> = originals.map(|own| (own.path.as_str(), own.node)).collect();
        let rows = originals.into_iter().map(|(path, node)| {
            let inner = self.stack.origin.as_ref().and_then(|own| Path::new(path).strip_prefix(&own.folder).ok());
            let node = self.state.node_name(self.state.host_of(node).unwrap_or(node));
            pb::StackDataRow {
                name: inner.map_or_else(|| path.to_owned(), |inner| Path::new(".").join(inner).display().to_string()),
                no_backup: NEXT_DEPLOY.to_owned(),
                no_move: format!("writes stay on {node}"),
                is_travelling_file: true,
                ..pb::StackDataRow::default()
            }
        });
        rows.collect()
    }

    fn of_path(&self, data: &ServiceData, path: &DataPath) -> Vec<pb::StackDataRow> {
        let mount = &path.mount;
        let present = self.state.service_named(&data.service).and_then(|own| own.spec.mount_at(&mount.target));
        let (mut no_backup, mut is_lacking) = (None, false);
        let why = match path.kind {
            DataKind::Host | DataKind::Foreign => {
                let of_host = present.filter(|own| own.source == mount.source).unwrap_or(mount).host_path();
                match of_host.map(|path| self.why_unsaved(data, path)) {
                    Some(None) => return Vec::new(),
                    Some(why) => no_backup = why,
                    None if State::is_without_backup(self.stack, &mount.source) => no_backup = Some(LEFT_OUT),
                    None => is_lacking = present.is_some() && self.expects(&mount.source),
                }
                if of_host.is_some() { HOST_PATH } else { "a file server, device or plugin" }.to_owned()
            }
            DataKind::Temporary => "it has no name, and ends with its task".to_owned(),
            DataKind::Project if mount.volume_source().starts_with('/') => {
                let outer =
                    self.stack.folders.iter().find(|own| Path::new(&mount.bind.project_path).starts_with(&own.path));
                is_lacking = outer.is_some_and(|own| self.expects(&self.stack.volume_of(own)));
                outer
                    .and_then(|own| self.state.why_unmanageable(self.stack, own))
                    .unwrap_or_else(|| HOST_PATH.to_owned())
            }
            DataKind::Named | DataKind::Unnamed | DataKind::Project => {
                let volumes = self.state.volumes_behind(path).into_iter();
                return volumes.map(|volume| self.of_volume(data, path, volume)).collect();
            }
        };
        // Every node can reach a file server, and nothing waits for an anonymous volume.
        let is_free = path.kind == DataKind::Temporary || path.kind == DataKind::Foreign;
        vec![pb::StackDataRow {
            name: self.name(data, path, &mount.source),
            node: self.node_of(data, &mount.source),
            no_move: if is_free { String::new() } else { why.clone() },
            no_backup: no_backup.map_or(why, str::to_owned),
            is_lacking,
            ..pb::StackDataRow::default()
        }]
    }

    fn of_volume(&self, data: &ServiceData, path: &DataPath, volume: String) -> pb::StackDataRow {
        let (state, group) = (self.state, self.state.group_of_volume(&volume));
        let together = self.anchor_of_group(&volume);
        let is_used = !usage::services(state, std::slice::from_ref(&volume)).is_empty();
        let no_backup = match (group, &together) {
            _ if state.belongs_elsewhere(&volume, &self.stack.name) => {
                "only services outside the stack use it now".to_owned()
            }
            _ if state.is_left_out(&volume) && !self.stack.backup.is_empty() => LEFT_OUT.to_owned(),
            (Some(group), _) if state.volume_settings(group).backup.is_some() => String::new(),
            _ if self.stack.backup.is_empty() => NO_TARGET.to_owned(),
            _ if state.protector_of(&volume).is_none() => LEFT_OUT.to_owned(),
            (_, Err(why)) => why.clone(),
            _ if !is_used => "no service uses it".to_owned(),
            _ => String::new(),
        };
        let is_lacking = together.as_ref().err() == Some(&no_backup) && self.expects(&volume);
        let no_move = match together {
            Ok(_) if !is_used && group.is_none() && !path.mount.is_named_volume() => "no service uses it".to_owned(),
            Ok(anchor) => anchor.unwrap_or_default(),
            Err(why) => why,
        };
        let node = match group {
            Some(group) => group.owner.map(|owner| state.node_name(owner)).unwrap_or_default(),
            // A folder that only jobs write stays behind, and keeps no other data from moving.
            None if data.is_of_jobs() && !is_used && !path.mount.is_named_volume() => String::new(),
            None => self.node_of(data, if path.mount.is_named_volume() { &volume } else { &path.mount.source }),
        };
        let name = self.name(data, path, &volume);
        self.with_backups(
            pb::StackDataRow { name, node, no_backup, no_move, is_lacking, ..Default::default() },
            volume,
            group,
        )
    }

    /// Adds the state of a volume's backups to its row.
    fn with_backups(
        &self,
        row: pb::StackDataRow,
        volume: String,
        group: Option<&Arc<VolumeGroup>>,
    ) -> pb::StackDataRow {
        let last = group.and_then(|group| group.whole_backup()).filter(|_| !self.state.is_left_out(&volume));
        let changed = last.iter().flat_map(|last| &last.changed).filter(|path| item_of(path) == volume);
        let attempt = group.and_then(|group| group.backup.last.as_ref());
        pb::StackDataRow {
            changed: changed.cloned().collect(),
            is_gone: attempt.is_some_and(|last| last.is_gone),
            has_failed: group.zip(attempt).is_some_and(|(group, last)| {
                last.snapshot.is_empty() && !super::backups::had_nothing_to_save(self.state, group, last)
            }),
            group: group.map(|group| group.name.clone()).unwrap_or_default(),
            backed_up: last.map_or(0, |last| last.wall.0),
            volume,
            ..row
        }
    }

    /// Like [`Self::anchor`], for the volumes that belong with this one. Fails if they can form no group.
    fn anchor_of_group(&self, volume: &str) -> Result<Option<String>, String> {
        if let Some(known) = self.anchors.borrow().get(volume) {
            return Ok(known.clone());
        }
        let (volumes, _) = self.survey.group(volume)?;
        let anchor = self.anchor(&volumes);
        self.anchors.borrow_mut().extend(volumes.into_iter().map(|name| (name, anchor.clone())));
        Ok(anchor)
    }

    /// Returns why the services of these volumes cannot leave their node.
    fn anchor(&self, volumes: &[String]) -> Option<String> {
        let mut at_home = usage::services(self.state, volumes).into_iter().filter(|own| own.spec.is_at_home());
        let need = at_home.find_map(|own| Some(format!("{} uses {}", own.spec.name, self.state.home_need(&own.spec)?)));
        need.or_else(|| target::anchor(self.state, volumes))
    }

    /// Returns the name by which the stack's files know some data.
    fn name(&self, data: &ServiceData, path: &DataPath, source: &str) -> String {
        let short = |name: &str| name.strip_prefix(&format!("{}_", self.stack.name)).unwrap_or(name).to_owned();
        let folder = self.stack.folders.iter().find(|own| own.source == source || self.stack.volume_of(own) == source);
        match (path.kind, folder) {
            (DataKind::Unnamed | DataKind::Temporary, _) => format!("{}:{}", short(&data.service), path.mount.target),
            (_, Some(folder)) => folder.path.clone(),
            _ => short(source),
        }
    }

    fn node_of(&self, data: &ServiceData, source: &str) -> String {
        let uses = self.state.locations_of(source).max_by_key(|one| (one.service == data.service, one.has_run));
        // No task has used the folder of a stopped service that a takeover has brought.
        let home = self.stack.home.filter(|_| self.stack.folders.iter().any(|own| own.source == source));
        let node = uses.map(|one| one.node).or(home.filter(|_| !data.is_of_jobs()));
        node.and_then(|id| self.state.host_of(id)).map(|id| self.state.node_name(id)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_is_only_read_is_listed_without_a_backup_unless_it_lies_in_data() {
        let folder =
            |path: &str, is_written| ProjectFolder { path: path.into(), is_written, ..ProjectFolder::default() };
        let folders = vec![folder("./db", true), folder("./db/dumps", false), folder("./photos", false)];
        let stack = StackRecord { name: "gallery".into(), folders, ..StackRecord::default() };
        let state = State::default();
        let listed =
            List { state: &state, survey: Survey::of(&state), stack: &stack, anchors: RefCell::default() }.only_read();
        let listed: Vec<_> = listed.iter().map(|row| (row.name.as_str(), row.no_backup.is_empty())).collect();
        assert_eq!(listed, [("./photos", false)]);
    }
}
