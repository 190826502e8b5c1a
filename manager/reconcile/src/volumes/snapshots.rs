//! Orders the backups of a volume, and chooses the one to restore. Pure.

use rswarm_api::pb::StoredBackup;
use rswarm_api::pb::change_volume_request::Restore;
use rswarm_store::State;
use rswarm_types::sort::SortExt;
use rswarm_types::volume::EntryId;
use rswarm_types::volume::{Phase, VolumeGroup};

/// Keeps the complete backups that contain a volume, marks those of other clusters, and puts the latest one last. The time only
/// orders backups from before level 5.
pub fn arrange(state: &State, volume: &str, all: &mut Vec<StoredBackup>) {
    let (own, era) = state.cluster().map(|cluster| (cluster.id.to_string(), cluster.era)).unwrap_or_default();
    // A cluster that was restored from a backup target has a new id and a later era, but the same groups.
    let is_inherited = |backup: &&StoredBackup| {
        backup.era < era && backup.group.parse().is_ok_and(|id| state.volume_group(id).is_some())
    };
    let ancestors: Vec<String> = all.iter().filter(is_inherited).map(|backup| backup.cluster.clone()).collect();
    all.retain(|backup| backup.volumes.iter().any(|name| name == volume));
    for backup in all.iter_mut() {
        backup.is_foreign = !backup.cluster.is_empty() && backup.cluster != own && !ancestors.contains(&backup.cluster);
    }
    all.order_by_key(|backup| (backup.cluster == own, backup.era, backup.index, backup.at));
    let run_of = |backup: &StoredBackup| (backup.cluster.clone(), backup.group.clone(), backup.era, backup.index);
    let is_unfinished = |backup: &StoredBackup| {
        let status = backup.group.parse().ok().and_then(|id| state.volume_group(id)).map(|group| &group.backup);
        let entry = EntryId { era: backup.era, index: backup.index };
        status.is_some_and(|own| {
            own.unfinished.contains(&entry) || own.running.as_ref().is_some_and(|run| run.entry == entry)
        })
    };
    all.retain(|backup| backup.is_foreign || !is_unfinished(backup));
    // A restarted daemon repeats its run, and cannot tell whether the first snapshot is complete.
    all.reverse();
    all.dedup_by(|earlier, later| earlier.index > 0 && run_of(earlier) == run_of(later));
    all.reverse();
}

/// Returns whether a restore would replace data that tasks can use. The state refuses to restore an unconfirmed volume
/// while a node has its newest data.
pub(super) fn has_data(group: &VolumeGroup) -> bool {
    group.owner.is_some() && !matches!(group.phase, Phase::Unconfirmed { .. })
}

/// Returns the volume whose backups stand for this one's. A group without data is restored by any of its names, but the
/// backups lack those with `backup: none`.
pub fn saved_mate<'a>(state: &'a State, name: &'a String, wanted: &Restore) -> &'a String {
    let group = state.group_of_volume(name);
    if !state.is_left_out(name) || !wanted.snapshot.is_empty() || group.is_some_and(|group| has_data(group)) {
        return name;
    }
    let removed = super::removed::of_volume(state, name).map(|(_, removed)| &removed.volumes);
    let mut mates = group.map(|group| &group.volumes).or(removed).into_iter().flatten();
    mates.find(|mate| !state.is_left_out(mate)).unwrap_or(name)
}

/// Like [`choose`]. If the list has gaps, only an id counts, because the missing backup may be the one that is meant.
pub fn choose_in<'a>(
    list: &'a rswarm_api::pb::StoredBackupList,
    group: Option<&VolumeGroup>,
    wanted: &Restore,
) -> Result<&'a StoredBackup, String> {
    /// Number of readable backups that the refusal names.
    const NAMED_MAX: usize = 3;
    if list.unreadable.is_empty() || !wanted.snapshot.is_empty() {
        return choose(&list.backups, group, wanted);
    }
    let described = |backup: &StoredBackup| {
        let time = super::requests::time(rswarm_types::TimestampMs(backup.at));
        format!("\n         --snapshot {}    from {time}", backup.id.get(..8).unwrap_or(&backup.id))
    };
    let readable: Vec<String> = list.backups.iter().rev().take(NAMED_MAX).map(described).collect();
    Err(format!("{}\n       choose a readable one with rswarm volume restore:{}", list.unreadable, readable.concat()))
}

