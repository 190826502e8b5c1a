//! Compares the settings that protect a stack's volumes, whether they come from a volume, its group or the stack.

use std::collections::BTreeSet;
use std::path::Path;

use rswarm_store::State;
use rswarm_types::sort::CollectExt;
use rswarm_types::volume::{BackupSettings, VolumeSettings, Writers};

/// Returns a warning for each protection that the stack's data has only before a change.
pub(super) fn ended(before: &State, after: &State, stack: &str) -> Vec<String> {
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
        let (old, new) = (effective(before, name), effective(after, name));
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

fn effective(state: &State, volume: &str) -> VolumeSettings {
    let own = state.volume_policy(volume).map(|policy| policy.settings.clone()).unwrap_or_default();
    match state.group_of_volume(volume) {
        Some(group) => VolumeSettings { writers: own.writers, ..state.volume_settings(group) },
        None => VolumeSettings { backup: own.backup.or_else(|| state.stack_backup(&[volume.to_owned()])), ..own },
    }
}
