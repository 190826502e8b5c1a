//! Asks the managers for tasks of the sleeping services whose requests this node's edge holds.

use futures::StreamExt as _;
use rswarm_edge::Processes;
use rswarm_types::ServiceId;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::limits::{WAKE_TIMEOUT, WAKES_AT_ONCE};
use crate::worker::Worker;

/// Runs until the future is dropped.
pub async fn keep(worker: Worker, mut processes: watch::Receiver<Processes>) {
    loop {
        let wakes = processes.borrow_and_update().wakes();
        let passing = wakes.for_each_concurrent(WAKES_AT_ONCE, |services| pass(worker.clone(), services));
        // A question that is cancelled here, or that fails, is not lost: the edge repeats it while requests wait.
        tokio::select! {
            () = passing => return,
            changed = processes.changed() => if changed.is_err() { return },
        }
    }
}

async fn pass(worker: Worker, services: Vec<ServiceId>) {
    let asking = async {
        let mut news = worker.inner.shared.news.subscribe();
        let manager = news.wait_for(|news| news.connected.is_some()).await.ok().and_then(|news| news.connected);
        worker.inner.link.wake(manager.ok_or("the worker is stopping")?, services).await
    };
    let answer: Result<(), String> =
        timeout(WAKE_TIMEOUT, asking).await.unwrap_or_else(|_| Err("no manager answers".into()));
    if let Err(error) = answer {
        tracing::warn!(error, "cannot wake a service; retrying");
    }
}
