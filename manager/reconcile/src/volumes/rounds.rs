//! Decides which groups of a stack are backed up together, and when a stack needs another round. Pure.

use std::sync::Arc;

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::stack::StackRecord;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::{BackupSettings, OperationPhase, VolumeGroup};

use super::{backups, usage};
use crate::orchestrate::depend;

/// The groups that start their backups in one entry.
pub(super) struct Round<'a> {
    pub stack: &'a StackRecord,
    pub groups: Vec<&'a Arc<VolumeGroup>>,
    pub is_save_point: bool,
    /// Somebody waits for the round, so it leaves the weekly check to another one.
    pub is_awaited: bool,
}

/// Returns the round in which a group gets its next backup; `None` = the group is backed up alone. `asking` has the
/// stacks with an open save point, or with an open request for a round.
pub(super) fn round_of<'a>(state: &'a State, group: &VolumeGroup, asking: &[&'a StackRecord]) -> Option<Round<'a>> {
    let has_it = |groups: &[&Arc<VolumeGroup>]| groups.iter().any(|other| other.id == group.id);
    for stack in asking.iter().copied() {
        let is_save_point = has_it(&state.unsaved_groups(stack));
        let groups = in_rounds(state, stack);
        if is_save_point || has_it(&groups) && is_asked(stack, group) {
            return Some(Round { stack, groups, is_save_point, is_awaited: true });
        }
    }
    let stack = group.volumes.iter().find_map(|volume| state.protector_of(volume))?;
    let mut groups = in_rounds(state, stack);
    let usual = BackupSettings::new(String::new()).schedule;
    groups.retain(|group| state.volume_settings(group).backup.is_some_and(|own| own.schedule == usual));
    has_it(&groups).then_some(Round { stack, groups, is_save_point: false, is_awaited: false })
}

/// Returns the groups of a stack's rounds. A large host path would delay the others, so it is backed up alone.
fn in_rounds<'a>(state: &'a State, stack: &StackRecord) -> Vec<&'a Arc<VolumeGroup>> {
    let mut groups = state.protected_groups(stack);
    groups.retain(|group| !group.is_large_path());
    groups
}

/// Returns whether a group has yet to try the backup that its stack has asked for. Newer data waits for its first one.
pub(super) fn is_asked(stack: &StackRecord, group: &VolumeGroup) -> bool {
    let tried = group.backup.last.as_ref().map_or(0, |last| last.entry.index);
    stack.round_asked.is_some_and(|asked| tried <= asked && !group.is_newer_than(asked))
}

/// Returns whether a save point stores a group's whole items without hooks, because no task could run these.
pub(super) fn is_stopped(state: &State, group: &VolumeGroup) -> bool {
    usage::services(state, &group.volumes).into_iter().all(|service| {
        let mut tasks = state.tasks_of_service(service.id);
        !service.spec.is_asleep() && !tasks.any(|task| task.is_live() && task.status.state >= TaskState::Starting)
    })
}

/// Returns whether the jobs of an upgrade have migrated the data since its save point. A restore would not run them again.
pub(super) fn has_migrated(state: &State, stack: &StackRecord) -> bool {
    let Some(point) = stack.save_points.last().filter(|point| !point.backups.is_empty()) else { return false };
    let is_latest = |group: &&Arc<VolumeGroup>| {
        let last = group.backup.last.as_ref().filter(|last| stack.round_asked.is_none_or(|at| at < last.entry.index));
        last.is_some_and(|last| point.backups.iter().any(|saved| saved.snapshot == last.snapshot))
    };
    state.members(&stack.name).into_iter().any(|service| is_migration(service))
        && state.groups_of_stack(&stack.name).iter().any(is_latest)
        && has_settled(state, stack)
}

/// Returns whether a stack's latest backups may have the data that a rollback has rejected.
pub(super) fn has_rolled_back(stack: &StackRecord) -> bool {
    stack.operation.as_ref().is_some_and(|own| {
        let is_saved = stack.round_asked.is_some_and(|asked| asked > own.began.index);
        own.rollback.is_some() && own.phase == OperationPhase::Done && !is_saved
    })
}

/// Returns whether a stack's jobs have completed, and its services run their present versions.
pub(super) fn has_settled(state: &State, stack: &StackRecord) -> bool {
    state.members(&stack.name).into_iter().filter(|service| !service.is_stopped()).all(|service| {
        let mut wanted = state.tasks_of_service(service.id).filter(|task| task.is_live()).peekable();
        match is_migration(service) {
            true => depend::has_completed(state, service),
            false if service.spec.mode.is_job() || service.spec.tasks_at_most() == 0 => true,
            false => {
                wanted.peek().is_some()
                    && wanted.all(|task| {
                        let runs = task.desired == DesiredState::Running && task.status.state == TaskState::Running;
                        runs && task.spec.task.container.image == service.spec.task.container.image
                    })
            }
        }
    })
}

fn is_migration(service: &Service) -> bool {
    service.spec.mode.is_job() && service.spec.schedule.is_none()
}

/// Returns how far each group is with the round that its stack has last asked for.
pub fn progress(state: &State, stack: &StackRecord) -> Vec<pb::RoundProgress> {
    let Some(asked) = stack.round_asked else { return Vec::new() };
    let of_group = |group: &Arc<VolumeGroup>| {
        let status = &group.backup;
        let run = status.running.as_ref();
        let last = status.last.as_ref().filter(|last| last.entry.index > asked);
        let is_waiting = status.repeats || is_asked(stack, group);
        let failure = match last {
            _ if run.is_some() => None,
            _ if is_waiting => {
                backups::open_restore(state, group).or_else(|| backups::failure_since(state, group, u64::MAX))
            }
            last => last.map(|last| last.error.clone()),
        };
        let has_copy = |run: &&rswarm_types::volume::BackupRun| {
            let copy = group.replica(run.node).and_then(|replica| replica.copy);
            run.entry.index > asked
                && (run.progress.pass > 0 || copy.is_some_and(|copy| copy.backup == Some(run.entry)))
        };
        let is_due = run.is_some() || is_waiting && failure.is_none();
        pb::RoundProgress {
            volume: group.volumes.iter().find(|name| !state.is_left_out(name)).unwrap_or(&group.name).clone(),
            is_due,
            is_copied: !is_due || run.filter(has_copy).is_some(),
            failure: failure.unwrap_or_default(),
            is_large: group.is_large_path(),
        }
    };
    state.protected_groups(stack).into_iter().map(of_group).collect()
}
