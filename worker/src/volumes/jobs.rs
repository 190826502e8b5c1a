//! Carries out the jobs of a group, and decides when each one runs again.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::limits::{MAX_PAUSE_MS, STANDBY_EVERY_MS};
use rswarm_types::message::Cause;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::FoundPath;
use rswarm_types::volume::{
    BackupResult, Consistency, CopyLabel, EntryId, Hook, Phase, Progress, Purpose, Reading, VolumeGroup, VolumeOrders,
};
use rswarm_types::{Bytes, NodeId, Table, TaskId, backoff};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::host::LeftOut;
use super::plan::Job;
use super::{Copied, ForBackup, Seat};
use super::{Holding, Transfer, TransferError, TransferKind, VolumeHost};
use crate::limits::{
    FIRST_COPY_AFTER, MEASURE_PERIOD, TRANSFER_ATTEMPTS, TRANSFER_RETRY_MAX, TRANSFER_RETRY_MIN, VOLUME_RETRY,
};

/// Number of interrupted attempts after which users learn of them. The receiver often gets its orders a moment later.
const QUIET_ATTEMPTS: u32 = 3;
/// Longest delay after such pauses, unless the interval is longer. Each attempt freezes the tasks in vain.
const PAUSE_BACKOFF_MAX: Duration = Duration::from_secs(1_800);
/// The precision of a snapshot's time. An earlier retry could pass for the instant of the round that it has left.
const SNAPSHOT_TIME_STEP: Duration = Duration::from_secs(1);

/// Additional time between the attempts of a backup while a sleeping service starts, so that they last three minutes.
const WAKING_PAUSE: Duration = Duration::from_secs(15);

/// Maximum time for the first look at a host path, which may be on a file server that hangs.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(900);

/// What a job has achieved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Achieved {
    Done,
    Copied(Copied),
    Measured(Bytes),
    Surveyed(FoundPath),
    BackedUp(BackupResult),
}

pub(super) type Ending = Result<Achieved, TransferError>;

/// The state of a job that the plan asks for, or that has not ended yet.
#[derive(Debug)]
pub(super) struct Run {
    /// Set while an attempt is running.
    pub attempt: Option<Attempt>,
    /// Progress at the last look. Reports contain this value, so that they change less often.
    pub progress: Progress,
    /// How the last attempt ended.
    pub ending: Option<Ending>,
    /// Time of the next attempt; `None` = there is none.
    pub due: Option<Instant>,
    failures: u32,
    /// The furthest that an attempt has come: its pass, and the bytes that were left.
    furthest: (u32, Reverse<u64>),
    /// Number of attempts since then that began to send, but came no further.
    setbacks: u32,
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub cancel: CancellationToken,
    pub progress: watch::Receiver<Progress>,
    pub began: Instant,
}

impl Run {
    pub fn new(job: Job, now: Instant) -> Self {
        let due = match job {
            Job::Receive { .. } | Job::ReceiveRestore { .. } => None,
            // The tasks of a new owner start first.
            Job::Standby { .. } | Job::Measure => Some(now + FIRST_COPY_AFTER),
            _ => Some(now),
        };
        Self {
            attempt: None,
            progress: Progress::default(),
            ending: None,
            due,
            failures: 0,
            furthest: (0, Reverse(0)),
            setbacks: 0,
        }
    }

    pub fn look(&mut self) {
        if let Some(attempt) = &self.attempt {
            self.progress = *attempt.progress.borrow();
        }
    }

