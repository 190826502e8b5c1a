//! Answers requests from peers.

use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendError, VoteRequest};
use openraft::storage::Snapshot;

use crate::Runtime;
use crate::applier::{EngineSnapshot, SnapshotData, blocking};
use crate::handle::{Raft, lock};
use crate::member::MemberId;
use crate::snapshot::{Chunk, Received};
use crate::types::{TypeConfig, Vote};
use crate::wire::{Answer, Appended, Ballot, Refusal, Request};

impl Raft {
    /// Handles a peer's message, and returns the answer to send back. There is always an answer, even if it is only a
    /// refusal.
    ///
    /// The caller must have verified the peer's identity, and that it may talk to raft members.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message may have taken effect.
    pub fn handle(&self, message: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            let here = self.inner.config.identity();
            match Request::decode(message, here) {
                Ok((from, request)) => {
                    let answer = self.answer(request).await;
                    answer.unwrap_or_else(Answer::Refused).encode(here, from)
                }
                Err(refusal) => Answer::Refused(refusal).encode(here, MemberId(0)),
            }
        })
    }

    async fn answer(&self, request: Request) -> Result<Answer, Refusal> {
        if let Some(reason) = self.stopped() {
            return Err(Refusal::Stopped(reason));
        }
        let engine = &self.inner.engine;
        match request {
            Request::Append(request) => {
                let result = engine.append_entries(request).await.map_err(|error| self.refusal(error))?;
                Ok(Answer::Append(match result {
                    Ok(_) => Appended::All,
                    Err(AppendError::Conflict { .. }) => Appended::Conflict,
                    Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
                }))
            }
            Request::Vote(ballot) => {
                engine.vote(self.vote_request(ballot)).await.map(Answer::Vote).map_err(|error| self.refusal(error))
            }
            Request::PreVote(ballot) => {
                engine.pre_vote(self.vote_request(ballot)).await.map(Answer::Vote).map_err(|error| self.refusal(error))
            }
            Request::Snapshot { vote, chunk } => self.take_chunk(vote, chunk).await,
            Request::TransferLeader(request) => {
                let response = engine.handle_transfer_leader(request).await;
                response.map(Answer::TransferLeader).map_err(|fatal| self.fatal_refusal(&fatal))
            }
        }
    }

    /// Converts a ballot for the engine, which ignores a leader's lease only if that leader has asked for the election.
    ///
    /// The ballot does not name the leader. It is the leader of the term before the candidate's, and a term has only one.
    fn vote_request(&self, ballot: Ballot) -> VoteRequest<TypeConfig> {
        let Ballot { vote, last_log_id, is_transfer } = ballot;
        let ours = self.inner.engine.metrics().borrow_watched().vote;
        let has_asked =
            is_transfer && ours.committed && vote.leader_id.term.checked_sub(1) == Some(ours.leader_id.term);
        VoteRequest { vote, last_log_id, leadership_transfer_from: has_asked.then_some(ours) }
    }

    async fn take_chunk(&self, vote: Vote, chunk: Chunk) -> Result<Answer, Refusal> {
        let (ours, have) = {
            let metrics = self.inner.engine.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.snapshot)
        };
        if ours > vote {
            return Ok(Answer::Snapshot { vote: ours, next: None });
        }
        if have.is_some() && have >= chunk.meta.last_log_id {
            // This member already has this snapshot or a newer one. The sender has missed the answer.
            return Ok(Answer::Snapshot { vote, next: None });
        }
        let receiver = Arc::clone(&self.inner.receiver);
        let meta = chunk.meta.clone();
        let accepted = blocking(self.inner.config.writer, move || lock(&receiver).accept(&chunk));
        let received = accepted.await.flatten().map_err(|error| Refusal::NotStored(error.to_string()))?;
        match received {
            Received::Next(next) => Ok(Answer::Snapshot { vote, next: Some(next) }),
            Received::Whole(file) => {
                let snapshot = Snapshot { meta, snapshot: SnapshotData::Fresh(file) };
                let vote = self.install(vote, snapshot).await?;
                Ok(Answer::Snapshot { vote, next: None })
            }
        }
    }

    /// Installs a snapshot. The installation continues even if the sender stops waiting, because it will ask again.
    async fn install(&self, vote: Vote, snapshot: EngineSnapshot) -> Result<Vote, Refusal> {
        let (sender, installed) = oneshot::channel();
        let (engine, receiver) = (self.inner.engine.clone(), Arc::clone(&self.inner.receiver));
        let task = Runtime::spawn(async move {
            let response = engine.install_full_snapshot(vote, snapshot).await;
            lock(&receiver).installed();
            // An error means that the sender has stopped waiting.
            let _ = sender.send(response);
        });
        lock(&self.inner.installation).replace(task);
        match installed.await {
            Ok(Ok(response)) => Ok(response.vote),
            Ok(Err(fatal)) => Err(self.fatal_refusal(&fatal)),
            Err(_) => Err(Refusal::Stopped("the installation of the snapshot was interrupted".to_owned())),
        }
    }

    fn refusal(&self, error: RaftError<TypeConfig>) -> Refusal {
        match error {
            RaftError::Fatal(fatal) => self.fatal_refusal(&fatal),
            RaftError::APIError(never) => match never {},
        }
    }

    fn fatal_refusal(&self, fatal: &Fatal<TypeConfig>) -> Refusal {
        Refusal::Stopped(self.reason(fatal))
    }
}
