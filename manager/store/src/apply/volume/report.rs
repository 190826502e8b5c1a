//! Applies what a node reports about its marks, copies and transfers.
//!
//! Facts about the disk always count. Everything else counts only if the node had the current orders.

use rswarm_types::level::stored::DATA_LEVEL;
use rswarm_types::limits::VOLUME_GROUPS_MAX;
use rswarm_types::node::NodeState;
use rswarm_types::sort::SortExt;
use rswarm_types::volume::{
    BackupResult, BackupWork, CopyLabel, FoundPath, HostData, Invariant, KeptCopy, MarkAnswer, MarkRole, Operation,
    Origin, PathKind, Phase, Progress, Purpose, Replica, Restore, RestoreSource, VolumeGroup, VolumeReport, Work,
};
use rswarm_types::{NodeId, TimestampMs};

use super::backup::add_error;
use crate::apply::Draft;

impl Draft {
    pub(super) fn report_volumes(&mut self, node: NodeId, epoch: u64, reports: &[VolumeReport]) {
        if self.state.node(node).is_none_or(|known| known.session_epoch != epoch) {
            return;
        }
        for report in reports.iter().take(VOLUME_GROUPS_MAX) {
            let known = self.state.volume_group(report.group).map(|group| VolumeGroup::clone(group));
            let Some(mut group) = known.or_else(|| self.forgotten_group(report)) else { continue };
            let is_new = !group.holders.contains(&node);
            if is_new && report.mark.is_none() && report.kept.is_empty() && !group.nodes().contains(&node) {
                continue;
            }
            self.note_holder(&mut group, node, report);
            self.note_copies(&mut group, node, report, is_new);
            self.note_backup(&mut group, node, report);
            if let Phase::Restoring(restore) = &mut group.phase
                && restore.working_node() == node
            {
                restore.problem.clone_from(&report.problem);
            }
            if group.owner == Some(node) {
                self.note_owner(&mut group, node, report);
            }
            if report.seen == group.entry {
                let returning = returning_volumes(&group);
                self.note_work(&mut group, node, report);
                self.end_vain_return(&mut group, &returning);
            }
            // `put_group` adds the node again if it is the owner, receives copies or has a kept copy.
            if (is_new || report.seen == group.entry) && self.has_nothing_left(&group, report) {
                group.holders.retain(|holder| *holder != node);
            }
            let seen = report.folders.as_ref().filter(|seen| group.owner == Some(node) && !seen.disks.is_empty());
            self.put_group(group);
            seen.into_iter().for_each(|seen| self.save_disks(report.group, seen));
        }
    }

    /// Returns whether a node has shown that it has no data of a settled group. It deletes its mark once the group has
    /// left its orders.
    fn has_nothing_left(&self, group: &VolumeGroup, report: &VolumeReport) -> bool {
        let is_ready = |id: NodeId| self.state.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
        // Without a mark, the disk may only be unmounted.
        let is_empty = report.copy.is_none() && report.mark.as_ref().is_some_and(|m| m.role == MarkRole::Standby);
        let is_settled = group.phase == Phase::Ready && group.is_marked && group.owner.is_some();
        // An absent node may have an old owner's mark, which this node's mark would outdate in a new era.
        is_empty && is_settled && group.nodes().into_iter().all(is_ready)
    }

    /// Returns a record for a group that was created after the backup from which this era began.
    fn forgotten_group(&self, report: &VolumeReport) -> Option<VolumeGroup> {
        let mark = report.mark.as_ref().filter(|mark| mark.entry.era < self.entry().era)?;
        let mut group = self.new_group(report.group, &mark.volumes).ok().filter(|_| Invariant::DoubtsNewEra.is_on())?;
        group.name.clone_from(&mark.name);
        group.host_path = mark.in_place.iter().find(|own| own.is_of_host).map(|own| {
            let kind = if own.is_file { PathKind::File } else { PathKind::Folder };
            HostData {
                path: own.path.clone(),
                found: Some(report.found.unwrap_or(FoundPath { kind, ..FoundPath::default() })),
            }
        });
        group.doubt(self.entry(), self.at, "the cluster was restored from a state that did not know the volume".into());
        Some(group)
    }

