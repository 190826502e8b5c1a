//! Waits for changes of other programs that must be repaired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Disturbance, Overlay, OverlayError, blocking};

/// Time in which consecutive changes of other programs count as one, for example when a firewall starts.
pub(super) const DEBOUNCE: Duration = Duration::from_millis(50);

impl Overlay {
    /// Waits for a change that [`Overlay::repair`] must fix.
    ///
    /// # Errors
    ///
    /// If netd cannot be restarted, or the kernel's notifications cannot be read. Wait briefly and call `repair`.
    ///
    /// # Cancel safety
    ///
    /// `repair` checks the complete state, so nothing is missed.
    pub async fn watch(&self) -> Result<Disturbance, OverlayError> {
        // Cancel safe: the first two branches only wait, and the others continue where they stopped.
        let found = tokio::select! {
            reply = self.inner.netd.watch() => reply.map(|_| Disturbance::Netd).map_err(OverlayError::from),
            changed = self.foreign_change() => changed.map(|()| Disturbance::Ruleset),
            changed = self.foreign_routing() => changed.map(|()| Disturbance::Routing),
            ended = self.follow_gossip() => ended.map(|never| match never {}),
        };
        self.inner.is_disturbed.store(true, Ordering::Relaxed);
        found
    }

    async fn foreign_change(&self) -> Result<(), OverlayError> {
        loop {
            self.inner.changes.next().await.map_err(OverlayError::Listen)?;
            tokio::time::sleep(DEBOUNCE).await;
            self.inner.changes.drain().map_err(OverlayError::Listen)?;
            // Most notifications are caused by our own changes, so wait until a running `converge` has finished.
            let state = self.lock().await;
            if state.shell.facts.is_none() {
                continue;
            }
            let (_, is_ours) = blocking(state, |state| state.shell.is_ruleset_ours().map_err(Into::into)).await?;
            if !is_ours {
                return Ok(());
            }
        }
    }
}
