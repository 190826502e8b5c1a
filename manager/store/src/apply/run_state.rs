//! Stops, starts and restarts the services of a stack.

use rswarm_types::command::{RestartHistory, StackChange, StackOutcome};
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::HOME_LEVEL;
use rswarm_types::service::{RunState, Service};
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{StackEdit, StackVerb, Starting};
use rswarm_types::standalone::StopOrder;
use rswarm_types::task::Switch;
use rswarm_types::task_state::TaskState;
use rswarm_types::{Refusal, ServiceId, signal};

use super::Draft;
use crate::State;

impl State {
    /// Returns whether a job is a `pre_start` of a service that has a live task. As in Compose, a start then skips it.
    pub fn is_hook_of_live_service(&self, job: &ServiceSpec) -> bool {
        let Some((stack, key)) = job.stack().zip(job.hook_owner()) else { return false };
        let mut owners = self.members(stack).into_iter().filter(|own| own.spec.key() == key && !own.is_stopped());
        self.level() >= SAFE_DEFAULTS_LEVEL
            && owners.any(|own| self.tasks_of_service(own.id).any(|task| task.is_live()))
    }
}

impl Draft {
    /// Carries out a verb that [`StackVerb::switches_services`].
    pub(super) fn switch_services(&mut self, edit: &StackEdit) -> Result<(), Refusal> {
        if !edit.order.signal.is_empty() {
            signal::number(&edit.order.signal).map_err(|error| Refusal::invalid("--signal", error.to_string()))?;
        }
        for name in &edit.names {
            let found = self.state.service_named(name).filter(|own| own.spec.stack() == Some(&edit.stack));
            let id = found.ok_or_else(|| Refusal::not_found("service", name))?.id;
            if edit.verb == StackVerb::Restart {
                self.take_edited_files(id, &edit.files)?;
            }
            self.switch_service(id, edit.verb, &edit.order)?;
        }
        Ok(())
    }

    pub(super) fn follow_switch(&mut self, id: ServiceId, switch: Switch) -> Result<(), Refusal> {
        let verb = if switch == Switch::Stop { StackVerb::Stop } else { StackVerb::Start };
        // The node may not have known of further replicas.
        if self.service(id)?.spec.tasks_at_most() > 1 {
            return Ok(());
        }
        // A report cannot be refused, so a start that fails must leave no change behind.
        let before = self.state.clone();
        self.switch_service(id, verb, &StopOrder::default()).inspect_err(|_| self.state = before)
    }

    fn switch_service(&mut self, id: ServiceId, verb: StackVerb, order: &StopOrder) -> Result<(), Refusal> {
        let is_live = self.state.tasks_of_service(id).any(|task| task.is_live());
        match verb {
            StackVerb::Stop => self.stop_service(id, order),
            StackVerb::Start if self.state.is_hook_of_live_service(&self.service(id)?.spec) => Ok(()),
            StackVerb::Start if is_live && !self.service(id)?.is_stopped() => Ok(()),
            _ => {
                self.restart_service(id, order)?;
                let mut service = self.service(id)?;
                if verb == StackVerb::Restart && service.spec.is_compose() && self.state.level() >= HOME_LEVEL {
                    service.run_state.is_restart = true;
                    self.put_service(service);
                }
                Ok(())
            }
        }
    }

    /// Stops or starts the services of a deploy, and restarts those with `restart: true` on a replaced service.
    pub(super) fn switch_deployed(&mut self, change: &StackChange, outcomes: &[StackOutcome]) -> Result<(), Refusal> {
        let mut replaced = Vec::new();
        for outcome in outcomes {
            let (StackOutcome::ServiceCreated { id, .. } | StackOutcome::ServiceUpdated { id, .. }) = outcome else {
                continue;
            };
            let mut service = self.service(*id)?;
            let has_new_tasks = service.spec_version == self.index;
            if let Some(update) = service.update.as_mut().filter(|_| has_new_tasks && change.stop_grace.is_some()) {
                update.stop_grace = change.stop_grace;
                self.put_service(service.clone());
            }
            match change.starting {
                Starting::All
                    if service.is_stopped() || !has_new_tasks && self.state.has_ended_containers(&service) =>
                {
                    self.resume_service(service.clone(), &StopOrder::default())?
                }
                Starting::None if has_new_tasks && service.canary().is_some() => {
                    let name = &service.spec.name;
                    return Err(Refusal::Conflict(format!(
                        "{name} must run to try its canaries; use up, or stop it first"
                    )));
                }
                Starting::None if has_new_tasks => self.stop_service(*id, &StopOrder::default())?,
                _ => {}
            }
            // Containers would create the volumes that a takeover is about to bring.
            if change.starting == Starting::None && change.takeover.is_none() {
                self.ask_for_containers(*id)?;
            }
            if has_new_tasks
                && matches!(outcome, StackOutcome::ServiceUpdated { .. })
                && !self.service(*id)?.is_stopped()
            {
                replaced.push(service.spec.name.clone());
            }
        }
        for service in self.services_of_stack(&change.name) {
            let follows =
                service.spec.compose.iter().flat_map(|own| &own.restarts_with).any(|it| replaced.contains(it));
            let is_live = || self.state.tasks_of_service(service.id).any(|task| task.is_live());
            if follows && service.spec_version != self.index && !service.is_stopped() && is_live() {
                self.resume_service(service, &StopOrder::default())?;
            }
        }
        Ok(())
    }

