//! Collects the commands of many nodes into one log entry.
//!
//! Each manager has one such entry under way at a time. The first command after a quiet time goes at once, and the
//! following ones wait for the next entry.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_api::Encoded as _;
use rswarm_api::Wire as _;
use rswarm_types::command::{Answer, Body, Caller, Command};
use rswarm_types::{NodeId, Refusal, RequestId, TimestampMs};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::cluster::consensus::{Consensus, PATIENCE, ProposeError, STOPS};

/// Maximum number of bodies in one entry.
pub const BODIES_MAX: usize = 256;
/// Maximum size of the bodies in one entry, in bytes: about 2,000 statuses. Other writes wait while it is applied.
const BYTES_MAX: usize = 128 << 10;
const _: () = assert!(2 * BYTES_MAX <= super::ENTRY_BYTES_MAX);
/// Time for which a busy manager collects bodies (SwarmKit's period).
const PERIOD: Duration = Duration::from_millis(100);
/// Number of nodes with bodies in one period at which a manager is busy. Smaller clusters never wait.
const BUSY_NODES: usize = 16;

type Outcome = Result<(u64, Answer), ProposeError>;

/// A body that waits for its log entry.
pub struct Waiting {
    node: NodeId,
    bytes: usize,
    body: Body,
    answer: oneshot::Sender<Outcome>,
}

impl Consensus {
    /// Like [`Consensus::propose_own`], but the body may share its log entry with those of other nodes; see
    /// [`Body::batched_node`]. In a busy cluster, it waits up to 100 ms for them.
    ///
    /// # Errors
    /// See [`ProposeError`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the body is not proposed any more. An attempt that is under way may still succeed.
    pub async fn propose_collected(&self, body: Body) -> Result<(u64, Answer), ProposeError> {
        let bytes = body.to_pb().size();
        // A body that is too large for the log must not make others fail, so large ones get their own entry.
        let Some(node) = body.batched_node().filter(|_| bytes <= BYTES_MAX) else {
            return self.propose_own(body).await;
        };
        let (answer, answered) = oneshot::channel();
        let stored = async {
            let queued = self.collector().send(Waiting { node, bytes, body, answer }).await;
            queued.map_err(|_| ProposeError::NoLeader(STOPS.into()))?;
            answered.await.unwrap_or_else(|_| Err(ProposeError::Uncertain(STOPS.into())))
        };
        // The limit allows for the entry that is under way, and for the body's own.
        let outcome = tokio::time::timeout(2 * PATIENCE, stored).await;
        outcome.unwrap_or_else(|_| Err(ProposeError::Uncertain("the leader has not stored the change in time".into())))
    }
}

/// Proposes the bodies from `queue` until the future is dropped.
pub async fn collect(consensus: Consensus, mut queue: mpsc::Receiver<Waiting>) {
    let (mut waiting, mut pace) = (Vec::new(), Pace::new(Instant::now()));
    loop {
        if waiting.is_empty() {
            let Some(first) = queue.recv().await else { return };
            waiting.push(first);
        }
        while waiting.len() < BODIES_MAX
            && let Ok(next) = queue.try_recv()
        {
            waiting.push(next);
        }
        let (batch, is_full) = next_batch(&mut waiting);
        if batch.is_empty() {
            continue;
        }
        let next_at = pace.note(Instant::now(), &batch);
        store(&consensus, batch).await;
        if let Some(next_at) = next_at.filter(|_| !is_full) {
            tokio::time::sleep_until(next_at).await;
        }
    }
}

/// Takes the bodies for the next entry, and returns whether they fill it. The bodies of one node keep their order.
fn next_batch(waiting: &mut Vec<Waiting>) -> (Vec<Waiting>, bool) {
    let (mut batch, mut nodes, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    let has_max = waiting.len() >= BODIES_MAX;
    for next in std::mem::take(waiting).into_iter().filter(|next| !next.answer.is_closed()) {
        let is_first = nodes.insert(next.node);
        if is_first {
            bytes += next.bytes;
        }
        if is_first && bytes <= BYTES_MAX {
            batch.push(next);
        } else {
            waiting.push(next);
        }
    }
    (batch, has_max || bytes > BYTES_MAX)
}

/// Proposes one entry, and gives each caller its own result.
async fn store(consensus: &Consensus, mut batch: Vec<Waiting>) {
    let command = || {
        // A worker that has given up may have a session elsewhere by now, which a late `OpenSession` would end.
        batch.retain(|waiting| !waiting.answer.is_closed());
        let body = Body::Batch(batch.iter().map(|waiting| waiting.body.clone()).collect());
        let (at, request, caller) = (TimestampMs(0), RequestId::default(), Caller::default());
        Command { at, wall: at, request, caller, needs_level: body.needs_level(), asked: None, author: None, body }
    };
    let outcome = consensus.propose_until(Instant::now() + PATIENCE, command).await;
    let outcomes: Vec<Outcome> = match outcome {
        Ok((index, Answer::Batch(results))) if results.len() == batch.len() => {
            let outcome = |result: Result<Answer, Refusal>| result.map(|answer| (index, answer)).map_err(Into::into);
            results.into_iter().map(outcome).collect()
        }
        Ok(_) => vec![Err(ProposeError::Uncertain("the leader's answer does not fit the entry".into())); batch.len()],
        Err(error) => vec![Err(error); batch.len()],
    };
    for (waiting, outcome) in batch.into_iter().zip(outcomes) {
        // Sending fails if the caller is gone. The result is then not needed.
        let _ = waiting.answer.send(outcome);
    }
}

/// The nodes that have had bodies in the current period.
struct Pace {
    ends: Instant,
    nodes: BTreeSet<NodeId>,
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self { ends: now, nodes: BTreeSet::new() }
    }

    /// Records an entry, and returns the time of the next one. `None`: it can follow at once.
    fn note(&mut self, now: Instant, batch: &[Waiting]) -> Option<Instant> {
        if now >= self.ends {
            *self = Self::new(now + PERIOD);
        }
        self.nodes.extend(batch.iter().map(|waiting| waiting.node));
        (self.nodes.len() >= BUSY_NODES).then_some(self.ends)
    }
}

