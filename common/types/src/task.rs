//! A task: one attempt to run a container on a node.

use std::fmt;
use std::sync::Arc;

use crate::cluster::Meta;
use crate::id::{NetworkId, NodeId, ServiceId, TaskId};
use crate::image_fetch::ImageFetch;
use crate::message::{Reason, StopReason, TaskFailure};
use crate::network::Addresses;
use crate::node::Node;
use crate::spec::{PortConfig, ServiceSpec};
use crate::task_state::{DesiredState, TaskState};
use crate::template::{self, Subject};
use crate::units::TimestampMs;

/// Position of a task within its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Slot {
    /// Number of a task in a replicated service, starting with 1.
    Number(u64),
    /// Node of a task in a global service.
    Node(NodeId),
}

impl Default for Slot {
    fn default() -> Self {
        Self::Number(0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(n) => write!(f, "{n}"),
            Self::Node(id) => write!(f, "{id}"),
        }
    }
}

/// Last reported status of a task. The agent reports it; before a task has a node, managers set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TaskStatus {
    pub state: TaskState,
    /// Short progress message, e.g. `started` or `preparing`.
    pub message: String,
    /// Why the task failed, in full, or why it cannot be placed.
    pub error: String,
    /// The kind of `error`; `None` below feature level 7. Read it with [`Self::failure`].
    pub error_kind: Option<TaskFailure>,
    pub exit_code: Option<i32>,
    /// PID of the container's init process on the node; 0 = none.
    pub pid: u32,
    /// Wall time of the last change, for display.
    pub at: TimestampMs,
    /// Cluster time at which the managers stored the status.
    pub applied: TimestampMs,
    /// Published ports in host mode, with the port numbers that the node chose.
    pub host_ports: Vec<PortConfig>,
    /// The node has removed everything that belonged to the task. Its addresses can be allocated again.
    pub sandbox_gone: bool,
    /// The node has no disk space for the image, and another node may have it. Managers clear this if the slot's tasks
    /// have already failed on the node for this reason, because then there is no better one.
    pub lacks_space: bool,
    /// The only TCP port that the image exposes; 0 = it exposes none or several. Domains without a port use it.
    pub image_port: u16,
    /// The paths of the image's `VOLUME`s, from the state Ready on.
    pub image_volumes: Vec<String>,
    /// The node's last report about a download: of the image for an update, or of this task's own image.
    pub fetch: Option<Box<ImageFetch>>,
    /// The earlier task whose container this one continues. Read it with [`Task::container`].
    pub container: Option<TaskId>,
    /// A user's last `stop` or `start` of the container while its node had no managers.
    pub switched: Option<Switch>,
    /// The paths in the container whose mounts keep no data on the node: those of file servers, plugins and sockets.
    /// Since level 8, like the next field.
    pub shared_mounts: Vec<String>,
    /// The paths in the container that mount a disk from inside a system folder, such as `/run/media/photos`.
    pub disk_mounts: Vec<String>,
    /// The task has ended with a container that has never started. Since level 8.
    pub is_only_created: bool,
    /// A health check has passed before the task counted as running. Since level 8.
    pub is_checked: bool,
}

/// A command for a project's container that its service must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Switch {
    Stop,
    Start,
}

/// The part that a task of a project has in a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failover {
    /// The task runs elsewhere only until the project's home can run the service again.
    StandIn,
    /// The task is the first one on the home after a stand-in.
    Return,
}

impl TaskStatus {
    /// Returns whether a mount is on the node's own disk, if the node has found something else than its spec suggests.
    pub fn is_on_own_disk(&self, mount: &crate::spec::Mount) -> Option<bool> {
        let is_among = |paths: &[String]| paths.iter().any(|path| mount.is_at(path));
        if is_among(&self.shared_mounts) { Some(false) } else { is_among(&self.disk_mounts).then_some(true) }
    }

    /// Returns the kind of `error`.
    pub fn failure(&self) -> TaskFailure {
        self.error_kind.filter(|_| !self.error.is_empty()).unwrap_or_else(|| TaskFailure::of_older(&self.error))
    }

    #[must_use]
    pub fn with_error(self, kind: TaskFailure, error: String) -> Self {
        Self { error, error_kind: Some(kind), ..self }
    }
}

/// Whether a task gets new connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EndpointState {
    #[default]
    Starting,
    Ready,
    /// The task keeps its existing connections but gets no new ones. Set together with the desired state Shutdown.
    Draining,
    Dead,
}

