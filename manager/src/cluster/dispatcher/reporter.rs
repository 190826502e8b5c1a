//! Stores a worker's reports about its tasks, while its session continues to read heartbeats.

use futures::FutureExt as _;
use rswarm_types::command::Body;
use rswarm_types::session::Down;
use rswarm_types::task::TaskStatus;
use rswarm_types::{NodeId, TaskId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::delay;
use crate::cluster::consensus::Consensus;

/// The report of one session that is under way. It is abandoned when this is dropped, and the worker then sends it
/// again in its next session.
#[derive(Default)]
pub struct Reporter(JoinSet<()>);

/// The statuses of one message, with the session that has received them.
pub struct Report {
    pub node: NodeId,
    pub epoch: u64,
    pub number: u64,
    pub statuses: Vec<(TaskId, TaskStatus)>,
}

impl Reporter {
    /// Starts to store a report, and confirms it on `down` after that.
    ///
    /// Abandons the previous report. A worker sends one at a time, so it has given up on that one, and repeats its
    /// statuses.
    pub fn start(&mut self, consensus: Consensus, report: Report, down: mpsc::Sender<Down>) {
        self.0 = JoinSet::new();
        self.0.spawn(store(consensus, report, down).boxed());
    }

    /// Waits until no report is under way.
    ///
    /// # Cancel safety
    /// If the call is cancelled, the report continues.
    pub async fn finish(&mut self) {
        if let Some(Err(error)) = self.0.join_next().await {
            tracing::warn!(%error, "cannot store a worker's report");
        }
    }
}

async fn store(consensus: Consensus, Report { node, epoch, number, statuses }: Report, down: mpsc::Sender<Down>) {
    let started = consensus.peek(|snapshot| delay::started(&snapshot.state, &statuses));
    match consensus.propose_collected(Body::Report { node, epoch, statuses }).await {
        Ok(_) => {
            consensus.peek(|snapshot| delay::record(&snapshot.state, &started));
            // Sending fails if the worker is gone.
            let _ = down.send(Down::Reported { number }).await;
        }
        // The worker sends the report again, so nothing is lost.
        Err(error) => tracing::warn!(node.id = %node, %error, "cannot store a worker's report"),
    }
}