    /// Notes the end of an attempt, and schedules the next one. `every` is the interval of standby copies.
    pub fn end(&mut self, job: Job, mut ending: Ending, every: Duration, now: Instant) {
        self.look();
        let began = self.attempt.take().map_or(now, |attempt| attempt.began);
        self.failures = if ending.is_ok() { 0 } else { self.failures.saturating_add(1) };
        let reached = (self.progress.pass, Reverse(self.progress.total.0.saturating_sub(self.progress.done.0)));
        if reached > self.furthest {
            (self.furthest, self.setbacks) = (reached, 0);
        } else if self.progress.done.0 > 0 {
            self.setbacks = self.setbacks.saturating_add(1);
        }
        // The leader ends a transfer that sends nothing, but takes each attempt that sends something for progress.
        let is_patient = match job {
            Job::Draft { .. } | Job::Deliver { .. } => self.setbacks < TRANSFER_ATTEMPTS,
            _ => matches!(job, Job::Standby { .. }),
        };
        if let Err(TransferError::Interrupted(why)) = &ending
            && self.failures >= TRANSFER_ATTEMPTS
            && !is_patient
        {
            ending = Err(TransferError::Failed(why.clone()));
        }
        let delay = |first, max| backoff::nth(first, self.failures.saturating_sub(1), max);
        self.due = match (job, &ending) {
            (Job::Receive { .. } | Job::ReceiveRestore { .. }, _) => None,
            // Measuring takes at most a hundredth of the time.
            (Job::Measure, _) => Some(now + MEASURE_PERIOD.max((now - began) * 100)),
            (Job::Standby { .. }, Err(TransferError::Interrupted(_))) => Some(now + delay(TRANSFER_RETRY_MIN, every)),
            (Job::Standby { .. }, Err(error)) if Cause::PauseTooLong.is_in(&error.to_string()) => {
                Some(now + delay(every, PAUSE_BACKOFF_MAX).max(every))
            }
            (Job::Standby { .. }, Err(TransferError::Failed(_))) => Some(now + every),
            // Tasks get some time between two pauses, also if a copy takes longer than the interval.
            (Job::Standby { .. }, Ok(_)) => Some((began + every).max(now + every / 4)),
            (_, Err(_)) if job.is_removal() || job == Job::Survey => Some(now + VOLUME_RETRY),
            (Job::BackupCopy { .. }, Err(TransferError::Interrupted(_))) => {
                Some(now + delay(SNAPSHOT_TIME_STEP, TRANSFER_RETRY_MAX))
            }
            (_, Err(TransferError::Interrupted(_))) => Some(now + delay(TRANSFER_RETRY_MIN, TRANSFER_RETRY_MAX)),
            _ => None,
        };
        self.ending = Some(ending);
    }

    /// Returns the error of the last attempt, if users should see it.
    pub fn problem(&self) -> Option<&String> {
        match &self.ending {
            Some(Err(TransferError::Failed(why))) => Some(why),
            Some(Err(TransferError::Interrupted(why))) if self.failures >= QUIET_ATTEMPTS => Some(why),
            _ => None,
        }
    }
}

/// Returns the interval of a group's standby copies.
pub(super) fn interval(orders: Option<&VolumeOrders>) -> Duration {
    let standby = orders.and_then(|orders| orders.settings.standby.as_ref());
    standby.map_or(Duration::from_millis(STANDBY_EVERY_MS), |standby| standby.every)
}

/// Returns whether a job that is due has something to do.
pub(super) fn is_needed(job: Job, group: &VolumeGroup, holding: &Holding) -> bool {
    let is_read = group.backup.running.as_ref().is_some_and(|run| run.progress.pass > 0);
    let is_for = |copy: Option<CopyLabel>, run| copy.is_some_and(|copy| copy.backup == Some(run));
    match job {
        Job::BackupCopy { to, run } => !is_read && !is_for(group.replica(to).and_then(|replica| replica.copy), run),
        // If a daemon has ended during the backup and the copy is gone, the attempt fails and says so.
        Job::BackUp { run } => is_read || is_for(holding.copy, run),
        Job::Restore { began } => holding.restored != Some(began),
        _ => true,
    }
}

/// Returns the key of the round whose pause the copy for a group's running backup shares, if any.
pub(super) fn round_of(orders: &VolumeOrders) -> Option<(EntryId, String)> {
    let run = orders.group.backup.running.as_ref().filter(|run| !run.round.is_empty())?;
    let pauses = run.settings(orders.settings.backup.as_ref()?).consistency == Consistency::Pause;
    pauses.then(|| (run.entry, run.round.clone()))
}

/// The circumstances in which a job starts.
pub(super) struct Start<'a> {
    pub host: &'a Arc<dyn VolumeHost>,
    pub orders: &'a VolumeOrders,
    pub tasks: &'a Table<AssignedTask>,
    /// The id and the times for a copy.
    pub label: CopyLabel,
    /// The cluster's feature level.
    pub level: u32,
}

