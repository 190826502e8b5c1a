//! Keeps versions that wait for a migration out of the entry that a failed deploy restores. A rollback runs no job and
//! waits for none, so it would start them on data that was never migrated.

use std::sync::Arc;

use rswarm_types::history::{Deploy, DeployState};
use rswarm_types::level::stored::MIGRATIONS_LEVEL;
use rswarm_types::service::{Revision, Service};
use rswarm_types::spec::{DependencyCondition, ServiceSpec};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;

use super::{Draft, makes_same_tasks};
use crate::State;

impl Draft {
    /// Gives waiting services and their unfinished jobs the specs that have last worked, if this command has replaced
    /// one of them. `entry` and `old` are the stack and the state before the command.
    pub(super) fn leave_out_unmigrated(&self, entry: &mut Deploy, old: &State) {
        let waiting: Vec<&Service> =
            old.members(&entry.stack).into_iter().map(|own| &**own).filter(|own| is_waiting(old, own)).collect();
        let jobs: Vec<&Service> = waiting.iter().flat_map(|own| unfinished_jobs(old, own)).collect();
        let is_current = |own: &&Service| self.service(own.id).is_ok_and(|now| now.spec_version == own.spec_version);
        if self.state.level() < MIGRATIONS_LEVEL || waiting.iter().chain(&jobs).all(is_current) {
            return;
        }
        // The jobs go back too. Otherwise, another deploy of their files would find them unchanged, and not run them.
        for service in waiting.iter().chain(&jobs) {
            let Some(at) = entry.services.iter().position(|own| own.spec.name == service.spec.name) else { continue };
            let must_complete = service.spec.mode.is_job() || jobs.iter().any(|job| job.id == service.id);
            if let Some(spec) = last_working(old, service, must_complete) {
                entry.services[at].auth = service.login_for(&spec);
                entry.services[at].spec = spec;
            } else {
                entry.services.remove(at);
            }
        }
        if entry.services.is_empty() {
            entry.state = DeployState::Replaced;
        }
    }
}

/// Returns whether a service depends on others, and has not started its current version yet.
fn is_waiting(state: &State, service: &Service) -> bool {
    let tasks = current_tasks(state, service);
    let awaits_job = || tasks.iter().any(|task| task.is_live()) && !unfinished_jobs(state, service).is_empty();
    !service.spec.depends_on.is_empty()
        && !service.is_stopped()
        && !tasks.iter().any(|task| task.has_started())
        && (service.has_open_update() || service.update.is_none() && awaits_job())
}

/// Returns the services whose run has begun, and must still complete before this service starts.
fn unfinished_jobs<'a>(state: &'a State, service: &Service) -> Vec<&'a Service> {
    let is_unfinished = |job: &&Service| {
        let tasks = current_tasks(state, job);
        !tasks.is_empty() && tasks.iter().all(|task| task.status.state != TaskState::Complete)
    };
    let awaited = service.spec.depends_on.iter().filter(|on| on.condition == DependencyCondition::Completed);
    awaited.filter_map(|on| state.service_named(&on.service)).map(|job| &**job).filter(is_unfinished).collect()
}

fn current_tasks<'a>(state: &'a State, service: &Service) -> Vec<&'a Arc<Task>> {
    state.tasks_of_service(service.id).filter(|task| task.spec_version == service.spec_version).collect()
}

/// Returns the newest earlier spec that runs, was fully running, or has completed.
fn last_working(state: &State, service: &Service, must_complete: bool) -> Option<Arc<ServiceSpec>> {
    let has_worked = |revision: &&Revision| {
        let tasks: Vec<&Arc<Task>> =
            state.tasks_of_service(service.id).filter(|task| makes_same_tasks(&task.spec, &revision.spec)).collect();
        // A failed run counts as up too, so a job's tasks decide as long as the history has them.
        if must_complete && !tasks.is_empty() {
            tasks.iter().any(|task| task.status.state == TaskState::Complete)
        } else {
            revision.was_up || tasks.iter().any(|task| task.is_live() && task.has_run())
        }
    };
    service.revisions.iter().rfind(has_worked).map(|revision| Arc::clone(&revision.spec))
}
