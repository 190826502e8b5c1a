//! Starts the backups of a stack's round, and chooses how each backup reads its items.

use rswarm_types::command::StackChange;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::ROUND_LEVEL;
use rswarm_types::limits::SAVED_PATHS_MAX;
use rswarm_types::stack::StackRecord;
use rswarm_types::volume::{
    BackupItem, BackupResult, BackupSettings, Consistency, Phase, Reading, Round, SeenFolders, VolumeGroup, item_of,
};
use rswarm_types::{NodeId, Refusal};

use crate::apply::Draft;
use crate::volumes::is_instance_of;

/// Number of replaced folders whose last backups a group keeps.
const PINNED_MAX: usize = 5;

impl Draft {
    pub(super) fn ask_round(&mut self, name: &str) -> Result<(), Refusal> {
        let stack = self.state.stack(name).ok_or_else(|| Refusal::not_found("stack", name))?;
        self.put_stack(StackRecord { round_asked: Some(self.index), ..stack.clone() });
        Ok(())
    }

    pub(super) fn start_round(&mut self, round: &Round) {
        for member in &round.members {
            let is_idle = |group: &VolumeGroup| group.phase == Phase::Ready && group.owner.is_some();
            let Some(known) = self.state.volume_group(member.group).filter(|group| is_idle(group)) else { continue };
            let mut group = VolumeGroup::clone(known);
            // The leader sees that this group has not started, and gives it another round.
            if self.start_backup(&mut group, member.node, member.maintains, member.is_whole).is_err() {
                continue;
            }
            if let Some(run) = &mut group.backup.running {
                (run.round, run.is_save_point) = (round.stack.clone(), round.is_save_point);
            }
            self.put_group(group);
        }
    }

    /// Returns the items that a backup on `node` need not copy.
    pub(super) fn items(&self, group: &VolumeGroup, node: NodeId, settings: &BackupSettings) -> Vec<BackupItem> {
        if self.state.level() < ROUND_LEVEL {
            return Vec::new();
        }
        let is_plain = settings.before.is_none() && settings.after.is_none() && settings.paths.is_empty();
        let is_unpaused = |volume: &str| {
            let own = self.state.volume_policy(volume).and_then(|policy| policy.settings.backup.as_ref());
            let is_alone = |own: &&BackupSettings| own.target.is_empty();
            own.filter(is_alone).unwrap_or(settings).consistency == Consistency::None
        };
        let reading = |volume: &String| match group.backup.restless.iter().find(|item| item.volume == *volume) {
            _ if self.state.is_left_out(volume) => Reading::LeftOut,
            _ if group.owner != Some(node) || !is_plain || self.has_database(volume) => Reading::Copied,
            _ if is_unpaused(volume) => Reading::Unchecked,
            Some(item) => item.reading,
            None => Reading::Checked,
        };
        let all = group.volumes.iter().map(|volume| BackupItem { volume: volume.clone(), reading: reading(volume) });
        all.filter(|item| item.reading != Reading::Copied).collect()
    }

    /// Returns the paths that a backup leaves out of a group's folders, and whether stacks save the disks inside.
    pub(super) fn parts_apart(&self, group: &VolumeGroup) -> (Vec<String>, bool) {
        let Some(owner) = group.owner.filter(|_| self.state.level() >= SAFE_DEFAULTS_LEVEL) else {
            return (Vec::new(), false);
        };
        let folders = self.state.folders_in_place(group);
        let except = folders.iter().flat_map(|folder| self.state.paths_apart(group, folder, owner)).collect();
        let of_hosts = self.state.items_of(group).into_iter().map(|item| (item.stack, item.target()));
        let of_projects = self.state.folders_of(group).into_iter();
        let mut savers =
            of_hosts.chain(of_projects.map(|(stack, own)| (stack, stack.target_for(&own.source, &own.path))));
        (except, savers.any(|(stack, target)| target.is_some() && stack.saved_paths.len() < SAVED_PATHS_MAX))
    }

