//! A node as the managers see it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::cluster::Meta;
use crate::edge::table::EdgeStatus;
use crate::host_network::HostNetwork;
use crate::id::{MemberId, NodeId};
use crate::network::Addresses;
use crate::spec::{Availability, NodeSpec, Platform, Role};
use crate::tunnel::TunnelKey;
use crate::units::{Bytes, NanoCpus, TimestampMs};

/// Whether the managers can reach a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeState {
    /// The node was admitted but has not connected yet, or its daemon is restarting as announced.
    #[default]
    Unknown,
    Down,
    Ready,
    /// The node left the cluster with `leave`.
    Disconnected,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unknown => "unknown",
            Self::Down => "down",
            Self::Ready => "ready",
            Self::Disconnected => "disconnected",
        })
    }
}

/// Properties that a node reports when it opens a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeDescription {
    pub hostname: String,
    pub platform: Platform,
    pub cpus: NanoCpus,
    pub memory: Bytes,
    pub engine_version: String,
    /// Labels from the daemon's `--label`.
    pub engine_labels: BTreeMap<String, String>,
    /// Address to which other nodes send VXLAN packets.
    pub data_path_address: Option<IpAddr>,
    /// Control address of this node if it is a manager, `HOST:2377`.
    pub control_address: Option<SocketAddr>,
    /// MTU of the interface with `data_path_address`, in bytes; 0 = unknown.
    pub path_mtu: u32,
    /// Addresses of the host's interfaces, sorted. Excludes loopback and link-local addresses and rswarm's own
    /// interfaces.
    pub addresses: Vec<IpAddr>,
    /// Public keys of the node in the tunnels of encrypted networks. The current key is the first one.
    pub tunnel_keys: Vec<TunnelKey>,
    /// Published ports on which this node cannot accept connections, with the reason.
    pub port_problems: Vec<PortProblem>,
    /// Lowest and highest feature level that this version supports.
    pub feature_range: (u32, u32),
    /// The host is shutting down. The node's tasks move to other nodes, and it gets no new ones.
    pub is_leaving: bool,
    /// Why the manager on this node does not run although the node has the manager role; empty = no problem.
    pub manager_trouble: String,
    /// Names of the volume plugins on the node, sorted.
    pub volume_plugins: Vec<String>,
    /// All named volumes; `None` = unknown. The state moves them to its record of volumes, and stores `None` here.
    pub volumes: Option<Vec<crate::volume::HeldVolume>>,
    /// Named images on the node, most recent first. Other nodes can pull them from here.
    pub images: Vec<HeldImage>,
    /// User-defined resources and devices that tasks can reserve exclusively, sorted.
    pub generic_resources: Vec<GenericResource>,
    /// CDI names of the node's devices, sorted; see [`crate::device`].
    pub devices: Vec<String>,
    /// Root certificates that the node uses. `None` = its version does not report them.
    pub roots: Option<Roots>,
    /// Earlier ids of this host, most recent first. The host got a new id each time it left and joined again, but still
    /// has the volumes.
    pub former: Vec<NodeId>,
    /// Addresses outside the cluster's networks that the host uses. Empty if its version does not report them.
    pub network: HostNetwork,
    pub edge: EdgeStatus,
    /// Number of ports that the node can publish with its limit of open files; 0 = unknown.
    pub ports_max: u32,
    /// Services that fail their visitors on this node. Empty below feature level 5.
    pub symptoms: Vec<Symptom>,
    /// Empty below feature level 6.
    pub pressure: crate::pressure::Pressure,
    /// Paths to the other sites, sorted.
    pub site_paths: Vec<crate::site::SitePath>,
    /// The daemon has a program that moves floating addresses at a provider. Since level 8, like the next field.
    pub has_address_hook: bool,
    /// The floating addresses that the node has taken, or cannot take.
    pub floating: Vec<crate::floating::AddressReport>,
}

/// Maximum number of symptoms that a node reports.
pub const SYMPTOMS_MAX: usize = 200;

/// A sign that a service does not serve its visitors, although its tasks run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Symptom {
    pub service: crate::ServiceId,
    /// A task that does not listen on `port`. `None`: requests through the node's edge fail.
    pub task: Option<crate::TaskId>,
    pub port: u16,
}

/// Root certificates that a node uses, identified by their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Roots {
    /// The node accepts certificates that this root signed.
    pub trusted: String,
    /// This root signed the node's own certificate.
    pub signed_by: String,
}

impl NodeDescription {
    /// Returns how many units of a user-defined resource the node has.
    #[must_use]
    pub fn generic(&self, kind: &str) -> u64 {
        self.generic_resources.iter().find(|resource| resource.kind == kind).map_or(0, GenericResource::amount)
    }
}

/// User-defined resource of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GenericResource {
    /// Name that services use to reserve the resource, e.g. `gpu`.
    pub kind: String,
    /// Number of units, if they have no names.
    pub count: u64,
    /// Names of the units, if they have names.
    pub names: Vec<String>,
}

impl GenericResource {
    /// Parses `KIND=COUNT` and `KIND=NAME`. Each kind has either a count or names.
    ///
    /// # Errors
    /// Returns a description of the problem.
    pub fn parse_all(texts: &[String]) -> Result<Vec<Self>, String> {
        let mut all: BTreeMap<String, Self> = BTreeMap::new();
        for text in texts {
            let (kind, value) = text
                .split_once('=')
                .filter(|(kind, value)| !kind.is_empty() && !value.is_empty())
                .ok_or_else(|| format!("\"{text}\": must be KIND=COUNT or KIND=NAME"))?;
            let resource =
                all.entry(kind.to_owned()).or_insert_with(|| Self { kind: kind.to_owned(), ..Self::default() });
            match value.parse::<u64>() {
                Ok(count) if resource.names.is_empty() && resource.count == 0 => resource.count = count,
                Err(_) if resource.count == 0 && !resource.names.iter().any(|name| name == value) => {
                    resource.names.push(value.to_owned());
                }
                _ => {
                    return Err(format!(
                        "\"{text}\": \"{kind}\" is already set; must be one COUNT or several different NAMEs"
                    ));
                }
            }
        }
        Ok(all.into_values().collect())
    }

