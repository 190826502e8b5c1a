//! Requests that back a volume up or restore it.

use rswarm_api::pb::change_volume_request as asked;
use rswarm_types::stack::StackRecord;
use rswarm_types::validate;
use rswarm_types::volume::{Phase, RestoreSource, SnapshotSource, Step, VolumeChange, VolumeGroup};
use rswarm_types::{NodeId, Refusal, TimestampMs};

use super::{Planner, find_kept, no_target, step, time};
use crate::volumes::host_paths;
use crate::volumes::{backups, removed, repositories, snapshots, target, usage};

/// Length of a snapshot's id in messages, as in restic.
const ID_DIGITS: usize = 8;

impl Planner<'_> {
    pub(super) fn backup(&self) -> Result<VolumeChange, Refusal> {
        let (state, name) = (&self.state, self.name);
        let refuse = |why: &str| self.cannot("back up", why);
        let group = state.group_of_volume(name);
        let settings = group.and_then(|group| state.volume_settings(group).backup);
        let (Some(group), Some(settings)) = (group, settings) else {
            return Err(match state.volume_policy(name).is_some_and(|policy| policy.settings.backup.is_some()) {
                true => refuse(&usage::unmanaged(state, name).err().unwrap_or_else(|| "it has no data yet".into())),
                false => refuse(&format!(
                    "it has no backup target\n       set one: rswarm volume update --backup TARGET {name}{}",
                    usage::suggestion(state, name)
                )),
            });
        };
        if let Some(why) = backups::open_restore(state, group) {
            return Err(refuse(&why));
        }
        let target = &settings.target;
        if state.backup_target(target).is_some_and(|target| target.is_paused) {
            return Err(refuse(&format!(
                "target {target} is paused\n       resume it: rswarm backup-target resume {target}"
            )));
        }
        if let Some((problem, advice)) = state.backup_target(target).and_then(|own| backups::gone_node(state, own)) {
            return Err(refuse(&format!("{problem}\n       {advice}")));
        }
        let is_owner_up = group.owner.is_some_and(|owner| self.is_up(owner));
        let Some(node) = backups::runner(state, group).filter(|_| is_owner_up) else {
            let of_target = state.backup_target(target).and_then(|own| own.node).filter(|_| is_owner_up);
            return Err(refuse(&match of_target {
                Some(node) => format!("node {}, which has target {target}, is not ready", state.node_name(node)),
                None => "its node is not ready".into(),
            }));
        };
        Ok(step(group, Step::StartBackup { node, maintains: false }))
    }

    /// Returns whether the volume is managed, and no task can use its data.
    pub(super) fn is_missing(&self) -> bool {
        self.state.group_of_volume(self.name).is_some_and(|group| !snapshots::has_data(group))
    }

    pub(super) fn restore(&mut self, wanted: &asked::Restore) -> Result<VolumeChange, Refusal> {
        let is_new = !wanted.new_name.is_empty();
        let (mut source, source_node) = self.source(wanted, is_new.then(|| self.name.to_owned()))?;
        let name = if is_new { wanted.new_name.as_str() } else { self.name };
        if let Some(problem) = validate::volume_name(name) {
            return Err(Refusal::invalid("volume", problem));
        }
        let gone = removed::of_volume(&self.state, name).filter(|_| !is_new);
        // The next deploy may need the data where it was, for example beside the project's folders.
        let former = gone.and_then(|(stack, group)| removed::node_for(&self.state, stack, group));
        let gone = gone.map(|(_, group)| group.clone());
        let group = match self.state.group_of_volume(name).cloned() {
            Some(group) => group,
            None => {
                let (mut volumes, home) = self.locate("restore", name)?;
                // No service shows any more which volumes belong together.
                let mates = gone.iter().flat_map(|gone| &gone.volumes);
                volumes.extend(mates.filter(|mate| self.state.group_of_volume(mate).is_none()).cloned());
                self.adopt(volumes, home)?
            }
        };
        if is_new && (group.owner.is_some() || group.volumes.len() > 1) {
            return Err(self.cannot("restore", &format!("volume {name} exists already; choose another name for --as")));
        }
        // The state decides whether an unconfirmed volume may be restored without its former node.
        let owner = group.owner.filter(|owner| self.is_up(*owner));
        // A restored record may be from before a move, and name a lost node although another one has the data.
        if let Some(writer) = group.newest_writer().filter(|writer| owner.is_none() && self.is_up(*writer)) {
            let node = self.state.node_name(writer);
            return Err(Refusal::Conflict(format!(
                "node {node} has the newest data of volume \"{name}\"\n       \
                 confirm it first: rswarm volume update --confirm {node} {name}"
            )));
        }
        if owner.is_some() || group.phase == Phase::Ready {
            self.check_owner("restore", &group)?;
        }
        let given =
            Some(wanted.node.as_str()).filter(|text| !text.is_empty()).map(|text| self.node(text)).transpose()?;
        let given = given.or_else(|| host_paths::destination(&self.state, &group, None));
        if let Some(host) = group.host_path.as_ref().filter(|_| given.is_none()) {
            let why = format!(
                "no suitable node has {} free; add a node, or leave it out: rswarm volume rm --cluster {name}",
                host.path
            );
            return Err(self.cannot("restore", &why));
        }
        let can_deliver = matches!(source, RestoreSource::Snapshot(_));
        if !can_deliver && let Some(node) = source_node.filter(|node| given.is_some_and(|given| given != *node)) {
            let why = format!(
                "only node {} can read that data; restore it there, and then move it",
                self.state.node_name(node)
            );
            return Err(self.cannot("restore", &why));
        }
        let fits = |node: NodeId| target::fits(&self.state, &group.volumes, node).map(|()| node);
        let has_data = snapshots::has_data(&group);
        // Other volumes go to the node with the backups.
        let must_stay = wanted.keeps_node
            || self.is_protected_by_stack(&group)
            || source_node.is_some_and(|node| fits(node).is_err());
        let staying = if can_deliver && must_stay { owner.or(former) } else { None };
        let usable_former = former.filter(|node| fits(*node).is_ok());
        let to = match given.or(staying).or(source_node).or(owner).or(usable_former) {
            Some(node) if Some(node) == owner => Ok(node),
            // If no node suits the tasks, or only this one can get the data, they have to wait for a move.
            Some(node) if owner.is_none() && Some(node) == source_node && self.is_up(node) => {
                let may_leave = can_deliver && given.is_none() && fits(node).is_err();
                let suitable = may_leave.then(|| target::choose(&self.state, &group.volumes, None).ok()).flatten();
                Ok(suitable.unwrap_or(node))
            }
            Some(node) if is_new || can_deliver => fits(node),
            Some(node) if Some(node) == source_node && self.is_up(node) => fits(node).map_err(|why| {
                let node = self.state.node_name(node);
                format!(
                    "only node {node} can read that data, but {why}\n       \
                     restore it into a new volume, and copy the files: rswarm volume restore --as NAME {name}"
                )
            }),
            Some(node) => fits(node),
            // A container that examines the new volume most likely runs where the user is.
            None if is_new && fits(self.wish.call.node).is_ok() => Ok(self.wish.call.node),
            None => target::choose(&self.state, &group.volumes, None),
        };
        let to = to.map_err(|why| self.cannot("restore", &why))?;
        if owner != Some(to)
            && let Err(why) = target::fits(&self.state, &group.volumes, to)
        {
            self.note(format!("warning: {why}; afterwards: rswarm volume move {name} NODE"));
        }
        let volumes = self.restored_volumes(wanted, &group, to)?;
        let paths = self.backed_up_paths(if is_new { std::slice::from_ref(&self.wish.request.name) } else { &volumes });
        let replaced = format!("volume{} {}", if volumes.len() > 1 { "s" } else { "" }, volumes.join(", "));
        if let RestoreSource::Snapshot(source) = &mut source {
            source.volumes = volumes;
            // Whoever names the volume of a host path has asked for its replacement.
            let is_named = self.stack.is_none() && !wanted.only_if_missing;
            source.replaces = group.host_path.is_some() && (is_named || self.wish.seen.replaces);
            source.reader = source_node.filter(|node| *node != to);
        }
        if owner != Some(to) {
            self.note(format!("volume {name} will be on {}", self.state.node_name(to)));
        }
        if let Some(owner) = owner.filter(|owner| *owner != to) {
            if can_deliver && given.is_none() {
                let node = self.state.node_name(owner);
                self.note(format!("warning: volume {name} leaves {node}; a restore with --node {node} keeps it there"));
            }
            for folder in self.state.folders_in_place(&group).into_iter().filter(|own| !own.is_of_host) {
                let (path, volume, node) = (&folder.path, &folder.volume, self.state.node_name(owner));
                self.note(format!(
                    "warning: {path} becomes volume {volume}; the original stays on {node} as it is now, and is no longer used"
                ));
            }
        }
        if let Some((node, copy)) = group.newest_copy().filter(|_| !has_data) {
            let (node, time) = (self.state.node_name(node), time(copy.wall));
            self.note(match self.wish.seen.backup.as_ref().is_some_and(|backup| backup.at >= copy.wall.0) {
                true => format!("the copy of {time} on {node} is not newer; it will stay as a kept copy"),
                false => {
                    format!("warning: {node} has a copy of {time}, which may be newer; it will stay as a kept copy")
                }
            });
        }
        if !paths.is_empty() {
            if has_data {
                let why = format!(
                    "only {} is backed up, so its tasks would start without their other files\n       \
                     restore into a new volume: rswarm volume restore --as NAME {name}",
                    paths.join(", ")
                );
                return Err(self.cannot("restore", &why));
            }
            self.note(format!(
                "warning: only {} is backed up, so the restored volume has nothing else",
                paths.join(", ")
            ));
        }
        if owner.is_some() {
            self.note(format!("the present data of {replaced} will stay as a kept copy"));
        }
        Ok(step(&group, Step::BeginRestore { to, source }))
    }

    /// Returns whether a group has a project's folders, or belongs to a stack with a backup target.
    fn is_protected_by_stack(&self, group: &VolumeGroup) -> bool {
        let state = &self.state;
        !state.folders_in_place(group).is_empty()
            || state.stack_backup(&group.volumes).is_some()
            || removed::of_volume(state, &group.name).is_some_and(|(stack, _)| !stack.backup.is_empty())
    }

    /// Returns the group's volumes that get new data, and tells the user about them and their source.
    fn restored_volumes(
        &mut self,
        wanted: &asked::Restore,
        group: &VolumeGroup,
        to: NodeId,
    ) -> Result<Vec<String>, Refusal> {
        let (name, backup) = (self.name, self.wish.seen.backup.as_ref());
        if let Some(backup) = backup {
            let id = backup.id.get(..ID_DIGITS).unwrap_or(&backup.id);
            self.note(format!("using backup {id} of volume {name}, with the data of {}", time(TimestampMs(backup.at))));
            if backup.is_foreign {
                self.note(format!("warning: that backup is from another cluster, {}", backup.cluster));
            }
            if !backup.changed.is_empty() {
                let files = backup.changed.join(", ");
                self.note(format!("warning: that backup is inexact, because files changed while it was made: {files}"));
            }
        }
        if let Some(newer) = &self.wish.seen.newer_backup {
            let id = newer.id.get(..ID_DIGITS).unwrap_or(&newer.id);
            self.note(format!(
                "warning: another cluster has made a newer backup, of {}; for that one: rswarm volume restore --snapshot {id} {name}",
                time(TimestampMs(newer.at))
            ));
        }
        let contained = match backup {
            _ if !wanted.new_name.is_empty() => &group.volumes,
            Some(backup) => &backup.volumes,
            None => &find_kept(&self.state, &wanted.kept)?.1.volumes,
        };
        let (mut volumes, mut others): (Vec<_>, Vec<_>) =
            group.volumes.iter().cloned().partition(|name| contained.contains(name) && !wanted.skipped.contains(name));
        // Nobody expects a volume with `backup: none`. A stack's plan names what it skips.
        let must_move = snapshots::has_data(group) && group.owner != Some(to);
        let left_out: Vec<String> = others.extract_if(.., |name| self.state.is_left_out(name)).collect();
        others.retain(|name| must_move || !wanted.skipped.contains(name));
        for name in left_out.into_iter().filter(|_| must_move) {
            let node = self.state.node_name(to);
            self.note(format!(
                "warning: volume {name} has no backups, and starts empty on {node}; its data stays as a kept copy"
            ));
        }
        // A kept copy returns as a whole.
        if wanted.kept.is_empty() {
            self.spare_other_stacks(&mut volumes, group, to)?;
        }
        self.note_others(&VolumeGroup { volumes: volumes.clone(), ..VolumeGroup::default() }, "are restored");
        if self.wish.request.is_dry_run && self.stack.is_none() && snapshots::has_data(group) {
            self.note_spared(&volumes, group);
        }
        if others.is_empty() {
            return Ok(volumes);
        }
        let (lacks, node) = (format!("that data lacks {}", others.join(", ")), self.state.node_name(to));
        match snapshots::has_data(group) {
            true if group.owner == Some(to) => self.note(format!("{lacks}, which will not change")),
            true => {
                let why = format!("{lacks}, which must be on {node} first: rswarm volume move {name} {node}");
                return Err(self.cannot("restore", &why));
            }
            false if wanted.snapshot.is_empty() && wanted.kept.is_empty() => {
                let id = backup.map_or("ID", |backup| &backup.id);
                let why = format!("{lacks}, which would be empty\n       to accept that, add: --snapshot {id}");
                return Err(self.cannot("restore", &why));
            }
            false => self.note(format!("warning: {lacks}, which will be empty")),
        }
        Ok(volumes)
    }

    /// Names the volumes that a stack's restore would leave out. A dry run does not say which command has asked.
    fn note_spared(&mut self, volumes: &[String], group: &VolumeGroup) {
        let state = self.state.clone();
        for stack in state.stacks().map(|stack| stack.name.as_str()) {
            let is_own = state.groups_of_stack(stack).iter().any(|own| own.id == group.id)
                && !state.belongs_elsewhere(self.name, stack);
            for name in volumes.iter().filter(|name| is_own && state.belongs_elsewhere(name, stack)) {
                self.note(format!("but \"stack restore {stack}\" leaves {name} as it is: it is not that stack's data"));
            }
        }
    }

    /// Keeps the present data of other stacks when a user restores a stack, or a volume that a stack backs up.
    fn spare_other_stacks(
        &mut self,
        volumes: &mut Vec<String>,
        group: &VolumeGroup,
        to: NodeId,
    ) -> Result<(), Refusal> {
        let state = self.state.clone();
        let is_awaiting = |stack: &&StackRecord| stack.restoring.iter().any(|name| name == self.name);
        let awaiting = self.stack.and_then(|name| state.stack(name)).or_else(|| state.stacks().find(is_awaiting));
        let protector = || state.protector_of(self.name).filter(|own| !state.belongs_elsewhere(self.name, &own.name));
        let Some(stack) = awaiting.or_else(protector) else { return Ok(()) };
        let is_foreign = |name: &String| snapshots::has_data(group) && state.belongs_elsewhere(name, &stack.name);
        let Some(foreign) = volumes.iter().find(|name| is_foreign(name)).cloned() else { return Ok(()) };
        for name in volumes.iter().filter(|name| is_foreign(name)) {
            self.note(format!("volume {name} stays as it is: it is not the data of stack {}", stack.name));
        }
        volumes.retain(|name| !is_foreign(name));
        if volumes.is_empty() {
            return Err(self.cannot("restore", &format!("{foreign} no longer belongs to stack {}", stack.name)));
        }
        if group.owner != Some(to) {
            let node = self.state.node_name(to);
            let why = format!("{foreign} must keep its data; first: rswarm volume move {foreign} {node}");
            return Err(self.cannot("restore", &why));
        }
        Ok(())
    }

    /// Returns the paths that the backup has of these volumes; none = it has everything.
    fn backed_up_paths(&self, volumes: &[String]) -> Vec<String> {
        let Some(backup) = &self.wish.seen.backup else { return Vec::new() };
        volumes.iter().flat_map(|name| snapshots::parts(backup, name)).collect()
    }

    /// Returns the data to restore, and its node if no other one can read it.
    fn source(
        &self,
        wanted: &asked::Restore,
        volume: Option<String>,
    ) -> Result<(RestoreSource, Option<NodeId>), Refusal> {
        let (state, name) = (&self.state, self.name);
        if !wanted.paths.is_empty() && (volume.is_none() || !wanted.kept.is_empty()) {
            return Err(Refusal::invalid("--path", "needs a backup and --as"));
        }
        if !wanted.kept.is_empty() {
            let (_, kept) = find_kept(state, &wanted.kept)?;
            if !kept.volumes.iter().any(|own| own == name) {
                return Err(self.cannot("restore", &format!("that kept copy is of {}", kept.volumes.join(", "))));
            }
            return Ok((RestoreSource::Kept { id: kept.id, volume }, Some(kept.node)));
        }
        let (settings, _) = repositories::of_volume(state, name);
        let given = Some(wanted.target.clone()).filter(|target| !target.is_empty());
        let target = given.or(settings.map(|backup| backup.target)).ok_or_else(|| {
            let meant = usage::suggestion(state, name);
            self.cannot(
                "restore",
                &format!("it has no backup target; name the one with its backups: --target NAME{meant}"),
            )
        })?;
        let Some(record) = state.backup_target(&target) else {
            return Err(Refusal::invalid(format!("--target \"{target}\""), no_target(state)));
        };
        if record.node.is_some_and(|node| state.node(node).is_none()) {
            let why = format!(
                "the node with the folder of target {target} was removed\n       \
                 name the node that has it now: rswarm backup-target update --node NODE {target}"
            );
            return Err(self.cannot("restore", &why));
        }
        // The target was not usable yet when the backups were listed.
        let Some(backup) = &self.wish.seen.backup else {
            return Err(self.cannot("restore", &format!("backup target {target} has just changed; try again")));
        };
        let paths = wanted.paths.iter().map(|path| inner_path(path)).collect::<Result<_, _>>()?;
        let (repository, id) = (backup.repository.clone(), backup.id.clone());
        let source =
            SnapshotSource { target, repository, id, volumes: Vec::new(), volume, paths, ..Default::default() };
        Ok((RestoreSource::Snapshot(source), record.node))
    }
}

/// Returns a path in a volume without needless slashes and dots.
fn inner_path(path: &str) -> Result<String, Refusal> {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.is_empty() || parts.contains(&"..") {
        return Err(Refusal::invalid(format!("--path \"{path}\""), "must name a file or folder in the volume"));
    }
    Ok(parts.join("/"))
}
