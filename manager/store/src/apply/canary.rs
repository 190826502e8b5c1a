//! Decides whether an update begins with canaries, and promotes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::command::{Answer, NewTask};
use rswarm_types::edge::domain;
use rswarm_types::level::stored::ROLLBACK_LEVEL;
use rswarm_types::message::StopReason;
use rswarm_types::service::{NOT_PROMOTED, Service, Trial, UpdateState, UpdateStatus};
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{Refusal, ServiceId, TaskId};

use super::{Draft, last_good};
use crate::state::State;

impl State {
    /// Returns the spec from which the old tasks get their secrets and configs while the service tries canaries.
    pub fn spec_beside_canaries(&self, service: &Service) -> Option<Arc<ServiceSpec>> {
        service.canary().filter(|_| self.level() >= ROLLBACK_LEVEL).and_then(|_| last_good(service))
    }

    /// Returns the spec whose placement the tasks of earlier versions follow.
    pub fn spec_of_old_tasks(&self, service: &Service) -> Arc<ServiceSpec> {
        self.spec_beside_canaries(service).unwrap_or_else(|| Arc::clone(&service.spec))
    }

    /// Returns whether the service tries canaries, and all of them are running.
    pub fn are_canaries_running(&self, service: &Service) -> bool {
        let (Some(canary), ServiceMode::Replicated { replicas }) = (service.canary(), service.spec.mode) else {
            return false;
        };
        let is_ready = |task: &&Arc<Task>| {
            let is_reachable = task.node.and_then(|id| self.node(id)).is_some_and(|node| !node.is_lost());
            task.spec_version == service.spec_version && is_running(task) && is_reachable
        };
        self.tasks_of_service(service.id).filter(is_ready).count() as u64 >= canary.count(replicas)
    }
}

fn is_running(task: &Task) -> bool {
    task.is_live() && task.status.state == TaskState::Running
}

impl Draft {
    /// Returns the versions of canaries that must stop or be forgotten if the service gets a new version now.
    pub(super) fn rejected_versions(&self, service: &Service) -> Vec<u64> {
        let mut versions = service.update.as_ref().map(|status| status.rejected.clone()).unwrap_or_default();
        versions.extend(service.canary().map(|_| service.spec_version));
        // The filter also drops the version of an earlier change in the same entry, which the new version shares.
        versions.retain(|version| {
            *version != self.index && self.state.tasks_of_service(service.id).any(|task| task.spec_version == *version)
        });
        versions
    }

    /// Gives a sleeping service a task of its current version, before its update. Its canaries would otherwise
    /// get all requests. The reconcilers cannot do this, because they copy old versions from existing tasks.
    pub(super) fn wake_old_version(&mut self, service: &Service) {
        if self
            .state
            .tasks_of_service(service.id)
            .any(|task| task.desired < DesiredState::Remove && !service.has_rejected(task.spec_version))
        {
            return;
        }
        let is_free = |slot: &Slot| self.state.tasks_of_slot(service.id, *slot).next().is_none();
        let id = TaskId(self.new_id("task", &service.spec.name));
        self.create_task(&NewTask {
            id,
            service: service.id,
            spec_version: service.spec_version,
            slot: (1..=u64::MAX).map(Slot::Number).find(is_free).unwrap_or_default(),
            desired: DesiredState::Running,
            ..NewTask::default()
        });
    }

    /// Refuses a trial that would cut the old tasks off, because a service has one set of addresses and ports.
    pub(super) fn check_trial(&self, service: &Service) -> Result<(), Refusal> {
        let (Some(old), new) = (self.state.spec_beside_canaries(service), &service.spec) else { return Ok(()) };
        let targets = |spec: &ServiceSpec| -> BTreeMap<String, u16> {
            let published = spec.endpoint.ports.iter().filter(|port| port.published != 0);
            let ports = published.map(|port| (format!("port {}/{}", port.published, port.protocol), port.target));
            let domains = domain::of_labels(&spec.labels).into_iter().filter(|one| one.port != 0);
            ports.chain(domains.map(|one| (format!("{}{}", one.name, one.path), one.port))).collect()
        };
        let before = targets(&old);
        let moved = targets(new).into_iter().find(|(name, target)| before.get(name).is_some_and(|old| old != target));
        let change = match moved {
            Some((name, _)) => format!("changes the target port of {name}"),
            None if old.endpoint.mode != new.endpoint.mode => "changes the endpoint mode".into(),
            None if old.task.networks.iter().any(|was| new.task.networks.iter().all(|is| is.target != was.target)) => {
                "removes a network".into()
            }
            None => return Ok(()),
        };
        Err(Refusal::Conflict(format!(
            "canaries of service {} cannot try an update that {change}: the old tasks would be cut off\n       \
             make this change without canaries: add --update-canary none, or leave `canary` out of the file",
            new.name
        )))
    }

    /// Lets a new update begin with canaries, if `spec` asks for them and there is something to compare them with.
    pub(super) fn begin_trial(&self, id: ServiceId, spec: &ServiceSpec, is_on_demand: bool, status: &mut UpdateStatus) {
        if spec.canary.is_none() || status.state != UpdateState::Updating {
            return;
        }
        let tasks = || self.state.tasks_of_service(id);
        // Tasks of the new version exist if the update undoes another one.
        let is_known = tasks().any(|task| task.spec_version == self.index && task.is_live());
        // An old task that is being restarted counts, or its crash would let the new version skip the trial.
        let serves = |task: &Task| task.has_run() || is_on_demand && task.is_live();
        let has_old = tasks().any(|task| serves(task) && !status.rejected.contains(&task.spec_version));
        if has_old && !is_known {
            status.trial = Some(Trial::default());
            status.message = "update in progress; starting canaries".into();
        }
    }

    /// Stops rejected canaries in the entry that rejects them. A split names only one version, so the edges would
    /// otherwise treat them as old tasks until the reconcilers have run.
    pub(super) fn stop_rejected(&mut self, service: &Service) {
        let is_rejected = |task: &&Arc<Task>| {
            service.has_rejected(task.spec_version) && task.is_live() && task.status.state >= TaskState::Assigned
        };
        let rejected: Vec<Arc<Task>> = self.state.tasks_of_service(service.id).filter(is_rejected).cloned().collect();
        for task in rejected {
            self.set_desired(
                task.id,
                task.meta.version,
                DesiredState::Shutdown,
                NOT_PROMOTED,
                self.state.storable(StopReason::Other),
            );
        }
    }

    pub(super) fn promote_service(&mut self, id: ServiceId, spec_version: u64) -> Result<Answer, Refusal> {
        self.resume(id)?;
        let mut service = self.service(id)?;
        let name = &service.spec.name;
        let objection = if service.canary().is_none() {
            Some(format!("service \"{name}\" has no canaries that wait for promotion"))
        } else if service.spec_version != spec_version {
            Some(format!("another update has replaced the canaries of service \"{name}\"; try the new ones first"))
        } else if !self.state.are_canaries_running(&service) {
            Some(format!(
                "not all canaries of service \"{name}\" are running\n       \
                 wait, or find out why: rswarm service ps --explain {name}"
            ))
        } else {
            None
        };
        if let Some(objection) = objection {
            return Err(Refusal::Conflict(objection));
        }
        service.update.iter_mut().for_each(|status| status.promote(self.at));
        // The new version drops what the leader has decided about these canaries meanwhile.
        self.touch(&mut service.meta);
        self.put_service(service);
        Ok(Answer::Service { id, version: self.index })
    }
}
