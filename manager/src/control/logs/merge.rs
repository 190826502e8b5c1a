//! Merges the log lines of many nodes into one stream. Existing lines are sorted by time, and new lines follow in the
//! order of arrival.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use rswarm_types::session::LogLine;
use rswarm_types::{NodeId, TaskId};
use tokio::sync::mpsc;

/// Maximum size of the lines in one message, in bytes. Each line counts as its text and `LINE_COST`.
const BATCH_BYTES: usize = 64 * 1_024;
const LINE_COST: usize = 64;

/// An item in a node's log stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    Lines(Vec<LogLine>),
    /// The labels, variables and tag that the task's log options select. They arrive before the task's lines.
    Details {
        task: TaskId,
        details: BTreeMap<String, String>,
    },
    /// All lines that existed at the start have been sent. From now on, other streams do not wait for this one.
    Current,
    /// Lines are missing for this reason. If `task` is `None`, all logs in this stream are affected.
    Problem {
        node: NodeId,
        task: Option<TaskId>,
        text: String,
    },
    /// These tasks send no more lines.
    Ended(Vec<TaskId>),
    /// The node has no container of this task.
    Gone {
        node: NodeId,
        task: TaskId,
    },
}

/// How the lines of a stream are merged with the lines of other streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Sorted by time. The merge returns no lines while it waits for the next line of this stream.
    ByTime,
    /// Sorted by time, but the merge does not wait for this stream.
    Current,
}

type Arrived = (usize, mpsc::Receiver<Item>, Order, Option<Item>);

/// Merges several streams. Reads more from a stream only after its previous lines have been taken, so that a slow
/// reader also slows down the nodes.
#[derive(Default)]
pub struct Merge {
    coming: FuturesUnordered<BoxFuture<'static, Arrived>>,
    /// Streams with lines that have arrived.
    ready: BTreeMap<usize, Ready>,
    /// The streams in `ready`, sorted by the time of their next line.
    heads: BinaryHeap<Reverse<(u64, usize)>>,
    /// Number of streams whose next line must arrive before the merge can continue, because that line may be the oldest
    /// one.
    behind: usize,
    added: usize,
}

struct Ready {
    lines: VecDeque<LogLine>,
    receiver: mpsc::Receiver<Item>,
    order: Order,
}

impl Merge {
    /// Adds a stream.
    pub fn add(&mut self, receiver: mpsc::Receiver<Item>, order: Order) {
        self.added += 1;
        self.await_more(self.added, receiver, order);
    }

    fn await_more(&mut self, n: usize, mut receiver: mpsc::Receiver<Item>, order: Order) {
        self.behind += usize::from(order == Order::ByTime);
        self.coming.push(Box::pin(async move {
            let item = receiver.recv().await;
            (n, receiver, order, item)
        }));
    }

    fn put(&mut self, n: usize, ready: Ready) {
        match ready.lines.front() {
            Some(next) => {
                self.heads.push(Reverse((next.at_ns, n)));
                self.ready.insert(n, ready);
            }
            None => self.await_more(n, ready.receiver, ready.order),
        }
    }

    /// Returns the next lines, details or problem; `None` when all streams have ended.
    ///
    /// # Cancel safety
    /// If the call is cancelled, no line is lost.
    pub async fn next(&mut self) -> Option<Item> {
        loop {
            if self.behind == 0 {
                let lines = self.take();
                if !lines.is_empty() {
                    return Some(Item::Lines(lines));
                }
            }
            let (n, receiver, order, item) = self.coming.next().await?;
            self.behind -= usize::from(order == Order::ByTime);
            match item {
                None => {}
                Some(Item::Lines(lines)) => self.put(n, Ready { lines: lines.into(), receiver, order }),
                Some(Item::Current) if order == Order::ByTime => self.await_more(n, receiver, Order::Current),
                Some(Item::Current) => self.await_more(n, receiver, order),
                Some(other) => {
                    self.await_more(n, receiver, order);
                    return Some(other);
                }
            }
        }
    }

    /// Returns the oldest lines. Stops when the next line may have to come from a stream that has not delivered it yet.
    fn take(&mut self) -> Vec<LogLine> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && self.behind == 0
            && let Some(Reverse((_, n))) = self.heads.pop()
            && let Some(mut ready) = self.ready.remove(&n)
        {
            if let Some(line) = ready.lines.pop_front() {
                bytes += line.text.len() + LINE_COST;
                lines.push(line);
            }
            self.put(n, ready);
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(times: &[u64]) -> Item {
        Item::Lines(times.iter().map(|at| LogLine { at_ns: *at, ..LogLine::default() }).collect())
    }

    fn add(merge: &mut Merge, order: Order) -> mpsc::Sender<Item> {
        let (sender, receiver) = mpsc::channel(4);
        merge.add(receiver, order);
        sender
    }

    async fn rest(mut merge: Merge) -> Vec<u64> {
        let mut times = Vec::new();
        while let Some(Item::Lines(lines)) = merge.next().await {
            times.extend(lines.iter().map(|line| line.at_ns));
        }
        times
    }

    #[tokio::test]
    async fn lines_of_slow_and_quick_nodes_come_in_order_of_time() {
        let mut merge = Merge::default();
        let [quick, slow, silent] = [(); 3].map(|()| add(&mut merge, Order::ByTime));
        quick.send(lines(&[1, 4])).await.unwrap();
        quick.send(lines(&[6, 9])).await.unwrap();
        drop((quick, silent));
        let sending = async move {
            for batch in [&[2, 3][..], &[], &[5], &[7, 8]] {
                tokio::task::yield_now().await;
                slow.send(lines(batch)).await.unwrap();
            }
        };
        let ((), times) = tokio::join!(sending, rest(merge));
        assert_eq!(times, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    }

    #[tokio::test]
    async fn a_stream_that_is_current_is_not_waited_for() {
        let mut merge = Merge::default();
        let [quiet, talking] = [(); 2].map(|()| add(&mut merge, Order::ByTime));
        quiet.send(Item::Current).await.unwrap();
        let problem = Item::Problem { node: NodeId(1), task: None, text: "down".into() };
        talking.send(problem.clone()).await.unwrap();
        talking.send(lines(&[5])).await.unwrap();
        assert_eq!(merge.next().await, Some(problem));
        assert_eq!(merge.next().await, Some(lines(&[5])));
        let later = add(&mut merge, Order::Current);
        later.send(lines(&[3])).await.unwrap();
        talking.send(Item::Current).await.unwrap();
        assert_eq!(merge.next().await, Some(lines(&[3])));
        drop((quiet, talking, later));
        assert_eq!(merge.next().await, None);
    }
}
