//! Commands that change the replicated state. Each command is one Raft entry.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::access::allowance::Allowance;
use crate::access::audit::{AuditEntry, Author, Note};
use crate::access::{AccessChange, Subject, Token};
use crate::alert::Alerts;
use crate::cluster::{Cluster, GossipKey, JoinTokens, RootCa, UnlockKey};
use crate::edge::certificate::{EdgeChange, EdgeKeys, ManagedCertificate};
use crate::follow::{Follow, FollowChange, FollowReport, ImageReport};
use crate::history::{Deploy, StackRollback};
use crate::id::{MemberId, NetworkId, NodeId, PayloadId, RequestId, ServiceId, TaskId};
use crate::message::{StopReason, TaskFailure};
use crate::network::Network;
use crate::node::{Node, NodeDescription, NodeState};
use crate::payload::{Content, Payload, PayloadKind, PayloadSpec};
use crate::service::{Rebalance, RegistryAuth, Service, UpdateStatus};
use crate::spec::{ClusterSpec, NetworkSpec, NodeSpec, Role, ServiceSpec};
use crate::standalone::ContainerNetworks;
use crate::task::{Slot, Task, TaskStatus};
use crate::task_state::DesiredState;
use crate::units::TimestampMs;
use crate::volume::{BackupTarget, VolumeChange, VolumeGroup, VolumePolicy};

/// Sender of a request, as identified by the manager that received it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller {
    /// Node whose daemon sent the request.
    pub node: NodeId,
    pub role: Role,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Cluster time. The leader sets it, in the order of the log.
    pub at: TimestampMs,
    /// The leader's wall time, for display.
    pub wall: TimestampMs,
    /// Request id. The client chooses it and uses it again for retries. Zero for commands from managers.
    pub request: RequestId,
    pub caller: Caller,
    /// Managers refuse to apply the command if this is higher than the cluster's feature level.
    pub needs_level: u32,
    /// Hash of the client's request. It distinguishes a retry from a different request with the same id. `None` = the
    /// hash of `body` is used.
    pub asked: Option<[u8; 32]>,
    /// The caller on whose behalf the command runs. `None` for the managers' own commands and below
    /// [`crate::level::stored::ACCESS_LEVEL`]. Only commands with an author appear in the audit log.
    pub author: Option<Arc<Author>>,
    pub body: Body,
}

/// Operation of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "commands are handled one at a time, and few wait in queues")]
pub enum Body {
    /// First entry of a cluster. It creates the cluster, its first manager and the predefined networks (ingress, host,
    /// none).
    Init {
        cluster: Box<Cluster>,
        node: Box<Node>,
        networks: Vec<NetworkSpecWithId>,
    },
    /// Updates only the cluster time.
    Tick,
    /// Changes the cluster's settings. `unlock_key` is the new unlock key if autolock is on; `None` keeps the current
    /// one.
    UpdateCluster {
        version: u64,
        spec: ClusterSpec,
        unlock_key: Option<UnlockKey>,
    },
    /// Raises the cluster's feature level, after all nodes have reported that they support it.
    RaiseLevel {
        level: u32,
        /// See [`Cluster::open_names`]. Counts only if the command reaches their level.
        open_names: Vec<String>,
        /// Set if the cluster is below [`crate::level::FLOOR`], so that the versions of its nodes do not count. Only a
        /// raise to level 8 or higher has this, because older releases would ignore it.
        is_jump: bool,
    },
    RotateTokens {
        tokens: JoinTokens,
        worker: bool,
        manager: bool,
    },
    /// Starts a rotation of the root certificate: from now on, `next` signs node certificates.
    ///
    /// `cross` is a certificate for the key of `next`, signed by the current root.
    ChangeRoot {
        next: Box<RootCa>,
        cross: String,
    },
    /// Completes the rotation after all nodes have a certificate from the new root.
    AdoptRoot {
        tokens: JoinTokens,
    },
    /// One step in the rotation of the gossip keys.
    ///
    /// The command is refused if the last change of the keys was not at the time `since`. This prevents two leaders
    /// from rotating the keys twice.
    SetGossipKeys {
        since: TimestampMs,
        keys: Vec<GossipKey>,
        primary: u32,
    },
    /// Replaces the record of alerts. Refused if the record no longer has the given version.
    SetAlerts(Box<Alerts>),

