//! Reads the logs of one node's tasks, and reconnects after interruptions.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::stream::{BoxStream, FuturesUnordered, StreamExt};
use rswarm_types::node::NodeState;
use rswarm_types::session::{Down, LogBatch, LogLine, LogSource, StreamRequest};
use rswarm_types::{NodeId, TaskId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::merge::Item;
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;

/// Time between two checks whether the node is still available.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// Maximum time to wait until the node opens the requested stream. Then the request is repeated.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time without new lines before the reader is told about an interruption.
const PATIENCE: Duration = Duration::from_secs(10);

/// Reads logs from one node.
pub struct Tap {
    pub core: Core,
    pub peers: GrpcPeers,
    pub node: NodeId,
    /// The logs to read, each from the first line that has not arrived yet.
    pub sources: BTreeMap<TaskId, LogSource>,
    pub follow: bool,
    /// Whether to request the labels, variables and tag that the tasks' log options select.
    pub with_details: bool,
    /// Set to read the access log of the node's edge; see [`StreamRequest::edge_domain`].
    pub edge_domain: Option<String>,
    /// Some of the tasks have no record any more.
    pub has_history: bool,
    /// See [`StreamRequest::grep`] and [`StreamRequest::until_ns`].
    pub selection: (String, Option<u64>),
    pub out: mpsc::Sender<Item>,
}

/// How an attempt to read the logs ended.
enum End {
    /// All requested lines have arrived, or the reader is gone.
    Whole,
    /// The missing lines are lost, and another attempt is useless.
    Never(String),
    /// The connection failed. Another attempt may succeed.
    Broken(String),
}

impl Tap {
    /// Reads the logs, and then lets a client that follows them forget their tasks.
    pub async fn run(mut self) {
        self.read().await;
        if self.follow && self.edge_domain.is_none() {
            // Sending fails if the reader is gone. The message is then not needed.
            let _ = self.out.send(Item::Ended(self.sources.into_keys().collect())).await;
        }
    }

    /// Reads until all lines have arrived, the rest is lost, or the reader is gone.
    async fn read(&mut self) {
        let mut give_up_at = Instant::now() + PATIENCE;
        let mut is_told = false;
        loop {
            let known = self.sources.clone();
            let why = match self.try_once().await {
                End::Whole => return,
                End::Never(why) => return self.tell(&why).await,
                End::Broken(why) => why,
            };
            if known != self.sources {
                (give_up_at, is_told) = (Instant::now() + PATIENCE, false);
            }
            let is_down = !self.is_ready();
            if (is_down || Instant::now() >= give_up_at) && !std::mem::replace(&mut is_told, true) {
                self.tell(&why).await;
                if !self.follow || self.out.send(Item::Current).await.is_err() {
                    return;
                }
            }
            sleep(CHECK_PERIOD).await;
        }
    }

    async fn try_once(&mut self) -> End {
        if let Some(end) = self.look() {
            return end;
        }
        let asked_ns = self.core.consensus.wall().0.saturating_mul(1_000_000);
        let (mut batches, id) = match self.open().await {
            Ok(opened) => opened,
            Err(why) => return End::Broken(why),
        };
        let began = Instant::now();
        let mut check = tokio::time::interval(CHECK_PERIOD);
        loop {
            let batch = tokio::select! {
                batch = batches.next() => batch,
                _ = check.tick() => {
                    if !self.is_ready() {
                        return End::Broken("the node is down".into());
                    }
                    if began.elapsed() >= OPEN_TIMEOUT && self.core.streams.is_expected(id, self.node) {
                        return End::Broken("the node does not answer".into());
                    }
                    continue;
                }
            };
            let item = match batch {
                None => return End::Broken("the connection was lost".into()),
                Some(LogBatch::Last) => return End::Whole,
                Some(LogBatch::Current) => {
                    self.sources.values_mut().for_each(|source| end_tail(source, asked_ns));
                    Item::Current
                }
                Some(LogBatch::Details { task, details }) => Item::Details { task, details },
                Some(LogBatch::Lines(lines)) => {
                    self.note(&lines);
                    Item::Lines(lines)
                }
                Some(LogBatch::Problem { task, why }) => {
                    if let Some(task) = task {
                        self.sources.remove(&task);
                    }
                    Item::Problem { node: self.node, task, text: why }
                }
                Some(LogBatch::Gone { task, .. }) => {
                    self.sources.remove(&task);
                    Item::Gone { node: self.node, task }
                }
            };
            if self.out.send(item).await.is_err() {
                return End::Whole;
            }
        }
    }

    /// Checks whether there are logs to request and whether the node is available. If not, returns how the attempt
    /// ends.
    fn look(&mut self) -> Option<End> {
        let state = self.core.consensus.local().state;
        // Removed tasks have no logs any more, so nothing is missing.
        self.sources.retain(|task, _| self.edge_domain.is_some() || self.has_history || state.task(*task).is_some());
        if self.sources.is_empty() {
            return Some(End::Whole);
        }
        if state.node(self.node).is_none() {
            return Some(End::Never("the node was removed from the cluster".into()));
        }
        (!self.is_ready()).then(|| End::Broken("the node is down".into()))
    }

    /// Records that these lines have arrived, so that the next attempt does not request them again.
    fn note(&mut self, lines: &[LogLine]) {
        for line in lines {
            if let Some(source) = self.sources.get_mut(&line.task) {
                source.pass(line.at_ns);
            }
        }
    }

    fn is_ready(&self) -> bool {
        let state = self.core.consensus.local().state;
        state.node(self.node).is_some_and(|node| node.status.state != NodeState::Down)
    }

    async fn tell(&self, why: &str) {
        // Sending fails if the reader is gone. The message is then not needed.
        let _ = self.out.send(Item::Problem { node: self.node, task: None, text: why.to_owned() }).await;
    }

    /// Requests the logs from the node, through whichever manager has its session. The node sends the lines to this
    /// manager.
    async fn open(&self) -> Result<(BoxStream<'static, LogBatch>, u128), String> {
        let id = self.core.consensus.environment().random();
        let mut request =
            StreamRequest { id, follow: self.follow, with_details: self.with_details, ..StreamRequest::default() };
        request.edge_domain.clone_from(&self.edge_domain);
        (request.grep, request.until_ns) = self.selection.clone();
        request.sources = self.sources.values().copied().collect();
        let mut expected = self.core.streams.expect(id, self.node);
        let is_here = self.core.sessions.pass(self.node, Down::Stream(request.clone())).await;
        if !is_here {
            let (own, others) = self.managers();
            request.to = own;
            let mut asked: FuturesUnordered<_> =
                others.into_iter().map(|manager| self.peers.pass_request(manager, self.node, &request)).collect();
            let mut is_passed = false;
            while let Some(answer) = asked.next().await {
                is_passed = answer.is_ok();
                if is_passed {
                    break;
                }
            }
            if !is_passed {
                return Err("the node is not connected to any manager".into());
            }
        }
        Ok((futures::stream::poll_fn(move |context| expected.batches.poll_recv(context)).boxed(), id))
    }

    /// Returns the addresses of this manager and of the other managers.
    fn managers(&self) -> (Option<SocketAddr>, Vec<SocketAddr>) {
        let status = self.core.consensus.engine().status();
        let own = status.voters.get(&status.member).and_then(|address| address.parse().ok());
        let others = status.voters.iter().filter(|(member, _)| **member != status.member);
        (own, others.filter_map(|(_, address)| address.parse().ok()).collect())
    }
}

/// Records that the old lines have arrived. Another attempt with the same `--tail` would skip the lines in between.
fn end_tail(source: &mut LogSource, asked_ns: u64) {
    if source.tail.take() == Some(0) {
        source.since_ns = source.since_ns.max(asked_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_without_a_line_continues_from_the_time_of_its_request() {
        for (tail, since_ns) in [(Some(0), 9), (Some(3), 5), (None, 5)] {
            let mut source = LogSource { tail, since_ns: 5, ..LogSource::default() };
            end_tail(&mut source, 9);
            assert_eq!(source, LogSource { since_ns, ..LogSource::default() });
        }
    }
}
