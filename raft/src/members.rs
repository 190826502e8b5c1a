//! Changes the members of a raft cluster, one at a time. Only the leader can do this.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{AsyncRuntime, BasicNode, ChangeMembers};

use crate::Runtime;
use crate::handle::{Raft, leader};
use crate::limits::{CHANGE_RETRY_MS, CHANGE_WAIT_MS};
use crate::member::{LogPosition, MemberId};
use crate::pace::slowness;
use crate::status::{Lack, Status};
use crate::types::position;

/// The reason why a membership change failed, or may have failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This member is not the leader. Nothing changed.
    #[error("this manager is not the leader")]
    NotLeader {
        /// The current leader's id and address, if known.
        leader: Option<(MemberId, String)>,
    },
    /// Another change is in progress, or the leader has just been elected. Nothing changed; try again.
    #[error("another membership change is in progress")]
    InProgress,
    /// There is no member with this id. Nothing changed.
    #[error("there is no member {0}")]
    Unknown(MemberId),
    /// The learner must catch up, or answer, before it gets a vote. Nothing changed.
    #[error("member {member} cannot get a vote yet: {lack}")]
    Behind {
        member: MemberId,
        /// The condition that the learner does not meet.
        lack: Lack,
    },
    /// The last voter cannot be removed. Nothing changed.
    #[error("member {0} is the only voter")]
    LastVoter(MemberId),
    /// The member has not answered recently, so it cannot become the leader. Nothing changed.
    #[error("member {0} does not answer")]
    Silent(MemberId),
    /// The change took too long, but may still happen.
    #[error("not done within {0:?}")]
    Late(Duration),
    /// The change may or may not happen. The leader's status shows the result.
    #[error("the outcome is unknown: {0}")]
    Uncertain(String),
    /// The member has stopped. Nothing changed.
    #[error("raft has stopped on this manager: {0}")]
    Stopped(String),
}

