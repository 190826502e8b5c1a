//! The events of managed volumes that follow from a log entry. Pure.

use std::collections::BTreeMap;

use rswarm_store::State;
use rswarm_types::GroupId;
use rswarm_types::volume::{BackupTarget, Origin, Phase, VolumeGroup};

/// An action with its attributes.
type Happened = (String, BTreeMap<String, String>);

/// Returns the name of a group and what has happened to it between two states.
pub(crate) fn of_group(before: &State, after: &State, id: GroupId) -> Option<(String, Vec<Happened>)> {
    let (old, new) = (before.volume_group(id), after.volume_group(id));
    let group = new.or(old)?;
    let mut all = match (old, new) {
        (Some(old), Some(new)) => changes(after, old, new),
        (None, _) => vec![happened("manage", [])],
        (Some(old), None) if old.volumes.is_empty() => Vec::new(),
        (Some(old), None) if old.phase == (Phase::Releasing { removes_data: true }) => vec![happened("remove", [])],
        (Some(_), None) => vec![happened("unmanage", [])],
    };
    if old.zip(new).is_some_and(|(old, new)| before.volume_settings(old) != after.volume_settings(new)) {
        all.push(happened("update", []));
    }
    for (_, attributes) in &mut all {
        attributes.insert("volumes".into(), group.volumes.join(","));
        attributes.extend(group.owner.map(|owner| ("node".into(), after.node_name(owner))));
    }
    Some((group.name.clone(), all))
}

/// Returns the end of a backup of the cluster, if one has ended since the state `before`.
pub(crate) fn of_target(before: &State, target: &BackupTarget) -> Option<Happened> {
    let old = before.backup_target(&target.name)?;
    let last = target.cluster.last.as_ref().filter(|_| target.cluster.last != old.cluster.last)?;
    Some(match last.error.is_empty() {
        true => happened("cluster_backup", [("snapshot", last.snapshot.clone())]),
        false => happened("cluster_backup_fail", [("error", last.error.clone())]),
    })
}

pub(crate) fn happened<const N: usize>(action: &str, attributes: [(&str, String); N]) -> Happened {
    let known = attributes.into_iter().filter(|(_, value)| !value.is_empty());
    (action.to_owned(), known.map(|(key, value)| (key.to_owned(), value)).collect())
}

/// Returns the name of the work that is under way in a phase.
fn work(phase: &Phase) -> Option<&'static str> {
    match phase {
        Phase::Copying(_) | Phase::Stopping(_) => Some("move"),
        Phase::Restoring(restore) if restore.keeps_data() => Some("move"),
        Phase::Restoring(_) => Some("restore"),
        Phase::Fencing { .. } => Some("failover"),
        Phase::Ready | Phase::Unconfirmed { .. } | Phase::Releasing { .. } => None,
    }
}

fn changes(state: &State, old: &VolumeGroup, new: &VolumeGroup) -> Vec<Happened> {
    let mut all = Vec::new();
    let (was, is) = (work(&old.phase), work(&new.phase));
    if new.owned_since != old.owned_since && new.owner.is_some() {
        let action = match new.origin {
            _ if new.volumes != old.volumes && old.phase == Phase::Ready => "update",
            Origin::Moved { .. } | Origin::Converted { .. } => "move",
            Origin::Restored { .. } => "restore",
            Origin::Promoted { .. } => "failover",
            Origin::Adopted | Origin::Confirmed => "confirm",
        };
        all.push(happened(action, [("from", old.owner.map(|node| state.node_name(node)).unwrap_or_default())]));
    } else if let Some(work) = was.filter(|_| was != is) {
        let error = new.outcome.as_ref().map(|outcome| outcome.message.clone()).unwrap_or_default();
        all.push(happened(&format!("{work}_fail"), [("error", error)]));
    }
    if let Some(work) = is.filter(|_| was != is) {
        let to = new.target().map(|node| state.node_name(node));
        all.push(happened(&format!("{work}_start"), [("to", to.unwrap_or_default())]));
    }
    if let Phase::Unconfirmed { reason, .. } = &new.phase
        && !matches!(old.phase, Phase::Unconfirmed { .. })
    {
        all.push(happened("unconfirmed", [("reason", reason.clone())]));
    }
    if let Some(last) = new.backup.last.as_ref().filter(|_| new.backup.last != old.backup.last) {
        all.push(match last.error.is_empty() {
            true => happened("backup", [("snapshot", last.snapshot.clone())]),
            false => happened("backup_fail", [("error", last.error.clone())]),
        });
    }
    all
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use rswarm_types::volume::{BackupResult, CopyLabel, EntryId, Move};

    use super::*;

    #[test]
    fn a_move_has_one_event_at_its_start_and_one_at_its_end() {
        let state = State::empty();
        let told = |old: &VolumeGroup, new: &VolumeGroup| {
            changes(&state, old, new).into_iter().map(|(action, _)| action).collect::<Vec<_>>().join(" ")
        };
        let ready = VolumeGroup { owner: Some(NodeId(2)), ..VolumeGroup::default() };
        let copying = VolumeGroup { phase: Phase::Copying(Move::default()), ..ready.clone() };
        let stopping = VolumeGroup { phase: Phase::Stopping(Move::default()), ..ready.clone() };
        let (origin, owned_since) = (Origin::Moved { copy: CopyLabel::default() }, EntryId { era: 0, index: 7 });
        let moved = VolumeGroup { origin, owned_since, ..ready.clone() };
        let steps = [(&ready, &copying), (&copying, &stopping), (&stopping, &moved), (&stopping, &ready)];
        assert_eq!(steps.map(|(old, new)| told(old, new)), ["move_start", "", "move", "move_fail"]);
        let mut failed = ready.clone();
        failed.backup.last = Some(BackupResult { error: "no route".into(), ..BackupResult::default() });
        assert_eq!([told(&ready, &failed), told(&failed, &failed)], ["backup_fail", ""]);
    }
}
