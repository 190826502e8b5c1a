//! Manages the workers' sessions with this manager.

mod call;
mod delay;
mod door;
mod entries;
mod examinations;
mod forward;
mod givers;
mod listener;
pub(crate) mod log_streams;
mod orders;
mod relay;
mod replies;
mod reporter;
mod session;
mod shared_read;
mod streams;
mod supervise;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_types::NodeId;
use rswarm_types::session::{Down, Leaving, Settled};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use crate::cluster::consensus::peers::SessionFact;
use door::Door;
use shared_read::SharedRead;
use supervise::{Contact, Dismissal};

pub use call::call;
pub use entries::{Entries, Entry};
pub use examinations::Examinations;
pub use forward::forward;
pub use givers::{Givers, Turn};
pub use orders::distribute;
pub use relay::relay;
pub use replies::{NoReply, Replies};
pub use session::{Arrival, copied, serve};
pub use streams::{Expected, Streams};
pub use supervise::supervise;

/// Maximum number of messages that wait to be sent to a worker.
pub const DOWN_QUEUE: usize = 64;
/// Maximum time to wait until a worker's queue has room for a request.
const PASS_TIMEOUT: Duration = Duration::from_secs(3);

/// A session with this manager that is open or was closed recently.
struct Kept {
    epoch: u64,
    boot_id: String,
    /// See [`rswarm_types::session::Open::dialled`].
    dialled: Option<IpAddr>,
    heard: Instant,
    dismissal: watch::Sender<Option<Dismissal>>,
    applied: u64,
    leaving: Option<Leaving>,
    /// Sends messages to the worker. `None` after the session has ended: as long as a sender exists, the worker does
    /// not notice the end.
    down: Option<mpsc::Sender<Down>>,
}

/// All sessions with this manager. Clones share them.
#[derive(Clone, Default)]
pub struct Sessions {
    table: Arc<Mutex<BTreeMap<NodeId, Kept>>>,
    orders: orders::Orders,
    /// Notified when the leader must learn about a change before the next regular report.
    urgent: Arc<Notify>,
    door: Door,
    /// The owners of volumes with leases do not wait behind the other workers, because their tasks would be stopped.
    owners_door: Door,
    read: SharedRead,
    contact: watch::Sender<Contact>,
    /// The cluster's feature level.
    level: watch::Sender<u32>,
    settled: watch::Sender<Settled>,
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Kept>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, node: NodeId, epoch: u64, boot_id: String, applied: u64, down: mpsc::Sender<Down>) {
        let dismissal = watch::Sender::default();
        let entry = Kept {
            epoch,
            boot_id,
            dialled: None,
            heard: Instant::now(),
            dismissal,
            applied,
            leaving: None,
            down: Some(down),
        };
        let mut table = self.lock();
        // The answers to two attempts of a node may arrive in any order.
        if table.get(&node).is_none_or(|kept| kept.epoch <= epoch) {
            table.insert(node, entry);
        }
        self.urgent.notify_one();
    }

    /// Changes a session's record, unless a newer session has replaced it.
    fn update(&self, node: NodeId, epoch: u64, change: impl FnOnce(&mut Kept)) {
        if let Some(entry) = self.lock().get_mut(&node).filter(|e| e.epoch == epoch) {
            change(entry);
        }
    }

    /// Returns the address of this manager that each open session has dialled.
    pub fn dialled(&self) -> Vec<(NodeId, Option<IpAddr>)> {
        self.lock().iter().filter(|(_, kept)| kept.down.is_some()).map(|(node, kept)| (*node, kept.dialled)).collect()
    }

    fn heard(&self, node: NodeId, epoch: u64) {
        self.update(node, epoch, |e| e.heard = Instant::now());
    }

    /// Records that the node's kernel has applied all changes up to `index`. The leader learns about this immediately
    /// if a stopping task may wait for it. `last_stop` is the log index of the last task stop.
    fn applied(&self, node: NodeId, epoch: u64, index: u64, last_stop: u64) {
        let mut is_awaited = false;
        self.update(node, epoch, |e| {
            is_awaited = e.applied < last_stop.min(index);
            e.applied = e.applied.max(index);
        });
        if is_awaited {
            self.urgent.notify_one();
        }
    }

    fn leaves(&self, node: NodeId, epoch: u64, leaving: Leaving) {
        self.update(node, epoch, |e| e.leaving = Some(leaving));
        self.urgent.notify_one();
    }

    fn close(&self, node: NodeId, epoch: u64) {
        self.update(node, epoch, |e| e.down = None);
        self.urgent.notify_one();
    }

    /// Returns whether another daemon with this node's identity has sent a message within `alive_ms`.
    fn is_alive_elsewhere(&self, node: NodeId, boot_id: &str, alive_ms: u128) -> bool {
        self.lock().get(&node).is_some_and(|e| {
            e.down.is_some() && e.leaving.is_none() && e.boot_id != boot_id && e.heard.elapsed().as_millis() < alive_ms
        })
    }

    /// Returns the state of all sessions, for the leader.
    pub fn facts(&self) -> Vec<SessionFact> {
        let applied = self.orders.applied();
        self.lock()
            .iter()
            .map(|(node, e)| SessionFact {
                node: *node,
                epoch: e.epoch,
                applied: e.applied.max(applied.of(*node, e.epoch)),
                silent_ms: u64::try_from(e.heard.elapsed().as_millis()).unwrap_or(u64::MAX),
                leaving: e.leaving,
                is_open: e.down.is_some(),
                is_waiting: false,
            })
            .collect()
    }

    /// Removes sessions that were closed long ago.
    fn sweep(&self, keep_ms: u128) {
        self.lock().retain(|_, e| e.down.is_some() || e.heard.elapsed().as_millis() < keep_ms);
    }

    /// Sends a message to a node, if its session is with this manager. Returns `false` if the queue is full.
    pub fn send(&self, node: NodeId, message: Down) -> bool {
        let down = self.lock().get(&node).and_then(|e| e.down.clone());
        down.is_some_and(|down| down.try_send(message).is_ok())
    }

    /// Like [`Sessions::send`], but waits if the queue is full.
    pub async fn pass(&self, node: NodeId, message: Down) -> bool {
        let down = self.lock().get(&node).and_then(|e| e.down.clone());
        let Some(down) = down else { return false };
        tokio::time::timeout(PASS_TIMEOUT, down.send(message)).await.is_ok_and(|sent| sent.is_ok())
    }

    /// Returns a receiver for the log indexes up to which the nodes have applied changes of endpoints. Stopping tasks
    /// wait for them.
    pub fn settled(&self) -> watch::Receiver<Settled> {
        self.settled.subscribe()
    }

    /// Sets the log indexes that [`Self::settled`] returns.
    pub fn set_settled(&self, settled: Settled) {
        self.settled.send_if_modified(|current| {
            let changed = *current != settled;
            *current = settled;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::error::TryRecvError;

    use super::*;

    #[tokio::test]
    async fn a_worker_sees_its_session_close_while_the_leader_still_gets_its_status() {
        let (sessions, node) = (Sessions::default(), NodeId(1));
        let (down, mut heard) = mpsc::channel(1);
        sessions.insert(node, 3, String::new(), 0, down);
        assert_eq!(heard.try_recv().unwrap_err(), TryRecvError::Empty);
        sessions.close(node, 3);
        assert_eq!(heard.try_recv().unwrap_err(), TryRecvError::Disconnected);
        assert_eq!(sessions.facts().iter().map(|fact| fact.is_open).collect::<Vec<_>>(), [false]);
    }
}
