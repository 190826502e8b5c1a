//! This node's manager: its start, its listener, and its end.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use rswarm_api::tls::Credentials;
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_manager::{Manager, ManagerConfig, Snapshot};
use rswarm_types::MemberId;
use rswarm_types::limits::LOG_KEPT_ENTRIES;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::daemon::Daemon;
use crate::files::NodeFile;
use crate::life::ManagerFacts;
use crate::membership::MembershipError;
use crate::serve;

/// Maximum time until the manager's connections have ended. This is longer than the last calls may take.
const CONNECTIONS_END_WITHIN: Duration = Duration::from_secs(2);

/// The state with which the cluster's only manager has stopped. Nothing can change it until that manager leads again.
pub type LastState = Arc<std::sync::Mutex<Option<Snapshot>>>;

/// A running manager.
pub struct OwnManager {
    pub manager: Manager,
    pub member: MemberId,
    /// The credentials with which the manager calls the other managers.
    pub credentials: Credentials,
    /// Bound before the manager starts, so that a port in use is noticed before anything changes.
    listener: Option<TcpListener>,
    server: Option<Server>,
    last_state: LastState,
    /// The manager has had a leader, so its state is complete.
    is_current: AtomicBool,
}

/// The manager's server for other nodes.
struct Server {
    stop: CancellationToken,
    /// Cancelled when the port is no longer served.
    unserved: CancellationToken,
    /// The listener and its connections.
    tasks: TaskTracker,
}

impl OwnManager {
    /// Starts the manager with the data in the Raft folder. It makes no decisions during `rest`. Nobody can reach it yet.
    ///
    /// # Errors
    ///
    /// If the Raft folder cannot be used.
    pub async fn start(
        daemon: &Daemon,
        file: &NodeFile,
        member: MemberId,
        credentials: &Credentials,
        listener: TcpListener,
        rest: Duration,
    ) -> Result<Self, MembershipError> {
        let identity = credentials.identity();
        let config = ManagerConfig {
            cluster: identity.cluster,
            node: identity.node,
            member,
            folder: daemon.data.join("raft"),
            wrap: daemon.data.wrap_key(),
            credentials: credentials.clone(),
            environment: daemon.environment.clone(),
            snapshot_interval: file.snapshot_interval,
            entries_kept: file.entries_kept.unwrap_or(LOG_KEPT_ENTRIES),
            rest,
            level: daemon.settings.feature_level,
        };
        let (last_state, is_current) = (Arc::clone(&daemon.last_state), AtomicBool::new(false));
        Ok(Self {
            manager: Manager::start(config).await?,
            member,
            credentials: credentials.clone(),
            listener: Some(listener),
            server: None,
            last_state,
            is_current,
        })
    }

    /// Lets other nodes reach the manager.
    ///
    /// # Errors
    ///
    /// If the certificate cannot be used.
    pub fn serve(&mut self, credentials: &Credentials) -> Result<(), MembershipError> {
        let Some(listener) = self.listener.take() else { return Ok(()) };
        let (stop, unserved, tasks) = (CancellationToken::new(), CancellationToken::new(), TaskTracker::new());
        serve::manager(listener, &self.manager, credentials, &tasks, stop.clone(), unserved.clone())?;
        self.server = Some(Server { stop, unserved, tasks });
        Ok(())
    }

    pub fn is_served(&self) -> bool {
        self.server.is_some()
    }

    pub fn consensus(&self) -> &Consensus {
        &self.manager.core().consensus
    }

    /// Returns whether the other managers know this one by the given address. Also true if there are no others.
    pub fn is_listed_at(&self, address: SocketAddr) -> bool {
        let status = self.consensus().engine().status();
        let mut voters = status.voters.iter();
        voters.len() < 2 || voters.any(|(member, at)| member.0 == self.member.0 && *at == address.to_string())
    }

    /// Returns what the core must know about the manager.
    pub fn facts(&self) -> ManagerFacts {
        let is_unserved = self.server.as_ref().is_some_and(|server| server.unserved.is_cancelled());
        let ended = is_unserved.then(|| "its port is no longer served".to_owned());
        let (consensus, core) = (self.consensus(), self.manager.core());
        if consensus.hears_leader() && !self.is_current.swap(true, Ordering::Relaxed) {
            *self.last_state.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        ManagerFacts {
            member: self.member,
            is_served: self.is_served(),
            ended: ended.or_else(|| self.manager.until_ended().now_or_never()),
            voters: consensus.engine().status().voters.len(),
            lacks: self.lacks(),
            hears_leader: consensus.hears_leader(),
            successors: core.announcements.successors().borrow().clone(),
            unlock_key: consensus.local().state.cluster().map(|cluster| cluster.unlock_key),
        }
    }

    /// Returns what this manager needs before it gets a vote.
    fn lacks(&self) -> Option<String> {
        let consensus = self.consensus();
        if consensus.local().membership.voters.keys().any(|voter| voter.0 == self.member.0) {
            return None;
        }
        let status = consensus.engine().status();
        let has = status.last_log.map_or(0, |last| last + 1);
        let all = status.known_commit.map_or(0, |commit| commit.index + 1);
        Some(match all {
            0 => "the leader's log".into(),
            all if has < all => format!("the log: it has {has} of {all} entries"),
            _ => "its vote".into(),
        })
    }

    /// Hands over the leadership, and stops the manager. Its port and its folder are free afterwards.
    pub async fn stop(self) {
        let last = self.consensus().local();
        if self.is_current.load(Ordering::Relaxed)
            && last.membership.voters.keys().map(|voter| voter.0).eq([self.member.0])
        {
            *self.last_state.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
        }
        // Stop the manager before its server, because others may need its vote to elect the next leader.
        self.manager.stop().await;
        drop(self.listener);
        let Some(Server { stop, tasks, .. }) = self.server else { return };
        stop.cancel();
        tasks.close();
        if tokio::time::timeout(CONNECTIONS_END_WITHIN, tasks.wait()).await.is_err() {
            // A peer has not finished its handshake. This blocks neither the port nor the folder.
            tracing::info!(left = tasks.len(), "connections of the manager did not end in time");
        }
    }
}

/// Returns whether two handles belong to the same run of a manager.
pub fn is_same_run(one: &Consensus, other: &Consensus) -> bool {
    Arc::ptr_eq(one.engine(), other.engine())
}
