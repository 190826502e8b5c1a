//! Sends a request over a node's session, and waits for the separate call in which the node replies.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_types::NodeId;
use rswarm_types::session::Down;
use tokio::sync::oneshot;

use super::Sessions;

/// Why a node did not reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoReply {
    #[error("node {0} is not connected to this manager")]
    NotHere(NodeId),
    #[error("it did not answer within {0:?}")]
    Silent(Duration),
}

/// The random number of a request, and the node that must reply.
type Key = (u128, NodeId);
type Waiting<T> = BTreeMap<Key, oneshot::Sender<T>>;

/// Requests that wait for their replies. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Replies<T>(Arc<Mutex<Waiting<T>>>);

impl<T> Replies<T> {
    /// Sends `request`, which contains `run`, and waits for the reply.
    ///
    /// # Errors
    /// Returns an error if the node's session is not with this manager, or if the node does not reply in time.
    pub async fn ask(
        &self,
        sessions: &Sessions,
        (run, node): Key,
        request: Down,
        limit: Duration,
    ) -> Result<T, NoReply> {
        let (sender, receiver) = oneshot::channel();
        self.lock().insert((run, node), sender);
        let _forget = Forget { replies: self, key: (run, node) };
        if !sessions.send(node, request) {
            return Err(NoReply::NotHere(node));
        }
        match tokio::time::timeout(limit, receiver).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => Err(NoReply::Silent(limit)),
        }
    }

    /// Delivers a node's reply. Returns whether somebody was still waiting for it.
    pub fn answer(&self, run: u128, node: NodeId, reply: T) -> bool {
        let waiting = self.lock().remove(&(run, node));
        waiting.is_some_and(|sender| sender.send(reply).is_ok())
    }

    fn lock(&self) -> MutexGuard<'_, Waiting<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a waiting request when it is dropped, also if the caller was cancelled.
struct Forget<'a, T> {
    replies: &'a Replies<T>,
    key: Key,
}

impl<T> Drop for Forget<'_, T> {
    fn drop(&mut self) {
        self.replies.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn neither_an_absent_nor_a_silent_node_leaves_a_request_behind() {
        let (replies, sessions) = (Replies::<u8>::default(), Sessions::default());
        let ask = || replies.ask(&sessions, (1, NodeId(5)), Down::Reported { number: 1 }, LIMIT);
        assert_eq!(ask().await, Err(NoReply::NotHere(NodeId(5))));
        let (down, mut heard) = mpsc::channel(1);
        sessions.insert(NodeId(5), 1, String::new(), 0, down);
        assert_eq!(ask().await, Err(NoReply::Silent(LIMIT)));
        assert!(heard.try_recv().is_ok() && replies.lock().is_empty());
    }

    #[tokio::test]
    async fn an_answer_is_accepted_once_and_only_from_the_requested_node() {
        let replies = Replies::<u8>::default();
        let (sender, receiver) = oneshot::channel();
        replies.lock().insert((1, NodeId(5)), sender);
        assert!(!replies.answer(1, NodeId(6), 0));
        assert!(!replies.answer(2, NodeId(5), 0));
        assert!(replies.answer(1, NodeId(5), 7));
        assert!(!replies.answer(1, NodeId(5), 7));
        assert_eq!(receiver.await, Ok(7));
    }
}
