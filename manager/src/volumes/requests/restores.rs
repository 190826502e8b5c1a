//! Requests that back a volume up or restore it.

use rswarm_api::pb::change_volume_request as asked;
use rswarm_types::validate;
use rswarm_types::volume::{Phase, RestoreSource, Step, VolumeChange};
use rswarm_types::{NodeId, Refusal, TimestampMs};

use super::{Planner, find_kept, no_target, step};
use crate::volumes::{backups, repositories, target, usage};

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
        let target = &settings.target;
        if state.backup_target(target).is_some_and(|target| target.is_paused) {
            return Err(refuse(&format!(
                "target {target} is paused\n       resume it: rswarm backup-target resume {target}"
            )));
        }
        let node = group.owner.filter(|owner| self.is_up(*owner)).and_then(|_| backups::runner(state, group));
        let node = node.ok_or_else(|| refuse(&format!("its node, or the node of target {target}, is not ready")))?;
        Ok(step(group, Step::StartBackup { node, maintains: false }))
    }

    pub(super) fn restore(&mut self, wanted: &asked::Restore) -> Result<VolumeChange, Refusal> {
        let is_new = !wanted.new_name.is_empty();
        let (source, source_node) = self.source(wanted, is_new.then(|| self.name.to_owned()))?;
        let name = if is_new { wanted.new_name.as_str() } else { self.name };
        if let Some(problem) = validate::volume_name(name) {
            return Err(Refusal::invalid("volume", problem));
        }
        let group = match self.state.group_of_volume(name).cloned() {
            Some(group) => group,
            None => {
                let (volumes, home) = self.locate("restore", name)?;
                self.adopt(volumes, home)?
            }
        };
        if is_new && (group.owner.is_some() || group.volumes.len() > 1) {
            return Err(self.cannot("restore", &format!("volume {name} exists already; choose another name for --as")));
        }
        // The state decides whether an unconfirmed volume may be restored without its former node.
        let owner = group.owner.filter(|owner| self.is_up(*owner));
        if owner.is_some() || group.phase == Phase::Ready {
            self.check_owner("restore", &group)?;
        }
        let given =
            Some(wanted.node.as_str()).filter(|text| !text.is_empty()).map(|text| self.node(text)).transpose()?;
        if let Some(node) = source_node.filter(|node| given.is_some_and(|given| given != *node)) {
            let why = format!(
                "only node {} can read that data; restore it there, and then move it",
                self.state.node_name(node)
            );
            return Err(self.cannot("restore", &why));
        }
        let fits = |node: NodeId| target::fits(&self.state, &group.volumes, node).map(|()| node);
        let to = match given.or(source_node).or(owner) {
            Some(node) if Some(node) == owner => Ok(node),
            // No other node can read the data, so the tasks may have to wait for a move.
            Some(node) if owner.is_none() && Some(node) == source_node && self.is_up(node) => Ok(node),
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
        self.note_others(&group, "are restored");
        if owner != Some(to) {
            self.note(format!("volume {name} will be on {}", self.state.node_name(to)));
        }
        let paths = repositories::of_volume(&self.state, self.name).0.map(|backup| backup.paths).unwrap_or_default();
        let is_whole = |path: &String| path.split('/').all(|part| matches!(part, "" | "."));
        if wanted.kept.is_empty() && !paths.is_empty() && !paths.iter().any(is_whole) {
            // The state refuses to restore an unconfirmed volume while a node has its newest data.
            if group.owner.is_some() && !matches!(group.phase, Phase::Unconfirmed { .. }) {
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
            self.note(format!("the present data of volume {name} will stay as a kept copy"));
        }
        Ok(step(&group, Step::BeginRestore { to, source }))
    }

    /// Returns the data to restore, and its node if no other one can read it.
    fn source(
        &self,
        wanted: &asked::Restore,
        volume: Option<String>,
    ) -> Result<(RestoreSource, Option<NodeId>), Refusal> {
        let (state, name) = (&self.state, self.name);
        if !wanted.kept.is_empty() {
            let (_, kept) = find_kept(state, &wanted.kept)?;
            if !kept.volumes.iter().any(|own| own == name) {
                return Err(self.cannot("restore", &format!("that kept copy is of {}", kept.volumes.join(", "))));
            }
            return Ok((RestoreSource::Kept { id: kept.id, volume }, Some(kept.node)));
        }
        let (settings, repository) = repositories::of_volume(state, name);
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
        Ok((RestoreSource::Backup { target, repository, at: wanted.at.map(TimestampMs), volume }, record.node))
    }
}
