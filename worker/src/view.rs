//! Describes this node's containers, and gives them their names and labels.

use std::collections::BTreeMap;

use rswarm_api::container::{
    ContainerState, ContainerView, Health, JoinedNetwork, MountPoint, format_command, format_spec_command,
};
use rswarm_overlay::mac_on;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::network::bridge_name;
use rswarm_types::parse::network::is_exclusive;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::NetworkAttachment;
use rswarm_types::standalone::{INTERFACE_OPTION, MAC_OPTION};
use rswarm_types::task::swarm_labels;
use rswarm_types::units::TimestampMs;
use rswarm_types::{NodeId, Table, TaskId};

use crate::agent::wall_ms;
use crate::local::standing::{Phase, Standing};
use crate::plan::{Container, Wellness};

impl Standing {
    /// Describes the container, even if it has never run. `argv` is the command of its latest run.
    pub fn describe(&self, argv: &[String], networks: &Table<AssignedNetwork>, now: TimestampMs) -> ContainerView {
        let (record, spec) = (&self.record, &self.record.spec.task);
        let (pid, started_at) = match self.container {
            Some(Container::Running { pid, started_at_ms }) => (pid, TimestampMs(started_at_ms)),
            _ => (0, TimestampMs(0)),
        };
        let end = self.last_end().filter(|_| !matches!(self.phase, Phase::Created | Phase::Running));
        let attachments: Vec<JoinedNetwork> =
            spec.networks.iter().filter_map(|wanted| self.describe_attachment(wanted, networks)).collect();
        let modes = spec.networks.iter().map(|wanted| &wanted.target).filter(|target| is_exclusive(target));
        let mut names: Vec<String> = attachments.iter().map(|joined| &joined.name).chain(modes).cloned().collect();
        names.order();
        names.dedup();
        let mut view = ContainerView {
            id: record.id,
            task: record.id,
            name: record.name().to_owned(),
            compose_name: self.compose_name.clone(),
            image: record.image.clone(),
            image_id: spec.container.image.clone(),
            command: if self.container.is_some() { format_command(argv) } else { format_spec_command(&spec.container) },
            created_at: record.created,
            state: match self.phase {
                Phase::Running => ContainerState::Running,
                Phase::Removing => ContainerState::Removing,
                _ if self.is_restarting() => ContainerState::Restarting,
                _ if self.never_ran() => ContainerState::Created,
                _ => ContainerState::Exited,
            },
            health: match self.wellness {
                Wellness::Starting => Health::Starting,
                Wellness::Healthy => Health::Healthy,
                Wellness::Unhealthy(_) => Health::Unhealthy,
                Wellness::Unknown | Wellness::Unchecked => Health::None,
            },
            pid,
            started_at,
            exit_code: end.as_ref().map(|end| end.code),
            // A stopped container has no open ports.
            ports: if self.phase == Phase::Running { self.ports.clone() } else { Vec::new() },
            labels: spec.container.labels.clone(),
            annotations: record.host.annotations.clone(),
            mounts: spec.container.mounts.iter().map(MountPoint::from).collect(),
            networks: names,
            attachments,
            ..ContainerView::default()
        };
        let changed_at = end.map(|end| end.at).or_else(|| self.container.as_ref().and_then(wall_ms));
        view.status = view.format_status(now.since(changed_at.unwrap_or(now)));
        view.expose_ports(&record.host.exposed);
        view
    }

    /// Returns `None` for a network that this node does not have.
    fn describe_attachment(
        &self,
        wanted: &NetworkAttachment,
        networks: &Table<AssignedNetwork>,
    ) -> Option<JoinedNetwork> {
        // The tasks of services refer to this node's bridge by name, because its id differs on each node.
        let name = bridge_name(&wanted.target).unwrap_or(&wanted.target);
        let network =
            networks.iter().find(|network| network.name == name || network.id.to_string() == wanted.target)?;
        let attached = self.attachments.iter().find(|attached| attached.network == network.id);
        let is_running = self.container.as_ref().is_some_and(Container::is_running);
        let addresses = attached.filter(|_| is_running).map(|attached| attached.addresses).unwrap_or_default();
        let has_mac = wanted.driver_opts.contains_key(MAC_OPTION) || !addresses.is_empty();
        Some(JoinedNetwork {
            id: network.id,
            name: network.name.clone(),
            aliases: wanted.aliases.clone(),
            addresses,
            blocks: network.blocks.clone(),
            interface: wanted.driver_opts.get(INTERFACE_OPTION).cloned().unwrap_or_default(),
            driver_opts: wanted.driver_opts.clone(),
            mac_address: if has_mac { mac_on(wanted, addresses).to_string() } else { String::new() },
        })
    }
}

