//! The tasks of the leader: reconcile, detect dead nodes, change roles, rotate keys, start scheduled jobs, obtain
//! certificates and commit the time.

mod canaries;
pub(crate) mod copies;
mod passes;
pub(crate) mod removals;
mod roles;
mod scaling;

use std::time::Duration;

use futures::FutureExt as _;
use rswarm_raft::in_step;
use rswarm_store::Changed;
use rswarm_types::command::{Body, Change};
use rswarm_types::level;
use rswarm_types::limits::{BATCH_CHANGES_MAX, FEATURE_LEVEL, HEARTBEAT_PERIOD_MS, TICK_PERIOD_MS};
use rswarm_types::units::TimestampMs;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::aside::{aside, is_large};
use crate::cluster::changes::feed::Inbox;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::core::Core;
use crate::cluster::edge::keep_certificates;
use crate::cluster::liveness::{Liveness, missed_goodbyes};
use crate::cluster::trust::gossip_keys;
use crate::cluster::trust::root_change;
use rswarm_reconcile::floating;
use rswarm_reconcile::jobs::schedule;
use rswarm_reconcile::orchestrate::rebalance;
use rswarm_reconcile::volumes::steps;

/// Time between two checks of all nodes, times the size factor.
const HEALTH_PERIOD: Duration = Duration::from_millis(100);
/// If the leader wakes up later than planned by more than this, it was suspended. Nodes that seem silent are then not
/// to blame.
const OVERSLEPT: Duration = Duration::from_millis(1_000);
/// If the leader wakes up later than planned by more than this, it lacks CPU time. The delay does not count as silence
/// of the nodes.
const LATE: Duration = Duration::from_millis(HEARTBEAT_PERIOD_MS);
const _: () = assert!(LATE.as_millis() < OVERSLEPT.as_millis());
/// Time in which a large cluster collects changes of nodes, before all groups of volumes are checked again.
const VOLUMES_PAUSE: Duration = Duration::from_millis(100);
/// Time between two checks whether the rotation of the gossip keys continues.
const KEYS_PERIOD: Duration = Duration::from_secs(1);
/// Like `KEYS_PERIOD`, while the keys of a removed node are being replaced.
const KEYS_LOOK: Duration = Duration::from_millis(50);
/// Time between two checks whether a scheduled job is due, whether the feature level can be raised, and whether all
/// nodes have a certificate from a new root.
const ROUND_PERIOD: Duration = Duration::from_secs(1);
/// Time between two checks whether tasks can move to nodes that joined or came back.
const BALANCE_PERIOD: Duration = Duration::from_secs(10);
/// Number of tasks that adds another such period, because a check tries to move each of them.
const BALANCE_TASKS: usize = 10_000;
/// Maximum time between two checks of the nodes' roles. A changed manager causes a check immediately.
const ROLES_PERIOD: Duration = Duration::from_secs(1);
/// Like `ROLES_PERIOD`, while a role change is waiting, for example until a new manager has received the log.
const ROLES_LOOK: Duration = Duration::from_millis(50);

/// Starts the task that does the leader's work whenever this manager leads. It makes no decisions before the time
/// `rest` has passed.
pub fn start(core: &Core, rest: Duration) {
    core.tasks().spawn(lead(core.clone(), rest, core.stopping()).boxed());
}

async fn lead(core: Core, rest: Duration, stop: CancellationToken) {
    let (consensus, liveness) = (core.consensus.clone(), core.liveness.clone());
    let rested = Instant::now() + rest;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = until_leading(&consensus) => {}
        }
        let term = consensus.engine().status().term;
        tracing::info!(term, "became leader");
        let reign = async {
            // Read the state at once, because a manager's next session erases the record of its shutdown.
            set_node_states(&consensus, consensus.peek(|at| missed_goodbyes(&at.state))).await;
            tokio::time::sleep_until(rested).await;
            liveness.elected();
            reign(&core, term).await;
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = until_deposed(&consensus, term) => {}
            () = reign => {}
        }
        tracing::info!(term, "lost leadership");
    }
}

