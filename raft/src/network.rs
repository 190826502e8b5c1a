//! Sends openraft's requests to peers over a [`Transport`].

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::async_runtime::Select2;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, BasicNode, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};

use crate::Runtime;
use crate::applier::{EngineSnapshot, SnapshotData};
use crate::config::Config;
use crate::limits::{SLOWEST_BYTES_PER_MS, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_POLL_MS};
use crate::member::MemberId;
use crate::merge::merged;
use crate::moved::Moved;
use crate::pace::stretch;
use crate::snapshot::Chunk;
use crate::transport::{Transport, TransportError};
use crate::types::{TypeConfig, Vote};
use crate::wire::{Answer, Appended, Request};

/// Creates the links to peers.
pub(crate) struct Network {
    pub config: Arc<Config>,
    pub transport: Arc<dyn Transport>,
    pub moved: Arc<Moved>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Link {
        Link {
            config: Arc::clone(&self.config),
            transport: Arc::clone(&self.transport),
            peer: MemberId(target),
            listed: node.addr.clone(),
            moved: Arc::clone(&self.moved),
            sends_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Link {
        Link { sends_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// The link to one peer.
pub(crate) struct Link {
    config: Arc<Config>,
    transport: Arc<dyn Transport>,
    peer: MemberId,
    /// The peer's address in the membership.
    listed: String,
    moved: Arc<Moved>,
    sends_heartbeats: bool,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

impl Link {
    async fn call(&self, request: Request, action: RPCTypes, ttl: Duration) -> Rpc<Answer> {
        let here = self.config.identity();
        let message = request.encode(here, self.peer);
        // Free the memory of a large request while waiting for the answer.
        drop(request);
        let ttl = ttl + transfer_time(message.len());
        let address = self.moved.address(self.peer, &self.listed);
        let call = self.transport.call(self.peer, &address, message, stretch(ttl));
        let answer = match Runtime::timeout(ttl, call).await {
            Err(_) | Ok(Err(TransportError::Timeout { .. })) => return Err(self.late(action, ttl)),
            Ok(Err(error @ TransportError::Unreachable { .. })) => {
                return Err(RPCError::Unreachable(Unreachable::new(&error)));
            }
            Ok(Ok(answer)) => answer,
        };
        match Answer::decode(answer, here, self.peer) {
            Ok(Answer::Refused(refusal)) | Err(refusal) => Err(RPCError::Unreachable(Unreachable::new(&refusal))),
            Ok(answer) => Ok(answer),
        }
    }

    fn late(&self, action: RPCTypes, timeout: Duration) -> RPCError<TypeConfig> {
        RPCError::Timeout(Timeout { action, id: self.config.member.0, target: self.peer.0, timeout })
    }

    /// Returns the error for an answer of the wrong kind.
    fn unexpected<T>(&self) -> Rpc<T> {
        let text = format!("unexpected answer from member {}", self.peer);
        Err(RPCError::Unreachable(Unreachable::from_string(text)))
    }

    async fn send_snapshot(&self, vote: Vote, meta: crate::types::SnapshotMeta, data: SnapshotData) -> Rpc<Vote> {
        let file = match &data {
            SnapshotData::Kept(file) => file.as_ref(),
            SnapshotData::Fresh(file) => file.as_ref(),
        };
        let mut offset = 0;
        loop {
            let data = file.read_at(offset, SNAPSHOT_CHUNK_BYTES);
            let data = data.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
            let chunk = Chunk { meta: meta.clone(), id: file.id, offset, data: data.into() };
            let request = Request::Snapshot { vote, chunk };
            let ttl = self.config.snapshot_chunk_timeout();
            match self.call(request, RPCTypes::InstallSnapshot, ttl).await? {
                Answer::Snapshot { vote: theirs, next: None } => return Ok(theirs),
                Answer::Snapshot { vote: theirs, .. } if theirs > vote => return Ok(theirs),
                Answer::Snapshot { next: Some(next), .. } if next <= file.id.bytes => {
                    if next == file.id.bytes {
                        Runtime::sleep(Duration::from_millis(SNAPSHOT_POLL_MS)).await;
                    }
                    offset = next;
                }
                _ => return self.unexpected(),
            }
        }
    }
}

/// Returns how much longer a message of this size may take than a short one.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / SLOWEST_BYTES_PER_MS)
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let (before, last) = (rpc.prev_log_id, rpc.last_log_id());
        // Do not use the engine's timeout, which is as short as a heartbeat. Peers answer only when the entries are
        // durable, and a peer with a busy processor must not count as unreachable.
        let call = self.call(Request::Append(rpc), RPCTypes::AppendEntries, self.config.append_timeout());
        let answer = if self.sends_heartbeats {
            // The engine sends no heartbeat while one is unanswered, so a long wait for a lost one would end the lease.
            let ttl = option.hard_ttl();
            Runtime::timeout(ttl, call).await.map_err(|_| self.late(RPCTypes::AppendEntries, ttl))??
        } else {
            call.await?
        };
        match (answer, before) {
            (Answer::Append(Appended::All), _) => Ok(Ok(last)),
            (Answer::Append(Appended::Conflict), Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Answer::Append(Appended::HigherVote(vote)), _) => Ok(Err(AppendError::HigherVote(vote))),
            _ => self.unexpected(),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, merged(requests), option)
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        match self.call(Request::Vote(rpc.into()), RPCTypes::Vote, option.hard_ttl()).await? {
            Answer::Vote(response) => Ok(response),
            _ => self.unexpected(),
        }
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        match self.call(Request::PreVote(rpc.into()), RPCTypes::PreVote, option.hard_ttl()).await? {
            Answer::Vote(response) => Ok(response),
            _ => self.unexpected(),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: EngineSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = pin!(self.send_snapshot(vote, snapshot.meta, snapshot.snapshot));
        match Runtime::select2(pin!(cancel), sending).await {
            Select2::First(closed) => Err(closed.into()),
            Select2::Second(sent) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        match self.call(Request::TransferLeader(req), RPCTypes::TransferLeader, option.hard_ttl()).await? {
            Answer::TransferLeader(response) => Ok(response),
            _ => self.unexpected(),
        }
    }
}
