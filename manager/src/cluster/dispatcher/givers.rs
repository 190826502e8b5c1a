//! Selects the nodes from which other nodes download parts of images, such as layers.
//!
//! Each node provides only a few parts at the same time. Other nodes wait, and can then also get a part from a node
//! that has received it in the meantime. This spreads the load if many nodes start the same image together.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_types::NodeId;
use tokio::sync::Notify;

/// Maximum number of parts that a node provides at the same time, through one manager.
const GIVEN_AT_ONCE: usize = 4;
/// Maximum number of remembered downloads. They are only needed until the image runs, because running tasks also show
/// which nodes have it.
const REMEMBERED_MAX: usize = 4_096;

/// Nodes that have parts of images. Clones share them.
#[derive(Clone, Default)]
pub struct Givers {
    table: Arc<Mutex<Table>>,
    /// Notifies waiting nodes when a transfer has ended or another node has a part.
    news: Arc<Notify>,
}

#[derive(Default)]
struct Table {
    giving: BTreeMap<NodeId, Giving>,
    turns: u64,
    /// Parts with the nodes that recently received them, oldest first.
    got: VecDeque<(String, NodeId)>,
    /// A fair lock for each part that nodes wait for. Only its holder searches for a node, because thousands of
    /// searches after each transfer would overload the manager.
    queues: BTreeMap<String, Arc<tokio::sync::Mutex<()>>>,
}

#[derive(Clone, Copy, Default)]
struct Giving {
    at_once: usize,
    /// The value of `Table::turns` when this node last started to provide a part. Among equally busy nodes, the one
    /// with the lowest value is next.
    last: u64,
}

/// Permission to read a part from a node. Dropping it lets another transfer start.
pub struct Turn {
    givers: Givers,
    pub node: NodeId,
}

impl Givers {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a node has a part.
    pub fn note(&self, part: &str, node: NodeId) {
        let mut table = self.lock();
        table.got.push_back((part.to_owned(), node));
        if table.got.len() > REMEMBERED_MAX {
            table.got.pop_front();
        }
        drop(table);
        self.news.notify_waiters();
    }

    /// Waits until a node that has the part can provide it, and returns the least busy one. Candidates are the nodes in
    /// `holders` and those that recently received the part, if `may` accepts them. `None`: there is no candidate.
    pub async fn turn(
        &self,
        part: &str,
        holders: impl Fn() -> Vec<NodeId>,
        may: impl Fn(NodeId) -> bool,
    ) -> Option<Turn> {
        let queue = {
            let queues = &mut self.lock().queues;
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
            Arc::clone(queues.entry(part.to_owned()).or_default())
        };
        let _first = queue.lock().await;
        loop {
            let news = self.news.notified();
            tokio::pin!(news);
            // Subscribe before looking at the table, so that no notification is missed.
            news.as_mut().enable();
            let mut nodes = holders();
            {
                let mut table = self.lock();
                nodes.extend(table.got.iter().filter(|(got, _)| got == part).map(|(_, node)| *node));
                let load =
                    |node: &NodeId| table.giving.get(node).map_or((0, 0), |giving| (giving.at_once, giving.last));
                let least = nodes.into_iter().filter(|node| may(*node)).min_by_key(load)?;
                table.turns += 1;
                let last = table.turns;
                let giving = table.giving.entry(least).or_default();
                if giving.at_once < GIVEN_AT_ONCE {
                    *giving = Giving { at_once: giving.at_once + 1, last };
                    return Some(Turn { givers: self.clone(), node: least });
                }
            }
            news.await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(giving) = self.givers.lock().giving.get_mut(&self.node) {
            giving.at_once -= 1;
        }
        self.givers.news.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn downloads_rotate_among_nodes_and_a_node_that_got_a_part_serves_it_too() {
        let givers = Givers::default();
        let turn = |part: &'static str, holders: &'static [u128]| {
            let givers = givers.clone();
            async move { givers.turn(part, || holders.iter().map(|id| NodeId(*id)).collect(), |_| true).await }
        };
        assert!(turn("a", &[]).await.is_none());
        let two: Vec<Turn> = [turn("a", &[1, 2]).await, turn("a", &[1, 2]).await].into_iter().flatten().collect();
        assert_ne!(two[0].node, two[1].node, "both share the work");
        drop(two);
        let mut busy = Vec::new();
        for _ in 0..GIVEN_AT_ONCE {
            busy.push(turn("a", &[1]).await.unwrap());
        }
        let mut waits = Box::pin(turn("a", &[1]));
        assert!((&mut waits).now_or_never().is_none(), "it has enough to do");
        givers.note("b", NodeId(6));
        assert!((&mut waits).now_or_never().is_none(), "another part is no help");
        givers.note("a", NodeId(7));
        assert_eq!(waits.await.unwrap().node, NodeId(7));
        busy.pop();
        assert_eq!(givers.turn("a", || vec![NodeId(1)], |node| node != NodeId(7)).await.unwrap().node, NodeId(1));
    }

    #[tokio::test]
    async fn only_the_first_of_the_waiting_nodes_searches() {
        let (givers, searches) = (Givers::default(), std::cell::Cell::new(0));
        let holders = || {
            searches.set(searches.get() + 1);
            vec![NodeId(1)]
        };
        let mut turns: Vec<_> = (0..100).map(|_| Box::pin(givers.turn("a", holders, |_| true))).collect();
        let mut poll_all = || {
            let mut given = Vec::new();
            turns.retain_mut(|turn| turn.now_or_never().map(|turn| given.push(turn)).is_none());
            given
        };
        let mut given = poll_all();
        assert_eq!((given.len(), searches.get()), (GIVEN_AT_ONCE, GIVEN_AT_ONCE + 1));
        given.pop();
        assert_eq!((poll_all().len(), searches.get()), (1, GIVEN_AT_ONCE + 3));
    }
}
