//! Matches the log streams that workers open with the readers that requested them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_types::NodeId;
use rswarm_types::session::LogBatch;
use tokio::sync::mpsc;

/// Maximum number of batches that wait for the reader.
const QUEUE_LENGTH: usize = 2;

type Waiting = BTreeMap<(u128, NodeId), mpsc::Sender<LogBatch>>;

/// Streams that this manager has requested and that no worker has opened yet. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    waiting: Arc<Mutex<Waiting>>,
}

/// A requested stream. Dropping it cancels the request.
#[derive(Debug)]
pub struct Expected {
    streams: Streams,
    key: (u128, NodeId),
    /// The stream's batches. A complete stream ends with [`LogBatch::Last`]; otherwise, the connection was lost.
    pub batches: mpsc::Receiver<LogBatch>,
}

impl Streams {
    /// Registers a stream with this id, which the node will open.
    pub fn expect(&self, id: u128, node: NodeId) -> Expected {
        let (sender, batches) = mpsc::channel(QUEUE_LENGTH);
        self.lock().insert((id, node), sender);
        Expected { streams: self.clone(), key: (id, node), batches }
    }

    /// Returns the channel to the reader that requested this stream. Works only once per stream, and only for the
    /// requested node.
    pub fn claim(&self, id: u128, node: NodeId) -> Option<mpsc::Sender<LogBatch>> {
        self.lock().remove(&(id, node))
    }

    /// Returns whether a reader is still waiting for the node to open the stream.
    pub fn is_expected(&self, id: u128, node: NodeId) -> bool {
        self.lock().contains_key(&(id, node))
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        self.streams.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_opened_once_by_the_node_that_was_asked_and_forgotten_with_its_reader() {
        let streams = Streams::default();
        let mut expected = streams.expect(1, NodeId(5));
        assert!(streams.claim(1, NodeId(6)).is_none() && streams.is_expected(1, NodeId(5)));
        let sender = streams.claim(1, NodeId(5)).unwrap();
        assert!(streams.claim(1, NodeId(5)).is_none() && !streams.is_expected(1, NodeId(5)));
        sender.send(LogBatch::Last).await.unwrap();
        assert_eq!(expected.batches.recv().await, Some(LogBatch::Last));
        drop(streams.expect(2, NodeId(5)));
        assert!(streams.lock().is_empty());
    }
}
