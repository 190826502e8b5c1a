//! Commands for managed volumes. `docs/internals/design/volumes.md` explains the protocol and its invariants.
//!
//! Reconcilers change the state in place, so every function checks everything before its first write.

mod backup;
mod host_paths;
mod operation;
mod report;
mod round;
mod settings;
mod step;

use rswarm_types::command::Answer;
use rswarm_types::limits::VOLUME_GROUPS_MAX;
use rswarm_types::sort::SortExt;
use rswarm_types::volume::{EntryId, Invariant, Phase, Purpose, RestoreSource, VolumeChange, VolumeGroup};
use rswarm_types::{GroupId, KeptId, NodeId, Refusal, TimestampMs};

use super::Draft;

impl Draft {
    pub(super) fn change_volume(&mut self, change: &VolumeChange) -> Result<Answer, Refusal> {
        match change {
            VolumeChange::SetPolicy(policy) => self.set_policy(policy)?,
            VolumeChange::Adopt { id, volumes, owner } => self.adopt(*id, volumes, *owner)?,
            VolumeChange::Step { group, after, step } => self.step(*group, *after, step)?,
            VolumeChange::Report { node, epoch, reports } => self.report_volumes(*node, *epoch, reports),
            VolumeChange::RemoveKept { id } => self.remove_kept(*id)?,
            VolumeChange::SetTarget(target) => self.set_target(target)?,
            VolumeChange::RemoveTarget { name } => self.remove_target(name)?,
            VolumeChange::Verified { group, target, damage } => self.note_verified(*group, target, damage)?,
            VolumeChange::ClusterBackup { target, node, result } => {
                self.back_up_cluster(target, *node, result.as_deref())?;
            }
            VolumeChange::AskRound { stack } => self.ask_round(stack)?,
            VolumeChange::StartRound(round) => self.start_round(round),
            VolumeChange::BeginOperation(new) => self.begin_operation(new)?,
            VolumeChange::Operate { stack, began, step } => self.operate(stack, *began, step)?,
            VolumeChange::Deleted { stack, node, volumes, problem } => {
                self.note_deletion(stack, *node, volumes, problem)
            }
            VolumeChange::EndRemoval { stack } => self.end_removal(stack),
        }
        Ok(Answer::Done)
    }

    /// Refuses the removal of a node that has the data of a managed volume.
    pub(super) fn check_owner_removal(&self, node: NodeId, name: &str) -> Result<(), Refusal> {
        // A host path cannot be handed over. It keeps its node only through the tasks that need it.
        let is_wanted =
            |group: &VolumeGroup| !matches!(group.phase, Phase::Releasing { .. }) && group.host_path.is_none();
        match self.state.volume_groups().find(|group| group.owner == Some(node) && is_wanted(group)) {
            Some(group) if Invariant::SurvivesRemovals.is_on() => Err(Refusal::Conflict(format!(
                "node {name} has the data of volume \"{0}\": it can't be removed\n       \
                 hand the volume to another node first: rswarm volume failover {0}; \
                 or if the data is gone for good: rswarm node rm --force {name}",
                group.name,
            ))),
            _ => Ok(()),
        }
    }

    /// Takes a node that is being removed out of all groups.
    pub(super) fn forget_holder(&mut self, node: NodeId, name: &str) {
        let named = self.state.volume_groups().filter(|group| group.nodes().contains(&node));
        for mut group in named.map(|group| VolumeGroup::clone(group)).collect::<Vec<_>>() {
            let reason = format!("node {name} was removed");
            group.replicas.retain(|replica| replica.node != node);
            group.holders.retain(|holder| *holder != node);
            group.kept.retain(|kept| kept.node != node);
            if let Phase::Unconfirmed { answers, .. } = &mut group.phase {
                answers.retain(|answer| answer.node != node);
            }
            if group.backup.running.as_ref().is_some_and(|run| run.node == node || group.owner == Some(node)) {
                self.fail_backup(&mut group, &reason);
            }
            if group.target() == Some(node) || group.restore_sender() == Some(node) {
                self.cancel(&mut group, &reason);
            }
            if group.owner == Some(node) {
                group.owner = None;
                group.problem.clear();
                if !matches!(group.phase, Phase::Releasing { .. } | Phase::Restoring(_)) {
                    group.doubt(self.entry(), self.at, format!("its node {name} was removed"));
                }
            }
            self.put_group(group);
        }
    }

    fn adopt(&mut self, id: GroupId, volumes: &[String], owner: Option<NodeId>) -> Result<(), Refusal> {
        owner.map(|node| self.node(node)).transpose()?;
        let group = self.new_group(id, volumes)?;
        self.put_group(VolumeGroup { owner, owned_since: self.entry(), ..group });
        Ok(())
    }

