//! Messages between a worker and a manager on the stream of a session.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::assignment::{AssignedTask, LogId};
use crate::cluster::GossipKeys;
use crate::delta::{Digests, EncodedOrders};
use crate::examination::ExamineRequest;
use crate::id::{MemberId, NetworkId, NodeId, TaskId};
use crate::limits::NODES_PER_HEARTBEAT_PERIOD;
use crate::load::LoadQuestion;
use crate::node::{NodeDescription, Roots};
use crate::spec::{Control, Role};
use crate::task::TaskStatus;
use crate::units::TimestampMs;
use crate::volume::{Lease, VolumeReport};

/// Returns the factor by which the number of nodes lengthens the heartbeat period and the timeouts of sessions: 1 for up
/// to 500 nodes, 10 for 5,000.
#[must_use]
pub fn size_factor(nodes: usize) -> u32 {
    u32::try_from(nodes.div_ceil(NODES_PER_HEARTBEAT_PERIOD)).unwrap_or(u32::MAX).max(1)
}

/// Message from the worker to the manager.
#[derive(Clone, Debug, PartialEq)]
pub enum Up {
    /// Opens the session. Always the first message.
    Open(Box<Open>),
    Heartbeat,
    /// The node's kernel now uses the endpoints as of this log index.
    Applied {
        index: u64,
    },
    /// Latest status of each changed task. The worker repeats the message until [`Down::Reported`] confirms its number.
    Statuses {
        number: u64,
        statuses: Vec<(TaskId, TaskStatus)>,
    },
    Describe(Box<NodeDescription>),
    /// Replaces [`Up::Describe`] if only the version of the edge's table has changed.
    EdgeVersion(u64),
    GoingAway(Leaving),
    /// Latest report about each changed group of volumes. The worker repeats the message until
    /// [`Down::VolumesReported`] confirms its number.
    Volumes {
        number: u64,
        reports: Vec<VolumeReport>,
    },
    /// Asks for the leases of the node's volumes, at this uptime of its host.
    AskLeases {
        uptime: Duration,
    },
}

/// Why a daemon stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaving {
    /// The daemon will be back soon. The node keeps its tasks for 30 s.
    Restart,
    /// The host shuts down or the node leaves the cluster. Its tasks are replaced immediately.
    Shutdown,
}

/// First message of a worker, with everything that the manager needs to know about the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Open {
    pub node: NodeId,
    pub boot_id: String,
    /// The manager's address to which the worker has connected.
    pub dialled: Option<std::net::IpAddr>,
    /// Log position of the last assignments that the worker applied.
    pub applied: LogId,
    /// Digests from the worker's last orders. `None` = the worker cannot read [`Down::Orders`].
    pub digests: Option<Digests>,
    /// Tasks that still have a sandbox on this node.
    pub sandboxes: Vec<TaskId>,
    pub description: NodeDescription,
    /// The node has a manager's certificate but no Raft data.
    pub raft_lost: bool,
}

/// Message from the manager to the worker.
#[derive(Clone, Debug, PartialEq)]
pub enum Down {
    /// The session is open, with this epoch.
    Opened {
        epoch: u64,
        /// The session's [`size_factor`]; 0 = the manager does not answer heartbeats.
        size_factor: u32,
    },
    /// Answers [`Up::Heartbeat`] with the session's [`size_factor`]. In a large cluster, it also comes before
    /// [`Down::Opened`], so that the worker waits long enough.
    Heartbeat {
        size_factor: u32,
    },
    /// The worker has seen a later log position than this manager. The worker should try another manager.
    Behind {
        at: LogId,
    },
    /// The manager closes the session. The message is for display.
    Closed {
        reason: CloseReason,
        message: String,
        /// Pause before the worker's next attempt; 0 = the worker decides.
        retry_after: Duration,
    },
    /// The node's assignments. A session's first message has the rows that the node lacks, and later ones have changes.
    Orders(Box<EncodedOrders>),
    /// Settings of the node itself. Sent when they change.
    Node {
        role: Role,
        member: MemberId,
        control: Control,
        /// No worker reads this period: they follow the [`size_factor`].
        heartbeat: Duration,
        /// The managers know that the node's host is shutting down, and move its tasks.
        is_leaving: bool,
        /// Root certificates that the node should use; `None` = the current ones.
        roots: Option<Roots>,
    },
    Settled(Settled),
    /// Keys for gossip. Sent at the start of the session and when they change.
    GossipKeys(GossipKeys),
    /// The statuses with this number are stored in the replicated state.
    Reported {
        number: u64,
    },
    /// Asks the worker to open a stream for logs or for access to a container.
    Stream(StreamRequest),
    /// Asks the worker to run the checks of `rswarm doctor`, and to send the results in a separate call.
    Examine(Box<ExamineRequest>),
    /// Asks the worker for samples of its load. It sends them in a separate call with the same `run`.
    AskLoad {
        run: u128,
        question: LoadQuestion,
    },
    /// The reports with this number are stored in the replicated state, whose cluster time is `at`.
    VolumesReported {
        number: u64,
        at: TimestampMs,
    },
    /// Answers [`Up::AskLeases`]. The leases count from the `uptime` in the request.
    Leases {
        uptime: Duration,
        leases: Vec<Lease>,
    },
}