    fn note_holder(&self, group: &mut VolumeGroup, node: NodeId, report: &VolumeReport) {
        let Some(mark) = &report.mark else { return };
        if group.holders.contains(&node) {
            return;
        }
        group.holders.push(node);
        group.holders.order();
        // Without this, the host of the owner would set the only data aside after it has joined again.
        let is_owners_host = group.owner.is_some_and(|owner| owner != node && self.state.host_of(owner) == Some(node));
        let is_decided = !matches!(group.phase, Phase::Unconfirmed { .. } | Phase::Releasing { .. });
        if is_owners_host && is_decided && mark.role != MarkRole::Standby {
            let reason = format!("its host has joined again as node {}", self.state.node_name(node));
            group.doubt(self.entry(), self.at, reason);
        }
    }

    fn note_copies(&self, group: &mut VolumeGroup, node: NodeId, report: &VolumeReport, is_new: bool) {
        let old = std::mem::take(&mut group.kept);
        let refresh = std::cell::LazyCell::new(|| self.refresh_of(group, node));
        let noted = |kept: &KeptCopy| match old.iter().find(|known| known.id == kept.id) {
            Some(known) => {
                KeptCopy { node, is_removing: known.is_removing, refreshed: known.refreshed, ..kept.clone() }
            }
            None => match *refresh {
                // The copy from before the unprepared data is the last good one.
                Some(own) if own.replaces_unprepared => {
                    KeptCopy { node, is_removing: true, refreshed: None, ..kept.clone() }
                }
                own => KeptCopy { node, is_removing: false, refreshed: own.map(|own| own.began), ..kept.clone() },
            },
        };
        let own = Vec::from_iter(report.kept.iter().map(noted));
        group.kept.extend(old.iter().filter(|kept| kept.node != node).cloned());
        group.kept.extend(own);
        // A nightly refresh must not fill the disk.
        let latest = group.kept.iter().filter_map(|kept| kept.refreshed).max();
        for kept in group.kept.iter_mut().filter(|kept| kept.refreshed.is_some() && kept.refreshed < latest) {
            kept.is_removing |= !self.is_being_restored(kept.id);
        }
        group.kept.order_by_key(|kept| (kept.wall, kept.id, kept.node));
        if matches!(group.phase, Phase::Releasing { .. }) {
            return;
        }

        let is_unconfirmed = matches!(group.phase, Phase::Unconfirmed { .. });
        // A copy that the record does not know may be the last one, so its node must not delete it.
        if (is_new || is_unconfirmed) && report.copy.is_some() && group.replica(node).is_none() {
            let purpose = if group.owner == Some(node) { Purpose::Backup } else { Purpose::former(self.at) };
            group.replicas.push(Replica { node, purpose, ..Replica::default() });
        }
        if let Some(replica) = group.replicas.iter_mut().find(|replica| replica.node == node) {
            let known = replica.copy.zip(report.copy).filter(|(known, copy)| known.id == copy.id);
            let dated = report.copy.map(|copy| CopyLabel { at: copy.at.min(self.at), ..copy });
            replica.copy = known.map(|(known, _)| known).or(dated);
            if group.owner != Some(node) && !report.problem.is_empty() {
                replica.problem.clone_from(&report.problem);
            }
        }

        let ids = report.mark.iter().map(|mark| mark.sent).chain(report.copy.map(|copy| copy.id));
        let newest = ids.filter(|id| is_unconfirmed || id.owned_since == group.owned_since).max();
        if let Some(newest) = newest.filter(|newest| *newest > group.sent) {
            group.sent = newest;
            if let Phase::Unconfirmed { reason, .. } = group.phase.clone() {
                // All nodes answer again, because those with older data must first kill their containers.
                group.doubt(self.entry(), self.at, reason);
            }
        }
    }

