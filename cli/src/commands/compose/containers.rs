//! A project's containers as Compose counts them: one for each slot, whichever task has it now.

use std::collections::BTreeMap;

use rswarm_api::container::{ContainerState, ContainerView, Health, MountPoint, format_spec_command};
use rswarm_types::TaskId;
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{PortConfig, PublishMode, ServiceMode, ServiceSpec};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::DesiredState;

use super::project::Project;
use crate::client::Client;
use crate::commands::stack::home::PROJECT_LABEL;
use crate::errors::{Error, Result};
use crate::human::now;

/// Maximum number of containers that are shown for a service that has never started.
const CREATED_MAX: u64 = 1_000;

pub struct Container {
    pub service: Service,
    pub slot: Slot,
    /// The slot's last task that has had a container.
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

    /// Describes the container with what the managers know, and with its node's description if there is one.
    pub fn describe(&self, of_node: Option<&ContainerView>) -> ContainerView {
        let (spec, now) = (&self.spec().task.container, now());
        let mut view = match &self.task {
            Some(task) => ContainerView::from_task(task, now),
            None => ContainerView {
                id: TaskId(self.service.id.0),
                image: spec.image.clone(),
                command: format_spec_command(spec),
                created_at: self.service.meta.updated_at,
                ..ContainerView::default()
            },
        };
        if view.state == ContainerState::Exited && self.has_successor {
            view.state = ContainerState::Restarting;
        }
        view.status = view.format_status(now.since(self.task.as_ref().map_or(now, |task| task.status.at)));
        view.compose_name = self.name();
        view.labels = spec.labels.clone().into_iter().chain(self.service.spec.compose_labels(self.slot)).collect();
        view.mounts = spec.mounts.iter().map(MountPoint::from).collect();
        view.ports = self.ports();
        if let Some(of_node) = of_node {
            add_node_facts(&mut view, of_node);
        }
        view.expose_ports(self.service.spec.exposed());
        // Published ports keep their order, and the exposed ones follow.
        view.ports.order_by_key(|port| (port.published == 0).then_some((port.protocol, port.target)));
        view
    }

    /// Returns the published ports, with their numbers.
    pub fn ports(&self) -> Vec<PortConfig> {
        let of_mesh = self.service.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
        let of_node = self.task.iter().flat_map(|task| &task.status.host_ports);
        of_mesh.chain(of_node).copied().filter(|_| self.is_running()).collect()
    }
}

/// Adds what only a container's node knows. The node leaves out commands, labels and mounts for a caller who may not see
/// them.
fn add_node_facts(view: &mut ContainerView, of_node: &ContainerView) {
    if !of_node.command.is_empty() {
        view.command.clone_from(&of_node.command);
    }
    if !of_node.mounts.is_empty() {
        view.mounts.clone_from(&of_node.mounts);
    }
    // A container is older than its present task.
    if of_node.created_at.0 > 0 {
        view.created_at = of_node.created_at;
    }
    view.health = if view.state.has_process() { of_node.health } else { Health::None };
    // The node's status counts from the start, whereas the task's time is that of its last change of health.
    if view.state.has_process() && of_node.state.has_process() {
        (view.state, view.status) = (of_node.state, of_node.status.clone());
    }
    view.labels.extend(of_node.labels.clone().into_iter().filter(|(key, _)| key.starts_with(PROJECT_LABEL)));
    view.networks.clone_from(&of_node.networks);
    let exposed = of_node.ports.iter().filter(|port| port.published == 0);
    view.expose_ports(&Vec::from_iter(exposed.map(|port| format!("{}/{}", port.target, port.protocol))));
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
                |task: &&&Task| task.has_container() && (task.is_active() || task.spec_version == service.spec_version);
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

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;
    use rswarm_types::spec::Mount;
    use rswarm_types::task_state::TaskState;

    use super::*;
    use crate::render::container::{format_mounts, format_ports};

    fn container_in(state: TaskState, has_successor: bool) -> Container {
        let mut task = Task::default();
        (task.status.state, task.status.at, task.status.exit_code) = (state, TimestampMs(u64::MAX), Some(3));
        Container { service: Service::default(), slot: Slot::Number(1), task: Some(task), has_successor }
    }

    #[test]
    fn an_ended_container_has_the_status_that_ps_shows() {
        assert_eq!(container_in(TaskState::Failed, false).describe(None).status, "Exited (3) Less than a second ago");
        assert_eq!(
            container_in(TaskState::Failed, true).describe(None).status,
            "Restarting (3) Less than a second ago"
        );
    }

    #[test]
    fn the_node_adds_a_pause_and_the_ports_and_volumes_of_the_image() {
        let of_node = ContainerView {
            state: ContainerState::Paused,
            status: "Up 2 hours (Paused)".into(),
            ports: [81, 80].map(|target| PortConfig { target, ..PortConfig::default() }).into(),
            mounts: vec![MountPoint::from(&Mount { source: "0123456789abcdef".into(), ..Mount::default() })],
            ..ContainerView::default()
        };
        let view = container_in(TaskState::Running, true).describe(Some(&of_node));
        assert_eq!((view.state, &view.status), (ContainerState::Paused, &of_node.status));
        assert_eq!([format_ports(&view), format_mounts(&view, false)], ["80-81/tcp", "0123456789abcd…"]);
    }
}
