//! Calls between managers over mutual TLS.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use prost::Message as _;
use rswarm_api::pb::control_api_client::ControlApiClient;
use rswarm_api::pb::managers_client::ManagersClient;
use rswarm_api::tls::Credentials;
use rswarm_api::{Reason, Wire, pb};
use rswarm_raft::{MESSAGE_BYTES, MemberId, SLOWEST_BYTES_PER_MS, Transport, TransportError};
use rswarm_types::command::Command;
use rswarm_types::examination::ExamineRequest;
use rswarm_types::session::StreamRequest;
use rswarm_types::{NodeId, ServiceId};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::cluster::consensus::lost_peers::LostPeers;
use crate::cluster::consensus::peers::EXAMINE_TIMEOUT;
use crate::cluster::consensus::peers::{PeerError, Peers, Proposed, RelayAnswer, SessionFact};
use crate::cluster::consensus::raft_stream::Line;
use rswarm_review::diagnose::Standing;

/// Maximum size of a short message, in bytes. Longer messages use a separate connection, so that they do not delay
/// heartbeats and other short messages.
const SHORT_BYTES: usize = 16 * 1_024;
/// Usual time in which the kernel closes all sockets of an exiting process.
const CLOSED_WITHIN: Duration = Duration::from_millis(3);
/// Maximum time for a busy host to close the port of an exiting process, or to refuse a connection.
const GONE_TIMEOUT: Duration = Duration::from_secs(2);
const GONE_TRIES: u32 = 3;
/// Maximum time for a proposal. The disks of two managers may be slow.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const GIVE_WAY_TIMEOUT: Duration = Duration::from_secs(1);
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for another manager to pass a request to a worker. It is longer than the time for which that manager
/// waits for room in the worker's queue.
const PASS_TIMEOUT: Duration = Duration::from_secs(4);

/// Selects one of the two connections to a manager by the size of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Short,
    Long,
}

impl Lane {
    fn of(bytes: usize) -> Self {
        if bytes <= SHORT_BYTES { Self::Short } else { Self::Long }
    }
}

/// Connections to the other managers. Clones share them.
#[derive(Clone)]
pub struct GrpcPeers {
    /// Set in the simulator, whose nodes have no gRPC.
    pub nodes: Option<Arc<dyn super::peers::NodeCalls>>,
    credentials: Credentials,
    channels: Arc<Mutex<BTreeMap<(SocketAddr, Lane), Channel>>>,
    lines: Arc<Mutex<Lines>>,
    lost: Arc<Mutex<LostPeers>>,
}

/// The open streams for short Raft messages.
#[derive(Default)]
struct Lines {
    by_address: BTreeMap<SocketAddr, Line>,
    tasks: JoinSet<()>,
}