/// Attachment of a task to a network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attachment {
    pub network: NetworkId,
    pub addresses: Addresses,
    pub aliases: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Task {
    pub id: TaskId,
    pub meta: Meta,
    pub service: ServiceId,
    pub slot: Slot,
    /// Node of the task. Empty until the scheduler chooses one; tasks of global services have it from the beginning.
    pub node: Option<NodeId>,
    /// Service spec at the time when the task was created. Tasks with the same version share it.
    pub spec: Arc<ServiceSpec>,
    /// Value of [`crate::service::Service::spec_version`] when the task was created.
    pub spec_version: u64,
    pub status: TaskStatus,
    pub desired: DesiredState,
    /// Why `desired` is Shutdown, for display. For tasks that should run, the control API uses this field for remarks,
    /// such as what the task waits for.
    pub desired_reason: String,
    /// The kind of `desired_reason`; `None` below feature level 7. Read it with [`Self::stop_reason`].
    pub reason_kind: Option<StopReason>,
    /// Log index of the entry that set `desired` to Shutdown; 0 = none. The task stops after load balancers have
    /// applied this entry.
    pub stop_at: u64,
    /// Attachments with their allocated addresses. Empty before the allocation.
    pub attachments: Vec<Attachment>,
    /// Addresses in the ingress network. Empty if the service publishes no ports in ingress mode.
    pub ingress: Addresses,
    /// The allocation is complete, even if the task needed no addresses.
    pub allocated: bool,
    /// Cluster time before which the task does not start because of the restart delay; 0 = no delay.
    pub start_after: TimestampMs,
    /// Task that this one replaces. This task starts after the old one has stopped.
    pub replaces: Option<TaskId>,
    /// The reason with which the task in `replaces` is stopped once this one runs. Empty below feature level 5.
    pub cause: String,
    /// The kind of `cause`; `None` below feature level 7.
    pub cause_kind: Option<StopReason>,
    /// For a sidecar with a node, the task beside which it runs.
    pub leader: Option<TaskId>,
    /// Set when the task gets its node; `None` below feature level 7.
    pub failover: Option<Failover>,
    /// Cluster time of the creation.
    pub created: TimestampMs,
    /// Cluster time at which the task last reached RUNNING; 0 = never.
    pub running_since: TimestampMs,
}

impl Task {
    /// Returns the name without the id, `service.slot`.
    pub fn short_name(&self) -> String {
        format!("{}.{}", self.spec.name, self.slot)
    }

    /// Returns the full name, `service.slot.id`, as in Swarm.
    pub fn name(&self) -> String {
        format!("{}.{}.{}", self.spec.name, self.slot, self.id)
    }

    /// Returns the id of the task's container. A project's container keeps the id of its first task.
    pub fn container(&self) -> TaskId {
        self.status.container.unwrap_or(self.id)
    }

    /// Returns the names of the volumes and folders in which the task keeps data on this node.
    pub fn data_on(&self, node: &Node) -> Vec<String> {
        let subject = Subject::on(node, self.service, &self.spec, self.slot, self.id);
        self.spec.data().map(|mount| template::source(&subject, mount)).collect()
    }

    pub fn is_stand_in(&self) -> bool {
        self.failover == Some(Failover::StandIn)
    }

    /// Returns whether the task runs and passes its health check, if it has one.
    pub fn is_healthy(&self) -> bool {
        self.status.state == TaskState::Running && self.status.failure() != TaskFailure::Unhealthy
    }

    /// Returns the word for the task's present state. Only the managers' remarks show that its last report is untrue.
    pub fn shown_state(&self) -> String {
        match self.stop_reason() {
            _ if self.status.state.is_terminal() => self.status.state.to_string(),
            StopReason::Frozen => "frozen".into(),
            reason if reason == StopReason::NodeLost || self.is_live() && reason.is_node_unavailable() => {
                "unknown".into()
            }
            _ => self.status.state.to_string(),
        }
    }

    /// Returns whether the task has ever run.
    pub fn has_run(&self) -> bool {
        self.running_since > TimestampMs(0)
    }

    /// Returns whether the task's container has been started. It may not be healthy yet, or may have exited.
    pub fn has_started(&self) -> bool {
        let has_exited = self.status.exit_code.is_some() && self.status.failure() == TaskFailure::Exit;
        self.has_run() || self.status.pid != 0 || self.status.state == TaskState::Complete || has_exited
    }

    /// Returns whether the task has had a container, even one that has never started.
    pub fn has_container(&self) -> bool {
        self.has_started() || self.status.is_only_created
    }

    /// Like [`Self::has_started`], but a container that has ended before the end of its `post_start` does not count.
    pub fn has_completed_start(&self) -> bool {
        let has_hooks = self.spec.task.container.hooks_at(crate::spec::HookPoint::PostStart).next().is_some();
        self.has_started() && !(has_hooks && self.status.state == TaskState::Failed && !self.has_run())
    }

    /// Returns whether the task's container exists or is about to, so that a stop must wait for its end.
    pub fn is_active(&self) -> bool {
        self.status.state >= TaskState::Starting && !self.status.state.is_terminal()
    }

