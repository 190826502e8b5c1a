//! Lists the data of a stack: where it is, whether it has a backup, and whether it can move. Pure.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::command::Body;
use rswarm_types::service_data::{DataKind, DataPath, ServiceData};
use rswarm_types::stack::{FolderState, ProjectFolder, StackEdit, StackRecord, StackVerb};
use rswarm_types::volume::item_of;

use super::usage::Survey;
use super::{requests, target, usage};

/// Returns a row for each volume, folder and host path that the stack's services have written, and for each path
/// of the project that they only read and that the cluster's state lacks. Files that travel get a row if a service
/// can write them.
pub(crate) fn rows(state: &State, stack: &StackRecord) -> Vec<pb::StackDataRow> {
    // Folders get the names of their volumes as in `stack move`. This cannot fail for a stack that exists.
    let (mut state, verb) = (state.clone().without_logs(), StackVerb::ManageFolders);
    requests::try_out(
        &mut state,
        Body::EditStack(StackEdit { stack: stack.name.clone(), verb, ..StackEdit::default() }),
        TimestampMs(0),
    );
    let paths = state.data_of_stack(&stack.name).into_iter().flat_map(|data| &data.paths);
    let survey = Survey::around(&state, paths.flat_map(|path| state.volumes_behind(path)).collect());
    let list = List { state: &state, survey, stack };
    let mut rows: Vec<pb::StackDataRow> = Vec::new();
    for data in state.data_of_stack(&stack.name) {
        for row in data.paths.iter().flat_map(|path| list.of_path(data, path)) {
            if rows.iter().all(|known| (&known.name, &known.volume) != (&row.name, &row.volume)) {
                rows.push(row);
            }
        }
    }
    rows.extend(list.only_read());
    rows.extend(list.writable_files());
    rows
}

struct List<'a> {
    state: &'a State,
    survey: Survey<'a>,
    stack: &'a StackRecord,
}

impl List<'_> {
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
                no_backup: "add :rw if a service writes it, or else :ro".to_owned(),
                no_move: format!("writes stay on {node}"),
                is_travelling_file: true,
                ..pb::StackDataRow::default()
            }
        });
        rows.collect()
    }

    fn of_path(&self, data: &ServiceData, path: &DataPath) -> Vec<pb::StackDataRow> {
        let mount = &path.mount;
        let why = match path.kind {
            DataKind::Host => "a path of the host".to_owned(),
            DataKind::Foreign => "a file server, device or plugin".to_owned(),
            DataKind::Temporary => "it has no name, and ends with its task".to_owned(),
            DataKind::Project if mount.volume_source().starts_with('/') => {
                let outer =
                    self.stack.folders.iter().find(|own| Path::new(&mount.bind.project_path).starts_with(&own.path));
                outer
                    .and_then(|own| self.state.why_unmanageable(self.stack, own))
                    .unwrap_or_else(|| "a path of the host".to_owned())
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
            no_backup: why,
            ..pb::StackDataRow::default()
        }]
    }

    fn of_volume(&self, data: &ServiceData, path: &DataPath, volume: String) -> pb::StackDataRow {
        let (state, group) = (self.state, self.state.group_of_volume(&volume));
        let together = self.survey.group(&volume).map(|(volumes, _)| volumes);
        let is_used = !usage::services(state, std::slice::from_ref(&volume)).is_empty();
        let no_backup = match (group, &together) {
            _ if state.belongs_elsewhere(&volume, &self.stack.name) => {
                "only services outside the stack use it now".to_owned()
            }
            _ if state.is_left_out(&volume) && !self.stack.backup.is_empty() => "it has backup: none".to_owned(),
            (Some(group), _) if state.volume_settings(group).backup.is_some() => String::new(),
            _ if self.stack.backup.is_empty() => "the stack has no backup target".to_owned(),
            _ if state.protector_of(&volume).is_none() => "it has backup: none".to_owned(),
            (_, Err(why)) => why.clone(),
            _ if !is_used => "no service uses it".to_owned(),
            _ => String::new(),
        };
        let no_move = match together {
            Ok(_) if !is_used && group.is_none() && !path.mount.is_named_volume() => "no service uses it".to_owned(),
            Ok(volumes) => self.anchor(&volumes).unwrap_or_default(),
            Err(why) => why,
        };
        let node = match group {
            Some(group) => group.owner.map(|owner| state.node_name(owner)).unwrap_or_default(),
            // A folder that only jobs write stays behind, and keeps no other data from moving.
            None if data.is_of_jobs() && !is_used && !path.mount.is_named_volume() => String::new(),
            None => self.node_of(data, if path.mount.is_named_volume() { &volume } else { &path.mount.source }),
        };
        let last = group.and_then(|group| group.whole_backup()).filter(|_| !state.is_left_out(&volume));
        let changed = last.iter().flat_map(|last| &last.changed).filter(|path| item_of(path) == volume);
        let attempt = group.and_then(|group| group.backup.last.as_ref());
        pb::StackDataRow {
            changed: changed.cloned().collect(),
            is_gone: attempt.is_some_and(|last| last.is_gone),
            has_failed: group.zip(attempt).is_some_and(|(group, last)| {
                last.snapshot.is_empty() && !super::troubles::had_nothing_to_save(state, group, last)
            }),
            name: self.name(data, path, &volume),
            group: group.map(|group| group.name.clone()).unwrap_or_default(),
            backed_up: last.map_or(0, |last| last.wall.0),
            volume,
            node,
            no_backup,
            no_move,
            is_travelling_file: false,
        }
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
        let listed = List { state: &state, survey: Survey::of(&state), stack: &stack }.only_read();
        let listed: Vec<_> = listed.iter().map(|row| (row.name.as_str(), row.no_backup.is_empty())).collect();
        assert_eq!(listed, [("./photos", false)]);
    }
}
