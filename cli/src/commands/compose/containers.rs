//! A project's containers as Compose counts them: one for each slot, whichever task has it now.

use std::collections::BTreeMap;

use rswarm_types::TaskId;
use rswarm_types::service::Service;
use rswarm_types::spec::{PortConfig, PublishMode, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;

use super::project::Project;
use crate::client::Client;
use crate::errors::{Error, Result};

/// Maximum number of containers that are shown for a service that has never started.
const CREATED_MAX: u64 = 1_000;

pub struct Container {
    pub service: Service,
    pub slot: Slot,
    /// The slot's last task that has started.
    pub task: Option<Task>,
    /// Another task is about to take the slot.
    pub has_successor: bool,
}

impl Container {
    /// Returns the id as Docker's clients show it.
    pub fn id(&self) -> String {
        self.task.as_ref().map_or(TaskId(self.service.id.0), Task::container).container_id()
    }

    /// Returns the id of the container's last run. Unlike [`Self::id`], it means nothing on a node that the container has left.
    pub fn run_id(&self) -> String {
        self.task.as_ref().map_or_else(|| self.id(), |task| task.id.container_id())
    }

    pub fn name(&self) -> String {
        self.service.spec.container_name(self.slot)
    }

    /// Returns the number of the replica, as Compose's labels have it.
    pub fn number(&self) -> u64 {
        if let Slot::Number(number) = self.slot { number } else { 1 }
    }

    pub fn spec(&self) -> &ServiceSpec {
        self.task.as_ref().map_or(&self.service.spec, |task| &task.spec)
    }

    pub fn is_running(&self) -> bool {
        self.task.as_ref().is_some_and(Task::is_active)
    }

    pub fn state(&self) -> &'static str {
        match &self.task {
            None => "created",
            Some(_) if self.is_running() => "running",
            Some(_) if self.has_successor => "restarting",
            Some(_) => "exited",
        }
    }

    /// Returns the published ports, with their numbers.
    pub fn ports(&self) -> Vec<PortConfig> {
        let of_mesh = self.service.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
        let of_node = self.task.iter().flat_map(|task| &task.status.host_ports);
        of_mesh.chain(of_node).copied().filter(|_| self.is_running()).collect()
    }
}

/// Returns the containers of these services, ordered by service and slot.
pub fn of_services(services: &[&Service], tasks: &[Task]) -> Vec<Container> {
    let mut slots: BTreeMap<_, BTreeMap<Slot, Vec<&Task>>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired < DesiredState::Remove || task.is_active()) {
        slots.entry(task.service).or_default().entry(task.slot).or_default().push(task);
    }
    let mut all = Vec::new();
    for service in services {
        let mut own = slots.remove(&service.id).unwrap_or_default();
        if let (
            ServiceMode::Replicated { replicas: count } | ServiceMode::ReplicatedJob { completions: count, .. },
            true,
        ) = (service.spec.mode, own.is_empty())
        {
            own.extend((1..=count.min(CREATED_MAX)).map(|number| (Slot::Number(number), Vec::new())));
        }
        for (slot, tasks) in own {
            // After a change of a stopped service, Compose has a new container.
            let is_shown =
                |task: &&&Task| task.has_started() && (task.is_active() || task.spec_version == service.spec_version);
            let task = tasks.iter().filter(is_shown).max_by_key(|task| (task.is_active(), task.created));
            let has_successor = tasks.iter().any(|task| task.is_live());
            all.push(Container { service: Service::clone(service), slot, task: task.copied().cloned(), has_successor });
        }
    }
    all
}

/// Returns the containers of one service, or of one of its replicas.
pub async fn of_key(client: &Client, project: &Project, key: &str, index: Option<u64>) -> Result<Vec<Container>> {
    let mut containers = project.containers(client, &[key.to_owned()]).await?;
    // The container of `run` is no replica.
    containers
        .retain(|own| index.is_none_or(|number| own.slot == Slot::Number(number) && !own.service.spec.is_one_off()));
    Ok(containers)
}

/// Returns the first container of a service that runs. Those of `run` come last.
pub async fn running(client: &Client, project: &Project, key: &str, index: Option<u64>) -> Result<Container> {
    let running = of_key(client, project, key, index).await?.into_iter().filter(Container::is_running);
    let replica = index.map(|number| format!(" container #{number}")).unwrap_or_default();
    (running.min_by_key(|container| container.service.spec.is_one_off()))
        .ok_or_else(|| Error::Conflict(format!("service \"{key}\" is not running{replica}")))
}

/// Returns a container's name without that of its project, as in the logs: `web-1`.
pub fn short_name(spec: &ServiceSpec, slot: Slot) -> String {
    let (name, project) = (spec.container_name(slot), spec.stack().unwrap_or_default());
    let is_given = spec.compose.as_ref().is_some_and(|own| own.container_name == name);
    let short = name.strip_prefix(project).and_then(|rest| rest.strip_prefix('-')).filter(|_| !is_given);
    short.unwrap_or(&name).to_owned()
}
