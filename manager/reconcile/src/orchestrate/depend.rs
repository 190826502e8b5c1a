//! Handles services that depend on others. Their first tasks are prepared, but start only when the dependencies have
//! reached the required condition.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::history::Origin;
use rswarm_types::message::{Reason, StopReason, WAITS_FOR_SERVICES};
use rswarm_types::service::Service;
use rswarm_types::spec::{Dependency, DependencyCondition, ServiceMode, ServiceSpec};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;

/// Returns what a service must wait for. `None`: all conditions are met, a task of the current version has already
/// started, or a rollback has restored that version.
pub fn unmet(state: &State, service: &Service) -> Option<Reason> {
    if let Some(waits) = super::gate::awaited_jobs(state, &service.spec) {
        return Some(waits);
    }
    let unmet: Vec<String> = dependencies(state, service)
        .into_iter()
        .filter(|dependency| !is_met(state, dependency) || has_lost_job(state, service, dependency))
        .filter(|dependency| !restarts_without(state, service, dependency))
        .map(rswarm_types::message::unmet)
        .collect();
    // The history may have lost the tasks that started.
    let has_started = || {
        let is_updated = service.update.as_ref().is_some_and(|status| status.started >= service.run_state.restarted);
        (is_updated || service.has_slept()) && !service.has_open_update() && !returns_to_its_hook(state, service)
            || state.present_tasks(service).any(was_started)
    };
    (!unmet.is_empty() && !has_started())
        .then(|| StopReason::WaitsForServices.with(format!("{WAITS_FOR_SERVICES}{}", unmet.join(", "))))
}

/// Returns whether a rollback has restored a service with a `pre_start` that has never been up.
fn returns_to_its_hook(state: &State, service: &Service) -> bool {
    let mut jobs = service.spec.depends_on.iter().filter_map(|on| state.service_named(&on.service));
    service.is_rollback()
        && service.revisions.iter().all(|old| !old.was_up)
        && jobs.any(|job| job.spec.hook_owner() == Some(service.spec.key()) && !job.skips_run)
}

/// Returns a service's dependencies. In a project, these include what its completed jobs need: Compose would run such a
/// job again, and thereby wait for its database.
pub(super) fn dependencies<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Dependency> {
    let mut all = Vec::from_iter(&service.spec.depends_on);
    let mut next = 0;
    while let Some(dependency) = all.get(next).copied().filter(|_| service.spec.is_compose()) {
        next += 1;
        let is_done = dependency.condition == DependencyCondition::Completed && is_met(state, dependency);
        for inner in
            state.service_named(&dependency.service).filter(|_| is_done).iter().flat_map(|job| &job.spec.depends_on)
        {
            if inner.service != service.spec.name && all.iter().all(|known| known.service != inner.service) {
                all.push(inner);
            }
        }
    }
    all
}

/// Returns whether the user has restarted a container of the present version, but not this dependency. As in Compose,
/// the container then starts whatever the dependency's health is.
fn restarts_without(state: &State, service: &Service, dependency: &Dependency) -> bool {
    let is_left_out = |other: &Arc<Service>| other.run_state.restarted < service.run_state.restarted;
    service.run_state.is_restart
        && dependency.condition != DependencyCondition::Completed
        && state.service_named(&dependency.service).is_some_and(is_left_out)
        && state.tasks_of_service(service.id).any(|task| task.spec_version == service.spec_version && was_started(task))
}

/// Returns the text that explains to users why a task or its update waits.
pub fn remark(state: &State, task: &Task) -> Option<Reason> {
    let service = state.service(task.service).filter(|_| task.is_live())?;
    let waits = unmet(state, service)?;
    Some(if task.spec_version == service.spec_version || waits.kind == StopReason::WaitsForJobs {
        waits
    } else {
        StopReason::UpdateWaitsForServices.with(format!("its update {waits}"))
    })
}

fn was_started(task: &Task) -> bool {
    task.running_since > TimestampMs(0)
        || task.status.state == TaskState::Starting
        || task.spec.is_compose() && task.has_completed_start()
}

