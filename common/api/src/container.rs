//! The description of a container, from which nodes and clients derive every list and message.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::message::TaskFailure;
use rswarm_types::network::{Addresses, SubnetBlock};
use rswarm_types::parse::network::is_exclusive;
use rswarm_types::parse::parse_publish;
use rswarm_types::spec::{ContainerSpec, Mount, MountKind, PortConfig, PublishMode};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NetworkId, ServiceId, TaskId, TimestampMs};

use crate::human::duration;

/// A container, whether it is standalone or belongs to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerView {
    /// The id that users see. A project's container keeps that of its first task.
    pub id: TaskId,
    /// The task of this run. Lists do not carry it, so clients see `id` here.
    pub task: TaskId,
    /// Higher than that of all earlier runs in the slot; 0 = unknown, as in all lists.
    pub run: u64,
    /// The name of a standalone container, or `service.slot.task`.
    pub name: String,
    /// The name that Compose would use. Empty outside projects.
    pub compose_name: String,
    pub image: String,
    /// If it is empty, `image` identifies the image.
    pub image_id: String,
    /// Program and arguments, or empty if unknown.
    pub command: String,
    /// 0 = unknown.
    pub created_at: TimestampMs,
    pub state: ContainerState,
    /// The text of [`Self::format_status`], to which the node may add remarks.
    pub status: String,
    pub health: Health,
    /// Number of consecutive health checks that have failed.
    pub failed_checks: u32,
    /// Process id, or 0 if the container does not run.
    pub pid: u32,
    /// 0 if the container does not run.
    pub started_at: TimestampMs,
    pub exit_code: Option<i32>,
    /// A port that is only exposed has the published number 0.
    pub ports: Vec<PortConfig>,
    /// Name of the service, or empty if the container belongs to no service of this cluster.
    pub service: String,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub mounts: Vec<MountPoint>,
    /// Names of the networks, sorted. Unlike `attachments`, it includes modes such as `host`.
    pub networks: Vec<String>,
    pub attachments: Vec<JoinedNetwork>,
    /// Bytes that the container has written; 0 unless the caller asked for sizes.
    pub size_written: u64,
    /// `size_written` plus the size of the image.
    pub size_whole: u64,
}

/// The state of a container, as in Docker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ContainerState {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Removing,
    Exited,
    Dead,
}

/// The result of a container's health checks, as in Docker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    Starting,
    Healthy,
    Unhealthy,
    /// The container has no health check, or its result is unknown.
    #[default]
    None,
}

/// A mount of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MountPoint {
    pub mount: Mount,
    /// The mounted folder on the node; empty for a tmpfs mount, or if it is unknown.
    pub path: String,
}

/// A container's attachment to a network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinedNetwork {
    pub id: NetworkId,
    pub name: String,
    pub aliases: Vec<String>,
    /// Empty while the container does not run.
    pub addresses: Addresses,
    pub blocks: Vec<SubnetBlock>,
    /// The name that the user chose for the interface, or empty.
    pub interface: String,
    pub driver_opts: BTreeMap<String, String>,
    /// Empty if unknown.
    pub mac_address: String,
}

impl ContainerView {
    /// Describes a task's container with what the managers know. Only its node knows the other fields.
    pub fn from_task(task: &Task, now: TimestampMs) -> Self {
        let container = &task.spec.task.container;
        let state = match task.status.state {
            TaskState::Running => ContainerState::Running,
            // A task is starting until its first health check passes, but its container already runs.
            _ if task.is_active() && task.has_started() => ContainerState::Running,
            state if state.is_terminal() && !task.status.is_only_created => ContainerState::Exited,
            _ => ContainerState::Created,
        };
        let health = match task.status.failure() {
            _ if !state.has_process() => Health::None,
            TaskFailure::Unhealthy => Health::Unhealthy,
            _ if task.status.state == TaskState::Starting => Health::Starting,
            _ if container.healthcheck.as_ref().is_some_and(|check| !check.is_disabled()) => Health::Healthy,
            _ => Health::None,
        };
        let is_standalone = task.service == ServiceId::NONE;
        let mut view = Self {
            id: task.container(),
            task: task.id,
            name: if is_standalone { task.spec.name.clone() } else { task.name() },
            image: container.image.clone(),
            command: format_spec_command(container),
            created_at: task.meta.created_at,
            state,
            health,
            pid: if state.has_process() { task.status.pid } else { 0 },
            exit_code: task.status.exit_code,
            service: if is_standalone { String::new() } else { task.spec.name.clone() },
            ..Self::default()
        };
        view.status = view.format_status(now.since(task.status.at));
        view
    }

    /// Returns the name to show. A project's container has Compose's name.
    pub fn display_name(&self) -> &str {
        if self.compose_name.is_empty() { &self.name } else { &self.compose_name }
    }

    /// Returns all names of the container. The first one is [`Self::display_name`].
    pub fn names(&self) -> impl Iterator<Item = &str> {
        [self.compose_name.as_str(), &self.name].into_iter().filter(|name| !name.is_empty())
    }

