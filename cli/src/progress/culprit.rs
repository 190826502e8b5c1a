//! Finds the container whose failure has ended a wait, and says in one sentence what has happened to it. Pure.

use rswarm_types::TaskId;
use rswarm_types::message::{TaskFailure, bare_error, lists_unmet};
use rswarm_types::service::UpdateState;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;

use super::{Tracker, is_present};

pub struct Culprit {
    pub task: TaskId,
    /// The rest of a sentence that begins with the service's name: `exits with 1, and is down`.
    pub fate: String,
    /// The service has an earlier version, and is not back at it yet.
    pub can_go_back: bool,
}

impl Tracker {
    /// Returns `None` if no container has run, or if the next one waits for something else.
    pub fn culprit(&self) -> Option<Culprit> {
        let (service, tasks) = (&self.service()?.service, &self.present.tasks);
        let live = || tasks.iter().filter(|task| task.is_live());
        if live().any(|task| task.status.state < TaskState::Starting && !task.status.error.is_empty()) {
            return None;
        }
        let is_unhealthy = |task: &Task| task.status.failure() == TaskFailure::Unhealthy;
        let has_failed = |task: &&Task| {
            let has_exited = task.status.failure() == TaskFailure::Exit
                || task.status.state == TaskState::Complete && !task.spec.mode.is_job();
            // The tasks of earlier releases have failed for other reasons.
            let is_undone = self.undone.is_some() && self.version.is_none_or(|version| task.spec_version >= version);
            (has_exited || is_unhealthy(task)) && (is_present(service, task) || is_undone)
        };
        let task = self.ended.iter().chain(tasks).filter(has_failed).max_by_key(|task| task.created)?;
        let error = bare_error(&task.status.error);
        let what = match task.status.exit_code.unwrap_or(0) {
            _ if is_unhealthy(task) => format!("fails its health check ({error})"),
            code if error.is_empty() || error == format!("non-zero exit ({code})") => format!("exits with {code}"),
            _ => format!("fails ({error})"),
        };
        let runs_earlier_version = live().any(|own| own.is_healthy() && own.spec_version != service.spec_version);
        let result = match () {
            () if self.undone.is_some() => ", and was rolled back",
            () if runs_earlier_version => "; its previous version still runs",
            () if task.is_active() => ", and keeps running",
            () if service.spec.tasks_at_most() > 1 || service.spec.mode.is_job() => "",
            () => ", and is down",
        };
        let can_go_back = service.previous.is_some() && self.undone.is_none();
        Some(Culprit { task: task.id, fate: what + result, can_go_back })
    }

    /// Returns why the service's update is paused, if it is.
    pub fn pause_reason(&self) -> Option<String> {
        let status = self.service()?.service.update.as_ref().filter(|status| status.state == UpdateState::Paused)?;
        Some(format!("{}{}", status.message, super::trouble::said_by_its_task(status, &self.present.tasks)))
    }

    /// Returns the dependencies that keep the service's tasks from starting.
    pub fn awaited(&self) -> Vec<&str> {
        let waits =
            |on: &&_| self.present.tasks.iter().any(|task| task.is_live() && lists_unmet(&task.desired_reason, on));
        self.dependencies().iter().filter(waits).map(|on| on.service.as_str()).collect()
    }
}
