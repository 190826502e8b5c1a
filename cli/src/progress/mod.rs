//! Calculates the progress of a service after a change, from the messages that the managers send. Pure functions: the
//! caller passes the current time, and the result says when to look again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_client::service::{Action, promote_command};
use rswarm_types::TimestampMs;
use rswarm_types::limits::UPDATE_MONITOR_MS;
use rswarm_types::message::StopReason;
use rswarm_types::service::{Service, UpdateState, UpdateStatus};
use rswarm_types::slot_condition::{Condition, Now, SlotCondition, slot_condition};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Dependency, FailureAction, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

use crate::view::{NodeNames, Progress, ServiceView};
use crate::visible::one_line;

mod culprit;
mod dependencies;
mod patience;
mod plain;
mod screen;
mod trouble;
pub mod volume;

pub use dependencies::weigh;
pub use patience::{Outcome, Patience};
pub use plain::Plain;
pub use screen::Screen;

/// The progress of a service at one moment, as the user sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// `overall progress: 2 out of 3 tasks`.
    pub overall: String,
    /// A line for each slot.
    pub bars: Vec<Bar>,
    /// The line `verify: …`, once all tasks are running.
    pub verify: Option<String>,
    /// `overall` says more than a number of tasks, so even a brief output has it.
    pub has_remark: bool,
}

/// The progress of one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bar {
    /// `1/3`, or the node of a global service's task.
    pub name: String,
    /// State of the slot's task, e.g. `running`.
    pub state: String,
    /// Length of the progress bar, from 0 to [`STEPS`].
    pub step: usize,
    /// Why the last task of the slot failed or cannot be placed, in full.
    pub error: String,
}

/// Number of states that a task goes through until it runs.
pub const STEPS: usize = 9;

/// Maximum time to wait until the managers report the end of an update whose tasks are already stable. They monitor the
/// tasks for as long as this command does, so their report comes a little later. Scripts may ask for it right after
/// this command.
const WORD_WITHIN: Duration = Duration::from_secs(10);

/// Maximum number of slots that are shown one by one.
const SLOTS_MAX: usize = 20;

/// Maximum number of slots that a summary names.
const BARS_TOLD: usize = 3;

/// Whether the wait for a service is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The wait continues. Look again at the next message, or at this time.
    Wait(Option<TimestampMs>),
    Converged,
    /// The service has had problems since this time. The cluster continues to try.
    Struggles {
        since: TimestampMs,
        why: String,
    },
    /// The service's tasks wait for its dependencies, and there has been no progress since this time.
    Blocked {
        since: TimestampMs,
        why: String,
    },
    /// The service cannot start without another change.
    Failed(String),
}

/// How far a service must get before a command stops waiting for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Goal {
    /// Each slot's container has started, as for `docker compose up --detach`.
    Started,
    /// Each slot's task is healthy, or has completed.
    Ready,
    /// The tasks without a health check have also run this long. Only for a project's service that asks for no more.
    Settled(Duration),
    /// The tasks have also outlasted the monitor period.
    #[default]
    Stable,
}

/// Follows one service while a command waits for it.
#[derive(Clone, Debug, Default)]
pub struct Tracker {
    goal: Goal,
    /// The latest message from the managers.
    present: Progress,
    /// Ended tasks that the managers no longer report, because they keep only a few per slot. Repeated failures can
    /// only be detected with these tasks.
    ended: Vec<Task>,
    /// Number of tasks in their desired state, and the time when this number last changed.
    good: Option<(u64, TimestampMs)>,
    /// Time since when all tasks have been running.
    stable_since: Option<TimestampMs>,
    /// Time of the first check.
    first_look: Option<TimestampMs>,
    /// The service's version after the command's change. If the command does not know it, the version in the first
    /// message.
    version: Option<u64>,
    /// The command has changed the service's spec.
    has_changed: bool,
    /// The spec of that version. `None` if managers rolled it back before the first message.
    asked: Option<Arc<ServiceSpec>>,
    /// Whether the managers started a rollback during the wait.
    was_rolled_back: bool,
    /// The service was meant to run at an earlier look, so a stop since then makes the wait fail.
    was_started: bool,
    /// An earlier look has found a run that the command itself has started.
    has_own_run: bool,
    /// Whether the wait has seen an unfinished update with canaries.
    has_seen_canaries: bool,
    /// Error message for an automatic rollback, with its reason.
    undone: Option<String>,
}

