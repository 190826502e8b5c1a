//! Finds out whether the latest backup is only that of a removed volume's replacement, which is often empty. Pure.

use rswarm_api::pb::StoredBackup;
use rswarm_store::State;
use rswarm_types::limits::NEW_VOLUME_MS;
use rswarm_types::stack::SavedGroup;
use rswarm_types::volume::{EntryId, Origin};
use rswarm_types::{Bytes, Refusal, TimestampMs};

use super::requests::time;

/// Refuses the restore of a volume's `latest` backup while the user may mean the data from before a removal. `all` has
/// the volume's backups, the latest one last.
pub fn check(state: &State, volume: &String, all: &[StoredBackup], latest: &StoredBackup) -> Result<(), Refusal> {
    let mates = state.group_of_volume(volume).map_or(std::slice::from_ref(volume), |group| &group.volumes);
    let mut choices = Vec::new();
    for last in state.stacks().flat_map(|stack| &stack.last_backups) {
        let replaced = last.volumes.iter().find(|name| mates.contains(name) && hides(all, latest, last, name));
        choices.extend(replaced.map(|name| advice(last, name, mates, all)));
    }
    if choices.is_empty() {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "the latest backup of {} has a volume that was removed and created again, so it may lack the data that you want\n       \
         {}\n       \
         for the new data, {} from {}, add: --at 0s",
        mates.join(", "),
        choices.join("\n       "),
        Bytes(latest.size),
        time(TimestampMs(latest.at)),
    )))
}

/// Like [`check`], for a predecessor of which the cluster has no record. Only the restore of a whole stack asks.
pub fn check_unrecorded(state: &State, volume: &String, all: &[StoredBackup]) -> Result<(), Refusal> {
    let Some((group, (earlier, latest))) = state.group_of_volume(volume).zip(before_replacement(all)) else {
        return Ok(());
    };
    let is_recorded = state.stacks().flat_map(|stack| &stack.last_backups).any(|last| last.volumes.contains(volume));
    let saved = group.backup.last_success.as_ref().map(|last| last.entry);
    // The data of such a group continues that of the earlier backups.
    let continues = group.former.is_some() || matches!(group.origin, Origin::Restored { entry } if saved > Some(entry));
    if is_recorded || continues {
        return Ok(());
    }
    let [old, new] =
        [earlier, latest].map(|backup| format!("{} from {}", Bytes(backup.size), time(TimestampMs(backup.at))));
    let whose = if earlier.is_foreign { "another cluster" } else { "an earlier volume of that name" };
    Err(Refusal::Conflict(format!(
        "the backups of {volume} have only just begun, and the target also has those of {whose}\n       \
         for the earlier data, {old}: rswarm volume restore --snapshot {} {volume}\n       \
         for the new data, {new}, add: --at 0s",
        earlier.id
    )))
}

/// Returns the last backup of a volume's predecessor and the latest backup, if the volume is new. `all` ends with the
/// latest backup.
fn before_replacement(all: &[StoredBackup]) -> Option<(&StoredBackup, &StoredBackup)> {
    let latest = all.last().filter(|latest| !latest.is_foreign)?;
    let first = all.iter().find(|backup| backup.group == latest.group)?;
    let earlier = all.iter().rfind(|backup| backup.group != latest.group)?;
    let is_predecessor = !earlier.group.is_empty() && earlier.repository == latest.repository && earlier.at <= first.at;
    (is_predecessor && latest.at.saturating_sub(first.at) < NEW_VOLUME_MS).then_some((earlier, latest))
}

/// Returns whether the `latest` backup is among the first ones of a volume that was removed after the backup `last`.
fn hides(all: &[StoredBackup], latest: &StoredBackup, last: &SavedGroup, volume: &String) -> bool {
    let is_of_replacement = |backup: &StoredBackup| {
        backup.id != last.snapshot && backup.at > last.wall.0 && backup.volumes.contains(volume)
    };
    let follows_restore = last.restored.is_some_and(|entry| entry < EntryId { era: latest.era, index: latest.index });
    let first = all.iter().find(|backup| is_of_replacement(backup));
    is_of_replacement(latest)
        && !follows_restore
        && first.is_some_and(|first| latest.at.saturating_sub(first.at) < NEW_VOLUME_MS)
}

/// Returns the command for the data from before a removal, and names all volumes that it restores.
fn advice(last: &SavedGroup, volume: &str, mates: &[String], all: &[StoredBackup]) -> String {
    let stored = all.iter().find(|backup| backup.id == last.snapshot);
    let contained = stored.map_or(&last.volumes, |backup| &backup.volumes);
    let restored: Vec<&str> = mates.iter().filter(|name| contained.contains(name)).map(String::as_str).collect();
    format!(
        "for the earlier data of {}, {}from {}: rswarm volume restore --snapshot {} --target {} {volume}",
        restored.join(" and "),
        stored.map(|backup| format!("{} ", Bytes(backup.size))).unwrap_or_default(),
        time(last.wall),
        last.snapshot,
        last.target,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_is_suspect_until_it_is_a_day_old_or_was_backed_up_after_a_restore() {
        let is_suspect = |times: &[u64], restored: Option<u64>| {
            let volumes = vec!["db".to_owned()];
            let backup = |&at: &u64| StoredBackup {
                id: at.to_string(),
                at,
                index: at,
                volumes: volumes.clone(),
                ..StoredBackup::default()
            };
            let all: Vec<_> = times.iter().map(backup).collect();
            let restored = restored.map(|index| EntryId { era: 0, index });
            let last = SavedGroup { snapshot: "2".into(), wall: TimestampMs(2), restored, ..SavedGroup::default() };
            hides(&all, all.last().unwrap(), &last, &volumes[0])
        };
        assert!(!is_suspect(&[1, 2], None));
        assert!(is_suspect(&[1, 2, 3, 5], None));
        assert!(!is_suspect(&[2, 3, 3 + NEW_VOLUME_MS], None));
        assert!(is_suspect(&[2, 3], Some(4)));
        assert!(!is_suspect(&[2, 3, 5], Some(4)));
    }

    #[test]
    fn the_first_backups_of_a_new_volume_do_not_hide_those_of_its_predecessor() {
        let earlier = |all: &[(&str, u64)]| {
            let backup = |&(group, at): &(&str, u64)| StoredBackup { group: group.into(), at, ..Default::default() };
            let all: Vec<_> = all.iter().map(backup).collect();
            before_replacement(&all).map(|(earlier, _)| earlier.at)
        };
        assert_eq!(earlier(&[("old", 1), ("old", 2), ("new", 3), ("new", 4)]), Some(2));
        assert_eq!(earlier(&[("old", 1), ("new", 3), ("new", 3 + NEW_VOLUME_MS)]), None);
        assert_eq!([earlier(&[("new", 3), ("new", 4)]), earlier(&[("", 1), ("new", 3)])], [None, None]);
    }
}
