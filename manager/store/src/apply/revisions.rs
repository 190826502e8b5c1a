//! Earlier specs of a service, and rollbacks to them.

use std::sync::Arc;

use super::service::Rollback;
use rswarm_types::level::stored::{ALERTS_LEVEL, ROLLBACK_LEVEL};
use rswarm_types::limits::REVISIONS_KEPT;
use rswarm_types::message::{ROLLBACK_REFUSED, ROLLED_BACK};
use rswarm_types::service::{Revision, Service, UpdateState, UpdateStatus};
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;
use rswarm_types::{Refusal, ServiceId};

use super::service::makes_same_tasks;
use super::{Draft, later_changes};

/// Returns the spec of a revision; 0 = the spec before the last change.
pub(super) fn former(service: &Service, number: u64) -> Result<Arc<ServiceSpec>, Refusal> {
    let name = &service.spec.name;
    if number == 0 {
        // While canaries run, the last change may be a scaling, or may have replaced other canaries.
        let before_canaries = service.canary().and_then(|_| last_good(service));
        return before_canaries.or_else(|| service.previous.clone()).ok_or_else(|| {
            let good = last_good_at(service).map(|at| &service.revisions[at]).filter(|revision| revision.was_up);
            let advice = good.map(|good| {
                format!("\n       to go further back: rswarm service rollback --to {} {name}", good.number)
            });
            Refusal::Conflict(format!(
                "service \"{name}\" does not have a previous spec to roll back to{}",
                advice.unwrap_or_default()
            ))
        });
    }
    let known = &service.revisions;
    if let Some(revision) = known.iter().find(|revision| revision.number == number) {
        return Ok(Arc::clone(&revision.spec));
    }
    let kept = match known.iter().map(|revision| revision.number.to_string()).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "it has no other".to_owned(),
        numbers => format!("kept are {numbers}"),
    };
    let present = service.revision.max(1);
    Err(Refusal::Conflict(format!("service \"{name}\" is at revision {present}, and has no revision {number}: {kept}")))
}

/// Returns the last spec with other tasks that was fully running, or else the last one with other tasks.
pub(crate) fn last_good(service: &Service) -> Option<Arc<ServiceSpec>> {
    last_good_at(service).map(|at| Arc::clone(&service.revisions[at].spec))
}

fn last_good_at(service: &Service) -> Option<usize> {
    let differs = |revision: &Revision| !makes_same_tasks(&revision.spec, &service.spec);
    let all = || service.revisions.iter();
    all().rposition(|revision| revision.was_up && differs(revision)).or_else(|| all().rposition(differs))
}

/// Changes the spec to which the service's open update would roll back, and returns it. Drops a change that would leave
/// the rollback nothing to undo.
pub(super) fn amend_last_good(service: &mut Service, change: &dyn Fn(&mut ServiceSpec)) -> Option<Arc<ServiceSpec>> {
    let at = last_good_at(service)?;
    let mut spec = Arc::clone(&service.revisions[at].spec);
    change(Arc::make_mut(&mut spec));
    if !makes_same_tasks(&spec, &service.spec) {
        service.revisions[at].spec = spec;
    }
    Some(Arc::clone(&service.revisions[at].spec))
}

fn is_promoted(status: &UpdateStatus) -> bool {
    status.state == UpdateState::Updating && status.trial.is_some_and(|trial| trial.is_promoted)
}

impl Draft {
    /// Returns whether the service's update was neither promoted nor has given all requests to its version.
    pub(super) fn is_unproven(&self, service: &Service) -> bool {
        let Some(status) = service.update.as_ref().filter(|_| service.has_open_update()) else {
            return self.has_only_failed(service);
        };
        let has_all_requests = || {
            let mut live = self.state.tasks_of_service(service.id).filter(|task| task.is_live()).peekable();
            status.state == UpdateState::Updating
                && service.canary().is_none()
                && live.peek().is_some()
                && live.all(|task| task.spec_version == service.spec_version && task.has_run())
        };
        self.state.level() >= ROLLBACK_LEVEL && !is_promoted(status) && !has_all_requests()
    }

    /// Returns whether an update has gone on despite its failures, and no task has worked since.
    fn has_only_failed(&self, service: &Service) -> bool {
        let monitor = service.spec.update.unwrap_or_default().monitor;
        let works = |task: &Arc<Task>| {
            task.is_live()
                && task.spec_version == service.spec_version
                && task.has_run()
                && self.at.since(task.running_since) >= monitor
        };
        self.state.level() >= ROLLBACK_LEVEL
            && service
                .update
                .as_ref()
                .is_some_and(|status| status.state == UpdateState::Completed && !status.failures.is_empty())
            && self.state.tasks_of_service(service.id).next().is_some()
            && !self.state.tasks_of_service(service.id).any(works)
    }

    /// Decides where a rollback leads after `new` has replaced the service's spec.
    pub(super) fn remember_previous(&mut self, service: &mut Service, new: &ServiceSpec) {
        let old = Arc::clone(&service.spec);
        service.previous = Some(Arc::clone(&old));
        if self.state.level() < ROLLBACK_LEVEL || !service.has_open_update() && !self.has_only_failed(service) {
            return;
        }
        if makes_same_tasks(&old, new) {
            let good = amend_last_good(service, &|target| later_changes::copy_settings(target, &old, new));
            service.previous = good.or(Some(old));
        } else if self.is_unproven(service)
            && let Some(good) = service.revisions.iter().rfind(|revision| revision.was_up)
        {
            service.previous = Some(Arc::clone(&good.spec)).filter(|good| !makes_same_tasks(good, new));
            self.abandon_entries(service);
        }
    }