/// Returns the backup that a restore means, or why there is none. `all` comes from [`arrange`].
pub fn choose<'a>(
    all: &'a [StoredBackup],
    group: Option<&VolumeGroup>,
    wanted: &Restore,
) -> Result<&'a StoredBackup, String> {
    let id = &wanted.snapshot;
    if !id.is_empty() {
        let mut found = all.iter().filter(|backup| backup.id.starts_with(id));
        return match (found.next(), found.next()) {
            (Some(backup), None) => Ok(backup),
            (Some(_), Some(_)) => Err(format!("the ids of several backups start with \"{id}\"")),
            (None, _) => Err(format!("it has no backup \"{id}\"")),
        };
    }
    let last = group.and_then(|group| group.backup.last_success.as_ref()).map(|last| &last.snapshot);
    let has_own =
        all.iter().any(|backup| !backup.is_foreign && (!backup.cluster.is_empty() || Some(&backup.id) == last));
    // A cluster that was rebuilt by hand has only the backups of its predecessor.
    if let Some(other) = all.iter().find(|backup| backup.is_foreign && !has_own) {
        let is_ambiguous = all.iter().any(|backup| backup.is_foreign && backup.cluster != other.cluster);
        if is_ambiguous || (wanted.new_name.is_empty() && group.is_some_and(has_data)) {
            return Err("its latest backups are from another cluster; choose one with --snapshot ID".into());
        }
    }
    let fits = |backup: &&StoredBackup| !(has_own && backup.is_foreign) && wanted.at.is_none_or(|at| backup.at <= at);
    let why = if all.is_empty() { "the backup target has no backups of it" } else { "all backups are newer than --at" };
    all.iter().rfind(fits).ok_or_else(|| why.to_owned())
}

/// Returns the paths that a backup has of a volume; none = the whole volume.
pub(super) fn parts(backup: &StoredBackup, volume: &String) -> Vec<String> {
    if backup.paths.contains(volume) {
        return Vec::new();
    }
    let inside = backup.paths.iter().filter_map(|path| path.strip_prefix(volume)?.strip_prefix('/'));
    let paths: Vec<String> = inside.map(str::to_owned).collect();
    if paths.is_empty() { vec![format!("an unknown part of {volume}")] } else { paths }
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;

    use super::*;
    use crate::harness::Lab;

    /// Chooses among backups with a cluster, a log index and a time. Their ids are their indexes.
    fn chosen(all: &[(&str, u64, u64)], has_data: bool, snapshot: &str) -> Option<u64> {
        let lab = Lab::new(1);
        let backup = |&(cluster, index, at): &(&str, u64, u64)| {
            let cluster = cluster.replace("own", &lab.state.cluster().unwrap().id.to_string());
            StoredBackup { id: index.to_string(), cluster, index, at, volumes: vec!["db".into()], ..Default::default() }
        };
        let mut all: Vec<_> = all.iter().map(backup).collect();
        arrange(&lab.state, "db", &mut all);
        let group = VolumeGroup { owner: has_data.then_some(NodeId(2)), ..VolumeGroup::default() };
        let wanted = Restore { snapshot: snapshot.into(), ..Restore::default() };
        choose(&all, Some(&group), &wanted).ok().map(|backup| backup.index)
    }

    #[test]
    fn neither_a_clock_nor_another_cluster_decides_which_backup_is_the_latest() {
        assert_eq!(chosen(&[("own", 2, 10), ("own", 1, 90), ("other", 3, 95), ("", 0, 99)], true, ""), Some(2));
        assert_eq!(chosen(&[("", 0, 99)], true, ""), Some(0));
    }

    #[test]
    fn a_backup_of_another_cluster_replaces_data_only_by_its_id() {
        let all = [("", 0, 1), ("other", 3, 5)];
        assert_eq!(
            [chosen(&all, true, ""), chosen(&all, true, "3"), chosen(&all, false, "")],
            [None, Some(3), Some(3)]
        );
        assert_eq!(chosen(&[("one", 1, 1), ("other", 2, 2)], false, ""), None);
    }
}
