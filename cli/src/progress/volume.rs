//! Decides from a volume's record whether a command's work has ended, and describes its progress. Pure.

pub use rswarm_client::volume::{Stage, stage};
use rswarm_client::volume::{backup_stage, with_obstacle};
use rswarm_types::volume::{Origin, Phase, RestoreSource, VolumeGroup};

use crate::human::{rfc3339, size};
use crate::render::cluster_volume::ClusterVolume;

/// What a command waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    Move,
    Restore,
    Failover,
    /// The result of a backup.
    Backup,
    /// The result of the backup that the leader starts for new data.
    FirstBackup,
    /// No backup runs.
    NoBackup,
    /// The owner has taken on its role.
    Owned,
    /// Like [`Self::Owned`], and the tasks run.
    Running,
    /// The record has ended.
    Released,
    /// The kept copy whose id starts like this is gone.
    KeptRemoved(String),
}

/// Whether a command must wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The work takes as long as its data needs. The managers end it if it cannot continue.
    Works(Stage),
    /// The change is made, and nodes or tasks should follow soon. If they do not, that is an error only with
    /// `is_required`.
    Settles {
        text: String,
        is_required: bool,
    },
    /// The work has ended; the text may be empty.
    Done(String),
    Failed(String),
}

/// Returns whether the work has ended. `before` is the record from before the command's change.
pub fn judge(goal: &Goal, before: &VolumeGroup, volume: &ClusterVolume) -> Standing {
    let view = &volume.view;
    let Some(group) = &volume.group else {
        return match goal {
            Goal::Released | Goal::KeptRemoved(_) | Goal::NoBackup | Goal::Owned => Standing::Done(String::new()),
            _ => Standing::Failed(format!("volume {} is no longer managed: another command changed it", view.name)),
        };
    };
    let settles = |text: &str| Standing::Settles { text: with_obstacle(volume, text.into()), is_required: false };
    let (what, is_expected) = match goal {
        Goal::Move => ("move", matches!(group.origin, Origin::Moved { .. } | Origin::Converted { .. })),
        Goal::Restore => ("restore", matches!(group.origin, Origin::Restored { .. })),
        Goal::Failover => ("failover", matches!(group.origin, Origin::Moved { .. } | Origin::Promoted { .. })),
        Goal::Backup => return backup(before, group, volume),
        Goal::FirstBackup => return first_backup(group, volume),
        Goal::NoBackup if group.backup.running.is_some() => {
            return Standing::Works(Stage::new("waiting for the end of an earlier backup"));
        }
        Goal::Owned if !group.is_marked && group.owner.is_some() && !view.is_node_down => {
            return settles(&format!("waiting for {}", view.node));
        }
        Goal::Running => return arrival(group, volume, String::new()),
        Goal::Released if matches!(group.phase, Phase::Unconfirmed { .. }) => {
            return Standing::Failed(format!(
                "volume {} stays managed, without settings: {}",
                view.name, view.obstacle
            ));
        }
        Goal::Released => return settles("waiting until the nodes have deleted their copies"),
        Goal::KeptRemoved(id) if group.kept.iter().any(|kept| kept.id.to_string().starts_with(id.as_str())) => {
            return settles("waiting until its node has deleted the copy");
        }
        Goal::NoBackup | Goal::Owned | Goal::KeptRemoved(_) => return Standing::Done(String::new()),
    };
    let outcome = group.outcome.as_ref().filter(|outcome| Some(*outcome) != before.outcome.as_ref());
    // The group may have gained or lost a volume right after the work.
    let is_regrouped = group.extended == group.owned_since && outcome.is_some_and(|outcome| outcome.is_success);
    if (is_expected || is_regrouped) && group.owned_since > before.owned_since {
        let message = outcome.filter(|outcome| outcome.is_success).map(|outcome| outcome.message.clone());
        return arrival(group, volume, message.unwrap_or_else(|| format!("now on {}", view.node)));
    }
    match stage(group, volume) {
        Some(stage) => Standing::Works(stage),
        None => {
            let why = outcome.map_or("another command ended it", |outcome| outcome.message.as_str());
            let stays = if view.node.is_empty() {
                String::new()
            } else {
                format!("\n       the volume stays on {}", view.node)
            };
            Standing::Failed(format!("the {what} of volume {} failed: {why}{stays}", view.name))
        }
    }
}

/// Judges a volume that has its new owner.
fn arrival(group: &VolumeGroup, volume: &ClusterVolume, message: String) -> Standing {
    let view = &volume.view;
    let failed = |why: &str| Standing::Failed(format!("volume {} is now on {}, but {why}", view.name, view.node));
    match &group.phase {
        Phase::Unconfirmed { reason, .. } => failed(&format!("it is unconfirmed: {reason}")),
        _ if view.is_node_down => failed("that node is down"),
        Phase::Restoring(restore) if matches!(restore.source, RestoreSource::Volumes { .. }) => {
            Standing::Works(stage(group, volume).unwrap_or_default())
        }
        Phase::Ready if group.owner.is_none() => {
            let why = group.outcome.as_ref().map_or("another command changed it", |outcome| &outcome.message);
            Standing::Failed(format!("no node has volume {}: {why}", view.name))
        }
        _ if group.is_marked && view.is_returning => Standing::Works(Stage::new("returning the data to its folder")),
        _ if !group.is_marked => {
            let text = with_obstacle(volume, format!("waiting until {} has put the data in place", view.node));
            Standing::Settles { text, is_required: true }
        }
        _ if !view.start_error.is_empty() => failed(&view.start_error),
        _ if !view.starting.is_empty() => Standing::Settles { text: view.starting.clone(), is_required: false },
        _ => Standing::Done(message),
    }
}

