//! What a deployment means for the stack's volumes. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::level::VOLUMES_LEVEL;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Role, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::task::Task;
use rswarm_types::volume::Writers;
use rswarm_types::{Refusal, TimestampMs};

use crate::troubles::data::is_twin;
use crate::volumes::{requests, usage};

/// Checks that the cluster can honour the settings of the stack's volumes.
pub(super) fn check(state: &State, change: &StackChange) -> Result<(), Refusal> {
    let violations: Vec<_> = change.volumes.iter().flat_map(|policy| requests::violations(state, policy)).collect();
    if !violations.is_empty() {
        return Err(Refusal::Invalid(violations));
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

/// Refuses a service that is renamed without `--prune`, because the same program would then write its data twice.
pub(super) fn check_renames(state: &State, change: &StackChange) -> Result<(), Refusal> {
    let is_listed = |name: &str| change.prune || change.services.iter().any(|listed| listed.spec.name == name);
    let own = state.services().filter(|old| old.spec.stack() == Some(&change.name) && !old.removing);
    let allows_many = |name: &String| {
        let listed = change.volumes.iter().find(|policy| policy.name == *name);
        listed.and_then(|policy| policy.settings.writers).or(state.writers(name)) == Some(Writers::Many)
    };
    let first = Slot::Number(1);
    for old in own.filter(|old| !is_listed(&old.spec.name) && old.spec.tasks_at_most() > 0 && !old.spec.mode.is_job()) {
        let twin = change.services.iter().find(|new| {
            is_twin(old, new.id, &new.spec)
                && !state.find_service(&new.spec.name).is_ok_and(|known| known.spec.name == new.spec.name)
        });
        let names = old.spec.volume_names(old.id, first);
        if let Some(new) = twin.filter(|_| names.is_empty() || !names.iter().all(allows_many)) {
            return Err(Refusal::Conflict(format!(
                "service {} would write the data of {}, which is not in the file but keeps running\n       \
                 to rename it, deploy with --prune; to run both, put both in the file, or set `writers: many` on the volume",
                new.spec.name, old.spec.name
            )));
        }
    }
    Ok(())
}

/// Refuses a new service of a stack that is a running one under another name. Docker's client deploys a file service by
/// service, so [`check_renames`] never sees it. The file may list both services, so more of their settings must be equal.
pub(super) fn check_twin(state: &State, id: ServiceId, new: &ServiceSpec, now: TimestampMs) -> Result<(), Refusal> {
    /// A younger service may come from the same file.
    const SAME_DEPLOY: Duration = Duration::from_secs(2);
    let names = new.volume_names(id, Slot::Number(1));
    if new.stack().is_none() || names.iter().all(|name| state.writers(name) == Some(Writers::Many)) {
        return Ok(());
    }
    let runs = |task: &Arc<Task>| task.is_live() && task.has_run() && now.since(task.running_since) >= SAME_DEPLOY;
    let twin = state.services().filter(|old| !old.removing && old.spec.stack() == new.stack()).find(|old| {
        let (was, is) = (&old.spec.task, &new.task);
        (&was.placement.constraints, &was.container.mounts, &was.container.env, &old.spec.endpoint)
            == (&is.placement.constraints, &is.container.mounts, &is.container.env, &new.endpoint)
            && is_twin(old, id, new)
            && (old.spec.is_asleep() || state.tasks_of_service(old.id).any(runs))
    });
    twin.map_or(Ok(()), |old| {
        Err(Refusal::Conflict(format!(
            "service {} would write the data of {}, which runs the same program\n       \
             to rename it, deploy with --prune; to run both: rswarm volume update --writers many {}",
            new.name,
            old.spec.name,
            names.iter().find(|name| state.writers(name) != Some(Writers::Many)).map_or("", String::as_str),
        )))
    })
}

/// Refuses a deployer's service whose data is on a manager, now that its tasks must run on workers.
pub(super) fn check_off_managers(state: &State, stack: &str, spec: &ServiceSpec) -> Result<(), Refusal> {
    let id = state.find_service(&spec.name).map(|service| service.id).unwrap_or_default();
    let slots: BTreeSet<Slot> =
        state.tasks_of_service(id).map(|task| task.slot).chain([Slot::Number(1)]).collect_tree();
    for slot in slots.into_iter().filter(|_| !spec.mode.is_global()) {
        let home =
            state.home(id, slot, spec).or_else(|| state.folder_home(slot, spec)).and_then(|home| state.node(home));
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
    if state.level() < VOLUMES_LEVEL {
        return Vec::new();
    }
    let known: BTreeSet<&String> =
        state.services().flat_map(|service| service.spec.named_volumes()).map(|mount| &mount.source).collect_tree();
    let has_backup = |name: &str| {
        let listed = change.volumes.iter().find(|policy| policy.name == name);
        listed.or(state.volume_policy(name).map(AsRef::as_ref)).is_some_and(|policy| policy.settings.backup.is_some())
    };
    // Each node has its own volume for a global service, and those cannot be managed.
    let services = change.services.iter().filter(|service| !service.spec.mode.is_global());
    let mounts = services.flat_map(|service| service.spec.named_volumes());
    let written = mounts.filter(|mount| mount.is_plain_volume() && !mount.read_only).map(|mount| &mount.source);
    let names: BTreeSet<&String> = written.filter(|name| !known.contains(name) && !has_backup(name)).collect_tree();
    names.into_iter().cloned().collect()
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
    use rswarm_types::command::StackService;
    use rswarm_types::service::RegistryAuth;
    use rswarm_types::volume::{StandbySettings, VolumeChange, VolumePolicy, VolumeSettings};

    use super::*;
    use crate::orchestrate::harness::{Lab, database};

    #[test]
    fn a_renamed_service_is_refused_while_its_predecessor_would_keep_running() {
        let mut lab = Lab::new(1);
        let mut spec = database(1);
        spec.labels.insert(rswarm_types::spec::STACK_LABEL.into(), "shop".into());
        lab.create(50, spec.clone());
        lab.run_for(Duration::from_secs(10));
        spec.name = "pg".into();
        let accepts = |spec: &ServiceSpec, prune| {
            let service = StackService { id: ServiceId(51), spec: spec.clone().into(), auth: RegistryAuth::default() };
            let change = StackChange { name: "shop".into(), services: vec![service], prune, ..StackChange::default() };
            [
                check_renames(&lab.state, &change).is_ok(),
                check_twin(&lab.state, ServiceId(51), spec, TimestampMs(lab.now)).is_ok(),
            ]
        };
        assert_eq!([accepts(&spec, false), accepts(&spec, true)], [[false, false], [true, false]]);
        spec.task.container.hostname = "pg".into();
        spec.task.container.image.push_str("@sha256:1");
        assert_eq!(accepts(&spec, false), [false, false]);
        spec.task.container.env.push("ROLE=other".into());
        assert_eq!(accepts(&spec, false), [false, true]);
        spec.task.container.args = vec!["backup".into()];
        assert_eq!(accepts(&spec, false), [true, true]);
    }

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