    /// Admits a node. A retry with the same key within an hour returns the same node.
    Admit {
        node: NodeId,
        role: Role,
        key_hash: [u8; 32],
        address: Option<IpAddr>,
        availability: crate::spec::Availability,
    },
    UpdateNode {
        node: NodeId,
        version: u64,
        spec: NodeSpec,
    },
    RemoveNode {
        node: NodeId,
        force: bool,
    },
    /// Opens a worker's session. The index of the entry becomes the epoch of the session.
    OpenSession {
        node: NodeId,
        boot_id: String,
        description: Box<NodeDescription>,
        address: Option<IpAddr>,
        raft_lost: bool,
        sandboxes: Vec<TaskId>,
    },
    /// Updates the description of a node during its session.
    DescribeNode {
        node: NodeId,
        description: Box<NodeDescription>,
    },
    /// Updates only the version of the edge's table in a node's description. All edges report it after each change of a
    /// route, and hundreds of these bodies fit into one [`Body::Batch`].
    SetEdgeVersion {
        node: NodeId,
        version: u64,
    },
    SetSite(crate::site::SiteChange),
    /// Sets a node's state as determined by the leader. Ignored if the node has opened a newer session than `epoch`.
    SetNodeState {
        node: NodeId,
        epoch: u64,
        state: NodeState,
        message: String,
        grace_until: TimestampMs,
        /// Sets [`crate::node::NodeStatus::is_awaited`]. Only a session clears it.
        is_awaited: bool,
        is_left_behind: bool,
    },
    /// One step of a promotion or demotion.
    SetMembership {
        node: NodeId,
        role: Role,
        member: MemberId,
        is_voter: bool,
    },

    CreateNetwork {
        id: NetworkId,
        spec: NetworkSpec,
    },
    RemoveNetwork {
        id: NetworkId,
    },

    CreatePayload(Box<NewPayload>),
    /// Changes the labels of a secret or config, and adds a new version if `content` differs from the latest one.
    ///
    /// Each service that uses it reacts according to its `on_update`.
    UpdatePayload {
        id: PayloadId,
        version: u64,
        labels: BTreeMap<String, String>,
        content: Option<Content>,
        /// The content comes from a stack's file; see [`crate::payload::Payload::replaced_deploy`].
        is_deploy: bool,
    },
    RemovePayload {
        id: PayloadId,
    },

    CreateService {
        id: ServiceId,
        spec: Arc<ServiceSpec>,
        auth: RegistryAuth,
    },
    UpdateService {
        id: ServiceId,
        version: u64,
        spec: Arc<ServiceSpec>,
        auth: Option<RegistryAuth>,
        /// Go back to an earlier spec of the service and ignore `spec`.
        rollback: bool,
        /// For a rollback: revision to return to; 0 = the spec before the last change.
        revision: u64,
        /// The values of `--accept-data`.
        accept_data: Vec<String>,
    },
    /// Continues the update whose canaries have this version of the spec.
    PromoteService {
        id: ServiceId,
        spec_version: u64,
    },
    RemoveService {
        id: ServiceId,
    },

    /// Deploys a whole stack. If one part is refused, nothing changes.
    DeployStack(Box<StackChange>),
    /// Removes all services, networks, secrets and configs with the label of this stack, in this order.
    RemoveStack {
        name: String,
    },
    /// Restores an entry of a stack's history. If one part is refused, nothing changes.
    RollBackStack(StackRollback),
    EditStack(crate::stack::StackEdit),
    Follow(Box<FollowChange>),
    ReportFollow(Box<FollowReport>),
    ReportImage(Box<ImageReport>),
    /// A user has pulled or pushed a tag.
    RecordPull(Box<crate::tag::TagRecord>),
    /// A user has removed the images with these digests from a node, so the next `up` there asks the registry.
    ForgetImages {
        node: NodeId,
        digests: Vec<String>,
    },
    /// Gives the ingress network this subnet instead of those of the same IP version. Tasks keep running.
    MoveIngress(ipnet::IpNet),
    Address(crate::floating::AddressChange),
    /// The leader's verdict on a deploy with `--rollback-on-failure`, which has this number and log index. `failure` is
    /// empty after a success. Ignored if the deploy is no longer watched.
    EndDeploy {
        stack: String,
        number: u64,
        index: u64,
        failure: String,
    },

