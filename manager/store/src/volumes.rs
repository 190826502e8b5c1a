//! Reads the records of managed volumes, their settings and the backup targets.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::Refusal;
use rswarm_types::limits::VOLUME_GROUPS_MAX;
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::Writers;
use rswarm_types::volume::{
    BackupSettings, BackupTarget, Consistency, Purpose, VolumeGroup, VolumePolicy, VolumeSettings,
};
use rswarm_types::{GroupId, NodeId};

pub(crate) use rswarm_types::spec::{SLOT, is_instance_of};

use crate::state::State;

impl State {
    /// Returns the group for which a task's node freezes it, or is about to, because the lease is not renewed.
    pub fn frozen_by(&self, task: &Task) -> Option<&Arc<VolumeGroup>> {
        if task.status.state != TaskState::Running {
            return None;
        }
        let mut groups = self.groups_of(task.service, task.slot, &task.spec).into_iter().map(|(_, group)| group);
        groups.find(|group| group.has_lease && group.needs_lease && !group.renews_lease() && group.owner == task.node)
    }

    /// Returns whether this is a restored cluster that may be a rehearsal, whose problems must not wake anybody.
    pub fn are_alerts_held(&self) -> bool {
        self.backup_targets().any(|target| target.holds_alerts)
    }

    /// Returns all groups of managed volumes, ordered by id.
    pub fn volume_groups(&self) -> impl Iterator<Item = &Arc<VolumeGroup>> {
        self.groups.values().map(|row| &row.record)
    }

    pub fn volume_group(&self, id: GroupId) -> Option<&Arc<VolumeGroup>> {
        self.groups.get(&id).map(|row| &row.record)
    }

    /// Returns the group of a volume; `None` = the volume is not managed.
    pub fn group_of_volume(&self, name: &str) -> Option<&Arc<VolumeGroup>> {
        self.indexes.volumes.get(name).and_then(|id| self.volume_group(*id))
    }

    /// Returns all settings of volumes, ordered by name.
    pub fn volume_policies(&self) -> impl Iterator<Item = &Arc<VolumePolicy>> {
        self.policies.values().map(|row| &row.record)
    }

    /// Returns the settings with exactly this name, or else those whose name has the slot template in place of a number.
    pub fn volume_policy(&self, name: &str) -> Option<&Arc<VolumePolicy>> {
        let exact = self.policies.get(name).map(|row| &row.record);
        exact.or_else(|| patterns(name).find_map(|pattern| self.policies.get(&pattern)).map(|row| &row.record))
    }

    /// Returns the settings of a group. For each setting, the first volume that has it decides, or else its stack.
    pub fn volume_settings(&self, group: &VolumeGroup) -> VolumeSettings {
        let policies = group.volumes.iter().filter_map(|name| self.volume_policy(name));
        // The repository has the name of one volume. The file of another stack must not expire that volume's backups.
        let protector = std::cell::LazyCell::new(|| self.protector_of(&group.name));
        let is_foreign = |policy: &VolumePolicy| {
            !policy.stack.is_empty()
                && policy.name != group.name
                && protector.is_some_and(|stack| stack.name != policy.stack)
        };
        let own = policies.fold(VolumeSettings::default(), |first, policy| {
            let next = &policy.settings;
            VolumeSettings {
                drain: first.drain.or(next.drain),
                max_pause: first.max_pause.or(next.max_pause),
                backup: first.backup.or_else(|| if is_foreign(policy) { None } else { self.own_backup(policy, group) }),
                standby: first.standby.or_else(|| next.standby.clone()),
                failover: first.failover.or(next.failover),
                writers: None,
            }
        });
        VolumeSettings { backup: own.backup.or_else(|| self.stack_backup(&group.volumes)), ..own }
    }

    /// Returns a policy's settings for the backups of a group. Without a target of their own, they take that of their
    /// stack, and their `consistency` concerns only their own volume.
    fn own_backup(&self, policy: &VolumePolicy, group: &VolumeGroup) -> Option<BackupSettings> {
        let mut own = policy.settings.backup.clone()?;
        if policy.settings.inherits_target() {
            own.target = Some(self.stack(&policy.stack)?.backup.clone()).filter(|target| !target.is_empty())?;
            let agrees = |name: &String| {
                let other = self.volume_policy(name).and_then(|other| other.settings.backup.as_ref());
                other.is_some_and(|other| other.consistency == own.consistency)
            };
            if !group.volumes.iter().all(agrees) {
                own.consistency = Consistency::Pause;
            }
        }
        Some(own)
    }

