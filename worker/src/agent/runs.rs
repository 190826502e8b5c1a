//! Starts and restarts standalone containers, and records how they end.

use rswarm_types::TaskId;
use rswarm_types::message::HOST_RESTARTED;
use rswarm_types::standalone::{RunEnd, Standalone, WantedState};
use rswarm_types::task::{Attachment, TaskStatus};
use rswarm_types::task_state::TaskState;

use super::Agent;
use crate::local::rules::{LOST_CODE, Next, again, next};
use crate::plan::{Container, Local, SandboxState};

/// Docker's exit code for a container that could not be started, unless its command was missing or not executable.
const NOT_STARTED: i32 = 128;
/// Time in milliseconds after which records are written again if the disk was full.
const WRITE_AGAIN_MS: u64 = 1_000;

/// The latest run of a container, as far as this agent knows it.
#[derive(Debug, Default)]
pub struct Runs {
    /// Number of the run that the task's status describes.
    pub run: u64,
    /// Set if the host may still report the exited container of the previous run.
    pub is_again: bool,
    pub is_failed_start: bool,
    /// Set if an earlier daemon started this run. If its container is gone, the record contains how it ended.
    pub is_remembered: bool,
    /// Wall time of the start in Unix milliseconds; 0 = unknown.
    pub started_at_ms: u64,
    /// Time at which the agent noticed the end, in milliseconds since the agent started, and the duration of the run in
    /// milliseconds.
    pub ended: Option<(u64, u64)>,
    /// Attachments to networks of this node.
    pub places: Vec<Attachment>,
}