    /// Lets a project's stopped service get the containers that it lacks.
    fn ask_for_containers(&mut self, id: ServiceId) -> Result<(), Refusal> {
        let mut service = self.service(id)?;
        if self.state.level() >= SAFE_DEFAULTS_LEVEL && service.is_stopped() && service.spec.can_be_created() {
            let own = self.state.tasks_of_service(id).filter(|task| task.spec_version == service.spec_version);
            let own = Vec::from_iter(own);
            // Each version gets one attempt, so another one after a failure needs a new version.
            if !own.is_empty() && own.iter().all(|task| task.status.state.is_terminal() && !task.has_container()) {
                service.spec_version = self.index;
            }
            service.run_state.created_version = service.spec_version;
            self.put_service(service);
        }
        Ok(())
    }

    fn stop_service(&mut self, id: ServiceId, order: &StopOrder) -> Result<(), Refusal> {
        // Without old tasks, nothing could bring the old version back, and the next start would ship the canaries.
        let service = self.service(id)?;
        if service.canary().is_some() {
            self.roll_back(
                id,
                service.meta.version,
                "because the service was stopped before its canaries were promoted",
            );
        }
        let mut service = self.service(id)?;
        (service.run_state.is_stopped, service.run_state.order) = (true, order.clone());
        // The stop may have overtaken the first start after a rollback.
        if service.is_rollback() {
            self.record_returned_data(&service.spec);
        }
        self.put_service(service);
        Ok(())
    }

    fn restart_service(&mut self, id: ServiceId, order: &StopOrder) -> Result<(), Refusal> {
        let mut service = self.service(id)?;
        if service.spec.is_one_off() {
            return Err(Refusal::Conflict(format!("{} is a one-off job, which runs only once", service.spec.name)));
        }
        if self.runs_again(&service) {
            service.spec_version = self.index;
        }
        self.resume_service(service, order)
    }

    /// Returns whether the start of a job begins a new run. Compose repeats even a completed one.
    fn runs_again(&self, job: &Service) -> bool {
        let mut tasks = self.state.tasks_of_service(job.id).filter(|task| task.spec_version == job.spec_version);
        job.spec.mode.is_job()
            && job.spec.schedule.is_none()
            && !job.skips_run
            && (job.spec.is_compose() || tasks.any(|task| task.status.state != TaskState::Complete))
    }

    /// Lets a service run, with new tasks. A job continues with its present run.
    pub(super) fn resume_service(&mut self, mut service: Service, order: &StopOrder) -> Result<(), Refusal> {
        let (id, freed) = (service.id, service.has_freed_ports(self.state.level()).then(|| service.ports.clone()));
        let restarted = if service.spec.mode.is_job() { service.run_state.restarted } else { self.at };
        // The tasks that have created a job's containers must not count as its run.
        if service.spec.mode.is_job() && service.wants_created_containers() {
            service.spec_version = self.index;
        }
        service.run_state = RunState { restarted, order: order.clone(), ..RunState::default() };
        let histories: Vec<RestartHistory> =
            self.state.restarts_of_service(service.id).map(|history| RestartHistory::clone(history)).collect();
        for history in histories {
            self.state.put_restarts(RestartHistory { attempts: 0, times: Vec::new(), ..history });
        }
        self.put_service(service);
        freed.iter().flatten().filter(|port| port.published != 0).try_for_each(|port| self.check_port(id, port))
    }

    /// Removes a one-off job. Ignores other services.
    pub(super) fn remove_one_off(&mut self, id: ServiceId) {
        if self.service(id).is_ok_and(|service| service.spec.is_one_off()) {
            // The job exists, so nothing can refuse its removal.
            self.remove_service(id).unwrap_or_default();
        }
    }
}
