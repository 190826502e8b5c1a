//! Matches the calls that workers make on request with the code that waits for them. Such a call gives access to a
//! container, or transfers an image.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_api::pb;
use rswarm_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;

/// A worker's call: `says` receives the worker's messages, and `hears` sends messages to it.
pub struct Entry {
    pub says: Streaming<pb::EnterMessage>,
    pub hears: mpsc::Sender<Result<pb::EnterMessage, tonic::Status>>,
}

type Waiting = BTreeMap<(u128, NodeId), oneshot::Sender<Entry>>;

/// Calls that this manager has requested from workers, and that have not arrived yet. Clones share them.
#[derive(Clone, Default)]
pub struct Entries {
    waiting: Arc<Mutex<Waiting>>,
}

/// A requested call. Dropping it cancels the request.
pub struct Asked {
    entries: Entries,
    key: (u128, NodeId),
    pub entry: oneshot::Receiver<Entry>,
}

impl Entries {
    /// Registers a call with this id, which the node will make.
    pub fn expect(&self, id: u128, node: NodeId) -> Asked {
        let (sender, entry) = oneshot::channel();
        self.lock().insert((id, node), sender);
        Asked { entries: self.clone(), key: (id, node), entry }
    }

    /// Returns the channel to the client that requested this call. Works only once per call, and only for the requested
    /// node.
    pub fn claim(&self, id: u128, node: NodeId) -> Option<oneshot::Sender<Entry>> {
        self.lock().remove(&(id, node))
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.entries.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requested_node_can_make_the_call_and_only_once() {
        let entries = Entries::default();
        let asked = entries.expect(1, NodeId(5));
        assert!(entries.claim(1, NodeId(6)).is_none());
        assert!(entries.claim(1, NodeId(5)).is_some() && entries.claim(1, NodeId(5)).is_none());
        drop((asked, entries.expect(2, NodeId(5))));
        assert!(entries.lock().is_empty());
    }
}
