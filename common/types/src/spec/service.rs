//! Spec of a service.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use super::autoscale::Autoscale;
use super::canary::Canary;
use super::container::ContainerSpec;
use crate::constraint::go_arch;
use crate::limits;
use crate::message::TaskFailure;
use crate::task::TaskStatus;
use crate::task_state::TaskState;
use crate::units::{Bytes, NanoCpus, Ratio};

/// Spec of a service, as set by `service create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ServiceSpec {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub task: TaskSpec,
    pub mode: ServiceMode,
    /// With these settings, the leader changes the number of replicas in `mode`.
    pub autoscale: Option<Autoscale>,
    /// `None` = Swarm's defaults.
    pub update: Option<UpdateConfig>,
    pub rollback: Option<UpdateConfig>,
    /// With these settings, an update first tries its version beside the old tasks.
    pub canary: Option<Canary>,
    pub endpoint: EndpointSpec,
    /// Services that must reach a certain state before new tasks of this service start.
    pub depends_on: Vec<Dependency>,
    /// When a job runs; `None` = once.
    pub schedule: Option<Schedule>,
    /// Gives each replica its own hostname and data, and starts and stops replicas one after another.
    pub is_stateful: bool,
    /// New replicas of a stateful service do not wait for each other.
    pub starts_in_parallel: bool,
    /// A change restarts no task.
    pub priority: crate::pressure::Priority,
    /// Original form of values that rswarm stores in another form, as a client of Docker's API sent them. Only that API
    /// reads this field, to return the same values. Empty = it returns rswarm's form.
    pub as_given: String,
    /// Templates show the architecture in the spelling of `uname`, as in Docker. Only `apply` sets this, for services
    /// that are created at feature level 3 or higher. Older services keep Go's spelling, which may be part of a
    /// volume's name.
    pub shows_uname: bool,
    /// `None` if the service has Swarm's meaning, or only the defaults.
    pub compose: Option<super::ComposeService>,
    pub one_off: Option<super::OneOff>,
    /// The only callers on the service's networks; empty = all. A change restarts no task. Since level 8, like `egress`.
    pub allow_from: Vec<super::firewall::Caller>,
    /// The only destinations outside the service's networks; empty = all.
    pub egress: Vec<super::firewall::Destination>,
}

impl ServiceSpec {
    /// Returns the stack that the service's label names.
    #[must_use]
    pub fn stack(&self) -> Option<&str> {
        self.labels.get(crate::spec::STACK_LABEL).map(String::as_str)
    }

    /// Returns whether the restart policy requires a new task after a task ended by itself in the state `end`.
    ///
    /// Completed tasks of a job are never restarted.
    #[must_use]
    pub fn is_restarted_after(&self, end: TaskState) -> bool {
        match self.task.restart.condition {
            RestartCondition::Any if !self.mode.is_job() => true,
            RestartCondition::Any | RestartCondition::OnFailure => end != TaskState::Complete,
            RestartCondition::None => false,
        }
    }

    /// Like [`Self::is_restarted_after`], for a task with this last status.
    #[must_use]
    pub fn is_restarted_with(&self, end: &TaskStatus) -> bool {
        self.is_restarted_after(end.state) && !(self.runs_once() && end.failure() == TaskFailure::Exit)
    }

    /// Returns whether the service is a recurring job in Swarm's style, which restarts after a long delay. The result
    /// of the last run counts until the next one starts.
    #[must_use]
    pub fn is_periodic(&self) -> bool {
        self.task.restart.delay >= Duration::from_millis(limits::PERIODIC_DELAY_MS)
    }

    /// Returns whether the tasks may end successfully without being missed. This applies to jobs, to periodic services,
    /// and to services that do not restart completed tasks, such as migrations.
    #[must_use]
    pub fn runs_to_an_end(&self) -> bool {
        self.is_periodic() || !self.is_restarted_after(TaskState::Complete)
    }

    /// Returns whether a service with these numbers of tasks has fewer than it should.
    #[must_use]
    pub fn lacks_tasks(&self, running: u64, completed: u64, desired: u64) -> bool {
        // A task that has completed and should not restart, or only much later, is not missing.
        let done = if self.runs_to_an_end() { completed } else { 0 };
        !self.mode.is_job() && running + done < desired
    }
}

