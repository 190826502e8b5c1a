//! The door for old data: raises a cluster from below the [`FLOOR`] to this release's level, in one jump.
//!
//! Below the floor, a manager replays its log, votes and follows, but [`Consensus`] neither leads, reads nor proposes.
//! So no reconciler runs, no node gets a session and no client gets an answer. The jump is an entry of the log, because
//! only an election decides which of the last entries count.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use rswarm_raft::{MemberId, Raft};
use rswarm_store::State;
use rswarm_types::command::{Body, Caller, Command};
use rswarm_types::level::{FLOOR, version_of};
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::{NodeId, RequestId, TimestampMs};

use crate::cluster::consensus::Consensus;
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::consensus::machine::encode;

/// Maximum time to write a snapshot. A large state on a slow disk needs a while.
pub(crate) const SNAPSHOT_WITHIN: Duration = Duration::from_secs(60);
/// Time between two rounds of questions to the other managers.
const ROUND_PERIOD: Duration = Duration::from_millis(200);
/// Maximum time for another manager's answer, also from a far site.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for the commit of a jump. The next round proposes it again.
const JUMP_TIMEOUT: Duration = Duration::from_secs(10);

/// The voters' last answers about the jump, kept by a manager below the floor. Clones share the answers.
#[derive(Clone, Debug, Default)]
pub struct Door(Arc<Mutex<Voters>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Voters {
    /// The voters that can jump.
    ready: Vec<MemberId>,
    /// Names of the voters that cannot jump: they run an older release, are held at its level, or do not answer.
    missing: BTreeMap<MemberId, String>,
    /// Set if a missing voter has reported that the whole cluster is below the floor. Without that report, this
    /// manager may just lag behind a leader with the previous release, and must keep following that leader.
    is_cluster_old: bool,
}

impl Voters {
    fn has_majority(&self) -> bool {
        self.ready.len() > self.missing.len()
    }
}

impl Door {
    fn voters(&self) -> MutexGuard<'_, Voters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the error for clients and workers if the state is below the floor.
    pub fn refusal(&self, state: &State) -> Option<String> {
        if state.level() >= FLOOR {
            return None;
        }
        let text = format!("the cluster is upgrading from feature level {}; containers keep running", state.level());
        let voters = self.voters();
        if voters.has_majority() || voters.missing.is_empty() {
            return Some(text);
        }
        Some(format!(
            "{text}\n       a majority of the managers must run rswarm {}, unlocked and without --feature-level; missing: {}\n       \
             if they are lost permanently: rswarm init --force-new-cluster",
            version_of(FEATURE_LEVEL),
            Vec::from_iter(voters.missing.values().map(String::as_str)).join(", ")
        ))
    }

    /// Returns whether to ignore a manager's Raft messages, because it cannot jump. A leader with an older release
    /// would never propose the jump, and would replace the tasks of all upgraded nodes.
    pub fn shuts_out(&self, state: &State, node: NodeId) -> bool {
        state.level() < FLOOR
            && state.node(node).is_some_and(|node| {
                let voters = self.voters();
                let is_missing = voters.missing.contains_key(&MemberId(node.membership.member.0));
                is_missing && (voters.has_majority() || voters.is_cluster_old)
            })
    }
}

/// Returns the level that a manager with this state jumps to; 0 if it does not jump. `own_level` is the
/// daemon's feature level.
///
/// A jump only to the floor is impossible, because the previous release would apply it as a usual raise.
pub fn jumps_to(state: &State, own_level: u32) -> u32 {
    let may_be_old = state.level() < FLOOR || state.cluster().is_none();
    if may_be_old && own_level == FEATURE_LEVEL { FEATURE_LEVEL } else { 0 }
}

/// Returns the command that brings a state from below the floor to this release's level.
pub fn jump(state: &State, wall: TimestampMs) -> Command {
    let body = Body::RaiseLevel { level: FEATURE_LEVEL, open_names: Vec::new(), is_jump: true };
    let (at, request, caller) = (state.now(), RequestId::default(), Caller::default());
    Command { at, wall, request, caller, needs_level: body.needs_level(), asked: None, author: None, body }
}

/// Runs on every manager until its state has reached the floor.
pub async fn pass_door(consensus: Consensus, raft: Raft, peers: GrpcPeers, own_level: u32) {
    let mut current = consensus.watch();
    if current.wait_for(|snapshot| snapshot.state.cluster().is_some()).await.is_err() {
        return;
    }
    while consensus.is_below_floor() {
        let voters = ask_voters(&consensus, &peers, own_level).await;
        let may_jump = voters.has_majority() && voters.ready.contains(&consensus.member());
        if std::mem::replace(&mut *consensus.door().voters(), voters.clone()) != voters
            && let Some(reason) = consensus.peek(|snapshot| consensus.door().refusal(&snapshot.state))
        {
            tracing::info!(reason, "this manager serves nobody yet");
        }
        let snapshot = consensus.local();
        // A leader knows the level only after it has applied the first entry of its term.
        if may_jump && raft.leads_in() == Some(snapshot.led_by) && snapshot.state.level() < FLOOR {
            tracing::info!(from = snapshot.state.level(), to = FEATURE_LEVEL, "raising the feature level in one jump");
            let proposal = raft.propose(encode(&jump(&snapshot.state, consensus.wall())));
            match tokio::time::timeout(JUMP_TIMEOUT, proposal).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => tracing::warn!(%error, "cannot raise the feature level"),
                Err(error) => tracing::warn!(%error, "cannot raise the feature level"),
            }
        }
        // A timeout starts the next round.
        let _ = tokio::time::timeout(ROUND_PERIOD, current.wait_for(|now| now.state.level() >= FLOOR)).await;
    }
    // Without a snapshot, each start would replay the old entries, and begin below the floor again.
    if consensus.peek(|snapshot| snapshot.has_passed_floor)
        && let Err(error) = raft.snapshot_now(SNAPSHOT_WITHIN).await
    {
        tracing::warn!(%error, "cannot take a snapshot after the upgrade");
    }
}

async fn ask_voters(consensus: &Consensus, peers: &GrpcPeers, own_level: u32) -> Voters {
    let answers = consensus.engine().status().voters.into_iter().map(async |(member, address)| {
        if member == consensus.member() {
            return (member, address, own_level == FEATURE_LEVEL, None);
        }
        let reply = peers.ready(member, &address, ASK_TIMEOUT).await.filter(|reply| reply.is_ready);
        let can_jump = reply.as_ref().is_some_and(|reply| reply.jumps_to == FEATURE_LEVEL);
        let asks = reply.is_some() && !can_jump && own_level == FEATURE_LEVEL;
        let level = if asks { peers.cluster_level(&address, ASK_TIMEOUT).await } else { None };
        (member, address, can_jump, level)
    });
    let (mut voters, mut highest) = (Voters::default(), None);
    for (member, address, can_jump, level) in join_all(answers).await {
        highest = highest.max(level);
        if can_jump {
            voters.ready.push(member);
        } else {
            voters.missing.insert(member, consensus.name_of(member).unwrap_or(address));
        }
    }
    // Managers that are shut out may lose their majority, and cannot answer then.
    voters.is_cluster_old = highest.map_or_else(|| consensus.door().voters().is_cluster_old, |level| level < FLOOR);
    voters
}