    /// Decisions of the reconcilers. Each change contains the version of the object that it is based on. Outdated
    /// changes are ignored, and the others are applied.
    Reconcile(Vec<Change>),

    /// Sets all attachments of a standalone container to cluster networks, or removes them. Applying the command again
    /// has no further effect.
    SetPlace(Box<ContainerNetworks>),
    /// One step in obtaining the certificates of the edge.
    Edge(EdgeChange),
    /// A change to the records of managed volumes.
    Volume(Box<VolumeChange>),
    /// A change to users, tokens, grants or allowances.
    Access(Box<AccessChange>),
    /// Only adds an entry to the audit log.
    Note(Box<Note>),

    /// Status report of an agent. Ignored if the session with this epoch is no longer the current one.
    Report {
        node: NodeId,
        epoch: u64,
        statuses: Vec<(TaskId, TaskStatus)>,
    },
    /// Bodies of different nodes that share one log entry; see [`Body::batched_node`]. Each one is applied or refused
    /// by itself, and gets its own result in [`Answer::Batch`].
    Batch(Vec<Body>),
}

impl Body {
    /// Returns the node that this body is about, if the body can be part of a [`Body::Batch`].
    #[must_use]
    pub fn batched_node(&self) -> Option<NodeId> {
        match self {
            Self::OpenSession { node, .. }
            | Self::DescribeNode { node, .. }
            | Self::SetEdgeVersion { node, .. }
            | Self::SetNodeState { node, .. }
            | Self::Report { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// Network to create, with the id that the proposer chose.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NetworkSpecWithId {
    pub id: NetworkId,
    pub spec: NetworkSpec,
}

/// Secret or config to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewPayload {
    pub id: PayloadId,
    pub spec: PayloadSpec,
    pub content: Content,
}

/// Changes that `stack deploy` requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackChange {
    pub name: String,
    /// Networks to create, by name. Existing networks stay as they are.
    pub networks: Vec<NetworkSpecWithId>,
    /// Secrets and configs to create or update, by name. Unchanged content creates no new version. The id applies only
    /// to new objects.
    pub payloads: Vec<NewPayload>,
    /// Services to create or update, by name. A service with an equal spec stays as it is.
    pub services: Vec<StackService>,
    /// Remove services of the stack that are not in `services`.
    pub prune: bool,
    /// Settings of the stack's volumes. They replace those of its last deploy.
    pub volumes: Vec<VolumePolicy>,
    /// Checksum of the stack when the user saw the plan. The deploy is refused if the stack has changed since. Empty:
    /// no check.
    pub basis: String,
    /// The leader watches the deploy, and rolls the stack back if it fails.
    pub rolls_back_on_failure: bool,
    /// The files that the history keeps.
    pub source: Option<Arc<crate::source::StackSource>>,
    /// `None` if the files come from no folder, or from an older client.
    pub project: Option<crate::stack::ProjectFacts>,
    /// The values of `--accept-data`.
    pub accept_data: Vec<String>,
    /// The stack's backup target, or [`crate::stack::NO_BACKUP`]; empty = it stays as it is.
    pub backup: String,
    /// The volumes with `backup: none`.
    pub without_backup: Vec<String>,
    /// The services whose images the registry has just named.
    pub looked_up: Vec<String>,
    pub starting: crate::stack::Starting,
    /// The services in the files that this deploy leaves as they are.
    pub others: Vec<crate::stack::ListedService>,
    /// Present if the services come from Docker on the same host, with their data.
    pub takeover: Option<crate::stack::TakeoverFacts>,
    /// Like [`crate::stack::ProjectFacts::port_sites`], for files that come from no folder.
    pub port_sites: Vec<String>,
    /// The existing networks that get their settings from `networks`. Only managers set this.
    pub replaced_networks: Vec<String>,
    /// Overrides the grace period of the tasks that this deploy replaces.
    pub stop_grace: Option<std::time::Duration>,
    /// The paths that the files mount for writing, with their settings.
    pub mount_backups: Vec<crate::volume::MountBackup>,
    /// The compose files and files of variables, on the client's machine.
    pub own_files: Vec<String>,
    /// The writable paths of the project whose files this deploy brings.
    pub tracked: Vec<Arc<crate::stack::TrackedFolder>>,
    /// The stack whose backups fill the data that does not exist yet; empty = none.
    pub data_from: String,
    /// The restore for `data_from`. Only managers set this.
    pub copy: Option<crate::volume::NewOperation>,
    /// The value of `--expires`; zero = never.
    pub expires: Option<std::time::Duration>,
}

impl StackChange {
    /// Returns the sites that the user has just chosen for the stack's ports.
    #[must_use]
    pub fn chosen_sites(&self) -> Option<&Vec<String>> {
        Some(self.project.as_ref().map_or(&self.port_sites, |project| &project.port_sites))
            .filter(|sites| !sites.is_empty())
    }

