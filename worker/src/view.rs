//! Describes containers for `rswarm ps`.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_runtime::Identity;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::network::{Addresses, SubnetBlock, bridge_name};
use rswarm_types::parse::network::is_exclusive;
use rswarm_types::parse::parse_publish;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Mount, NetworkAttachment, PortConfig, PublishMode};
use rswarm_types::task::swarm_labels;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::units::TimestampMs;
use rswarm_types::{NetworkId, NodeId, Table, TaskId};

use crate::agent::wall_ms;
use crate::local::standing::{Phase, Standing};
use crate::plan::{Container, Local, Wellness};

const CREATED: &str = "created";

/// One container of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerView {
    /// The id that users see. A project's container keeps that of its first task.
    pub id: TaskId,
    pub task: TaskId,
    /// See [`Identity::run`]; 0 = unknown.
    pub run: u64,
    /// `service.slot.task`.
    pub name: String,
    /// The name that Compose would use. Empty outside projects.
    pub compose_name: String,
    pub image: String,
    /// Image id of a standalone container. If it is empty, `image` identifies the image.
    pub image_id: String,
    /// Program and arguments, or empty if unknown.
    pub command: String,
    /// Wall time in milliseconds since 1970, or 0 if unknown.
    pub created_at_ms: u64,
    /// `created`, `running`, `exited` or `dead`.
    pub state: String,
    /// `Up 3 minutes (healthy)`, `Exited (1) 2 hours ago`.
    pub status: String,
    /// Published ports of the task.
    pub ports: Vec<PortConfig>,
    /// Name of the service, or empty if the container belongs to no service of this cluster.
    pub service: String,
    pub labels: BTreeMap<String, String>,
    /// Process id, or 0 if the container does not run.
    pub pid: u32,
    /// Wall time in milliseconds since 1970, or 0 if the container does not run.
    pub started_at_ms: u64,
    pub exit_code: Option<i32>,
    pub mounts: Vec<Mount>,
    /// Names of the networks, sorted.
    pub networks: Vec<String>,
    /// Attachments to the networks.
    pub places: Vec<NetworkView>,
    /// `none`, `starting`, `healthy` or `unhealthy`.
    pub health: String,
    pub annotations: BTreeMap<String, String>,
}

/// A container's attachment to a network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkView {
    pub network: NetworkId,
    pub name: String,
    pub blocks: Vec<SubnetBlock>,
    /// Empty while the container does not run.
    pub addresses: Addresses,
    /// The user's settings for this network.
    pub wanted: NetworkAttachment,
}

impl ContainerView {
    pub(crate) fn with_identity(mut self, identity: Option<Identity>) -> Self {
        let Some(Identity { id, created_ms, run, .. }) = identity else { return self };
        let id = id.parse().unwrap_or(self.id);
        self.labels.extend(container_label(id, self.task));
        Self { id, created_at_ms: created_ms, run, ..self }
    }

    /// Orders the runs of a slot: the latest one has the highest key.
    pub fn recency(&self) -> (bool, bool, u64, u64) {
        (self.pid > 0, self.state != CREATED, self.run, self.created_at_ms)
    }

    /// Adds exposed ports such as `80/tcp`, unless they are published. Does nothing if the container does not run, or
    /// has no network of its own.
    pub fn expose(&mut self, ports: &[String]) {
        if self.pid == 0 || self.networks.iter().any(|network| is_exclusive(network)) {
            return;
        }
        for port in ports.iter().filter_map(|text| parse_publish(text).ok()).flatten() {
            if self.ports.iter().all(|known| (known.target, known.protocol) != (port.target, port.protocol)) {
                self.ports.push(PortConfig { mode: PublishMode::Host, ..port });
            }
        }
    }
}

/// Formats a command as Docker does: arguments that contain a space are in single quotes.
fn command_text(argv: &[String]) -> String {
    let Some((program, arguments)) = argv.split_first() else { return String::new() };
    let arguments =
        arguments.iter().map(|text| if text.contains(' ') { format!(" '{text}'") } else { format!(" {text}") });
    program.clone() + &arguments.collect::<String>()
}

