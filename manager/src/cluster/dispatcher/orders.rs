//! Drives the [`Catalog`]: one task follows the state for all sessions, and wakes those that have something to send.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_metrics::recorded::ORDERS;
use rswarm_store::{Changed, State};
use rswarm_types::NodeId;
use rswarm_types::delta::Digests;
use rswarm_types::limits::DRAIN_WAIT_MS;
use rswarm_types::session::Down;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Sessions;
use crate::cluster::changes::feed::Inbox;
use crate::cluster::consensus::Consensus;
use rswarm_reconcile::assign::{Catalog, ReaderId};

/// Number of messages about other nodes' rows that a manager sends without delay after a quiet time.
const BURST: u32 = 2_000;
/// Number of such messages per second after the burst.
const RATE: u32 = 500;
/// Maximum time for one message to each session, in seconds. A manager with many sessions exceeds `RATE` for this,
/// because a stopping task waits only for a limited time until other nodes have withdrawn it.
const ROUND_MAX_S: u32 = 4;
const _: () = assert!(2 * 1_000 * (ROUND_MAX_S as u64) < DRAIN_WAIT_MS);
/// Time between two attempts while the budget is used up or a worker's queue is long.
const RETRY_PERIOD: Duration = Duration::from_millis(50);
/// For each this many sessions, the manager collects changes for one millisecond after it has handled some.
const SESSIONS_PER_PAUSE_MS: usize = 100;
/// Number of queued messages above which a worker gets no further orders. Its changes merge meanwhile.
const QUEUED_MAX: usize = 4;

/// The orders of all sessions with this manager. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Orders {
    shared: Arc<Mutex<Shared>>,
    /// Notified when a new session has taken changes from the inbox, which [`distribute`] would otherwise miss.
    followed: Arc<Notify>,
}

#[derive(Default)]
struct Shared {
    catalog: Catalog,
    inbox: Option<Arc<Inbox>>,
    wakers: BTreeMap<ReaderId, Arc<Notify>>,
}

/// The log index that the worker of each open session has applied, with the node and the epoch.
pub(super) struct Applied(Vec<(NodeId, u64, u64)>);

impl Applied {
    /// Returns 0 if the session is not open.
    pub fn of(&self, node: NodeId, epoch: u64) -> u64 {
        let rest = &self.0[self.0.partition_point(|(other, ..)| *other < node)..];
        let mut of_node = rest.iter().take_while(|(other, ..)| *other == node);
        of_node.find(|(_, other, _)| *other == epoch).map_or(0, |(.., index)| *index)
    }
}

impl Orders {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn applied(&self) -> Applied {
        Applied(self.lock().catalog.all_applied())
    }
}

impl Shared {
    /// Updates the catalog to this manager's latest state. Returns the inbox of further changes.
    fn catch_up(&mut self, consensus: &Consensus, sessions: &Sessions) -> Arc<Inbox> {
        let is_first = self.inbox.is_none();
        let inbox = Arc::clone(self.inbox.get_or_insert_with(|| consensus.subscribe()));
        let (mut snapshot, changed) = consensus.take(&inbox);
        // The catalog keeps this copy while the next entries are applied.
        snapshot.state = snapshot.state.without_logs();
        let changed = if is_first { Changed::everything(&snapshot.state) } else { changed };
        let has_new_stop = snapshot.state.last_stop() > self.catalog.snapshot().log_id.index;
        self.catalog.follow(snapshot.applied(), &changed);
        if has_new_stop {
            // The leader waits for the nodes that the stop does not concern too.
            sessions.urgent.notify_one();
        }
        inbox
    }

    fn wake(&self, id: ReaderId) {
        if let Some(waker) = self.wakers.get(&id) {
            waker.notify_one();
        }
    }
}

/// Follows the state for all sessions until the manager stops.
pub async fn distribute(consensus: Consensus, sessions: Sessions, stop: CancellationToken) {
    let mut settled = sessions.settled();
    let mut budget = Budget { left: BURST.into(), at: Instant::now() };
    loop {
        let (inbox, count, has_paced) = {
            let latest = settled.borrow_and_update().clone();
            let mut shared = sessions.orders.lock();
            let inbox = shared.catch_up(&consensus, &sessions);
            shared.catalog.settle(latest);
            for id in shared.catalog.take_urgent() {
                shared.wake(id);
            }
            budget.refill(Instant::now(), shared.wakers.len());
            while budget.left >= 1.0
                && let Some(id) = shared.catalog.take_paced()
            {
                budget.left -= 1.0;
                shared.wake(id);
            }
            (inbox, shared.wakers.len(), shared.catalog.has_paced())
        };
        if count >= SESSIONS_PER_PAUSE_MS {
            sleep(Duration::from_millis((count / SESSIONS_PER_PAUSE_MS) as u64)).await;
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = inbox.filled() => {}
            Ok(()) = settled.changed() => {}
            () = sessions.orders.followed.notified() => {}
            () = sleep(RETRY_PERIOD), if has_paced => {}
        }
    }
}