    /// Returns the setting `writers` of a volume.
    pub fn writers(&self, name: &str) -> Option<Writers> {
        self.volume_policy(name)?.settings.writers
    }

    /// Refuses a further writer of a volume with `writers: one`. An automatic rollback may have added one before, which
    /// must not block all other commands.
    pub(crate) fn check_writers(&self, before: &Self) -> Result<(), Refusal> {
        let known = std::cell::LazyCell::new(|| before.second_writers());
        match self.second_writers().into_iter().find(|conflict| !known.contains(conflict)) {
            None => Ok(()),
            Some([name, other, task]) => Err(Refusal::Conflict(format!(
                "volume {name} allows one writer, but {other} and {task} would both write to it\n       \
                 remove one of them or mount the volume read-only; or: rswarm volume update --writers many {name}"
            ))),
        }
    }

    /// Returns each volume with `writers: one` that two tasks can write, with the names of these tasks.
    fn second_writers(&self) -> Vec<[String; 3]> {
        if self.volume_policies().all(|policy| policy.settings.writers != Some(Writers::One)) {
            return Vec::new();
        }
        let (mut taken, mut found) = (BTreeMap::new(), Vec::new());
        for service in self.services().filter(|own| !own.removing && own.spec.writes_data() && !own.spec.is_one_off()) {
            let spec = &service.spec;
            let slots = if spec.named_volumes().any(|mount| mount.source.contains("{{")) {
                VOLUME_GROUPS_MAX as u64
            } else {
                2
            };
            for slot in (1..=spec.tasks_at_most().min(slots)).map(Slot::Number) {
                let written = spec.named_volumes().filter(|mount| !mount.read_only);
                let names = written.filter_map(|mount| spec.volume_name(mount, service.id, slot));
                for name in names.filter(|name| self.writers(name) == Some(Writers::One)) {
                    let task = format!("{}.{slot}", spec.name);
                    if let Some(other) = taken.insert(name.clone(), task.clone()).filter(|other| *other != task) {
                        found.push([name, other, task]);
                    }
                }
            }
        }
        found
    }

    /// Returns the name of a node for messages, or its id if it was removed.
    pub fn node_name(&self, id: NodeId) -> String {
        self.node(id).map_or_else(|| id.short(), |node| node.display_name())
    }

    /// Finds groups that name a removed node, or whose owner is its own standby.
    pub(crate) fn misrecorded_groups(&self) -> Vec<String> {
        let is_valid = |group: &VolumeGroup| {
            let own = group.owner.and_then(|owner| group.replica(owner));
            group.nodes().into_iter().chain(group.target()).all(|node| self.node(node).is_some())
                && own.is_none_or(|replica| replica.purpose == Purpose::Backup)
                && group.volumes.is_sorted()
                && (group.needs_lease || !group.has_lease)
        };
        let invalid = self.volume_groups().filter(|group| !is_valid(group));
        invalid.map(|group| format!("the record of volume {} is invalid: {group:?}", group.name)).collect()
    }

    /// Returns all backup targets, ordered by name.
    pub fn backup_targets(&self) -> impl Iterator<Item = &Arc<BackupTarget>> {
        self.targets.values().map(|row| &row.record)
    }

    pub fn backup_target(&self, name: &str) -> Option<&Arc<BackupTarget>> {
        self.targets.get(name).map(|row| &row.record)
    }
}

/// Returns the name with the slot template in place of each number in turn, the last number first.
fn patterns(name: &str) -> impl Iterator<Item = String> {
    let is_digit = move |at: usize| name.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
    (0..name.len()).rev().filter(move |at| is_digit(*at)).map(move |start| {
        let rest = name[start..].trim_start_matches(|c: char| c.is_ascii_digit());
        format!("{}{SLOT}{rest}", &name[..start])
    })
}
