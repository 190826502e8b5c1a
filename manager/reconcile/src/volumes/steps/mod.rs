//! Decides the next step of each group of volumes, and which leases a node gets. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_store::{Changed, State};
use rswarm_types::command::Change;
use rswarm_types::limits::{CONFIRM_AFTER_MS, FENCING_MS, LAST_PASS_SILENCE_MS, LEASE_MS, TRANSFER_PATIENCE_MS};
use rswarm_types::node::NodeState;
use rswarm_types::parse::format_duration;
use rswarm_types::spec::Availability;
use rswarm_types::task_state::DesiredState;
use rswarm_types::volume::{
    EntryId, Invariant, Lease, MarkRole, Move, Phase, Progress, Purpose, Restore, RestoreSource, Step, VolumeChange,
    VolumeGroup,
};
use rswarm_types::{GroupId, NodeId, TimestampMs};

use super::{folders, operations, standbys, target};

/// Time after which a step is proposed again if it had no effect.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
const FIT_AGAIN_AFTER: Duration = Duration::from_secs(5);
const SILENCE: Duration = Duration::from_millis(LAST_PASS_SILENCE_MS);
const PATIENCE: Duration = Duration::from_millis(TRANSFER_PATIENCE_MS);
const FENCING: Duration = Duration::from_millis(FENCING_MS);

/// What one leader remembers. A new leader starts without it, and so waits every time in full again.
#[derive(Debug, Default)]
pub struct Memory {
    /// Each group's last entry, and the cluster time at which this leader first saw it. An entry may be committed long
    /// after its own time, and leases are granted until then.
    seen: BTreeMap<GroupId, (EntryId, TimestampMs)>,
    wakes: BTreeMap<GroupId, TimestampMs>,
    /// The next look at the open operations of stacks.
    look_at: Option<TimestampMs>,
}

/// What to do for a group.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "no value is stored")]
enum Next {
    Take(Step),
    /// Nothing, until this cluster time or a change of the state.
    Wait(Option<TimestampMs>),
}

