//! Runs the passes of the reconcilers, and commits their plans.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use rswarm_raft::in_step;
use rswarm_types::backoff;
use rswarm_types::command::Change;
use rswarm_types::limits::BATCH_CHANGES_MAX;
use tokio::time::Instant;

use super::{commit, reigns, sleep_until};
use crate::cluster::aside::aside;
use crate::cluster::consensus::Consensus;
use crate::cluster::liveness::Liveness;
use rswarm_reconcile::orchestrate::{self, Memory, SWEEP_PAUSE, Scope};

/// Time before all objects are checked again after decisions could not be applied. It doubles with each failure.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of a plan's log entries that are under way at once. They share their flushes and messages, but a
/// user's change may have to wait for all of them.
const BATCHES_AT_ONCE: usize = 4;

/// Repeats orchestration, address allocation and scheduling whenever something has changed.
pub(super) async fn reconcile(consensus: &Consensus, liveness: &Liveness, term: u64) {
    let inbox = consensus.subscribe();
    let (mut memory, mut pause) = (Memory::paced(), RETRY_PAUSE);
    let mut sweep_at = Instant::now() + in_step(SWEEP_PAUSE);
    while reigns(consensus, term) {
        let (snapshot, changed) = consensus.take(&inbox);
        let (now, environment) = (consensus.now(), consensus.environment().clone());
        let (is_long, sweeps) = (memory.has_huge_service(), sweep_at <= Instant::now());
        memory.heard.iter_mut().for_each(|(node, is_heard)| *is_heard = liveness.hears(&snapshot.state, *node));
        // The pass drops the state: while a copy exists, every log entry has to copy the parts that it changes.
        let pass = move || {
            let sweep_pause = sweeps.then(|| memory.sweep(&snapshot.state));
            let mut fresh = || environment.random();
            let plan = orchestrate::reconcile(&snapshot.state, &Scope::Dirty(&changed), now, &mut fresh, &mut memory);
            (memory, plan, sweep_pause)
        };
        let (kept, plan, sweep_pause) = aside(is_long, pass).await;
        memory = kept;
        if let Some(sweep_pause) = sweep_pause {
            sweep_at = Instant::now() + in_step(sweep_pause);
        }
        if plan.changes.is_empty() {
            // The other duties of the leader run in the same task, and the inbox may never be empty.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                () = inbox.filled() => {}
                () = sleep_until(plan.wake_at, consensus.now()) => {}
                () = tokio::time::sleep_until(sweep_at) => {}
            }
        } else if commit_all(consensus, &plan.changes).await {
            pause = RETRY_PAUSE;
        } else {
            // The inbox will not report the objects of the changes that were lost. A new memory checks all objects.
            tokio::time::sleep(pause).await;
            (memory, pause) = (Memory::paced(), backoff::next(pause, SWEEP_PAUSE));
        }
    }
}

/// Proposes the changes in order, until one log entry fails. Returns whether all were applied.
async fn commit_all(consensus: &Consensus, mut changes: &[Change]) -> bool {
    // An entry may be applied although the one before it was lost. The state then drops what no longer fits, but it
    // cannot know that a volume should have got its owner before a task got a node.
    let has_volumes = changes.iter().any(|change| matches!(change, Change::Volume(_)));
    let at_once = if has_volumes { 1 } else { BATCHES_AT_ONCE };
    let (mut under_way, mut are_applied) = (FuturesOrdered::new(), true);
    loop {
        while are_applied && !changes.is_empty() && under_way.len() < at_once {
            let (batch, rest) = changes.split_at(batch_length(changes));
            under_way.push_back(commit(consensus, batch.to_vec()));
            changes = rest;
        }
        match under_way.next().await {
            Some(is_applied) => are_applied &= is_applied,
            None => return are_applied,
        }
    }
}

/// Returns the number of changes for the next log entry. A new task only gets its node in the entry that creates it, so
/// its three changes stay together.
fn batch_length(changes: &[Change]) -> usize {
    if changes.len() <= BATCH_CHANGES_MAX {
        return changes.len();
    }
    let creates = |at: &usize| matches!(changes[*at], Change::CreateTask(_));
    (BATCH_CHANGES_MAX - 2..=BATCH_CHANGES_MAX).rev().find(creates).unwrap_or(BATCH_CHANGES_MAX)
}

#[cfg(test)]
mod tests {
    use rswarm_store::Changed;
    use rswarm_types::TimestampMs;
    use rswarm_types::command::Body;
    use rswarm_types::task_state::TaskState;

    use super::*;
    use crate::harness::{Lab, replicated};

    #[test]
    fn no_log_entry_ends_between_the_creation_of_a_task_and_its_assignment() {
        let mut lab = Lab::new(2);
        let web = lab.create(50, replicated("web", 500));
        let (mut last, changed) = (1_000_u128, Changed::default());
        let mut ids = || {
            last += 1;
            last
        };
        let now = TimestampMs(lab.now);
        let plan = orchestrate::reconcile(&lab.state, &Scope::Dirty(&changed), now, &mut ids, &mut Memory::paced());
        let mut changes = plan.changes.as_slice();
        while !changes.is_empty() {
            let (batch, rest) = changes.split_at(batch_length(changes));
            assert!(batch.len() <= BATCH_CHANGES_MAX);
            lab.run(Body::Reconcile(batch.to_vec())).expect("never refused");
            changes = rest;
        }
        assert_eq!(lab.tasks(web).iter().filter(|task| task.status.state == TaskState::Assigned).count(), 500);
    }
}
