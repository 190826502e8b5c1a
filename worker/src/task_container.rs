//! Gives the container of a service's task the same state and description as a standalone container.

use std::sync::Arc;

use rswarm_api::container::ContainerView;
use rswarm_runtime::Identity;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::spec::{
    Mount, MountKind, NetworkAttachment, PortConfig, PublishMode, RestartCondition, RestartPolicy, ServiceSpec,
};
use rswarm_types::standalone::{RestartRule, RunEnd, Standalone};
use rswarm_types::task::Attachment;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, Table, TaskId, TimestampMs};

use crate::agent::wall_ms;
use crate::local::rules::LOST_CODE;
use crate::local::standing::{Phase, Standing};
use crate::plan::{Container, Local};
use crate::view::{container_label, labels, shows_as_mesh, task_name};

/// The container of a service's task on this node.
pub struct TaskContainer<'a> {
    pub id: TaskId,
    /// `None` if the node's orders no longer contain the task.
    pub task: Option<Arc<AssignedTask>>,
    pub local: &'a Local,
    pub container: Option<&'a Container>,
    pub identity: Option<Identity>,
    pub node: NodeId,
    pub networks: Table<AssignedNetwork>,
    /// The program of a project's container has ended, and the slot's next task will start it again.
    pub is_restarting: bool,
}

impl TaskContainer<'_> {
    /// Describes the container for lists, or returns `None` if users see no container yet.
    pub fn describe(&self, argv: &[String], now: TimestampMs) -> Option<ContainerView> {
        if self.container.is_none() && !self.awaits_start() {
            return None;
        }
        // As in Swarm, a list shows the ports of the routing mesh at each container of the service.
        let ports = match &self.task {
            Some(task) if self.local.host_ports.is_empty() => task.ports.clone(),
            _ => self.all_ports(),
        };
        let standing = Standing { ports, ..self.standing() };
        let mut view = standing.describe(argv, &self.networks, now);
        // The spec of a service contains the image's name instead of its id.
        view.image_id.clear();
        if let Some(task) = &self.task {
            view.service.clone_from(&task.spec.name);
        }
        if let Some(identity) = &self.identity {
            (view.id, view.run) = (identity.id.parse().unwrap_or(self.id), identity.run);
            view.labels.extend(container_label(view.id, self.id));
        }
        Some(view)
    }

    pub fn standing(&self) -> Standing {
        let (local, identity) = (self.local, self.identity.as_ref());
        // A lost container has no times, so the time of its last known status counts.
        let at = self.container.and_then(wall_ms).unwrap_or(local.status.at);
        let container = self.container.filter(|own| own.is_running() || !local.status.is_only_created);
        let (phase, last) = match container {
            None => (Phase::Created, None),
            Some(Container::Running { .. }) => (Phase::Running, None),
            Some(Container::Exited { code, .. }) => {
                (Phase::Exited, Some(RunEnd { code: *code, at, ..RunEnd::default() }))
            }
            Some(Container::Lost(why)) => {
                (Phase::Exited, Some(RunEnd { code: LOST_CODE, error: why.clone(), at, ..RunEnd::default() }))
            }
        };
        let of_project = self.task.as_ref().filter(|task| task.spec.is_compose());
        let mut standing = Standing {
            compose_name: of_project.map(|task| task.spec.container_name(task.slot)).unwrap_or_default(),
            record: Standalone {
                id: self.id,
                spec: Arc::new(ServiceSpec { name: self.id.to_string(), ..ServiceSpec::default() }),
                created: identity.map_or(at, |identity| TimestampMs(identity.created_ms)),
                restarts: identity.map_or(0, |identity| identity.restarts) + local.revivals,
                last,
                ..Standalone::default()
            },
            phase: if self.is_restarting && phase == Phase::Exited { Phase::Restarting } else { phase },
            run: 0,
            container: container.cloned(),
            wellness: local.wellness.clone(),
            attachments: Vec::new(),
            ports: local.host_ports.clone(),
        };
        if let Some(task) = &self.task {
            self.add_settings(&mut standing, task);
        }
        standing
    }

    fn add_settings(&self, standing: &mut Standing, task: &AssignedTask) {
        let mut spec = ServiceSpec { name: task_name(task), ..ServiceSpec::clone(&task.spec) };
        spec.task.container.labels = labels(task, self.node);
        spec.task.container.mounts.extend(file_mounts(task, self.node));
        // Ports in ingress mode belong to all nodes, but the users of a project look for them at its containers.
        if spec.is_compose() {
            standing.ports = self.all_ports();
        } else {
            spec.endpoint.ports.retain(|port| port.mode == PublishMode::Host);
        }
        standing.attachments.clone_from(&task.attachments);
        if let Some(mesh) = self.networks.iter().find(|network| shows_as_mesh(task, network)) {
            spec.task.networks.push(NetworkAttachment { target: mesh.id.to_string(), ..NetworkAttachment::default() });
            standing.attachments.push(Attachment { network: mesh.id, addresses: task.ingress, aliases: Vec::new() });
        }
        let record = &mut standing.record;
        record.host = Arc::clone(&spec.task.container.host);
        if !task.exposed.is_empty() {
            Arc::make_mut(&mut record.host).exposed.clone_from(&task.exposed);
        }
        if spec.is_compose() && !spec.runs_once() {
            record.restart = restart_rule(&spec.task.restart);
        }
        record.image.clone_from(&spec.task.container.image);
        record.spec = Arc::new(spec);
    }

    /// Returns whether a project's task is prepared, and waits for its start. Compose has a container by then.
    fn awaits_start(&self) -> bool {
        matches!(self.local.status.state, TaskState::Ready | TaskState::Starting)
            && self.task.as_ref().is_some_and(|task| task.spec.is_compose() && task.desired <= DesiredState::Running)
    }

    /// Returns all published ports. Those in host mode have the numbers that this node chose.
    fn all_ports(&self) -> Vec<PortConfig> {
        let of_mesh = self.task.iter().flat_map(|task| &task.ports).filter(|port| port.mode == PublishMode::Ingress);
        of_mesh.chain(&self.local.host_ports).copied().collect()
    }
}