/// Log indexes up to which all relevant nodes have applied changes of endpoints. A stopping task waits for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// Index that every ready node has applied.
    pub everywhere: u64,
    /// Index that all ready nodes on a network have applied, for networks on which tasks are stopping. In the order of
    /// the ids.
    pub networks: Vec<(NetworkId, u64)>,
}

impl Settled {
    /// Returns the log index that all relevant nodes have applied: those that can send connections to the task.
    ///
    /// If the task is in the routing mesh, all nodes are relevant, otherwise only the nodes on its networks. Returns
    /// the maximum value if there are no such nodes.
    pub fn of(&self, task: &AssignedTask) -> u64 {
        let on = |network: NetworkId| {
            let at = self.networks.binary_search_by_key(&network, |(id, _)| *id);
            // The manager has not sent an index for this network yet. Wait for all nodes to be safe.
            at.map_or(self.everywhere, |at| self.networks[at].1)
        };
        if !task.ingress.is_empty() {
            return self.everywhere;
        }
        task.attachments.iter().map(|attachment| on(attachment.network)).min().unwrap_or(u64::MAX)
    }
}

/// Why a manager closed a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The manager is outdated or has no leader. The worker should try another one.
    Stale,
    /// The node has opened a newer session with another manager.
    Superseded,
    /// Another running daemon uses the same node identity.
    Clone,
    /// The node was removed from the cluster.
    Removed,
}

/// Request to a worker to open a stream: for logs, or for access to a container if `is_entry` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamRequest {
    /// Id that the worker sends when it opens the stream.
    pub id: u128,
    pub task: TaskId,
    pub follow: bool,
    /// Number of lines from the end; `None` = all.
    pub tail: Option<u64>,
    /// Unix time in nanoseconds; 0 = from the start.
    pub since_ns: u64,
    /// Logs of several tasks, merged by time. If set, it replaces `task`, `tail` and `since_ns`.
    pub sources: Vec<LogSource>,
    /// Manager to which the worker sends the lines; `None` = the manager of the session.
    pub to: Option<SocketAddr>,
    /// The stream gives a user access to a container on this node. All details follow in the stream itself.
    pub is_entry: bool,
    /// Time of the last requested line, in Unix nanoseconds. Followers stop there. Only the container's own node
    /// supports it.
    pub until_ns: Option<u64>,
    /// Also send the details that the log options select.
    pub with_details: bool,
    /// Requests the edge's access log for this domain instead of the logs of tasks; empty = all domains.
    pub edge_domain: Option<String>,
    /// See [`crate::log::filter`]; empty = all lines.
    pub grep: String,
}

impl StreamRequest {
    /// Returns the requested logs: `sources`, or the single log that the other fields describe.
    pub fn logs(&self) -> Vec<LogSource> {
        if !self.sources.is_empty() {
            return self.sources.clone();
        }
        vec![LogSource { task: self.task, tail: self.tail, since_ns: self.since_ns, known: 0 }]
    }
}

/// Part of a task's log that a reader still needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSource {
    pub task: TaskId,
    /// Number of lines from the end; `None` = all.
    pub tail: Option<u64>,
    /// Unix time in nanoseconds; 0 = from the start.
    pub since_ns: u64,
    /// Number of lines with the timestamp `since_ns` that the reader already has.
    pub known: u64,
}

impl LogSource {
    /// Records that the reader has received a line with the timestamp `at_ns`, so that it is not requested again.
    pub fn pass(&mut self, at_ns: u64) {
        self.tail = None;
        match at_ns.cmp(&self.since_ns) {
            std::cmp::Ordering::Greater => (self.since_ns, self.known) = (at_ns, 1),
            std::cmp::Ordering::Equal => self.known += 1,
            // The line is older than the previous one. This can happen, because stdout and stderr are each in order,
            // but not relative to each other.
            std::cmp::Ordering::Less => {}
        }
    }
}

/// Item in a log stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogBatch {
    Lines(Vec<LogLine>),
    /// A log cannot be read. `task` names it, and the other logs continue; `None` = no log can be read.
    Problem {
        task: Option<TaskId>,
        why: String,
    },
    /// The node has no container of this task, and therefore no log.
    Gone {
        task: TaskId,
        node: NodeId,
        why: String,
    },
    /// Labels, variables and the tag that the task's log options select. They are sent before the task's lines, if
    /// requested.
    Details {
        task: TaskId,
        details: BTreeMap<String, String>,
    },
    /// All lines that already existed have been sent. Only readers that follow the log receive this item.
    Current,
    /// End of the log. A stream that ends without this item was interrupted.
    Last,
}

/// Line of a container's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogLine {
    pub task: TaskId,
    pub node: NodeId,
    pub is_stderr: bool,
    /// Unix time in nanoseconds.
    pub at_ns: u64,
    /// Content without the newline.
    pub text: Vec<u8>,
    /// The line has no newline at its end, because the container ended or because a long line is split into several
    /// items.
    pub is_unended: bool,
}
