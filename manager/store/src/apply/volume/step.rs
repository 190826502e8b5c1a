//! The transitions of a group. Only `Switch`, `Promote` and `Confirm` hand it to another writer.

use std::time::Duration;

use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::{DATA_LEVEL, OPERATION_LEVEL, SEPARATE_LEVEL};
use rswarm_types::limits::{FENCING_MS, VOLUME_GROUPS_MAX};
use rswarm_types::node::NodeState;
use rswarm_types::sort::SortExt;
use rswarm_types::stack::FolderState;
use rswarm_types::volume::{
    CopyId, EntryId, FolderInPlace, FormerGroups, Invariant, Mark, MarkRole, Move, Origin, Outcome, Phase, Progress,
    Purpose, Replica, Restore, RestoreSource, SnapshotSource, Step, VolumeGroup,
};
use rswarm_types::{GroupId, NodeId, Refusal};

use crate::apply::Draft;

impl Draft {
    pub(super) fn step(&mut self, id: GroupId, after: EntryId, step: &Step) -> Result<(), Refusal> {
        let known = self.state.volume_group(id).ok_or_else(|| Refusal::not_found("managed volume", id))?;
        let mut group = VolumeGroup::clone(known);
        if group.entry != after {
            let (at, from) = (group.entry.index, after.index);
            return Err(Refusal::Stale { kind: "volume".into(), name: group.name, at, from });
        }
        let (entry, at) = (self.entry(), self.at);
        let is_owned = group.owner.is_some();
        self.check_stays(&group, step)?;
        let (converted, before) = (self.converted_by(&group, step), group.phase.clone());
        match (step, group.phase.clone()) {
            (Step::Extend { volumes }, Phase::Ready) => self.extend(&mut group, volumes)?,
            (Step::Split { id, volumes }, Phase::Ready) if is_owned && group.is_marked => {
                self.split(&mut group, *id, volumes)?
            }
            (Step::SetReplicas { replicas }, Phase::Ready) => self.set_replicas(&mut group, replicas)?,
            (Step::Begin { to, limit, is_drain }, Phase::Ready) if is_owned => {
                self.check_other_node(&group, *to)?;
                if group.replica(*to).is_none() {
                    group.replicas.push(Replica { node: *to, purpose: Purpose::Move, ..Replica::default() });
                }
                let moving = Move { to: *to, began: entry, limit: *limit, is_drain: *is_drain, ..Move::default() };
                group.progress = Progress::default();
                group.enter(Phase::Copying(moving), entry, at);
            }
            (Step::BeginRestore { to, source }, Phase::Ready | Phase::Unconfirmed { .. }) => {
                self.begin_restore(&mut group, *to, source, None)?;
            }
            (Step::Stop, Phase::Copying(moving)) if moving.is_drafted && moving.has_images => {
                group.progress = Progress { last_pass: group.progress.last_pass, ..Progress::default() };
                group.enter(Phase::Stopping(moving), entry, at);
            }
            (Step::Switch, Phase::Stopping(moving)) => self.switch(&mut group, &moving)?,
            (Step::Switch, Phase::Restoring(restore)) if restore.is_filled && (restore.is_sealed || !is_owned) => {
                self.check_switch(&group, &restore)?;
                let (node, entry) = (self.state.node_name(restore.to), restore.began);
                let (origin, message) = match restore.source {
                    RestoreSource::Folder { .. } => {
                        (Origin::Converted { entry }, format!("now a volume on node {node}"))
                    }
                    RestoreSource::Volumes { .. } => {
                        (Origin::Converted { entry }, format!("now a folder on node {node}"))
                    }
                    _ => {
                        group.failed_restore.clear();
                        (Origin::Restored { entry }, format!("restored on node {node}"))
                    }
                };
                // An owner keeps its own folders, which are newer than all copies.
                if !is_owned {
                    self.protect_newer(&mut group, None);
                }
                self.hand_over(&mut group, restore.to, origin);
                group.outcome = Some(Outcome { began: restore.began, at, is_success: true, message });
            }
            (Step::Cancel { reason }, _) if group.target().is_some() => {
                let known = group.failed_restore.clone();
                self.cancel(&mut group, reason);
                // A restore that a user cancels has not failed.
                if !self.author.is_empty() {
                    group.failed_restore = known;
                }
            }
            (Step::Cancel { .. }, _) if !group.failed_restore.is_empty() => group.failed_restore.clear(),
            (Step::Revoke { to }, _) if group.can_be_fenced() => {
                self.check_other_node(&group, *to)?;
                self.check_copy(&group, *to, CopyId::default())?;
                group.fail(at, "a failover has begun");
                group.enter(Phase::Fencing { to: *to }, entry, at);
            }
            (Step::Promote { to, copy, is_owner_off }, phase) if !matches!(phase, Phase::Releasing { .. }) => {
                self.promote(&mut group, *to, *copy, *is_owner_off)?;
            }
            (Step::Confirm { owner }, Phase::Unconfirmed { .. }) => self.confirm(&mut group, *owner)?,
            (Step::StartBackup { node, maintains }, Phase::Ready) if is_owned => {
                self.start_backup(&mut group, *node, *maintains, false)?;
            }
            (Step::FailBackup { reason }, _) if group.backup.running.is_some() => self.fail_backup(&mut group, reason),
            (Step::Release { removes_data }, Phase::Ready) => self.release(&mut group, *removes_data)?,
            (Step::Release { removes_data: true }, Phase::Unconfirmed { .. }) => self.release(&mut group, true)?,
            _ => return Err(self.out_of_turn(&group)),
        }
        let volumes = group.volumes.clone();
        self.put_group(group);
        self.follow_step(step, &before, &volumes, &converted);
        Ok(())
    }

