//! What a deployment means for the stack's volumes. Pure.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::level::VOLUMES_LEVEL;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Role, ServiceSpec};
use rswarm_types::stack::NO_BACKUP;
use rswarm_types::task::Slot;
use rswarm_types::volume::{BackupSettings, Writers};
use rswarm_types::{Refusal, TimestampMs};

use crate::volumes::{requests, usage};

/// Checks that the cluster can honour the settings of the stack's volumes.
pub(super) fn check(state: &State, change: &StackChange) -> Result<(), Refusal> {
    let violations: Vec<_> = change.volumes.iter().flat_map(|policy| requests::violations(state, policy)).collect();
    if !violations.is_empty() {
        return Err(Refusal::Invalid(violations));
    }
    let says_none = change.backup == NO_BACKUP || !change.without_backup.is_empty();
    if says_none && state.backup_target(NO_BACKUP).is_some() {
        return Err(Refusal::invalid(
            "backup \"none\"",
            "a target has this name; to use it, write backup: {target: none} in each volume",
        ));
    }
    let copied = change.volumes.iter().filter(|policy| {
        policy.settings.backup.is_some()
            || policy.settings.standby.is_some()
            || policy.settings.writers == Some(Writers::One)
    });
    let new: Vec<&String> =
        copied.map(|policy| &policy.name).filter(|name| state.group_of_volume(name).is_none()).collect();
    if new.is_empty() {
        return Ok(());
    }
    let mut after = state.clone().without_logs();
    requests::try_out(&mut after, Body::DeployStack(Box::new(change.clone())), TimestampMs(0)).result?;
    new.into_iter().try_for_each(|name| match usage::unmanaged(&after, name) {
        Ok(_) => Ok(()),
        Err(why) => Err(Refusal::Conflict(format!(
            "volume {name} cannot have backups or standby copies, or a single writer: {why}"
        ))),
    })
}

/// Refuses a deployer's service whose data is on a manager, now that its tasks must run on workers.
pub(super) fn check_off_managers(state: &State, stack: &str, spec: &ServiceSpec) -> Result<(), Refusal> {
    let id = state.find_service(&spec.name).map(|service| service.id).unwrap_or_default();
    let slots: BTreeSet<Slot> =
        state.tasks_of_service(id).map(|task| task.slot).chain([Slot::Number(1)]).collect_tree();
    for slot in slots.into_iter().filter(|_| !spec.mode.is_global()) {
        let home = state.data_home(id, slot, spec).and_then(|(home, _)| state.node(home));
        if let Some(node) = home.filter(|node| node.membership.role == Role::Manager) {
            let other = match spec.located_volumes(id, slot).first() {
                Some((volume, _)) => format!("move the data: rswarm volume move {volume} WORKER"),
                None => "copy the data to a worker, and then add the constraint node.role==worker".to_owned(),
            };
            return Err(Refusal::Conflict(format!(
                "service {} has its data on the manager {}, but a deployer's tasks must run on workers\n       \
                 an admin can let it stay: rswarm stack allow --managers {stack}\n       or {other}",
                spec.name,
                node.display_name(),
            )));
        }
    }
    Ok(())
}

/// Returns the volumes without a backup that the stack's services begin to write. Later deployments do not repeat them.
pub(super) fn unprotected(state: &State, change: &StackChange) -> Vec<String> {
    let has_target = match state.stack(&change.name) {
        _ if !change.backup.is_empty() => true,
        Some(stack) => !stack.backup.is_empty(),
        None => state.backup_targets().any(|target| target.is_default),
    };
    if state.level() < VOLUMES_LEVEL || has_target {
        return Vec::new();
    }
    let is_known = |name: &String| {
        state.services_near(&[name]).iter().any(|own| own.spec.named_volumes().any(|mount| mount.source == *name))
    };
    let has_backup = |name: &str| {
        let listed = change.volumes.iter().find(|policy| policy.name == name);
        listed.or(state.volume_policy(name).map(AsRef::as_ref)).is_some_and(|policy| policy.settings.backup.is_some())
    };
    // Each node has its own volume for a global service, and those cannot be managed.
    let services = change.services.iter().filter(|service| !service.spec.mode.is_global());
    let mut names = BTreeSet::new();
    for service in services {
        for mount in service.spec.named_volumes().filter(|mount| mount.is_plain_volume() && !mount.read_only) {
            let name = &mount.source;
            if is_known(name) || has_backup(name) || change.without_backup.contains(name) {
                continue;
            }
            let [first, last] = [1, service.spec.tasks_at_most().max(1)].map(|slot| {
                service.spec.volume_name(mount, service.id, Slot::Number(slot)).unwrap_or_else(|| name.clone())
            });
            names.insert(if first == last { first } else { format!("{first} to {last}") });
        }
    }
    names.into_iter().collect()
}

/// Returns a warning for each volume whose backups, standby copies or automatic failover the deployment turns off.
pub(super) fn turned_off(state: &State, change: &StackChange) -> Vec<String> {
    let mut warnings = Vec::new();
    for old in state.volume_policies() {
        let listed = change.volumes.iter().find(|policy| policy.name == old.name);
        if listed.is_none() && !state.is_replaced_by(old, change) {
            continue;
        }
        let (before, after) = (&old.settings, listed.map(|policy| policy.settings.clone()).unwrap_or_default());
        let all = [
            ("backups", before.backup.is_some() && after.backup.is_none()),
            ("standby copies", before.standby.is_some() && after.standby.is_none()),
            ("automatic failover", before.failover.is_some() && after.failover.is_none()),
            ("the limit of one writer", before.writers == Some(Writers::One) && after.writers.is_none()),
        ];
        let lost: Vec<&str> = all.into_iter().filter(|(_, is_lost)| *is_lost).map(|(what, _)| what).collect();
        if !lost.is_empty() {
            warnings.push(format!(
                "this deploy turns off {} for volume {}, because the file has no such setting under x-rswarm",
                lost.join(" and "),
                old.name
            ));
        }
    }
    warnings
}

