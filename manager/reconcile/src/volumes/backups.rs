//! Decides when and where backups run.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::limits::{BACKUP_RUN_MS, TRANSFERS_MAX};
use rswarm_types::node::NodeState;
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Mount, Schedule};
use rswarm_types::stack::SavePoint;
use rswarm_types::stack::StackRecord;
use rswarm_types::task::Slot;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{BackupResult, BackupSettings, BackupTarget, Round, RoundMember};
use rswarm_types::volume::{
    BackupRun, BackupStatus, Consistency, EntryId, Phase, Purpose, Step, VolumeChange, VolumeGroup,
};
use rswarm_types::{GroupId, NodeId, TimestampMs};

use super::{rounds, usage};
use crate::jobs::schedule;

/// Time after which a failed backup is retried, if the schedule has no earlier run. Each attempt freezes the tasks.
const RETRY_AFTER: Duration = Duration::from_secs(3_600);
/// The same, if the volume has got another owner since the attempt began. Its hooks need the tasks to run there first.
const RETRY_AFTER_MOVE: Duration = Duration::from_secs(60);
/// Time in which a running database creates its first files. The usual health checks pass before it has finished.
const INITIALISED_WITHIN: Duration = Duration::from_secs(20);
/// Time from a save point, or from the creation of a service, until the next backup.
const MIGRATED_WITHIN: Duration = Duration::from_secs(600);
/// Time by which a backup may be late. It may have to wait for a move or for other backups.
const GRACE: Duration = Duration::from_secs(3_600);
/// Time between two runs that prune and check a repository. It is a little less than a week, so that a daily backup
/// does this on the same weekday.
const MAINTAIN_EVERY: Duration = Duration::from_secs(7 * 24 * 3_600 - 3_600);

/// Spares an idle leader the search for due backups, whose result depends only on the state and the time.
#[derive(Default)]
pub struct Timetable {
    /// The log index of the last search that found nothing, and the wall times for which that stays so.
    quiet: Option<(u64, Range<TimestampMs>)>,
}

impl Timetable {
    /// Returns the steps that start due backups, and that end those which cannot finish.
    pub fn due(&mut self, state: &State, wall: TimestampMs) -> Vec<Change> {
        if self.quiet.as_ref().is_some_and(|(index, times)| *index == state.index() && times.contains(&wall)) {
            return Vec::new();
        }
        let clock = Clock { wall, next: Cell::new(TimestampMs(u64::MAX)) };
        let changes = search(state, &clock);
        self.quiet = changes.is_empty().then(|| (state.index(), wall..clock.next.get()));
        changes
    }
}

/// The wall time of one search, and the earliest later time that the search has asked about.
struct Clock {
    wall: TimestampMs,
    next: Cell<TimestampMs>,
}

impl Clock {
    fn has_reached(&self, at: TimestampMs) -> bool {
        if at > self.wall {
            self.next.set(self.next.get().min(at));
        }
        at <= self.wall
    }
}

fn search(state: &State, clock: &Clock) -> Vec<Change> {
    // A round counts once on each node. Otherwise, its groups would wait for each other.
    let mut busy: BTreeMap<NodeId, BTreeSet<&str>> = BTreeMap::new();
    for group in state.volume_groups() {
        if let Some(run) = group.backup.running.as_ref().filter(|_| !group.is_large_path()) {
            busy.entry(run.node).or_default().insert(if run.round.is_empty() { &group.name } else { &run.round });
        }
    }
    // The groups that have waited longest go first.
    let mut groups: Vec<_> = state.volume_groups().collect();
    groups.order_by_key(|group| group.backup.scheduled_from);
    let is_asking = |stack: &&StackRecord| {
        let lacks_round = || state.protected_groups(stack).iter().any(|group| rounds::is_asked(stack, group));
        stack.open_save_point().is_some() || stack.round_asked.is_some() && lacks_round()
    };
    let mut search =
        Search { state, clock, asking: state.stacks().filter(is_asking).collect(), busy, started: Vec::new() };
    let mut changes: Vec<VolumeChange> = Vec::new();
    for group in groups {
        changes.extend(match &group.backup.running {
            Some(run) => obstacle(state, group, run).map(|reason| step(group, Step::FailBackup { reason })),
            None => search.start(group),
        });
    }
    let changed = state.stacks().filter(|stack| has_other_data(state, stack, clock));
    changes.extend(changed.map(|stack| VolumeChange::AskRound { stack: stack.name.clone() }));
    changes.into_iter().map(|change| Change::Volume(Box::new(change))).collect()
}

