//! Commands for the settings of volumes.

use rswarm_types::Refusal;
use rswarm_types::command::StackChange;
use rswarm_types::limits::VOLUME_POLICIES_MAX;
use rswarm_types::volume::{VolumeGroup, VolumePolicy, VolumeSettings};

use crate::apply::Draft;

impl Draft {
    pub(super) fn set_policy(&mut self, policy: &VolumePolicy) -> Result<(), Refusal> {
        self.replace_policies(&[], std::slice::from_ref(policy))
    }

    /// Replaces the settings from a stack's file. Settings from `volume update` stay, unless the file has the same name.
    pub(in crate::apply) fn deploy_policies(&mut self, change: &StackChange) -> Result<(), Refusal> {
        let (stack, policies) = (&change.name, &change.volumes);
        let own = self.state.volume_policies().filter(|policy| self.state.is_replaced_by(policy, change));
        let old: Vec<String> = own.filter(|_| !change.is_run()).map(|policy| policy.name.clone()).collect();
        let is_new = |new: &&VolumePolicy| self.state.volume_policies().all(|known| known.name != new.name);
        let policies = policies.iter().filter(|policy| !change.is_run() || is_new(policy));
        let of_stack = |policy: &VolumePolicy| VolumePolicy { stack: stack.to_owned(), ..policy.clone() };
        self.replace_policies(&old, &policies.map(of_stack).collect::<Vec<_>>())
    }

    /// Removes the settings with the `old` names, and stores the `new` ones.
    pub(super) fn replace_policies(&mut self, old: &[String], new: &[VolumePolicy]) -> Result<(), Refusal> {
        let mut next = self.state.clone();
        old.iter().for_each(|name| next.remove_policy(name));
        for policy in new {
            if let Some(backup) = &policy.settings.backup
                && !policy.settings.inherits_target()
                && next.backup_target(&backup.target).is_none()
            {
                return Err(Refusal::not_found("backup target", &backup.target));
            }
            if policy.settings == VolumeSettings::default() {
                next.remove_policy(&policy.name);
            } else {
                next.put_policy(policy.clone());
            }
        }
        if next.policies.len() > VOLUME_POLICIES_MAX {
            return Err(Refusal::Exhausted(format!("at most {VOLUME_POLICIES_MAX} volumes can have settings")));
        }
        if next.volume_policies().eq(self.state.volume_policies()) {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.state, next);
        self.changed.policies = true;
        for group in before.volume_groups() {
            let has_other_writers = group.volumes.iter().any(|name| before.writers(name) != self.state.writers(name));
            if has_other_writers || before.volume_settings(group) != self.state.volume_settings(group) {
                self.changed.groups.insert(group.id);
                self.put_group(VolumeGroup::clone(group));
            }
        }
        Ok(())
    }
}
