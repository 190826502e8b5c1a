//! Stops, starts and restarts the services of a stack, and tells when they have done so.

use rswarm_api::{Wire, pb};
use rswarm_types::service::Service;
use rswarm_types::stack::{ProjectOrigin, StackEdit, StackVerb};
use rswarm_types::standalone::StopOrder;
use rswarm_types::task::Task;
use tonic::Status;

use crate::daemon::Daemon;

impl Daemon {
    /// Stops, starts or restarts services, by their full names. Returns the warnings, and does not wait for the tasks.
    ///
    /// # Errors
    /// If the managers refuse it, or do not answer.
    pub async fn switch(
        &self,
        stack: &str,
        verb: StackVerb,
        names: Vec<String>,
        order: &StopOrder,
    ) -> Result<Vec<String>, Status> {
        let edit = StackEdit { stack: stack.to_owned(), verb, names, order: order.clone(), ..StackEdit::default() };
        self.switch_from(None, &edit).await
    }

    /// Like [`Self::switch`], for a restart that offers the files in the folder `origin`.
    ///
    /// # Errors
    /// If the managers refuse it, or do not answer.
    pub async fn switch_from(&self, origin: Option<ProjectOrigin>, edit: &StackEdit) -> Result<Vec<String>, Status> {
        let request = pb::StackEdit { origin: origin.to_pb(), ..edit.to_pb() };
        self.change(request, |mut c, r| c.edit_stack(r)).await.map(|answer| answer.warnings)
    }
}

/// Returns whether none of these tasks has a container or can still get one.
pub fn has_stopped(tasks: &[Task]) -> bool {
    tasks.iter().all(|task| task.status.state.is_terminal())
}

/// Returns how the start of a service with one task has ended, or `None` if it goes on.
pub fn start_result(service: &Service, tasks: &[Task]) -> Option<Result<(), String>> {
    let is_new = |task: &&Task| {
        !service.has_restarted_since(task) && (!service.spec.mode.is_job() || task.spec_version == service.spec_version)
    };
    let task = tasks.iter().filter(is_new).max_by_key(|task| (task.has_completed_start(), task.created))?;
    if task.has_completed_start() {
        return Some(Ok(()));
    }
    let has_failed = task.status.state.is_terminal() || task.is_unplaced();
    has_failed.then(|| Err(format!("{} does not start: {}", task.short_name(), task.status.error)))
}