    /// Returns the copy from another stack that a node is putting in place, if any.
    fn refresh_of(&self, group: &VolumeGroup, node: NodeId) -> Option<&Operation> {
        let Origin::Restored { entry } = group.origin else { return None };
        let mut operations = self.state.stacks().filter_map(|stack| stack.operation.as_ref());
        let is_placing = group.owner == Some(node) && !group.is_marked;
        operations.find(|own| is_placing && own.began == entry && !own.from.is_empty())
    }

    fn note_owner(&self, group: &mut VolumeGroup, node: NodeId, report: &VolumeReport) {
        let since = group.owned_since;
        let has_mark = report.mark.as_ref().is_some_and(|m| m.role != MarkRole::Standby && m.sent.owned_since == since);
        group.is_marked |= has_mark;
        group.problem.clone_from(&report.problem);
        if report.seen != group.entry {
            return;
        }
        let is_exempt = matches!(group.phase, Phase::Unconfirmed { .. } | Phase::Releasing { .. });
        if !report.doubt.is_empty() && !is_exempt {
            let reason = format!("node {} {}", self.state.node_name(node), report.doubt);
            // A failover that has begun is the best way out.
            if matches!(group.phase, Phase::Fencing { .. }) {
                group.problem = reason;
            } else {
                self.fail_backup(group, &reason);
                group.doubt(self.entry(), self.at, reason);
            }
        } else if has_mark && !is_exempt {
            group.has_lease = group.needs_lease && report.has_lease;
            group.size = report.size.unwrap_or(group.size);
            if let Some((host, found)) = group.host_path.as_mut().filter(|host| host.found.is_none()).zip(report.found)
            {
                (host.found, group.size) = (Some(found), found.size);
            }
            group.pause = report.pause.filter(|_| self.state.level() >= DATA_LEVEL).or(group.pause);
            for replica in &mut group.replicas {
                let failure = report.failed_sends.iter().find(|(to, _)| *to == replica.node);
                replica.problem = failure.map(|(_, why)| why.clone()).unwrap_or_default();
            }
        }
    }

    fn note_backup(&self, group: &mut VolumeGroup, node: NodeId, report: &VolumeReport) {
        let is_owner = group.owner == Some(node);
        if let Some((entry, error)) = report.hook_error.as_ref().filter(|_| is_owner) {
            if group.backup.running.as_ref().is_some_and(|run| run.entry == *entry) {
                group.hook_error.clone_from(error);
            } else if let Some(last) = group.backup.last.as_mut().filter(|last| last.entry == *entry) {
                add_error(last, error);
            }
        }
        if let Some(seen) = report.folders.as_ref().filter(|_| is_owner) {
            Self::note_folders(group, seen);
        }
        let Some((entry, work)) = &report.backup else { return };
        let Some(run) = group.backup.running.as_mut().filter(|run| run.entry == *entry) else { return };
        match work {
            BackupWork::Running(progress) if run.node == node => run.progress = *progress,
            BackupWork::Ended(result) if run.node == node => self.take_result(group, result.clone()),
            BackupWork::Ended(BackupResult { error, missing, .. }) if is_owner => {
                let (error, missing) = (error.clone(), missing.clone());
                self.take_result(group, BackupResult { wall: self.wall, error, missing, ..BackupResult::default() });
            }
            BackupWork::Running(_) | BackupWork::Ended(_) => {}
        }
    }

    /// Records why the `returning` volumes stay away from their paths. If all of them do, no task stops.
    fn end_vain_return(&mut self, group: &mut VolumeGroup, returning: &[String]) {
        match group.phase.clone() {
            _ if returning.is_empty() => {}
            Phase::Restoring(restore) if restore.places.iter().all(|place| !place.refusal.is_empty()) => {
                self.place_folders(&restore);
                group.enter(Phase::Ready, self.entry(), self.at);
            }
            Phase::Ready => {
                let why = group.outcome.as_ref().map(|outcome| outcome.message.clone()).unwrap_or_default();
                self.edit_folders(returning, |_, _, folder| folder.why_away.clone_from(&why));
            }
            _ => {}
        }
    }