impl Raft {
    /// Adds a learner, which receives the log but does not vote. Other members reach it at `address`.
    ///
    /// Like all changes, this waits until a majority has committed it. The caller must set a timeout.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn add_learner(&self, member: MemberId, address: String) -> BoxFuture<'_, Result<LogPosition, ChangeError>> {
        Box::pin(async move {
            let node = BTreeMap::from([(member.0, BasicNode { addr: address })]);
            self.change(ChangeMembers::AddNodes(node), true).await
        })
    }

    /// Connects to the member at this address from now on, even if the membership contains another one.
    pub fn reach(&self, member: MemberId, address: String) {
        let status = self.status();
        let listed = status.voters.get(&member).or_else(|| status.learners.get(&member));
        self.inner.moved.note(member, listed, address);
    }

    /// Returns the current addresses of all members that have moved.
    pub fn moved(&self) -> Vec<String> {
        self.inner.moved.all()
    }

    /// Changes a member's address in the membership, for all members.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn move_member(&self, member: MemberId, address: String) -> BoxFuture<'_, Result<LogPosition, ChangeError>> {
        Box::pin(async move {
            let status = self.leading()?;
            if !status.voters.contains_key(&member) && !status.learners.contains_key(&member) {
                return Err(ChangeError::Unknown(member));
            }
            // Use the new address now: committing the change may need an answer from this member.
            self.reach(member, address.clone());
            let node = BTreeMap::from([(member.0, BasicNode { addr: address })]);
            // openraft warns that `SetNodes` can split the cluster if two members share an address. Here, this cannot
            // happen, because each message names its receiver.
            self.change(ChangeMembers::SetNodes(node), true).await
        })
    }

    /// Waits until a learner can get a vote. See [`Status::lacks`].
    ///
    /// # Errors
    /// Returns an error if this takes longer than `within`, or if this member is no longer the leader.
    pub fn wait_caught_up(&self, member: MemberId, within: Duration) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let mut watch = self.watch();
            let caught_up = watch.until(|status| !status.is_leader() || status.lacks(member).is_none());
            match Runtime::timeout(within, caught_up).await {
                Ok(Some(status)) if status.is_leader() => Ok(()),
                Ok(Some(status)) => Err(ChangeError::NotLeader { leader: status.leader }),
                Ok(None) => Err(ChangeError::Stopped(self.stopped().unwrap_or_default())),
                Err(_) => Err(ChangeError::Late(within)),
            }
        })
    }

    /// Gives a learner a vote. It must have caught up, because commits may have to wait for it.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn promote_to_voter(&self, member: MemberId) -> BoxFuture<'_, Result<LogPosition, ChangeError>> {
        Box::pin(async move {
            let status = self.leading()?;
            if !status.voters.contains_key(&member) {
                if !status.learners.contains_key(&member) {
                    return Err(ChangeError::Unknown(member));
                }
                if let Some(lack) = status.lacks(member) {
                    return Err(ChangeError::Behind { member, lack });
                }
            }
            self.change(ChangeMembers::AddVoterIds(BTreeSet::from([member.0])), true).await
        })
    }

    /// Removes a voter or learner. Check with [`Status::can_lose`] first whether the remaining voters still have a
    /// reachable majority. A leader that removes itself stays the leader until the change is committed.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn remove_member(&self, member: MemberId) -> BoxFuture<'_, Result<LogPosition, ChangeError>> {
        Box::pin(async move {
            let status = self.leading()?;
            let ids = BTreeSet::from([member.0]);
            if status.voters.contains_key(&member) {
                if status.voters.len() == 1 {
                    return Err(ChangeError::LastVoter(member));
                }
                return self.change(ChangeMembers::RemoveVoters(ids), false).await;
            }
            if status.learners.contains_key(&member) {
                return self.change(ChangeMembers::RemoveNodes(ids), true).await;
            }
            Err(ChangeError::Unknown(member))
        })
    }

    /// Completes a change of the voters that a former leader has left unfinished. Does nothing if there is none.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn settle_membership(&self) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            if self.leading()?.changing {
                self.change_raw(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await?;
            }
            Ok(())
        })
    }

    /// Makes another voter the leader, and waits until it is. No proposals are accepted in the meantime. If the voter
    /// fails, the members elect another leader.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn transfer_leader(&self, to: MemberId, within: Duration) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let status = self.leading()?;
            if !status.voters.contains_key(&to) {
                return Err(ChangeError::Unknown(to));
            }
            if to == status.member {
                return Ok(());
            }
            let contact_ms = status.progress.get(&to).and_then(|progress| progress.contact_ms);
            if contact_ms.is_none_or(|ms| ms > self.inner.config.election_max_ms.saturating_mul(slowness().into())) {
                return Err(ChangeError::Silent(to));
            }
            if let Err(fatal) = self.inner.engine.trigger().transfer_leader(to.0).await {
                return Err(ChangeError::Stopped(self.reason(&fatal)));
            }
            let mut watch = self.watch();
            let led = |status: &Status| status.leader.as_ref().is_some_and(|(id, _)| *id != status.member);
            match Runtime::timeout(within, watch.until(led)).await {
                Ok(Some(status)) if status.leader.as_ref().is_some_and(|(id, _)| *id == to) => Ok(()),
                Ok(Some(status)) => Err(ChangeError::NotLeader { leader: status.leader }),
                Ok(None) => Err(ChangeError::Stopped(self.stopped().unwrap_or_default())),
                Err(_) => Err(ChangeError::Late(within)),
            }
        })
    }

    fn leading(&self) -> Result<Status, ChangeError> {
        let status = self.status();
        if let Some(reason) = self.stopped() {
            return Err(ChangeError::Stopped(reason));
        }
        if status.is_leader() { Ok(status) } else { Err(ChangeError::NotLeader { leader: status.leader }) }
    }

    async fn change(&self, change: ChangeMembers<u64, BasicNode>, retain: bool) -> Result<LogPosition, ChangeError> {
        for _ in 0..CHANGE_WAIT_MS / CHANGE_RETRY_MS {
            let settled = self.settle_membership().await;
            let changed = match settled {
                Ok(()) => self.change_raw(change.clone(), retain).await,
                Err(error) => Err(error),
            };
            if changed != Err(ChangeError::InProgress) {
                return changed;
            }
            Runtime::sleep(Duration::from_millis(CHANGE_RETRY_MS)).await;
        }
        Err(ChangeError::InProgress)
    }

    async fn change_raw(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        retain: bool,
    ) -> Result<LogPosition, ChangeError> {
        let error = match self.inner.engine.change_membership(change, retain).await {
            Ok(done) => return Ok(position(&done.log_id)),
            Err(RaftError::Fatal(fatal)) => return Err(ChangeError::Uncertain(self.reason(&fatal))),
            Err(RaftError::APIError(error)) => error,
        };
        Err(match error {
            ClientWriteError::ForwardToLeader(forward) => ChangeError::NotLeader { leader: leader(forward) },
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => ChangeError::InProgress,
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(missing)) => {
                ChangeError::Unknown(MemberId(missing.node_id))
            }
            other => ChangeError::Uncertain(other.to_string()),
        })
    }
}
