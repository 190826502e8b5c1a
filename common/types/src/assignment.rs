//! Assignments: the desired state of one node, which managers compute from the replicated state.
//!
//! A session starts with the complete assignments. After that, managers send only changes (see [`crate::delta`]).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::edge::table::EdgeTable;
use crate::host_access::HostAccess;
use crate::id::{ClusterId, MemberId, NetworkId, NodeId, PayloadId, ServiceId, TaskId};
use crate::image_fetch::NextImage;
use crate::network::{Addresses, SubnetBlock};
use crate::parse::network::names_host;
use crate::payload::Content;
use crate::service::RegistryAuth;
use crate::spec::{
    Balance, Clients, Control, EndpointMode, MacvlanParent, NetworkDriver, PortAccess, PortConfig, PublishMode, Role,
    ServiceSpec,
};
use crate::table::{Row, Table};
use crate::task::{Attachment, EndpointState, Slot};
use crate::task_state::{DesiredState, TaskState};
use crate::tunnel::TunnelKey;
use crate::units::TimestampMs;
use crate::volume::VolumeOrders;

/// Position in the cluster's history. Workers refuse assignments that are older than those they have already seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub era: u64,
    pub term: u64,
    pub index: u64,
}

/// Task that this node should run or stop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignedTask {
    pub id: TaskId,
    pub service: ServiceId,
    pub slot: Slot,
    pub spec: Arc<ServiceSpec>,
    pub desired: DesiredState,
    /// State of the task as the managers know it. The worker compares it with its own state to decide what to report.
    pub state: TaskState,
    /// Log index that load balancers must have applied before the task stops; 0 = stop immediately. The task waits at
    /// most `DRAIN_WAIT_MS`.
    pub stop_at: u64,
    pub attachments: Vec<Attachment>,
    pub ingress: Addresses,
    /// Published ports of the service with their allocated numbers.
    pub ports: Vec<PortConfig>,
    /// The service's present lists and sites, for the ports in host mode.
    pub access: PortAccess,
    /// No other node would run the task's slot, because of its constraints or its data.
    pub is_pinned: bool,
    /// The task only stops for a successor that may not start yet. A node that loses its managers may start it again.
    pub may_resume: bool,
    /// The node may start the task's container without managers, also after a boot and after the task's end.
    pub starts_alone: bool,
    /// The files on this node from which it can read the task's secrets and configs without managers.
    pub source_files: Vec<crate::stack::SourceFile>,
    /// The container that has written the task's data on another node. The task takes its id and its host name.
    pub moved_container: Option<TaskId>,
    /// Compose's labels for the project's present folder and files.
    pub project_labels: std::collections::BTreeMap<String, String>,
    /// The service's present [`ServiceSpec::exposed`].
    pub exposed: Vec<String>,
    /// The service's present priority.
    pub priority: crate::pressure::Priority,
    pub registry_auth: RegistryAuth,
    /// The cluster's login, for a registry that refuses the service's own.
    pub fallback_auth: RegistryAuth,
    /// Set while an update waits for this node to get another image.
    pub next_image: Option<Box<NextImage>>,
    /// Access to the host. For a sidecar, it names the task of its leader.
    pub host: Arc<HostAccess>,
    /// The version of the spec, if the task brings tracked files. Those of a later version win. Since level 8.
    pub files_version: u64,
    /// The version of a project's spec, which the services of one deploy share; 0 = other tasks. Since level 8, like the
    /// next field.
    pub deploy: u64,
    /// A user has stopped the project's task before its start, so it leaves a container that has never started.
    pub leaves_container: bool,
    /// The service's present list. Since level 8, like the next field.
    pub allow_from: Vec<crate::spec::firewall::Caller>,
    /// The service's present list, within the limit of its stack.
    pub egress: Vec<crate::spec::firewall::Destination>,
}