    fn amount(&self) -> u64 {
        if self.names.is_empty() { self.count } else { self.names.len() as u64 }
    }
}

/// Image on a node that other nodes can pull from there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HeldImage {
    /// Short names with tags, e.g. `web:1`.
    pub names: Vec<String>,
    /// Digest of the manifest, `sha256:…`.
    pub digest: String,
    pub platform: Platform,
    /// The image probably exists in no registry, at least under one of the names that it has or had.
    pub is_local: bool,
    /// When the image got its names, as far as the node knows. Unlike `names`, this includes the names that came with a
    /// copy from another node.
    pub namings: Vec<Naming>,
}

/// The moment at which an image got a name. Among the images with one name, the latest naming wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Naming {
    /// Short name with a tag, e.g. `web:1`.
    pub name: String,
    /// Wall-clock time, but later than the earlier namings that the node knew; 0 = unknown.
    pub at: TimestampMs,
    /// The name was neither pulled from a registry nor pushed to one.
    pub is_local: bool,
    /// The name was copied from a node that may not change the cluster.
    pub is_untrusted: bool,
}

/// Published port that another program on the node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PortProblem {
    pub port: u16,
    /// `tcp` or `udp`.
    pub protocol: crate::spec::Protocol,
    /// Reason for display. It names the other process if the kernel reports it.
    pub reason: String,
}

/// State of a node with the reason. The leader sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeStatus {
    pub state: NodeState,
    pub message: String,
    /// Advertised address of the node.
    pub address: Option<IpAddr>,
    /// Cluster time of the last change of `state`.
    pub since: TimestampMs,
    /// Cluster time until which the node is not marked as down because its daemon announced a restart; 0 = none.
    /// After any announced stop, it stays above 0 until the next session.
    pub grace_until: TimestampMs,
    /// Cluster time of the last announced restart that was accepted.
    pub grace_at: TimestampMs,
    /// Only the logs of 0.7.0 set this: the node had not connected since the whole cluster booted.
    pub is_awaited: bool,
    /// `false` below feature level 7. Read it with [`Self::was_left_behind`].
    pub is_left_behind: bool,
}

impl NodeStatus {
    /// Returns whether the node was a manager that was left out when the cluster was recreated. Nodes that had been
    /// demoted before can return as workers, even if their certificate still says "manager".
    pub fn was_left_behind(&self) -> bool {
        // Older records have only the message.
        self.is_left_behind || self.message == crate::message::MADE_ANEW
    }
}

/// Progress of a node towards the role in its spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    /// Current role. All permission checks use this one.
    pub role: Role,
    /// Raft member id, chosen at promotion; 0 = none.
    pub member: MemberId,
    /// The node has a vote in Raft.
    pub is_voter: bool,
    /// The node reported that its Raft data is lost.
    pub raft_lost: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    pub id: NodeId,
    pub meta: Meta,
    pub spec: NodeSpec,
    pub description: NodeDescription,
    pub status: NodeStatus,
    pub membership: Membership,
    /// Unique number from 1 to 65535. The conntrack zone, MAC addresses and the ingress address derive from it.
    pub number: u16,
    /// Addresses in the ingress network. Empty if there is no such network.
    pub ingress: Addresses,
    /// Cluster time at which the node was admitted.
    pub admitted: TimestampMs,
    /// Log index of the entry that opened the current session; 0 = never.
    pub session_epoch: u64,
    /// Boot id of the host, as reported by the last session.
    pub boot_id: String,
    /// SHA-256 of the public key with which the node joined. A repeated request with this key returns the same node.
    pub key_hash: [u8; 32],
    /// Name of the node's [site](crate::site); empty = the default site.
    pub site: String,
    /// Address from `node update --public-addr`.
    pub public_address: Option<IpAddr>,
    /// Address under which another site has last seen this node.
    pub seen_address: Option<IpAddr>,
    pub doubt: Option<crate::site::Doubt>,
}

impl Node {
    /// Returns the address that a router puts in the place of the node's own.
    pub fn router(&self) -> Option<IpAddr> {
        self.seen_address.filter(|source| crate::site::is_translated(*source, &self.description.addresses))
    }

    /// Returns whether the node can get new tasks: it is ready and active, and is not shutting down.
    pub fn is_schedulable(&self) -> bool {
        let is_active = self.spec.availability == Availability::Active && !self.description.is_leaving;
        self.status.state == NodeState::Ready && is_active
    }

    /// Returns whether the node has said that its host or its daemon stops, and has opened no session since.
    pub fn has_announced_stop(&self) -> bool {
        self.description.is_leaving || self.status.grace_until > TimestampMs(0)
    }

    /// Returns whether the node is down or has left. Its tasks then do not count as running.
    ///
    /// During an announced restart of its daemon, a node is `Unknown` and therefore not lost.
    pub fn is_lost(&self) -> bool {
        matches!(self.status.state, NodeState::Down | NodeState::Disconnected)
    }

    /// Returns the hostname, or the short id if there is none.
    pub fn display_name(&self) -> String {
        if self.description.hostname.is_empty() { self.id.short() } else { self.description.hostname.clone() }
    }
}
