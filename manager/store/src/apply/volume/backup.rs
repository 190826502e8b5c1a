//! Commands for backup targets, and for the start and end of backups.

use std::time::Duration;

use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::payload::PayloadKind;
use rswarm_types::volume::{
    BackupResult, BackupRun, BackupStatus, BackupTarget, EntryId, Purpose, Replica, VolumeGroup, VolumeSettings,
};
use rswarm_types::{GroupId, NodeId, Refusal};

use crate::apply::Draft;

/// Time between two backups of the cluster that also check and prune their repository.
const MAINTAIN_EVERY: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Number of failed runs whose snapshots a group remembers.
const UNFINISHED_MAX: usize = 100;

impl Draft {
    pub(super) fn set_target(&mut self, target: &BackupTarget) -> Result<(), Refusal> {
        let known = self.state.backup_target(&target.name);
        // A target whose node was removed can still be paused.
        if known.is_none_or(|known| known.node != target.node) {
            target.node.map(|node| self.node(node)).transpose()?;
        }
        let secret = (PayloadKind::Secret, target.credentials.clone());
        if !target.credentials.is_empty() && !self.state.indexes.payload_names.contains_key(&secret) {
            return Err(Refusal::not_found("secret", &target.credentials));
        }
        // Two users may create the same name at the same time. Another key would make the backups unreadable.
        if known.is_some_and(|known| known.recovery_key != target.recovery_key) {
            return Err(Refusal::Conflict(format!("backup target \"{}\" already exists", target.name)));
        }
        let mut cluster = known.map_or(&target.cluster, |known| &known.cluster).clone();
        // Another place has other repositories.
        if known.is_some_and(|known| known.url != target.url || known.node != target.node) {
            cluster.set_damage(&target.name, "");
            let damaged = self.state.volume_groups().filter(|group| group.backup.damage_on(&target.name).is_some());
            for mut group in damaged.map(|group| VolumeGroup::clone(group)).collect::<Vec<_>>() {
                group.backup.set_damage(&target.name, "");
                self.put_group(group);
            }
        }
        let former = self.state.backup_targets().find(|other| other.is_default).cloned();
        if let Some(former) = former
            && target.is_default
        {
            self.put_target(BackupTarget { is_default: false, ..BackupTarget::clone(&former) });
        }
        let holds_alerts = self.state.backup_target(&target.name).is_some_and(|known| known.holds_alerts);
        self.put_target(BackupTarget { cluster, holds_alerts, ..target.clone() });
        if holds_alerts && !target.is_paused {
            for restored in self.state.backup_targets().cloned().collect::<Vec<_>>() {
                self.put_target(BackupTarget { holds_alerts: false, ..BackupTarget::clone(&restored) });
            }
        }
        Ok(())
    }

    pub(super) fn remove_target(&mut self, name: &str) -> Result<(), Refusal> {
        self.target(name)?;
        let is_user = |settings: &VolumeSettings| settings.backup.as_ref().is_some_and(|backup| backup.target == name);
        if let Some(user) = self.state.volume_policies().find(|policy| is_user(&policy.settings)) {
            return Err(Refusal::Conflict(format!(
                "backup target \"{name}\" is in use by volume \"{}\"\n       turn the volume's backups off first",
                user.name,
            )));
        }
        if let Some(user) = self
            .state
            .stacks()
            .find(|stack| stack.backup == name || stack.mount_backups.iter().any(|own| own.target == name))
        {
            return Err(Refusal::Conflict(format!(
                "backup target \"{name}\" is in use by stack \"{0}\"\n       deploy it with --backup none, or: rswarm stack rm --forget {0}",
                user.name,
            )));
        }
        self.changed.policies = true;
        self.state.remove_target(name);
        // A later target with this name is another place, without these repositories.
        for mut group in self.state.volume_groups().map(|group| VolumeGroup::clone(group)).collect::<Vec<_>>() {
            if group.backup.running.as_ref().is_some_and(|run| run.target == name) {
                self.fail_backup(&mut group, "the backup target was removed");
            }
            group.backup.repositories.retain(|target| target != name);
            group.backup.set_damage(name, "");
            self.put_group(group);
        }
        Ok(())
    }

    pub(super) fn note_verified(&mut self, id: GroupId, target: &str, damage: &str) -> Result<(), Refusal> {
        self.target(target)?;
        let known = self.state.volume_group(id).ok_or_else(|| Refusal::not_found("managed volume", id))?;
        let mut group = VolumeGroup::clone(known);
        group.backup.set_damage(target, damage);
        self.put_group(group);
        Ok(())
    }

    /// Refuses the removal of a secret that a backup target needs.
    pub(in crate::apply) fn check_target_secret(&self, name: &str) -> Result<(), Refusal> {
        let user = self.state.backup_targets().find(|target| target.credentials == name);
        user.map_or(Ok(()), |user| {
            Err(Refusal::Conflict(format!("secret \"{name}\" is in use by backup target \"{}\"", user.name)))
        })
    }

    pub(super) fn back_up_cluster(
        &mut self,
        name: &str,
        node: NodeId,
        result: Option<&BackupResult>,
    ) -> Result<(), Refusal> {
        let mut target = self.target(name)?;
        // The result of a run that was replaced must not end the newer one.
        let is_of = |run: &BackupRun, result: &BackupResult| {
            run.node == node && [run.entry, EntryId::default()].contains(&result.entry)
        };
        let maintains = self.wall.since(target.cluster.maintained) >= MAINTAIN_EVERY;
        match result {
            // A run that a dead manager has left is replaced.
            None => self.start(&mut target.cluster, name, node, maintains),
            Some(result) if target.cluster.running.as_ref().is_some_and(|run| is_of(run, result)) => {
                // While the cluster's repository is damaged, its check reads all data.
                let has_checked = target.cluster.running.as_ref().is_some_and(|run| run.maintains);
                if has_checked && !result.snapshot.is_empty() && result.error.is_empty() {
                    target.cluster.set_damage(name, "");
                }
                target.is_claimed &= result.snapshot.is_empty();
                self.end(&mut target.cluster, result.clone());
            }
            Some(_) => return Err(Refusal::Conflict(format!("node {node} runs no backup to target \"{name}\""))),
        }
        self.put_target(target);
        Ok(())
    }

