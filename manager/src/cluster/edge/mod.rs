//! Connects the edge's certificate keeper to the replicated state.

pub(crate) mod wake;

use std::sync::Arc;
use std::time::Duration;

use rswarm_domains::Edge;
use rswarm_domains::acme::Acme;
use rswarm_domains::certificates::{self, Cluster};
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::command::Body;
use rswarm_types::edge::certificate::EdgeChange;

use crate::cluster::changes::feed::Inbox;
use crate::cluster::consensus::Consensus;

/// Time for which changes are collected, for each step of the cluster's size factor above 1.
const COLLECT: Duration = Duration::from_millis(100);

/// Obtains and renews certificates until it is dropped. Only the leader calls it.
pub async fn keep_certificates(consensus: &Consensus) {
    certificates::keep(&Replicated::new(consensus), &Acme::default()).await;
}

/// The state of this manager.
pub struct Replicated<'a> {
    consensus: &'a Consensus,
    inbox: Arc<Inbox>,
}

impl<'a> Replicated<'a> {
    pub fn new(consensus: &'a Consensus) -> Self {
        let inbox = consensus.subscribe_if(|changed| changed.concerns_edge() || !changed.nodes.is_empty());
        Self { consensus, inbox }
    }
}

#[async_trait::async_trait]
impl Cluster for Replicated<'_> {
    fn view(&self) -> (State, Arc<Edge>) {
        let snapshot = self.consensus.local();
        let edge = Arc::clone(snapshot.edge());
        (snapshot.state, edge)
    }

    async fn changed(&self) {
        // The keeper reads all nodes and routes after each change, so a large cluster collects some first.
        let steps = self.consensus.peek(|snapshot| snapshot.state.size_factor()) - 1;
        if steps > 0 {
            tokio::time::sleep(COLLECT * steps).await;
        }
        self.inbox.changed().await;
    }

    async fn store(&self, change: EdgeChange) -> Result<(), String> {
        self.consensus.propose_own(Body::Edge(change)).await.map(drop).map_err(|error| error.to_string())
    }

    fn wall(&self) -> TimestampMs {
        self.consensus.environment().wall()
    }

    fn random(&self) -> u128 {
        self.consensus.environment().random()
    }
}