impl Memory {
    /// Returns the steps that are possible now. `now` must have been read after `state`.
    pub fn decide(&mut self, state: &State, changed: &Changed, now: TimestampMs) -> Vec<Change> {
        let mut due = changed.groups.clone();
        due.extend(self.wakes.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
        if changed.cluster || !changed.nodes.is_empty() {
            due.extend(state.volume_groups().map(|group| group.id));
        }
        let mut changes = Vec::new();
        for id in due {
            self.wakes.remove(&id);
            let Some(group) = state.volume_group(id) else {
                self.seen.remove(&id);
                continue;
            };
            let seen = self.seen.get(&id).filter(|(entry, _)| *entry == group.entry).map_or(now, |(_, at)| *at);
            self.seen.insert(id, (group.entry, seen));
            let wake_at = match (Moment { state, group, seen, now }).next() {
                Next::Take(step) => {
                    changes.push(Change::Volume(Box::new(VolumeChange::Step { group: id, after: group.entry, step })));
                    Some(now.after(REPEAT_AFTER))
                }
                Next::Wait(until) => until,
            };
            self.wakes.extend(wake_at.map(|at| (id, at)));
        }
        self.look_at = None;
        for (stack, operation) in state.stacks().filter_map(|stack| Some((stack, stack.open_operation()?))) {
            let change = operations::next(state, stack, operation);
            let is_urgent = change.is_none() && operation.holds_tasks();
            let at = now.after(if is_urgent { operations::LOOK_PERIOD } else { REPEAT_AFTER });
            self.look_at = Some(self.look_at.map_or(at, |earlier| earlier.min(at)));
            changes.extend(change.map(|change| Change::Volume(Box::new(change))));
        }
        changes
    }

    /// Returns whether these changes give [`Self::decide`] a group to look at.
    pub fn is_concerned(changed: &Changed) -> bool {
        changed.cluster || !changed.nodes.is_empty() || !changed.groups.is_empty() || !changed.stacks.is_empty()
    }

    /// Returns the cluster time at which a step may become possible without a change of the state.
    pub fn wake_at(&self) -> Option<TimestampMs> {
        self.wakes.values().copied().chain(self.look_at).min()
    }
}

/// Returns the leases of a node. `state` must come from a read with a majority that began after the node had asked.
pub fn leases(state: &State, node: NodeId) -> Vec<Lease> {
    let own = state.volume_groups().filter(|group| group.owner == Some(node) && group.renews_lease());
    own.map(|group| Lease { group: group.id, owned_since: group.owned_since }).collect()
}

/// Returns why a group waits for the user or for a node, and what the user can do about it.
pub fn obstacle(state: &State, group: &VolumeGroup) -> Option<String> {
    let name = &group.name;
    let names = |nodes: &[NodeId]| nodes.iter().map(|node| state.node_name(*node)).collect::<Vec<_>>().join(", ");
    let has_copy = super::backups::has_better_copy(group);
    let replace = match has_copy {
        true => format!("continue with a copy: rswarm volume failover {name}"),
        false => format!("restore a backup: rswarm volume restore {name}"),
    };
    match (&group.phase, group.owner) {
        (Phase::Unconfirmed { reason, answers }, _) => {
            let silent = silent(state, group);
            let marked =
                answers.iter().find(|answer| answer.mark.as_ref().is_some_and(|m| m.role != MarkRole::Standby));
            let confirm = |node: NodeId| {
                // A host that has left and returned is listed twice.
                let host = state.node_name(node);
                let word =
                    if state.find_node(&host).is_ok_and(|named| named.id == node) { host } else { node.to_string() };
                format!("rswarm volume update --confirm {word} {name}")
            };
            let waits = if silent.is_empty() { String::new() } else { format!("; no answer from {}", names(&silent)) };
            Some(match (group.newest_writer(), marked) {
                (Some(writer), _) => format!("{reason}{waits}; to continue without waiting: {}", confirm(writer)),
                (None, Some(old)) => format!("{reason}{waits}; {replace}; or accept older data: {}", confirm(old.node)),
                (None, None) => format!("{reason}{waits}; {replace}"),
            })
        }
        (Phase::Releasing { .. }, _) => {
            let away: Vec<NodeId> = group.holders.iter().copied().filter(|node| !is_ready(state, *node)).collect();
            match group.kept.iter().find(|kept| !kept.is_removing) {
                _ if !away.is_empty() => Some(format!("waiting for {}; start or remove these nodes", names(&away))),
                Some(kept) => {
                    Some(format!("a kept copy is left; remove it: rswarm volume rm --kept {}", kept.id.short()))
                }
                None => Some(group.problem.clone()).filter(|problem| !problem.is_empty()),
            }
        }
        (Phase::Fencing { .. }, _) | (Phase::Restoring(_), None) => None,
        (_, None) => Some(format!("no node has the data; {replace}")),
        (_, Some(owner)) if is_down(state, owner) => {
            let node = state.node_name(owner);
            let why = failover(state, group).err().filter(|_| group.needs_lease);
            let why = why.map(|why| format!(", and there is no automatic failover, because {why}")).unwrap_or_default();
            let first = if has_copy { "" } else { "remove it with --force and then " };
            Some(format!("node {node} is down{why}; start it, or {first}{replace}"))
        }
        (_, Some(owner)) if !group.problem.is_empty() => {
            Some(format!("node {}: {}", state.node_name(owner), group.problem))
        }
        (Phase::Ready, Some(_)) if group.is_marked => {
            let wanted = state.volume_settings(group).standby.map_or(0, |standby| standby.copies as usize);
            let count = group.replicas.iter().filter(|replica| replica.purpose == Purpose::Standby).count();
            (count < wanted).then(|| {
                format!("only {count} of {wanted} standbys have a node; add an active node that meets the constraints")
            })
        }
        (_, Some(_)) => {
            group.target().into_iter().chain(group.restore_sender()).find(|to| !is_ready(state, *to)).map(|to| {
                format!("node {} is unreachable; start it, or cancel: rswarm volume move --cancel {name}", names(&[to]))
            })
        }
    }
}

/// A group at the time of a decision.
#[derive(Clone, Copy)]
struct Moment<'a> {
    state: &'a State,
    group: &'a VolumeGroup,
    /// Cluster time at which this leader first saw the group's entry.
    seen: TimestampMs,
    now: TimestampMs,
}