    /// Returns whether the change starts a one-off job. Its files may differ from those of the stack's deploys.
    #[must_use]
    pub fn is_run(&self) -> bool {
        self.services.iter().any(|new| new.spec.is_one_off())
    }

    /// Returns whether the files have this service.
    #[must_use]
    pub fn lists(&self, service: &str) -> bool {
        self.services.iter().any(|new| new.spec.name == service) || self.others.iter().any(|it| it.name == service)
    }
}

/// Service in a [`StackChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackService {
    /// Id to use if the service is new.
    pub id: ServiceId,
    pub spec: Arc<ServiceSpec>,
    pub auth: RegistryAuth,
}

/// Decision of a reconciler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    CreateTask(Box<NewTask>),
    /// Allocates addresses for the task in all its networks.
    AllocateTask {
        task: TaskId,
    },
    /// Assigns the task to a node. Ignored if the task or the node has changed.
    AssignTask {
        task: TaskId,
        version: u64,
        node: NodeId,
    },
    /// Stores why the task cannot be placed.
    ExplainTask {
        task: TaskId,
        version: u64,
        error: String,
        kind: Option<TaskFailure>,
    },
    /// Sets the desired state. Ignored if the task already has a later one.
    SetDesired {
        task: TaskId,
        version: u64,
        desired: DesiredState,
        reason: String,
        kind: Option<StopReason>,
    },
    /// Marks the task as orphaned, because its node has been down for so long that the agent will not report again.
    OrphanTask {
        task: TaskId,
        reason: String,
    },
    /// Deletes the record of the task.
    RemoveTask {
        task: TaskId,
    },
    SetUpdateStatus {
        service: ServiceId,
        version: u64,
        status: UpdateStatus,
    },
    /// Handles a failed update: the service returns to the last spec that all slots had reached, or pauses if there is
    /// none.
    RollBack {
        service: ServiceId,
        version: u64,
        reason: String,
    },
    /// Starts a run of a scheduled job.
    StartRun {
        service: ServiceId,
        version: u64,
    },
    /// Changes the number of tasks of a service that scales automatically. Ignored unless the service has `from` tasks,
    /// and `to` is within its range.
    Scale {
        service: ServiceId,
        version: u64,
        from: u64,
        to: u64,
        reason: String,
    },
    /// Starts, continues or ends the rebalancing of a service.
    SetRebalance {
        service: ServiceId,
        version: u64,
        rebalance: Rebalance,
    },
    /// Deletes a service that is being removed, after its last task.
    ForgetService {
        service: ServiceId,
    },
    /// Removes a one-off job that has ended.
    RemoveOneOff {
        service: ServiceId,
    },
    /// Deletes a network whose stack was removed, after its last user.
    ForgetNetwork {
        network: NetworkId,
    },
    /// Changes the records of managed volumes. Ignored if [`Body::Volume`] would be refused.
    Volume(Box<VolumeChange>),
}

/// Task to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTask {
    pub id: TaskId,
    pub service: ServiceId,
    /// Spec version that the decision is based on. The task is not created if the version has changed.
    pub spec_version: u64,
    pub slot: Slot,
    /// Node of a task in a global service.
    pub node: Option<NodeId>,
    pub desired: DesiredState,
    pub start_after: TimestampMs,
    pub replaces: Option<TaskId>,
    /// The task replaces one that failed or ended. This counts as a restart of the slot.
    pub is_restart: bool,
    /// Task whose spec and version the new task gets, because the service's update cannot replace it now. `None` = the
    /// service's current spec.
    pub spec_of: Option<TaskId>,
    /// See [`crate::task::Task::cause`].
    pub cause: String,
    pub cause_kind: Option<StopReason>,
}