    /// Returns the names of the mounted volumes and the mounted paths of the host.
    pub fn mount_sources(&self) -> impl Iterator<Item = &str> {
        let mounts = self.mounts.iter().map(|point| &point.mount).filter(|mount| mount.kind != MountKind::Image);
        mounts.map(|mount| mount.source.as_str()).filter(|source| !source.is_empty())
    }

    /// Orders the runs of a slot: the latest one has the highest key.
    pub fn recency(&self) -> (bool, bool, u64, TimestampMs) {
        // A task that waits for its start has no run yet, and must not hide the container that it will continue.
        (self.pid > 0, self.state != ContainerState::Created || self.run > 0, self.run, self.created_at)
    }

    /// Returns Docker's status, such as `Up 3 minutes (healthy)`. `age` is the time since the last start or exit.
    pub fn format_status(&self, age: Duration) -> String {
        let (age, code) = (duration(age), self.exit_code.unwrap_or(0));
        match (self.state, self.health) {
            (ContainerState::Created, _) => "Created".into(),
            (ContainerState::Running, Health::None) => format!("Up {age}"),
            (ContainerState::Running, Health::Starting) => format!("Up {age} (health: starting)"),
            (ContainerState::Running, health) => format!("Up {age} ({})", health.as_str()),
            (ContainerState::Paused, _) => format!("Up {age} (Paused)"),
            (ContainerState::Restarting, _) => format!("Restarting ({code}) {age} ago"),
            (ContainerState::Removing, _) => "Removal In Progress".into(),
            (ContainerState::Exited, _) => format!("Exited ({code}) {age} ago"),
            (ContainerState::Dead, _) => "Dead".into(),
        }
    }

    /// Adds exposed ports such as `80/tcp`, unless they are published. Does nothing if the container does not run, or
    /// has no network of its own.
    pub fn expose_ports(&mut self, ports: &[String]) {
        if !self.state.has_process() || self.networks.iter().any(|network| is_exclusive(network)) {
            return;
        }
        for port in ports.iter().filter_map(|text| parse_publish(text).ok()).flatten() {
            if self.ports.iter().all(|known| (known.target, known.protocol) != (port.target, port.protocol)) {
                self.ports.push(PortConfig { mode: PublishMode::Host, ..port });
            }
        }
    }
}

impl ContainerState {
    pub const ALL: [Self; 7] =
        [Self::Created, Self::Running, Self::Paused, Self::Restarting, Self::Removing, Self::Exited, Self::Dead];

    /// Returns Docker's word, which is also the value in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }

    pub fn has_process(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    /// Returns whether `ps` lists the container without `--all`.
    pub fn is_alive(self) -> bool {
        self.has_process() || self == Self::Restarting
    }

    /// Returns whether the container rests until someone starts or removes it.
    pub fn is_stopped(self) -> bool {
        matches!(self, Self::Created | Self::Exited | Self::Dead)
    }
}

impl Health {
    pub const ALL: [Self; 4] = [Self::Starting, Self::Healthy, Self::Unhealthy, Self::None];

    /// Returns Docker's word, which is also the value in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::None => "none",
        }
    }
}

impl From<&Mount> for MountPoint {
    fn from(mount: &Mount) -> Self {
        Self { mount: mount.clone(), path: String::new() }
    }
}

/// Formats a command as Docker does: arguments that contain a space are in single quotes.
pub fn format_command(argv: &[String]) -> String {
    let Some((program, arguments)) = argv.split_first() else { return String::new() };
    let arguments =
        arguments.iter().map(|text| if text.contains(' ') { format!(" '{text}'") } else { format!(" {text}") });
    program.clone() + &arguments.collect::<String>()
}

/// Formats the command in a spec, without the defaults of its image.
pub fn format_spec_command(spec: &ContainerSpec) -> String {
    format_command(&[spec.entrypoint().unwrap_or_default(), &spec.args].concat())
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::{Healthcheck, ServiceSpec};

    use super::*;

    #[test]
    fn the_managers_describe_a_task_in_the_words_of_its_node() {
        let mut spec = ServiceSpec::default();
        spec.task.container.args = ["sh", "-c", "sleep 9"].map(str::to_owned).into();
        spec.task.container.healthcheck =
            Some(Healthcheck { test: vec!["CMD".into(), "true".into()], ..Healthcheck::default() });
        let mut task = Task { spec: spec.into(), ..Task::default() };
        for (state, pid, exit_code, status) in [
            (TaskState::Starting, 0, None, "Created"),
            (TaskState::Starting, 7, None, "Up About a minute (health: starting)"),
            (TaskState::Running, 7, None, "Up About a minute (healthy)"),
            (TaskState::Failed, 7, Some(3), "Exited (3) About a minute ago"),
        ] {
            (task.status.state, task.status.pid, task.status.exit_code) = (state, pid, exit_code);
            let view = ContainerView::from_task(&task, TimestampMs(60_000));
            assert_eq!((view.status.as_str(), view.command.as_str()), (status, "sh -c 'sleep 9'"));
            assert_eq!(view.pid > 0, view.state == ContainerState::Running, "{status}");
        }
    }
}