impl Moment<'_> {
    fn next(self) -> Next {
        let Self { state, group, .. } = self;
        let has_last_pass = matches!(&group.phase, Phase::Stopping(moving) if group.sealed_copy(moving.to).is_some());
        // A last pass that has arrived loses nothing, so it is better than a failover.
        if has_last_pass && group.target().is_some_and(|to| is_ready(state, to)) {
            return Next::Take(Step::Switch);
        }
        if group.owner.is_some_and(|owner| is_down(state, owner)) {
            match failover(state, group) {
                Ok(to) => return Next::Take(Step::Revoke { to }),
                // A change of a service may let its tasks fit on a standby.
                Err(_) if group.can_be_fenced() && group.phase == Phase::Ready => {
                    return Next::Wait(Some(self.now.after(FIT_AGAIN_AFTER)));
                }
                Err(_) => {}
            }
        }
        match &group.phase {
            Phase::Ready => self.ready(),
            Phase::Copying(moving) => self.copying(moving),
            Phase::Stopping(moving) => self.stopping(moving.to),
            Phase::Restoring(restore) => self.restoring(restore),
            Phase::Fencing { to } => self.fencing(*to),
            Phase::Unconfirmed { .. } => self.unconfirmed(),
            Phase::Releasing { .. } => Next::Wait(None),
        }
    }

    fn ready(self) -> Next {
        let Self { state, group, .. } = self;
        // While the owner is in trouble, every copy may be the last one.
        if !(group.is_marked && group.owner.is_some_and(|owner| is_ready(state, owner))) {
            return Next::Wait(None);
        }
        let volumes = folders::returning(state, group);
        if let Some(to) = group.owner.filter(|_| !volumes.is_empty()) {
            return Next::Take(Step::BeginRestore {
                to,
                source: RestoreSource::Volumes { volumes, takes_folders: false },
            });
        }
        let choice = standbys::choose(state, group, self.now);
        if group.replicas.iter().map(|replica| (replica.node, replica.purpose)).eq(choice.replicas.iter().copied()) {
            return Next::Wait(choice.wake_at);
        }
        Next::Take(Step::SetReplicas { replicas: choice.replicas })
    }

    fn copying(self, moving: &Move) -> Next {
        let Self { state, group, .. } = self;
        let owner = group.owner.and_then(|owner| state.node(owner));
        if moving.is_drain && owner.is_some_and(|owner| owner.spec.availability == Availability::Active) {
            return Next::Take(cancel("its node is active again".into()));
        }
        if super::constrained::must_leave(state, &group.volumes, moving.to) {
            return Next::Take(cancel(format!("a service may no longer run on node {}", state.node_name(moving.to))));
        }
        let away = group.owner.into_iter().chain([moving.to]).find(|node| !is_ready(state, *node));
        match away {
            Some(node) => self.wait_for(node),
            // A one-off job is never repeated, so the move lets it finish.
            None if moving.is_drafted && has_one_off(state, self.group) => {
                Next::Wait(Some(self.now.after(ONE_OFF_LOOK_PERIOD)))
            }
            None if moving.is_drafted && moving.has_images => Next::Take(Step::Stop),
            None if moving.is_drafted => {
                let node = state.node_name(moving.to);
                let what = format!("node {node} has not pulled the images within {}", format_duration(PATIENCE));
                self.at(self.progressed().after(PATIENCE), self.give_up(&what, moving.to))
            }
            None => {
                // A node sends one draft at a time, so this one may have waited for another move of the same node.
                let is_near = |other: &VolumeGroup| group.owner.is_some_and(|owner| other.holders.contains(&owner));
                let others = state.volume_groups().filter(|other| group.progress.pass == 0 && is_near(other));
                let last = others.map(|other| other.progressed).fold(self.progressed(), TimestampMs::max);
                let what = format!("no progress for {}", format_duration(PATIENCE));
                self.at(last.after(PATIENCE), self.give_up(&what, moving.to))
            }
        }
    }

    /// Returns the step that ends a wait, with the problem that the owner or the target has reported.
    fn give_up(self, what: &str, to: NodeId) -> Step {
        let replica = self.group.replica(to).map(|replica| &replica.problem);
        let restorer = match &self.group.phase {
            Phase::Restoring(restore) => Some(&restore.problem),
            _ => None,
        };
        let problem =
            [restorer, Some(&self.group.problem), replica].into_iter().flatten().find(|problem| !problem.is_empty());
        cancel(problem.map_or_else(|| what.to_owned(), |problem| format!("{what}: {problem}")))
    }

    /// The tasks are stopping or have stopped, so the wait is short.
    fn stopping(self, to: NodeId) -> Next {
        let Self { state, group, .. } = self;
        if is_down(state, to) {
            return Next::Take(cancel(format!("node {} is down", state.node_name(to))));
        }
        let tasks = group.owner.into_iter().flat_map(|owner| state.tasks_on_node(owner));
        let stopping = tasks.filter(|task| task.desired >= DesiredState::Shutdown && !task.status.state.is_terminal());
        let grace = stopping.map(|task| task.spec.task.container.stop_time()).max();
        let silent_since = self.progressed().max(self.seen.after(grace.unwrap_or_default()));
        let what = format!("no progress for {} after the tasks were told to stop", format_duration(SILENCE));
        self.at(silent_since.after(SILENCE), self.give_up(&what, to))
    }

    fn restoring(self, restore: &Restore) -> Next {
        if let Some(sender) = restore.sender().filter(|node| !is_ready(self.state, *node)) {
            return self.wait_for(sender);
        }
        let is_stopped = restore.is_sealed || self.group.owner.is_none();
        let operation = self.state.stack(&restore.stack).and_then(|stack| stack.open_operation());
        if !restore.stack.is_empty() && operation.is_none_or(|own| own.began != restore.began) {
            return Next::Take(cancel(format!("stack {} no longer waits for it", restore.stack)));
        }
        let is_alone = restore.stack.is_empty() || !Invariant::RestoreSwitchesAll.is_on();
        match is_ready(self.state, restore.to) {
            true if restore.is_filled && is_stopped && is_alone => Next::Take(Step::Switch),
            // The group waits for the others of its stack, which have their own limits.
            true if restore.is_filled && is_stopped || restore.is_full && !restore.is_filled => Next::Wait(None),
            _ if restore.is_filled => self.stopping(restore.to),
            true if self.group.progress == Progress::default() => {
                let node = self.state.node_name(restore.working_node());
                let what = format!("node {node} has not begun within {}", format_duration(PATIENCE));
                self.at(self.progressed().after(PATIENCE), self.give_up(&what, restore.to))
            }
            true => Next::Wait(None),
            false => self.wait_for(restore.to),
        }
    }

    fn fencing(self, to: NodeId) -> Next {
        let Self { state, group, .. } = self;
        let has_returned = group.owner.is_some_and(|owner| is_ready(state, owner)) && group.problem.is_empty();
        if has_returned || !group.has_lease {
            return Next::Take(cancel("the owner has returned".into()));
        }
        let wait = if Invariant::PromoteWaitsForLease.is_on() { FENCING } else { Duration::ZERO };
        let step = match group.usable_copy(to).filter(|_| is_ready(state, to)) {
            Some(copy) => Step::Promote { to, copy: copy.id, is_owner_off: false },
            None => cancel(format!("node {} is unreachable or has lost its copy", state.node_name(to))),
        };
        self.at(self.seen.after(wait), step)
    }

    fn unconfirmed(self) -> Next {
        let Self { state, group, .. } = self;
        let Some(owner) = group.newest_writer().filter(|_| silent(state, group).is_empty()) else {
            return Next::Wait(None);
        };
        let wait = if group.has_lease && group.owner.is_none_or(|former| group.answer(former).is_none()) {
            FENCING
        } else if group.entry.era > group.owned_since.era {
            Duration::from_millis(CONFIRM_AFTER_MS)
        } else {
            Duration::ZERO
        };
        self.at(self.seen.after(wait), Step::Confirm { owner })
    }

    /// Waits for an unreachable node while the tasks run.
    fn wait_for(self, node: NodeId) -> Next {
        let since = self.state.node(node).map_or(self.seen, |node| node.status.since.max(self.seen));
        let reason = format!("node {} was unreachable for {}", self.state.node_name(node), format_duration(PATIENCE));
        self.at(since.after(PATIENCE), cancel(reason))
    }

    fn progressed(self) -> TimestampMs {
        self.group.progressed.max(self.seen)
    }

    fn at(self, time: TimestampMs, step: Step) -> Next {
        if self.now >= time { Next::Take(step) } else { Next::Wait(Some(time)) }
    }
}