fn step(group: &VolumeGroup, step: Step) -> VolumeChange {
    VolumeChange::Step { group: group.id, after: group.entry, step }
}

/// Returns whether a migration or a rollback has outdated a stack's latest backups.
fn has_other_data(state: &State, stack: &StackRecord, clock: &Clock) -> bool {
    // Hooks need the tasks, but a service that fails must not keep the restored data from its backup.
    let has_started = || {
        let restored_at = stack.operation.as_ref().map(|own| own.wall).unwrap_or_default();
        rounds::has_settled(state, stack) || clock.has_reached(restored_at.after(RETRY_AFTER_MOVE))
    };
    rounds::has_migrated(state, stack) || rounds::has_rolled_back(stack) && has_started()
}

/// One search for the backups that can start.
struct Search<'a> {
    state: &'a State,
    clock: &'a Clock,
    /// The stacks with an open save point, or with an open request for a round.
    asking: Vec<&'a StackRecord>,
    /// The rounds and single groups that each node backs up.
    busy: BTreeMap<NodeId, BTreeSet<&'a str>>,
    started: Vec<GroupId>,
}

impl<'a> Search<'a> {
    /// Returns the change that starts a group's backup, with those of its round.
    fn start(&mut self, group: &'a VolumeGroup) -> Option<VolumeChange> {
        let (state, clock) = (self.state, self.clock);
        let (node, settings) = self.idle_runner(group).zip(state.volume_settings(group).backup)?;
        let next = next_run(&settings.schedule, &group.backup, group.owned_since);
        let is_scheduled = next.is_some_and(|at| clock.has_reached(at));
        let is_outdated = || predates_its_image(state, group, clock) || predates_its_setup(state, group, clock);
        let is_wanted = || group.backup.repeats || is_wanted_by_stack(state, group, clock, &self.asking);
        if !is_scheduled && !is_wanted() && !is_outdated() {
            return None;
        }
        // A node saves its large host paths one after the other, beside its other backups.
        if group.is_large_path() {
            let mut others = state.volume_groups().filter(|other| other.is_large_path() && other.owner == group.owner);
            if others.any(|other| other.backup.running.is_some() || self.started.contains(&other.id)) {
                return None;
            }
            self.started.push(group.id);
            let maintains = clock.wall.since(group.backup.maintained) >= MAINTAIN_EVERY;
            return Some(step(group, Step::StartBackup { node, maintains }));
        }
        let maintains = |group: &VolumeGroup| clock.wall.since(group.backup.maintained) >= MAINTAIN_EVERY;
        let Some(mut round) = rounds::round_of(state, group, &self.asking) else {
            let start = Step::StartBackup { node, maintains: maintains(group) };
            return self.take_turn(&[node], &group.name).then(|| step(group, start));
        };
        // Hourly rounds for a lasting failure would expire the older backups of the healthy groups.
        let is_retry = is_scheduled
            && schedule::next(&settings.schedule, group.backup.scheduled_from).is_none_or(|at| !clock.has_reached(at));
        if is_retry && group.backup.keeps_failing && !is_wanted() {
            round.groups.retain(|other| has_failed(&other.backup));
        }
        // Only the schedule goes on without a group that is busy, or that is about to get its first backup.
        let is_late = |other: &&Arc<VolumeGroup>| {
            let is_marking = other.phase == Phase::Ready && !other.is_marked && other.problem.is_empty();
            other.backup.running.is_some()
                || is_marking && other.owner.is_some_and(|owner| is_ready(state, owner))
                || !round.is_awaited && other.backup.last.is_none() && awaits_container(state, other, clock)
        };
        let is_surveyed = |item: rswarm_store::HostItem<'_>| {
            !item.group.awaits_survey() || failure_since(state, item.group, u64::MAX).is_some()
        };
        if !is_scheduled && (round.groups.iter().any(is_late) || !state.host_items(round.stack).all(is_surveyed)) {
            return None;
        }
        let member = |other: &&Arc<VolumeGroup>| {
            Some(RoundMember {
                group: other.id,
                node: self.idle_runner(other)?,
                maintains: !round.is_awaited && maintains(other),
                is_whole: round.is_save_point && rounds::is_stopped(state, other),
            })
        };
        let members: Vec<RoundMember> = round.groups.iter().filter_map(member).collect();
        if !self.take_turn(&Vec::from_iter(members.iter().map(|member| member.node)), &round.stack.name) {
            return None;
        }
        self.started.extend(members.iter().map(|member| member.group));
        Some(VolumeChange::StartRound(Round {
            stack: round.stack.name.clone(),
            is_save_point: round.is_save_point,
            members,
        }))
    }

    /// Returns the node that runs restic, if a group can start a backup now.
    fn idle_runner(&self, group: &VolumeGroup) -> Option<NodeId> {
        let is_idle = group.phase == Phase::Ready && group.is_marked && is_ready(self.state, group.owner?);
        let is_idle = is_idle && group.host_path.as_ref().is_none_or(|host| host.has_data());
        let is_free = group.backup.running.is_none() && !self.started.contains(&group.id);
        (is_idle && is_free && open_restore(self.state, group).is_none()).then(|| runner(self.state, group))?
    }

    /// Counts a backup or a round on these nodes, unless one of them is too busy.
    fn take_turn(&mut self, nodes: &[NodeId], name: &'a str) -> bool {
        let has_room = nodes.iter().all(|node| self.busy.get(node).is_none_or(|all| all.len() < TRANSFERS_MAX));
        for node in nodes.iter().filter(|_| has_room) {
            self.busy.entry(*node).or_default().insert(name);
        }
        has_room
    }
}