    /// Updates the folders of a group with these volumes, after a step from the phase `before`.
    fn follow_step(&mut self, step: &Step, before: &Phase, volumes: &[String], converted: &[String]) {
        let restore = if let Phase::Restoring(restore) = before { Some(restore) } else { None };
        // A confirmed mark does not say whether a move or `--to-volume` has made the volume.
        let is_for_good = restore.is_some_and(|own| own.converts().is_some()) || matches!(step, Step::Confirm { .. });
        self.convert_folders(converted, is_for_good);
        if self.state.level() < OPERATION_LEVEL {
            return;
        }
        if matches!(step, Step::Switch | Step::Promote { .. } | Step::Begin { .. } | Step::BeginRestore { .. }) {
            self.edit_folders(volumes, |_, _, folder| (folder.is_returning, folder.why_away) = Default::default());
        }
        match (step, before) {
            (Step::Switch, Phase::Restoring(restore)) => self.place_folders(restore),
            (Step::Switch, Phase::Stopping(moving)) if !moving.is_drain => {
                for mut stack in self.state.stacks_near(volumes).into_iter().cloned().collect::<Vec<_>>() {
                    self.ask_folders_home(&mut stack, Some(volumes));
                    self.put_stack(stack);
                }
            }
            _ => {}
        }
    }

    /// Refuses a step that would take a host path to another node, or give its group another volume.
    fn check_stays(&self, group: &VolumeGroup, step: &Step) -> Result<(), Refusal> {
        let host = match step {
            Step::Begin { .. }
            | Step::Promote { .. }
            | Step::BeginRestore { source: RestoreSource::Folder { .. }, .. } => group.host_path.as_ref(),
            Step::Extend { volumes } => {
                let mut others = volumes.iter().filter_map(|name| self.state.group_of_volume(name));
                group.host_path.as_ref().or_else(|| others.find_map(|other| other.host_path.as_ref()))
            }
            _ => None,
        };
        host.map_or(Ok(()), |host| Err(stays_in_place(&host.path)))
    }

