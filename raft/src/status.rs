//! The status of a raft member, and its view of the others.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant, RaftMetrics, ServerState};

use crate::handle::{Engine, Raft};
use crate::limits::{PROMOTION_CONTACT_MS, PROMOTION_LAG};
use crate::member::{LogPosition, MemberId, keeps_quorum_without};
use crate::pace::stretch;
use crate::types::{TypeConfig, membership, position};

/// The current role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader: it handles all proposals and linearizable reads.
    Leader,
    /// A voter that is trying to become the leader.
    Candidate,
    /// A voter that follows a leader.
    Follower,
    /// A member without a vote: it was just added or removed, or its cluster does not exist yet.
    Learner,
    /// A member that was shut down, or has failed for good.
    Stopped,
}

/// A peer's progress, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The last entry that is known to be durable on the peer.
    pub matched: Option<LogPosition>,
    /// Time since the peer's last answer, in milliseconds.
    pub contact_ms: Option<u64>,
}

/// The status of a member at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub member: MemberId,
    /// The member's current term.
    pub term: u64,
    pub role: Role,
    /// The id and address of the current leader, if known.
    pub leader: Option<(MemberId, String)>,
    /// The index of the last entry in the member's log.
    pub last_log: Option<u64>,
    /// The last entry in this member's log that is known to be committed.
    pub committed: Option<LogPosition>,
    /// The last entry that the cluster is known to have committed. This member may not have it yet.
    pub known_commit: Option<LogPosition>,
    /// The last entry that the state machine has applied.
    pub applied: Option<LogPosition>,
    /// The last entry that the member's snapshot includes.
    pub snapshot: Option<LogPosition>,
    /// The last entry that was removed from the member's log.
    pub purged: Option<LogPosition>,
    /// The voters and their addresses. During a change, contains both the old and the new voters.
    pub voters: BTreeMap<MemberId, String>,
    /// The members without a vote, and their addresses.
    pub learners: BTreeMap<MemberId, String>,
    /// Whether a change of the voters is in progress.
    pub changing: bool,
    /// The index of the entry that contains the current membership.
    pub members_since: Option<u64>,
    /// Time since a majority last answered (on the leader), or since the leader's last message (on others), in
    /// milliseconds.
    pub contact_ms: Option<u64>,
    /// The progress of the other members. Empty unless this member is the leader.
    pub progress: BTreeMap<MemberId, Progress>,
    /// The error that stopped the member for good. Contains the file's path if the disk failed.
    pub fatal: Option<String>,
}

impl Status {
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns whether the cluster keeps a majority without the voter `removed`. Only voters that have answered within
    /// `within_ms` count.
    ///
    /// Returns false if this member is not the leader, because only the leader knows who answers.
    pub fn can_lose(&self, removed: MemberId, within_ms: u64) -> bool {
        let recent = |id: MemberId| {
            let contact = self.progress.get(&id).and_then(|progress| progress.contact_ms);
            id == self.member || contact.is_some_and(|ms| ms <= within_ms)
        };
        self.is_leader() && keeps_quorum_without(&self.voters, recent, removed)
    }
}

/// The reason why a learner cannot get a vote yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lack {
    /// The learner lacks log entries.
    #[error("it has only {has} of {of} log entries")]
    Entries {
        /// Number of entries that the learner has.
        has: u64,
        /// Number of entries in the leader's log.
        of: u64,
    },
    /// The learner does not answer.
    #[error("it does not answer")]
    Contact,
}

impl Status {
    /// Returns why a member cannot get a vote yet, from the leader's view; `None` if it can.
    ///
    /// The member must answer, have all entries from before it was added, and lack only a few newer ones. Otherwise,
    /// commits would have to wait for it.
    pub fn lacks(&self, member: MemberId) -> Option<Lack> {
        let progress = self.progress.get(&member);
        if member == self.member || progress.is_some_and(|progress| self.is_caught_up(progress)) {
            return None;
        }
        let matched = progress.and_then(|progress| progress.matched);
        let (has, of) = (matched.map_or(0, |matched| matched.index + 1), self.last_log.map_or(0, |last| last + 1));
        let answers = progress.and_then(|progress| progress.contact_ms).is_some_and(|ms| ms <= PROMOTION_CONTACT_MS);
        Some(if answers { Lack::Entries { has, of } } else { Lack::Contact })
    }

    fn is_caught_up(&self, progress: &Progress) -> bool {
        let Some(matched) = progress.matched else { return false };
        let behind = self.last_log.unwrap_or(0).saturating_sub(matched.index);
        let had = self.members_since.is_none_or(|since| matched.index >= since);
        had && behind <= PROMOTION_LAG && progress.contact_ms.is_some_and(|ms| ms <= PROMOTION_CONTACT_MS)
    }
}

impl Raft {
    /// Returns the current status. Cheap, and never waits.
    pub fn status(&self) -> Status {
        let metrics = self.inner.engine.metrics();
        let metrics = metrics.borrow_watched();
        self.status_of(&metrics)
    }

