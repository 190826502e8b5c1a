//! Performs rolling updates: selects the slots to replace, detects failures, and updates the status of the service.
//!
//! The progress is derived from the service's tasks. The state only stores the result and the failed slots, because the
//! tasks of these slots may be removed before the update ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rswarm_store::{ImageWait, State};
use rswarm_types::TimestampMs;
use rswarm_types::command::Change;
use rswarm_types::limits::DEPLOY_DEADLINE_MS;
use rswarm_types::message::{BY_ROLLBACK, BY_UPDATE, Reason, StopReason, TaskFailure, WAITS_FOR_IMAGE, due_to_task};
use rswarm_types::parse::format_duration;
use rswarm_types::service::{Service, SlotFailure, UpdateState, UpdateStatus};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{FailureAction, UpdateConfig, UpdateOrder};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};

use super::proposal::{Birth, Proposal};
use super::restart::{self, Verdict};
use super::slots::{SlotView, TaskView};

/// Time for which a new version must run before an update stops more old tasks. A slot takes only about 0.1 s, so a
/// program that exits after reading its configuration would otherwise replace many of them before its first failure.
const FIRST_RUN: Duration = Duration::from_secs(1);

/// Returns when the version of an unfinished update has run for [`FIRST_RUN`], or for a shorter monitoring period.
/// `None`: it has done so, or none of its tasks has started.
pub(super) fn first_run_end(p: &Proposal<'_>, service: &Service) -> Option<TimestampMs> {
    if matches!(service.update.as_ref()?.state, UpdateState::Completed | UpdateState::RollbackCompleted) {
        return None;
    }
    let tasks = p.state.tasks_of_service(service.id).filter(|task| task.spec_version == service.spec_version);
    let first = tasks.map(|task| task.running_since).filter(|at| *at > TimestampMs(0)).min()?;
    Some(first.after(FIRST_RUN.min(service.rollout().monitor))).filter(|end| *end > p.now)
}

/// Returns the reason for stopping the old task of an updated slot.
pub(super) fn reason(service: &Service) -> Reason {
    StopReason::Replaced.with(if service.is_rollback() { BY_ROLLBACK } else { BY_UPDATE })
}

/// Returns the reason why a running task is not replaced yet, if that is its successor's image.
pub fn image_remark(state: &State, task: &Task) -> Option<Reason> {
    Some(StopReason::WaitsForImage.with(match state.image_wait(task)? {
        ImageWait::Downloads(error) if error.is_empty() => WAITS_FOR_IMAGE.to_owned(),
        ImageWait::Downloads(error) => format!("{WAITS_FOR_IMAGE}; retrying after: {error}"),
        ImageWait::Failed(why) => format!("{WAITS_FOR_IMAGE}; {why}"),
    }))
}

/// Returns why the running task of a slot must stay.
fn image_wait(p: &Proposal<'_>, slot: &SlotView<'_>) -> Option<ImageWait> {
    slot.live().find_map(|view| p.state.image_wait(view.task))
}