/// Leaves one container in each slot of a project, as Compose has it. During a start-first update, two run, and the
/// newer one has the name.
pub(crate) fn without_earlier_runs(mut views: Vec<ContainerView>) -> Vec<ContainerView> {
    views.order_by_key(|view| std::cmp::Reverse(view.recency()));
    let mut seen = std::collections::BTreeSet::new();
    views.retain_mut(|view| {
        let is_latest = view.compose_name.is_empty() || seen.insert((view.service.clone(), view.compose_name.clone()));
        if !is_latest {
            view.compose_name.clear();
        }
        is_latest || view.pid > 0
    });
    views.order_by_key(|view| (view.service.is_empty(), view.task));
    views
}

/// Returns Swarm's name for a task, which is also the name of its container.
pub(crate) fn task_name(task: &AssignedTask) -> String {
    format!("{}.{}.{}", task.spec.name, task.slot, task.id)
}

/// Returns the name of a task's container in events.
pub(crate) fn event_name(task: &AssignedTask) -> String {
    match () {
        () if task.is_standalone() => task.spec.name.clone(),
        () if task.spec.is_compose() => task.spec.container_name(task.slot),
        () => task_name(task),
    }
}

/// Returns the label that ties a task's labels to the container that the task continues.
pub(crate) fn container_label(container: TaskId, task: TaskId) -> Option<(String, String)> {
    (container != task).then(|| (rswarm_types::spec::CONTAINER_LABEL.to_owned(), container.to_string()))
}

/// Returns the container's own labels. Containers of services also have Docker's Swarm labels, by which tools find
/// them.
pub(crate) fn labels(task: &AssignedTask, node: NodeId) -> BTreeMap<String, String> {
    let mut labels = task.spec.task.container.labels.clone();
    if !task.is_standalone() {
        labels.extend(swarm_labels(task.service, &task.spec.name, task.id, task_name(task), node));
        labels.extend(task.spec.compose_labels(task.slot));
        labels.extend(task.project_labels.clone());
    }
    labels
}

/// Returns whether a network is the routing mesh, and the task's container shows it. As in Compose, a project's container
/// shows only the networks of its file. A proxy such as Traefik takes any of them, and cannot reach the mesh.
pub(crate) fn shows_as_mesh(task: &AssignedTask, network: &AssignedNetwork) -> bool {
    network.ingress && !task.ingress.is_empty() && !task.spec.is_compose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_container_has_dockers_labels_and_its_own() {
        use rswarm_types::ServiceId;
        use rswarm_types::spec::ServiceSpec;
        use rswarm_types::task::Slot;

        let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        spec.task.container.labels.insert("tier".into(), "front".into());
        let task = AssignedTask {
            id: TaskId(1),
            service: ServiceId(2),
            slot: Slot::Number(4),
            spec: spec.into(),
            ..AssignedTask::default()
        };
        let shown = labels(&task, NodeId(3));
        assert_eq!(shown.len(), 7);
        for (key, value) in [
            ("tier", "front"),
            ("com.docker.swarm.service.name", "web"),
            ("com.docker.swarm.service.id", &ServiceId(2).to_string()),
            ("com.docker.swarm.node.id", &NodeId(3).to_string()),
            ("com.docker.swarm.task", ""),
            ("com.docker.swarm.task.id", &TaskId(1).to_string()),
            ("com.docker.swarm.task.name", &format!("web.4.{}", TaskId(1))),
        ] {
            assert_eq!(shown.get(key).map(String::as_str), Some(value), "{key}");
        }
        assert_eq!(labels(&AssignedTask { service: ServiceId::NONE, ..task }, NodeId(3)).len(), 1);
    }
}
