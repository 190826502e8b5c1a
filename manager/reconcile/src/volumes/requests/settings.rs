//! Requests that change the settings of a volume, end its management, or remove it.

use rswarm_api::pb::change_volume_request as asked;
use rswarm_api::{Wire, pb};
use rswarm_types::command::Body;
use rswarm_types::volume::{Mark, Step, VolumeChange, VolumeGroup, VolumePolicy, VolumeSettings};
use rswarm_types::{NodeId, Refusal};

use super::{Planner, step, violations};
use crate::volumes::{adopt, split, usage};

impl Planner<'_> {
    pub(super) fn update(&mut self, wanted: &asked::Update) -> Result<VolumeChange, Refusal> {
        let read = |settings: &Option<pb::VolumeSettings>| {
            let settings = Option::<VolumeSettings>::from_pb(settings.clone());
            settings.map(Option::unwrap_or_default).map_err(|error| Refusal::invalid("settings", error.to_string()))
        };
        let (name, old) = (self.name, self.state.volume_policy(self.name).cloned());
        if old.as_ref().map(|old| old.settings.clone()).unwrap_or_default() != read(&wanted.before)? {
            return Err(Refusal::Stale { kind: "volume".into(), name: name.into(), at: self.state.index(), from: 0 });
        }
        let policy = VolumePolicy { name: name.into(), stack: String::new(), settings: read(&wanted.after)? };
        let found = violations(&self.state, &policy);
        if !found.is_empty() {
            return Err(Refusal::Invalid(found));
        }
        let settings = &policy.settings;
        let is_empty = *settings == VolumeSettings::default();
        match &old {
            Some(old) if old.name != name && is_empty => {
                let why = format!("it would have the settings of {} again; change them in the stack's file", old.name);
                return Err(self.cannot("update", &why));
            }
            Some(old) if old.name == name && !old.stack.is_empty() => {
                self.note(format!(
                    "warning: the next deploy of stack {} replaces these settings with those in its file",
                    old.stack
                ));
            }
            _ => {}
        }
        match self.state.group_of_volume(name).cloned() {
            Some(group) => self.note_others(&group, "are copied and backed up"),
            None if is_empty && old.is_some() => {}
            None if !is_empty && !settings.needs_management() && usage::named(&self.state).contains(name) => {}
            None => match self.locate_latest("manage")? {
                (_, None) if !usage::named(&self.state).contains(name) => return Err(self.unknown()),
                (volumes, Some(home)) if settings.needs_management() => {
                    let group = self.adopt(volumes, Some(home))?;
                    self.note_others(&group, "are copied and backed up");
                }
                _ => {}
            },
        }
        self.note_overruled(&policy)?;
        let others = self.state.nodes().count().saturating_sub(1);
        if settings.standby.as_ref().is_some_and(|standby| standby.copies as usize > others) {
            self.note(
                "warning: the cluster has too few nodes for the standby copies; they start when nodes join".into(),
            );
        }
        Ok(VolumeChange::SetPolicy(Box::new(policy)))
    }

    /// Warns about the settings that other volumes of the group would decide in spite of this policy.
    fn note_overruled(&mut self, policy: &VolumePolicy) -> Result<(), Refusal> {
        let (mut after, change) = (self.state.clone(), VolumeChange::SetPolicy(Box::new(policy.clone())));
        after.try_out(Body::Volume(Box::new(change)), self.wish.call.wall).result?;
        let Some(group) = after.group_of_volume(self.name) else { return Ok(()) };
        let mut own = policy.settings.clone();
        if own.backup.is_none() && group.volumes.len() == 1 {
            own.backup = after.stack_backup(&group.volumes);
        }
        let own = own.listed();
        let others = after.volume_settings(group).listed().into_iter().filter(|setting| !own.contains(setting));
        let others: Vec<String> = others.map(|(key, value)| format!("{key}={value}")).collect();
        if !others.is_empty() {
            self.note(format!("warning: other volumes of its group decide these settings: {}", others.join(", ")));
        }
        Ok(())
    }

    pub(super) fn unmanage(&mut self) -> Result<VolumeChange, Refusal> {
        let name = self.name;
        if self.state.group_of_volume(name).is_none()
            && self.state.volume_policy(name).is_some_and(|own| own.name == name)
        {
            let change = VolumeChange::SetPolicy(Box::new(VolumePolicy { name: name.into(), ..Default::default() }));
            return self.lasting(change, &[name.to_owned()], None);
        }
        let group = self.managed()?;
        let mut policies = group.volumes.iter().filter_map(|name| self.state.volume_policy(name));
        if let Some(policy) = policies.find(|policy| !policy.stack.is_empty())
            && !usage::services(&self.state, &group.volumes).is_empty()
        {
            let why =
                format!("stack {} has settings for it; remove x-rswarm from the volume and deploy first", policy.stack);
            return Err(self.cannot("stop managing", &why));
        }
        self.note_others(&group, "become unmanaged");
        self.lasting(step(&group, Step::Release { removes_data: false }), &group.volumes, group.owner)
    }

    /// Returns a change that ends the management of volumes, unless the leader would manage them again at once.
    fn lasting(&self, change: VolumeChange, volumes: &[String], on: Option<NodeId>) -> Result<VolumeChange, Refusal> {
        let mut after = self.state.clone();
        after.try_out(Body::Volume(Box::new(change.clone())), self.wish.call.wall).result?;
        adopt::cause(&after, volumes, on).map_or(Ok(change), |why| Err(self.cannot("stop managing", &why)))
    }

    /// Splits a group into the volumes that a command removes and the others.
    pub(super) fn separate(&mut self, named: &[String]) -> Result<Option<VolumeChange>, Refusal> {
        let group = self.managed()?;
        let (removed, spared): (Vec<_>, Vec<_>) = group.volumes.iter().cloned().partition(|name| named.contains(name));
        if spared.is_empty() {
            return Ok(None);
        }
        self.check_removal(&VolumeGroup { volumes: removed.clone(), ..VolumeGroup::clone(&group) })?;
        if split::loses_protection(&self.state, &group, &spared)
            && let Some(service) = usage::services(&self.state, &spared).first()
        {
            let (service, first, spared) = (&service.spec.name, &spared[0], spared.join(", "));
            let why = format!(
                "its settings also protect {spared}, which service {service} uses\n       \
                 look at them: rswarm volume inspect {}\n       \
                 and give them to that data first: rswarm volume update OPTIONS {first}",
                self.name
            );
            return Err(self.cannot("remove", &why));
        }
        // The volume that names a group never leaves it.
        let volumes = if removed.contains(&group.name) {
            self.check_copies(&group, &spared.join(", "))?;
            spared
        } else {
            removed
        };
        Ok(Some(step(&group, Step::Split { id: self.wish.new_group, volumes })))
    }

    /// Checks the copies that end with a group, although they also contain the `spared` volumes that leave it.
    fn check_copies(&mut self, group: &VolumeGroup, spared: &str) -> Result<(), Refusal> {
        if let Some(replica) = group.replicas.iter().find(|replica| group.protects(replica.copy)) {
            let why = format!(
                "its copy on node {} also has data of {spared} that may exist nowhere else\n       \
                 wait until that node has turned it into a kept copy, or remove the node",
                self.state.node_name(replica.node)
            );
            return Err(self.cannot("remove", &why));
        }
        if self.state.volume_settings(group).standby.is_some() {
            self.note(format!("warning: the standby copies end too, so a failover of {spared} needs a new one"));
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, named: &[String]) -> Result<VolumeChange, Refusal> {
        let group = self.managed()?;
        if group.volumes.iter().any(|name| !named.contains(name)) {
            let all = group.volumes.join(" ");
            let why = format!(
                "it is managed together with others\n       \
                 only if you need the data of none of them: rswarm volume rm --cluster {all}"
            );
            return Err(self.cannot("remove", &why));
        }
        self.check_removal(&group)?;
        for kept in group.kept.iter().filter(|kept| !kept.is_removing) {
            let (id, volumes) = (kept.id.short(), kept.volumes.join(", "));
            self.note(format!("kept copy {id} of {volumes} stays; to delete it: rswarm volume rm --kept {id}"));
        }
        Ok(step(&group, Step::Release { removes_data: true }))
    }

    /// Refuses the removal of volumes that are in use, or whose owner cannot delete exactly these.
    fn check_removal(&mut self, group: &VolumeGroup) -> Result<(), Refusal> {
        let service = usage::services(&self.state, &group.volumes).first().map(|service| service.spec.name.clone());
        let task =
            group.volumes.iter().flat_map(|name| usage::users(&self.state, name)).next().map(|task| task.short_name());
        match (group.owner, service, task) {
            // This is how a user gives up data that is lost.
            (None, Some(service), _) => self.note(format!("service {service} will start with an empty volume")),
            (_, Some(service), _) => return Err(self.cannot("remove", &format!("service {service} uses it"))),
            (Some(_), _, Some(task)) => return Err(self.cannot("remove", &format!("task {task} has not stopped yet"))),
            _ => {}
        }
        self.check_owner("remove", group)?;
        if let Some(owner) = group.owner.filter(|owner| may_have_old_mark(group, *owner)) {
            let node = self.state.node_name(owner);
            let why = format!("node {node} has not confirmed the last change of its group; try again");
            return Err(self.cannot("remove", &why));
        }
        Ok(())
    }
}

/// Returns whether an owner's mark may be from before the group's volumes changed. The owner deletes the volumes
/// that its mark lists.
pub(in crate::volumes) fn may_have_old_mark(group: &VolumeGroup, owner: NodeId) -> bool {
    let is_harmless = |mark: &Mark| mark.volumes.iter().all(|name| group.volumes.contains(name));
    // Only an unconfirmed group has answers. Its owner writes no new mark.
    let has_harmless_answer = group.answer(owner).is_some_and(|answer| answer.mark.as_ref().is_none_or(is_harmless));
    group.extended == group.owned_since && !group.is_marked && !has_harmless_answer
}