async fn until_leading(consensus: &Consensus) {
    let mut watch = consensus.watch();
    loop {
        let known = consensus.engine().leads_in();
        if consensus.leads() {
            return;
        }
        let applied = async {
            // A new leader waits until its first log entry is applied. Followers only wait for an election, because
            // every log entry would wake them otherwise.
            let is_gone = known.is_none() || watch.changed().await.is_err();
            if is_gone {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = consensus.engine().turned(known) => {}
            () = applied => {}
        }
    }
}

async fn until_deposed(consensus: &Consensus, term: u64) {
    consensus.engine().turned(Some(term)).await;
}

fn reigns(consensus: &Consensus, term: u64) -> bool {
    consensus.leads() && consensus.engine().leads_in() == Some(term)
}

async fn reign(core: &Core, term: u64) {
    let Core { consensus, liveness, .. } = core;
    tokio::join!(
        passes::reconcile(consensus, liveness, term),
        step_volumes(consensus, term),
        judge(consensus, liveness, term),
        move_roles(consensus, term),
        rotate_gossip_keys(consensus, term),
        go_round(consensus, liveness, term),
        even_out(consensus, term),
        canaries::try_out(core, term),
        scaling::follow_load(core, term),
        keep_time(consensus, term),
        keep_certificates(consensus),
    );
}

/// Takes the next step of each group of volumes as soon as it is possible, because tasks may be waiting for it.
async fn step_volumes(consensus: &Consensus, term: u64) {
    let inbox = consensus.subscribe_if(steps::Memory::is_concerned);
    let mut changed = Changed { cluster: true, ..Changed::default() };
    let mut memory = steps::Memory::default();
    while reigns(consensus, term) {
        let state = consensus.local().state;
        let changes = memory.decide(&state, &changed, consensus.now());
        let collects = state.size_factor() > 1 && !changed.nodes.is_empty();
        drop(state);
        for batch in changes.chunks(BATCH_CHANGES_MAX) {
            // The memory repeats a step that had no effect.
            commit(consensus, batch.to_vec()).await;
        }
        if collects {
            tokio::time::sleep(VOLUMES_PAUSE).await;
        }
        changed = tokio::select! {
            changed = inbox.changed() => changed,
            () = sleep_until(memory.wake_at(), consensus.now()) => Changed::default(),
        };
    }
}

/// Proposes changes. Returns whether they were applied.
async fn commit(consensus: &Consensus, changes: Vec<Change>) -> bool {
    match consensus.propose_own(Body::Reconcile(changes)).await {
        Ok(_) => true,
        Err(ProposeError::Refused(refusal)) => {
            tracing::error!(%refusal, "the state rejected changes of a reconciler");
            false
        }
        Err(error) => {
            tracing::warn!(%error, "cannot commit changes of a reconciler");
            false
        }
    }
}

async fn sleep_until(wake_at: Option<TimestampMs>, now: TimestampMs) {
    match wake_at {
        Some(at) => tokio::time::sleep(at.since(now).max(Duration::from_millis(1))).await,
        None => std::future::pending().await,
    }
}

async fn judge(consensus: &Consensus, liveness: &Liveness, term: u64) {
    let mut late = Duration::ZERO;
    while reigns(consensus, term) {
        // A leader that was suspended or that lost its majority could not hear the nodes, so their silence does not
        // count.
        if late > OVERSLEPT || !consensus.hears_leader() {
            liveness.was_deaf();
        } else if late > LATE {
            liveness.was_late(late);
        }
        let verdicts = liveness.verdicts(&consensus.local(), consensus.member(), consensus.now());
        set_node_states(consensus, verdicts).await;
        move_addresses(consensus).await;
        let period = HEALTH_PERIOD * consensus.peek(|snapshot| snapshot.state.size_factor());
        let (asleep, pause) = (Instant::now(), in_step(period));
        tokio::time::sleep(pause).await;
        late = asleep.elapsed().saturating_sub(pause);
    }
}

async fn set_node_states(consensus: &Consensus, verdicts: Vec<Body>) {
    let commits = verdicts.into_iter().map(|body| {
        if let Body::SetNodeState { node, state, message, .. } = &body {
            tracing::info!(node.id = %node, %state, message, "changing node state");
        }
        consensus.propose_collected(body)
    });
    if let Some(error) = futures::future::join_all(commits).await.into_iter().find_map(Result::err) {
        tracing::warn!(%error, "cannot commit node state");
    }
}

async fn move_addresses(consensus: &Consensus) {
    let commits = consensus.peek(|at| floating::moves(&at.state)).into_iter().map(|change| {
        tracing::info!(address = %change.address, node.id = ?change.to, "moving a floating address");
        consensus.propose_own(Body::Address(change))
    });
    if let Some(error) = futures::future::join_all(commits).await.into_iter().find_map(Result::err) {
        tracing::warn!(%error, "cannot move a floating address");
    }
}

async fn move_roles(consensus: &Consensus, term: u64) {
    let mut memory = roles::Memory::default();
    let news = consensus.subscribe_to_nodes();
    while reigns(consensus, term) {
        match roles::step(consensus, &mut memory).await {
            roles::Looked::Took => {}
            roles::Looked::Waits => tokio::time::sleep(ROLES_LOOK * consensus.peek(|at| at.state.size_factor())).await,
            roles::Looked::Idle => {
                let concerned = async {
                    loop {
                        let nodes = news.changed().await.nodes;
                        if consensus.peek(|at| nodes.iter().any(|id| roles::concerns(&at.state, *id))) {
                            return;
                        }
                    }
                };
                // A timeout is no error: some steps become due without a change.
                let _ = tokio::time::timeout(in_step(ROLES_PERIOD), concerned).await;
            }
        }
    }
}

async fn rotate_gossip_keys(consensus: &Consensus, term: u64) {
    let removals = consensus.subscribe_to_nodes();
    while reigns(consensus, term) {
        let (cluster, removed) = consensus.peek(|at| (at.state.cluster().cloned(), at.state.last_removal()));
        let now = consensus.now();
        let fresh = || consensus.environment().random();
        let step = cluster.and_then(|c| gossip_keys::next_step(&c.gossip, removed, now, fresh));
        if let Some(body) = step
            && let Err(error) = consensus.propose_own(body).await
        {
            tracing::warn!(%error, "cannot change the gossip keys");
        }
        let is_cutting = removed.is_some_and(|at| now.since(at) < KEYS_PERIOD * 2);
        tokio::select! {
            () = tokio::time::sleep(if is_cutting { KEYS_LOOK } else { in_step(KEYS_PERIOD) }) => {}
            _ = removals.changed() => {}
        }
    }
}

/// Performs periodic checks that do not depend on changes.
async fn go_round(consensus: &Consensus, liveness: &Liveness, term: u64) {
    let mut timetable = schedule::Timetable::default();
    let mut backups = rswarm_reconcile::volumes::backups::Timetable::default();
    let (stacks, mut answered) = (consensus.subscribe_if(|changed| !changed.stacks.is_empty()), None);
    while reigns(consensus, term) {
        raise_level(consensus).await;
        change_root(consensus).await;
        end_deploys(consensus, liveness).await;
        let wall = consensus.environment().wall();
        let mut changes = timetable.due(&consensus.local().state, wall);
        changes.extend(backups.due(&consensus.local().state, wall));
        if !changes.is_empty() {
            commit(consensus, changes).await;
        }
        tokio::select! {
            biased;
            () = backup_asked(consensus, &stacks, &mut answered) => {}
            () = tokio::time::sleep(in_step(ROUND_PERIOD)) => {}
        }
    }
}

/// Waits until a stack needs a save point, or has asked for a round of backups after the log index `answered`.
async fn backup_asked(consensus: &Consensus, stacks: &Inbox, answered: &mut Option<u64>) {
    loop {
        let (changed, state) = (stacks.changed().await, consensus.local().state);
        let changed = || changed.stacks.iter().filter_map(|name| state.stack(name));
        let asked = changed().filter_map(|stack| stack.round_asked).max();
        if asked > *answered || changed().any(|stack| stack.open_save_point().is_some()) {
            *answered = asked.max(*answered);
            return;
        }
    }
}

async fn raise_level(consensus: &Consensus) {
    let state = consensus.local().state;
    if state.level() >= FEATURE_LEVEL {
        return;
    }
    let level = level::common(state.nodes().map(AsRef::as_ref));
    if state.cluster().is_some() && level > state.level() {
        tracing::info!(level, "all nodes support this feature level; raising the cluster's level");
        if let Err(error) =
            consensus.propose_own(Body::RaiseLevel { level, open_names: Vec::new(), is_jump: false }).await
        {
            tracing::warn!(%error, "cannot raise the feature level");
        }
    }
}

async fn end_deploys(consensus: &Consensus, liveness: &Liveness) {
    let verdicts = rswarm_reconcile::deploy_watch::ended(&consensus.local().state, consensus.now());
    for body in verdicts {
        if let Body::EndDeploy { stack, number, failure, .. } = &body {
            // On a silent node, a task may have failed without a report.
            let state = consensus.local().state;
            let tasks = state.services_labelled_with_stack(stack).flat_map(|own| state.tasks_of_service(own.id));
            let mut nodes = tasks.filter(|task| task.is_live()).filter_map(|task| state.node(task.node?));
            if failure.is_empty() && nodes.any(|node| !node.is_lost() && !liveness.hears(&state, node.id)) {
                continue;
            }
            tracing::info!(stack, number, failure, "ending a watched deploy");
        }
        if let Err(error) = consensus.propose_own(body).await {
            tracing::warn!(%error, "cannot commit the result of a deploy");
        }
    }
}

async fn change_root(consensus: &Consensus) {
    if let Some(body) = root_change::next_step(&consensus.local().state, || consensus.environment().random()) {
        tracing::info!("all nodes have a certificate of the new root; replacing the old root");
        if let Err(error) = consensus.propose_own(body).await {
            tracing::warn!(%error, "cannot change the root certificate");
        }
    }
}

/// Moves tasks to nodes that joined or came back, if the cluster's settings or the sites of their ports ask for it.
async fn even_out(consensus: &Consensus, term: u64) {
    while reigns(consensus, term) {
        let periods = 1 + consensus.peek(|at| at.state.task_count()) / BALANCE_TASKS;
        tokio::time::sleep(in_step(BALANCE_PERIOD.saturating_mul(u32::try_from(periods).unwrap_or(u32::MAX)))).await;
        let (state, now) = (consensus.local().state, consensus.now());
        let changes = aside(is_large(&state), move || rebalance::due(&state, now)).await;
        if !changes.is_empty() && reigns(consensus, term) {
            commit(consensus, changes).await;
        }
    }
}

/// Commits the cluster time if no other entry does, so that timers continue correctly after a leader change.
async fn keep_time(consensus: &Consensus, term: u64) {
    while reigns(consensus, term) {
        tokio::time::sleep(Duration::from_millis(TICK_PERIOD_MS)).await;
        let applied = consensus.local().state.now();
        let idle = consensus.now().since(applied);
        if reigns(consensus, term) && idle >= Duration::from_millis(TICK_PERIOD_MS) {
            // Ignore errors, because the next round commits a newer time.
            let _ = consensus.propose_own(Body::Tick).await;
        }
    }
}

#[cfg(test)]
mod tests;