impl Frame {
    /// Summarizes the service's state: `1 out of 2 tasks, 2/2: preparing`.
    pub fn summary(&self) -> String {
        let Some((_, overall)) = self.overall.split_once(" progress: ") else {
            return "the managers have not answered yet".into();
        };
        if self.verify.is_some() {
            return format!("{overall} running; checking that they are stable");
        }
        let on_their_way = self.bars.iter().filter(|bar| bar.step < STEPS).take(BARS_TOLD);
        let told = on_their_way.map(|bar| format!(", {}: {}", bar.name, bar.state));
        format!("{overall}{}", told.collect::<String>())
    }
}

impl Tracker {
    /// Creates a tracker for a command's change. `version` is the service's version after it, or `None` if the command
    /// did not change the service.
    pub fn after(version: Option<u64>) -> Self {
        Self { version, has_changed: version.is_some(), ..Self::default() }
    }

    pub fn until(self, goal: Goal) -> Self {
        Self { goal, ..self }
    }

    /// Returns the service from the last message.
    pub fn service(&self) -> Option<&ServiceView> {
        self.present.service.as_ref()
    }

    /// Returns the service's dependencies.
    pub fn dependencies(&self) -> &[Dependency] {
        self.service().map_or(&[], |view| &view.service.spec.depends_on)
    }

    /// Returns whether any task of the service is running.
    pub fn is_running(&self) -> bool {
        self.present.tasks.iter().any(|task| task.is_live() && task.status.state == TaskState::Running)
    }

    /// Processes a message of the managers.
    pub fn take(&mut self, mut progress: Progress) {
        make_plain(&mut progress);
        if let (None, Some(ServiceView { service, .. })) = (&self.present.service, &progress.service) {
            let version = *self.version.get_or_insert(service.meta.version);
            let is_asked = service.meta.version <= version;
            self.asked = if is_asked { Some(Arc::clone(&service.spec)) } else { service.previous.clone() };
        }
        let before = std::mem::replace(&mut self.present, progress).tasks;
        let is_kept = |task: &Task| self.present.tasks.iter().any(|other| other.id == task.id);
        let forgotten = before.into_iter().filter(|task| trouble::ended(task) && !is_kept(task));
        // The tracker's copy of a deleted task may still say that it should run, and would then hide its successor.
        self.ended.extend(forgotten.map(|task| Task { desired: DesiredState::Shutdown, ..task }));
    }

    /// Returns whether a later change replaced the tasks that the command asked for.
    fn is_replaced(&self, service: &Service) -> bool {
        let is_changed = self.version.is_some_and(|version| version < service.meta.version);
        let has_same_tasks = |asked: &Arc<ServiceSpec>| {
            let spec = &service.spec;
            // A deploy keeps the lists of ports that its files lack.
            let endpoint =
                rswarm_types::spec::EndpointSpec { access: spec.endpoint.access.clone(), ..asked.endpoint.clone() };
            (&asked.task, asked.mode_after(Some(spec)), &endpoint) == (&spec.task, spec.mode, &spec.endpoint)
        };
        is_changed && !self.asked.as_ref().is_some_and(has_same_tasks)
    }

    /// Returns whether the command only starts tasks of the present version, so that an earlier pause is not its failure.
    fn only_starts(&self, service: &Service) -> bool {
        let mut live = self.present.tasks.iter().filter(|task| task.is_live());
        !self.has_changed && self.goal != Goal::Stable && live.all(|task| task.spec_version == service.spec_version)
    }