fn cancel(reason: String) -> Step {
    Step::Cancel { reason }
}

/// Returns the standby for an automatic failover.
///
/// # Errors
/// Returns why there is none.
pub fn failover(state: &State, group: &VolumeGroup) -> Result<NodeId, String> {
    let settings = state.volume_settings(group).failover.ok_or("it is turned off")?;
    let owner = group.owner.and_then(|owner| state.node(owner)).filter(|_| group.can_be_fenced());
    let owner = owner.ok_or("the node had not confirmed its lease")?;
    if owner.has_announced_stop() {
        return Err("it has announced its stop, and has writes that the copies lack".into());
    }
    // A node that is down has no session, and so gets no more leases.
    let lease_end = owner.status.since.after(Duration::from_millis(LEASE_MS));
    let is_active = |node: NodeId| state.node(node).is_some_and(|node| node.spec.availability == Availability::Active);
    let others = group.replicas.iter().map(|replica| replica.node).filter(|node| *node != owner.id);
    let copies = others.filter(|node| is_ready(state, *node) && is_active(*node)).filter_map(|node| {
        let copy = group.usable_copy(node).filter(|copy| copy.id.owned_since == group.owned_since)?;
        Some((lease_end.since(copy.at) <= settings.max_loss, node, copy.id))
    });
    let fits = |node: NodeId| target::fits(state, &group.volumes, node).is_ok();
    match copies.max_by_key(|(is_recent, node, copy)| (*is_recent, fits(*node), *copy)) {
        Some((true, node, _)) => target::fits(state, &group.volumes, node).map(|()| node),
        Some(_) => Err(format!("the newest copy is more than {} old", format_duration(settings.max_loss))),
        None => Err("no active node has a copy from that node".into()),
    }
}

/// Returns the nodes that have not said what they have of an unconfirmed group. A host that has joined again answers as
/// its new node.
fn silent(state: &State, group: &VolumeGroup) -> Vec<NodeId> {
    let has_answered = |node: NodeId| group.answer(state.host_of(node).unwrap_or(node)).is_some();
    group.nodes().into_iter().filter(|node| !has_answered(*node)).collect()
}

fn is_ready(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.status.state == NodeState::Ready)
}

/// A daemon that has announced its restart is neither ready nor down.
fn is_down(state: &State, node: NodeId) -> bool {
    state.node(node).is_none_or(|node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected))
}

/// Time between two checks whether the one-off jobs on a moving volume have ended.
const ONE_OFF_LOOK_PERIOD: std::time::Duration = std::time::Duration::from_secs(1);

fn has_one_off(state: &State, group: &VolumeGroup) -> bool {
    let tasks = group.owner.into_iter().flat_map(|owner| state.tasks_on_node(owner));
    tasks
        .filter(|task| task.spec.is_one_off() && task.is_active())
        .any(|task| task.spec.volume_names(task.service, task.slot).iter().any(|name| group.volumes.contains(name)))
}

#[cfg(test)]
mod tests;
