//! Chooses the backups with which a stack is restored, and checks that the restore can begin.
//!
//! The functions add their messages for the user to `notes`, also if they fail.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::pb::change_volume_request as request;
use rswarm_api::{pb, status};
use rswarm_types::NodeId;
use rswarm_types::history::StackRollback;
use rswarm_types::limits::COPY_RESERVE_PERCENT;
use rswarm_types::node::Node;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{SavePoint, SavedGroup};
use tonic::Status;

use super::Answers;
use crate::human::size;
use crate::stack_data::StackData;
use crate::view::NodeView;
use crate::{Daemon, reference};

type Result<T> = std::result::Result<T, Status>;

/// The restores that bring a stack's data back.
pub struct Restores {
    pub data: StackData,
    /// The save point with the backups; empty = the user has chosen them by time.
    pub point: SavePoint,
    /// One volume of each group, with its backup.
    wanted: Vec<(String, request::Restore)>,
    /// The node that replaces a lost home.
    home: Option<NodeId>,
    pub answers: Answers,
}

impl Restores {
    pub fn new(data: StackData, point: SavePoint, wanted: Vec<(String, request::Restore)>) -> Self {
        Self { data, point, wanted, home: None, answers: Answers::default() }
    }

    /// Chooses the latest backups that are not newer than a wall time.
    ///
    /// # Errors
    /// If the stack has no such backups.
    pub async fn at(daemon: &Daemon, data: StackData, at: Option<u64>, notes: &mut Vec<String>) -> Result<Self> {
        let stack = &data.record.name;
        let checked = check_not_returning(daemon, &data, at.is_some(), notes).await;
        checked.inspect_err(|_| notes.extend(data.removal_warnings()))?;
        if data.removed.is_empty() {
            if data.protected().is_empty() && !data.record.backup.is_empty() {
                return Err(Status::already_exists(format!(
                    "stack {stack} has no data that is backed up; look at: rswarm stack data {stack}\n       \
                     a volume that was removed before the last deploy keeps its backups: rswarm volume restore --target {} {stack}_VOLUME",
                    data.record.backup
                )));
            }
            data.check_protected()?;
        }
        if at.is_none() && data.predates_its_images() {
            notes.push("warning: the latest backups are from before the last change of an image, so its migrations must run again".into());
        }
        let mut wanted = Vec::new();
        for row in data.protected() {
            let volume = match at {
                Some(at) => volume_saved_at(daemon, &data, row, at).await?,
                None => Some(row.volume.clone()),
            };
            wanted.extend(volume.map(|volume| (volume, request::Restore { at, ..Default::default() })));
        }
        for volume in &data.removed {
            if let Some(at) = at
                && backups_of(daemon, volume, "").await?.iter().all(|backup| backup.at > at)
            {
                notes.push(format!("warning: the removed volume {volume} has no backup from that time or before"));
                continue;
            }
            wanted.push((volume.clone(), request::Restore { at, ..Default::default() }));
        }
        if wanted.is_empty() {
            return Err(Status::already_exists(format!("stack {stack} has no backup from that time or before")));
        }
        Ok(Self::new(data, SavePoint::default(), wanted))
    }

    /// Chooses a new home if the stack has lost its own, and names the data that the restores leave out.
    ///
    /// # Errors
    /// If the home is down, or the data does not fit on its node.
    pub async fn check(&mut self, daemon: &Daemon, is_dry_run: bool, notes: &mut Vec<String>) -> Result<()> {
        self.home = self.secure_home(daemon, is_dry_run, notes).await?;
        let mut arriving = BTreeMap::new();
        for (volume, wanted) in &mut self.wanted {
            wanted.keeps_node = true;
            // The user may keep a host path, and its node checks the room anyway.
            if !self.data.rows.iter().any(|row| row.is_host_path && row.volume == *volume)
                && is_backed_up_elsewhere(daemon, volume, &wanted.target).await?
                && let Some(owner) = daemon.cluster_volume(volume).await?.group.and_then(|group| group.owner)
            {
                *arriving.entry(owner).or_insert(0) += size_of_backup(daemon, volume, wanted).await?;
            }
        }
        for (owner, bytes) in arriving {
            check_room(daemon, owner, bytes).await?;
        }
        let rows = &self.data.rows;
        let restored: Vec<_> =
            rows.iter().filter(|row| self.wanted.iter().any(|(volume, _)| *volume == row.volume)).collect();
        for row in rows
            .iter()
            .filter(|row| !row.is_travelling_file && !self.data.record.left_out.contains(&row.volume))
            .filter(|row| self.data.record.backup_setting(&row.name, &row.name) != rswarm_types::stack::NO_BACKUP)
            .filter(|row| restored.iter().all(|own| own != row && (own.group.is_empty() || own.group != row.group)))
        {
            notes.push(format!("warning: {} is not a part of this restore, and stays as it is", row.name));
        }
        Ok(())
    }