    /// Returns the progress of the service at `now`, and whether the wait for it is over.
    pub fn look(&mut self, nodes: &NodeNames, now: TimestampMs) -> (Frame, Verdict) {
        let Some(view) = self.present.service.as_ref().filter(|view| !view.service.removing) else {
            let gone = "the service was removed before it was running".to_owned();
            return (Frame::default(), Verdict::Failed(gone));
        };
        let is_stopped = view.service.is_stopped();
        self.was_started |= !is_stopped;
        if is_stopped && self.was_started {
            return (Frame::default(), Verdict::Failed("the service was stopped before it was running".into()));
        }
        if is_stopped {
            return (Frame { overall: "overall progress: stopped".into(), ..Frame::default() }, Verdict::Converged);
        }
        // A run that the schedule or an earlier command has started says nothing about this change.
        self.has_own_run |= self.version == Some(view.service.spec_version) && !view.service.is_idle_job();
        if view.service.spec.schedule.is_some() && self.has_changed && !self.has_own_run {
            return (Frame { overall: "job progress: scheduled".into(), ..Frame::default() }, Verdict::Converged);
        }
        let mut slots = slots(view, &self.present.tasks, &self.ended, now);
        if self.goal == Goal::Started {
            let started =
                self.present.tasks.iter().filter(|task| is_present(&view.service, task) && task.has_completed_start());
            for task in started {
                slots.entry(task.slot).and_modify(|slot| slot.is_good = true);
            }
        }
        let total = total(view, &slots);
        let good = slots.values().filter(|slot| slot.is_good).count() as u64;
        let mut frame = Frame {
            overall: match view.service.spec.mode.is_job() {
                true => format!("job progress: {good} out of {total} complete"),
                false if view.service.canary().is_some() => format!("overall progress: {good} out of {total} canaries"),
                false => format!("overall progress: {good} out of {total} tasks"),
            },
            bars: bars(view, &slots, total, nodes),
            ..Frame::default()
        };
        let mut old = self.present.tasks.iter().filter(|task| task.is_live());
        if let Some(task) = old.find(|task| task.stop_reason() == StopReason::WaitsForImage) {
            frame.overall = format!("{}; {} {}", frame.overall, task.short_name(), task.desired_reason);
        }
        if self.is_replaced(&view.service) {
            match rolled_back(&view.service, self.version) {
                Some(status) => {
                    self.undone.get_or_insert_with(|| trouble::undone(status, &self.present.tasks));
                }
                None => {
                    let why = self.undone.clone().unwrap_or_else(|| trouble::replaced(view));
                    return (frame, Verdict::Failed(why));
                }
            }
        }
        if let Some(status) = &view.service.update {
            match status.state {
                UpdateState::RollbackStarted => {
                    self.was_rolled_back = true;
                    frame.overall = format!("overall progress: rolling back update: {good} out of {total} tasks");
                }
                UpdateState::Paused | UpdateState::RollbackPaused if self.only_starts(&view.service) => {}
                UpdateState::Paused | UpdateState::RollbackPaused => {
                    self.stable_since = None;
                    return (frame, Verdict::Failed(trouble::paused(view, status, &self.present.tasks)));
                }
                UpdateState::RollbackCompleted => {
                    if let Some(why) = &self.undone {
                        return (frame, Verdict::Failed(why.clone()));
                    }
                }
                UpdateState::Updating => self.has_seen_canaries |= status.trial.is_some(),
                UpdateState::Completed => {}
            }
        }
        let since = self.good.filter(|(count, _)| *count == good).map_or(now, |(_, since)| since);
        self.good = Some((good, since));
        let is_first = self.first_look.is_none();
        let first_look = *self.first_look.get_or_insert(now);
        if good != total {
            self.stable_since = None;
            return (frame, self.missing(view, &slots, since, now));
        }
        if matches!(self.goal, Goal::Started | Goal::Ready) && self.undone.is_none() {
            return (frame, Verdict::Converged);
        }
        if let Some((canary, trial)) = view.service.trial()
            && let Some(status) = &view.service.update
            && (canary.duration.is_some() || trial.since == TimestampMs(0))
        {
            self.stable_since = None;
            frame.overall = format!("overall progress: {}", status.message);
            return (frame, Verdict::Wait(None));
        }
        // If all tasks were already running at the first look, their monitor period began when they started. If the
        // placement has changed, it begins now, because the managers may still move the tasks.
        let is_placed_anew = self.version == Some(view.service.meta.version)
            && view.service.previous.as_ref().is_some_and(|old| old.task.placement != view.service.spec.task.placement);
        let came_up =
            || slots.values().map(|slot| slot.task.status.at).max().filter(|at| at.0 > 0).map_or(now, |at| at.min(now));
        let since = *self.stable_since.get_or_insert_with(|| if is_first && !is_placed_anew { came_up() } else { now });
        // After a scale to 0, the next command may need the data, so a task that still runs gets the monitor period too.
        let is_empty = total == 0 && self.present.tasks.iter().all(|task| task.status.state != TaskState::Running);
        let is_proven = |slot: &SlotView<'_>| slot.task.status.is_checked || slot.condition == Condition::Done;
        let is_old = |task: &Task| task.status.state == TaskState::Running && !is_present(&view.service, task);
        let brief =
            self.brief_watch(&view.service.spec).filter(|_| total > 0 && !self.present.tasks.iter().any(is_old));
        let watched_until = since.after(match brief {
            _ if is_empty => Duration::ZERO,
            Some(_) if !is_placed_anew && slots.values().all(is_proven) => Duration::ZERO,
            Some(time) => time,
            None => self.monitor(&view.service.spec),
        });
        // Canaries without a time limit wait for a person, so the command ends as soon as they are stable.
        let awaits_promotion = view.service.canary().is_some();
        let until = match is_being_updated(&view.service) && !awaits_promotion && brief.is_none() {
            true => watched_until.max(first_look).after(WORD_WITHIN),
            false => watched_until,
        };
        if until <= now {
            if let Some(why) = &self.undone {
                return (frame, Verdict::Failed(why.clone()));
            }
            if awaits_promotion {
                let name = &view.service.spec.name;
                let [on, back] = [promote_command(name), Action::Rollback(0).command(name)];
                frame.overall = format!("overall progress: the canaries run; go on with: {on}, or back with: {back}");
                frame.has_remark = true;
                return (frame, Verdict::Converged);
            }
            let trial = view.service.update.as_ref().and_then(|status| status.trial);
            if let Some(trial) = trial.filter(|_| self.has_seen_canaries) {
                frame.overall = format!("{}; {}", frame.overall, trial.evidence());
                frame.has_remark = true;
            }
            if total == 0 && view.service.spec.mode == ServiceMode::Global {
                frame.overall.push_str(", because no available node meets the service's constraints");
                frame.has_remark = true;
            }
            frame.verify = Some(format!("verify: Service {} converged", view.service.id));
            return (frame, Verdict::Converged);
        }
        let left = watched_until.since(now).max(Duration::from_millis(1));
        frame.verify = Some(countdown(left));
        // Look again when the number of seconds changes.
        let next = Duration::from_millis(u64::try_from(left.as_millis() % 1_000).unwrap_or(0).max(1));
        (frame, Verdict::Wait(Some(now.after(next))))
    }

