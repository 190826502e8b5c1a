//! Requests that give a volume another place: moves, conversions of folders, and failovers.

use std::path::Path;
use std::sync::Arc;

use rswarm_api::pb::change_volume_request as asked;
use rswarm_types::stack::{FolderState, ProjectFolder};
use rswarm_types::volume::{Phase, Purpose, RestoreSource, Step, VolumeChange, VolumeGroup};
use rswarm_types::{Bytes, NodeId, Refusal};

use super::{Planner, age, step, time};
use crate::volumes::{snapshots, target, usage};

impl Planner<'_> {
    pub(super) fn begin_move(&mut self, wanted: &asked::Move) -> Result<Option<VolumeChange>, Refusal> {
        let to = Some(wanted.node.as_str()).filter(|text| !text.is_empty()).map(|text| self.node(text)).transpose()?;
        let group = self.group_with_data("move")?;
        self.move_group(&group, to, Bytes(wanted.limit))
    }

    /// Turns a folder in place into a real volume on its node.
    pub(super) fn convert(&mut self) -> Result<Option<VolumeChange>, Refusal> {
        let (group, volume) = (self.group_with_data("create")?, self.name.to_owned());
        if self.state.folders_in_place(&group).iter().all(|folder| folder.volume != volume) {
            self.note(format!("{volume} is already a volume"));
            self.plan.adoption = None;
            self.plan.answer.is_unchanged = true;
            return Ok(None);
        }
        if matches!(&group.phase, Phase::Restoring(restore) if restore.converts() == Some(&volume)) {
            return Ok(None);
        }
        let to = group.owner.ok_or_else(|| self.lacks_data("create"))?;
        self.check_owner("create", &group)?;
        Ok(Some(step(&group, Step::BeginRestore { to, source: RestoreSource::Folder { volume } })))
    }

    /// Continues with the data that a node has. For a folder that is away, that is the content of its path.
    pub(super) fn confirm(&mut self, node: &str) -> Result<VolumeChange, Refusal> {
        let (group, to, state) = (self.managed()?, self.node(node)?, self.state.clone());
        let folders = state.folders_of(&group);
        let named = folders.iter().find(|(stack, folder)| stack.volume_of(folder) == self.name);
        let has_mark = group.answer(to).is_some_and(|answer| answer.mark.is_some());
        let takes = |(_, folder): &&(_, &ProjectFolder)| match group.phase {
            Phase::Unconfirmed { .. } => !has_mark && group.owner != Some(to),
            _ => folder.state == FolderState::Away || group.owner.is_none(),
        };
        let Some((stack, folder)) = named.filter(takes) else {
            return Ok(step(&group, Step::Confirm { owner: to }));
        };
        let (name, host) = (&stack.name, state.node_name(to));
        if stack.home.and_then(|home| state.host_of(home)) != Some(to) {
            let why = format!("{host} is not the home of stack {name}; first: rswarm stack move {name} {host}");
            return Err(self.cannot("confirm", &why));
        }
        if let Some(why) = state.why_stays_volume(stack, folder) {
            return Err(self.cannot("confirm", &why));
        }
        let volumes = match snapshots::has_data(&group) {
            true if group.owner == Some(to) => {
                self.note(format!("the present data of volume {} will stay as a kept copy", self.name));
                vec![self.name.to_owned()]
            }
            true => return Err(self.cannot("confirm", &format!("first: rswarm stack move {name} {host}"))),
            false if folders.len() == group.volumes.len() => group.volumes.clone(),
            false => return Err(self.lacks_data("confirm")),
        };
        self.note(format!("the services will use {} as it is", folder.source));
        Ok(step(&group, Step::BeginRestore { to, source: RestoreSource::Volumes { volumes, takes_folders: true } }))
    }

    /// Returns the volume's group. An unmanaged volume is adopted on the node that has its data.
    fn group_with_data(&mut self, verb: &str) -> Result<Arc<VolumeGroup>, Refusal> {
        if let Some(group) = self.state.group_of_volume(self.name) {
            return match &group.host_path {
                Some(host) => {
                    Err(self.cannot(verb, &format!("{} is a path of its host, so it stays where it is", host.path)))
                }
                None => Ok(Arc::clone(group)),
            };
        }
        match self.locate_latest(verb)? {
            (_, None) if usage::named(&self.state).contains(self.name) => {
                Err(self.cannot(verb, "no task has used it yet, so it has no data"))
            }
            (_, None) => Err(self.unknown()),
            (volumes, home) => self.adopt(volumes, home),
        }
    }

    fn lacks_data(&self, verb: &str) -> Refusal {
        self.cannot(verb, &format!("no node has its data\n       restore it: rswarm volume restore {}", self.name))
    }

    fn move_group(
        &mut self,
        group: &VolumeGroup,
        to: Option<NodeId>,
        limit: Bytes,
    ) -> Result<Option<VolumeChange>, Refusal> {
        let name = self.name;
        if let Phase::Copying(moving) | Phase::Stopping(moving) = &group.phase {
            let text = format!("already moving to {}", self.state.node_name(moving.to));
            if to.is_some_and(|to| to != moving.to) || limit.0 > 0 && limit != moving.limit {
                return Err(self.cannot(
                    "move",
                    &format!("it is {text}\n       cancel that first: rswarm volume move --cancel {name}"),
                ));
            }
            self.note(format!("volume {name} is {text}"));
            return Ok(None);
        }
        let owner = group.owner.ok_or_else(|| self.lacks_data("move"))?;
        if to == Some(owner) && group.phase == Phase::Ready {
            self.note(format!("volume {name} is already on {}", self.state.node_name(owner)));
            self.plan.adoption = None;
            self.plan.answer.is_unchanged = true;
            return Ok(None);
        }
        self.check_owner("move", group)?;
        let to = match to {
            Some(to) => target::fits(&self.state, &group.volumes, to).map(|()| to),
            None => target::choose(&self.state, &group.volumes, Some(owner)),
        };
        let to = to.map_err(|why| self.cannot("move", &why))?;
        self.note_others(group, "move");
        let users = group
            .volumes
            .iter()
            .flat_map(|name| self.state.locations_of(name))
            .filter_map(|one| self.state.user_of(one));
        let folders: std::collections::BTreeSet<String> =
            users.flat_map(|user| user.spec.written_folders()).map(str::to_owned).collect();
        let in_place = self.state.folders_in_place(group);
        for folder in &in_place {
            let (path, volume, node) = (&folder.path, &folder.volume, self.state.node_name(owner));
            self.note(format!(
                "{path} becomes volume {volume}; the original stays on {node}, and is no longer used until the data returns"
            ));
        }
        let stays = |folder: &String| in_place.iter().all(|moving| !Path::new(folder).starts_with(&moving.path));
        for folder in folders.into_iter().filter(stays) {
            self.note(format!(
                "warning: its tasks also write the folder {folder}, which stays on {}",
                self.state.node_name(owner)
            ));
        }
        Ok(Some(step(group, Step::Begin { to, limit, is_drain: false })))
    }

    pub(super) fn cancel(&mut self) -> Result<Option<VolumeChange>, Refusal> {
        let group = self.managed()?;
        match &group.phase {
            _ if group.target().is_none() && !group.failed_restore.is_empty() => {}
            Phase::Ready | Phase::Unconfirmed { .. } | Phase::Releasing { .. } => {
                let on = group.owner.map(|owner| format!("; it is on {}", self.state.node_name(owner)));
                let why = format!("no move, restore or failover is under way{}", on.unwrap_or_default());
                return Err(self.cannot("cancel the work on", &why));
            }
            Phase::Copying(moving) | Phase::Stopping(moving) if moving.is_drain => {
                self.note("the drain will try again; to end it: rswarm node update --availability active NODE".into());
            }
            _ => {}
        }
        Ok(Some(step(&group, Step::Cancel { reason: "a user cancelled it".into() })))
    }

    pub(super) fn failover(&mut self, wanted: &asked::Failover) -> Result<Option<VolumeChange>, Refusal> {
        let (group, name) = (self.managed()?, self.name);
        let is_unconfirmed = matches!(group.phase, Phase::Unconfirmed { .. });
        let is_fencing = matches!(group.phase, Phase::Fencing { .. });
        let is_move = !is_unconfirmed && !is_fencing && group.owner.is_some_and(|owner| self.is_up(owner));
        let owner = group.owner.map_or_else(|| "its former node".into(), |owner| self.state.node_name(owner));
        // Otherwise, a repeated command would stop the tasks on their new node.
        if is_move && wanted.is_owner_off {
            let why = format!(
                "it is on {owner}, which is up\n       if you have just switched {owner} off, try again in a few \
                 seconds; to move the volume, leave out --owner-is-off"
            );
            return Err(self.cannot("fail over", &why));
        }
        let to = match &group.phase {
            _ if !wanted.node.is_empty() => self.node(&wanted.node)?,
            Phase::Fencing { to } => *to,
            _ => self.best_standby(&group)?,
        };
        let node = self.state.node_name(to);
        if is_move {
            if group.owner != Some(to) {
                self.note(format!("nothing will be lost: {owner} is up, so volume {name} moves to {node}"));
            }
            return self.move_group(&group, Some(to), Bytes(0));
        }
        let copy = group.usable_copy(to).filter(|_| self.is_up(to));
        let copy = copy
            .ok_or_else(|| self.cannot("fail over", &format!("node {node} is not ready, or has no complete copy")))?;
        let loss = format!(
            "writes after {} ({} ago) will be missing: the copy on {node} is of that time",
            time(copy.wall),
            age(copy.wall, self.wish.call.wall)
        );
        let has_stopped = group.owner.is_none_or(|owner| group.answer(owner).is_some());
        let is_safe = wanted.is_owner_off || group.has_lease || has_stopped;
        let advice =
            format!("rswarm cannot stop the tasks on {owner}: switch that host off, and then add --owner-is-off");
        if !is_safe && !self.wish.request.is_dry_run {
            return Err(self.cannot("fail over", &format!("{advice}\n       {loss}")));
        }
        self.note(loss);
        self.note(format!("if {owner} returns with later writes, they stay there as a kept copy"));
        if let Err(why) = target::fits(&self.state, &group.volumes, to) {
            self.note(format!("warning: the tasks may have to wait: {why}"));
        }
        if !is_safe {
            self.note(advice);
        }
        let promote = Step::Promote { to, copy: copy.id, is_owner_off: wanted.is_owner_off || !is_safe };
        Ok(match group.phase {
            _ if wanted.is_owner_off || is_unconfirmed || !group.has_lease => Some(step(&group, promote)),
            Phase::Fencing { to: chosen } if chosen == to => None,
            _ => Some(step(&group, Step::Revoke { to })),
        })
    }

    /// Returns the ready node with the newest copy. Of equal copies, prefers a standby that can run the tasks.
    fn best_standby(&self, group: &VolumeGroup) -> Result<NodeId, Refusal> {
        let others =
            group.replicas.iter().filter(|replica| Some(replica.node) != group.owner && self.is_up(replica.node));
        let ranked = others.filter_map(|replica| {
            let fits = target::fits(&self.state, &group.volumes, replica.node).is_ok();
            Some((group.usable_copy(replica.node)?.id, fits, replica.purpose == Purpose::Standby, replica.node))
        });
        ranked.max().map(|(.., node)| node).ok_or_else(|| {
            let why = format!(
                "no ready node has a complete copy\n       use a backup instead: rswarm volume restore {}",
                self.name
            );
            self.cannot("fail over", &why)
        })
    }
}
