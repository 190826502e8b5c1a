//! A manager without its network servers. The gRPC server and the simulator both use it.

mod leader_exit;
pub(crate) mod overdue;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rswarm_api::events::EventLog;
use rswarm_types::NodeId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cluster::changes::feed::Feed;
use crate::cluster::consensus::Consensus;
use crate::cluster::consensus::engine::Engine;
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::consensus::peers::Peers;
use crate::cluster::consensus::standings::Standings;
use crate::cluster::dispatcher::{
    Arrival, Entries, Examinations, Givers, Sessions, Streams, distribute, relay, serve, supervise,
};
use crate::cluster::environment::Environment;
use crate::cluster::liveness::Liveness;
use crate::cluster::load::Loads;
use crate::cluster::load::Verdicts;
use crate::cluster::recover::announce::Announcements;
use crate::cluster::trust::autolock::Autolock;
use crate::cluster::trust::disconnect::{Tied, Ties, cut_removed};

/// Maximum time to wait for tasks when the manager stops.
const STOP_DEADLINE: Duration = Duration::from_secs(5);

/// The running parts of one manager. Clones share them.
#[derive(Clone)]
pub struct Core {
    pub consensus: Consensus,
    /// Events about the cluster's objects.
    pub events: EventLog,
    pub sessions: Sessions,
    pub liveness: Liveness,
    pub streams: Streams,
    pub entries: Entries,
    pub givers: Givers,
    pub(crate) claims: crate::cluster::images::claims::Claims,
    pub examinations: Examinations,
    pub(crate) loads: Loads,
    pub(crate) scaling: Verdicts,
    /// How far each manager's log is behind the leader's.
    pub standings: Standings,
    /// Managers of other eras that this manager has heard from.
    pub announcements: Announcements,
    pub autolock: Autolock,
    ties: Ties,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Core {
    /// Starts the manager's background tasks. The caller starts those of the leader.
    pub fn start(
        engine: Arc<dyn Engine>,
        peers: Arc<dyn Peers>,
        current: watch::Receiver<Snapshot>,
        feed: Feed,
        environment: Environment,
    ) -> Self {
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let events = feed.events.clone();
        let consensus = Consensus::start(engine, Arc::clone(&peers), current, feed, environment, &tasks, stop.clone());
        let core = Self {
            consensus: consensus.clone(),
            events,
            sessions: Sessions::default(),
            liveness: Liveness::default(),
            streams: Streams::default(),
            entries: Entries::default(),
            givers: Givers::default(),
            claims: Default::default(),
            examinations: Examinations::default(),
            loads: Loads::default(),
            scaling: Verdicts::default(),
            standings: Standings::default(),
            announcements: Announcements::default(),
            autolock: Autolock::default(),
            ties: Ties::default(),
            tasks: tasks.clone(),
            stop: stop.clone(),
        };
        tasks.spawn(relay(core.clone(), peers).boxed());
        tasks.spawn(distribute(consensus.clone(), core.sessions.clone(), stop.clone()).boxed());
        tasks.spawn(supervise(core.clone()).boxed());
        tasks.spawn(cut_removed(consensus, core.ties.clone(), stop).boxed());
        core
    }

    /// Serves the session of a worker that has connected.
    pub fn serve(&self, arrival: Arrival) {
        let (consensus, sessions) = (self.consensus.clone(), self.sessions.clone());
        self.tasks.spawn(serve(consensus, sessions, self.liveness.clone(), arrival, self.stop.clone()).boxed());
    }

    /// Wraps a node's connection, so that it is closed soon after the node has been removed.
    pub(crate) fn tie<S>(&self, node: Option<NodeId>, stream: S) -> Tied<S> {
        self.ties.tie(node, stream)
    }

    /// Returns the token that stops all tasks of this manager.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Returns the tracker of this manager's tasks.
    pub fn tasks(&self) -> &TaskTracker {
        &self.tasks
    }

    /// Stops all tasks and then the engine. A leader first hands over to another manager.
    pub fn stop(&self) -> BoxFuture<'static, ()> {
        let engine = Arc::clone(self.consensus.engine());
        let status = engine.status();
        let heir = status.voters.keys().copied().find(|m| *m != status.member).filter(|_| status.is_leader());
        let (stop, tasks) = (self.stop.clone(), self.tasks.clone());
        Box::pin(async move {
            if let Some(heir) = heir {
                // If this fails, the other managers hold an election.
                let _ = tokio::time::timeout(Duration::from_secs(1), engine.transfer(heir)).await;
            }
            stop.cancel();
            tasks.close();
            if tokio::time::timeout(STOP_DEADLINE, tasks.wait()).await.is_err() {
                tracing::warn!(left = tasks.len(), "manager tasks still running after the stop timeout");
            }
            engine.shutdown().await;
        })
    }
}