    /// Returns the term in which this member is the leader; `None` if it is not. Cheaper than a whole [`Status`].
    pub fn leads_in(&self) -> Option<u64> {
        let metrics = self.inner.engine.metrics();
        self.leads_by(&metrics.borrow_watched())
    }

    fn leads_by(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<u64> {
        let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
        (leads && self.fatal(None).is_none()).then_some(metrics.current_term)
    }

    /// Waits until [`Self::leads_in`] differs from `known`. If the member has ended and was not the leader, waits
    /// forever.
    pub fn turned(&self, known: Option<u64>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Watch only the server metrics. The leader's full metrics change with every heartbeat.
            let mut server = self.inner.engine.server_metrics();
            let leads = |now: &RaftServerMetrics<TypeConfig>| {
                // An engine that has panicked keeps its last state in the server metrics.
                (now.state == ServerState::Leader && self.stopped().is_none()).then_some(now.vote.leader_id.term)
            };
            while leads(&server.borrow_watched()) == known {
                if known.is_none() {
                    until_own_vote(&self.inner.engine).await;
                }
                if server.changed().await.is_err() {
                    self.has_ended();
                    if known.is_none() {
                        std::future::pending::<()>().await;
                    }
                    return;
                }
            }
        })
    }

    /// Returns a watch that reports changes of [`Self::status`] from now on.
    pub fn watch(&self) -> StatusWatch {
        let mut metrics = self.inner.engine.metrics();
        // The engine's new receiver reports the current value as a change, so skip it.
        let _ = metrics.changed().now_or_never();
        StatusWatch { metrics, raft: self.clone() }
    }

    fn status_of(&self, metrics: &RaftMetrics<TypeConfig>) -> Status {
        let members = membership(metrics.membership_config.membership());
        let address = |id: &MemberId| members.voters.get(id).or_else(|| members.learners.get(id)).cloned();
        let fatal = self.fatal(metrics.running_state.as_ref().err());
        let stopped = self.stopped_by(metrics).is_some();
        let role = match metrics.state {
            _ if stopped => Role::Stopped,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        // Convert to real time, because the engine's clock may run more slowly.
        let elapsed = |elapsed: std::time::Duration| u64::try_from(stretch(elapsed).as_millis()).unwrap_or(u64::MAX);
        let contact_ms = match role {
            Role::Leader => metrics.last_quorum_acked.as_ref().map(|acked| elapsed(acked.elapsed())),
            _ => metrics.last_leader_contact.as_ref().map(|heard| elapsed(heard.elapsed())),
        };
        let mut progress = BTreeMap::new();
        for (id, matched) in metrics.replication.iter().flatten().filter(|_| role == Role::Leader) {
            let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(id)).and_then(Option::as_ref);
            let contact_ms = heard.map(|heard| elapsed(heard.elapsed()));
            progress.insert(MemberId(*id), Progress { matched: matched.as_ref().map(position), contact_ms });
        }
        let leader = metrics.current_leader.map(MemberId).filter(|_| !stopped);
        Status {
            member: MemberId(metrics.id),
            term: metrics.current_term,
            role,
            leader: leader.map(|id| (id, address(&id).unwrap_or_default())),
            last_log: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(position),
            known_commit: metrics.cluster_committed.as_ref().map(position),
            applied: metrics.last_applied.as_ref().map(position),
            snapshot: metrics.snapshot.as_ref().map(position),
            purged: metrics.purged.as_ref().map(position),
            changing: members.changing,
            members_since: metrics.membership_config.log_id().as_ref().map(|id| id.index),
            contact_ms,
            progress,
            fatal,
            voters: members.voters,
            learners: members.learners,
        }
    }
}

/// Waits until this member has voted for itself, or until the engine has ended.
///
/// No member becomes the leader without this vote. Waiting for the server metrics instead would wake up a follower for
/// each message from its leader.
pub(crate) async fn until_own_vote(engine: &Engine) {
    let (id, mut votes) = (*engine.node_id(), engine.watch_vote_progress());
    // An error means that the engine has ended.
    let _ = votes.wait_until(|vote| vote.is_some_and(|vote| vote.leader_id.voted_for == id)).await;
}

/// Waits for changes of a [`Status`].
pub struct StatusWatch {
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    raft: Raft,
}

impl StatusWatch {
    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// Waits for the next change. Returns `None` once the member has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the next call reports the change.
    pub fn changed(&mut self) -> BoxFuture<'_, Option<Status>> {
        Box::pin(async move {
            self.metrics.changed().await.ok()?;
            Some(self.raft.status())
        })
    }

    /// Waits until `wanted` returns true for the status. Returns `None` if the member ends first.
    ///
    /// # Cancel safety
    /// The future can be dropped, and the function called again.
    pub async fn until(&mut self, wanted: impl Fn(&Status) -> bool + Send) -> Option<Status> {
        let mut status = self.raft.status();
        while !wanted(&status) {
            if status.role == Role::Stopped {
                return None;
            }
            status = self.changed().await?;
        }
        Some(status)
    }
}