    fn has_database(&self, volume: &String) -> bool {
        self.state.services_near(&[volume]).iter().any(|service| {
            let mut own = service.spec.volume_mounts().filter(|mount| is_instance_of(mount.volume_source(), volume));
            own.any(|mount| service.spec.has_database_in(mount))
        })
    }

    /// Ends the running backup with a node's result, unless another way to read its items may still succeed.
    pub(super) fn take_result(&self, group: &mut VolumeGroup, result: BackupResult) {
        let Some(run) = group.backup.running.clone() else { return };
        let copy = group.replica(run.node).and_then(|replica| replica.copy);
        let is_copied = copy.is_some_and(|copy| copy.backup == Some(run.entry)) || !result.changed.is_empty();
        let is_stored = !result.snapshot.is_empty();
        let mut next = run.items.clone();
        for BackupItem { volume, reading } in &mut next {
            let has_changed = result.changed.iter().any(|path| item_of(path) == volume);
            *reading = match (*reading, is_stored, has_changed) {
                (Reading::Checked | Reading::Rechecked, false, true) => reading.after_rejection(),
                (Reading::CopiedIfItFits, false, _) if !is_copied && result.missing.is_empty() => Reading::Tolerated,
                (Reading::Rechecked | Reading::Tolerated, true, false) => Reading::Checked,
                (Reading::Tolerated, true, true) => Reading::CopiedIfItFits,
                (same, ..) => same,
            };
        }
        let repeats = !is_stored && next != run.items;
        next.retain(|item| matches!(item.reading, Reading::Rechecked | Reading::CopiedIfItFits | Reading::Tolerated));
        group.backup.restless = next;
        match repeats {
            true => (group.backup.running, group.backup.repeats) = (None, true),
            false => self.end_backup(group, result),
        }
    }

    /// Records an owner's folders. The backups of a folder's successor must not expire the folder's last one.
    pub(super) fn note_folders(group: &mut VolumeGroup, seen: &SeenFolders) {
        let status = &mut group.backup;
        let entries = [status.running.as_ref().map(|run| run.entry), status.last.as_ref().map(|last| last.entry)];
        if !entries.contains(&Some(seen.run)) || seen.run < group.owned_since {
            return;
        }
        for new in &seen.folders {
            let old = status.folders.extract_if(.., |old| old.volume == new.volume).next();
            let is_replaced = old.is_some_and(|old| old.has_files && old.identity != new.identity);
            if let Some(last) = status.last_success.as_ref().filter(|last| is_replaced && last.entry < seen.run) {
                status.pinned.push(last.snapshot.clone());
            }
            status.folders.push(new.clone());
        }
        status.folders.retain(|folder| group.volumes.contains(&folder.volume));
        status.folders.sort_by(|one, other| one.volume.cmp(&other.volume));
        status.pinned.dedup();
        status.pinned.drain(..status.pinned.len().saturating_sub(PINNED_MAX));
    }

    /// Returns the volumes that a deploy leaves out of all backups. A volume that has been in the backups of its group
    /// despite `backup: none` stays in them, because somebody may rely on that.
    pub(in crate::apply) fn left_out(&self, old: &StackRecord, change: &StackChange) -> Vec<String> {
        let has_backup = |name: &String| {
            self.state.volume_groups().any(|group| {
                group.whole_backup().is_some() && group.volumes.iter().any(|volume| is_instance_of(name, volume))
            })
        };
        // A deployer's files can name any volume.
        let may_decide = |name: &String| {
            let mut mounts = change.services.iter().flat_map(|new| new.spec.volume_mounts());
            !self.is_by_deployer() || mounts.any(|own| own.volume_source() == name) && !has_backup(name)
        };
        let is_left_out = |name: &&String| {
            old.left_out.contains(name) || (!old.without_backup.contains(name) || !has_backup(name)) && may_decide(name)
        };
        let has_level = self.state.level() >= ROUND_LEVEL;
        change.without_backup.iter().filter(|name| has_level && is_left_out(name)).cloned().collect()
    }
}