/// Type of a service, which determines its number of tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ServiceMode {
    Replicated {
        replicas: u64,
    },
    /// One task on each eligible node.
    Global,
    /// Job: `completions` tasks must complete, and at most `max_concurrent` run at the same time; 0 = all.
    ReplicatedJob {
        completions: u64,
        max_concurrent: u64,
    },
    /// Job: one task must complete on each eligible node.
    GlobalJob,
}

impl ServiceMode {
    /// Returns whether this is a job, whose tasks are expected to end.
    #[must_use]
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Returns whether the number of tasks depends on the number of nodes.
    #[must_use]
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }
}

/// Prints the values of `--mode`.
impl fmt::Display for ServiceMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Replicated { .. } => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob { .. } => "replicated-job",
            Self::GlobalJob => "global-job",
        })
    }
}

/// Schedule of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Schedule {
    /// Cron expression; see [`crate::parse::cron`].
    pub cron: String,
    /// IANA time zone, such as `Europe/Berlin`; empty = UTC.
    pub time_zone: String,
    pub overlap: Overlap,
}

/// What happens to a scheduled run if the previous run has not finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Overlap {
    /// The new run starts when the previous one has finished. If several runs are due by then, only one starts.
    #[default]
    Wait,
    /// The new run stops the previous one.
    Replace,
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Wait => "wait",
            Self::Replace => "replace",
        })
    }
}

/// Service that another service depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Dependency {
    /// Name of the service.
    pub service: String,
    pub condition: DependencyCondition,
}

/// State that a service must reach before its dependents start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DependencyCondition {
    /// A task has started.
    #[default]
    Started,
    /// A task is running, and is healthy if it has a health check.
    Healthy,
    /// In every slot, a task has ended with exit code 0.
    Completed,
}

/// Prints the values of compose files.
impl fmt::Display for DependencyCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Started => "service_started",
            Self::Healthy => "service_healthy",
            Self::Completed => "service_completed_successfully",
        })
    }
}

impl Default for ServiceMode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

/// Spec of a service's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TaskSpec {
    pub container: ContainerSpec,
    pub resources: Resources,
    /// User-defined resources that each task reserves exclusively, with their number, e.g. `gpu`.
    ///
    /// Docker's API can also request a single named resource, `gpu=NAME`. No node offers such a resource, as in Docker.
    pub generic_resources: BTreeMap<String, u64>,
    pub restart: RestartPolicy,
    pub placement: Placement,
    pub networks: Vec<NetworkAttachment>,
    pub log_driver: Option<LogDriver>,
    /// `service update --force` increments this number, which makes the spec differ and thus replaces all tasks.
    pub force_update: u64,
}

/// Resource limits and reservations; zero = none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resources {
    pub limit_cpu: NanoCpus,
    pub limit_memory: Bytes,
    /// Swap in addition to `limit_memory`, in bytes; -1 = unlimited. `None` = the same amount as `limit_memory`
    /// (Docker's default).
    pub limit_swap: Option<i64>,
    /// How aggressively the kernel swaps, from 0 to 100. `None` = the host's setting.
    pub swappiness: Option<u32>,
    /// Maximum number of processes and threads.
    pub limit_pids: u64,
    pub reserve_cpu: NanoCpus,
    pub reserve_memory: Bytes,
}

/// When an ended task is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RestartCondition {
    None,
    OnFailure,
    #[default]
    Any,
}

impl fmt::Display for RestartCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "none",
            Self::OnFailure => "on-failure",
            Self::Any => "any",
        })
    }
}

/// Restart policy for each slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    pub delay: Duration,
    /// Maximum number of restarts; 0 = no limit.
    pub max_attempts: u64,
    /// Period in which restarts count towards `max_attempts`; zero = since the slot exists.
    pub window: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: Duration::from_millis(limits::RESTART_DELAY_MS),
            max_attempts: 0,
            window: Duration::ZERO,
        }
    }
}

