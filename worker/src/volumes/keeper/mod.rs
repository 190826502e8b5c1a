//! The loop that carries out the plans for all groups of a node.
//!
//! The loop itself never waits for the host, so that a slow disk cannot delay a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rswarm_types::limits::{LEASE_MS, LEASE_RENEWAL_MS, TRANSFERS_MAX};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::volume::{
    CopyId, CopyLabel, EntryId, Lease, Mark, Phase, Progress, SeenFolders, VolumeGroup, VolumeReport, Work,
};
use rswarm_types::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::channels::{Orders, Reports, publish};
use super::group::{Group, facts};
use super::jobs::{self, Achieved, Attempt, Ending, Run, Start};
use super::plan::{self, Change, Job, LeaseWish, Plan};
use super::round::Round;
use super::{Holding, TransferError, VolumeHost};
use crate::host::Host;
use crate::limits::{DISK_PERIOD, PROGRESS_PERIOD, STOP_TIMEOUT, USERS_PERIOD, VOLUME_RETRY};
use crate::shared::Shared;

mod offers;

/// A change of the disk. See [`Ended::Changed`].
type Changing = BoxFuture<'static, Result<bool, String>>;

/// The end of a call of the host.
enum Ended {
    Read(Result<BTreeMap<GroupId, Holding>, String>),
    /// The flag tells whether the change wrote a new copy number.
    Changed(GroupId, Result<bool, String>),
    Leased(GroupId, LeaseWish, Result<Option<Duration>, String>),
    /// `None` = the job was cancelled.
    Job(GroupId, Job, Option<Ending>),
    Refused,
}

pub(crate) struct Keeper {
    node: NodeId,
    host: Arc<dyn VolumeHost>,
    /// Provides the wall time.
    clock: Arc<dyn Host>,
    shared: Arc<Shared>,
    orders: Option<Orders>,
    /// The ledger's orders, until a manager sends some.
    remembered: Option<Orders>,
    holdings: BTreeMap<GroupId, Holding>,
    /// Why the last reading of the disk failed.
    unreadable: Option<String>,
    /// Numbers of the last reading that has begun, and of the last one that has ended.
    readings: (u64, u64),
    read_at: Instant,
    groups: BTreeMap<GroupId, Group>,
    /// The groups that each round tends. All others rest until their orders or folders change, or a job is due.
    active: BTreeSet<GroupId>,
    /// The times at which resting groups have a job.
    alarms: BTreeSet<(Instant, GroupId)>,
    /// The orders or the disk have changed since the last round.
    has_news: bool,
    reports: Reports,
    /// The rounds in which groups of this node still make their copies, by their entries and stacks.
    rounds: BTreeMap<(EntryId, String), Round>,
    open: BTreeMap<GroupId, EntryId>,
    /// The last value for [`VolumeHost::set_claimed`].
    claimed: Option<BTreeMap<GroupId, Vec<String>>>,
    calls: JoinSet<Ended>,
    /// The volumes of the changes that are running. The host may finish two changes in any order, so a volume's new group
    /// waits for its former one.
    changing: BTreeMap<GroupId, Vec<String>>,
    ask_at: Instant,
    look_at: Instant,
    /// Time of the next round, unless something happens earlier.
    wake_at: Instant,
    awaits_users: bool,
}

impl Keeper {
    pub fn new(host: Arc<dyn VolumeHost>, clock: Arc<dyn Host>, shared: Arc<Shared>) -> Self {
        let now = Instant::now();
        Self {
            node: shared.node,
            host,
            clock,
            shared,
            orders: None,
            remembered: None,
            holdings: BTreeMap::new(),
            unreadable: None,
            readings: (0, 0),
            read_at: now,
            groups: BTreeMap::new(),
            active: BTreeSet::new(),
            alarms: BTreeSet::new(),
            has_news: true,
            reports: Reports::new(),
            rounds: BTreeMap::new(),
            open: BTreeMap::new(),
            claimed: None,
            calls: JoinSet::new(),
            changing: BTreeMap::new(),
            ask_at: now,
            look_at: now,
            wake_at: now,
            awaits_users: false,
        }
    }