    /// Returns the verdict on a service that lacks tasks. Their number has not changed since `since`.
    fn missing(
        &self,
        view: &ServiceView,
        slots: &BTreeMap<Slot, SlotView<'_>>,
        since: TimestampMs,
        now: TimestampMs,
    ) -> Verdict {
        let tasks: Vec<&Task> = self.ended.iter().chain(&self.present.tasks).collect();
        if let Some(task) = tasks.iter().find(|task| view.service.spec.is_one_off() && task.status.state.is_terminal())
        {
            return Verdict::Failed(task.status.error.clone());
        }
        let verdict = trouble::gated(&tasks, since)
            .or_else(|| trouble::of(view, slots, &tasks, now))
            .or_else(|| trouble::blocked(view, &tasks, since))
            .or_else(|| trouble::held(slots, &tasks, since))
            .or_else(|| trouble::idle(view, slots, &tasks, since, now));
        match (verdict, &self.undone) {
            (Some(Verdict::Struggles { since, why }), Some(undone)) => {
                Verdict::Struggles { since, why: format!("{undone}\n       {why}") }
            }
            (verdict, _) => verdict.unwrap_or(Verdict::Wait(None)),
        }
    }

    /// Returns the time for [`Goal::Settled`], unless the managers' verdict on the update matters.
    fn brief_watch(&self, spec: &ServiceSpec) -> Option<Duration> {
        let Goal::Settled(time) = self.goal else { return None };
        let is_judged =
            spec.canary.is_some() || spec.update.is_some_and(|own| own.failure_action == FailureAction::Rollback);
        let is_plain = spec.is_compose() && self.monitor(spec) == Duration::from_millis(UPDATE_MONITOR_MS);
        (is_plain && !is_judged && self.undone.is_none()).then_some(time)
    }

