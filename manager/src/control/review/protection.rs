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
    let mut all = Vec::new();
    if has_target(before) && !has_target(after) {
        all.push(format!("this deploy ends the backups of stack {stack}"));
    } else {
        let paths = before.data_of_stack(stack).into_iter().flat_map(|data| &data.paths);
        // The settings with a slot's template already stand for the volumes of all replicas.
        let is_covered = |name: &String| {
            before.volume_policy(name).is_some_and(|own| own.stack == stack && own.settings.backup.is_some())
        };
        names.extend(paths.flat_map(|path| before.volumes_behind(path)).filter(|name| !is_covered(name)));
    }
    all.extend(names.iter().flat_map(|name| of_volume(name, &effective(before, name), &effective(after, name))));
    all
}

fn of_volume(name: &str, old: &VolumeSettings, new: &VolumeSettings) -> Vec<String> {
    let all = [
        ("backups", old.backup.is_some() && new.backup.is_none()),
        ("standby copies", old.standby.is_some() && new.standby.is_none()),
        ("automatic failover", old.failover.is_some() && new.failover.is_none()),
        ("the limit of one writer", old.writers == Some(Writers::One) && new.writers.is_none()),
    ];
    let lost: Vec<&str> = all.into_iter().filter(|(_, is_lost)| *is_lost).map(|(what, _)| what).collect();
    let turned_off = (!lost.is_empty()).then(|| {
        format!(
            "this deploy turns off {} for volume {name}; the file decides about that under x-rswarm",
            lost.join(" and ")
        )
    });
    let narrowed = old.backup.as_ref().zip(new.backup.as_ref()).filter(|(old, new)| !covers(new, old));
    let limited =
        narrowed.map(|(_, new)| format!("this deploy limits the backups of volume {name} to {}", new.paths.join(", ")));
    turned_off.into_iter().chain(limited).collect()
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