/// Returns the reason against a backup, if a stack's open restore still lacks a volume of this group. A repeated restore
/// takes the latest backup, which must not have the data that the user wants to replace.
pub(super) fn open_restore(state: &State, group: &VolumeGroup) -> Option<String> {
    if let Some(stack) = state.preparer_of(&group.volumes) {
        return Some(format!("the jobs of stack {} have yet to prepare its copied data; deploy it again", stack.name));
    }
    let mut stacks = state.stacks_near(&group.volumes).into_iter();
    let name = &stacks.find(|stack| stack.restoring.iter().any(|name| group.volumes.contains(name)))?.name;
    Some(format!("the restore of stack {name} is not complete; finish it, or: rswarm stack restore --cancel {name}"))
}

/// Returns whether a stack needs a backup now: the first one of new data, one for its save point, or one that it has
/// asked for. Failed attempts are retried as usual. `asking` has the stacks that may want one of the last two.
fn is_wanted_by_stack(state: &State, group: &VolumeGroup, clock: &Clock, asking: &[&StackRecord]) -> bool {
    let tried = group.backup.last.as_ref().map(|last| last.entry).unwrap_or_default();
    let is_new = |settings: BackupSettings| {
        tried <= group.extended || !has_failed(&group.backup) && !group.backup.repositories.contains(&settings.target)
    };
    let inherits = |name: &String| state.volume_policy(name).is_some_and(|policy| policy.settings.inherits_target());
    let inherited = state
        .stack_backup(&group.volumes)
        .filter(|own| Some(own) == state.volume_settings(group).backup.as_ref() || group.volumes.iter().any(inherits));
    let is_awaited = |stack: &StackRecord| {
        let is_in = |groups: Vec<&Arc<VolumeGroup>>| groups.iter().any(|other| other.id == group.id);
        stack.open_save_point().is_some_and(|point| tried.index <= point.asked || tried <= group.extended)
            && is_in(state.unsaved_groups(stack))
            || rounds::is_asked(stack, group) && is_in(state.protected_groups(stack))
    };
    // After `down -v`, a backup of the remaining volumes would be from another instant than that of the removed ones.
    let is_remainder = || group.shares_last_backup() && usage::services(state, &group.volumes).is_empty();
    inherited.is_some_and(is_new) && !is_remainder() && !awaits_container(state, group, clock)
        || asking.iter().copied().any(is_awaited)
}