    /// Returns the folders in place that are real volumes after a step.
    fn converted_by(&self, group: &VolumeGroup, step: &Step) -> Vec<String> {
        let names = self.state.folders_in_place(group).into_iter().map(|folder| folder.volume);
        match (step, &group.phase) {
            (Step::Switch, Phase::Restoring(restore)) if group.owner == Some(restore.to) => {
                restore.converts().cloned().into_iter().collect()
            }
            (Step::Switch, Phase::Restoring(restore)) => {
                let is_taken = |name: &String| {
                    restore.places.iter().any(|place| place.folder.volume == *name && place.refusal.is_empty())
                };
                names.filter(|name| !is_taken(name)).collect()
            }
            (Step::Switch | Step::Promote { .. }, _) => names.collect(),
            (Step::Confirm { owner }, _) => names.filter(|name| self.has_real_volume(group, *owner, name)).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether a node of an unconfirmed group would continue with a real volume instead of a folder in place.
    /// Its mark decides, because a restored record may be from before a move or a conversion.
    fn has_real_volume(&self, group: &VolumeGroup, node: NodeId, name: &String) -> bool {
        match group.answer(node).and_then(|answer| answer.mark.as_ref()) {
            Some(mark) if mark.role != MarkRole::Standby && mark.volumes.contains(name) => mark.folder(name).is_none(),
            _ => group.owner.is_some_and(|owner| self.state.host_of(owner) != Some(node)),
        }
    }

    /// Ends the move, restore or failover that is under way. The owner stays.
    pub(super) fn cancel(&self, group: &mut VolumeGroup, reason: &str) {
        // A stack's record has the failure of its own restore.
        let is_restore = matches!(&group.phase, Phase::Restoring(own) if !own.keeps_data() && own.stack.is_empty());
        if is_restore && self.state.level() >= SAFE_DEFAULTS_LEVEL {
            reason.clone_into(&mut group.failed_restore);
        }
        group.fail(self.at, reason);
        group.enter(Phase::Ready, self.entry(), self.at);
    }

    fn extend(&mut self, group: &mut VolumeGroup, volumes: &[String]) -> Result<(), Refusal> {
        let mut absorbed: Vec<VolumeGroup> = Vec::new();
        for other in volumes.iter().filter_map(|name| self.state.group_of_volume(name)) {
            if other.id != group.id && absorbed.iter().all(|known| known.id != other.id) {
                absorbed.push(VolumeGroup::clone(other));
            }
        }
        for part in absorbed.iter().chain([&*group]) {
            if part.owner != group.owner {
                let (one, other) = (&group.name, &part.name);
                return Err(Refusal::Conflict(format!("volumes \"{one}\" and \"{other}\" are on different nodes")));
            }
            if part.phase != Phase::Ready || !part.is_in_place() {
                return Err(self.out_of_turn(part));
            }
        }
        if volumes.iter().all(|name| group.volumes.contains(name)) {
            return Ok(());
        }
        group.volumes.extend_from_slice(volumes);
        for mut other in absorbed {
            self.inherit_backups(group, &other);
            group.volumes.append(&mut other.volumes);
            self.begin_release(&mut other, false);
            self.put_group(other);
        }
        group.volumes.order();
        group.volumes.dedup();
        group.backup.shared_on = None;
        self.mark_again(group, "a volume was added to the group");
        Ok(())
    }

    fn split(&mut self, group: &mut VolumeGroup, id: GroupId, leaving: &[String]) -> Result<(), Refusal> {
        let (volumes, rest): (Vec<_>, Vec<_>) = group.volumes.iter().cloned().partition(|name| leaving.contains(name));
        let Some(name) = volumes.first().cloned().filter(|_| rest.contains(&group.name)) else {
            return Err(Refusal::invalid("volumes", "must be in the group, and not the one that names it"));
        };
        if self.state.volume_group(id).is_some() || self.state.groups.len() >= VOLUME_GROUPS_MAX {
            return Err(Refusal::Conflict(format!("volume \"{name}\" can't get a group of its own")));
        }
        let mut new =
            VolumeGroup { id, name, volumes, owner: group.owner, owned_since: self.entry(), ..VolumeGroup::default() };
        new.enter(Phase::Ready, self.entry(), self.at);
        new.backup.scheduled_from = group.backup.scheduled_from;
        self.inherit_backups(&mut new, group);
        // The new group may be removed before its first backup, and its stack must then remember the common one.
        if self.state.level() >= SEPARATE_LEVEL {
            (new.extended, new.backup.last_success) = (self.entry(), group.backup.last_success.clone());
            group.backup.shared_on = self.target_with_all_data(group);
            new.backup.shared_on.clone_from(&group.backup.shared_on);
        }
        group.volumes = rest;
        self.mark_again(group, "a volume has left the group");
        // The old record must free the names first.
        self.put_group(group.clone());
        self.put_group(new);
        Ok(())
    }

    /// Returns a group's target, if it has a backup with all files of all its volumes.
    fn target_with_all_data(&self, group: &VolumeGroup) -> Option<String> {
        let settings = self.state.volume_settings(group).backup?;
        let is_there = group.shares_last_backup() || group.backup.repositories.contains(&settings.target);
        (is_there && settings.paths.is_empty() && group.whole_backup().is_some()).then_some(settings.target)
    }

    /// Remembers where the backups of the volumes from another group are.
    fn inherit_backups(&self, group: &mut VolumeGroup, from: &VolumeGroup) {
        let mut names = [group.former_repositories(), from.former_repositories()].concat();
        names.extend((!from.backup.repositories.is_empty()).then(|| from.name.clone()));
        names.retain(|name| *name != group.name);
        names.order();
        names.dedup();
        if !names.is_empty() && self.state.level() >= DATA_LEVEL {
            group.former = Some(FormerGroups { names });
        }
    }

    /// Lets the owner write a new mark. The ids of its copies then show that they contain the present volumes.
    fn mark_again(&self, group: &mut VolumeGroup, reason: &str) {
        self.fail_backup(group, reason);
        if group.is_marked {
            group.origin = Origin::Confirmed;
        }
        (group.owned_since, group.extended) = (self.entry(), self.entry());
        (group.is_marked, group.has_lease) = (false, false);
        group.enter(Phase::Ready, self.entry(), self.at);
    }

    fn set_replicas(&self, group: &mut VolumeGroup, wanted: &[(NodeId, Purpose)]) -> Result<(), Refusal> {
        let mut replicas: Vec<Replica> = Vec::new();
        for (node, purpose) in wanted.iter().copied() {
            self.node(node)?;
            if purpose != Purpose::Backup {
                self.check_other_node(group, node)?;
            }
            if replicas.iter().all(|replica| replica.node != node) {
                replicas.push(Replica { node, purpose, ..group.replica(node).cloned().unwrap_or_default() });
            }
        }
        // A backup may have started since the decision.
        let reader = group.backup.running.as_ref().and_then(|run| group.replica(run.node));
        if let Some(reader) = reader.filter(|reader| replicas.iter().all(|replica| replica.node != reader.node)) {
            replicas.push(reader.clone());
        }
        group.replicas = replicas;
        Ok(())
    }

    /// `new_home` is the home that a stack gets with the restore.
    pub(super) fn begin_restore(
        &self,
        group: &mut VolumeGroup,
        to: NodeId,
        source: &RestoreSource,
        new_home: Option<(&str, NodeId)>,
    ) -> Result<(), Refusal> {
        self.node(to)?;
        match source {
            RestoreSource::Backup { target, .. } | RestoreSource::Snapshot(SnapshotSource { target, .. }) => {
                self.state.backup_target(target).ok_or_else(|| Refusal::not_found("backup target", target))?;
            }
            RestoreSource::Folder { volume } => {
                if group.phase != Phase::Ready || group.owner != Some(to) {
                    return Err(self.out_of_turn(group));
                }
                if self.state.folders_in_place(group).iter().all(|folder| folder.volume != *volume) {
                    return Err(Refusal::Conflict(format!("volume \"{volume}\" is not a project's folder")));
                }
            }
            RestoreSource::Volumes { volumes, takes_folders } => {
                let has_data = group.phase == Phase::Ready && group.owner == Some(to) && group.is_marked;
                let needs_none = *takes_folders && group.volumes.iter().all(|name| volumes.contains(name));
                if !has_data && !needs_none {
                    return Err(self.out_of_turn(group));
                }
            }
            RestoreSource::Kept { id, .. } => {
                let mut kept = self.state.volume_groups().flat_map(|group| &group.kept);
                if !kept.any(|kept| kept.id == *id && kept.node == to && !kept.is_removing) {
                    let node = self.state.node_name(to);
                    return Err(Refusal::Conflict(format!("node {node} has no kept copy {}", id.short())));
                }
            }
        }
        let is_unconfirmed = matches!(group.phase, Phase::Unconfirmed { .. });
        let is_ready = |node: &NodeId| self.state.node(*node).is_some_and(|n| n.status.state == NodeState::Ready);
        match group.owner.filter(|owner| !is_ready(owner)) {
            // A cluster that was restored on new machines does not wait for its old ones.
            Some(_) if is_unconfirmed && group.entry.era > group.owned_since.era => {}
            Some(owner) => {
                return Err(Refusal::Conflict(format!(
                    "volume \"{}\" is on node {1}, which is unreachable and may still write\n       \
                     start that node; or if it is gone for good: rswarm node rm --force {1}",
                    group.name,
                    self.state.node_name(owner),
                )));
            }
            None if is_unconfirmed => self.check_no_writer(group)?,
            None => {}
        }
        if is_unconfirmed {
            // Otherwise, tasks could start with the doubtful data during the restore, or after it has failed.
            (group.owner, group.is_marked, group.has_lease) = (None, false, false);
            group.problem.clear();
        }
        if let Some(host) = &group.host_path
            && (group.owner.is_some_and(|owner| owner != to) || !host.has_data())
        {
            return Err(stays_in_place(&host.path));
        }
        if let Some(host) = &group.host_path
            && self
                .state
                .volume_groups()
                .any(|other| other.id != group.id && self.state.is_path_of(other, to, &host.path))
        {
            let node = self.state.node_name(to);
            return Err(Refusal::Conflict(format!(
                "{} on node {node} has backups of its own; choose another node",
                host.path
            )));
        }
        group.progress = Progress::default();
        group.holders.push(to);
        let mut places = self.places(group, to, source, new_home);
        let is_placed = |folder: &FolderInPlace| places.iter().any(|place| place.folder.volume == folder.volume);
        let is_replaced = |folder: &FolderInPlace| matches!(source, RestoreSource::Snapshot(own) if own.volume.is_none() && own.volumes.contains(&folder.volume));
        for folder in self.state.folders_in_place(group).iter().filter(|own| is_replaced(own) && !is_placed(own)) {
            if let Some(disk) = self.state.disks_in(group, folder).next() {
                return Err(Refusal::Conflict(format!(
                    "{} has the disk {} inside, so it cannot become a volume; restore it on its home: rswarm stack restore {}",
                    folder.path, disk.host.path, disk.stack.name
                )));
            }
        }
        if let RestoreSource::Volumes { volumes, takes_folders } = source {
            places.retain(|place| place.is_arriving);
            if places.is_empty() || *takes_folders && places.len() < volumes.len() {
                let (names, node) = (volumes.join(", "), self.state.node_name(to));
                return Err(Refusal::Conflict(format!("{names} cannot become a project's folder on node {node}")));
            }
        }
        let restore = Restore { to, began: self.entry(), source: source.clone(), places, ..Restore::default() };
        if let Some(reader) = restore.reader() {
            group.holders.push(self.node(reader)?.id);
        }
        group.enter(Phase::Restoring(restore), self.entry(), self.at);
        Ok(())
    }

    fn switch(&self, group: &mut VolumeGroup, moving: &Move) -> Result<(), Refusal> {
        let node = self.state.node_name(moving.to);
        let Some(copy) = group.sealed_copy(moving.to) else {
            return Err(Refusal::Conflict(format!("node {node} lacks the last changes of volume \"{}\"", group.name)));
        };
        if let Some(former) = group.owner {
            group.replicas.retain(|replica| replica.node != former);
            group.replicas.push(Replica { node: former, purpose: Purpose::former(self.at), ..Replica::default() });
        }
        self.hand_over(group, moving.to, Origin::Moved { copy });
        let message = format!("moved to node {node}");
        group.outcome = Some(Outcome { began: moving.began, at: self.at, is_success: true, message });
        Ok(())
    }

    fn promote(&self, group: &mut VolumeGroup, to: NodeId, copy: CopyId, is_owner_off: bool) -> Result<(), Refusal> {
        let is_unconfirmed = matches!(group.phase, Phase::Unconfirmed { .. });
        // An owner that has lost its volumes may still have the copy for its backups.
        if !is_unconfirmed {
            self.check_other_node(group, to)?;
        }
        self.check_copy(group, to, copy)?;
        let is_fencing = matches!(group.phase, Phase::Fencing { .. });
        if is_unconfirmed && !is_owner_off {
            self.check_no_writer(group)?;
        } else if is_fencing && group.has_lease && !is_owner_off {
            self.check_lease_ended(group)?;
        } else if group.owner.is_some() && !is_owner_off {
            return Err(self.may_write(group));
        }
        let began = if is_fencing { group.entry } else { self.entry() };
        let message = format!("failed over to node {}", self.state.node_name(to));
        let taken = group.usable_copy(to).map(|copy| copy.id);
        self.protect_newer(group, taken);
        self.hand_over(group, to, Origin::Promoted { copy });
        group.outcome = Some(Outcome { began, at: self.at, is_success: true, message });
        Ok(())
    }

    fn confirm(&mut self, group: &mut VolumeGroup, owner: NodeId) -> Result<(), Refusal> {
        let (name, node) = (&group.name, self.state.node_name(owner));
        let Some(answer) = group.answer(owner) else {
            return Err(Refusal::Conflict(format!("node {node} has not reported what it has of volume \"{name}\"")));
        };
        if let Some(writer) = group.newest_writer().filter(|writer| *writer != owner) {
            let writer = self.state.node_name(writer);
            return Err(Refusal::Conflict(format!(
                "node {writer} has newer data of volume \"{name}\" than node {node}"
            )));
        }
        let mark = answer.mark.clone().filter(|mark| mark.role != MarkRole::Standby);
        if mark.is_none() && group.replicas.iter().any(|replica| group.usable_copy(replica.node).is_some()) {
            return Err(Refusal::Conflict(format!(
                "node {node} does not have volume \"{name}\", and would overwrite its copies\n       \
                 continue with a copy: rswarm volume failover {name}"
            )));
        }
        if group.owner.is_none_or(|former| group.answer(former).is_none()) && group.has_lease {
            self.check_lease_ended(group)?;
        }
        let origin = if mark.is_some() { Origin::Confirmed } else { Origin::Adopted };
        self.protect_newer(group, mark.as_ref().map(|mark| mark.sent));
        // The mark may be from a time that the record does not know, with more volumes.
        if let Some(mark) = mark {
            self.recall_folders(&mark);
            let is_new = |name: &String| self.state.group_of_volume(name).is_none();
            let added: Vec<String> = mark.volumes.into_iter().filter(is_new).collect();
            if !added.is_empty() {
                (group.extended, group.backup.shared_on) = (self.entry(), None);
            }
            group.volumes.extend(added);
            group.volumes.order();
            group.volumes.dedup();
            group.sent = mark.sent;
        }
        self.hand_over(group, owner, origin);
        Ok(())
    }

    /// Records the folders in place of a mark. A restored state may be from before they joined a group.
    fn recall_folders(&mut self, mark: &Mark) {
        let state = self.state.clone();
        for old in state.stacks() {
            let mut stack = old.clone();
            for folder in &mut stack.folders {
                let is_unknown = matches!(folder.state, FolderState::Plain | FolderState::Away);
                if is_unknown && mark.folder(&old.volume_of(folder)).is_some() {
                    folder.state = FolderState::InPlace;
                }
            }
            self.put_stack(stack);
        }
    }

    fn release(&mut self, group: &mut VolumeGroup, removes_data: bool) -> Result<(), Refusal> {
        // The record outlives its volumes for as long as it has kept copies.
        let is_older = self.state.level() < OPERATION_LEVEL;
        if let Some(kept) = group.kept.iter().find(|kept| !kept.is_removing && is_older) {
            return Err(Refusal::Conflict(format!(
                "volume \"{}\" has a kept copy, which may contain data that exists nowhere else\n       \
                 remove it first: rswarm volume rm --kept {}",
                group.name,
                kept.id.short(),
            )));
        }
        // A new owner that has not put its copy in place would delete it.
        let is_in_place = group.owner.is_some() && group.is_in_place();
        if !(removes_data || is_in_place) {
            return Err(self.out_of_turn(group));
        }
        if let Some(replica) = group.replicas.iter().find(|replica| !removes_data && group.protects(replica.copy)) {
            return Err(Refusal::Conflict(format!(
                "node {} has a copy of volume \"{}\" with data that may exist nowhere else\n       \
                 wait until that node has turned it into a kept copy, or remove the node",
                self.state.node_name(replica.node),
                group.name,
            )));
        }
        group.protected = None;
        // `replace_policies` deletes the group's own target, so record the last backup first.
        self.remember_last_backup(group);
        if removes_data {
            self.remember_removed(group);
        } else {
            self.protect_newer(group, None);
        }
        self.replace_policies(&group.volumes, &[])?;
        self.begin_release(group, removes_data);
        Ok(())
    }

    /// Protects the last owner's copies that are newer than the data with which the group continues. One is not enough,
    /// because its node may never return.
    fn protect_newer(&self, group: &mut VolumeGroup, than: Option<CopyId>) {
        let last =
            group.newest_copy().map(|(_, copy)| copy.id.owned_since).filter(|_| self.state.level() >= DATA_LEVEL);
        // In a failover, the former owner keeps its folders, which are newer than its own copy for backups.
        let keeper = group.owner.filter(|_| than.is_some() && !matches!(group.phase, Phase::Unconfirmed { .. }));
        let ids = group
            .replicas
            .iter()
            .filter(|replica| Some(replica.node) != keeper)
            .filter_map(|replica| Some(replica.copy?.id));
        group.protected = ids.filter(|id| Some(*id) > than && Some(id.owned_since) == last).min().or(group.protected);
    }

    fn begin_release(&self, group: &mut VolumeGroup, removes_data: bool) {
        self.fail_backup(group, "the volume is no longer managed");
        group.replicas.clear();
        (group.needs_lease, group.has_lease) = (false, false);
        group.enter(Phase::Releasing { removes_data }, self.entry(), self.at);
    }

    fn hand_over(&self, group: &mut VolumeGroup, to: NodeId, origin: Origin) {
        self.fail_backup(group, "the volume changed its owner during the backup");
        group.replicas.retain(|replica| replica.node != to);
        group.replicas.iter_mut().for_each(|replica| replica.problem.clear());
        (group.owner, group.owned_since, group.origin) = (Some(to), self.entry(), origin);
        (group.is_marked, group.has_lease) = (false, false);
        group.problem.clear();
        group.backup.folders.clear();
        group.enter(Phase::Ready, self.entry(), self.at);
    }

    fn check_other_node(&self, group: &VolumeGroup, to: NodeId) -> Result<(), Refusal> {
        let node = self.node(to)?.display_name();
        if group.owner == Some(to) {
            return Err(Refusal::Conflict(format!("volume \"{}\" is already on node {node}", group.name)));
        }
        Ok(())
    }

    /// Refuses a failover to a node that lacks this copy or a newer one.
    fn check_copy(&self, group: &VolumeGroup, node: NodeId, copy: CopyId) -> Result<(), Refusal> {
        if group.usable_copy(node).is_some_and(|known| known.id >= copy) {
            return Ok(());
        }
        let node = self.state.node_name(node);
        Err(Refusal::Conflict(format!("node {node} has no complete copy of volume \"{}\"", group.name)))
    }

    /// Refuses to replace the data of an unconfirmed group while a task may run. A node with outdated data kills its
    /// containers before it answers.
    fn check_no_writer(&self, group: &VolumeGroup) -> Result<(), Refusal> {
        if let Some(writer) = group.newest_writer() {
            return Err(Refusal::Conflict(format!(
                "node {1} has the newest data of volume \"{0}\"\n       \
                 confirm it first: rswarm volume update --confirm {1} {0}",
                group.name,
                self.state.node_name(writer),
            )));
        }
        match group.owner {
            Some(owner) if group.answer(owner).is_some() => Ok(()),
            _ if group.has_lease => self.check_lease_ended(group),
            Some(_) => Err(self.may_write(group)),
            None => Ok(()),
        }
    }

    /// No manager grants a lease in the phases Fencing and Unconfirmed.
    fn check_lease_ended(&self, group: &VolumeGroup) -> Result<(), Refusal> {
        let left = Duration::from_millis(FENCING_MS).saturating_sub(self.at.since(group.since));
        if left.is_zero() || !Invariant::PromoteWaitsForLease.is_on() {
            return Ok(());
        }
        Err(Refusal::Conflict(format!(
            "the last owner of volume \"{}\" may still have its lease\n       try again in {} s",
            group.name,
            left.as_secs() + 1,
        )))
    }

    fn may_write(&self, group: &VolumeGroup) -> Refusal {
        Refusal::Conflict(format!(
            "node {1} may still write to volume \"{0}\"\n       \
             turn that host off, then: rswarm volume failover --owner-is-off {0}",
            group.name,
            group.owner.map(|owner| self.state.node_name(owner)).unwrap_or_default(),
        ))
    }

    /// Returns the refusal of a step that the group's state does not allow.
    pub(super) fn out_of_turn(&self, group: &VolumeGroup) -> Refusal {
        let to = group.target().map(|to| self.state.node_name(to)).unwrap_or_default();
        let state = match &group.phase {
            Phase::Ready if group.owner.is_none() => "no node has its data".into(),
            Phase::Ready if !group.is_in_place() => "its node has not taken it over yet".into(),
            Phase::Ready => "nothing is under way that this step could continue".into(),
            Phase::Copying(_) | Phase::Stopping(_) => format!("it is moving to node {to}"),
            Phase::Restoring(restore) if restore.converts().is_some() => "a folder is becoming a volume".into(),
            Phase::Restoring(restore) if restore.keeps_data() => "a folder is returning to its path".into(),
            Phase::Restoring(_) => format!("it is being restored on node {to}"),
            Phase::Fencing { .. } => format!("it is failing over to node {to}"),
            Phase::Unconfirmed { reason, .. } => format!("its owner is unconfirmed, because {reason}"),
            Phase::Releasing { .. } => "it is being released".into(),
        };
        Refusal::Conflict(format!(
            "volume \"{0}\" can't be changed now: {state}\n       see: rswarm volume inspect {0}",
            group.name,
        ))
    }
}

fn stays_in_place(path: &str) -> Refusal {
    Refusal::Conflict(format!("{path} is a path of its host, so it stays where it is"))
}