    /// Returns whether the task ended without being told to. If the cluster stops a task, it always sets a reason.
    pub fn ended_by_itself(&self) -> bool {
        let is_own = matches!(self.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
        is_own && (self.desired <= DesiredState::Running || self.desired_reason.is_empty())
    }

    /// Returns the meaning of `desired_reason`.
    pub fn stop_reason(&self) -> StopReason {
        self.reason_kind.unwrap_or_else(|| StopReason::of_older(&self.desired_reason))
    }

    /// Returns `cause` with its kind.
    pub fn cause_of_stop(&self) -> Reason {
        self.cause_kind.unwrap_or_else(|| StopReason::of_older(&self.cause)).with(&self.cause)
    }

    /// Returns whether the task has ended although a service with this spec should keep it running.
    pub fn has_failed(&self, spec: &ServiceSpec) -> bool {
        match self.status.state {
            TaskState::Failed | TaskState::Rejected => self.status.failure() != TaskFailure::HostRestarted,
            TaskState::Complete => self.ended_by_itself() && !spec.runs_to_an_end(),
            _ => false,
        }
    }

    /// Returns whether managers found no node or no address for the task. Its error contains the reason.
    pub fn is_unplaced(&self) -> bool {
        self.status.state < TaskState::Assigned && !self.status.error.is_empty()
    }

    /// Returns whether this record only holds a standalone container's attachments to cluster networks.
    ///
    /// The container's node manages such a record. Reconcilers ignore it.
    pub fn is_attachment(&self) -> bool {
        self.service == ServiceId::NONE
    }

    /// Returns whether the task gets new connections.
    pub fn endpoint_state(&self) -> EndpointState {
        if self.status.state.is_terminal() {
            EndpointState::Dead
        } else if self.desired >= DesiredState::Shutdown {
            EndpointState::Draining
        } else if self.status.state == TaskState::Running {
            EndpointState::Ready
        } else {
            EndpointState::Starting
        }
    }

    /// Returns the desired state in Docker's words. Tasks of a job should reach "complete".
    pub fn wanted(&self) -> &'static str {
        let is_job = self.spec.mode.is_job();
        match self.desired {
            DesiredState::Ready => "ready",
            DesiredState::Running if is_job => "complete",
            DesiredState::Running => "running",
            // A completed task of a job has reached its goal, so its desired state stays "complete".
            DesiredState::Shutdown if is_job && self.status.state == TaskState::Complete => "complete",
            DesiredState::Shutdown => "shutdown",
            DesiredState::Remove => "remove",
        }
    }

    /// Returns whether `word` in a filter matches the desired state. Docker uses `accepted` for tasks that wait for
    /// their start.
    pub fn is_wanted(&self, word: &str) -> bool {
        let wanted = self.wanted();
        word.eq_ignore_ascii_case(wanted) || (word == "accepted" && wanted == "ready")
    }

    /// Returns whether the task occupies its slot: it should run and has not ended.
    pub fn is_live(&self) -> bool {
        self.desired <= DesiredState::Running && !self.status.state.is_terminal()
    }
}

/// Returns the labels that Docker Swarm sets on the containers of a service. Programs written for Docker use them to
/// find the containers.
pub fn swarm_labels(
    service: ServiceId,
    service_name: &str,
    task: TaskId,
    task_name: String,
    node: NodeId,
) -> [(String, String); 6] {
    [
        ("com.docker.swarm.node.id", node.to_string()),
        ("com.docker.swarm.service.id", service.to_string()),
        ("com.docker.swarm.service.name", service_name.to_owned()),
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.to_string()),
        ("com.docker.swarm.task.name", task_name),
    ]
    .map(|(key, value)| (key.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ServiceMode;

    #[test]
    fn the_desired_state_of_job_tasks_is_shown_as_complete() {
        use DesiredState::{Ready, Remove, Running, Shutdown};
        let job = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
        for (mode, desired, state, expected) in [
            (ServiceMode::default(), Running, TaskState::Running, "running"),
            (ServiceMode::default(), Shutdown, TaskState::Complete, "shutdown"),
            (job, Ready, TaskState::Ready, "ready"),
            (job, Running, TaskState::Running, "complete"),
            (job, Shutdown, TaskState::Complete, "complete"),
            (job, Shutdown, TaskState::Failed, "shutdown"),
            (ServiceMode::GlobalJob, Remove, TaskState::Shutdown, "remove"),
        ] {
            let spec = ServiceSpec { mode, ..ServiceSpec::default() };
            let status = TaskStatus { state, ..TaskStatus::default() };
            let task = Task { spec: spec.into(), desired, status, ..Task::default() };
            assert_eq!(task.wanted(), expected, "{mode:?} {desired} {state}");
        }
    }
}
