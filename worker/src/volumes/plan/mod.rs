//! Plans what a node does for one group, from its orders and its disk. Pure.

use rswarm_types::volume::{
    CopyId, CopyLabel, EntryId, Invariant, Mark, MarkRole, Origin, Phase, Purpose, VolumeGroup, VolumeOrders,
};
use rswarm_types::{ClusterId, KeptId, NodeId};

use super::{Holding, Leftover, Source};

mod clusters;
mod folders;
pub(super) use clusters::{for_managers, plan_arrival};
pub(super) use folders::plan_with_folders;

/// What a node should do for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Containers with these volumes must end at once, before anything else happens.
    pub kills: Vec<String>,
    /// The next change of the disk. All jobs end first.
    pub change: Option<Change>,
    pub jobs: Vec<Job>,
    pub lease: LeaseWish,
    /// Containers may start, as soon as they have their lease.
    pub may_start: bool,
    /// Why the owner's disk does not match the record; empty = it does.
    pub doubt: String,
    /// The orders are older than the mark.
    pub is_outdated: bool,
}

/// A change of the node's role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Mark(Mark),
    /// Writes a sealed mark, after the containers have stopped.
    Seal(Mark),
    TakeOver(Mark, Source),
    StepDown(Mark, Leftover),
    /// Turns the node's copy into a kept copy.
    KeepCopy,
    Release {
        removes_data: bool,
    },
}

/// Work that leaves the role as it is. A job with other fields is another job, and starts anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    LastPass {
        to: NodeId,
        seal: EntryId,
    },
    BackupCopy {
        to: NodeId,
        run: EntryId,
    },
    Draft {
        to: NodeId,
        began: EntryId,
    },
    Standby {
        to: NodeId,
    },
    /// Receives what the owner since this entry offers.
    Receive {
        owned_since: EntryId,
    },
    Pull {
        began: EntryId,
    },
    Restore {
        began: EntryId,
    },
    /// Reads the backup of a restore, and sends its data to the restoring node.
    Deliver {
        began: EntryId,
    },
    /// Receives what [`Job::Deliver`] sends.
    ReceiveRestore {
        began: EntryId,
    },
    /// Copies the last changes of the folders in place that a restore replaces or converts.
    SaveFolders {
        began: EntryId,
    },
    BackUp {
        run: EntryId,
    },
    Measure,
    /// Takes the first look at a host path.
    Survey,
    RemoveKept(KeptId),
    RemoveCopy,
    RemoveRestore,
}

/// What happens to the lease of a group's containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LeaseWish {
    /// The lease, if any, runs out.
    #[default]
    Leave,
    /// The node asks for leases, as the owner since this entry.
    Renew(EntryId),
    /// Containers run without a lease.
    End,
}

impl Change {
    /// Returns the name of the change in the log.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Mark(Mark { role: MarkRole::Standby, .. }) => "mark as standby",
            Self::Mark(Mark { role: MarkRole::Sealed, .. }) => "mark as sealed",
            Self::Mark(_) => "mark as owner",
            Self::Seal(_) => "seal",
            Self::TakeOver(..) => "take over",
            Self::StepDown(_, Leftover::Copy(_)) => "step down",
            Self::StepDown(_, Leftover::Kept(_)) => "step down and keep the data",
            Self::KeepCopy => "keep the copy",
            Self::Release { removes_data: false } => "release",
            Self::Release { removes_data: true } => "delete",
        }
    }

    /// Returns whether no container may use the volumes during the change.
    pub fn needs_rest(&self) -> bool {
        !matches!(self, Self::Mark(_) | Self::KeepCopy | Self::Release { removes_data: false })
    }
}

impl Job {
    /// Returns the node to which the job sends a copy.
    pub fn receiver(self) -> Option<NodeId> {
        match self {
            Self::LastPass { to, .. } | Self::BackupCopy { to, .. } | Self::Draft { to, .. } | Self::Standby { to } => {
                Some(to)
            }
            _ => None,
        }
    }

    pub fn is_removal(self) -> bool {
        matches!(self, Self::RemoveKept(_) | Self::RemoveCopy | Self::RemoveRestore)
    }
}

