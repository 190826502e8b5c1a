//! Compresses full log files, and forwards logs to log servers.

use std::collections::btree_map::Entry;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{ContainerState, Inner, lock};
use crate::logs::{self, LogSource};
use crate::state::Order;

/// Interval between checks for full log files.
const PACK_PERIOD: Duration = Duration::from_secs(2);
/// Maximum time that the removal of a container waits for its last lines to be sent, as in Docker.
const SEND_WITHIN: Duration = Duration::from_secs(10);

/// State of a log that is forwarded to a server.
#[derive(Clone, Default)]
pub(super) struct Forwarding {
    /// Cancelled when the container is being removed. Forwarding then no longer waits for an unreachable server.
    is_leaving: CancellationToken,
    has_ended: CancellationToken,
}

impl Inner {
    /// Compresses the container's full log files until it exits.
    pub(super) fn pack(self: &Arc<Self>, order: &Order) {
        let id = order.plan.id.clone();
        if !order.plan.log.packs || !lock(&self.packed).insert(id.clone()) {
            // The container's logs are not compressed, or the task from its last run is still active and also handles
            // this run.
            return;
        }
        let inner = Arc::clone(self);
        let packing = async move {
            // Inode of the newest full file at the last compression.
            let mut packed = None;
            loop {
                if inner.stop.run_until_cancelled(tokio::time::sleep(PACK_PERIOD)).await.is_none() {
                    return;
                }
                let is_last = !matches!(inner.state_of(&id), Some(ContainerState::Running { .. }));
                let logs = inner.dir(&id).join("logs");
                let newest = std::fs::metadata(logs.join("1")).ok().map(|file| file.ino());
                if newest != packed {
                    packed = newest;
                    match crate::blocking(move || logs::pack(&logs)).await {
                        // After the container has exited, it may be removed at any time. Ignore errors then.
                        Ok(Err(error)) if !is_last => {
                            tracing::warn!(container.id = id, %error, "cannot compress a container's logs")
                        }
                        _ => {}
                    }
                }
                let mut all = lock(&inner.packed);
                if is_last && !matches!(inner.state_of(&id), Some(ContainerState::Running { .. })) {
                    all.remove(&id);
                    return;
                }
            }
        };
        self.tasks.spawn_on(packing, &self.executor);
    }

    /// Forwards a container's log to its server, if it has one, starting where forwarding last stopped. This includes
    /// the remaining lines of a container that has exited.
    pub(super) fn forward(self: &Arc<Self>, order: &Order) {
        let Some(plan) = order.plan.forward.clone() else { return };
        let (inner, id) = (Arc::clone(self), order.plan.id.clone());
        let own = Forwarding::default();
        match lock(&self.forwarded).entry(id.clone()) {
            // The task from the container's last run is still active and also handles this run.
            Entry::Occupied(_) => return,
            Entry::Vacant(free) => drop(free.insert(own.clone())),
        }
        let forwarding = async move {
            loop {
                let logs = inner.dir(&id).join("logs");
                let (ends, asked) = (Arc::clone(&inner), Arc::clone(&inner));
                let open = |source: LogSource| {
                    let source = LogSource { id: id.clone(), ..source };
                    let has_ended = move |id: &str| !matches!(ends.state_of(id), Some(ContainerState::Running { .. }));
                    logs::stream(vec![(source, logs.clone())], logs::Follow::InBatches, has_ended)
                };
                let wants = || !own.is_leaving.is_cancelled() && asked.state_of(&id).is_some();
                logs::forward(&plan, logs.clone(), open, wants, &inner.stop).await;
                let mut all = lock(&inner.forwarded);
                let is_running = matches!(inner.state_of(&id), Some(ContainerState::Running { .. }));
                if !is_running || inner.stop.is_cancelled() || own.is_leaving.is_cancelled() {
                    all.remove(&id);
                    own.has_ended.cancel();
                    return;
                }
            }
        };
        self.tasks.spawn_on(forwarding, &self.executor);
    }

    /// Waits until the whole log of an exited container has been sent, unless the server is unreachable.
    pub(super) async fn send_rest(&self, id: &str) {
        let Some(forwarding) = lock(&self.forwarded).get(id).cloned() else { return };
        if !matches!(self.state_of(id), Some(ContainerState::Running { .. })) {
            forwarding.is_leaving.cancel();
            let _ = tokio::time::timeout(SEND_WITHIN, forwarding.has_ended.cancelled()).await;
        }
    }
}