/// Returns a warning for each part of a stack's data that has backups only before a deployment. [`turned_off`] reports
/// the volumes that lose their own settings.
pub(super) fn ended_backups(before: &State, after: &State, stack: &str) -> Vec<String> {
    let has_target = |state: &State| state.stack(stack).is_some_and(|own| !own.backup.is_empty());
    if has_target(before) && !has_target(after) {
        return vec![format!("this deploy ends the backups of stack {stack}")];
    }
    let paths = before.data_of_stack(stack).into_iter().flat_map(|data| &data.paths);
    let names: BTreeSet<String> = paths.flat_map(|path| before.volumes_behind(path)).collect_tree();
    let told = |name: &String| {
        let old = backup_of(before, name)?;
        let Some(new) = backup_of(after, name) else {
            let had_own = before.volume_policy(name).is_some_and(|policy| policy.settings.backup.is_some());
            return (!had_own).then(|| format!("this deploy ends the backups of volume {name}"));
        };
        let is_kept = |path: &String| new.paths.iter().any(|outer| Path::new(path).starts_with(outer));
        let keeps_all = new.paths.is_empty() || !old.paths.is_empty() && old.paths.iter().all(is_kept);
        (!keeps_all).then(|| format!("this deploy limits the backups of volume {name} to {}", new.paths.join(", ")))
    };
    names.iter().filter_map(told).collect()
}

/// Returns the settings with which a volume is backed up, whether they come from itself, its group or its stack.
fn backup_of(state: &State, volume: &str) -> Option<BackupSettings> {
    if let Some(group) = state.group_of_volume(volume) {
        return state.volume_settings(group).backup;
    }
    let own = state.volume_policy(volume).and_then(|policy| policy.settings.backup.clone());
    own.or_else(|| state.stack_backup(&[volume.to_owned()]))
}

/// Returns the settings of volumes that differ between two states.
pub(super) fn planned(before: &State, after: &State) -> Vec<pb::PlannedVolume> {
    let names: BTreeSet<&String> =
        before.volume_policies().chain(after.volume_policies()).map(|own| &own.name).collect_tree();
    let settings = |state: &State, name: &str| {
        state.volume_policy(name).filter(|policy| policy.name == name).map(|policy| policy.settings.to_pb())
    };
    let all = names.into_iter().map(|name| pb::PlannedVolume {
        name: name.clone(),
        before: settings(before, name),
        after: settings(after, name),
    });
    all.filter(|volume| volume.before != volume.after).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::ServiceId;
    use rswarm_types::command::StackService;
    use rswarm_types::service::RegistryAuth;
    use rswarm_types::volume::{StandbySettings, VolumeChange, VolumePolicy, VolumeSettings};

    use super::*;
    use crate::orchestrate::harness::{Lab, database};

    #[test]
    fn a_volume_without_a_backup_is_mentioned_only_before_its_first_use() {
        let mut lab = Lab::new(1);
        let service = StackService { id: ServiceId(50), spec: database(1).into(), auth: RegistryAuth::default() };
        let change = StackChange { services: vec![service], ..StackChange::default() };
        assert_eq!(unprotected(&lab.state, &change), ["pgdata"]);
        lab.create(50, database(1));
        assert!(unprotected(&lab.state, &change).is_empty());
    }

    #[test]
    fn the_volumes_of_slots_are_mentioned_by_their_names() {
        for (replicas, expected) in [(1, "pgdata-1"), (3, "pgdata-1 to pgdata-3")] {
            let mut spec = database(replicas);
            spec.task.container.mounts[0].source = "pgdata-{{.Task.Slot}}".into();
            let service = StackService { id: ServiceId(50), spec: spec.into(), auth: RegistryAuth::default() };
            let change = StackChange { services: vec![service], ..StackChange::default() };
            assert_eq!(unprotected(&Lab::new(1).state, &change), [expected]);
        }
    }

    #[test]
    fn a_deploy_warns_when_it_turns_off_the_standbys_of_its_own_volume() {
        let mut lab = Lab::new(1);
        let settings = VolumeSettings { standby: Some(StandbySettings::new(1)), ..VolumeSettings::default() };
        let policy = VolumePolicy { name: "shop_data".into(), stack: "shop".into(), settings };
        lab.run(Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy.clone()))))).unwrap();
        let warnings = |name: &str, volumes: Vec<VolumePolicy>| {
            turned_off(&lab.state, &StackChange { name: name.into(), volumes, ..StackChange::default() }).concat()
        };
        assert!(warnings("shop", Vec::new()).contains("turns off standby copies for volume shop_data"));
        assert_eq!(warnings("shop", vec![policy]), "");
        assert_eq!(warnings("blog", Vec::new()), "");

        let mut spec = database(1);
        spec.task.container.mounts[0].source = "shop_data".into();
        lab.create(50, spec);
        lab.settle();
        let without_mount = StackChange { name: "shop".into(), ..StackChange::default() };
        assert_eq!(turned_off(&lab.state, &without_mount).concat(), "", "a rollback would find its volume unprotected");
    }
}