impl Table<AssignedTask> {
    /// Returns the container that `container:TARGET` means: the one with this id, or the only wanted one with this name.
    pub fn joined_task(&self, target: &str) -> Option<&AssignedTask> {
        let has_name = |task: &&AssignedTask| match task.is_standalone() {
            true => task.spec.name == target,
            false => task.spec.is_compose() && task.spec.container_name(task.slot) == target,
        };
        let is_wanted = |task: &&AssignedTask| task.desired == DesiredState::Running && !task.state.is_terminal();
        target.parse().ok().and_then(|id| self.get(id)).or_else(|| {
            let mut named = self.iter().filter(is_wanted).filter(has_name);
            named.next().filter(|first| named.all(|other| other.spec.name == first.spec.name))
        })
    }
}

/// Version of a secret or config that a task on this node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignedPayload {
    pub id: PayloadId,
    pub version: u64,
    pub content: Content,
}

/// Network that a task on this node uses, or the ingress network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignedNetwork {
    pub id: NetworkId,
    pub name: String,
    pub driver: NetworkDriver,
    pub vni: u32,
    pub blocks: Vec<SubnetBlock>,
    pub internal: bool,
    pub ingress: bool,
    /// MTU of the containers' interfaces.
    pub mtu: u32,
    /// Traffic between nodes goes through an encrypted tunnel.
    pub encrypted: bool,
    /// Containers of this bridge network cannot reach each other.
    pub is_isolating: bool,
    /// Parent interface of a macvlan network.
    pub parent: Option<MacvlanParent>,
    /// Name of the configuration on this node with the subnets and options of the network. Empty for most networks.
    pub config_from: String,
}

/// Service that a task on this node can look up by name, or that publishes ports in ingress mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignedService {
    pub id: ServiceId,
    pub name: String,
    pub mode: EndpointMode,
    pub balance: Balance,
    /// Virtual IPs on the networks of this node. Empty in endpoint mode dnsrr.
    pub vips: Vec<(NetworkId, Addresses)>,
    /// Aliases on the networks of this node.
    pub aliases: Vec<(NetworkId, Vec<String>)>,
    /// Ports in mode [`PublishMode::Ingress`] with their allocated numbers. Every node accepts connections on them.
    pub ports: Vec<PortConfig>,
    pub access: PortAccess,
    /// Clients can also look up each task by its slot number.
    pub is_stateful: bool,
    /// The service's stack; empty = none, or the cluster is below feature level 5.
    pub stack: String,
    /// See [`ServiceSpec::port_home`].
    pub port_home: Option<NodeId>,
    /// The start of the names of a project's containers, such as `shop-web-`; empty = they have no numbered names.
    pub container_prefix: String,
    /// See [`ServiceSpec::caller_name`]; empty = the same as `name`. Since level 8.
    pub caller_name: String,
}

/// Endpoint of a task in the cluster that is starting, running or draining.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub task: TaskId,
    pub service: ServiceId,
    pub node: NodeId,
    /// Number of the node; see [`crate::node::Node::number`].
    pub node_number: u16,
    pub slot: Slot,
    /// See [`crate::task::Task::spec_version`]; 0 = unknown. The edge recognises canaries by it.
    pub spec_version: u64,
    pub state: EndpointState,
    /// Addresses of the task in the networks of this node.
    pub addresses: Vec<(NetworkId, Addresses)>,
    pub ingress: Addresses,
    /// Hostname of the container if the user set one, otherwise empty. Other containers can look it up too.
    pub hostname: String,
    /// See [`crate::task::TaskStatus::container`].
    pub container: Option<TaskId>,
}

/// Node of the cluster, with the address for VXLAN packets. The list includes the node itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: NodeId,
    pub number: u16,
    /// Address to which other nodes send VXLAN packets.
    pub address: IpAddr,
    /// Addresses from which the node may connect to other nodes, sorted. Other nodes recognise it as a client by them.
    pub addresses: Vec<IpAddr>,
    /// The node is not Down.
    pub is_up: bool,
    /// Addresses in the ingress network.
    pub ingress: Addresses,
    /// Public keys in the tunnels of encrypted networks, current key first. Empty = the node does not support
    /// encryption.
    pub tunnel_keys: Vec<TunnelKey>,
    /// MTU of the data path's interface, in bytes; 0 = unknown.
    pub path_mtu: u32,
    pub site: String,
    /// See [`crate::node::Node::is_apart`].
    pub is_apart: bool,
    /// See [`crate::node::Node::public`]. Like `control`, it is set only in a cluster with several sites.
    pub public: Option<IpAddr>,
    /// Advertised address of a manager.
    pub control: Option<SocketAddr>,
}

