//! The input from which the orders of all nodes are computed.

use std::sync::{Arc, OnceLock};

use rswarm_domains::Edge;
use rswarm_store::State;
use rswarm_types::assignment::LogId;

/// The replicated state at one log position. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    pub state: State,
    pub log_id: LogId,
    pub edge: LazyEdge,
}

/// The routes and the table of the edge, computed on first use. States share them until an entry concerns the edge.
#[derive(Clone, Debug, Default)]
pub struct LazyEdge(Arc<OnceLock<Arc<Edge>>>);

impl AppliedState {
    pub fn edge(&self) -> &Arc<Edge> {
        self.edge.get(&self.state)
    }
}

impl LazyEdge {
    pub fn get(&self, state: &State) -> &Arc<Edge> {
        self.0.get_or_init(|| Arc::new(Edge::of(state)))
    }
}