    /// Returns how long the tasks must run before they count as stable.
    fn monitor(&self, spec: &ServiceSpec) -> Duration {
        match (spec.update, spec.rollback, self.was_rolled_back) {
            _ if spec.mode.is_job() => Duration::ZERO,
            (_, Some(config), true) | (Some(config), _, false) => config.monitor,
            _ => Duration::from_millis(UPDATE_MONITOR_MS),
        }
    }
}

/// Puts the messages of nodes and managers on one line each, without control characters.
fn make_plain(progress: &mut Progress) {
    for task in &mut progress.tasks {
        for text in [&mut task.status.error, &mut task.status.message, &mut task.desired_reason] {
            *text = one_line(text);
        }
    }
    if let Some(status) = progress.service.as_mut().and_then(|view| view.service.update.as_mut()) {
        status.message = one_line(&status.message);
    }
}

fn countdown(left: Duration) -> String {
    let seconds = left.as_millis().div_ceil(1_000);
    let unit = if seconds == 1 { "second" } else { "seconds" };
    format!("verify: Waiting {seconds} {unit} to verify that tasks are stable...")
}

fn is_being_updated(service: &Service) -> bool {
    let state = service.update.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted))
}

/// Returns the status of an automatic rollback that happened after this version of the service.
fn rolled_back(service: &Service, version: Option<u64>) -> Option<&UpdateStatus> {
    let is_later = version.is_some_and(|version| version < service.spec_version);
    service.update.as_ref().filter(|status| is_later && status.is_automatic_rollback())
}

/// The verdict on a slot's tasks with the current spec, and whether the slot is in its desired state.
struct SlotView<'a> {
    task: &'a Task,
    condition: Condition,
    /// The tasks that have failed in a row, the newest first.
    failures: Vec<&'a Task>,
    is_good: bool,
    /// Error of the slot's newest failed task.
    error: &'a str,
}

/// Returns whether a task has the current spec, and no restart replaces it.
fn is_present(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version && !service.has_restarted_since(task)
}

/// Returns the slots that have a task with the current spec. `forgotten` are the tasks that managers no longer report.
fn slots<'a>(
    view: &ServiceView,
    tasks: &'a [Task],
    forgotten: &'a [Task],
    now: TimestampMs,
) -> BTreeMap<Slot, SlotView<'a>> {
    let mut histories: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| is_present(&view.service, task)) {
        histories.entry(task.slot).or_default().push(task);
    }
    for task in forgotten.iter().filter(|task| is_present(&view.service, task)) {
        histories.entry(task.slot).and_modify(|history| history.push(task));
    }
    let judge = |(slot, history): (Slot, Vec<&'a Task>)| {
        let verdict = slot_condition(&view.service, history.iter().copied(), Now::Wall(now))?;
        let (is_running, is_done) = (verdict.is_running(), verdict.condition == Condition::Done);
        let failed = history.into_iter().filter(|task| !task.status.error.is_empty() && !is_running && !is_done);
        let error = failed.max_by_key(|task| (task.created, task.id)).map_or("", |task| &task.status.error);
        let SlotCondition { condition, task, failures, .. } = verdict;
        let is_good = is_done || is_running && !task.spec.mode.is_job();
        Some((slot, SlotView { task, condition, failures, is_good, error }))
    };
    let mut slots: BTreeMap<Slot, SlotView<'a>> = histories.into_iter().filter_map(judge).collect_tree();
    if let ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { completions: replicas, .. } =
        view.service.spec.mode
    {
        // After scaling down, ignore surplus slots that are stopping. The managers choose which slots to stop, so these
        // need not be the ones with the highest numbers.
        let extra = slots.len().saturating_sub(usize::try_from(replicas).unwrap_or(usize::MAX));
        let leaving = slots.iter().filter(|(_, slot)| slot.task.desired > DesiredState::Running);
        let leaving: Vec<Slot> = leaving.map(|(slot, _)| *slot).take(extra).collect();
        leaving.iter().for_each(|slot| {
            slots.remove(slot);
        });
    } else {
        // Ignore nodes on which tasks are only stopping, for example drained nodes, and nodes that are down.
        slots.retain(|_, slot| {
            let has_failed = view.service.spec.mode.is_job() && slot.task.status.state == TaskState::Failed;
            let is_wanted = slot.task.desired <= DesiredState::Running;
            is_wanted && slot.condition != Condition::Unknown || slot.is_good || has_failed
        });
    }
    slots
}