/// Result of a command that was applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    Done,
    Node(NodeId),
    Network(NetworkId),
    Payload {
        id: PayloadId,
        latest: u64,
    },
    Service {
        id: ServiceId,
        version: u64,
    },
    /// Log index of the entry that opened the session.
    Epoch(u64),
    Stack(Vec<StackOutcome>),
    Tokens(JoinTokens),
    /// Ids of the networks in a [`ContainerNetworks`], in its order.
    Place(Vec<NetworkId>),
    /// Results of the bodies in a [`Body::Batch`], in their order.
    Batch(Vec<Result<Answer, crate::Refusal>>),
}

/// Change to one object of a stack.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StackOutcome {
    NetworkCreated { name: String, id: NetworkId },
    ServiceCreated { name: String, id: ServiceId },
    ServiceUpdated { name: String, id: ServiceId, changed: bool },
    ServiceRemoved { name: String, id: ServiceId },
    NetworkRemoved { name: String, id: NetworkId },
    Payload { kind: PayloadKind, name: String, id: PayloadId, fate: Fate },
}

/// Change to a secret or config of a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    Created,
    /// A new version was added.
    Updated,
    Removed,
}

/// Record of the replicated state in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    Cluster(Box<Cluster>),
    Node(Box<Node>),
    Network(Box<Network>),
    Payload(Box<Payload>),
    Service(Box<Service>),
    Deploy(Box<Deploy>),
    Task(Box<Task>),
    Restarts(Box<RestartHistory>),
    Request(Box<RequestRecord>),
    Retired(RetiredNumber),
    Alerts(Box<Alerts>),
    Certificate(Box<ManagedCertificate>),
    EdgeKeys(Box<EdgeKeys>),
    VolumeGroup(Box<VolumeGroup>),
    VolumePolicy(Box<VolumePolicy>),
    VolumeLocation(Box<crate::volume::VolumeLocation>),
    BackupTarget(Box<BackupTarget>),
    Subject(Box<Subject>),
    Token(Box<Token>),
    Allowance(Box<Allowance>),
    Follow(Box<Follow>),
    Stack(Box<crate::stack::StackRecord>),
    ServiceData(Box<crate::service_data::ServiceData>),
    Tag(Box<crate::tag::TagRecord>),
    Audit(Box<AuditEntry>),
    Cursor(Cursor),
}

/// Restarts of one slot. They are part of the replicated state, so they survive a change of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RestartHistory {
    pub service: ServiceId,
    pub slot: Slot,
    /// Restarts count since this version of the spec. A new version resets the count.
    pub spec_version: u64,
    pub attempts: u64,
    /// Cluster times of the restarts within the policy's window, oldest first. At most `max_attempts`.
    pub times: Vec<TimestampMs>,
    /// Node and cluster time of the last failures. The scheduler uses nodes with many failures only as a last resort.
    pub failures: Vec<(NodeId, TimestampMs)>,
    /// Nodes without disk space for the image, and the cluster time of the last attempt on each.
    pub full_nodes: Vec<(NodeId, TimestampMs)>,
    /// Node with the slot's data, remembered from tasks whose records were deleted. Existing tasks contain this
    /// information themselves.
    pub home: Option<Home>,
    /// Wall times at which a run of a job last succeeded and failed in the slot; 0 = never. Like `home`, they are
    /// remembered from tasks whose records were deleted.
    pub succeeded_at: TimestampMs,
    pub failed_at: TimestampMs,
}

/// Node on which a task of a slot ran and wrote data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Home {
    pub node: NodeId,
    /// Cluster time at which the task reached RUNNING.
    pub at: TimestampMs,
    /// Mounts that the task could write to: volume names and host paths.
    pub sources: Vec<String>,
}

/// Finished request. A retry of the request gets the stored answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestRecord {
    pub caller: NodeId,
    pub request: RequestId,
    pub body_hash: [u8; 32],
    pub at: TimestampMs,
    pub answer: Result<Answer, crate::Refusal>,
}

/// Number of a removed node, which stays unused until the cluster time `until`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RetiredNumber {
    pub number: u16,
    pub until: TimestampMs,
}

/// Cluster time, log index, and the last allocated values, from which the search for free ones continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    pub at: TimestampMs,
    pub index: u64,
    pub node_number: u16,
    pub vni: u32,
    /// Last allocated address per network and family.
    pub addresses: Vec<(NetworkId, std::net::IpAddr)>,
}