/// Rules for the nodes on which tasks may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Placement {
    /// Expressions as the user wrote them; see [`crate::constraint`].
    pub constraints: Vec<String>,
    pub preferences: Vec<SpreadPreference>,
    /// 0 = no limit.
    pub max_replicas_per_node: u64,
    /// Platforms that the image supports; empty = any.
    pub platforms: Vec<Platform>,
    /// How long a slot waits for the node with its data before it moves to another node; [`super::FOREVER`] = no limit.
    ///
    /// `None` = a slot with [data of its own](ServiceSpec::own_data) waits without a limit, and others do not wait.
    pub volume_wait: Option<Duration>,
}

/// Property over whose values tasks are spread evenly, from `--placement-pref spread=DESCRIPTOR`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SpreadPreference {
    /// Property of a node, e.g. `node.labels.KEY` or `engine.labels.KEY`.
    pub descriptor: String,
}

/// Operating system and architecture, with Go's names (`linux`, `amd64`).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
}

impl Platform {
    /// Returns whether a node with this platform can run an image for one of `wanted`. An empty list and empty fields
    /// match every node.
    #[must_use]
    pub fn runs(&self, wanted: &[Self]) -> bool {
        let matches = |one: &str, other: &str| one.is_empty() || other.is_empty() || one.eq_ignore_ascii_case(other);
        let fits = |image: &Self| {
            matches(&image.os, &self.os) && matches(go_arch(&image.architecture), go_arch(&self.architecture))
        };
        wanted.is_empty() || wanted.iter().any(fits)
    }

    /// Returns the architecture in the spelling of `uname`, as Docker shows it for nodes.
    #[must_use]
    pub fn machine(&self) -> &str {
        match self.architecture.as_str() {
            "amd64" => "x86_64",
            "arm64" => "aarch64",
            other => other,
        }
    }
}

/// Attachment of each task to a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NetworkAttachment {
    /// Name or id that the user entered. The control API replaces it with the id.
    pub target: String,
    pub aliases: Vec<String>,
    pub driver_opts: BTreeMap<String, String>,
}

/// Log driver and its options; see [`crate::log`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogDriver {
    pub name: String,
    pub options: BTreeMap<String, String>,
}

/// Whether an update stops the old task or starts the new one first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UpdateOrder {
    #[default]
    StopFirst,
    StartFirst,
}

impl fmt::Display for UpdateOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::StopFirst => "stop-first",
            Self::StartFirst => "start-first",
        })
    }
}

/// What happens if too many tasks of an update fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FailureAction {
    #[default]
    Pause,
    Continue,
    /// Return to the previous spec. During a rollback, this means [`Self::Pause`].
    Rollback,
}

impl fmt::Display for FailureAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pause => "pause",
            Self::Continue => "continue",
            Self::Rollback => "rollback",
        })
    }
}

/// Settings for the rolling update or rollback of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct UpdateConfig {
    /// Number of slots to update at the same time; 0 = all.
    pub parallelism: u64,
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// How long to monitor each new task. A task that fails within this time after it reached RUNNING counts as a
    /// failed update.
    pub monitor: Duration,
    /// Fraction of the slots that may fail before `failure_action` applies.
    pub max_failure_ratio: Ratio,
    pub order: UpdateOrder,
    /// Maximum time until the new task of a slot runs. After that, the slot counts as failed; zero = no limit.
    pub progress_deadline: Duration,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: Duration::from_millis(limits::UPDATE_MONITOR_MS),
            max_failure_ratio: Ratio(0),
            order: UpdateOrder::StopFirst,
            progress_deadline: Duration::ZERO,
        }
    }
}

/// How clients find the tasks of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EndpointMode {
    /// One virtual IP address per network.
    #[default]
    Vip,
    /// DNS round robin: the service name resolves to the addresses of the tasks.
    DnsRr,
}

impl fmt::Display for EndpointMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Vip => "vip",
            Self::DnsRr => "dnsrr",
        })
    }
}

/// How new connections to a virtual IP or published port are distributed to tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Balance {
    /// All connections from one client address go to the same task, as long as the set of tasks does not change.
    pub by_client: bool,
    /// Tasks on the node that receives the connection are preferred. Other tasks are used only if this node has none.
    pub prefers_local: bool,
    /// Tasks at other sites get as many connections as those at the receiving site.
    pub ignores_sites: bool,
}