/// Returns whether a container of a group is still starting. Its data is on record by then, but may be missing or half
/// created, and no database recovers from that.
fn awaits_container(state: &State, group: &VolumeGroup, clock: &Clock) -> bool {
    let mut tasks = usage::services(state, &group.volumes).into_iter().flat_map(|own| state.tasks_of_service(own.id));
    tasks.any(|task| {
        // A service that never becomes healthy, or keeps crashing, must get its backup too.
        let is_new = state
            .service(task.service)
            .is_some_and(|own| !clock.has_reached(own.meta.created_at.after(MIGRATED_WITHIN)));
        let is_database = task.spec.task.container.mounts.iter().any(Mount::is_at_database_folder);
        match task.status.state {
            _ if !task.is_live() => false,
            TaskState::Starting => task.status.pid == 0 || is_new,
            TaskState::Running => is_new && is_database && !clock.has_reached(task.status.at.after(INITIALISED_WITHIN)),
            _ => false,
        }
    })
}

/// Returns whether the last backup of a stack's data is from a service's first minutes, and these are over. Nothing tells
/// when a program has finished its setup.
fn predates_its_setup(state: &State, group: &VolumeGroup, clock: &Clock) -> bool {
    let is_just_set_up = |own: &Service| {
        let first_minutes = own.meta.created_at..own.meta.created_at.after(MIGRATED_WITHIN);
        !own.spec.is_one_off()
            && first_minutes.contains(&group.backup.scheduled_from)
            && clock.has_reached(first_minutes.end)
            && clock.wall.since(first_minutes.start) < GRACE
    };
    group.backup.last.is_some()
        && usage::services(state, &group.volumes).into_iter().any(|own| is_just_set_up(own))
        && state.stack_backup(&group.volumes).is_some()
}

/// Returns whether the last backup is a save point whose new images have had the time to migrate their data. Otherwise,
/// a restore would give these images the old data until the next scheduled backup.
fn predates_its_image(state: &State, group: &VolumeGroup, clock: &Clock) -> bool {
    let last = group.backup.last.as_ref();
    last.is_some_and(|last| {
        state.pinned_backups(group).contains(&last.snapshot) && clock.has_reached(last.wall.after(MIGRATED_WITHIN))
    })
}

/// Returns whether a failover would lose less than a restore. The copy that a move leaves behind is never updated.
pub fn has_better_copy(group: &VolumeGroup) -> bool {
    let saved = group.whole_backup().map(|last| last.wall).unwrap_or_default();
    let others = group.replicas.iter().filter(|replica| Some(replica.node) != group.owner);
    others.filter_map(|replica| group.usable_copy(replica.node)).any(|copy| copy.wall >= saved)
}

/// Returns why a group gets no backup after this log index, unless somebody helps.
pub fn failure_since(state: &State, group: &VolumeGroup, index: u64) -> Option<String> {
    let is_failure =
        |last: &&BackupResult| last.snapshot.is_empty() && last.entry.index > index && last.entry > group.extended;
    match group.backup.last.as_ref().filter(is_failure) {
        _ if group.backup.running.is_some() => None,
        _ if group.owner.is_none_or(|owner| !is_ready(state, owner)) => Some("its node is not ready".to_owned()),
        _ if group.awaits_survey() => Some(group.problem.clone()).filter(|problem| !problem.is_empty()),
        _ if runner(state, group).is_none() => {
            Some("its target is paused, or the target's node is not ready".to_owned())
        }
        _ if matches!(group.phase, Phase::Unconfirmed { .. }) => Some("its owner is unconfirmed".to_owned()),
        Some(last) => Some(format!("that has failed: {}", last.error)),
        None => Some(group.problem.clone()).filter(|problem| !problem.is_empty()),
    }
}

fn next_run(schedule: &Schedule, status: &BackupStatus, owned_since: EntryId) -> Option<TimestampMs> {
    let retry = status.last.as_ref().filter(|_| has_failed(status)).map(|last| {
        let usual = status.scheduled_from.after(RETRY_AFTER);
        if last.entry < owned_since { usual.min(last.wall.after(RETRY_AFTER_MOVE)) } else { usual }
    });
    schedule::next(schedule, status.scheduled_from).into_iter().chain(retry).min()
}

