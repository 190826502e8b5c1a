//! What the keeper remembers about one group, and the report that follows from it.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::Bytes;
use rswarm_types::volume::{BackupResult, BackupWork, EntryId, SeenFolders, VolumeGroup, VolumeReport, Work};
use tokio::time::Instant;

use super::jobs::{Achieved, Run};
use super::plan::{Job, LeaseWish, Plan};
use super::{Holding, TransferError};

#[derive(Debug, Default)]
pub(super) struct Group {
    /// A change of the disk is running.
    pub is_changing: bool,
    /// Number of the first reading of the disk that shows everything that has ended.
    pub needs_reading: u64,
    /// The release for which the disk was read again.
    pub proves: Option<EntryId>,
    /// Why the last change failed, and when the next attempt may start.
    pub failure: Option<(String, Instant)>,
    /// Time since which a change waits for containers.
    pub waits_since: Option<Instant>,
    /// The mark has a copy number that no transfer has used.
    pub has_number: bool,
    /// What the host was last told about starts.
    pub is_allowed: Option<bool>,
    pub runs: BTreeMap<Job, Run>,
    pub lease: LeaseState,
    pub size: Option<Bytes>,
    /// Time for which the last copy froze the tasks.
    pub pause: Option<Duration>,
    /// The setting in the last orders.
    pub max_pause: Option<Duration>,
    pub hook_error: Option<(EntryId, String)>,
    /// The folders in place at the last copy for a backup.
    pub folders: Option<SeenFolders>,
}

#[derive(Debug, Default)]
pub(super) struct LeaseState {
    pub wish: LeaseWish,
    /// A call of the host is running.
    pub is_busy: bool,
    /// The last value that the host was given for this wish: the uptime at which the lease ends, or no lease.
    pub given: Option<Option<Duration>>,
    /// The host's last answer for this wish: the end of the lease that it enforces, or its error.
    pub answer: Option<Result<Option<Duration>, String>>,
    pub retry_at: Option<Instant>,
}

impl LeaseState {
    pub fn set_wish(&mut self, wish: LeaseWish) {
        if self.wish != wish {
            *self = Self { wish, is_busy: self.is_busy, ..Self::default() };
        }
    }

    /// Returns whether the host has carried out a wish that needs no renewal.
    pub fn is_settled(&self) -> bool {
        match self.wish {
            LeaseWish::Renew(_) => false,
            LeaseWish::End => matches!(self.answer, Some(Ok(_))),
            LeaseWish::Leave => true,
        }
    }

    /// Returns whether a container that starts at this uptime would run.
    pub fn allows_start(&self, uptime: Duration) -> bool {
        match (self.wish, &self.answer) {
            (LeaseWish::Renew(_), Some(Ok(Some(until)))) => uptime < *until,
            (LeaseWish::Renew(_), _) => false,
            (LeaseWish::End, answer) => matches!(answer, Some(Ok(_))),
            (LeaseWish::Leave, _) => true,
        }
    }
}

impl Group {
    pub fn is_working(&self) -> bool {
        self.runs.values().any(|run| run.attempt.is_some())
    }

    /// Returns whether a job has failed for good, or has succeeded.
    pub fn has_ended(&self, job: Job) -> bool {
        self.runs.get(&job).is_some_and(|run| run.attempt.is_none() && run.due.is_none())
    }

    /// Returns the report of a node that has carried out the changes that its orders ask for.
    pub fn report(&self, group: &VolumeGroup, holding: &Holding, plan: &Plan) -> VolumeReport {
        let mut report = VolumeReport { group: group.id, seen: group.entry, ..facts(holding) };
        report.doubt.clone_from(&plan.doubt);
        report.hook_error.clone_from(&self.hook_error);
        report.folders.clone_from(&self.folders);
        report.size = self.size;
        report.pause = self.pause;
        // The watchdog outlives the daemon, so a restart changes nothing.
        let is_enforced = self.lease.answer.as_ref().map_or(group.has_lease, |answer| matches!(answer, Ok(Some(_))));
        report.has_lease = is_enforced && holding.mark.as_ref().is_some_and(|mark| mark.needs_lease);
        if let Some(Err(why)) = &self.lease.answer {
            report.problem = format!("cannot set the lease: {why}");
        }
        if let Some((why, _)) = &self.failure {
            report.problem = format!("cannot write the mark: {why}");
        }
        for (job, run) in self.runs.iter().filter(|(job, _)| plan.jobs.contains(job)) {
            if let Some((to, why)) = job.receiver().zip(run.problem()) {
                report.failed_sends.push((to, why.clone()));
            }
            let work = match &run.ending {
                Some(Ok(_)) => Work::Done(run.progress),
                Some(Err(TransferError::Failed(why) | TransferError::Missing { why, .. })) => Work::Failed(why.clone()),
                _ => Work::Running(run.progress),
            };
            match (*job, work) {
                (Job::Restore { began }, _) if holding.restored == Some(began) => {
                    report.work = Some((began, Work::Done(run.progress)));
                    report.refused.clone_from(&holding.refused);
                }
                (Job::Restore { began }, Work::Done(_)) => {
                    report.work = Some((began, Work::Failed("the restored data is gone".into())));
                }
                (
                    Job::Draft { .. }
                    | Job::LastPass { .. }
                    | Job::Pull { .. }
                    | Job::Restore { .. }
                    | Job::Deliver { .. }
                    | Job::SaveFolders { .. },
                    work,
                ) => {
                    report.work = group.began().map(|began| (began, work));
                }
                (Job::BackupCopy { run: entry, .. } | Job::BackUp { run: entry }, Work::Failed(error)) => {
                    let mut result = BackupResult { error, ..BackupResult::default() };
                    if let Some(Err(TransferError::Missing { volumes, .. })) = &run.ending {
                        result.missing.clone_from(volumes);
                    }
                    report.backup = Some((entry, BackupWork::Ended(result)));
                }
                (Job::BackUp { run: entry }, _) => match &run.ending {
                    Some(Ok(Achieved::BackedUp(result))) => {
                        report.backup = Some((entry, BackupWork::Ended(result.clone())));
                    }
                    _ if run.progress.pass > 0 => report.backup = Some((entry, BackupWork::Running(run.progress))),
                    _ => {}
                },
                (Job::Survey, Work::Failed(why)) => report.problem = why,
                (Job::Survey, _) => {
                    if let Some(Ok(Achieved::Surveyed(found))) = run.ending {
                        report.found = Some(found);
                    }
                }
                (_, Work::Failed(why)) if job.is_removal() => report.problem = format!("cannot delete a copy: {why}"),
                _ => {}
            }
        }
        report
    }

    /// Notes a size, unless it is close to the last one. Each reported size is a log entry.
    pub fn note_size(&mut self, size: Bytes) {
        if self.size.is_none_or(|known| known.0.abs_diff(size.0) > known.0 / 16) {
            self.size = Some(size);
        }
    }
}

/// Returns a report that only says what the disk has.
pub(super) fn facts(holding: &Holding) -> VolumeReport {
    VolumeReport { mark: holding.mark.clone(), copy: holding.copy, kept: holding.kept.clone(), ..Default::default() }
}