    /// Notes the node's part in the current phase.
    fn note_work(&self, group: &mut VolumeGroup, node: NodeId, report: &VolumeReport) {
        let (is_owner, is_target) = (group.owner == Some(node), group.target() == Some(node));
        let (began, is_involved) = (group.began(), is_owner || is_target || group.restore_sender() == Some(node));
        let work = report.work.as_ref().filter(|(entry, _)| Some(*entry) == began && is_involved);
        let (progress, is_done) = match work.map(|(_, work)| work) {
            Some(Work::Failed(why)) => {
                return self.cancel(group, &format!("node {}: {why}", self.state.node_name(node)));
            }
            Some(Work::Running(progress)) => (Some(*progress), false),
            Some(Work::Done(progress)) => (Some(*progress), true),
            None => (None, false),
        };
        let is_sealed = report.mark.as_ref().is_some_and(|m| m.role == MarkRole::Sealed && m.entry == group.entry);
        let mut phase = group.phase.clone();
        match &mut phase {
            Phase::Copying(moving) if is_owner => {
                moving.is_drafted |= is_done;
                advance(group, progress, self.at);
            }
            Phase::Copying(moving) if is_target => moving.has_images |= is_done,
            Phase::Stopping(_) if is_owner => advance(group, progress, self.at),
            Phase::Restoring(restore) if restore.is_filled => {
                // After its seal, the owner still copies the last changes of its folders in place.
                let has_folders = !self.state.folders_in_place(group).is_empty() || !restore.places.is_empty();
                let has_last_pass = is_owner && is_target && has_folders;
                if has_last_pass {
                    advance(group, progress, self.at);
                }
                restore.is_sealed |= is_owner && is_sealed && (is_done || !has_last_pass);
            }
            Phase::Restoring(restore) if restore.sender() == Some(node) => {
                advance(group, progress, self.at);
                if is_done {
                    restore.is_delivered = true;
                    // The leader now waits for the restoring node to begin.
                    (group.progress, group.progressed) = (Progress::default(), self.at);
                }
            }
            Phase::Restoring(restore) if restore.working_node() == node => {
                advance(group, progress, self.at);
                if is_done {
                    restore.is_full = !restore.stack.is_empty();
                    for place in restore.places.iter_mut().filter(|place| place.is_arriving) {
                        let refused = report.refused.iter().find(|own| own.folder.volume == place.folder.volume);
                        place.refusal = refused.map(|own| own.refusal.clone()).unwrap_or_default();
                    }
                }
                // The tasks of a stack run until all its groups are full.
                if is_done && (restore.stack.is_empty() || !Invariant::RestoreFillsAll.is_on()) {
                    restore.is_filled = true;
                    // The owner seals its folders for this entry.
                    (group.entry, group.since, group.progressed) = (self.entry(), self.at, self.at);
                }
            }
            Phase::Unconfirmed { answers, .. } => {
                answers.retain(|answer| answer.node != node);
                answers.push(MarkAnswer { node, mark: report.mark.clone() });
                answers.order_by_key(|answer| answer.node);
            }
            Phase::Releasing { .. } if is_owner && group.awaits_proof() => {
                group.protected = None;
                if !report.mark.as_ref().is_some_and(|mark| mark.role != MarkRole::Standby && mark.sent >= group.sent) {
                    let reason = format!("node {} no longer has the latest data", self.state.node_name(node));
                    return group.doubt(self.entry(), self.at, reason);
                }
            }
            Phase::Releasing { .. } if report.mark.is_none() && report.copy.is_none() => {
                group.holders.retain(|holder| *holder != node);
            }
            _ => {}
        }
        group.phase = phase;
    }
}

/// Returns the volumes that are on their way back to the paths of their folders.
fn returning_volumes(group: &VolumeGroup) -> Vec<String> {
    match &group.phase {
        Phase::Restoring(Restore { source: RestoreSource::Volumes { volumes, .. }, .. }) => volumes.clone(),
        _ => Vec::new(),
    }
}

fn advance(group: &mut VolumeGroup, progress: Option<Progress>, at: TimestampMs) {
    let Some(mut progress) = progress else { return };
    progress.last_pass = progress.last_pass.or(group.progress.last_pass);
    if progress != group.progress {
        (group.progress, group.progressed) = (progress, at);
    }
}