    /// Returns the request for the managers.
    pub fn action(&self, rollback: Option<&StackRollback>) -> pb::stack_data_request::Action {
        super::action(&self.wanted, rollback, self.home, &self.answers)
    }

    /// Returns the node that replaces a home that was removed. Fails if the home is down, and the restored data is of no
    /// use without it.
    async fn secure_home(&self, daemon: &Daemon, is_dry_run: bool, notes: &mut Vec<String>) -> Result<Option<NodeId>> {
        let StackData { record, rows, has_lost_home, .. } = &self.data;
        let Some(home) = record.home.filter(|_| record.uses_home || *has_lost_home) else { return Ok(None) };
        let (stack, services) = (&record.name, daemon.services_of_stack(&record.name).await?);
        let tied = services.iter().find_map(|view| tied_to_home(&view.service.spec, rows));
        if *has_lost_home {
            // A restore leaves data on the node that has it, so its service needs the home there.
            let place = tied.map(|row| row.node.as_str()).filter(|node| !node.is_empty()).unwrap_or("self");
            let node = node_named(daemon, place).await?;
            let verb = if is_dry_run { "would be" } else { "is" };
            notes.push(format!("{} {verb} the new home of stack {stack}", node.display_name()));
            return Ok(Some(node.id));
        } else if let Some(row) = tied {
            let node = node_named(daemon, &home.to_string()).await?;
            if node.is_lost() {
                let name = node.display_name();
                return Err(Status::already_exists(format!(
                    "the service with {} runs only on the home of stack {stack}, and node {name} is down\n       \
                     start that node; or if it is lost for good, repeat this command after: rswarm node rm --force {name}",
                    row.name
                )));
            }
        }
        Ok(None)
    }

    pub fn has_target(&self) -> bool {
        !self.data.protected().is_empty()
    }
}

/// Returns data with backups that a service mounts, if that service runs only on its stack's home.
fn tied_to_home<'a>(spec: &ServiceSpec, rows: &'a [pb::StackDataRow]) -> Option<&'a pb::StackDataRow> {
    let is_mounted = |volume: &String| spec.volume_mounts().any(|mount| mount.volume_source() == volume);
    rows.iter().find(|row| spec.is_at_home() && row.no_backup.is_empty() && is_mounted(&row.volume))
}

/// Returns whether a target is a folder on another node than the volume's. An empty `target` means the volume's own.
async fn is_backed_up_elsewhere(daemon: &Daemon, volume: &str, target: &str) -> Result<bool> {
    let known = daemon.cluster_volume(volume).await?;
    let own = known.settings.backup.as_ref().map_or("", |backup| backup.target.as_str());
    let name = if target.is_empty() { own } else { target };
    let targets = daemon.read(pb::Empty {}, |mut c, r| c.list_backup_targets(r)).await?.targets;
    Ok(targets.iter().any(|one| one.name == name && !one.node.is_empty() && one.node != known.view.node))
}

async fn backups_of(daemon: &Daemon, volume: &str, target: &str) -> Result<Vec<pb::StoredBackup>> {
    let request = pb::ListBackupsRequest { volume: volume.to_owned(), target: target.to_owned(), verifies: false };
    Ok(daemon.read(request, |mut c, r| c.list_backups(r)).await?.backups)
}

/// Reports the removed volumes that a deploy has named again, but that no task has used yet. They have no row, so the
/// restore leaves them out. That is an error unless the user has chosen a time.
async fn check_not_returning(daemon: &Daemon, data: &StackData, has_time: bool, notes: &mut Vec<String>) -> Result<()> {
    let services = daemon.services_of_stack(&data.record.name).await?;
    let mounts = services.iter().flat_map(|view| view.service.spec.volume_mounts());
    let mut errors = Vec::new();
    for volume in mounts.map(|mount| mount.volume_source().to_owned()).collect::<BTreeSet<_>>() {
        let is_listed = data.rows.iter().any(|row| row.volume == volume)
            || data.record.removed.iter().any(|group| group.volumes.contains(&volume));
        let last = data.record.last_backups.iter().rfind(|last| last.volumes.contains(&volume));
        let Some(SavedGroup { target, snapshot, restored: None, .. }) = last.filter(|_| !is_listed) else { continue };
        let problem = format!(
            "volume {volume} was removed, and a deploy is creating it again, so this restore leaves it out\n       \
             for its earlier data: rswarm volume restore --snapshot {snapshot} --target {target} {volume}"
        );
        match has_time {
            true => notes.push(format!("warning: {problem}")),
            false => errors.push(format!("{problem}\n       to restore only the rest, add: --at 0s")),
        }
    }
    refuse_all(&errors)
}

