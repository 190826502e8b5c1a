//! Requests and results of the checks that `rswarm doctor` runs on each node.
//!
//! A node reports only measurements. The manager draws the conclusions, because it has the results from both ends of
//! each path.

use std::net::{IpAddr, SocketAddr};

use crate::host_network::HostNetwork;
use crate::id::{NodeId, TaskId};
use crate::network::Addresses;
use crate::units::TimestampMs;

/// Request to a node to run the checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExamineRequest {
    /// Id of this run of `rswarm doctor`. It is the same on all nodes, so that they recognise each other's probes.
    pub run: u128,
    /// Node that runs the checks.
    pub node: NodeId,
    /// Nodes to which this node measures the path.
    pub peers: Vec<ExaminePeer>,
    /// Control addresses of managers that must accept a connection from this node.
    pub managers: Vec<SocketAddr>,
    /// Nodes to ping at their data path addresses, to prove this node's site. Such a request checks nothing else.
    pub site_peers: Vec<ExaminePeer>,
    /// The node does not read its containers' networks again, and asks for no names in them.
    pub only_links: bool,
}

/// Other end of a path to measure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExaminePeer {
    pub node: NodeId,
    /// Address to which VXLAN packets for this node are sent.
    pub address: IpAddr,
    /// Addresses in the ingress network.
    pub ingress: Addresses,
}

/// Results from one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Examination {
    /// Wall time at which the checks started.
    pub at: TimestampMs,
    /// Duration of the checks on the monotonic clock, in milliseconds.
    pub took_ms: u64,
    pub managers: Vec<ManagerReach>,
    pub paths: Vec<PathProbe>,
    /// Sizes of the largest probes.
    pub sizes: ProbeSizes,
    pub disk: DiskProbe,
    /// Differences between the kernel's configuration and the desired one, now or a short time ago.
    pub kernel: Vec<KernelDifference>,
    pub names: NamesProbe,
    /// Checks that could not run, with the reason.
    pub unseen: Vec<String>,
    /// Rules of legacy iptables drop forwarded packets of containers.
    pub has_foreign_drop: bool,
    /// `None` = unknown.
    pub gossip: Option<GossipState>,
    /// Validity of the node's certificate.
    pub certificate: Option<Validity>,
    /// Addresses outside the cluster's networks that the host uses.
    pub network: HostNetwork,
    /// `None` = the node's version has no fast path.
    pub fast_path: Option<FastPathState>,
    /// One of [`ExamineRequest::site_peers`] has answered, and has seen this node's own address.
    pub reaches_site: bool,
}

/// How a node uses eBPF programs for container networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastPathState {
    /// Why the node uses no programs; empty = it uses them.
    pub why_off: String,
    /// Why nftables translates virtual addresses although programs carry the frames; empty = socket hooks do.
    pub why_no_hooks: String,
    /// Number of containers that have nftables rules for virtual addresses.
    pub containers_with_tables: u32,
    pub detours: Vec<Detour>,
    /// Frames since the daemon started.
    pub counts: Vec<FrameCount>,
}

/// A node whose frames cannot take the fast path on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detour {
    pub node: NodeId,
    pub reason: String,
}

/// Number of frames that took the fast path in one direction, or left it for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameCount {
    pub name: String,
    pub is_fast: bool,
    pub frames: u64,
}

/// State of the node's gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GossipState {
    /// Gossip has its port and its keys.
    pub is_running: bool,
    /// Nodes that gossip considers dead. Their tasks get no new connections from this node.
    pub dead: Vec<NodeId>,
}

/// Validity period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    pub from: TimestampMs,
    pub to: TimestampMs,
}

/// Sizes of the largest probes in bytes, including the IP header; 0 = there was nothing to probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProbeSizes {
    /// Largest probe directly between hosts.
    pub underlay: u32,
    /// Largest probe on the ingress network.
    pub overlay: u32,
}