/// The bodies that the leader has taken out of another manager's batch, each with its position and the reason.
pub struct Withheld(Vec<(usize, Refusal)>);

impl Withheld {
    /// Removes the bodies for which `refuse` has a reason. Does nothing unless `body` is a batch.
    pub fn take(body: &mut Body, refuse: impl Fn(&Body) -> Option<Refusal>) -> Self {
        let mut refused = Vec::new();
        if let Body::Batch(bodies) = body {
            for (position, body) in std::mem::take(bodies).into_iter().enumerate() {
                match refuse(&body) {
                    Some(refusal) => refused.push((position, refusal)),
                    None => bodies.push(body),
                }
            }
        }
        Self(refused)
    }

    /// Adds the refusals to the results of the other bodies.
    pub fn complete(self, results: &mut Vec<Result<Answer, Refusal>>) {
        for (position, refusal) in self.0 {
            results.insert(position.min(results.len()), Err(refusal));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns bodies with these nodes and sizes, and their callers.
    fn queued(bodies: &[(u128, usize)]) -> (Vec<Waiting>, Vec<oneshot::Receiver<Outcome>>) {
        let queue = |&(node, bytes): &(u128, usize)| {
            let (answer, caller) = oneshot::channel();
            (Waiting { node: NodeId(node), bytes, body: Body::Tick, answer }, caller)
        };
        bodies.iter().map(queue).unzip()
    }

    fn take(waiting: &mut Vec<Waiting>) -> (Vec<(u128, usize)>, bool) {
        let (batch, is_full) = next_batch(waiting);
        (batch.iter().map(|waiting| (waiting.node.0, waiting.bytes)).collect(), is_full)
    }

    #[test]
    fn an_entry_has_one_body_per_node_and_none_whose_caller_has_gone() {
        let (mut waiting, mut callers) = queued(&[(1, 10), (2, 20), (1, 11), (3, 30), (1, 12)]);
        drop(callers.remove(1));
        assert_eq!(take(&mut waiting), (vec![(1, 10), (3, 30)], false));
        assert_eq!(take(&mut waiting), (vec![(1, 11)], false));
        assert_eq!(take(&mut waiting), (vec![(1, 12)], false));
    }

    #[test]
    fn bodies_beyond_the_size_limit_wait_in_their_order() {
        let (mut waiting, _callers) = queued(&[(1, BYTES_MAX - 1), (2, 2), (2, 1), (3, 1)]);
        assert_eq!(take(&mut waiting), (vec![(1, BYTES_MAX - 1)], true));
        assert_eq!(take(&mut waiting), (vec![(2, 2), (3, 1)], false));
        assert_eq!(take(&mut waiting), (vec![(2, 1)], false));
    }

    #[test]
    fn only_many_nodes_in_one_period_delay_the_next_entry() {
        let now = Instant::now();
        let mut pace = Pace::new(now);
        let many: Vec<(u128, usize)> = (0..).zip([1; BUSY_NODES]).collect();
        let (few, last) = many.split_at(BUSY_NODES - 1);
        assert!((0..100).all(|_| pace.note(now, &queued(few).0).is_none()));
        assert_eq!(pace.note(now + PERIOD / 2, &queued(last).0), Some(now + PERIOD));
        assert_eq!(pace.note(now + PERIOD, &queued(&many).0), Some(now + 2 * PERIOD));
        assert_eq!(pace.note(now + 2 * PERIOD, &queued(few).0), None);
    }

    #[test]
    fn withheld_bodies_get_their_refusals_at_their_own_positions() {
        let report = |node| Body::Report { node: NodeId(node), epoch: 1, statuses: Vec::new() };
        let refusal = |node: u128| Refusal::Denied(node.to_string());
        let mut body = Body::Batch([1, 2, 3, 4, 5].map(report).into());
        let withheld =
            Withheld::take(&mut body, |body| body.batched_node().filter(|n| n.0 % 2 == 1).map(|n| refusal(n.0)));
        assert_eq!(body, Body::Batch([2, 4].map(report).into()));
        let mut results = vec![Ok(Answer::Epoch(2)), Ok(Answer::Epoch(4))];
        withheld.complete(&mut results);
        assert_eq!(
            results,
            [Err(refusal(1)), Ok(Answer::Epoch(2)), Err(refusal(3)), Ok(Answer::Epoch(4)), Err(refusal(5))]
        );
    }
}
