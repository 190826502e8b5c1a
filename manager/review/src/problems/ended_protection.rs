//! A change ends backups, standby copies, failover or the limit of one writer.
//!
//! A volume can inherit its protection from its group or stack, so the rule compares the settings in effect.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_store::State;
use rswarm_types::sort::CollectExt;
use rswarm_types::volume::{BackupSettings, VolumeSettings, Writers};

use super::Problem;
use crate::Change;

pub(super) fn in_change(change: &Change) -> Vec<Problem> {
    let ended = change.whole_stack().map(|stack| compare_settings(&change.before, &change.after, stack));
    ended.into_iter().flatten().map(Problem::new).collect()
}

/// Returns a warning for each protection that the stack's data has only before a change.
fn compare_settings(before: &State, after: &State, stack: &str) -> Vec<String> {
    let policies = before.volume_policies().chain(after.volume_policies()).filter(|policy| policy.stack == stack);
    let mut names: BTreeSet<String> = policies.map(|policy| policy.name.clone()).collect_tree();
    let has_target = |state: &State| state.stack(stack).is_some_and(|own| !own.backup.is_empty());
    let paths = before.data_of_stack(stack).into_iter().flat_map(|data| &data.paths);
    // The settings with a slot's template stand for the volumes of all replicas.
    let owner = |name: String| {
        let policy = before.volume_policy(&name).filter(|own| own.stack == stack && own.settings.backup.is_some());
        policy.map_or(name, |own| own.name.clone())
    };
    let with_data: BTreeSet<String> = paths.flat_map(|path| before.volumes_behind(path)).map(owner).collect_tree();
    let mut all = Vec::new();
    if has_target(before) && !has_target(after) {
        all.push(format!("this deploy ends the backups of stack {stack}"));
    } else {
        names.extend(with_data.iter().cloned());
    }
    for name in &names {
        let (old, new) = (effective_settings(before, name), effective_settings(after, name));
        all.extend(turned_off(name, &old, &new));
        let Some((old, new)) = old.backup.zip(new.backup).filter(|(old, new)| old != new) else { continue };
        let has_own = |state: &State| state.volume_policy(name).is_some_and(|own| own.settings.backup.is_some());
        if has_own(before) && !has_own(after) {
            all.push(format!(
                "this deploy drops the backup settings of volume {name}; its backups now go to {}",
                new.target
            ));
        } else if with_data.contains(name) && !covers(&new, &old) {
            all.push(format!("this deploy limits the backups of volume {name} to {}", new.paths.join(", ")));
        }
    }
    all
}

fn turned_off(name: &str, old: &VolumeSettings, new: &VolumeSettings) -> Option<String> {
    let all = [
        ("backups", old.backup.is_some() && new.backup.is_none()),
        ("standby copies", old.standby.is_some() && new.standby.is_none()),
        ("automatic failover", old.failover.is_some() && new.failover.is_none()),
        ("the limit of one writer", old.writers == Some(Writers::One) && new.writers.is_none()),
    ];
    let lost: Vec<&str> = all.into_iter().filter(|(_, is_lost)| *is_lost).map(|(what, _)| what).collect();
    (!lost.is_empty()).then(|| {
        format!(
            "this deploy turns off {} for volume {name}; the file decides about that under x-rswarm",
            lost.join(" and ")
        )
    })
}

/// Returns whether the new backups have all paths of the old ones. Without paths, a backup has the whole volume.
fn covers(new: &BackupSettings, old: &BackupSettings) -> bool {
    let is_kept = |path: &String| new.paths.iter().any(|outer| Path::new(path).starts_with(outer));
    new.paths.is_empty() || !old.paths.is_empty() && old.paths.iter().all(is_kept)
}

fn effective_settings(state: &State, volume: &str) -> VolumeSettings {
    let own = state.volume_policy(volume).map(|policy| policy.settings.clone()).unwrap_or_default();
    match state.group_of_volume(volume) {
        Some(group) => VolumeSettings { writers: own.writers, ..state.volume_settings(group) },
        None => VolumeSettings { backup: own.backup.or_else(|| state.stack_backup(&[volume.to_owned()])), ..own },
    }
}

#[cfg(test)]
mod tests {

    use rswarm_types::command::{Body, StackChange};

    use rswarm_types::volume::{
        BackupSettings, BackupTarget, StandbySettings, VolumeChange, VolumePolicy, VolumeSettings,
    };

    use crate::harness::{Lab, database};
    use crate::problems::tests::*;

    #[test]
    fn a_commit_cannot_end_or_narrow_the_backups_from_a_stacks_target() {
        let mut lab = Lab::new(1);
        let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
        lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
        force(&mut lab, StackChange { backup: "far".into(), ..shop(|_| {}) });
        let with_paths = |paths: Vec<String>| {
            let mut policy = VolumePolicy { name: "pgdata".into(), ..VolumePolicy::default() };
            policy.settings.backup = Some(BackupSettings { paths, ..BackupSettings::new("far".into()) });
            StackChange { volumes: vec![policy], ..shop(|_| {}) }
        };
        assert_eq!(objection(&lab, shop(|_| {})), "");
        assert_eq!(objection(&lab, with_paths(Vec::new())), "");
        for (change, wanted) in [
            (StackChange { backup: "none".into(), ..shop(|_| {}) }, "ends the backups of stack shop"),
            (
                StackChange { without_backup: vec!["pgdata".into()], ..shop(|_| {}) },
                "turns off backups for volume pgdata",
            ),
            (with_paths(vec!["dump".into()]), "limits the backups of volume pgdata to dump"),
        ] {
            let said = objection(&lab, change.clone());
            assert!(said.contains(wanted), "{wanted}: {said}");
            assert!(warnings(&lab, change).contains(wanted), "a person gets a warning: {wanted}");
        }
        force(&mut lab, with_paths(vec!["dump".into()]));
        assert!(objection(&lab, shop(|_| {})).contains("drops the backup settings of volume pgdata"));
    }

    #[test]
    fn a_deploy_warns_when_it_turns_off_the_standbys_of_its_own_volume() {
        let mut lab = Lab::new(1);
        let settings = VolumeSettings { standby: Some(StandbySettings::new(1)), ..VolumeSettings::default() };
        let policy = VolumePolicy { name: "shop_data".into(), stack: "shop".into(), settings };
        lab.run(Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy.clone()))))).unwrap();
        let told = |name: &str, volumes: Vec<VolumePolicy>| {
            warnings(&lab, StackChange { name: name.into(), volumes, ..StackChange::default() })
        };
        assert!(told("shop", Vec::new()).contains("turns off standby copies for volume shop_data"));
        assert_eq!(told("shop", vec![policy]), "");
        assert_eq!(told("blog", Vec::new()), "");

        let mut spec = database(1);
        spec.task.container.mounts[0].source = "shop_data".into();
        lab.create(50, spec);
        lab.settle();
        let without_mount = StackChange { name: "shop".into(), ..StackChange::default() };
        assert_eq!(warnings(&lab, without_mount), "", "a rollback would find its volume unprotected");
    }
}