    pub(super) fn start_backup(
        &self,
        group: &mut VolumeGroup,
        node: NodeId,
        maintains: bool,
        is_whole: bool,
    ) -> Result<(), Refusal> {
        self.node(node)?;
        let name = &group.name;
        let Some(settings) = self.state.volume_settings(group).backup else {
            return Err(Refusal::Conflict(format!(
                "volume \"{name}\" has no backup target\n       set one: rswarm volume update --backup TARGET {name}"
            )));
        };
        if self.target(&settings.target)?.is_paused {
            return Err(Refusal::Conflict(format!(
                "backup target \"{0}\" is paused\n       resume it: rswarm backup-target resume {0}",
                settings.target,
            )));
        }
        if group.backup.running.is_some() {
            return Err(Refusal::Conflict(format!("a backup of volume \"{name}\" is already running")));
        }
        if let Some(host) = group.host_path.as_ref().filter(|host| !host.has_data()) {
            return Err(Refusal::Conflict(format!("its node has found no folder and no file at {}", host.path)));
        }
        group.replicas.retain(|replica| replica.purpose != Purpose::Backup || replica.node == node);
        match group.replicas.iter_mut().find(|replica| replica.node == node) {
            Some(replica) if replica.purpose == Purpose::Standby => {}
            Some(replica) => replica.purpose = Purpose::Backup,
            None => group.replicas.push(Replica { node, purpose: Purpose::Backup, ..Replica::default() }),
        }
        group.hook_error.clear();
        // A check of another part of the data could pass, and restic would then prune a damaged repository.
        let maintains = maintains && group.backup.damage_on(&settings.target).is_none();
        self.start(&mut group.backup, &settings.target, node, maintains);
        if let Some(run) = group.backup.running.take().map(|run| BackupRun { is_whole, ..run }) {
            let items = self.items(group, node, &run.settings(&settings));
            let (except, skips_disks) = self.parts_apart(group);
            (group.backup.running, group.backup.repeats) =
                (Some(BackupRun { items, except, skips_disks, ..run }), false);
        }
        Ok(())
    }

    /// Ends the group's running backup, if it has one.
    pub(super) fn end_backup(&self, group: &mut VolumeGroup, mut result: BackupResult) {
        add_error(&mut result, &std::mem::take(&mut group.hook_error));
        let has_failed = group.backup.last.as_ref().is_some_and(|last| last.snapshot.is_empty());
        if group.backup.running.is_some() && self.state.level() >= rswarm_types::level::stored::ROUND_LEVEL {
            group.backup.keeps_failing = has_failed && result.snapshot.is_empty();
        }
        let run = group.backup.running.as_ref().filter(|_| self.state.level() >= SAFE_DEFAULTS_LEVEL);
        // A restored cluster does not know how the runs of its backup have ended.
        let run = run.filter(|run| run.entry.era == self.entry().era);
        if let Some(run) =
            run.filter(|run| result.snapshot.is_empty() && (run.progress.pass > 0 || result.has_repository))
        {
            let unfinished = &mut group.backup.unfinished;
            unfinished.push(run.entry);
            unfinished.drain(..unfinished.len().saturating_sub(UNFINISHED_MAX));
        }
        if group.host_path.is_some() && !result.snapshot.is_empty() {
            group.size = result.size;
        }
        self.end(&mut group.backup, result);
    }

    pub(super) fn fail_backup(&self, group: &mut VolumeGroup, reason: &str) {
        self.end_backup(group, BackupResult { wall: self.wall, error: reason.to_owned(), ..BackupResult::default() });
    }

    fn start(&self, status: &mut BackupStatus, target: &str, node: NodeId, maintains: bool) {
        let (entry, since, target) = (self.entry(), self.at, target.to_owned());
        status.running = Some(BackupRun { entry, since, target, node, maintains, ..BackupRun::default() });
        status.scheduled_from = self.wall;
    }

    fn end(&self, status: &mut BackupStatus, mut result: BackupResult) {
        let Some(run) = status.running.take() else { return };
        result.entry = run.entry;
        if result.wall.0 == 0 {
            result.wall = self.wall;
        }
        if !result.damage.is_empty() {
            status.set_damage(&run.target, &result.damage);
        }
        if result.has_repository && !status.repositories.contains(&run.target) {
            status.repositories.push(run.target);
        }
        if !result.snapshot.is_empty() && result.missing.is_empty() {
            status.last_success = Some(result.clone());
            if run.maintains && result.error.is_empty() {
                status.maintained = self.wall;
            }
        }
        status.last = Some(result);
    }

    fn target(&self, name: &str) -> Result<BackupTarget, Refusal> {
        let target = self.state.backup_target(name).ok_or_else(|| Refusal::not_found("backup target", name))?;
        Ok(BackupTarget::clone(target))
    }

    fn put_target(&mut self, target: BackupTarget) {
        self.changed.policies = true;
        self.state.put_target(target);
    }
}

/// Adds an error to a result that does not have it yet.
pub(super) fn add_error(result: &mut BackupResult, error: &str) {
    if !result.error.contains(error) {
        let separator = if result.error.is_empty() { "" } else { "; " };
        result.error = format!("{}{separator}{error}", result.error);
    }
}
