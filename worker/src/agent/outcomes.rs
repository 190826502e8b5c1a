//! Handles the results of work on containers.

use rswarm_types::TaskId;
use rswarm_types::image_fetch::{FetchState, ImageFetch};
use rswarm_types::message::{HELD, TaskFailure};
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::TaskState;
use tokio::task::{Id, JoinError};

use super::{Agent, Done};
use crate::host::{FetchFailure, PrepareError};
use crate::plan::{SandboxState, Work};

impl Agent {
    pub(super) fn done(&mut self, done: Result<(Id, Done), JoinError>) {
        let id = match &done {
            Ok((id, _)) => *id,
            Err(error) => error.id(),
        };
        let Some(task) = self.owners.remove(&id) else { return };
        let done = match done {
            Ok((_, done)) => done,
            Err(error) if error.is_cancelled() => return,
            Err(error) => {
                tracing::error!(task.id = %task, %error, "work on a task panicked");
                if self.watches.get(&task).is_some_and(|watch| watch.id() == id) {
                    // Only the health checks have panicked, so the container keeps running. The next round starts them
                    // again.
                    self.watches.remove(&task);
                    self.tasks.touch(task);
                    return;
                }
                let local = self.local(task);
                let work = local.work.take();
                if matches!(work, Some(Work::Prepare | Work::Start)) {
                    self.fail(
                        task,
                        TaskState::Failed,
                        "internal error in this node's daemon; see its log".into(),
                        None,
                    );
                }
                return;
            }
        };
        if !matches!(done, Done::Watched | Done::Hooks(..)) {
            self.local(task).work = None;
        }
        match done {
            Done::Watched | Done::Merged | Done::Signalled(Ok(())) => {}
            Done::Answered => self.local(task).has_answered = true,
            Done::Hooks(point, pid, result) => self.note_hooks(task, point, pid, result),
            Done::Started(Ok(())) => {
                self.local(task).is_reviving = false;
                self.note_outdated(task);
                self.tell_start(task);
                self.standalones.note_started(task);
            }
            Done::Prepared(result) => {
                self.preparing.remove(&task);
                match result {
                    Ok((image_port, is_new_container)) => {
                        let image_volumes = self.image_volumes_of(task);
                        let local = self.local(task);
                        local.status.image_volumes = image_volumes;
                        (local.prepared, local.status.image_port) = (true, image_port);
                        local.is_new_container = is_new_container;
                        // The task no longer waits. But its network may have failed meanwhile, and that reason stays.
                        if !local.status.state.is_terminal() && !local.is_reviving {
                            local.status.error.clear();
                        }
                    }
                    Err(PrepareError::Waiting(why)) => self.note_waiting(task, TaskFailure::Other, why),
                    Err(PrepareError::Held(why)) => self.note_waiting(task, TaskFailure::Held, format!("{HELD}{why}")),
                    Err(PrepareError::Rejected(why)) => self.fail(task, TaskState::Rejected, why, None),
                    Err(PrepareError::NoSpace(why)) => {
                        self.local(task).status.lacks_space = true;
                        self.fail(task, TaskState::Rejected, why, None);
                    }
                    Err(PrepareError::NoImage(failure)) => self.fail_without_image(task, failure),
                    Err(PrepareError::Failed(why)) => self.fail(task, TaskState::Failed, why, None),
                }
            }
            Done::LeftContainer(Ok(())) => {
                self.local(task).has_left_container = true;
                if self.host.containers().contains_key(&task) {
                    self.tell_creation(task);
                }
            }
            Done::LeftContainer(Err(why)) => {
                self.fail(task, TaskState::Failed, format!("creating container failed: {why}"), None);
            }
            Done::Started(Err(failure)) => {
                self.local(task).status.lacks_space = failure.lacks_space;
                let text = format!("starting container failed: {}", failure.text);
                self.fail(task, TaskState::Failed, text, failure.exit_code);
            }
            Done::Signalled(Err(error)) => {
                tracing::warn!(task.id = %task, error, "cannot send a signal to the container")
            }
            Done::Removed(Ok(())) if self.forget_record(task) => {
                self.tell_removal(task);
                let local = self.local(task);
                (local.removed_by_hand, local.keeps_volumes, local.drops_log) = (false, false, false);
                self.forget(task);
            }
            Done::Removed(Ok(())) => self.note_failed_removal(task),
            Done::Removed(Err(error)) => {
                tracing::warn!(task.id = %task, error, "cannot remove the container; retrying");
                self.note_failed_removal(task);
            }
        }
    }

    fn fail_without_image(&mut self, task: TaskId, FetchFailure { state, text }: FetchFailure) {
        let image = self.assigned.get(&task).map(|task| task.spec.task.container.image.clone()).unwrap_or_default();
        let status = &mut self.local(task).status;
        status.fetch = Some(Box::new(ImageFetch { image, state, ..ImageFetch::default() }));
        status.lacks_space = state == FetchState::NoSpace;
        self.fail(
            task,
            if state == FetchState::Retrying { TaskState::Failed } else { TaskState::Rejected },
            text,
            None,
        );
    }

    /// Reports why a task cannot be prepared yet. The next plan prepares it again.
    fn note_waiting(&mut self, task: TaskId, kind: TaskFailure, error: String) {
        let status = self.local(task).status.clone();
        if status.error != error && !status.state.is_terminal() {
            tracing::warn!(task.id = %task, reason = error, "a container waits");
            self.report(task, status.with_error(kind, error));
        }
    }

    fn note_failed_removal(&mut self, task: TaskId) {
        let now = self.now_ms();
        self.local(task).remove_failed_ms = Some(now);
    }

    pub(super) fn forget(&mut self, task: TaskId) {
        if self.assigned.contains_key(&task) {
            return;
        }
        self.tasks.remove(task);
        self.shared.checks.forget(task);
        self.shared.reports.forget(task);
        self.ledger.forget(task);
    }

    pub(super) fn fail(&mut self, task: TaskId, state: TaskState, error: String, exit_code: Option<i32>) {
        let local = self.local(task);
        if !local.status.state.agent_may_report(state) {
            return;
        }
        let sandbox_gone = local.sandbox == SandboxState::Absent;
        let status = TaskStatus { state, exit_code, sandbox_gone, pid: 0, ..local.status.clone() };
        self.report(task, status.with_error(TaskFailure::Other, error));
    }
}