/// Returns the number of tasks that the service should have.
fn total(view: &ServiceView, slots: &BTreeMap<Slot, SlotView<'_>>) -> u64 {
    match view.service.spec.mode {
        // A service with a schedule has no tasks before its first run.
        _ if view.service.is_idle_job() => 0,
        ServiceMode::Replicated { replicas } => view.service.canary().map_or(replicas, |canary| canary.count(replicas)),
        ServiceMode::ReplicatedJob { completions, .. } => completions,
        ServiceMode::Global => view.desired.max(slots.len() as u64),
        ServiceMode::GlobalJob => view.completed + view.desired,
    }
}

fn bars(view: &ServiceView, slots: &BTreeMap<Slot, SlotView<'_>>, total: u64, nodes: &NodeNames) -> Vec<Bar> {
    let bar = |name: String, slot: &SlotView<'_>| {
        let state = match (slot.is_good, slot.task.desired) {
            (false, DesiredState::Ready) if slot.task.status.state == TaskState::Ready => "ready".to_owned(),
            _ => slot.task.status.state.to_string(),
        };
        Bar { name, state, step: step(slot.task.status.state), error: slot.error.to_owned() }
    };
    match view.service.spec.mode {
        ServiceMode::Replicated { .. } | ServiceMode::ReplicatedJob { .. } => numbers(slots.keys(), total)
            .zip(slots.values())
            .map(|(n, slot)| bar(format!("{n}/{total}"), slot))
            .collect(),
        ServiceMode::Global | ServiceMode::GlobalJob => slots
            .values()
            .map(|slot| {
                let name = slot.task.node.map(|id| nodes.get(&id).map_or_else(|| id.short(), |name| one_line(name)));
                bar(name.unwrap_or_default(), slot)
            })
            .collect(),
    }
}

/// Returns the number to show for each slot, from 1 to `total`. After scaling down, a slot with a higher number may
/// remain. It gets a free number, because `5/3` would look like a mistake.
fn numbers<'a>(slots: impl Iterator<Item = &'a Slot> + Clone, total: u64) -> impl Iterator<Item = u64> {
    let number = |slot: &Slot| if let Slot::Number(number) = slot { *number } else { 0 };
    let own: BTreeSet<u64> = slots.clone().map(number).filter(|number| *number <= total).collect_tree();
    let mut free = (1..=total).filter(|number| !own.contains(number)).collect::<Vec<_>>().into_iter();
    slots.map(number).map(move |number| if number <= total { number } else { free.next().unwrap_or(number) })
}

fn step(state: TaskState) -> usize {
    match state {
        TaskState::New => 1,
        TaskState::Pending => 2,
        TaskState::Assigned => 3,
        TaskState::Accepted => 4,
        TaskState::Preparing => 5,
        TaskState::Ready => 6,
        TaskState::Starting => 7,
        TaskState::Running | TaskState::Complete => STEPS,
        TaskState::Shutdown | TaskState::Failed | TaskState::Rejected | TaskState::Orphaned => 0,
    }
}

#[cfg(test)]
mod tests;