impl GrpcPeers {
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials, channels: Arc::default(), lines: Arc::default(), lost: Arc::default(), nodes: None }
    }

    /// Takes the further addresses of the other managers from the state.
    pub fn follow_sites(&self, state: &rswarm_store::State) {
        let Some(own) = state.node(self.credentials.identity().node) else { return };
        let managers: Vec<_> =
            state.manager_nodes().filter_map(|node| rswarm_reconcile::assign::peer(state, node)).collect();
        self.credentials.set_aliases(&rswarm_types::site::manager_aliases(&own.site, &managers));
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the message stream to a manager.
    fn line(&self, to: SocketAddr) -> Line {
        let Lines { by_address, tasks } = &mut *self.lines();
        while tasks.try_join_next().is_some() {}
        let line = by_address.entry(to).or_insert_with(|| Line::open(self.client(to), tasks));
        if line.is_over() {
            *line = Line::open(self.client(to), tasks);
        }
        line.clone()
    }

    /// Sends a Raft message and returns the reply.
    async fn raft(&self, to: SocketAddr, body: Bytes) -> Result<Bytes, tonic::Status> {
        if Lane::of(body.len()) == Lane::Short {
            return self.line(to).ask(body).await;
        }
        self.client_on(to, Lane::Long).raft(pb::RaftMessage { body }).await.map(|answer| answer.into_inner().body)
    }

    fn client(&self, to: SocketAddr) -> ManagersClient<Channel> {
        self.client_on(to, Lane::Short)
    }

    fn client_on(&self, to: SocketAddr, lane: Lane) -> ManagersClient<Channel> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let channel = channels.entry((to, lane)).or_insert_with(|| self.credentials.channel(to)).clone();
        let limit = MESSAGE_BYTES + 64 * 1_024;
        ManagersClient::new(channel).max_decoding_message_size(limit).max_encoding_message_size(limit)
    }

    /// Measures the response time of a manager. `None`: it did not reply within `patience`.
    pub async fn distance(&self, member: MemberId, address: &str, patience: Duration) -> Option<Duration> {
        let began = tokio::time::Instant::now();
        self.ready(member, address, patience).await.map(|_| began.elapsed())
    }

    /// Asks whether a manager's Raft member runs and can jump. `None`: the manager did not reply within `patience`.
    pub async fn ready(&self, member: MemberId, address: &str, patience: Duration) -> Option<pb::ReadyReply> {
        let mut client = self.client(address.parse().ok()?);
        let answer = tokio::time::timeout(patience, client.ready(pb::ReadyRequest { member: member.0 })).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// Asks a manager of any release for the cluster's current feature level. `None`: it did not tell within `patience`.
    pub async fn cluster_level(&self, address: &str, patience: Duration) -> Option<u32> {
        let mut client = ControlApiClient::new(self.credentials.channel(address.parse().ok()?));
        let answer = tokio::time::timeout(patience, client.get_cluster(pb::Empty {})).await;
        Some(answer.ok()?.ok()?.into_inner().feature_level)
    }

    /// Tells another manager to lock or unlock its disk, according to the cluster's settings.
    ///
    /// # Errors
    /// Returns the reason, for the user, if the manager has not done so within `patience`.
    pub async fn apply_autolock(&self, to: SocketAddr, patience: Duration) -> Result<(), String> {
        let mut client = ControlApiClient::new(self.credentials.channel(to));
        let asked = client.apply_autolock(pb::ApplyAutolockRequest { only_this: true });
        match tokio::time::timeout(patience, asked).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(reason(&status)),
            Err(_) => Err("does not answer".into()),
        }
    }

    /// Tells a manager of an earlier era where the current managers are. Errors are normal, because most of the
    /// addresses do not belong to such a manager.
    pub async fn give_way(&self, to: SocketAddr, managers: &[SocketAddr]) {
        let message = pb::GiveWayRequest { managers: managers.iter().map(ToString::to_string).collect() };
        let mut client = self.client(to);
        if let Err(error) = within(to, GIVE_WAY_TIMEOUT, client.give_way(message)).await {
            tracing::debug!(%error, "no former manager at this address");
        }
    }

    /// Asks another manager to forward a request to a node whose session it has.
    ///
    /// # Errors
    /// Returns an error if the manager does not have the session, or does not reply in time.
    pub async fn pass_request(&self, to: SocketAddr, node: NodeId, request: &StreamRequest) -> Result<(), PeerError> {
        let mut client = self.client(to);
        let message = pb::LogsOfTask { request: Some(request.to_pb()), node: node.to_pb() };
        within(to, PASS_TIMEOUT, client.pass_request(message)).await.map(drop)
    }

    /// Asks the leader why these services have their number of tasks.
    ///
    /// # Errors
    /// Returns an error if the leader does not reply in time.
    pub async fn scaling_verdicts(
        &self,
        to: SocketAddr,
        services: &[ServiceId],
    ) -> Result<Vec<pb::ScalingVerdict>, PeerError> {
        let mut client = self.client_on(to, Lane::Long);
        let request = pb::ExplainScalingRequest { services: services.iter().map(Wire::to_pb).collect() };
        Ok(within(to, READ_TIMEOUT, client.explain_scaling(request)).await?.verdicts)
    }

    /// Examines a node whose session is with another manager.
    ///
    /// # Errors
    /// Returns "not found" if the session is not there either, another error from that manager, or a timeout.
    pub async fn examine(&self, to: SocketAddr, request: &ExamineRequest) -> Result<pb::Examination, tonic::Status> {
        let mut client = self.client(to);
        match tokio::time::timeout(EXAMINE_TIMEOUT, client.examine(request.to_pb())).await {
            Ok(answer) => answer.map(tonic::Response::into_inner),
            Err(_) => Err(tonic::Status::deadline_exceeded(format!("the manager at {to} did not answer"))),
        }
    }
}