/// Plans for a group in the node's orders.
pub(super) fn plan(node: NodeId, group: &VolumeGroup, holding: &Holding) -> Plan {
    if holding.mark.as_ref().is_some_and(|mark| mark.entry > group.entry) && Invariant::IgnoresOldOrders.is_on() {
        return Plan { is_outdated: true, ..Plan::default() };
    }
    let mut plan = match &group.phase {
        Phase::Unconfirmed { .. } => unconfirmed(node, group, holding),
        Phase::Releasing { removes_data } => releasing(node, group, holding, *removes_data),
        _ if group.owner == Some(node) => owner(node, group, holding),
        _ => standby(node, group, holding),
    };
    if group.protects(holding.copy) {
        let harms = |job: &Job| matches!(job, Job::Receive { .. } | Job::RemoveCopy);
        // Until the new owner has its data in place, the copy stays ready for another failover.
        let is_due = group.is_marked && plan.change.is_none() && plan.jobs.iter().any(harms);
        if is_due || matches!(plan.change, Some(Change::Release { .. })) {
            plan.change = Some(Change::KeepCopy);
        }
        plan.jobs.retain(|job| !harms(job));
    }
    if plan.change.is_some() {
        plan.jobs.clear();
    } else {
        let doomed = group.kept.iter().filter(|kept| kept.node == node && kept.is_removing);
        plan.jobs.extend(doomed.map(|kept| Job::RemoveKept(kept.id)));
    }
    plan
}

/// Returns whether containers may start with a group on the strength of the ledger's orders. A move has sealed the mark
/// before another node can be the owner, and a failover needs a lease or a standby.
pub(super) fn opens_alone(node: NodeId, cluster: ClusterId, volume: &VolumeOrders, holding: &Holding) -> bool {
    let plan =
        plan_arrival(cluster, &volume.group, holding).unwrap_or_else(|| plan_with_folders(node, volume, holding));
    let is_owner = owners_mark(holding).is_some_and(|mark| mark.role == MarkRole::Owner && !mark.needs_lease);
    is_owner && holding.stuck.is_none() && plan.may_start && plan.change.is_none() && plan.kills.is_empty()
}

/// Plans for a mark whose group is not in the node's orders, which belong to the era `era`. Managers send the group if
/// they know it, after the node has reported the mark. `is_replaced`: another group in the orders has one of the volumes.
pub(super) fn plan_unknown(holding: &Holding, era: u64, is_replaced: bool) -> Plan {
    // Managers take a group from an earlier era back into their records.
    let Some(mark) = holding.mark.as_ref().filter(|mark| !is_replaced && mark.entry.era >= era) else {
        return Plan::default();
    };
    // A sealed mark keeps its role, because the target of its move may have newer data. It loses its `Stop` entry,
    // because containers may write now, so the folders must never pass for the copy of that move.
    let entry = if mark.role == MarkRole::Sealed { EntryId { index: 0, ..mark.entry } } else { mark.entry };
    let plain = Mark { entry, needs_lease: false, ..mark.clone() };
    match mark.role {
        MarkRole::Standby if holding.copy.is_none() && mark.entry.era == era => {
            changing(Change::Release { removes_data: false })
        }
        MarkRole::Standby => Plan::default(),
        // The mark is from another cluster, or the host has joined again. Its volumes can be used, and stay protected.
        _ if *mark == plain => Plan { may_start: true, lease: LeaseWish::End, ..Plan::default() },
        _ if mark.needs_lease => Plan { kills: mark.volumes.clone(), ..changing(Change::Mark(plain)) },
        _ => changing(Change::Mark(plain)),
    }
}

/// Returns whether volumes whose group is not in the orders must stay closed for now. See [`plan_unknown`].
pub(super) fn is_unsettled(holding: &Holding, era: u64, is_replaced: bool) -> bool {
    !is_replaced && owners_mark(holding).is_some() && !plan_unknown(holding, era, false).may_start
}

/// Returns why a node that should [`Job::Receive`] refuses a copy.
pub(super) fn refusal(group: &VolumeGroup, holding: &Holding, from: NodeId, copy: CopyId) -> Option<&'static str> {
    if !Invariant::AcceptsOnlyNewer.is_on() {
        None
    } else if group.owner != Some(from) || copy.owned_since != group.owned_since {
        Some("the receiver knows another owner")
    } else {
        holding.copy.is_some_and(|own| own.id >= copy).then_some("the receiver has a newer copy")
    }
}

fn changing(change: Change) -> Plan {
    Plan { change: Some(change), ..Plan::default() }
}

/// Returns the mark if the node has the volumes in place.
fn owners_mark(holding: &Holding) -> Option<&Mark> {
    holding.mark.as_ref().filter(|mark| mark.role != MarkRole::Standby)
}

fn new_mark(group: &VolumeGroup, role: MarkRole, sent: CopyId) -> Mark {
    let (name, volumes) = (group.name.clone(), group.volumes.clone());
    let needs_lease = group.needs_lease && role != MarkRole::Standby;
    Mark { group: group.id, name, volumes, role, entry: group.entry, sent, needs_lease, ..Mark::default() }
}