/// The number of paced messages that the manager may send.
struct Budget {
    left: f64,
    at: Instant,
}

impl Budget {
    fn refill(&mut self, now: Instant, sessions: usize) {
        let rate = f64::from(RATE).max(sessions as f64 / f64::from(ROUND_MAX_S));
        self.left = (self.left + rate * now.duration_since(self.at).as_secs_f64()).min(BURST.into());
        self.at = now;
    }
}

/// One session's access to its orders.
pub(super) struct Subscription {
    sessions: Sessions,
    id: ReaderId,
    node: NodeId,
    epoch: u64,
    waker: Arc<Notify>,
    is_woken: bool,
}

impl Subscription {
    /// Subscribes a session that is already in this manager's state. `known` are the worker's digests.
    pub fn open(consensus: &Consensus, sessions: &Sessions, node: NodeId, epoch: u64, known: Digests) -> Self {
        let waker = Arc::new(Notify::new());
        let mut shared = sessions.orders.lock();
        // The first orders must not be older than the session, or than the worker's last ones.
        shared.catch_up(consensus, sessions);
        sessions.orders.followed.notify_one();
        let id = shared.catalog.open(node, epoch, known);
        shared.wakers.insert(id, Arc::clone(&waker));
        Self { sessions: sessions.clone(), id, node, epoch, waker, is_woken: false }
    }

    /// Waits until the session should call [`Self::take`], and its queue is short.
    ///
    /// # Cancel safety
    /// If the call is cancelled, the next one continues.
    pub async fn due(&mut self, queue: &mpsc::Sender<Down>) {
        if !self.is_woken {
            self.waker.notified().await;
            self.is_woken = true;
        }
        while queue.max_capacity() - queue.capacity() > QUEUED_MAX {
            sleep(RETRY_PERIOD).await;
        }
        self.is_woken = false;
    }

    /// Returns the messages that bring the worker up to date, and the state from which they were computed.
    pub fn take(&self) -> (State, Vec<Down>) {
        let mut shared = self.sessions.orders.lock();
        let state = shared.catalog.snapshot().state.clone();
        let (settled, orders) = (shared.catalog.take_settled(self.id), shared.catalog.take(self.id));
        self.note_applied(shared);
        let orders = orders.map(|orders| {
            ORDERS.count(orders.shared.iter().map(|bytes| bytes.len()).sum());
            Down::Orders(Box::new(orders))
        });
        (state, settled.map(Down::Settled).into_iter().chain(orders).collect())
    }

    /// Records that the worker has applied its orders up to this log index.
    pub fn confirm(&self, index: u64) {
        let mut shared = self.sessions.orders.lock();
        shared.catalog.confirm(self.id, index);
        self.note_applied(shared);
    }

    /// Releases the lock first, so that nobody holds it together with the lock of the sessions.
    fn note_applied(&self, shared: MutexGuard<'_, Shared>) {
        let (applied, last_stop) = (shared.catalog.applied(self.id), shared.catalog.snapshot().state.last_stop());
        drop(shared);
        self.sessions.applied(self.node, self.epoch, applied, last_stop);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut shared = self.sessions.orders.lock();
        shared.catalog.close(self.id);
        shared.wakers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_grows_with_time_up_to_a_burst_and_reaches_all_sessions_in_one_round() {
        let after = |seconds: u64, sessions| {
            let at = Instant::now();
            let mut budget = Budget { left: 0.0, at };
            budget.refill(at + Duration::from_secs(seconds), sessions);
            budget.left as u32
        };
        assert_eq!([after(1, 100), after(60, 100), after(1, 5_000)], [RATE, BURST, 5_000 / ROUND_MAX_S]);
    }

    #[test]
    fn progress_counts_only_for_its_own_session() {
        let applied = Applied(vec![(NodeId(1), 3, 10), (NodeId(2), 4, 11), (NodeId(2), 6, 12), (NodeId(4), 5, 13)]);
        let sessions = [(1, 3), (2, 6), (2, 5), (3, 5), (5, 5)];
        assert_eq!(sessions.map(|(node, epoch)| applied.of(NodeId(node), epoch)), [10, 12, 0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_with_a_long_queue_waits_and_does_not_lose_its_turn() {
        let (sessions, waker) = (Sessions::default(), Arc::new(Notify::new()));
        let (node, id) = (NodeId(1), sessions.orders.lock().catalog.open(NodeId(1), 1, Digests::default()));
        waker.notify_one();
        let mut subscription = Subscription { sessions, id, node, epoch: 1, waker, is_woken: false };
        let (queue, mut queued) = mpsc::channel(16);
        (0..=QUEUED_MAX).for_each(|_| queue.try_send(Down::Reported { number: 1 }).unwrap());
        let limit = Duration::from_secs(1);
        assert!(tokio::time::timeout(limit, subscription.due(&queue)).await.is_err());
        queued.recv().await.unwrap();
        assert!(tokio::time::timeout(limit, subscription.due(&queue)).await.is_ok());
        assert!(tokio::time::timeout(limit, subscription.due(&queue)).await.is_err(), "nobody has woken it again");
    }
}