/// Settings of the node itself, as decided by the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeOrders {
    pub id: NodeId,
    pub number: u16,
    /// Addresses in the ingress network.
    pub ingress: Addresses,
    pub role: Role,
    pub member: MemberId,
    pub control: Control,
    pub data_path_port: u16,
    pub encrypted_port: u16,
    pub cluster: ClusterId,
    /// Feature level of the cluster, or 0 if it is below 3.
    pub level: u32,
    /// Folders that deployers may mount for writing. Older nodes ignore them.
    pub deployer_folders: Vec<String>,
    pub site: String,
    /// Some nodes reach each other only through the tunnels: the cluster has several sites, or a node is apart.
    pub has_sites: bool,
    /// See [`crate::node::Node::is_apart`].
    pub is_apart: bool,
    /// The list of published ports without one.
    pub port_allow: Vec<Clients>,
    pub cleanup: crate::pressure::CleanupSpec,
    /// The node opens idle tunnels for [`crate::spec::TrafficSpec::awaits_tunnels`].
    pub tries_tunnels: bool,
    /// The floating addresses that this node holds.
    pub floating: Vec<IpAddr>,
}

/// Complete desired state of a node at one log position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignments {
    pub log_id: LogId,
    pub node: NodeOrders,
    pub tasks: Table<AssignedTask>,
    /// Secrets and configs. The node never writes them to disk.
    pub payloads: Table<AssignedPayload>,
    pub networks: Table<AssignedNetwork>,
    pub services: Table<AssignedService>,
    /// Endpoints, by the ids of their tasks.
    pub endpoints: Table<Endpoint>,
    pub peers: Table<Peer>,
    /// Groups of managed volumes that concern the node. Empty below feature level 4.
    pub volumes: Table<VolumeOrders>,
    /// Table of the node's edge. It contains keys, so the node never writes it to disk.
    pub edge: Arc<EdgeTable>,
    /// Control addresses of all managers.
    pub managers: Vec<SocketAddr>,
    /// Cluster time. The worker needs it for restart delays.
    pub now: TimestampMs,
}

macro_rules! rows {
    ($($row:ty => $id:ident: $id_type:ty;)*) => {
        $(impl Row for $row {
            type Id = $id_type;
            fn id(&self) -> $id_type {
                self.$id
            }
        })*
    };
}

rows! {
    AssignedTask => id: TaskId;
    AssignedNetwork => id: NetworkId;
    AssignedService => id: ServiceId;
    Endpoint => task: TaskId;
    Peer => id: NodeId;
}

impl Row for AssignedPayload {
    type Id = (PayloadId, u64);
    fn id(&self) -> Self::Id {
        (self.id, self.version)
    }
}

impl AssignedTask {
    /// Returns whether this is a standalone container, which only its node manages.
    pub fn is_standalone(&self) -> bool {
        self.service == ServiceId::NONE
    }

    /// Returns the path on the node from which a secret or config was read.
    pub fn source_of(&self, file: &crate::spec::FileRef) -> Option<&str> {
        let is_source = |own: &&crate::stack::SourceFile| (own.id, own.version) == (file.id, file.version);
        self.source_files.iter().find(is_source).map(|own| own.path.as_str())
    }

    /// Returns whether the container has the host's users even on a node with `userns-remap`.
    ///
    /// Such a node refuses to create containers that conflict with the setting. Those that were created before it was
    /// turned on keep working as they did.
    pub fn shares_users(&self) -> bool {
        let task = &self.spec.task;
        task.container.privileges.shares_users
            || self.is_standalone() && self.host.remap_conflict(task, names_host(&task.networks)).is_some()
    }
}

impl AssignedService {
    /// Returns the ports on which every node accepts connections.
    pub fn ingress_ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.ports.iter().filter(|p| p.mode == PublishMode::Ingress)
    }
}

/// Status of one task as reported by a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskReport {
    pub task: TaskId,
    pub status: crate::task::TaskStatus,
}