/// Returns whether a job was rolled back or removed while the service's version waited for it. That version must not
/// start without its migration. A later version waits only if it keeps an image that has never started.
fn has_lost_job(state: &State, service: &Service, dependency: &Dependency) -> bool {
    let Some(stack) = service.spec.stack().filter(|_| dependency.condition == DependencyCondition::Completed) else {
        return false;
    };
    let since = || untried_since(state, service, stack).unwrap_or(service.spec_version);
    let is_undone = match state.service_named(&dependency.service) {
        Some(job) => (job.skips_run || job.is_rollback()) && job.spec_version > since(),
        None => state.deploys_of(stack).iter().any(|entry| {
            entry.origin != Origin::Other && entry.spec(&dependency.service).is_some() && entry.index >= since()
        }),
    };
    is_undone && (service.has_open_update() || has_first_tasks(state, service))
}

/// Returns the log index of the deploy that brought the service's image, if updates have kept that image and no task has
/// tried it. `None` after a forced update, which is the user's way to go on without a migration.
fn untried_since(state: &State, service: &Service, stack: &str) -> Option<u64> {
    let wanted = &service.spec.task;
    let has_image = |spec: &ServiceSpec| spec.task.container.image == wanted.container.image;
    let earlier = || service.revisions.iter().rev().take_while(|old| has_image(&old.spec));
    let has_tried = |task: &Task| has_image(&task.spec) && (task.has_started() || task.ended_by_itself());
    let is_untried = service.spec.schedule.is_none()
        && earlier().next().is_some_and(|last| last.spec.task.force_update == wanted.force_update)
        && earlier().all(|old| !old.was_up)
        && !state.tasks_of_service(service.id).any(|task| has_tried(task));
    if !is_untried {
        return None;
    }
    let entries = state.deploys_of(stack).into_iter().rev();
    let with_image = entries.take_while(|entry| entry.spec(&service.spec.name).is_some_and(|spec| has_image(spec)));
    with_image.map(|entry| entry.index.min(service.spec_version)).min()
}

/// Returns whether a service without an update still has its first tasks, and not those of a restart or a scaling.
fn has_first_tasks(state: &State, service: &Service) -> bool {
    (service.previous.is_none() || service.spec.mode.is_job())
        && service.run_state.restarted == TimestampMs(0)
        && state.present_tasks(service).next().is_some()
        && state.present_tasks(service).all(|task| task.is_live() && task.replaces.is_none())
}

/// Returns whether a job's present version has completed, or need not run.
pub fn has_completed(state: &State, job: &Service) -> bool {
    let service = job.spec.name.clone();
    is_met(state, &Dependency { service, condition: DependencyCondition::Completed })
}

/// Returns whether a dependency is met. A service that does not exist is not waited for. Neither is a sleeping or
/// stopped one, because only a request or a user would start it.
fn is_met(state: &State, dependency: &Dependency) -> bool {
    let found = state.find_service(&dependency.service).ok();
    let Some(service) = found.filter(|service| service.spec.name == dependency.service) else { return true };
    match dependency.condition {
        _ if service.skips_run => true,
        DependencyCondition::Started | DependencyCondition::Healthy
            if service.spec.is_asleep() || service.is_stopped() =>
        {
            true
        }
        // A project's override file turns a service off in this way.
        _ if service.spec.is_compose() && service.spec.mode == (ServiceMode::Replicated { replicas: 0 }) => true,
        // A proxy looks the name up at its start, and the name answers only for a container with a process.
        DependencyCondition::Started if service.spec.is_compose() => {
            state.present_tasks(service).any(Task::has_started)
        }
        DependencyCondition::Started => state.present_tasks(service).any(was_started),
        // If a task has a health check, its worker reports it as running only after the check has succeeded.
        DependencyCondition::Healthy => state.present_tasks(service).any(|task| task.is_live() && task.is_healthy()),
        DependencyCondition::Completed => state.has_run_to_its_end(service),
    }
}