impl Balance {
    /// Returns the value of `--endpoint-affinity`.
    pub fn affinity(self) -> &'static str {
        if self.by_client { "client-ip" } else { "none" }
    }

    /// Returns the value of `--endpoint-prefer`.
    pub fn prefer(self) -> &'static str {
        match (self.prefers_local, self.ignores_sites) {
            (true, _) => "local",
            (false, true) => "any",
            (false, false) => "site",
        }
    }

    /// Sets the value of `--endpoint-prefer`.
    pub fn set_prefer(&mut self, word: crate::parse::choice::PreferWord) {
        use crate::parse::choice::PreferWord::{Any, Local};
        (self.prefers_local, self.ignores_sites) = (word == Local, word == Any);
    }
}

/// How clients reach a service: endpoint mode, load balancing and published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EndpointSpec {
    pub mode: EndpointMode,
    pub balance: Balance,
    pub ports: Vec<PortConfig>,
    pub access: super::PortAccess,
}

/// Transport protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

/// Which nodes accept connections on a published port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PublishMode {
    /// Every node (routing mesh).
    #[default]
    Ingress,
    /// Only the nodes that run a task.
    Host,
}

impl fmt::Display for PublishMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ingress => "ingress",
            Self::Host => "host",
        })
    }
}

/// Published port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortConfig {
    pub protocol: Protocol,
    /// Port in the container, 1-65535.
    pub target: u16,
    /// Port on the nodes; 0 = the managers (ingress mode) or the node (host mode) choose one.
    pub published: u16,
    pub mode: PublishMode,
    /// The only address on which nodes accept connections. Nodes without this address do not publish the port. `None` =
    /// all IPv4 and IPv6 addresses. `0.0.0.0` and `::` stand for all addresses of their IP version.
    pub address: Option<IpAddr>,
    /// Range in which the node looks for a free port if `published` is 0. Only standalone containers can set it. `None`
    /// = the node's default range.
    pub range: Option<PortRange>,
}

/// Range of ports, including both ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortRange {
    pub first: u16,
    pub last: u16,
}

impl PortConfig {
    /// Returns whether a node may publish the port under this number.
    #[must_use]
    pub fn allows(&self, number: u16) -> bool {
        match self.range {
            _ if self.published != 0 => self.published == number,
            Some(PortRange { first, last }) => (first..=last).contains(&number),
            None => true,
        }
    }

    /// Returns the port's address, unless that stands for all addresses of an IP version.
    #[must_use]
    pub fn single_address(&self) -> Option<IpAddr> {
        self.address.filter(|address| !address.is_unspecified())
    }

    /// Returns whether the port is open on this address of a node.
    #[must_use]
    pub fn opens_on(&self, address: IpAddr) -> bool {
        covers_address(self.address, Some(address))
    }

    /// Returns whether the two ports conflict: same port number and protocol on a common address.
    pub fn meets(&self, other: &Self) -> bool {
        let key = |port: &Self| (port.published, port.protocol);
        self.published != 0 && key(self) == key(other) && share_address(self.address, other.address)
    }
}

/// Returns whether two values of [`PortConfig::address`] have an address in common.
pub fn share_address(a: Option<IpAddr>, b: Option<IpAddr>) -> bool {
    covers_address(a, b) || covers_address(b, a)
}

/// Returns whether one value of [`PortConfig::address`] includes all addresses of another one.
pub fn covers_address(wide: Option<IpAddr>, narrow: Option<IpAddr>) -> bool {
    wide.is_none_or(|wide| {
        narrow.is_some_and(|narrow| wide == narrow || wide.is_unspecified() && wide.is_ipv4() == narrow.is_ipv4())
    })
}

/// Prints the syntax of `--publish`: `8080:80/tcp`, `[::1]:8080:80/udp`, `127.0.0.1::80/tcp`, `8000-8010:80/tcp`,
/// `80/tcp`.
impl fmt::Display for PortConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V4(address)) => write!(f, "{address}:")?,
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:")?,
            None => {}
        }
        match (self.published, self.address) {
            (0, _) if self.range.is_some() => {
                let PortRange { first, last } = self.range.unwrap_or_default();
                write!(f, "{first}-{last}:")?;
            }
            (0, None) => {}
            (0, Some(_)) => f.write_str(":")?,
            (published, _) => write!(f, "{published}:")?,
        }
        write!(f, "{}/{}", self.target, self.protocol)
    }
}