fn owner(node: NodeId, group: &VolumeGroup, holding: &Holding) -> Plan {
    let Some(mark) = owners_mark(holding).filter(|mark| mark.sent.owned_since == group.owned_since) else {
        return new_owner(group, holding);
    };
    if mark.sent < group.sent && Invariant::NoticesLostDisk.is_on() {
        return lost(group, "has older data than it has sent before: its disk was rolled back");
    }
    let renews = mark.needs_lease && group.renews_lease();
    let lease = if renews { LeaseWish::Renew(group.owned_since) } else { LeaseWish::Leave };
    let seals = match &group.phase {
        Phase::Stopping(_) => true,
        Phase::Restoring(restore) => restore.is_filled,
        _ => false,
    };
    if seals && (mark.role, mark.entry) != (MarkRole::Sealed, group.entry) {
        // The new number saves the last pass another write of the mark.
        let sent = CopyId { number: mark.sent.number + 1, ..mark.sent };
        return Plan { lease, ..changing(Change::Seal(new_mark(group, MarkRole::Sealed, sent))) };
    }
    if !seals && (mark.role, mark.needs_lease) != (MarkRole::Owner, group.needs_lease) {
        return Plan { lease, ..changing(Change::Mark(new_mark(group, MarkRole::Owner, mark.sent))) };
    }
    let mut jobs = match &group.phase {
        Phase::Stopping(moving) => vec![Job::LastPass { to: moving.to, seal: group.entry }],
        _ if group.may_start() => sends(group),
        _ => Vec::new(),
    };
    jobs.extend(other_jobs(node, group));
    // Until managers know the first mark, they could not tell a lost disk from a new volume.
    let may_start = group.may_start() && (group.is_marked || group.origin != Origin::Adopted);
    Plan { jobs, lease: if mark.needs_lease { lease } else { LeaseWish::End }, may_start, ..Plan::default() }
}

/// Plans for an owner that has no mark for this ownership.
fn new_owner(group: &VolumeGroup, holding: &Holding) -> Plan {
    let mark = new_mark(group, MarkRole::Owner, CopyId { owned_since: group.owned_since, number: 0 });
    let has_copy = |id: CopyId| holding.copy.is_some_and(|own| own.id >= id && !own.is_unpaused);
    let has_seal = |sent: &CopyLabel| has_copy(sent.id) && holding.copy.is_some_and(|own| own.seal == sent.seal);
    match group.origin {
        _ if group.is_marked => {}
        Origin::Adopted => return changing(Change::Mark(mark)),
        Origin::Confirmed if owners_mark(holding).is_some_and(|own| own.sent >= group.sent) => {
            return changing(Change::Mark(mark));
        }
        Origin::Moved { copy } if has_seal(&copy) => return changing(Change::TakeOver(mark, Source::Copy)),
        Origin::Promoted { copy } if has_copy(copy) => return changing(Change::TakeOver(mark, Source::Copy)),
        Origin::Restored { entry } | Origin::Converted { entry } if holding.restored == Some(entry) => {
            return changing(Change::TakeOver(mark, Source::Restored(entry)));
        }
        _ => {}
    }
    if !Invariant::NoticesLostDisk.is_on() {
        return changing(Change::Mark(mark));
    }
    lost(group, "no longer has the data: its disk was replaced, rolled back or is not mounted")
}

fn lost(group: &VolumeGroup, doubt: &str) -> Plan {
    Plan { kills: group.volumes.clone(), doubt: doubt.to_owned(), ..Plan::default() }
}

/// Returns the jobs of an owner whose tasks may run.
fn sends(group: &VolumeGroup) -> Vec<Job> {
    // A host path may be huge, and each backup measures it anyway.
    let mut jobs = match group.host_path {
        Some(_) => Vec::from_iter(group.awaits_survey().then_some(Job::Survey)),
        None => vec![Job::Measure],
    };
    if let Phase::Copying(moving) = &group.phase
        && !moving.is_drafted
    {
        jobs.push(Job::Draft { to: moving.to, began: moving.began });
    }
    let run = group.backup.running.as_ref();
    jobs.extend(run.map(|run| Job::BackupCopy { to: run.node, run: run.entry }));
    // The copy for a backup must stay until restic has opened it.
    let unread = run.filter(|run| run.progress.pass == 0).map(|run| run.node);
    let drafted = jobs.iter().find_map(|job| job.receiver().filter(|_| matches!(job, Job::Draft { .. })));
    let standbys = group.replicas.iter().filter(|replica| replica.purpose == Purpose::Standby).map(|r| r.node);
    jobs.extend(standbys.filter(|to| ![unread, drafted].contains(&Some(*to))).map(|to| Job::Standby { to }));
    jobs
}