impl Start<'_> {
    /// Returns one attempt of a job.
    pub fn attempt(
        &self,
        job: Job,
        seat: Option<Seat>,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'static, Ending> {
        let (host, orders) = (Arc::clone(self.host), Arc::new(self.orders.clone()));
        let transfer = job.receiver().map(|to| self.transfer(job, to).map(|own| Transfer { seat, ..own }));
        let id = orders.group.id;
        let done = |result: Result<(), String>| result.map(|()| Achieved::Done).map_err(TransferError::Failed);
        let is_waking = |task: &AssignedTask| {
            task.spec.can_sleep() && task.desired == DesiredState::Running && task.state < TaskState::Running
        };
        let awaits_task = matches!(transfer, Some(Err(_))) && self.tasks.iter().any(is_waking);
        let attempt = async move {
            if awaits_task {
                tokio::time::sleep(WAKING_PAUSE).await;
            }
            if let Some(transfer) = transfer {
                // The task for a hook may be about to start, for example because the backup has woken its service.
                return host.send(transfer.map_err(TransferError::Interrupted)?, progress).await.map(Achieved::Copied);
            }
            match (job, &orders.group.phase, &orders.settings.backup) {
                (Job::Pull { .. }, ..) => make_room(&*host, &orders).await,
                (Job::Restore { .. }, Phase::Restoring(restore), _) => {
                    host.restore(Arc::clone(&orders), restore.clone(), progress).await.map(|()| Achieved::Done)
                }
                (Job::Deliver { .. }, Phase::Restoring(restore), _) => {
                    host.deliver(&orders, restore, progress).await.map(|()| Achieved::Done)
                }
                (Job::SaveFolders { .. }, Phase::Restoring(restore), _) => {
                    host.save_folders(&orders, restore, progress).await.map(|()| Achieved::Done)
                }
                (Job::BackUp { .. }, _, Some(settings)) => {
                    let settings = orders.group.backup.running.clone().unwrap_or_default().settings(settings);
                    Ok(Achieved::BackedUp(host.back_up(Arc::clone(&orders), settings, progress).await))
                }
                (Job::Measure, ..) => {
                    let receivers = orders.group.replicas.iter().map(|replica| replica.node).collect();
                    if let Err(error) = host.forget_receivers(id, receivers).await {
                        tracing::warn!(group = %id, error, "cannot delete the hashes of a former copy");
                    }
                    host.size(&orders.group.volumes).await.map(Achieved::Measured).map_err(TransferError::Failed)
                }
                (Job::Survey, ..) => {
                    let path = orders.group.host_path.clone().unwrap_or_default().path;
                    let found = tokio::time::timeout(SURVEY_TIMEOUT, host.survey(id, path.clone())).await;
                    let found = found.unwrap_or_else(|_| {
                        Err(format!("{path} was not measured within {} minutes", SURVEY_TIMEOUT.as_secs() / 60))
                    });
                    found.map(Achieved::Surveyed).map_err(TransferError::Failed)
                }
                (Job::RemoveKept(kept), ..) => done(host.remove_kept(id, kept).await),
                (Job::RemoveCopy, ..) => done(host.remove_copy(id).await),
                (Job::RemoveRestore, ..) => done(host.remove_restore(id).await),
                _ => Err(TransferError::Failed("the volume's settings have changed".into())),
            }
        };
        attempt.boxed()
    }

    fn transfer(&self, job: Job, to: NodeId) -> Result<Transfer, String> {
        let VolumeOrders { group, settings, .. } = self.orders;
        let mut transfer = Transfer {
            group: group.id,
            volumes: group.volumes.clone(),
            to,
            label: self.label,
            kind: TransferKind::Paused(settings.max_pause.unwrap_or(Duration::from_millis(MAX_PAUSE_MS))),
            limit: Bytes(0),
            before: None,
            after: None,
            backup: None,
            seat: None,
        };
        match (job, &group.phase) {
            (Job::Draft { .. }, Phase::Copying(moving)) => {
                (transfer.kind, transfer.limit) = (TransferKind::Draft, moving.limit);
            }
            // The last pass has no limit, because the tasks wait for it.
            (Job::LastPass { seal, .. }, _) => (transfer.kind, transfer.label.seal) = (TransferKind::Still, Some(seal)),
            (Job::BackupCopy { run, .. }, _) => {
                let backup = settings.backup.as_ref().ok_or("the volume's backups were turned off")?;
                let running = group.backup.running.clone().unwrap_or_default();
                let backup = running.settings(backup);
                transfer.label.backup = Some(run);
                // A standby's copy must stay fit for a failover.
                let is_only_for_backup = group.replica(to).is_some_and(|replica| replica.purpose == Purpose::Backup);
                let is_dump = backup.consistency == Consistency::None;
                if is_dump && is_only_for_backup {
                    (transfer.kind, transfer.label.is_unpaused) = (TransferKind::Unpaused, true);
                }
                transfer.volumes.retain(|name| !is_only_for_backup || running.reading(name) != Reading::LeftOut);
                transfer.label.is_unpaused |= transfer.volumes != group.volumes;
                transfer.backup = Some(ForBackup {
                    skips_missing: running.is_save_point && is_only_for_backup,
                    left_out: (self.level >= SAFE_DEFAULTS_LEVEL && is_only_for_backup)
                        .then_some(LeftOut { paths: running.except, has_disks: running.skips_disks }),
                    items: running.items,
                    folders: group.backup.folders.clone(),
                });
                // Files that nothing writes need no hooks, but a dump would be outdated without them.
                if is_dump || !self.host.users(&group.volumes).is_empty() {
                    transfer.before = backup.before.as_ref().map(|hook| self.place(hook)).transpose()?;
                    transfer.after = backup.after.as_ref().map(|hook| self.place(hook)).transpose()?;
                }
            }
            _ => {}
        }
        Ok(transfer)
    }

    /// Returns a hook with the container in which it runs.
    fn place(&self, hook: &Hook) -> Result<(TaskId, Hook), String> {
        let users = self.host.users(&self.orders.group.volumes);
        let runs = |task: &AssignedTask| task.state == TaskState::Running && task.desired == DesiredState::Running;
        let is_meant = |task: &AssignedTask| match hook.service.as_str() {
            "" => users.contains(&task.id),
            service => task.spec.name == service,
        };
        let meant = self.tasks.iter().filter(|task| runs(task) && is_meant(task));
        match meant.min_by_key(|task| (!users.contains(&task.id), task.spec.name.clone())) {
            Some(task) => Ok((task.id, hook.clone())),
            None if hook.service.is_empty() => Err("no running task mounts the volume, so its hook cannot run".into()),
            None => Err(format!("the hook's service {} has no running task on the volume's node", hook.service)),
        }
    }
}