    /// Returns a group without an owner, if no other group has the id or one of the volumes.
    fn new_group(&self, id: GroupId, volumes: &[String]) -> Result<VolumeGroup, Refusal> {
        let mut volumes = volumes.to_vec();
        volumes.order();
        volumes.dedup();
        let name = volumes.first().cloned().ok_or_else(|| Refusal::invalid("volumes", "must not be empty"))?;
        if let Some(taken) = volumes.iter().find(|name| self.state.group_of_volume(name).is_some()) {
            return Err(Refusal::Conflict(format!("volume \"{taken}\" is already managed")));
        }
        if self.state.volume_group(id).is_some() {
            return Err(Refusal::Conflict(format!("group id {id} is already in use")));
        }
        if self.state.groups.len() >= VOLUME_GROUPS_MAX {
            return Err(Refusal::Exhausted(format!(
                "volume \"{name}\" can't be managed: the cluster has the maximum of {VOLUME_GROUPS_MAX} groups of volumes"
            )));
        }
        let mut group = VolumeGroup { id, name, volumes, ..VolumeGroup::default() };
        group.enter(Phase::Ready, self.entry(), self.at);
        Ok(group)
    }

    fn remove_kept(&mut self, id: KeptId) -> Result<(), Refusal> {
        let group = self.state.volume_groups().find(|group| group.kept.iter().any(|kept| kept.id == id));
        let mut group = VolumeGroup::clone(group.ok_or_else(|| Refusal::not_found("kept copy", id))?);
        if self.is_being_restored(id) {
            return Err(Refusal::Conflict(format!("kept copy {} is being restored", id.short())));
        }
        group.kept.iter_mut().filter(|kept| kept.id == id).for_each(|kept| kept.is_removing = true);
        self.put_group(group);
        Ok(())
    }

    /// A restore under a new name belongs to another group than the copy.
    fn is_being_restored(&self, id: KeptId) -> bool {
        self.state.volume_groups().any(|group| match &group.phase {
            Phase::Restoring(restore) => matches!(restore.source, RestoreSource::Kept { id: read, .. } if read == id),
            _ => false,
        })
    }

    /// Returns the id of this entry.
    fn entry(&self) -> EntryId {
        EntryId { era: self.state.era(), index: self.index }
    }

    /// Stores a group, after it has updated the fields that follow from the others.
    fn put_group(&mut self, group: VolumeGroup) {
        let is_deleted = group.phase == Phase::Releasing { removes_data: true } && group.holders.is_empty();
        let deleted = is_deleted.then(|| group.clone());
        self.store_group(group);
        // The names are free now, even if the record stays for a kept copy.
        deleted.iter().for_each(|group| self.forget_deleted(group));
    }

    fn store_group(&mut self, mut group: VolumeGroup) {
        if let Phase::Releasing { removes_data } = group.phase {
            if group.holders.is_empty() {
                self.forget_released(&group.volumes, removes_data);
            }
            if group.holders.is_empty() && group.kept.is_empty() {
                self.changed.groups.insert(group.id);
                self.follow_group(&VolumeGroup { id: group.id, ..VolumeGroup::default() });
                self.state.remove_group(group.id);
                return;
            }
            // The record stays for the kept copies, but the names are free again.
            if group.holders.is_empty() {
                group.volumes.clear();
            }
        } else {
            self.follow_settings(&mut group);
            if group.target().is_none() {
                group.replicas.retain(|replica| replica.purpose != Purpose::Move || replica.copy.is_some());
                for replica in group.replicas.iter_mut().filter(|replica| replica.purpose == Purpose::Move) {
                    replica.purpose = Purpose::former(self.at);
                }
            }
            group.replicas.order_by_key(|replica| replica.node);
            group.holders = group.nodes().into_iter().collect();
        }
        if self.state.volume_group(group.id).is_none_or(|known| **known != group) {
            self.changed.groups.insert(group.id);
            self.locate_group(&group);
            self.follow_group(&group);
            self.state.put_group(group);
        }
    }

    /// Starts or ends the schedules of the groups that get their backup target from a stack.
    pub(super) fn follow_stack_backup(&mut self, stack: &str) {
        // The leader may have to manage new data.
        if self.state.stack(stack).is_some_and(|record| !record.backup.is_empty()) {
            self.changed.stacks.insert(stack.to_owned());
        }
        if self.state.groups.is_empty() {
            return;
        }
        for group in self.state.groups_of_stack(stack).into_iter().cloned().collect::<Vec<_>>() {
            self.put_group(VolumeGroup::clone(&group));
        }
    }

    fn follow_settings(&self, group: &mut VolumeGroup) {
        let settings = self.state.volume_settings(group);
        group.backup.shared_on.take_if(|target| settings.backup.as_ref().is_none_or(|now| now.target != *target));
        if settings.backup.is_none() {
            group.backup.scheduled_from = TimestampMs(0);
        } else if group.backup.scheduled_from == TimestampMs(0) {
            group.backup.scheduled_from = self.wall;
        }
        if group.phase == Phase::Ready && group.needs_lease != settings.failover.is_some() {
            (group.needs_lease, group.has_lease) = (settings.failover.is_some(), false);
            // With a new entry, a late report about an earlier lease does not count.
            group.enter(Phase::Ready, self.entry(), self.at);
        }
    }
}