async fn within<T>(
    address: SocketAddr,
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, PeerError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(peer_error(address, &status)),
        Err(_) => Err(PeerError::new(address, format!("no answer within {limit:?}"))),
    }
}

fn peer_error(address: SocketAddr, status: &tonic::Status) -> PeerError {
    PeerError { address, reason: reason(status), is_disowned: Reason::of(status) == Some(Reason::NotManager) }
}

/// Returns the text of a status, or of the connection error that caused it.
fn reason(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}

impl Peers for GrpcPeers {
    fn propose(&self, to: SocketAddr, command: Command) -> BoxFuture<'static, Result<Proposed, PeerError>> {
        let message = pb::ProposeRequest { command: Some(command.to_pb()) };
        let bytes = message.encoded_len();
        let mut client = self.client_on(to, Lane::of(bytes));
        Box::pin(async move {
            // The message is sent to the leader and from there to the other managers, so large ones need more time.
            let limit = PROPOSE_TIMEOUT + Duration::from_millis(3 * bytes as u64 / SLOWEST_BYTES_PER_MS);
            let answer = within(to, limit, client.propose(message)).await?;
            match answer.reply {
                Some(pb::propose_reply::Reply::Result(result)) => {
                    let result = Wire::from_pb(result).map_err(|e| PeerError::new(to, e.to_string()))?;
                    Ok(Proposed::Applied { index: answer.index, result })
                }
                Some(pb::propose_reply::Reply::NotLeader(_)) => Ok(Proposed::NotLeader),
                None => Err(PeerError::new(to, "the answer is empty".into())),
            }
        })
    }

    fn read_index(&self, to: SocketAddr) -> BoxFuture<'static, Result<Option<u64>, PeerError>> {
        let mut client = self.client(to);
        Box::pin(async move {
            let answer = within(to, READ_TIMEOUT, client.read_index(pb::ReadIndexRequest {})).await?;
            Ok(match answer.reply {
                Some(pb::read_index_reply::Reply::Index(index)) => Some(index),
                Some(pb::read_index_reply::Reply::NotLeader(_)) | None => None,
            })
        })
    }

    fn relay(
        &self,
        to: SocketAddr,
        facts: Vec<SessionFact>,
    ) -> BoxFuture<'static, Result<Option<RelayAnswer>, PeerError>> {
        let mut client = self.client(to);
        Box::pin(async move {
            let sessions = facts.iter().map(fact_to_pb).collect();
            let message = pb::RelayRequest { manager: Bytes::new(), sessions };
            let answer = within(to, RELAY_TIMEOUT, client.relay(message)).await?;
            let settled =
                Wire::from_pb(answer.settled.unwrap_or_default()).map_err(|e| PeerError::new(to, e.to_string()))?;
            let managers = answer.managers.iter().map(standing_from_pb).collect();
            Ok(answer.is_leader.then_some(RelayAnswer { settled, managers }))
        })
    }

    fn collect_load(
        &self,
        to: SocketAddr,
        request: pb::CollectLoadRequest,
    ) -> BoxStream<'static, Result<pb::NodeSamples, PeerError>> {
        let mut client = self.client_on(to, Lane::Long);
        let opening = async move { client.collect_load(request).await.map(tonic::Response::into_inner) };
        opening.try_flatten_stream().map_err(move |status| peer_error(to, &status)).boxed()
    }

    fn is_gone(&self, to: SocketAddr) -> BoxFuture<'static, bool> {
        Box::pin(refuses_connections(to))
    }
}