/// Prepares the target of a move for the tasks.
async fn make_room(host: &dyn VolumeHost, orders: &VolumeOrders) -> Ending {
    if let Some(user) = host.users(&orders.group.volumes).first() {
        return Err(TransferError::Failed(format!("container {} uses a volume of the same name", user.short())));
    }
    for (image, auth) in &orders.images {
        host.pull(image, auth).await.map_err(TransferError::Interrupted)?;
    }
    Ok(Achieved::Done)
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::EntryId;

    use super::*;

    const EVERY: Duration = Duration::from_secs(60);

    fn interrupt(job: Job, times: u32, now: Instant) -> Run {
        let mut run = Run::new(job, now);
        (0..times).for_each(|_| run.end(job, Err(TransferError::Interrupted("cut".into())), EVERY, now));
        run
    }

    #[test]
    fn a_last_pass_is_repeated_at_once_and_fails_in_the_end_but_a_draft_goes_on() {
        let (now, to, entry) = (Instant::now(), NodeId(2), EntryId::default());
        let once = interrupt(Job::LastPass { to, seal: entry }, 1, now);
        assert_eq!((once.due, once.problem()), (Some(now + TRANSFER_RETRY_MIN), None));
        let often = interrupt(Job::LastPass { to, seal: entry }, TRANSFER_ATTEMPTS, now);
        assert_eq!((often.due, often.ending), (None, Some(Err(TransferError::Failed("cut".into())))));
        let draft = interrupt(Job::Draft { to, began: entry }, 100, now);
        assert_eq!((draft.due, draft.problem().is_some()), (Some(now + TRANSFER_RETRY_MAX), true));
        assert_eq!(interrupt(Job::Deliver { began: entry }, 100, now).due, draft.due);
    }

    #[test]
    fn a_draft_fails_when_its_attempts_send_something_but_come_no_further() {
        let has_failed = |done: fn(u64) -> u64| {
            let (job, now) = (Job::Draft { to: NodeId(1), began: Default::default() }, Instant::now());
            let mut run = Run::new(job, now);
            for attempt in 0..=u64::from(TRANSFER_ATTEMPTS) {
                run.progress = Progress { pass: 1, done: Bytes(done(attempt)), total: Bytes(1_000), last_pass: None };
                run.end(job, Err(TransferError::Interrupted("cut".into())), Duration::ZERO, now);
            }
            matches!(run.ending, Some(Err(TransferError::Failed(_))))
        };
        assert!(has_failed(|_| 5));
        assert!(!has_failed(|attempt| attempt + 1) && !has_failed(|_| 0));
    }

    #[test]
    fn each_pause_that_is_too_long_doubles_the_delay() {
        let (job, now) = (Job::Standby { to: NodeId(2) }, Instant::now());
        let (mut run, error) = (Run::new(job, now), rswarm_copier::Error::PauseTooLong { max_pause: EVERY });
        for minutes in [1, 2, 4, 8, 16, 30, 30] {
            run.end(job, Err(TransferError::Failed(error.to_string())), EVERY, now);
            assert_eq!(run.due, Some(now + EVERY * minutes));
        }
    }
}