/// Returns whether a save point has found only missing folders, and has taken their last backup. The next attempt counts
/// as a failure.
pub fn had_nothing_to_save(state: &State, group: &VolumeGroup, last: &BackupResult) -> bool {
    let Some(success) = group.backup.last_success.as_ref().filter(|_| !group.backup.keeps_failing) else {
        return false;
    };
    let mut points = state.stacks_near(&group.volumes).into_iter().flat_map(|stack| &stack.save_points);
    let is_its_point = |point: &SavePoint| (success.entry.index..last.entry.index).contains(&point.asked);
    last.snapshot.is_empty()
        && !last.missing.is_empty()
        && points.any(|own| is_its_point(own) && !own.backups.is_empty())
}

fn has_failed(status: &BackupStatus) -> bool {
    status.last.as_ref().is_some_and(|last| last.snapshot.is_empty())
}

/// Returns why a running backup must end without a result.
fn obstacle(state: &State, group: &VolumeGroup, run: &BackupRun) -> Option<String> {
    let lost = |id: NodeId| match state.node(id) {
        Some(node) => node.is_lost().then(|| format!("node {} is down", node.display_name())),
        None => Some(format!("node {} was removed", id.short())),
    };
    let target = &run.target;
    if state.volume_settings(group).backup.is_none_or(|settings| settings.target != *target) {
        return Some(format!("the volume is no longer backed up to \"{target}\""));
    }
    if state.backup_target(target).is_none_or(|target| target.is_paused) {
        return Some(format!("backup target \"{target}\" was paused or removed"));
    }
    if state.now().since(run.since) > Duration::from_millis(BACKUP_RUN_MS) {
        return Some(format!("the backup took longer than {} hours", BACKUP_RUN_MS / 3_600_000));
    }
    let has_copy =
        group.replica(run.node).and_then(|replica| replica.copy).is_some_and(|c| c.backup == Some(run.entry));
    lost(run.node).or_else(|| group.owner.filter(|_| !has_copy).and_then(lost))
}

/// Returns whether a running backup needs a task of this service for its hooks.
pub fn needs_task(state: &State, service: &Service) -> bool {
    let mounted = service.spec.volume_names(service.id, Slot::Number(1));
    state.volume_groups().filter(|group| group.backup.running.as_ref().is_some_and(|run| !run.is_whole)).any(|group| {
        let Some(settings) = state.volume_settings(group).backup else { return false };
        // Files that nothing writes need no hooks, unless these make a dump.
        let is_needed = settings.consistency == Consistency::None || !service.spec.is_asleep();
        settings.before.iter().chain(&settings.after).any(|hook| match hook.service.as_str() {
            "" => is_needed && mounted.iter().any(|name| group.volumes.contains(name)),
            name => name == service.spec.name,
        })
    })
}

fn is_ready(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.status.state == NodeState::Ready)
}

/// Returns the node that runs restic for a group: the one with the target's folder, a standby, or the owner. Returns
/// `None` if the target is missing or paused, or if no such node is ready.
pub fn runner(state: &State, group: &VolumeGroup) -> Option<NodeId> {
    let settings = state.volume_settings(group).backup?;
    let target = state.backup_target(&settings.target).filter(|target| !target.is_paused)?;
    // A standby has a copy anyway, which saves the owner's space. Its copy must show one instant.
    let standbys = group.replicas.iter().filter(|replica| {
        replica.purpose == Purpose::Standby && replica.problem.is_empty() && settings.consistency == Consistency::Pause
    });
    let nodes: Vec<NodeId> = match target.node {
        Some(node) => vec![node],
        None => standbys.map(|replica| replica.node).chain(group.owner).collect(),
    };
    nodes.into_iter().find(|node| is_ready(state, *node))
}

/// Returns the problem and its remedy if the node with a target's folder will not return.
pub fn gone_node(state: &State, target: &BackupTarget) -> Option<(String, String)> {
    let gone = target.node.filter(|node| state.host_of(*node) != Some(*node))?;
    let (name, node) = (&target.name, state.host_of(gone).map_or_else(|| "NODE".to_owned(), |again| again.short()));
    Some((
        format!("backup target {name} gets no backups, because its node has left the cluster"),
        format!("name the node that has its folder now: rswarm backup-target update --node {node} {name}"),
    ))
}