    /// Runs until `stop` is cancelled. Leases then run out, unless the next daemon renews them.
    pub async fn run(mut self, stop: CancellationToken) {
        let (host, shared) = (Arc::clone(&self.host), Arc::clone(&self.shared));
        let channels = &shared.volumes;
        let (mut orders, mut leases) = (channels.orders.subscribe(), channels.leases.subscribe());
        let mut clock = channels.clock.subscribe();
        loop {
            self.take_orders(orders.borrow_and_update().clone());
            let lacks_clock = clock.borrow_and_update().is_none();
            self.act();
            // Every branch is cancel-safe: channels, a join set, a timer and `next_offer`.
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = orders.changed() => {}
                Some(Ok(ended)) = self.calls.join_next() => {
                    self.take(ended);
                    while let Some(Ok(ended)) = self.calls.try_join_next() {
                        self.take(ended);
                    }
                }
                Ok(()) = leases.changed() => {}
                // Jobs wait only for the first value of the managers' clock.
                Ok(()) = clock.changed(), if lacks_clock => {}
                () = channels.containers.notified(), if self.awaits_users => {}
                offer = host.next_offer() => self.answer(offer),
                () = sleep_until(self.wake_at) => {}
            }
        }
        let runs = self.groups.values().flat_map(|group| group.runs.values());
        runs.filter_map(|run| run.attempt.as_ref()).for_each(|attempt| attempt.cancel.cancel());
        if timeout(STOP_TIMEOUT, async { while self.calls.join_next().await.is_some() {} }).await.is_err() {
            tracing::warn!(left = self.calls.len(), "work on volumes did not end in time");
        }
    }

    fn take_orders(&mut self, mut orders: Option<Orders>) {
        let remembered = orders.take_if(|orders| orders.is_remembered);
        if std::mem::replace(&mut self.remembered, remembered).is_some() && orders.is_some() {
            std::mem::take(&mut self.open).into_keys().for_each(|id| self.host.allow_starts(id, false));
        }
        let general = |orders: &Orders| (orders.cluster, orders.level, orders.era);
        match self.orders.as_ref().zip(orders.as_ref()).filter(|(old, new)| general(old) == general(new)) {
            Some((old, new)) => {
                for change in new.volumes.changes(&old.volumes) {
                    self.active.extend(change.after().or(change.before()).map(|volume| volume.group.id));
                    self.has_news = true;
                }
            }
            None => {
                self.active.extend(orders.iter().flat_map(|orders| orders.volumes.iter()).map(|one| one.group.id));
                self.activate_all();
            }
        }
        self.orders = orders;
    }

    fn activate_all(&mut self) {
        self.active.extend(self.holdings.keys().chain(self.groups.keys()));
        self.has_news = true;
    }

    fn active_groups(&self) -> impl Iterator<Item = &Group> {
        self.active.iter().filter_map(|id| self.groups.get(id))
    }

    fn act(&mut self) {
        let now = Instant::now();
        (self.wake_at, self.awaits_users) = (now + DISK_PERIOD, false);
        while self.alarms.first().is_some_and(|(at, _)| *at <= now) {
            self.active.extend(self.alarms.pop_first().map(|(_, id)| id));
        }
        if now >= self.look_at {
            self.look_at = now + PROGRESS_PERIOD;
            self.groups.values_mut().flat_map(|group| group.runs.values_mut()).for_each(Run::look);
        }
        if let Some(orders) = self.orders.clone() {
            if std::mem::take(&mut self.has_news) || self.active.iter().any(|id| orders.volumes.get(*id).is_none()) {
                self.claim(&orders);
            }
            let mut due = Vec::new();
            for id in std::mem::take(&mut self.active) {
                // A group that is new in the orders may have been on the disk only since the last reading.
                let new = || Group { needs_reading: self.readings.0 + 1, ..Group::default() };
                let (mut group, others_due) = (self.groups.remove(&id).unwrap_or_else(new), due.len());
                let next = self.tend(&orders, id, &mut group, &mut due);
                self.keep_lease(id, &mut group);
                if next == Next::Tend || group.lease.is_busy || due.len() > others_due {
                    self.active.insert(id);
                } else if next == Next::Forget {
                    continue;
                }
                self.groups.insert(id, group);
            }
            if !self.rounds.is_empty() || due.iter().any(|(.., job)| matches!(job, Job::BackupCopy { .. })) {
                self.gather_rounds(&orders);
            }
            self.start_jobs(&orders, due);
        }
        self.open_alone();
        self.ask_for_leases(now);
        self.read_disk(now);
        if self.active_groups().any(Group::is_working) {
            self.wake(self.look_at);
        }
        if let Some((at, _)) = self.alarms.first() {
            self.wake(*at);
        }
        if *self.shared.volumes.open.borrow() != self.open {
            self.shared.volumes.open.send_replace(self.open.clone());
        }
        if *self.shared.volumes.reports.borrow() != self.reports {
            self.shared.volumes.reports.send_replace(self.reports.clone());
        }
    }

    /// Opens the groups of tasks that may start without managers. Changes nothing on the disk, and starts no job.
    fn open_alone(&mut self) {
        let Some(orders) = self.remembered.as_ref().filter(|_| self.readings.1 > 0) else { return };
        let marked = orders.tasks.iter().filter(|task| task.starts_alone);
        let used: BTreeSet<String> = marked.flat_map(|task| task.spec.volume_names(task.service, task.slot)).collect();
        // A host path never leaves its node, and standalone containers may write it too.
        let is_due =
            |group: &VolumeGroup| group.host_path.is_some() || group.volumes.iter().any(|name| used.contains(name));
        for volume in orders.volumes.iter().filter(|own| is_due(&own.group)) {
            let (id, holding) = (volume.group.id, self.holdings.get(&volume.group.id));
            let is_open = self.unreadable.is_none()
                && holding.is_some_and(|holding| plan::opens_alone(self.node, orders.cluster, volume, holding));
            if is_open != self.open.contains_key(&id) {
                self.host.allow_starts(id, is_open);
                self.open.remove(&id);
                self.open.extend(is_open.then_some((id, volume.group.entry)));
            }
        }
    }

    /// Tells the host which marks count.
    fn claim(&mut self, orders: &Orders) {
        if self.readings.1 == 0 || self.unreadable.is_some() {
            return;
        }
        let ordered = orders.volumes.iter().map(|volume| (volume.group.id, volume.group.volumes.clone()));
        let mut claimed: BTreeMap<GroupId, Vec<String>> = ordered.collect_tree();
        for (id, holding) in &self.holdings {
            // The change will move these folders, so no container may start with them.
            if let Some(stuck) = &holding.stuck {
                claimed.entry(*id).or_insert_with(|| stuck.volumes.clone());
            }
            let Some(mark) = holding.mark.as_ref().filter(|_| !claimed.contains_key(id)) else { continue };
            let is_changing = self.groups.get(id).is_some_and(|state| !self.is_known(state));
            if is_changing || plan::is_unsettled(holding, orders.era, is_replaced(orders, holding)) {
                claimed.insert(*id, mark.volumes.clone());
            }
        }
        if self.claimed.as_ref() != Some(&claimed) {
            self.host.set_claimed(&claimed);
            self.claimed = Some(claimed);
        }
    }

    fn wake(&mut self, at: Instant) {
        self.wake_at = self.wake_at.min(at);
    }

    /// Returns whether the last reading of the disk shows the group as it is.
    fn is_known(&self, group: &Group) -> bool {
        !group.is_changing && group.needs_reading <= self.readings.1
    }

    /// Takes the next steps for a group, and adds its due jobs to `due`.
    fn tend(
        &mut self,
        orders: &Orders,
        id: GroupId,
        state: &mut Group,
        due: &mut Vec<(Instant, GroupId, Job)>,
    ) -> Next {
        if !self.is_known(state) {
            return Next::Tend;
        }
        let (record, now) = (orders.volumes.get(id).map(|volume| &volume.group), Instant::now());
        // The report lets other nodes delete their copies, so an earlier reading is not enough.
        let proves = record.filter(|record| record.awaits_proof()).map(|record| record.entry);
        if proves.is_some() && state.proves != proves {
            (state.proves, state.needs_reading) = (proves, self.readings.0 + 1);
            return Next::Tend;
        }
        let holding = self.holdings.get(&id).cloned().unwrap_or_default();
        let unreadable = self.unreadable.clone().or_else(|| Some(holding.stuck.as_ref()?.problem.clone()));
        let plan = match orders.volumes.get(id) {
            _ if unreadable.is_some() => Plan { lease: state.lease.wish, ..Plan::default() },
            Some(volume) => plan::plan_arrival(orders.cluster, &volume.group, &holding)
                .unwrap_or_else(|| plan::plan_with_folders(self.node, volume, &holding))
                .written_by(orders.cluster),
            None => plan::plan_unknown(&holding, orders.era, is_replaced(orders, &holding)),
        };
        if state.lease.wish != plan.lease && matches!(plan.lease, LeaseWish::Renew(_)) {
            self.ask_at = now;
        }
        state.lease.set_wish(plan.lease);
        let is_open = plan.may_start && state.lease.allows_start(self.host.uptime());
        if state.is_allowed.replace(is_open) != Some(is_open) {
            self.host.allow_starts(id, is_open);
        }
        self.open.remove(&id);
        self.open.extend(record.filter(|_| is_open).map(|record| (id, record.entry)));

        // Another limit ends the backoff after failed pauses.
        let max_pause = orders.volumes.get(id).and_then(|volume| volume.settings.max_pause);
        if std::mem::replace(&mut state.max_pause, max_pause) != max_pause {
            state.runs.retain(|job, run| run.attempt.is_some() || !matches!(job, Job::Standby { .. }));
        }
        state.runs.retain(|job, run| {
            let unwanted = run.attempt.as_ref().filter(|_| !plan.jobs.contains(job));
            unwanted.into_iter().for_each(|attempt| attempt.cancel.cancel());
            run.attempt.is_some() || plan.jobs.contains(job)
        });
        let problem = match self.change(id, state, &plan, record) {
            Progression::Working => return Next::Tend,
            Progression::Stuck(problem) => problem,
            Progression::Complete => {
                let outdated =
                    "it has seen newer orders, from a cluster that was recreated later; let it join that one";
                unreadable.unwrap_or_else(|| if plan.is_outdated { outdated.into() } else { String::new() })
            }
        };
        // Jobs that are ending may still use the same folders.
        if problem.is_empty() && state.runs.keys().all(|job| plan.jobs.contains(job)) {
            for job in &plan.jobs {
                let run = state.runs.entry(*job).or_insert_with(|| Run::new(*job, now));
                let is_needed = record.is_some_and(|record| jobs::is_needed(*job, record, &holding));
                match run.due.filter(|_| is_needed && run.attempt.is_none()) {
                    Some(at) if at <= now => due.push((at, id, *job)),
                    Some(at) => drop(self.alarms.insert((at, id))),
                    None => {}
                }
            }
        }
        // Containers, leases and retries change without any news for this loop.
        let is_calm = problem.is_empty()
            && record.is_some_and(|record| record.phase == Phase::Ready)
            && plan.kills.is_empty()
            && state.failure.is_none()
            && state.lease.is_settled()
            && !state.is_working();
        let is_named = record.is_some_and(|record| record.nodes().contains(&self.node));
        if is_named || holding != Holding::default() {
            let report = match record.filter(|_| problem.is_empty()) {
                Some(record) => {
                    let report = state.report(record, &holding, &plan);
                    VolumeReport { work: self.blocked_work(orders, record).or(report.work), ..report }
                }
                None => VolumeReport { group: id, problem, ..facts(&holding) },
            };
            self.reports.insert(id, plan::for_managers(orders.cluster, report));
        } else {
            self.reports.remove(&id);
        }
        match record.is_some() || self.holdings.contains_key(&id) || state.is_working() {
            true if is_calm => Next::Rest,
            true => Next::Tend,
            false => Next::Forget,
        }
    }

    /// Returns the failure of a move or restore while a container that no manager would stop uses the volumes. The tasks
    /// would stop in vain.
    fn blocked_work(&self, orders: &Orders, record: &VolumeGroup) -> Option<(EntryId, Work)> {
        record.owner.filter(|owner| *owner == self.node)?;
        let has_places = matches!(&record.phase, Phase::Restoring(restore) if !restore.places.is_empty());
        let has_folders = has_places || !orders.volumes.get(record.id)?.in_place.is_empty();
        let began = match &record.phase {
            Phase::Copying(moving) => moving.began,
            // Managers have looked for standalone containers with real volumes.
            Phase::Restoring(restore) if has_folders && !restore.is_filled => restore.began,
            _ => return None,
        };
        for id in self.host.users(&record.volumes) {
            let Some(task) = orders.tasks.get(id).filter(|task| !task.is_standalone()) else {
                let why = format!("container {} uses the volume and belongs to no service", id.short());
                return Some((began, Work::Failed(why)));
            };
            let names = task.spec.volume_names(task.service, task.slot);
            let is_stopped = record.host_path.as_ref().is_some_and(|host| task.spec.reaches(&host.path));
            if has_folders && !is_stopped && !names.iter().any(|name| record.volumes.contains(name)) {
                let why =
                    format!("service {} can write the folder as a path of the host; stop it first", task.spec.name);
                return Some((began, Work::Failed(why)));
            }
        }
        None
    }

    /// Kills containers and changes the disk, as the plan says.
    fn change(&mut self, id: GroupId, state: &mut Group, plan: &Plan, record: Option<&VolumeGroup>) -> Progression {
        let now = Instant::now();
        let must_kill = !plan.kills.is_empty() && !self.host.users(&plan.kills).is_empty();
        if !must_kill && plan.change.is_none() {
            state.waits_since = None;
            // Only transfers need to write the mark now.
            state.failure.take_if(|_| plan.jobs.iter().all(|job| job.receiver().is_none()));
            if let Some((_, retry_at)) = state.failure.as_ref().filter(|(_, retry_at)| now < *retry_at) {
                self.wake(*retry_at);
            }
            return Progression::Complete;
        }
        if let Some((why, retry_at)) = state.failure.clone().filter(|(_, retry_at)| now < *retry_at) {
            self.wake(retry_at);
            return Progression::Stuck(why);
        }
        if must_kill {
            let (host, volumes) = (Arc::clone(&self.host), plan.kills.clone());
            tracing::warn!(group = %id, ?volumes, "killing containers whose volumes are outdated");
            let killing = async move {
                host.kill_users(&volumes).await?;
                // A container that is just starting can only be killed a moment later.
                if !host.users(&volumes).is_empty() {
                    tokio::time::sleep(USERS_PERIOD).await;
                }
                Ok(false)
            };
            self.begin_change(id, state, &[], killing.boxed());
            return Progression::Working;
        }
        let Some(change) = plan.change.clone().filter(|_| !state.is_working()) else { return Progression::Working };
        let volumes = record.map_or(&[][..], |record| &record.volumes[..]);
        if self.changing.values().flatten().any(|name| volumes.contains(name)) {
            return Progression::Working;
        }
        if let Some(user) = change.needs_rest().then(|| self.host.users(volumes)).and_then(|all| all.first().copied()) {
            self.awaits_users = true;
            self.wake(now + USERS_PERIOD);
            // Tasks need a moment to stop, which is not worth a report.
            let is_long = now >= *state.waits_since.get_or_insert(now) + VOLUME_RETRY;
            let problem = format!("waiting for container {} to stop", user.short());
            return if is_long { Progression::Stuck(problem) } else { Progression::Working };
        }
        tracing::info!(group = %id, change = change.verb(), "the node's role for a group of volumes changes");
        (state.waits_since, state.size) = (None, None);
        let host = Arc::clone(&self.host);
        let changing = async move {
            match &change {
                Change::Mark(mark) | Change::Seal(mark) => host.write_mark(mark).await?,
                Change::TakeOver(mark, source) => host.take_over(mark, *source).await?,
                Change::StepDown(mark, leftover) => host.step_down(mark, leftover.clone()).await?,
                Change::KeepCopy => host.keep_copy(id, "this copy may be newer than the data that replaced it").await?,
                Change::Release { removes_data } => {
                    // Without the mark, the host would no longer know the volumes of the lease.
                    host.set_lease(id, None).await?;
                    host.release(id, *removes_data).await?;
                }
            }
            Ok(matches!(change, Change::Seal(_)))
        };
        self.begin_change(id, state, volumes, changing.boxed());
        Progression::Working
    }

    fn begin_change(&mut self, id: GroupId, state: &mut Group, volumes: &[String], call: Changing) {
        state.is_changing = true;
        self.changing.insert(id, volumes.to_vec());
        self.calls.spawn(async move { Ended::Changed(id, caught(call).await.and_then(|result| result)) }.boxed());
    }

    /// Tells each round which groups may still make their copies. No group waits for one that is stuck.
    fn gather_rounds(&mut self, orders: &Orders) {
        let mut expected: BTreeMap<_, BTreeSet<GroupId>> = BTreeMap::new();
        for volume in orders.volumes.iter().filter(|volume| volume.group.owner == Some(self.node)) {
            let group = &volume.group;
            let Some((key, run)) = jobs::round_of(volume).zip(group.backup.running.as_ref()) else { continue };
            let job = Job::BackupCopy { to: run.node, run: run.entry };
            let is_stuck =
                self.reports.get(&group.id).is_some_and(|own| !own.problem.is_empty() || !own.doubt.is_empty());
            let has_ended = self.groups.get(&group.id).is_some_and(|state| state.has_ended(job));
            if group.may_start() && !is_stuck && !has_ended && jobs::is_needed(job, group, &Holding::default()) {
                expected.entry(key).or_default().insert(group.id);
            }
        }
        for (_, round) in self.rounds.extract_if(.., |key, _| !expected.contains_key(key)) {
            round.expect(BTreeSet::new());
        }
        for (key, groups) in expected {
            self.rounds.entry(key).or_default().expect(groups);
        }
    }

    /// Starts jobs, those that have waited longest first, as far as the limit of transfers allows.
    fn start_jobs(&mut self, orders: &Orders, mut due: Vec<(Instant, GroupId, Job)>) {
        due.order();
        for (_, id, job) in due {
            if job.receiver().is_some() && !self.has_room(id, job) {
                continue;
            }
            let Some(mut state) = self.groups.remove(&id) else { continue };
            self.start_job(orders, id, &mut state, job);
            self.groups.insert(id, state);
        }
    }

    fn has_room(&self, id: GroupId, job: Job) -> bool {
        let sends = || {
            let runs = self.groups.iter().flat_map(|(id, group)| group.runs.iter().map(move |run| (*id, run)));
            runs.filter(|(_, (job, run))| job.receiver().is_some() && run.attempt.is_some())
                .map(|(id, (job, _))| (id, *job))
        };
        if sends().any(|(other, sent)| other == id && sent.receiver() == job.receiver()) {
            return false;
        }
        let drafts = || sends().filter(|(_, job)| matches!(job, Job::Draft { .. })).count();
        // The copies of a round wait for each other, so they count once.
        let turn = |(id, job): (GroupId, Job)| match job {
            Job::BackupCopy { run, .. } if !self.rounds.is_empty() => Ok(run),
            other => Err((id, other)),
        };
        let turns: BTreeSet<_> = sends().map(turn).collect();
        match job {
            Job::LastPass { .. } => true,
            // Drafts may take hours, and must not hold up all standbys.
            Job::Draft { .. } if drafts() + 1 >= TRANSFERS_MAX => false,
            _ => turns.len() < TRANSFERS_MAX || turns.contains(&turn((id, job))),
        }
    }

    fn start_job(&mut self, orders: &Orders, id: GroupId, state: &mut Group, job: Job) {
        let Some(volume) = orders.volumes.get(id).filter(|_| !state.is_changing) else { return };
        let mut label = CopyLabel::default();
        if job.receiver().is_some() {
            let clock = *self.shared.volumes.clock.borrow();
            let mark = self.holdings.get(&id).and_then(|holding| holding.mark.clone());
            let Some(((at, heard), mark)) = clock.zip(mark) else { return };
            // The number is on the disk before a copy has it, so that a disk that was rolled back shows a lower one.
            if !std::mem::take(&mut state.has_number) {
                if state.failure.as_ref().is_none_or(|(_, retry_at)| *retry_at <= Instant::now()) {
                    let host = Arc::clone(&self.host);
                    let next = Mark { sent: CopyId { number: mark.sent.number + 1, ..mark.sent }, ..mark };
                    let writing = async move { host.write_mark(&next).await.map(|()| true) };
                    self.begin_change(id, state, &volume.group.volumes, writing.boxed());
                }
                return;
            }
            label = CopyLabel { id: mark.sent, at: at.after(heard.elapsed()), wall: self.clock.wall(), ..label };
        }
        let (sender, progress) = watch::channel(Progress::default());
        let round = jobs::round_of(volume).filter(|_| matches!(job, Job::BackupCopy { .. }));
        let seat = round.and_then(|key| self.rounds.get(&key)?.seat(id));
        let start = Start { host: &self.host, orders: volume, tasks: &orders.tasks, label, level: orders.level };
        let attempt = start.attempt(job, seat, sender);
        self.run_job(id, state, job, attempt, progress);
    }

    fn run_job(
        &mut self,
        id: GroupId,
        state: &mut Group,
        job: Job,
        call: BoxFuture<'static, Ending>,
        progress: watch::Receiver<Progress>,
    ) {
        let (cancel, began) = (CancellationToken::new(), Instant::now());
        let run = state.runs.entry(job).or_insert_with(|| Run::new(job, began));
        run.attempt = Some(Attempt { cancel: cancel.clone(), progress, began });
        // A call that changes the disk must not be dropped.
        let cancel = if job.is_removal() { CancellationToken::new() } else { cancel };
        let running = async move {
            let ending = cancel.run_until_cancelled_owned(caught(call)).await;
            Ended::Job(id, job, ending.map(|ending| ending.unwrap_or_else(|why| Err(TransferError::Failed(why)))))
        };
        self.calls.spawn(running.boxed());
    }

    /// Passes a new lease to the host, or ends the lease.
    fn keep_lease(&mut self, id: GroupId, state: &mut Group) {
        let (wish, lease) = (state.lease.wish, &mut state.lease);
        let until = match wish {
            LeaseWish::Leave => return,
            LeaseWish::End => None,
            LeaseWish::Renew(owned_since) => {
                let (asked, leases) = &*self.shared.volumes.leases.borrow();
                let until = *asked + Duration::from_millis(LEASE_MS);
                if !leases.contains(&Lease { group: id, owned_since }) || until <= self.host.uptime() {
                    return;
                }
                Some(until)
            }
        };
        let retries = lease.retry_at.is_some_and(|at| at <= Instant::now());
        if lease.is_busy || (lease.given == Some(until) && !retries) {
            return;
        }
        (lease.is_busy, lease.given, lease.retry_at) = (true, Some(until), None);
        let host = Arc::clone(&self.host);
        let setting = async move {
            match host.set_lease(id, until).await? {
                false if until.is_some() => Err("this node has no mark for the volumes".to_owned()),
                _ => Ok(until),
            }
        };
        let setting = caught(setting.boxed());
        self.calls.spawn(async move { Ended::Leased(id, wish, setting.await.and_then(|result| result)) }.boxed());
    }

    fn ask_for_leases(&mut self, now: Instant) {
        if !self.active_groups().any(|group| matches!(group.lease.wish, LeaseWish::Renew(_))) {
            return publish(&self.shared.volumes.asks, None);
        }
        if now >= self.ask_at {
            self.ask_at = now + Duration::from_millis(LEASE_RENEWAL_MS);
            self.shared.volumes.asks.send_replace(Some(self.host.uptime()));
        }
        self.wake(self.ask_at);
    }

    /// Reads the disk after each change, and from time to time, because a disk can disappear.
    fn read_disk(&mut self, now: Instant) {
        let (begun, ended) = self.readings;
        if begun > ended {
            return;
        }
        if now < self.read_at && self.active_groups().all(|group| group.needs_reading <= ended) {
            return self.wake(self.read_at);
        }
        (self.readings.0, self.read_at) = (begun + 1, now + DISK_PERIOD);
        let host = Arc::clone(&self.host);
        let reading = caught(async move { host.holdings().await }.boxed());
        self.calls.spawn(async move { Ended::Read(reading.await.and_then(|result| result)) }.boxed());
    }

    fn take(&mut self, ended: Ended) {
        let (now, next_reading) = (Instant::now(), self.readings.0 + 1);
        match ended {
            Ended::Read(result) => {
                let is_first = std::mem::replace(&mut self.readings.1, self.readings.0) == 0;
                let unreadable = result.as_ref().err().map(|why| format!("cannot read the marks of volumes: {why}"));
                if std::mem::replace(&mut self.unreadable, unreadable) != self.unreadable || is_first {
                    self.activate_all();
                }
                if let Ok(holdings) = result {
                    let old = std::mem::replace(&mut self.holdings, holdings);
                    for id in old.keys().chain(self.holdings.keys()).filter(|id| old.get(id) != self.holdings.get(id)) {
                        self.active.insert(*id);
                        self.has_news = true;
                    }
                }
            }
            Ended::Changed(id, result) => {
                self.changing.remove(&id);
                let Some(state) = self.groups.get_mut(&id) else { return };
                if let Err(error) = &result {
                    tracing::warn!(group = %id, error, "cannot change a group of volumes; retrying");
                }
                (state.is_changing, state.needs_reading) = (false, next_reading);
                state.has_number = result == Ok(true);
                state.failure = result.err().map(|why| (why, now + VOLUME_RETRY));
            }
            Ended::Leased(id, wish, answer) => {
                let Some(lease) = self.groups.get_mut(&id).map(|state| &mut state.lease) else { return };
                lease.is_busy = false;
                if lease.wish == wish && lease.given.is_some() {
                    lease.retry_at = answer.is_err().then_some(now + VOLUME_RETRY);
                    lease.answer = Some(answer);
                }
            }
            Ended::Job(id, job, ending) => {
                let every = jobs::interval(self.orders.as_ref().and_then(|orders| orders.volumes.get(id)));
                let Some(state) = self.groups.get_mut(&id) else { return };
                if job.is_removal() || matches!(job, Job::Receive { .. } | Job::Restore { .. }) {
                    state.needs_reading = next_reading;
                }
                match (job, &ending) {
                    (_, Some(Ok(Achieved::Measured(size)))) => state.note_size(*size),
                    (Job::BackupCopy { run, .. }, Some(Ok(Achieved::Copied(copied)))) => {
                        state.hook_error = copied.hook_error.clone().map(|why| (run, why));
                        let folders = Some(copied.folders.clone()).filter(|folders| !folders.is_empty());
                        state.folders =
                            folders.map(|folders| SeenFolders { run, folders, disks: copied.disks.clone() });
                    }
                    (_, Some(Err(error))) => tracing::debug!(group = %id, ?job, %error, "work on volumes failed"),
                    _ => {}
                }
                match ending.zip(state.runs.get_mut(&job)) {
                    Some((ending, run)) => {
                        run.end(job, ending, every, now);
                        if matches!(job, Job::Standby { .. } | Job::BackupCopy { .. }) {
                            state.pause = run.progress.last_pass.or(state.pause);
                        }
                    }
                    None => drop(state.runs.remove(&job)),
                }
            }
            Ended::Refused => {}
        }
    }
}

/// Returns whether a group in the orders has one of the marked volumes.
fn is_replaced(orders: &Orders, holding: &Holding) -> bool {
    let names = holding.mark.as_ref().map_or(&[][..], |mark| &mark.volumes[..]);
    orders.volumes.iter().any(|other| other.group.volumes.iter().any(|name| names.contains(name)))
}

/// The keeper's next step for a group that it has just tended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// The next round tends it again.
    Tend,
    Rest,
    Forget,
}

/// How far a node is with the changes that its plan asks for.
enum Progression {
    Complete,
    Working,
    /// The node cannot go on, for this reason.
    Stuck(String),
}

/// Turns a panic into an error, so that the group does not wait for the call forever.
async fn caught<T>(call: BoxFuture<'static, T>) -> Result<T, String> {
    AssertUnwindSafe(call).catch_unwind().await.map_err(|_| "internal error; see the node's log".to_owned())
}

#[cfg(test)]
mod tests;