/// Continues the update of a service.
pub(super) fn roll(p: &mut Proposal<'_>, service: &Service, slots: &mut [SlotView<'_>]) {
    let status = service.update.as_ref();
    if status.is_some_and(|status| matches!(status.state, UpdateState::Paused | UpdateState::RollbackPaused)) {
        return;
    }
    let in_progress = status.filter(|s| matches!(s.state, UpdateState::Updating | UpdateState::RollbackStarted));
    let mut rollout = Rollout::of(service);
    let stack = service.spec.stack().filter(|_| service.spec.runs_to_an_end());
    rollout.is_awaited = stack.is_some_and(|stack| p.state.awaited_jobs(stack).contains(&service.spec.name));
    rollout.excuse_unplaced(slots);
    // Nobody watches an automatic update.
    if service.is_auto_updated() {
        rollout.config.failure_action = FailureAction::Rollback;
        if rollout.config.progress_deadline.is_zero() {
            rollout.config.progress_deadline = Duration::from_millis(DEPLOY_DEADLINE_MS);
        }
    }
    if let Some(status) = in_progress.filter(|_| service.canary().is_some()) {
        // Any failure of a canary ends the update, and no old task is replaced before the promotion.
        rollout.config.monitor = Duration::MAX;
        rollout.config.failure_action = FailureAction::Rollback;
        if let Some(reason) = rollout.note_failures(p, slots) {
            rollout.give_up(p, status, &reason);
        }
        return;
    }
    let mut has_news = false;
    if let Some(status) = in_progress {
        let failure = rollout.note_failures(p, slots);
        has_news = failure.is_some();
        if let Some(reason) = failure
            && rollout.is_over_the_limit(slots)
        {
            rollout.give_up(p, status, &reason);
            return;
        }
    }
    let is_outdated = rollout.replace_outdated(p, slots);
    let Some(status) = in_progress else { return };
    if let Some(done) = rollout.completed(p, status, slots).filter(|_| !is_outdated) {
        rollout.set_status(p, done);
    } else if has_news {
        rollout.set_status(p, status.clone());
    }
}

/// An update or a rollback of a service.
pub(super) struct Rollout<'a> {
    service: &'a Service,
    config: UpdateConfig,
    is_rollback: bool,
    /// Cluster time at which the update was started or resumed. Earlier failures do not count.
    started: TimestampMs,
    /// Slots that have failed since then, with the cluster time of the failure.
    failed: BTreeMap<Slot, TimestampMs>,
    /// Slots whose new task finds no node, although the update is not to blame. They hold up nothing.
    excused: BTreeSet<Slot>,
    /// Other services wait until this one has completed.
    is_awaited: bool,
}

impl<'a> Rollout<'a> {
    pub fn of(service: &'a Service) -> Self {
        let (is_rollback, config) = (service.is_rollback(), service.rollout());
        let status = service.update.as_ref();
        let failures = status.into_iter().flat_map(|status| &status.failures);
        Self {
            service,
            config,
            is_rollback,
            started: status.map(|status| status.started).unwrap_or_default(),
            failed: failures.map(|failure| (failure.slot, failure.at)).collect(),
            excused: BTreeSet::new(),
            is_awaited: false,
        }
    }

    /// Returns the rules for moving tasks to other nodes. They are those of updates, even after a rollback.
    pub fn of_moves(service: &'a Service) -> Self {
        Self { config: service.spec.update.unwrap_or_default(), ..Self::of(service) }
    }

    /// Returns whether a new task starts before the old one stops. Two tasks of a slot must not write to the same data.
    pub fn starts_first(&self) -> bool {
        self.config.order == UpdateOrder::StartFirst && !self.service.spec.writes_data()
    }

    /// Returns the pause after each slot.
    pub fn delay(&self) -> Duration {
        self.config.delay
    }