/// Returns the view of a task's container, or `None` if there is no container. `argv` is the command that it runs.
pub fn view(
    id: TaskId,
    local: &Local,
    task: Option<&AssignedTask>,
    argv: &[String],
    node: NodeId,
    networks: &Table<AssignedNetwork>,
    now: TimestampMs,
) -> Option<ContainerView> {
    let container = local.container.as_ref()?;
    // If the container was lost, use the time of its last known status.
    let known = Some(local.status.at).filter(|at| at.0 > 0);
    let at = wall_ms(container).or(known);
    let age = at.map(|at| words_for(now.since(at)));
    let (state, status) = match container {
        Container::Running { .. } => {
            let health = match &local.wellness {
                Wellness::Starting => " (health: starting)",
                Wellness::Healthy => " (healthy)",
                Wellness::Unhealthy(_) => " (unhealthy)",
                Wellness::Unknown | Wellness::Unchecked => "",
            };
            ("running", format!("Up {}{health}", age.unwrap_or_default()))
        }
        Container::Exited { code, .. } => ("exited", format!("Exited ({code}) {} ago", age.unwrap_or_default())),
        Container::Lost(why) => ("dead", format!("Dead: {why}")),
    };
    let spec = task.map(|t| &t.spec);
    let container_spec = spec.map(|s| &s.task.container);
    let (pid, started_at_ms) = match container {
        Container::Running { pid, started_at_ms } => (*pid, *started_at_ms),
        _ => (0, 0),
    };
    let mut view = ContainerView {
        id,
        task: id,
        run: 0,
        name: task.map_or_else(|| id.to_string(), task_name),
        compose_name: task.filter(|t| t.spec.is_compose()).map(|t| t.spec.container_name(t.slot)).unwrap_or_default(),
        image: container_spec.map(|c| c.image.clone()).unwrap_or_default(),
        image_id: String::new(),
        annotations: container_spec.map(|c| c.host.annotations.clone()).unwrap_or_default(),
        command: command_text(argv),
        created_at_ms: at.map_or(0, |at| at.0),
        state: state.into(),
        status,
        ports: match container {
            Container::Running { .. } if local.host_ports.is_empty() => {
                task.map(|t| t.ports.clone()).unwrap_or_default()
            }
            Container::Running { .. } => all_ports(task, local),
            // A stopped container has no open ports.
            Container::Exited { .. } | Container::Lost(_) => Vec::new(),
        },
        service: spec.map(|s| s.name.clone()).unwrap_or_default(),
        labels: task.map(|t| labels(t, node)).unwrap_or_default(),
        pid,
        started_at_ms,
        exit_code: match container {
            Container::Exited { code, .. } => Some(*code),
            _ => None,
        },
        mounts: container_spec.map(|c| c.mounts.clone()).unwrap_or_default(),
        networks: task.map(|t| network_names(t, networks)).unwrap_or_default(),
        places: task.map(|t| places(t, networks, pid != 0)).unwrap_or_default(),
        health: match &local.wellness {
            Wellness::Starting => "starting",
            Wellness::Healthy => "healthy",
            Wellness::Unhealthy(_) => "unhealthy",
            Wellness::Unknown | Wellness::Unchecked => "none",
        }
        .into(),
    };
    view.expose(task.map_or(&[], |task| &task.exposed));
    Some(view)
}