fn first_backup(group: &VolumeGroup, volume: &ClusterVolume) -> Standing {
    match (&group.backup.running, &group.backup.last) {
        (Some(run), _) => Standing::Works(backup_stage(run, volume)),
        (None, Some(last)) if last.entry >= group.extended => backup(&VolumeGroup::default(), group, volume),
        (None, _) => Standing::Settles { text: "its first backup has not started yet".into(), is_required: false },
    }
}

fn backup(before: &VolumeGroup, group: &VolumeGroup, volume: &ClusterVolume) -> Standing {
    let name = &volume.view.name;
    match (group.backup.last.as_ref().filter(|last| Some(*last) != before.backup.last.as_ref()), &group.backup.running)
    {
        (Some(last), _) if last.error.is_empty() => {
            let (id, time) = (last.snapshot.chars().take(8).collect::<String>(), rfc3339(last.wall));
            let inexact = rswarm_client::volume::inexact(&last.changed).map(|text| format!("; {text}"));
            Standing::Done(format!(
                "backup {id} has the data of {time} ({}){}",
                size(last.size.0),
                inexact.unwrap_or_default()
            ))
        }
        (Some(last), _) if last.snapshot.is_empty() => {
            Standing::Failed(format!("the backup of volume {name} failed: {}", last.error))
        }
        (Some(last), _) => Standing::Failed(format!("the backup of volume {name} was stored, but: {}", last.error)),
        (None, Some(run)) => Standing::Works(backup_stage(run, volume)),
        (None, None) if group.backup.repeats => {
            Standing::Settles { text: "the leader has not repeated its backup yet".into(), is_required: true }
        }
        (None, None) => Standing::Failed(format!("the backup of volume {name} ended without a result")),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::{BackupResult, CopyLabel, EntryId, Move, Outcome, Progress};
    use rswarm_types::{Bytes, NodeId};

    use super::*;

    fn judged(goal: &Goal, before: &VolumeGroup, group: &VolumeGroup, starting: &str) -> Standing {
        let mut volume = ClusterVolume { group: Some(group.clone()), ..ClusterVolume::default() };
        (volume.view.name, volume.view.node, volume.view.starting) = ("data".into(), "n2".into(), starting.into());
        volume.view.node_names.insert(NodeId(3).to_string(), "n3".into());
        judge(goal, before, &volume)
    }

    #[test]
    fn a_move_ends_when_the_new_owner_has_the_data_and_the_tasks_run() {
        let before = VolumeGroup::default();
        let mut group =
            VolumeGroup { phase: Phase::Copying(Move { to: NodeId(3), ..Move::default() }), ..before.clone() };
        group.progress = Progress { pass: 1, done: Bytes(250), total: Bytes(1_000), last_pass: None };
        let Standing::Works(stage) = judged(&Goal::Move, &before, &group, "") else { panic!() };
        assert_eq!(stage.line(), "copying to n3 while the tasks run, pass 1: 250B of 1kB (25%)");
        (group.phase, group.origin) = (Phase::Ready, Origin::Moved { copy: CopyLabel::default() });
        (group.owner, group.owned_since) = (Some(NodeId(3)), EntryId { era: 0, index: 9 });
        assert!(matches!(judged(&Goal::Move, &before, &group, ""), Standing::Settles { is_required: true, .. }));
        group.is_marked = true;
        assert!(matches!(judged(&Goal::Move, &before, &group, "db.1 is starting"), Standing::Settles { .. }));
        assert_eq!(judged(&Goal::Move, &before, &group, ""), Standing::Done("now on n2".into()));
    }

    #[test]
    fn an_earlier_success_does_not_hide_a_failure() {
        let origin = Origin::Moved { copy: CopyLabel::default() };
        let mut before = VolumeGroup { origin, is_marked: true, ..VolumeGroup::default() };
        before.backup.last = Some(BackupResult { snapshot: "abc".into(), ..BackupResult::default() });
        let outcome = Some(Outcome { message: "n3 has no space".into(), ..Outcome::default() });
        let group = VolumeGroup { outcome, ..before.clone() };
        let text = "the move of volume data failed: n3 has no space\n       the volume stays on n2";
        assert_eq!(judged(&Goal::Move, &before, &group, ""), Standing::Failed(text.into()));
        assert!(matches!(judged(&Goal::Backup, &before, &group, ""), Standing::Failed(_)));
    }

    #[test]
    fn a_first_backup_counts_only_if_it_has_all_volumes_of_the_group() {
        let standing = |index, error: &str| {
            let mut group = VolumeGroup { extended: EntryId { era: 0, index: 5 }, ..VolumeGroup::default() };
            let entry = EntryId { era: 0, index };
            group.backup.last = Some(BackupResult { entry, error: error.into(), ..BackupResult::default() });
            judged(&Goal::FirstBackup, &group, &group, "")
        };
        assert!(matches!(standing(4, ""), Standing::Settles { .. }));
        assert!(matches!(standing(6, ""), Standing::Done(_)));
        assert_eq!(standing(6, "no space"), Standing::Failed("the backup of volume data failed: no space".into()));
    }
}
