//! Answers a worker's heartbeats and requests for leases, and ends its session when the supervisor says so. This runs
//! beside the rest of the session, which may wait for the leader or for the connection. That wait must not make either
//! side seem silent, or let a lease expire.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::limits::FAVOURED_SIZE_FACTOR_MAX;
use rswarm_types::session::{CloseReason, Down, Up};
use tokio::sync::{mpsc, watch};

use super::Sessions;
use super::door::RETRY_AFTER_MIN;
use super::session::{End, node_of_session};
use super::supervise::Dismissal;
use crate::cluster::consensus::Consensus;
use rswarm_reconcile::volumes::steps;

/// Returns the size factor of a session.
pub fn size_factor(state: &State, is_favoured: bool) -> u32 {
    if is_favoured { state.size_factor().min(FAVOURED_SIZE_FACTOR_MAX) } else { state.size_factor() }
}

pub struct Listener<'a> {
    pub consensus: &'a Consensus,
    pub sessions: &'a Sessions,
    pub node: NodeId,
    pub epoch: u64,
    /// Whether the node is a manager or owns volumes with a lease.
    pub is_favoured: AtomicBool,
    pub down: mpsc::Sender<Down>,
}

impl Listener<'_> {
    /// Passes the messages that it does not answer from `up` to `rest`. Returns when the session must end.
    pub async fn run(self, up: mpsc::Receiver<Up>, rest: mpsc::Sender<Up>) -> Option<End> {
        let (ask, asked) = watch::channel(Duration::ZERO);
        let listening = async {
            self.listen(up, rest, &ask).await;
            // The session ends when it has handled the remaining messages.
            std::future::pending::<Option<End>>().await
        };
        tokio::select! {
            biased;
            end = listening => end,
            end = self.until_dismissed() => end,
            end = self.renew_leases(asked) => end,
        }
    }

    fn is_favoured(&self) -> bool {
        self.is_favoured.load(Ordering::Relaxed)
    }

    async fn listen(&self, mut up: mpsc::Receiver<Up>, rest: mpsc::Sender<Up>, ask: &watch::Sender<Duration>) {
        while let Some(message) = up.recv().await {
            self.sessions.heard(self.node, self.epoch);
            if let Up::AskLeases { uptime } = message {
                self.is_favoured.store(true, Ordering::Relaxed);
                ask.send_replace(uptime);
            } else if matches!(message, Up::Heartbeat) {
                self.answer();
            } else if rest.send(message).await.is_err() {
                return;
            }
        }
    }

    /// Answers the latest request for leases. `asked` has the node's uptime in it. Returns when the session must end.
    async fn renew_leases(&self, mut asked: watch::Receiver<Duration>) -> Option<End> {
        loop {
            asked.changed().await.ok()?;
            let uptime = *asked.borrow_and_update();
            // A read with a majority sees every `Revoke` that was committed before the worker asked.
            let leases = match self.sessions.read.latest(self.consensus).await {
                Ok(snapshot) => match node_of_session(&snapshot.state, self.node, self.epoch) {
                    Ok(_) => steps::leases(&snapshot.state, self.node),
                    Err(end) => return end,
                },
                Err(error) => {
                    tracing::warn!(node.id = %self.node, %error, "cannot renew the leases of a node's volumes");
                    continue;
                }
            };
            self.down.send(Down::Leases { uptime, leases }).await.ok()?;
        }
    }

    fn answer(&self) {
        let size_factor = self.consensus.peek(|snapshot| size_factor(&snapshot.state, self.is_favoured()));
        // If the queue is full, the messages in it are the answer.
        let _ = self.down.try_send(Down::Heartbeat { size_factor });
    }

    async fn until_dismissed(&self) -> Option<End> {
        let mut contact = self.sessions.contact.subscribe();
        // If a newer session has replaced this one, the channel is closed, and the new epoch ends this session.
        let mut dismissal = watch::channel(None).1;
        self.sessions.update(self.node, self.epoch, |kept| dismissal = kept.dismissal.subscribe());
        loop {
            if contact.borrow_and_update().is_too_old(self.is_favoured()) {
                return Some(End(CloseReason::Stale, "this manager has no contact with a leader".into()));
            }
            let why = tokio::select! {
                biased;
                Ok(()) = dismissal.changed() => *dismissal.borrow_and_update(),
                // `sessions` has the sender, so this cannot fail.
                _ = contact.changed() => None,
            };
            match why {
                Some(Dismissal::Silent) => return None,
                Some(Dismissal::Move) if !self.is_favoured() => {
                    let message = "this manager has more than its share of the sessions".to_owned();
                    let closed = Down::Closed { reason: CloseReason::Stale, message, retry_after: RETRY_AFTER_MIN };
                    if self.down.try_send(closed).is_ok() {
                        return None;
                    }
                }
                Some(Dismissal::Move) | None => {}
            }
        }
    }
}
