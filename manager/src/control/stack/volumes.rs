//! What a deployment means for the stack's volumes. Pure.

use std::collections::BTreeSet;

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::command::StackChange;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Role, ServiceSpec};
use rswarm_types::stack::NO_BACKUP;
use rswarm_types::task::Slot;

use rswarm_reconcile::volumes::requests;

/// Checks that the cluster can honour the settings of the stack's volumes.
pub(in crate::control) fn check(state: &State, change: &StackChange) -> Result<(), Refusal> {
    let violations: Vec<_> = change.volumes.iter().flat_map(|policy| requests::violations(state, policy)).collect();
    if !violations.is_empty() {
        return Err(Refusal::Invalid(violations));
    }
    let inheriting = change.volumes.iter().find(|policy| policy.settings.inherits_target());
    if let Some(policy) = inheriting.filter(|_| !has_target(state, change)) {
        let why = "it names no target, and the stack has none; add target: NAME, or deploy with --backup NAME";
        return Err(Refusal::invalid(format!("backup of volume {}", policy.name), why));
    }
    let says_none = change.backup == NO_BACKUP
        || !change.without_backup.is_empty()
        || change.mount_backups.iter().any(|own| own.target == NO_BACKUP);
    if says_none && state.backup_target(NO_BACKUP).is_some() {
        return Err(Refusal::invalid(
            "backup \"none\"",
            "a target has this name; to use it, write backup: {target: none} in each volume",
        ));
    }
    Ok(())
}

/// Returns whether the stack has a backup target after the deploy, or the user has chosen to have none.
fn has_target(state: &State, change: &StackChange) -> bool {
    match state.stack(&change.name) {
        _ if !change.backup.is_empty() => true,
        Some(stack) => !stack.backup.is_empty(),
        None => state.backup_targets().any(|target| target.is_default),
    }
}

/// Refuses a deployer's service whose data is on a manager, now that its tasks must run on workers.
pub(in crate::control) fn check_off_managers(state: &State, stack: &str, spec: &ServiceSpec) -> Result<(), Refusal> {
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

/// Returns the volumes and folders without a backup that the stack's services begin to write. Later deployments do not repeat them.
pub(in crate::control) fn unprotected(state: &State, change: &StackChange) -> Vec<String> {
    let has_end = || state.stack(&change.name).is_some_and(|stack| stack.expiry.is_some());
    // Nobody wants to keep the data of a stack that expires.
    if has_target(state, change) || change.expires.map_or_else(has_end, |after| !after.is_zero()) {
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
    let folders = state.stack(&change.name).map_or(&[][..], |stack| &stack.folders);
    for service in services {
        let written = service.spec.task.container.mounts.iter().filter(|mount| !mount.read_only);
        // Most single files are only configuration.
        let files = change.project.as_ref().map_or(&[][..], |project| &project.files);
        let paths =
            written.map(|mount| &mount.bind.project_path).filter(|path| !path.is_empty() && !files.contains(path));
        names.extend(paths.filter(|path| folders.iter().all(|known| known.path != **path)).cloned());
        for mount in service.spec.named_volumes().filter(|mount| mount.is_plain_volume() && !mount.read_only) {
            let name = &mount.source;
            if name.starts_with(&format!("{}_file.", change.name))
                || is_known(name)
                || has_backup(name)
                || change.without_backup.contains(name)
            {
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

/// Returns the settings of volumes that differ between two states.
pub(in crate::control) fn planned(before: &State, after: &State) -> Vec<pb::PlannedVolume> {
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

    use super::*;
    use crate::harness::{Lab, database};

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
}