/// Returns the mounts that Docker would show for those files, secrets and configs of a project that are on this node.
fn file_mounts(task: &AssignedTask, node: NodeId) -> impl Iterator<Item = Mount> {
    task.spec.task.container.files.iter().filter(|file| file.is_mounted()).filter_map(move |file| {
        let (source, read_only) = match file.original.as_ref().filter(|original| original.node == node) {
            Some(original) => (&original.path, !original.is_writable),
            None => (&task.source_files.iter().find(|own| own.id == file.id)?.path, true),
        };
        Some(Mount {
            kind: MountKind::Bind,
            source: source.clone(),
            target: file.path(),
            read_only,
            ..Mount::default()
        })
    })
}

/// Returns the rule of Docker that is nearest to the restart policy of a project's service.
fn restart_rule(policy: &RestartPolicy) -> RestartRule {
    match policy.condition {
        RestartCondition::None => RestartRule::No,
        RestartCondition::OnFailure => RestartRule::OnFailure { max: policy.max_attempts },
        RestartCondition::Any => RestartRule::UnlessStopped,
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use rswarm_api::container::{ContainerState, Health};
    use rswarm_types::NetworkId;

    use super::*;
    use crate::plan::Wellness;

    const RUNNING: Container = Container::Running { pid: 7, started_at_ms: 0 };
    const HOUR_MS: u64 = 3_600_000;

    fn task_container<'a>(task: Option<&AssignedTask>, local: &'a Local) -> TaskContainer<'a> {
        let network = |number, name: &str| AssignedNetwork {
            id: NetworkId(number),
            name: name.into(),
            ingress: number == 1,
            ..Default::default()
        };
        TaskContainer {
            is_restarting: false,
            id: TaskId(1),
            task: task.cloned().map(Arc::new),
            local,
            container: local.container.as_ref(),
            identity: None,
            node: NodeId(3),
            networks: [network(1, "ingress"), network(2, "other"), network(3, "back")].into(),
        }
    }

    #[test]
    fn a_list_and_inspect_agree_about_the_state_and_only_a_running_container_has_ports() {
        let port = PortConfig { mode: PublishMode::Ingress, ..PortConfig::default() };
        let task = AssignedTask { ports: vec![port], ..AssignedTask::default() };
        let exited = Container::Exited { code: 2, oom: false, at_ms: 0 };
        for (container, now_ms, state, status) in [
            (RUNNING, 3_000, ContainerState::Running, "Up 3 seconds (healthy)"),
            (RUNNING, 3 * HOUR_MS / 2, ContainerState::Running, "Up 2 hours (healthy)"),
            (exited, 90 * 24 * HOUR_MS, ContainerState::Exited, "Exited (2) 3 months ago"),
            (Container::Lost("power cut".into()), 60_000, ContainerState::Exited, "Exited (255) About a minute ago"),
        ] {
            let local = Local { container: Some(container), wellness: Wellness::Healthy, ..Local::default() };
            let (found, now) = (task_container(Some(&task), &local), TimestampMs(now_ms));
            let listed = found.describe(&[], now).unwrap();
            assert_eq!((listed.state, listed.status.as_str()), (state, status));
            assert_eq!(listed.ports.len(), usize::from(state == ContainerState::Running), "{status}");
            assert_eq!(found.standing().describe(&[], &found.networks, now).state, state);
        }
    }

    #[test]
    fn a_container_without_orders_is_listed_by_its_id() {
        let local = Local { container: Some(RUNNING), ..Local::default() };
        let argv = ["httpd", "-f", "a b"].map(str::to_owned);
        let listed = task_container(None, &local).describe(&argv, TimestampMs(0)).unwrap();
        assert_eq!((listed.name, listed.command.as_str(), listed.pid), (TaskId(1).to_string(), "httpd -f 'a b'", 7));
        assert_eq!(task_container(None, &Local::default()).describe(&[], TimestampMs(0)), None);
    }

    #[test]
    fn a_list_shows_networks_and_mounts() {
        let mut spec = ServiceSpec::default();
        spec.task.networks =
            vec![NetworkAttachment { target: NetworkId(3).to_string(), ..NetworkAttachment::default() }];
        spec.task.container.mounts = vec![Mount { source: "data".into(), ..Mount::default() }];
        let mut task =
            AssignedTask { spec: spec.into(), ingress: IpAddr::from([10, 0, 0, 9]).into(), ..Default::default() };
        let local = Local { container: Some(RUNNING), wellness: Wellness::Starting, ..Local::default() };
        let describe = |task: &AssignedTask| task_container(Some(task), &local).describe(&[], TimestampMs(0)).unwrap();
        let listed = describe(&task);
        assert_eq!(listed.networks, ["back", "ingress"]);
        assert_eq!((listed.health, listed.attachments[1].addresses), (Health::Starting, task.ingress));
        assert_eq!(Vec::from_iter(listed.mount_sources()), ["data"]);
        task.ingress = Default::default();
        assert_eq!(describe(&task).networks, ["back"]);
    }
}
