//! Configures the gossip in netd, and applies the information from it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use rswarm_types::cluster::GossipKeys;
use rswarm_types::examination::GossipState;
use tokio::sync::watch;

use super::{Overlay, OverlayError, State};
use crate::{mute, silence};
use rswarm_netd::{GossipTable, GossipView};

impl Overlay {
    /// Sets the keys for gossip.
    pub async fn set_gossip_keys(&self, keys: GossipKeys) {
        let mut state = self.inner.state.lock().await;
        (state.keys, state.told) = (keys, None);
        self.tell_gossip(&mut state).await;
    }

    /// Withdraws an endpoint of this node on all nodes, because its container has stopped.
    pub async fn withdraw(&self, task: TaskId) {
        if let Err(error) = self.inner.netd.withdraw(task).await {
            tracing::warn!(task.id = %task, error = OverlayError::from(error).report(), "cannot withdraw an endpoint");
        }
    }

    /// Lets an endpoint of this node get connections again, if it is withdrawn.
    ///
    /// # Errors
    /// If it stays withdrawn.
    pub async fn restore(&self, task: TaskId) -> Result<(), OverlayError> {
        let is_withdrawn = self.gossip().borrow().withdrawn.iter().any(|own| own.task == task);
        if is_withdrawn { Ok(self.inner.netd.restore(task).await?) } else { Ok(()) }
    }

    /// Returns the dead nodes and withdrawn endpoints known from gossip.
    pub fn gossip(&self) -> watch::Receiver<GossipView> {
        self.inner.gossip.clone()
    }

    /// Returns the ready tasks in these orders that are dead or withdrawn according to gossip.
    pub fn muted(&self, assignments: &Assignments) -> BTreeSet<TaskId> {
        mute::muted(assignments, &self.inner.gossip.borrow())
    }

    /// Returns these orders without the endpoints on nodes that have been down for so long that their connections must end.
    pub fn without_overdue(&self, assignments: &Arc<Assignments>) -> Arc<Assignments> {
        silence::without(assignments, &self.inner.overdue.borrow())
    }

    /// Sends the list of members to netd, if it has changed. After an error, the next orders try again.
    pub(super) async fn tell_gossip(&self, state: &mut State) {
        let ordered = Arc::clone(&state.ordered);
        let kept = mute::kept(&ordered, &self.inner.gossip.borrow());
        // An older netd refuses `keep_withdrawals`, and gets the whole table.
        if let Some((told, _)) = state.told.take().filter(|(_, last)| mute::has_same_members(last, &ordered))
            && (told.kept == kept || self.inner.netd.keep_withdrawals(kept.clone()).await.is_ok())
        {
            state.told = Some((GossipTable { kept, ..told }, ordered));
            return;
        }
        let Some(table) = mute::table(&ordered, &state.keys, self.inner.address, kept) else { return };
        match self.inner.netd.gossip(&table).await {
            Ok(()) => state.told = Some((table, ordered)),
            Err(error) => {
                tracing::warn!(
                    error = OverlayError::from(error).report(),
                    "cannot update the members of gossip; retrying with the next orders"
                );
            }
        }
    }

    /// Applies dead nodes and withdrawn endpoints continuously, until an error occurs.
    pub(super) async fn follow_gossip(&self) -> Result<std::convert::Infallible, OverlayError> {
        let mut gossip = self.inner.gossip.clone();
        let mut peers = self.inner.peers.subscribe();
        loop {
            gossip.borrow_and_update();
            let mut state = self.lock().await;
            let next = state.silence.next(Instant::now());
            let is_overdue = state.overdue() != *self.inner.overdue.borrow();
            let muted = mute::muted(&state.ordered, &self.inner.gossip.borrow());
            if (muted != state.muted || is_overdue) && state.shell.facts.is_some() {
                tracing::info!(tasks = muted.len(), "updated the endpoints that gossip reports as unavailable");
                let sandboxes = state.shell.sandboxes.clone();
                self.converge_muted(state, &sandboxes).await?;
                continue;
            }
            drop(state);
            // Cancel safe: all branches only wait.
            tokio::select! {
                changed = gossip.changed() => changed.map_err(|_| OverlayError::Ended)?,
                changed = peers.changed() => changed.map_err(|_| OverlayError::Ended)?,
                () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now).into()), if next.is_some() => {}
            }
        }
    }

    /// Returns this node's view of other nodes.
    pub fn gossip_state(&self) -> GossipState {
        let view = self.inner.gossip.borrow();
        GossipState { is_running: view.is_running, dead: view.dead.clone() }
    }
}
