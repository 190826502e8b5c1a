//! The interface to the consensus engine. The daemon and the simulator use it with different async runtimes.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rswarm_raft::{ChangeError, LogPosition, MemberId, ProposeError, Raft, ReadError, Status};

/// Maximum time for a planned change of the leader. It normally takes much less.
const TRANSFER: Duration = Duration::from_secs(1);

/// The operations of Raft that the manager needs.
pub trait Engine: Send + Sync + 'static {
    fn status(&self) -> Status;
    /// Returns the term in which this member is the leader. `None`: it is not the leader.
    fn leads_in(&self) -> Option<u64>;

    /// Waits until [`Engine::leads_in`] differs from `known`. Never returns if the engine has stopped, so callers must
    /// also wait for their own stop signal.
    fn turned(&self, known: Option<u64>) -> BoxFuture<'static, ()>;
    fn propose(&self, command: Bytes) -> BoxFuture<'static, Result<(LogPosition, Bytes), ProposeError>>;
    /// Returns the commit index after a majority has confirmed that this member is the leader.
    fn read_index(&self) -> BoxFuture<'static, Result<u64, ReadError>>;
    /// Handles a message from another member, and returns the reply.
    fn handle(&self, message: Bytes) -> BoxFuture<'static, Bytes>;
    fn add_learner(&self, id: MemberId, address: String) -> BoxFuture<'static, Result<(), ChangeError>>;
    /// Contacts a member at this address, even if the membership contains another one.
    fn reach(&self, id: MemberId, address: String);
    /// Returns the addresses that were passed to [`Engine::reach`].
    fn moved(&self) -> Vec<String>;
    /// Changes a member's address in the membership, so that all members use it.
    fn move_member(&self, id: MemberId, address: String) -> BoxFuture<'static, Result<(), ChangeError>>;
    /// Gives a learner a vote. The learner must have caught up with the log.
    fn promote(&self, id: MemberId) -> BoxFuture<'static, Result<(), ChangeError>>;
    fn remove(&self, id: MemberId) -> BoxFuture<'static, Result<(), ChangeError>>;
    fn transfer(&self, to: MemberId) -> BoxFuture<'static, Result<(), ChangeError>>;
    /// Reports that the leader's process has ended, so that the members can elect another leader immediately.
    fn leader_ended(&self, leader: MemberId) -> BoxFuture<'static, ()>;
    fn shutdown(&self) -> BoxFuture<'static, ()>;
}

impl Engine for Raft {
    fn status(&self) -> Status {
        Raft::status(self)
    }
    fn leads_in(&self) -> Option<u64> {
        Raft::leads_in(self)
    }
    fn turned(&self, known: Option<u64>) -> BoxFuture<'static, ()> {
        let raft = self.clone();
        Box::pin(async move { raft.turned(known).await })
    }
    fn propose(&self, command: Bytes) -> BoxFuture<'static, Result<(LogPosition, Bytes), ProposeError>> {
        let raft = self.clone();
        Box::pin(async move { raft.propose(command).await.map(|p| (p.at, p.answer)) })
    }
    fn read_index(&self) -> BoxFuture<'static, Result<u64, ReadError>> {
        let raft = self.clone();
        Box::pin(async move { raft.read_index().await.map(|at| at.index) })
    }
    fn handle(&self, message: Bytes) -> BoxFuture<'static, Bytes> {
        let raft = self.clone();
        Box::pin(async move { raft.handle(message).await })
    }
    fn add_learner(&self, id: MemberId, address: String) -> BoxFuture<'static, Result<(), ChangeError>> {
        let raft = self.clone();
        Box::pin(async move { raft.add_learner(id, address).await.map(drop) })
    }
    fn reach(&self, id: MemberId, address: String) {
        Raft::reach(self, id, address);
    }
    fn moved(&self) -> Vec<String> {
        Raft::moved(self)
    }
    fn move_member(&self, id: MemberId, address: String) -> BoxFuture<'static, Result<(), ChangeError>> {
        let raft = self.clone();
        Box::pin(async move { raft.move_member(id, address).await.map(drop) })
    }
    fn promote(&self, id: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        let raft = self.clone();
        Box::pin(async move { raft.promote_to_voter(id).await.map(drop) })
    }
    fn remove(&self, id: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        let raft = self.clone();
        Box::pin(async move { raft.remove_member(id).await.map(drop) })
    }
    fn transfer(&self, to: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        let raft = self.clone();
        Box::pin(async move { raft.transfer_leader(to, TRANSFER).await })
    }
    fn leader_ended(&self, leader: MemberId) -> BoxFuture<'static, ()> {
        let raft = self.clone();
        Box::pin(async move { raft.leader_ended(leader).await })
    }
    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let raft = self.clone();
        Box::pin(async move { raft.shutdown().await })
    }
}
