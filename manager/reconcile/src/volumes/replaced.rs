//! Finds out whether the latest backup is only that of a removed volume's replacement, which is often empty. Pure.

use rswarm_api::pb::StoredBackup;
use rswarm_store::State;
use rswarm_types::limits::NEW_VOLUME_MS;
use rswarm_types::stack::SavedGroup;
use rswarm_types::volume::EntryId;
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
}