/// Returns the bytes that a restore writes; 0 = unknown.
async fn size_of_backup(daemon: &Daemon, volume: &str, wanted: &request::Restore) -> Result<u64> {
    let all = backups_of(daemon, volume, &wanted.target).await?;
    let is_meant = |backup: &&pb::StoredBackup| {
        backup.id.starts_with(&wanted.snapshot) && wanted.at.is_none_or(|at| backup.at <= at)
    };
    Ok(all.iter().rfind(is_meant).map_or(0, |backup| backup.size))
}

/// Fails if the restored data does not fit beside the present data. The node itself would notice that only after
/// another one has read the whole backup.
async fn check_room(daemon: &Daemon, owner: NodeId, bytes: u64) -> Result<()> {
    let request = pb::LoadRequest { node: owner.to_string(), ..Default::default() };
    let load = daemon.read(request, |mut c, r| c.get_load(r)).await?;
    let Some(room) = load.nodes.first().and_then(room_for_copies).filter(|room| *room < bytes) else { return Ok(()) };
    let name = node_named(daemon, &owner.to_string()).await?.display_name();
    Err(Status::already_exists(format!(
        "the restored data does not fit on node {name}: it needs {} beside the present data, and the node has room for {}\n       \
         free space there, and repeat this command",
        size(bytes),
        size(room)
    )))
}

/// Returns the bytes that a restore may write on a node; `None` = unknown.
fn room_for_copies(load: &pb::NodeLoad) -> Option<u64> {
    (load.disk_size > 0).then(|| load.disk_free.saturating_sub(load.disk_size / 100 * COPY_RESERVE_PERCENT))
}

/// Returns a volume by which a restore finds the backup of a row's group at a time; `None` = all its volumes are younger.
/// Fails if these volumes had separate backups then, because a group restores one backup at a time.
async fn volume_saved_at(daemon: &Daemon, data: &StackData, row: &pb::StackDataRow, at: u64) -> Result<Option<String>> {
    let is_mate = |other: &&pb::StackDataRow| *other == row || !row.group.is_empty() && other.group == row.group;
    let mut chosen = BTreeMap::new();
    for pb::StackDataRow { volume, .. } in data.rows.iter().filter(is_mate).filter(|mate| mate.no_backup.is_empty()) {
        let mut backups = backups_of(daemon, volume, "").await?;
        backups.retain(|backup| backup.at <= at && backup.volumes.contains(volume));
        if let Some(latest) = backups.into_iter().max_by_key(|backup| (!backup.is_foreign, backup.at)) {
            chosen.entry((latest.at, latest.id)).or_insert_with(|| volume.clone());
        }
    }
    if chosen.len() > 1 {
        let commands: Vec<String> =
            chosen.iter().map(|((_, id), volume)| format!("rswarm volume restore --snapshot {id} {volume}")).collect();
        return Err(Status::already_exists(format!(
            "volumes that share a task now had separate backups then; stop the stack, and restore them one by one:\n         {}",
            commands.join("\n         ")
        )));
    }
    Ok(chosen.into_values().next())
}

async fn node_named(daemon: &Daemon, name: &str) -> Result<Node> {
    let view = daemon.read(reference(name), |mut c, r| c.get_node(r)).await?;
    Ok(NodeView::read(view).map_err(status::from_wire)?.node)
}

fn refuse_all(problems: &[String]) -> Result<()> {
    if problems.is_empty() { Ok(()) } else { Err(Status::already_exists(problems.join("\n       "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_that_cannot_leave_the_home_needs_it_for_its_data() {
        let rows = [pb::StackDataRow { volume: "shop_db".into(), ..Default::default() }];
        let mut spec = ServiceSpec::default();
        spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), "home".into());
        spec.task.container.mounts.push(rswarm_types::parse::parse_mount("type=volume,src=shop_db,dst=/db").unwrap());
        assert_eq!(tied_to_home(&spec, &rows), None);
        spec.task.placement.constraints.push("node.id==home".into());
        assert_eq!(tied_to_home(&spec, &rows), rows.first());
    }

    #[test]
    fn data_is_restored_only_into_the_space_beyond_the_reserve() {
        let room = |disk_size, disk_free| room_for_copies(&pb::NodeLoad { disk_size, disk_free, ..Default::default() });
        assert_eq!([room(300, 117), room(300, 10), room(0, 0)], [Some(102), Some(0), None]);
    }
}