/// Whether a manager accepted a connection on its control address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerReach {
    pub address: SocketAddr,
    /// Empty = success.
    pub error: String,
}

/// Results of the probes between this node and another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathProbe {
    pub node: NodeId,
    /// Probes directly between the hosts.
    pub underlay: Echoes,
    /// Probes through the kernel's VXLAN device, which uses UDP and the data path port.
    pub overlay: Echoes,
    /// Datagrams to the gossip port; `None` = the two nodes do not gossip with each other.
    pub gossip: Option<Echo>,
    /// Whether the gossip port accepted a TCP connection; `None` = not tried.
    pub gossip_stream: Option<bool>,
    /// Handshakes of the tunnel; `None` = the two nodes share no encrypted network.
    pub tunnel: Option<Echo>,
    /// Path MTU in bytes, if it is lower than the networks need. Overlay networks then use a lower MTU.
    pub narrow: Option<u32>,
    /// Set if the other node is at another site.
    pub site: Option<crate::site::SiteProbe>,
}

/// Results of probes in two sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Echoes {
    pub small: Echo,
    /// Probe with the full packet size that the path should support. It is never fragmented.
    pub full: Echo,
}

/// Results of probes in one size, in both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Echo {
    /// The other node answered: both directions work.
    pub is_answered: bool,
    /// A probe from the other node arrived here: that direction works, even if answers are lost.
    pub is_heard: bool,
}

/// Check of the disk with the node's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskProbe {
    pub path: String,
    /// Median duration of a small write with fsync, in microseconds.
    pub sync_us: u64,
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// Why the disk cannot be written; empty = no error.
    pub error: String,
}

/// A disk with less free space counts as full.
pub const FREE_BYTES_FAULT: u64 = 32 << 20;
const FREE_BYTES_WARN: u64 = 512 << 20;
const _: () = assert!(FREE_BYTES_FAULT < FREE_BYTES_WARN);
/// A disk is only low on space if less than 1/20 of it is free. Otherwise, every small disk would be reported.
const FREE_SHARE_WARN: u64 = 20;

impl DiskProbe {
    /// Returns whether the disk of a node is full, and the words for the problem. `None` = it has enough space.
    #[must_use]
    pub fn lack_of_space(&self, node: &str) -> Option<(bool, String)> {
        let (path, free_mib) = (&self.path, self.free_bytes >> 20);
        if self.size_bytes > 0 && self.free_bytes < FREE_BYTES_FAULT {
            return Some((true, format!("the disk of {path} on {node} is full: {free_mib} MiB free")));
        }
        let is_short = self.free_bytes < FREE_BYTES_WARN && self.free_bytes < self.size_bytes / FREE_SHARE_WARN;
        is_short.then(|| (false, format!("the disk of {path} on {node} has {free_mib} MiB left")))
    }
}

/// Difference between the kernel's configuration and the desired one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelDifference {
    pub kind: KernelKind,
    /// Affected object, for display, e.g. `table inet rswarm`.
    pub what: String,
    /// How long ago rswarm corrected the difference, in milliseconds; `None` = it still exists.
    pub repaired_ms: Option<u64>,
    /// Error from the kernel if rswarm cannot correct the difference; empty = no error.
    pub refused: String,
}

/// Part of the kernel's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KernelKind {
    Setting,
    Interface,
    Address,
    Route,
    Neighbour,
    Forwarding,
    Ruleset,
    /// Network namespace of a container or a network.
    Namespace,
    /// The netd process, which answers DNS queries and holds published ports. It had died.
    Netd,
}

/// Results of DNS queries from inside containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamesProbe {
    pub asked: u32,
    pub problems: Vec<NameProblem>,
}

/// Container that cannot resolve a service name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameProblem {
    pub task: TaskId,
    pub name: String,
    pub reason: String,
    /// The query was answered, but the answer is wrong.
    pub is_answered: bool,
}
