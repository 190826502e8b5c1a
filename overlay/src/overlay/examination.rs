//! Provides the network part of this node's examination for `rswarm doctor`.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::NodeId;
use rswarm_types::examination::{Echo, ExamineRequest, FastPathState, KernelDifference};
use rswarm_types::spec::firewall::Refusals;

use super::{Overlay, OverlayError, blocking};
use crate::desired::{callers, egress};
use crate::examine::{Answers, Checkup};
use crate::model::{NamespaceKey, names};
use rswarm_netd::limits::{EXAMINE_STEPS, EXAMINE_WINDOW};

/// Number of namespaces that are read at once. New orders wait for at most one such group.
const READ_AT_ONCE: usize = 25;
/// Pauses before differences are checked again. The kernel removes interfaces of stopped containers with a delay, which
/// is not a fault.
const LOOKS_AGAIN: [Duration; 3] =
    [Duration::from_millis(250), Duration::from_millis(500), Duration::from_millis(1_000)];

impl Overlay {
    /// Returns the differences of [`Overlay::checkup`] that persist for a while, and those that were repaired.
    ///
    /// # Errors
    ///
    /// Like [`Overlay::converge`].
    pub async fn lasting(&self, mut found: Vec<KernelDifference>) -> Result<Vec<KernelDifference>, OverlayError> {
        let is_over = |difference: &KernelDifference| difference.repaired_ms.is_some();
        for pause in LOOKS_AGAIN {
            if found.iter().all(is_over) {
                break;
            }
            tokio::time::sleep(pause).await;
            let mut later = self.checkup().await?.kernel;
            later.retain(|difference| is_over(difference) || found.contains(difference));
            found = later;
        }
        Ok(found)
    }

    /// Compares the complete kernel state with the desired state, without changing anything.
    ///
    /// # Errors
    ///
    /// Like [`Overlay::converge`].
    pub async fn checkup(&self) -> Result<Checkup, OverlayError> {
        let state = self.lock().await;
        if state.shell.facts.is_none() {
            return Ok(Checkup { kernel: state.repaired.recent(), ..Checkup::default() });
        }
        let (state, keys) = blocking(state, |state| state.shell.mounted()).await?;
        drop(state);
        for some in keys.chunks(READ_AT_ONCE) {
            let some = some.to_vec();
            blocking(self.lock().await, move |state| state.shell.read_again(&some)).await?;
        }
        let mut state = self.lock().await;
        let mut kernel = state.repaired.recent();
        // Make the next repair check everything, because the differences found here cause no further notification.
        state.settled = None;
        let (_, mut checkup) = blocking(state, |state| state.shell.checkup()).await?;
        kernel.append(&mut checkup.kernel);
        Ok(Checkup { kernel, ..checkup })
    }

    /// Like [`Self::checkup`], but trusts the last readings of the containers' networks, and has no questions for DNS.
    ///
    /// # Errors
    ///
    /// If the kernel's state cannot be read.
    pub async fn checkup_of_links(&self) -> Result<Checkup, OverlayError> {
        let state = self.lock().await;
        if state.shell.facts.is_none() {
            return Ok(Checkup::default());
        }
        let (_, checkup) = blocking(state, |state| state.shell.checkup()).await?;
        Ok(Checkup { questions: Vec::new(), ..checkup })
    }

    /// Returns the packets that `allow_from` and `egress` have refused, for each task with such a list.
    ///
    /// # Errors
    ///
    /// If the kernel does not return the host's rules.
    pub async fn refusals(&self) -> Result<Vec<Refusals>, OverlayError> {
        let (_, counts) = blocking(self.lock().await, |state| {
            let outgoing = state.shell.kernel.counted(NamespaceKey::Host, &names::egress_table())?;
            let listed =
                state.ordered.tasks.iter().filter(|task| !task.allow_from.is_empty() || !task.egress.is_empty());
            let count = |id: rswarm_types::TaskId| {
                // A task may have no sandbox yet, or no longer.
                let incoming = state.shell.kernel.counted(NamespaceKey::Sandbox(id), &names::callers_table()).ok()?;
                let counts = [incoming.get(callers::REFUSE), outgoing.get(&egress::chain_of(id))];
                let [incoming, outgoing] = counts.map(|count| count.copied().unwrap_or(0));
                Some(Refusals { task: id, incoming, outgoing })
            };
            Ok(listed.map(|task| task.id).filter_map(count).collect())
        })
        .await?;
        Ok(counts)
    }

    /// Returns how this node uses the fast path.
    pub async fn fast_path(&self) -> FastPathState {
        self.inner.state.lock().await.shell.fast_path()
    }

    /// Makes netd contact the peers in the request and all its tunnels. For tunnels in the kernel, the result shows who
    /// has a session, which can be up to three minutes old.
    ///
    /// # Errors
    ///
    /// If netd does not answer in time, or the kernel does not return the sessions.
    pub async fn call(&self, request: &ExamineRequest) -> Result<Answers, OverlayError> {
        let peers = self.inner.state.lock().await.ordered.peers.clone();
        let nodes = request.peers.iter().map(|peer| peer.node).collect();
        let (reached, met) = tokio::try_join!(async { Ok(self.inner.netd.examine(nodes).await?) }, self.call_kernel())?;
        let mut answers = Answers::new(&reached, &peers);
        answers.tunnels.extend(met);
        Ok(answers)
    }

    /// Waits until all peers of the kernel's tunnels have a session, or the time is up.
    async fn call_kernel(&self) -> Result<BTreeMap<NodeId, Echo>, OverlayError> {
        let deadline = tokio::time::Instant::now() + EXAMINE_WINDOW;
        let mut is_greeted = false;
        loop {
            let state = self.lock().await;
            let (_, met) = blocking(state, move |state| {
                if !is_greeted {
                    state.shell.greet_peers();
                }
                state.shell.sessions()
            })
            .await?;
            if met.values().all(|echo| echo.is_answered) || tokio::time::Instant::now() > deadline {
                return Ok(met);
            }
            is_greeted = true;
            tokio::time::sleep(EXAMINE_STEPS[1]).await;
        }
    }
}