    /// Returns whether a failure of the update to `new` may return to the service's current version.
    fn was_up(&self, service: &Service, new: &ServiceSpec) -> bool {
        let Some(status) = &service.update else {
            let mut tasks = self.state.tasks_of_service(service.id);
            let has_slept = self.runs_on_demand(service) && service.has_slept();
            return has_slept || tasks.any(|task| task.spec_version == service.spec_version && task.has_run());
        };
        match status.state {
            UpdateState::Completed | UpdateState::RollbackCompleted => !self.has_only_failed(service),
            _ if self.state.level() < ROLLBACK_LEVEL => false,
            // Rejecting canaries must not replace the tasks beside which they ran.
            UpdateState::Updating => is_promoted(status) || new.canary.is_some() && !self.is_unproven(service),
            UpdateState::RollbackStarted => {
                service.revisions.iter().any(|old| old.was_up && makes_same_tasks(&old.spec, &service.spec))
            }
            UpdateState::Paused | UpdateState::RollbackPaused => false,
        }
    }

    /// Returns whether a job is the `pre_start` of a service that has never started, so that even a rollback must run it.
    pub(super) fn precedes_first_start(&self, job: &ServiceSpec) -> bool {
        let is_gated = self.state.level() >= rswarm_types::level::SAFE_DEFAULTS_LEVEL;
        let Some((stack, key)) = job.stack().zip(job.hook_owner()).filter(|_| is_gated) else { return false };
        self.state.services_labelled_with_stack(stack).filter(|own| own.spec.key() == key).any(|owner| {
            owner.revisions.iter().all(|old| !old.was_up)
                && self.state.tasks_of_service(owner.id).all(|task| !task.has_started())
        })
    }

    /// Adds the current spec to the service's revisions, before `new` replaces it.
    pub(super) fn remember_revision(&self, service: &mut Service, new: &ServiceSpec) {
        let was_up = self.was_up(service, new);
        let number = service.revision.max(1);
        let spec = Arc::clone(&service.spec);
        let author = std::mem::replace(&mut service.author, self.author.clone());
        service.revisions.push(Revision { number, spec, replaced_at: self.wall, was_up, author });
        service.revision = number + 1;
        if service.revisions.len() > REVISIONS_KEPT {
            // Keep the last revision that was fully running, because a failed update rolls back to it.
            let last_up = service.revisions.iter().rposition(|revision| revision.was_up);
            service.revisions.remove(usize::from(last_up == Some(0)));
        }
    }

    /// Assigns live tasks that already match the new spec to the new version. Undoing an update thus replaces only the
    /// tasks that the update had changed.
    pub(super) fn keep_alike_tasks(&mut self, service: &Service, spec: &ServiceSpec) {
        if spec.mode.is_job() {
            return;
        }
        let is_alike = |task: &&Arc<Task>| {
            task.is_live() && !service.has_rejected(task.spec_version) && makes_same_tasks(&task.spec, spec)
        };
        let alike: Vec<Arc<Task>> = self.state.tasks_of_service(service.id).filter(is_alike).cloned().collect();
        for task in alike {
            let mut task = task.as_ref().clone();
            task.spec_version = self.index;
            self.put_task(task);
        }
    }

    /// Forgets why the cluster has rolled the service back, which ends the warning about it. Users who keep the restored
    /// version have no other way to do so.
    pub(super) fn accept_rollback(&mut self, id: ServiceId) -> Result<(), Refusal> {
        let mut service = self.service(id)?;
        if self.state.level() >= ALERTS_LEVEL
            && let Some(status) = &mut service.update
            && status.state == UpdateState::RollbackCompleted
            && status.is_automatic_rollback()
        {
            *status = status.after(status.state, "rollback completed");
            self.put_service(service);
        }
        Ok(())
    }

    /// Rolls a failed update back to the last spec that was fully running.
    pub(super) fn roll_back(&mut self, id: ServiceId, version: u64, reason: &str) {
        let Ok(service) = self.service(id) else { return };
        let status = service.update.as_ref().filter(|status| status.state == UpdateState::Updating);
        let Some(status) = status.filter(|_| service.meta.version == version) else { return };
        let before = self.state.clone();
        let outcome = match last_good(&service) {
            Some(spec)
                if makes_same_tasks(&self.with_present_limits(Arc::clone(&spec), &service.spec), &service.spec) =>
            {
                Err(Refusal::Conflict(format!("it {}", super::service::ONLY_WIDENS)))
            }
            Some(spec) => {
                self.change_service(id, &spec, None, Some(Rollback::Automatic(&format!("{ROLLED_BACK} {reason}"))))
            }
            None => Err(Refusal::Conflict("no former spec is known".into())),
        };
        self.keep_guards(&before);
        if before.lacked_images([&service.spec].into_iter()) {
            self.pardon_image(&before, id);
        }
        match (outcome, self.service(id)) {
            // Drop the failed spec, so that a later rollback cannot return to it.
            (Ok(_), Ok(changed)) => self.put_service(Service { previous: None, ..changed }),
            (Err(refusal), _) => {
                let message = format!("update paused {reason}{ROLLBACK_REFUSED}{refusal}");
                let status = UpdateStatus { state: UpdateState::Paused, message, ..status.clone() };
                self.put_service(Service { update: Some(status), ..service });
            }
            (Ok(_), Err(_)) => {}
        }
    }
}