/// Returns the jobs that owners and standbys have in common.
fn other_jobs(node: NodeId, group: &VolumeGroup) -> Vec<Job> {
    let mut jobs = Vec::new();
    if group.replica(node).is_some() {
        jobs.push(Job::Receive { owned_since: group.owned_since });
    } else if group.phase == Phase::Ready && group.is_marked && group.owner.is_some() {
        jobs.push(Job::RemoveCopy);
    }
    match &group.phase {
        Phase::Restoring(restore) if restore.sender() == Some(node) => jobs.push(Job::Deliver { began: restore.began }),
        Phase::Restoring(restore) if restore.to == node && restore.sender().is_some() => {
            jobs.push(Job::ReceiveRestore { began: restore.began });
        }
        Phase::Restoring(restore) if restore.to == node => jobs.push(Job::Restore { began: restore.began }),
        Phase::Copying(moving) if moving.to == node => jobs.push(Job::Pull { began: moving.began }),
        Phase::Ready => jobs.push(Job::RemoveRestore),
        _ => {}
    }
    let own = group.backup.running.as_ref().filter(|run| run.node == node);
    jobs.extend(own.map(|run| Job::BackUp { run: run.entry }));
    jobs
}

/// Plans for a node that is not the owner.
fn standby(node: NodeId, group: &VolumeGroup, holding: &Holding) -> Plan {
    // Managers must see a mark before it is replaced, because this may be the owner's host as a new node.
    if !group.holders.contains(&node) {
        return Plan::default();
    }
    if let Some(mark) = owners_mark(holding) {
        return step_down(group, mark);
    }
    if holding.mark.as_ref().is_none_or(|mark| mark.volumes != group.volumes) {
        let sent = holding.mark.as_ref().map(|mark| mark.sent).unwrap_or_default();
        return changing(Change::Mark(new_mark(group, MarkRole::Standby, sent)));
    }
    Plan { jobs: other_jobs(node, group), lease: LeaseWish::End, ..Plan::default() }
}

fn step_down(group: &VolumeGroup, mark: &Mark) -> Plan {
    let leftover = match group.origin {
        Origin::Moved { copy } if mark.role == MarkRole::Sealed && copy.seal == Some(mark.entry) => {
            // Folders in place stay with the user, so the rest is no copy for a failover.
            Leftover::Copy(CopyLabel { is_unpaused: !mark.in_place.is_empty(), ..copy })
        }
        _ if !Invariant::KeepsUnsealedData.is_on() => Leftover::Copy(CopyLabel { id: mark.sent, ..Default::default() }),
        Origin::Promoted { .. } => Leftover::Kept("a failover left this data behind".into()),
        Origin::Restored { .. } => Leftover::Kept("a restore replaced this data".into()),
        _ if group.owner.is_none() => Leftover::Kept("a restore replaced this data".into()),
        _ => Leftover::Kept("another node became the owner".into()),
    };
    let next =
        Mark { role: MarkRole::Standby, entry: group.entry, needs_lease: false, in_place: Vec::new(), ..mark.clone() };
    Plan { kills: mark.volumes.clone(), ..changing(Change::StepDown(next, leftover)) }
}

/// Starts and overwrites nothing. Containers continue only if their data may be the newest.
fn unconfirmed(node: NodeId, group: &VolumeGroup, holding: &Holding) -> Plan {
    let kills = match owners_mark(holding) {
        Some(mark) if mark.sent < group.sent => mark.volumes.clone(),
        None if group.owner == Some(node) && group.is_marked => group.volumes.clone(),
        _ => Vec::new(),
    };
    // After its answer, the node must not follow the orders of a superseded cluster.
    let earlier = holding.mark.as_ref().filter(|mark| mark.entry.era < group.entry.era);
    let change = earlier.map(|mark| Change::Mark(Mark { entry: group.entry, ..mark.clone() }));
    Plan { kills, change, ..Plan::default() }
}

fn releasing(node: NodeId, group: &VolumeGroup, holding: &Holding, removes_data: bool) -> Plan {
    let has_any = holding.mark.is_some() || holding.copy.is_some();
    if group.owner == Some(node) {
        if holding.invalid_mark.is_some_and(|entry| entry > group.entry) {
            return Plan { is_outdated: true, ..Plan::default() };
        }
        if group.awaits_proof() {
            return Plan::default();
        }
        let has_any = has_any || holding.invalid_mark.is_some();
        let change = has_any.then_some(Change::Release { removes_data });
        return Plan { change, may_start: !has_any && !removes_data, ..Plan::default() };
    }
    if let Some(mark) = owners_mark(holding).filter(|_| group.holders.contains(&node)) {
        return step_down(group, mark);
    }
    // Copies stay until the owner has answered, because a failed owner would leave them as the only data.
    let is_turn = group.holders.contains(&node) && group.owner.is_none_or(|owner| !group.holders.contains(&owner));
    Plan { change: (has_any && is_turn).then_some(Change::Release { removes_data: false }), ..Plan::default() }
}

#[cfg(test)]
mod tests;