/// Returns why a group lacks a backup that it should have by now.
pub fn overdue(state: &State, group: &VolumeGroup, wall: TimestampMs) -> Option<String> {
    let settings = state.volume_settings(group).backup?;
    if !is_late(&settings.schedule, &group.backup, wall) {
        return None;
    }
    let what = match &group.backup.last_success {
        Some(success) => format!("the last backup is {} h old", wall.since(success.wall).as_secs() / 3_600),
        None => "no backup has succeeded yet".to_owned(),
    };
    if let Some(why) = open_restore(state, group) {
        return Some(format!("{what}; {why}"));
    }
    let name = &settings.target;
    let down = |node: Option<NodeId>| node.filter(|node| !is_ready(state, *node));
    let why = match state.backup_target(name) {
        None => format!("backup target \"{name}\" does not exist"),
        Some(target) if target.is_paused => format!("the target is paused: rswarm backup-target resume {name}"),
        Some(target) => match (down(target.node).or(down(group.owner)), &group.backup.last) {
            (Some(id), _) => {
                format!("node {} is not ready", state.node(id).map_or_else(|| id.short(), |node| node.display_name()))
            }
            (None, Some(last)) if last.snapshot.is_empty() => format!("the last attempt failed: {}", last.error),
            (None, _) => return Some(what),
        },
    };
    Some(format!("{what}; {why}"))
}

fn is_late(schedule: &Schedule, status: &BackupStatus, wall: TimestampMs) -> bool {
    let since = match (has_failed(status), &status.last_success) {
        (false, _) => status.scheduled_from,
        (true, Some(success)) => success.wall,
        (true, None) => return true,
    };
    let is_working = status.running.is_some() && !has_failed(status);
    !is_working && schedule::next(schedule, since).is_some_and(|at| at.after(GRACE) < wall)
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::BackupResult;

    use super::*;

    fn hour(hour: u64) -> TimestampMs {
        TimestampMs(hour * 3_600_000)
    }

    fn daily() -> Schedule {
        Schedule { cron: "@daily".into(), ..Schedule::default() }
    }

    /// Returns the status after a success at hour 24, and then a failure.
    fn status(failed_at: Option<u64>) -> BackupStatus {
        let success = BackupResult { wall: hour(24), snapshot: "a".into(), ..BackupResult::default() };
        let failure = failed_at.map(|at| BackupResult { wall: hour(at), ..BackupResult::default() });
        BackupStatus {
            last: failure.or(Some(success.clone())),
            last_success: Some(success),
            scheduled_from: hour(failed_at.unwrap_or(24)),
            ..BackupStatus::default()
        }
    }

    #[test]
    fn a_failed_backup_is_retried_before_the_next_scheduled_one() {
        assert_eq!(next_run(&daily(), &status(None), EntryId::default()), Some(hour(48)));
        assert_eq!(next_run(&daily(), &status(Some(48)), EntryId::default()), Some(hour(49)));
    }

    #[test]
    fn a_backup_that_failed_under_the_previous_owner_is_retried_soon() {
        let moved = EntryId { era: 0, index: 1 };
        assert_eq!(next_run(&daily(), &status(Some(48)), moved), Some(hour(48).after(RETRY_AFTER_MOVE)));
        assert_eq!(next_run(&daily(), &status(None), moved), Some(hour(48)));
    }

    #[test]
    fn the_owners_copy_for_backups_is_no_reason_for_a_failover() {
        use rswarm_types::volume::{CopyLabel, Replica};
        for (node, expected) in [(2, false), (3, true)] {
            let replica = Replica { node: NodeId(node), copy: Some(CopyLabel::default()), ..Replica::default() };
            let group = VolumeGroup { owner: Some(NodeId(2)), replicas: vec![replica], ..VolumeGroup::default() };
            assert_eq!(has_better_copy(&group), expected);
        }
    }

    #[test]
    fn failed_attempts_do_not_postpone_the_warning() {
        assert!(!is_late(&daily(), &status(None), hour(49)));
        assert!(is_late(&daily(), &status(None), hour(50)));
        assert!(is_late(&daily(), &status(Some(50)), hour(50)));
        assert!(!is_late(&daily(), &status(Some(30)), hour(31)));
        assert!(is_late(&daily(), &BackupStatus { last_success: None, ..status(Some(30)) }, hour(30)));
    }
}