/// Returns the view of a project's task that is prepared, and waits for its start. Compose has a container by then.
pub(crate) fn created_view(
    local: &Local,
    task: &AssignedTask,
    node: NodeId,
    networks: &Table<AssignedNetwork>,
) -> Option<ContainerView> {
    let (spec, container) = (&task.spec, &task.spec.task.container);
    let waits = matches!(local.status.state, TaskState::Ready | TaskState::Starting);
    (waits && spec.is_compose() && task.desired <= DesiredState::Running).then(|| ContainerView {
        id: task.id,
        task: task.id,
        name: task_name(task),
        compose_name: spec.container_name(task.slot),
        image: container.image.clone(),
        command: command_text(&[container.entrypoint().unwrap_or_default(), &container.args].concat()),
        created_at_ms: local.status.at.0,
        state: CREATED.into(),
        status: "Created".into(),
        service: spec.name.clone(),
        labels: labels(task, node),
        mounts: container.mounts.clone(),
        networks: network_names(task, networks),
        places: places(task, networks, false),
        health: "none".into(),
        ..ContainerView::default()
    })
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

/// Returns the view of a standalone container, even if it has never run.
pub fn standalone_view(
    standing: &Standing,
    argv: &[String],
    networks: &Table<AssignedNetwork>,
    now: TimestampMs,
) -> ContainerView {
    let record = &standing.record;
    let task = AssignedTask {
        id: record.id,
        spec: std::sync::Arc::clone(&record.spec),
        ports: record.spec.endpoint.ports.clone(),
        attachments: standing.attachments.clone(),
        ..AssignedTask::default()
    };
    let ports = standing.ports.clone();
    let local = Local {
        container: standing.container.clone(),
        wellness: standing.wellness.clone(),
        host_ports: ports,
        ..Local::default()
    };
    let of_run = view(record.id, &local, Some(&task), argv, NodeId::default(), networks, now);
    let container = &record.spec.task.container;
    let spec_argv = || command_text(&[container.entrypoint().unwrap_or_default(), &container.args].concat());
    let mut shown = of_run.unwrap_or_else(|| ContainerView {
        id: record.id,
        task: record.id,
        command: spec_argv(),
        ports: task.ports.clone(),
        labels: container.labels.clone(),
        mounts: container.mounts.clone(),
        networks: network_names(&task, networks),
        places: places(&task, networks, false),
        health: "none".into(),
        ..ContainerView::default()
    });
    record.name().clone_into(&mut shown.name);
    shown.image.clone_from(&record.image);
    shown.image_id.clone_from(&container.image);
    shown.annotations.clone_from(&record.host.annotations);
    shown.created_at_ms = record.created.0;
    shown.service.clear();
    let exclusive = record.spec.task.networks.iter().map(|n| &n.target).filter(|target| is_exclusive(target));
    shown.networks.extend(exclusive.cloned());
    shown.networks.order();
    shown.networks.dedup();
    (shown.state, shown.status) = state_words(standing, now).unwrap_or((shown.state, shown.status));
    if standing.phase != Phase::Running {
        shown.exit_code = record.last.as_ref().filter(|_| standing.phase != Phase::Created).map(|last| last.code);
        shown.ports.clear();
    }
    shown.expose(&record.host.exposed);
    shown
}

/// Returns the state and the status to show. Returns `None` if those of the last run are already correct.
fn state_words(standing: &Standing, now: TimestampMs) -> Option<(String, String)> {
    let ended = |word: &str| {
        let last = standing.last_end()?;
        Some(format!("{word} ({}) {} ago", last.code, words_for(now.since(last.at))))
    };
    let never_ran = standing.never_ran();
    let words = match standing.phase {
        Phase::Running => return None,
        _ if standing.is_restarting() => ("restarting", ended("Restarting")?),
        Phase::Created | Phase::Starting | Phase::Ending | Phase::Exited if never_ran => ("created", "Created".into()),
        Phase::Created | Phase::Starting | Phase::Ending | Phase::Restarting | Phase::Exited => {
            ("exited", ended("Exited")?)
        }
        Phase::Removing => ("removing", "Removal In Progress".into()),
    };
    Some((words.0.into(), words.1))
}

/// Returns whether a network is the routing mesh, and the task's container shows it. As in Compose, a project's container
/// shows only the networks of its file. A proxy such as Traefik takes any of them, and cannot reach the mesh.
pub(crate) fn shows_as_mesh(task: &AssignedTask, network: &AssignedNetwork) -> bool {
    network.ingress && !task.ingress.is_empty() && !task.spec.is_compose()
}

/// Returns the names of a task's networks: those in its spec, and the routing mesh.
fn network_names(task: &AssignedTask, networks: &Table<AssignedNetwork>) -> Vec<String> {
    let wanted = |network: &&AssignedNetwork| {
        let id = network.id.to_string();
        let is_named = task.spec.task.networks.iter().any(|wanted| wanted.target == id || is_bridge(wanted, network));
        is_named || shows_as_mesh(task, network)
    };
    let mut names: Vec<String> = networks.iter().filter(wanted).map(|network| network.name.clone()).collect();
    names.order();
    names
}

/// Returns whether an attachment means a network of this node by its name.
fn is_bridge(wanted: &NetworkAttachment, network: &AssignedNetwork) -> bool {
    bridge_name(&wanted.target).unwrap_or(&wanted.target) == network.name
}

fn places(task: &AssignedTask, networks: &Table<AssignedNetwork>, runs: bool) -> Vec<NetworkView> {
    let place = |network: &AssignedNetwork, addresses: Addresses, wanted: NetworkAttachment| NetworkView {
        network: network.id,
        name: network.name.clone(),
        blocks: network.blocks.clone(),
        addresses: if runs { addresses } else { Addresses::default() },
        wanted,
    };
    let mesh = networks.iter().find(|network| shows_as_mesh(task, network));
    let mesh = mesh.map(|network| place(network, task.ingress, NetworkAttachment::default()));
    let named = task.spec.task.networks.iter().filter_map(|wanted| {
        let network = networks.iter().find(|n| wanted.target == n.id.to_string() || is_bridge(wanted, n))?;
        let attached = task.attachments.iter().find(|attached| attached.network == network.id);
        Some(place(network, attached.map(|attached| attached.addresses).unwrap_or_default(), wanted.clone()))
    });
    mesh.into_iter().chain(named).collect()
}

/// Returns all published ports. Those in host mode have the numbers that this node chose.
pub(crate) fn all_ports(task: Option<&AssignedTask>, local: &Local) -> Vec<PortConfig> {
    let of_cluster = task.into_iter().flat_map(|t| &t.ports);
    let others = of_cluster.filter(|p| p.mode == rswarm_types::spec::PublishMode::Ingress);
    others.chain(&local.host_ports).copied().collect()
}

/// Formats a duration as Docker does.
fn words_for(age: Duration) -> String {
    let seconds = age.as_secs();
    let (minutes, hours) = (seconds / 60, seconds / 3_600);
    match (seconds, minutes, hours) {
        (0, ..) => "Less than a second".into(),
        (1, ..) => "1 second".into(),
        (s, 0, _) => format!("{s} seconds"),
        (_, 1, _) => "About a minute".into(),
        (_, m, 0) => format!("{m} minutes"),
        (_, _, 1) => "About an hour".into(),
        (_, _, h) if h < 48 => format!("{h} hours"),
        (_, _, h) if h < 24 * 14 => format!("{} days", h / 24),
        (_, _, h) => format!("{} weeks", h / 24 / 7),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn ages_are_worded_as_in_docker() {
        for (seconds, expected) in [
            (0, "Less than a second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (3_599, "59 minutes"),
            (3_600, "About an hour"),
            (7_200, "2 hours"),
            (3 * 86_400, "3 days"),
            (21 * 86_400, "3 weeks"),
        ] {
            assert_eq!(words_for(Duration::from_secs(seconds)), expected);
        }
    }

    #[test]
    fn a_view_shows_the_state_of_the_container() {
        let view = |local: &Local, argv: &[String], now| {
            super::view(TaskId(1), local, None, argv, NodeId(3), &Table::default(), now)
        };
        let now = TimestampMs(100_000);
        let running = Container::Running { pid: 7, started_at_ms: 97_000 };
        let local = Local { container: Some(running), wellness: Wellness::Healthy, ..Local::default() };
        let argv = ["httpd", "-f", "a b"].map(str::to_owned);
        let shown = view(&local, &argv, now).unwrap();
        assert_eq!(shown.command, "httpd -f 'a b'");
        assert_eq!((shown.state.as_str(), shown.status.as_str(), shown.pid), ("running", "Up 3 seconds (healthy)", 7));
        let exited = Container::Exited { code: 2, oom: false, at_ms: 40_000 };
        let shown = view(&Local { container: Some(exited), ..Local::default() }, &[], now).unwrap();
        assert_eq!((shown.status.as_str(), shown.exit_code), ("Exited (2) About a minute ago", Some(2)));
        assert_eq!(view(&Local::default(), &[], now), None);
    }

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

    #[test]
    fn an_exited_container_has_no_ports() {
        let task = AssignedTask { ports: vec![PortConfig::default()], ..AssignedTask::default() };
        for (container, count) in [
            (Container::Running { pid: 7, started_at_ms: 1 }, 1),
            (Container::Exited { code: 0, oom: false, at_ms: 2 }, 0),
            (Container::Lost(String::new()), 0),
        ] {
            let local = Local { container: Some(container), ..Local::default() };
            let shown =
                view(TaskId(1), &local, Some(&task), &[], NodeId(3), &Table::default(), TimestampMs(3)).unwrap();
            assert_eq!(shown.ports.len(), count, "{}", shown.state);
        }
    }

    #[test]
    fn a_view_lists_networks_and_mounts() {
        use rswarm_types::NetworkId;
        use rswarm_types::spec::{NetworkAttachment, ServiceSpec};

        let network = |number, name: &str, ingress| AssignedNetwork {
            id: NetworkId(number),
            name: name.into(),
            ingress,
            ..AssignedNetwork::default()
        };
        let networks = [network(1, "ingress", true), network(2, "other", false), network(3, "back", false)].into();
        let mut spec = ServiceSpec::default();
        spec.task.networks =
            vec![NetworkAttachment { target: NetworkId(3).to_string(), ..NetworkAttachment::default() }];
        spec.task.container.mounts = vec![Mount { source: "data".into(), ..Mount::default() }];
        let mut task =
            AssignedTask { spec: spec.into(), ingress: IpAddr::from([10, 0, 0, 9]).into(), ..Default::default() };
        let running = Container::Running { pid: 7, started_at_ms: 97_000 };
        let local = Local { container: Some(running), wellness: Wellness::Starting, ..Local::default() };
        let now = TimestampMs(100_000);
        let shown = view(TaskId(1), &local, Some(&task), &[], NodeId(3), &networks, now).unwrap();
        assert_eq!(
            (shown.networks, shown.health.as_str()),
            (vec!["back".to_owned(), "ingress".to_owned()], "starting")
        );
        assert_eq!(shown.mounts[0].source, "data");
        let names: Vec<&str> = shown.places.iter().map(|place| place.name.as_str()).collect();
        assert_eq!((names, shown.places[0].addresses), (vec!["ingress", "back"], task.ingress));
        task.ingress = Default::default();
        assert_eq!(view(TaskId(1), &local, Some(&task), &[], NodeId(3), &networks, now).unwrap().networks, ["back"]);
    }
}