/// Returns whether a host refuses connections to a port, now or as soon as an exiting process has closed it.
async fn refuses_connections(to: SocketAddr) -> bool {
    for _ in 0..GONE_TRIES {
        tokio::time::sleep(CLOSED_WITHIN).await;
        match tokio::time::timeout(GONE_TIMEOUT, TcpStream::connect(to)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => {}
            // The kernel closes the sockets of an exiting process one after another. Closing the listener resets this
            // connection, while a live manager waits silently for the handshake.
            Ok(Ok(stream)) if tokio::time::timeout(GONE_TIMEOUT, stream.readable()).await.is_ok() => {}
            _ => break,
        }
    }
    false
}

/// Converts the result of [`Peers::relay`].
pub fn relayed_to_pb(answer: Option<RelayAnswer>) -> pb::RelayReply {
    let Some(RelayAnswer { settled, managers }) = answer else { return pb::RelayReply::default() };
    let managers = managers.into_iter().map(|(member, standing)| {
        let Standing { lacks, silent_ms, behind_ms } = standing;
        pb::MemberProgress { member: member.0, lacks, silent_ms, behind_ms }
    });
    pb::RelayReply { settled: Some(settled.to_pb()), is_leader: true, managers: managers.collect() }
}

fn standing_from_pb(pb: &pb::MemberProgress) -> (rswarm_types::MemberId, Standing) {
    let pb::MemberProgress { member, lacks, silent_ms, behind_ms } = *pb;
    (rswarm_types::MemberId(member), Standing { lacks, silent_ms, behind_ms })
}

fn fact_to_pb(fact: &SessionFact) -> pb::SessionFacts {
    pb::SessionFacts {
        node: fact.node.to_pb(),
        epoch: fact.epoch,
        applied: fact.applied,
        silent_ms: fact.silent_ms,
        leaving: fact.leaving.to_pb(),
        is_open: fact.is_open,
        is_waiting: fact.is_waiting,
    }
}

/// Converts a session's state that was sent with [`Peers::relay`].
///
/// # Errors
/// Returns an error if a field has an invalid value.
pub fn fact_from_pb(pb: pb::SessionFacts) -> Result<SessionFact, rswarm_api::WireError> {
    Ok(SessionFact {
        node: Wire::from_pb(pb.node)?,
        epoch: pb.epoch,
        applied: pb.applied,
        silent_ms: pb.silent_ms,
        leaving: Wire::from_pb(pb.leaving)?,
        is_open: pb.is_open,
        is_waiting: pb.is_waiting,
    })
}

impl Transport for GrpcPeers {
    fn call(
        &self,
        to: MemberId,
        address: &str,
        message: Bytes,
        ttl: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let address = address.to_owned();
        let Ok(socket) = address.parse::<SocketAddr>() else {
            let reason = "not an address".to_owned();
            return Box::pin(async move { Err(TransportError::Unreachable { to, address, reason }) });
        };
        let peers = self.clone();
        Box::pin(async move {
            let to_address = address.clone();
            let answer = match tokio::time::timeout(ttl, peers.raft(socket, message)).await {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(status)) => Err(TransportError::Unreachable { to, address, reason: reason(&status) }),
                Err(_) => Err(TransportError::Timeout { to, address, ttl }),
            };
            peers.lost.lock().unwrap_or_else(PoisonError::into_inner).note(to, &to_address, &answer);
            answer
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_daemon_is_gone_even_if_its_port_closes_only_after_the_first_probe() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (is_gone, _open) = tokio::join!(refuses_connections(address), listener.accept());
        assert!(!is_gone);
        let exit = async move {
            let _probe = listener.accept().await.unwrap();
            drop(listener);
        };
        assert!(tokio::join!(refuses_connections(address), exit).0);
    }
}
