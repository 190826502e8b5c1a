//! The calls from one manager to another.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use rswarm_api::pb;
use rswarm_types::command::{Answer, Command};
use rswarm_types::session::{Leaving, Settled};
use rswarm_types::{MemberId, NodeId, Refusal};

use rswarm_review::diagnose::Standing;

/// Maximum time to wait for a node's results. The node's own measurements have shorter time limits.
pub const EXAMINE_TIMEOUT: Duration = Duration::from_millis(6_500);

/// The state of one node's session, as its manager reports it to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionFact {
    pub node: NodeId,
    pub epoch: u64,
    /// Log index up to which the node's kernel contains all changes of endpoints.
    pub applied: u64,
    /// Time since the last heartbeat, in milliseconds.
    pub silent_ms: u64,
    /// Set if the node has announced that it is leaving or restarting.
    pub leaving: Option<Leaving>,
    /// Whether the session is still connected.
    pub is_open: bool,
    /// The node waits for a new session because the manager is busy. `epoch` is that of its last session.
    pub is_waiting: bool,
}

/// The leader's reply to a manager that reports its sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayAnswer {
    pub settled: Settled,
    pub managers: BTreeMap<MemberId, Standing>,
}

/// The reply to a command that was forwarded to another manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposed {
    Applied {
        index: u64,
        result: Result<Answer, Refusal>,
    },
    /// The other manager is not the leader.
    NotLeader,
}

/// Why another manager did not reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("manager {address}: {reason}")]
pub struct PeerError {
    pub address: SocketAddr,
    pub reason: String,
    /// True if the peer does not accept this node as a manager.
    pub is_disowned: bool,
}

impl PeerError {
    pub fn new(address: SocketAddr, reason: String) -> Self {
        Self { address, reason, is_disowned: false }
    }
}

/// Sends calls to other managers, over gRPC or over the simulator's network.
pub trait Peers: Send + Sync + 'static {
    fn propose(&self, to: SocketAddr, command: Command) -> BoxFuture<'static, Result<Proposed, PeerError>>;
    /// Returns the commit index after a majority has confirmed the leader. `None`: the called manager is not the
    /// leader.
    fn read_index(&self, to: SocketAddr) -> BoxFuture<'static, Result<Option<u64>, PeerError>>;
    /// Reports sessions to the leader. `None`: the called manager is not the leader.
    fn relay(
        &self,
        to: SocketAddr,
        facts: Vec<SessionFact>,
    ) -> BoxFuture<'static, Result<Option<RelayAnswer>, PeerError>>;
    /// Asks another manager for the samples of the nodes whose sessions are with it. The caller limits the wait.
    fn collect_load(
        &self,
        to: SocketAddr,
        request: pb::CollectLoadRequest,
    ) -> BoxStream<'static, Result<pb::NodeSamples, PeerError>>;
    /// Returns whether the host refuses connections to the manager's port. If the host does not respond at all, returns
    /// `false`.
    fn is_gone(&self, to: SocketAddr) -> BoxFuture<'static, bool>;
}

/// Orders from the control API to nodes, for a manager that runs without its network servers.
#[async_trait::async_trait]
pub trait NodeCalls: Send + Sync {
    /// Returns the node's output, or why the order has failed.
    async fn order(
        &self,
        node: rswarm_types::NodeId,
        what: rswarm_api::pb::enter_order::What,
    ) -> Result<Vec<u8>, String>;
}