    /// Returns the maximum number of slots to update at the same time.
    pub fn parallelism(&self) -> usize {
        match usize::try_from(self.config.parallelism) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(parallelism) => parallelism,
        }
    }

    fn is_current(&self, view: &TaskView<'_>) -> bool {
        view.task.spec_version == self.service.spec_version
    }

    /// Excuses as many waiting slots as had no node before the update. They need not be the same ones, because a
    /// waiting slot may take the room that an old task leaves.
    fn excuse_unplaced(&mut self, slots: &[SlotView<'_>]) {
        let Some(placed) = self.service.update.as_ref().and_then(|status| status.placed) else { return };
        let wanted = || slots.iter().filter(|slot| slot.is_wanted && slot.can_fill);
        let count = wanted().count().saturating_sub(usize::try_from(placed).unwrap_or(usize::MAX));
        // A slot whose old task has not ended yet may get that task's room.
        let waits = |slot: &&SlotView<'_>| {
            let is_waiting = |view: &TaskView<'_>| self.is_current(view) && view.task.is_unplaced();
            slot.live().any(is_waiting) && slot.views.iter().all(|view| is_waiting(view) || view.is_finished())
        };
        // If nothing runs, the update itself may be the reason.
        if count > 0 && wanted().any(|slot| slot.live().any(TaskView::is_running)) {
            self.excused = wanted().filter(waits).take(count).map(|slot| slot.slot).collect();
        }
    }

    /// Adds the slots that have failed since the last pass. Returns the reason for the earliest of these failures.
    fn note_failures(&mut self, p: &mut Proposal<'_>, slots: &[SlotView<'_>]) -> Option<String> {
        let mut news: Vec<(TimestampMs, Slot, String)> = Vec::new();
        for slot in slots.iter().filter(|slot| !self.failed.contains_key(&slot.slot)) {
            let failure = self.early_end(p, slot).or_else(|| self.missed_deadline(p, slot));
            let failure = failure.or_else(|| self.missing_image(p, slot));
            news.extend(failure.map(|(at, reason)| (at, slot.slot, reason)));
        }
        self.failed.extend(news.iter().map(|(at, slot, _)| (*slot, *at)));
        news.into_iter().min().map(|(.., reason)| reason)
    }

    /// Returns the failure of a slot whose new task ended by itself during the monitoring period.
    fn early_end(&self, p: &Proposal<'_>, slot: &SlotView<'_>) -> Option<(TimestampMs, String)> {
        // A task that ended before it could take over from the old one has failed, however long it ran.
        let is_taken_over = slot.live().all(|view| self.is_current(view));
        let is_failure = |view: &&TaskView<'_>| {
            let Task { status: end, running_since, .. } = &**view.task;
            self.is_current(view)
                && view.ended_by_itself()
                && end.failure() != TaskFailure::HostRestarted
                && !self.is_finished_run(view)
                && !self.moves_on(p, slot, view)
                && end.applied > self.started
                && (!view.task.has_run() || !is_taken_over || end.applied.since(*running_since) <= self.config.monitor)
        };
        let first =
            slot.views.iter().filter(is_failure).map(|view| view.task).min_by_key(|task| task.status.applied)?;
        Some((first.status.applied, due_to_task(first.id)))
    }

    /// Returns the failure of a slot whose new task did not start in time.
    fn missed_deadline(&self, p: &mut Proposal<'_>, slot: &SlotView<'_>) -> Option<(TimestampMs, String)> {
        let deadline = self.config.progress_deadline;
        let is_on_its_way = |view: &&TaskView<'_>| self.is_current(view) && view.task.running_since == TimestampMs(0);
        let task =
            slot.live().find(is_on_its_way).filter(|_| !deadline.is_zero() && !self.excused.contains(&slot.slot))?.task;
        let due = task.created.max(task.start_after).max(self.started).after(deadline);
        if due > p.now {
            p.wake(due);
            return None;
        }
        let limit = format_duration(deadline);
        Some((due, format!("due to its progress deadline of {limit}, missed by task {}", task.id)))
    }

    /// Returns the failure of a slot whose node cannot get the new image, or not in time. Its old task still runs.
    fn missing_image(&self, p: &mut Proposal<'_>, slot: &SlotView<'_>) -> Option<(TimestampMs, String)> {
        // The canaries' own tasks decide about a trial.
        let wait = image_wait(p, slot).filter(|_| self.must_replace(slot) && self.service.canary().is_none())?;
        let images = Vec::from_iter(self.service.spec.task.container.images().map(String::as_str));
        let (deadline, image) = (self.config.progress_deadline, images.join(" or "));
        let due = self.started.after(deadline);
        match wait {
            ImageWait::Failed(why) => Some((p.now, format!("because {why}"))),
            ImageWait::Downloads(_) if deadline.is_zero() => None,
            ImageWait::Downloads(_) if due > p.now => {
                p.wake(due);
                None
            }
            ImageWait::Downloads(_) => {
                let limit = format_duration(deadline);
                Some((due, format!("due to its progress deadline of {limit}, missed by the download of {image}")))
            }
        }
    }

    fn is_over_the_limit(&self, slots: &[SlotView<'_>]) -> bool {
        let wanted = || slots.iter().filter(|slot| slot.is_wanted);
        let failed = wanted().filter(|slot| self.failed.contains_key(&slot.slot)).count();
        self.config.failure_action != FailureAction::Continue
            && self.config.max_failure_ratio.is_exceeded(failed, wanted().count())
    }

    fn give_up(&self, p: &mut Proposal<'_>, status: &UpdateStatus, reason: &str) {
        let Service { id, meta, .. } = self.service;
        if self.config.failure_action == FailureAction::Rollback && !self.is_rollback {
            p.push(Change::RollBack { service: *id, version: meta.version, reason: reason.to_owned() });
            return;
        }
        let (state, word) =
            if self.is_rollback { (UpdateState::RollbackPaused, "rollback") } else { (UpdateState::Paused, "update") };
        self.set_status(p, status.after(state, format!("{word} paused {reason}")));
    }

    /// Replaces as many outdated slots as the update allows now. Returns whether there are more outdated slots that
    /// have not failed.
    fn replace_outdated(&self, p: &mut Proposal<'_>, slots: &mut [SlotView<'_>]) -> bool {
        let mut is_left = false;
        // Update the first replica of a stateful service last, because it often leads the others.
        let is_stateful = self.service.spec.is_stateful;
        let turn = |at: usize| if is_stateful { slots.len() - at } else { at };
        let mut candidates: Vec<(bool, bool, usize, usize)> = Vec::new();
        let mut moving_on = Vec::new();
        for (at, slot) in slots.iter().enumerate() {
            if !self.must_replace(slot) {
                continue;
            }
            let has_failed = self.failed.contains_key(&slot.slot);
            is_left |= !has_failed;
            if has_failed && image_wait(p, slot).is_some() {
                continue;
            }
            match self.next_try(p, slot) {
                // The slot already counts as being updated, so it must not wait for its own turn to end.
                Some(due) if due <= p.now && slot.last().is_some_and(|last| self.moves_on(p, slot, last)) => {
                    moving_on.push((at, has_failed));
                }
                // First replace slots that are not running, and last those that have failed.
                Some(due) if due <= p.now => {
                    candidates.push((has_failed, slot.live().any(TaskView::is_running), turn(at), at));
                }
                Some(due) => p.wake(due),
                None => {}
            }
        }
        for (at, has_failed) in moving_on {
            self.replace(p, &mut slots[at], has_failed, &reason(self.service));
        }
        if candidates.is_empty() {
            return is_left;
        }
        candidates.order();
        let busy = slots.iter().filter(|slot| slot.is_wanted && self.is_busy(p, slot)).count();
        // The replicas of a stateful service may need each other, so never stop a second one.
        let is_down = |slot: &SlotView<'_>| {
            let is_awaited = slot.is_wanted && !self.failed.contains_key(&slot.slot);
            is_awaited && !slot.live().any(TaskView::is_running)
        };
        let is_one_down = is_stateful && slots.iter().any(is_down);
        let first_run = first_run_end(p, self.service);
        if let Some(end) = first_run {
            p.wake(end);
        }
        let may_stop = !is_one_down && first_run.is_none();
        // While the first downloads last, a task that has crashed returns sooner with its old image.
        let is_early = p.is_halted
            && (slots.iter().any(|slot| matches!(image_wait(p, slot), Some(ImageWait::Downloads(_))))
                || super::heal::awaits_former(p, self.service));
        for (has_failed, is_running, _, at) in candidates.into_iter().take(self.parallelism().saturating_sub(busy)) {
            // A slot that waits for its image keeps its turn, so that the order stays as documented.
            let is_free = if is_running { may_stop && image_wait(p, &slots[at]).is_none() } else { !is_early };
            if is_free {
                self.replace(p, &mut slots[at], has_failed, &reason(self.service));
            }
        }
        is_left
    }

    /// Returns whether a slot waits for its turn in the update.
    pub fn must_replace(&self, slot: &SlotView<'_>) -> bool {
        slot.is_wanted && slot.can_fill && !slot.is_held && self.is_outdated(slot)
    }

    /// Returns whether the slot has no task of the current version, and will not get one in this pass.
    fn is_outdated(&self, slot: &SlotView<'_>) -> bool {
        if slot.is_filled || slot.live().any(|view| self.is_current(view)) {
            return false;
        }
        slot.is_live() || slot.last().is_some_and(|last| !self.is_current(last))
    }

    /// Returns when an outdated slot may get a new task. If a new task failed while the old one was still running, the
    /// restart policy decides.
    fn next_try(&self, p: &Proposal<'_>, slot: &SlotView<'_>) -> Option<TimestampMs> {
        let has_failed = |last: &&TaskView<'_>| {
            self.is_current(last) && last.ended_by_itself() && last.task.status.applied > self.started
        };
        let Some(last) = slot.last().filter(has_failed) else { return Some(p.now) };
        match restart::verdict(p.state, self.service, slot, last, p.now) {
            Verdict::Never => None,
            Verdict::Wait(due) | Verdict::Replace { start_after: due, .. } => Some(due),
        }
    }

    /// Returns whether a task failed only because its node has no space for the image, and will be replaced on another
    /// node.
    fn moves_on(&self, p: &Proposal<'_>, slot: &SlotView<'_>, view: &TaskView<'_>) -> bool {
        self.is_current(view)
            && view.task.status.lacks_space
            && restart::verdict(p.state, self.service, slot, view, p.now) != Verdict::Never
    }

    /// Returns whether a task of a periodic service, a project's one-off task or an awaited job has completed successfully.
    fn is_finished_run(&self, view: &TaskView<'_>) -> bool {
        let spec = &self.service.spec;
        (spec.is_periodic() || (spec.is_compose() || self.is_awaited) && spec.runs_to_an_end())
            && view.task.status.state == TaskState::Complete
    }

    /// Returns when the last successful run of the new version ended in this slot of a periodic service. `None`: there
    /// was no such run.
    fn last_run(&self, slot: &SlotView<'_>) -> Option<TimestampMs> {
        let runs = slot.views.iter().filter(|view| self.is_current(view) && self.is_finished_run(view));
        runs.map(|view| view.task.status.applied).max()
    }

    /// Returns whether the slot still counts as being updated: its new task has not started yet, or it started or
    /// failed less than the update's delay ago.
    fn is_busy(&self, p: &mut Proposal<'_>, slot: &SlotView<'_>) -> bool {
        let current = slot.live().find(|view| self.is_current(view));
        let done_at = match (self.failed.get(&slot.slot), current) {
            (Some(failed), _) => *failed,
            _ if self.excused.contains(&slot.slot) => return false,
            (None, Some(view)) if view.is_running() => view.task.running_since,
            // A paused node does not take the task of a global service, which must not hold up the other nodes.
            (None, Some(view)) if !slot.can_fill && view.task.is_unplaced() => return false,
            (None, Some(_)) => match self.last_run(slot) {
                Some(end) => end,
                None => return true,
            },
            (None, None) => return slot.is_filled || slot.last().is_some_and(|last| self.moves_on(p, slot, last)),
        };
        let free_at = done_at.after(self.config.delay);
        p.wake(free_at);
        free_at > p.now
    }

    /// Creates a new task in a slot. The old task stops before or after it starts, with this reason.
    pub fn replace(&self, p: &mut Proposal<'_>, slot: &mut SlotView<'_>, is_restart: bool, reason: &Reason) {
        let running = slot.views.iter().position(|view| view.is_live() && view.is_running());
        // Another attempt of a version that has failed must not cost the slot an old task that is being restarted.
        let restarted = || slot.views.iter().position(TaskView::is_live).filter(|_| is_restart);
        let kept = running.or_else(restarted).filter(|_| self.starts_first());
        let replaces = kept.map_or_else(|| slot.last().map(|view| view.task.id), |at| Some(slot.views[at].task.id));
        for (at, view) in slot.views.iter_mut().enumerate() {
            if view.is_live() && Some(at) != kept {
                p.stop(view, DesiredState::Shutdown, reason);
            }
        }
        let birth =
            Birth { replaces, is_restart, is_start_first: kept.is_some(), cause: Some(reason), ..Birth::default() };
        p.create(self.service, slot, birth);
    }

    /// Returns the final status when all slots have a running task of the new version or have failed, and when the
    /// monitoring period of the last one is over.
    fn completed(&self, p: &mut Proposal<'_>, status: &UpdateStatus, slots: &[SlotView<'_>]) -> Option<UpdateStatus> {
        let mut last_slot = TimestampMs(0);
        for slot in slots.iter().filter(|slot| slot.is_wanted && slot.can_fill && !self.excused.contains(&slot.slot)) {
            let at = self.updated_at(p, slot).or_else(|| self.failed.get(&slot.slot).copied())?;
            last_slot = last_slot.max(at);
        }
        let due = if last_slot == TimestampMs(0) { last_slot } else { last_slot.after(self.config.monitor) };
        if due > p.now {
            p.wake(due);
            return None;
        }
        if self.service.is_auto_updated() && !are_heard(p, slots) {
            return None;
        }
        let (state, word) = if self.is_rollback {
            (UpdateState::RollbackCompleted, "rollback")
        } else {
            (UpdateState::Completed, "update")
        };
        let mut ended = match self.failed.len() {
            // Keep the reason for the rollback, because users want to know it.
            0 if status.is_automatic_rollback() => UpdateStatus { state, ..status.clone() },
            0 => status.after(state, format!("{word} completed")),
            failed => status.after(state, format!("{word} completed, {failed} of {} tasks failed", slots.len())),
        };
        if let Some(trial) = &status.trial {
            ended.message = format!("{}; the canaries were promoted: {}", ended.message, trial.evidence());
        }
        let completed_at = wall(status, slots, p.now);
        Some(UpdateStatus { last_slot, completed_at, ..ended })
    }

    /// Returns when the slot's first task of the new version started, or when its last one ended for good.
    fn updated_at(&self, p: &Proposal<'_>, slot: &SlotView<'_>) -> Option<TimestampMs> {
        let current = || slot.views.iter().filter(|view| self.is_current(view));
        let ran = current().map(|view| view.task.running_since).filter(|at| *at > TimestampMs(0)).min();
        let is_over = !slot.is_filled && !slot.is_live();
        ran.or_else(|| self.last_run(slot)).or_else(|| {
            current()
                .next_back()
                .filter(|last| is_over && !self.moves_on(p, slot, last))
                .map(|view| view.task.status.applied)
        })
    }

    fn set_status(&self, p: &mut Proposal<'_>, status: UpdateStatus) {
        let failures = self.failed.iter().map(|(slot, at)| SlotFailure { slot: *slot, at: *at }).collect();
        let Service { id, meta, .. } = self.service;
        let status = UpdateStatus { failures, ..status };
        p.push(Change::SetUpdateStatus { service: *id, version: meta.version, status });
    }
}

/// Converts a cluster time to wall-clock time, for display. The latest task contains both times of its creation and
/// serves as the reference.
fn wall(status: &UpdateStatus, slots: &[SlotView<'_>], now: TimestampMs) -> TimestampMs {
    let youngest = slots.iter().flat_map(|slot| &slot.views).map(|view| view.task).max_by_key(|task| task.created);
    let (wall, at) = youngest.map_or((status.started_at, status.started), |t| (t.meta.created_at, t.created));
    wall.after(now.since(at))
}

/// Returns whether the leader hears the nodes of all tasks. On a silent node, a task may have failed without a report.
fn are_heard(p: &mut Proposal<'_>, slots: &[SlotView<'_>]) -> bool {
    let nodes = || slots.iter().flat_map(SlotView::live).filter_map(|view| view.task.node);
    let silent = nodes().filter(|node| !*p.heard.entry(*node).or_default()).count();
    match silent {
        0 => nodes().for_each(|node| _ = p.heard.remove(&node)),
        _ => p.wake(p.now.after(p.state.heartbeat_period())),
    }
    silent == 0
}