impl Agent {
    /// Does the work on standalone containers that the planner does not plan: starts new runs, records their ends,
    /// applies restart policies, and attaches containers to networks of this node. Returns the time of the next check,
    /// in milliseconds since the agent started.
    pub(super) fn tend(&mut self) -> Option<u64> {
        let (now, own) = (self.now_ms(), &mut self.standalones);
        let mut due = std::mem::take(&mut own.due);
        due.extend(self.tasks.touched());
        due.extend(own.due_at.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
        for id in due {
            self.standalones.due_at.remove(&id);
            let Some(record) = self.standalones.records.get(id).cloned() else {
                self.tend_service_task(id);
                continue;
            };
            self.standalones.must_publish = true;
            let before = self.tasks.get(id).cloned();
            let at = self.tend_one(&record);
            self.standalones.due_at.extend(at.map(|at| (id, at)));
            // The task has changed and may need further steps. The next round does them.
            if self.tasks.get(id) != before.as_ref() {
                self.standalones.due.insert(id);
            }
        }
        let has_room = self.standalones.records.write_rest().is_ok();
        let again = (!has_room).then(|| now.saturating_add(WRITE_AGAIN_MS));
        self.standalones.due_at.values().copied().chain(again).min()
    }

    /// Checks one container, and returns the time of its next check.
    fn tend_one(&mut self, record: &Standalone) -> Option<u64> {
        let id = record.id;
        if self.tasks.get(id).is_none_or(|local| local.status.state < TaskState::Assigned) {
            self.tasks.entry(id).status.state = TaskState::Assigned;
        }
        let local = self.tasks.get(id)?;
        let is_running = local.container.as_ref().is_some_and(Container::is_running);
        let is_over = local.status.state.is_terminal()
            && !is_running
            && local.work.is_none()
            && local.sandbox == SandboxState::Absent;
        let is_terminal = local.status.state.is_terminal();
        let runs = self.standalones.runs.entry(id).or_default();
        if record.wanted_state == WantedState::Running {
            if runs.run < record.runs && !is_terminal {
                *runs = Runs { run: record.runs, places: std::mem::take(&mut runs.places), ..Runs::default() };
            } else if runs.run < record.runs && is_over {
                self.begin_anew(record);
                // The next round starts the new run.
                return Some(self.now_ms());
            }
            if self.standalones.runs.get(&id).is_none_or(|runs| runs.run >= record.runs)
                && let Err(error) = self.attach_standalone(record)
            {
                self.fail(id, TaskState::Failed, error, None);
            }
        } else if is_over {
            self.standalones.give_up_places(id);
        }
        let runs = self.standalones.runs.entry(id).or_default();
        // During a shutdown, the restart policy waits for the next boot.
        if !is_over || runs.run < record.runs || record.runs == 0 || self.is_host_stopping {
            return None;
        }
        self.follow_end(record)
    }

    /// Returns how the latest run ended, or `None` if it has not ended. The container's sandbox may still exist.
    fn last_end(&self, record: &Standalone) -> Option<RunEnd> {
        let (local, runs) = (self.tasks.get(record.id)?, self.standalones.runs.get(&record.id)?);
        let is_running = local.container.as_ref().is_some_and(Container::is_running);
        if runs.run < record.runs || is_running || !local.status.state.is_terminal() {
            return None;
        }
        let remembered = record.last.clone().filter(|_| runs.is_remembered && local.container.is_none());
        Some(remembered.unwrap_or_else(|| end_of(local, runs.is_failed_start)))
    }

    /// Returns how the latest run ended, or `None` if it has not ended or the restart policy starts the container
    /// again.
    pub(super) fn final_end(&self, record: &Standalone) -> Option<RunEnd> {
        self.last_end(record).filter(|end| !matches!(next(record, end), Next::Again { .. }))
    }

    /// Records the end of the latest run and applies the restart policy. Returns the time of the next check.
    fn follow_end(&mut self, record: &Standalone) -> Option<u64> {
        let (id, now) = (record.id, self.now_ms());
        let end = self.last_end(record)?;
        let runs = self.standalones.runs.entry(id).or_default();
        let ran_ms = if runs.started_at_ms == 0 { 0 } else { end.at.0.saturating_sub(runs.started_at_ms) };
        let (ended_ms, ran_ms) = *runs.ended.get_or_insert((now, ran_ms));
        let mut record = Standalone { last: Some(end.clone()), ..record.clone() };
        let has_run = record.wanted_state == WantedState::Running && !end.is_failed_start;
        if has_run && (end.error == HOST_RESTARTED || self.host.was_shut_down(id)) {
            // As in Docker, a boot resets the count. Otherwise, boots would use up the retries and double the pause.
            (record.restarts, record.streak) = (0, 0);
        }
        match next(&record, &end) {
            Next::Again { after_ms } if now < ended_ms.saturating_add(after_ms) => {
                self.standalones.keep(record);
                return Some(ended_ms.saturating_add(after_ms));
            }
            Next::Again { .. } => {
                self.standalones.keep(again(&record, ran_ms));
                tracing::info!(task.id = %id, code = end.code, "restarting the container, as its restart policy says");
                return Some(now);
            }
            Next::Nothing => self.standalones.keep(record),
            Next::Rest => self.standalones.keep(Standalone { wanted_state: WantedState::Stopped, ..record }),
            // Keep the container while a client uses it. The first check after that removes it.
            Next::Remove if self.shared.board.is_held(id) => {
                self.standalones.keep(Standalone { wanted_state: WantedState::Stopped, ..record });
            }
            Next::Remove => self.standalones.keep(Standalone { wanted_state: WantedState::Removed, ..record }),
        }
        None
    }

    /// Resets the task of an exited container, so that the planner starts it again.
    fn begin_anew(&mut self, record: &Standalone) {
        let Some(local) = self.tasks.get_mut(record.id) else { return };
        let status = TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() };
        let was_there = local.container.is_some();
        *local = Local { status: status.clone(), ..Local::default() };
        self.ledger.put_status(record.id, &status);
        let runs = self.standalones.runs.entry(record.id).or_default();
        let places = std::mem::take(&mut runs.places);
        *runs = Runs { run: record.runs, is_again: was_there, places, ..Runs::default() };
    }

    /// Fails the start of a container, because the managers have rejected its network attachments.
    pub(super) fn take_refusal(&mut self, id: TaskId, reason: String) {
        let waits = self.tasks.get(id).is_some_and(|local| local.container.is_none() || self.standalones.is_again(id));
        if waits && self.standalones.records.get(id).is_some_and(|record| record.wanted_state == WantedState::Running) {
            self.fail(id, TaskState::Failed, reason, None);
        }
    }
}

/// Returns how a run ended. The run must be over.
fn end_of(local: &Local, is_failed_start: bool) -> RunEnd {
    let status = &local.status;
    let at = status.at;
    match &local.container {
        _ if is_failed_start => {
            let code = status.exit_code.unwrap_or(NOT_STARTED);
            RunEnd { code, error: status.error.clone(), at, is_failed_start }
        }
        Some(Container::Exited { code, at_ms, .. }) => {
            RunEnd { code: *code, at: rswarm_types::TimestampMs(*at_ms), ..RunEnd::default() }
        }
        Some(Container::Lost(why)) => RunEnd { code: LOST_CODE, error: why.clone(), at, ..RunEnd::default() },
        _ if status.state == TaskState::Shutdown => RunEnd { at, ..RunEnd::default() },
        _ => RunEnd { code: LOST_CODE, error: status.error.clone(), at, ..RunEnd::default() },
    }
}
