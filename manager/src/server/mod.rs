//! The gRPC services on port 2377, except the control API: certificates, workers' sessions, and calls between managers.

mod peer_calls;
mod volume_relay;

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use futures::StreamExt;
use rswarm_api::grpc::Reply;
use rswarm_api::identity::{Identity, Peer, source};
use rswarm_api::{Wire, pb, status};
use rswarm_types::NodeId;
use rswarm_types::command::{self, Body, Caller};
use rswarm_types::limits::CONTROL_PORT;
use rswarm_types::session::{Down, StreamRequest, Up};
use rswarm_types::standalone::ContainerNetworks;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::consensus::ProposeError;
use crate::cluster::consensus::grpc_peers::{GrpcPeers, fact_from_pb, relayed_to_pb};
use crate::cluster::core::Core;
use crate::cluster::dispatcher::log_streams;
use crate::cluster::dispatcher::{Arrival, DOWN_QUEUE, Entry, NoReply};
use crate::cluster::images::{self, PartStream};
use crate::cluster::trust::access::{self, Denied, denied};
use crate::cluster::trust::admission::{AdmissionError, Applicant, Gate, issue};
use crate::control::check_own_call;

/// Maximum number of a worker's messages that wait to be handled.
const UP_QUEUE: usize = 64;
/// Maximum number of Raft messages from one manager that are handled at the same time.
const TURNS_AT_ONCE: usize = 256;

/// Issues certificates. Clients without a certificate can call only this service.
#[derive(Clone)]
pub struct CaService {
    core: Core,
    gate: Gate,
}

impl CaService {
    pub fn new(core: Core) -> Self {
        Self { core, gate: Gate::default() }
    }

    fn pass<T>(&self, request: &Request<T>) -> Result<Peer, Status> {
        check_own_call(request.metadata())?;
        let peer = Peer::of(request)?;
        match peer {
            Peer::Anonymous(source) if !self.gate.admits(source, tokio::time::Instant::now()) => {
                Err(Status::resource_exhausted(
                    "too many calls without a certificate; the limit is 10 per second; try again later",
                ))
            }
            _ => Ok(peer),
        }
    }
}

impl pb::ca_server::Ca for CaService {
    fn get_root_ca(&self, request: Request<pb::GetRootCaRequest>) -> Reply<'_, pb::GetRootCaReply> {
        Box::pin(async move {
            self.pass(&request)?;
            let snapshot = self.core.consensus.local();
            let cluster = snapshot.state.cluster().ok_or_else(|| {
                Status::unavailable("this manager does not have the cluster's state yet; try again in a moment")
            })?;
            Ok(Response::new(pb::GetRootCaReply {
                certificate: cluster.root.certificate.clone(),
                source: source(&request).map(|address| address.to_canonical()).to_pb(),
            }))
        })
    }

    fn issue_certificate(&self, request: Request<pb::IssueCertificateRequest>) -> Reply<'_, pb::IssueCertificateReply> {
        Box::pin(async move {
            let peer = self.pass(&request)?;
            let address = source(&request);
            let message = request.into_inner();
            let availability = Wire::from_pb(message.availability).map_err(status::from_wire)?;
            let network = Wire::from_pb(message.network).map_err(status::from_wire)?;
            let applicant = match peer {
                Peer::Node(identity) if message.token.is_empty() => Applicant::Member(identity),
                _ if !message.expired.is_empty() => Applicant::Returning { expired: &message.expired },
                _ => Applicant::Joiner {
                    token: &message.token,
                    address,
                    availability,
                    level: message.feature_level,
                    network: &network,
                },
            };
            let issued = issue(&self.core.consensus, &message.csr, applicant).await.map_err(|e| match e {
                AdmissionError::Refused(refusal) => status::from_refusal(&refusal),
                AdmissionError::Token(e) => Status::unauthenticated(e.to_string()),
                AdmissionError::Request(e) => Status::invalid_argument(e.to_string()),
                AdmissionError::Unavailable(text) => Status::unavailable(text),
            })?;
            tracing::info!(node.id = %issued.node, role = %issued.role, "certificate issued");
            let snapshot = self.core.consensus.local();
            let managers = snapshot.membership.voters.values().cloned().collect();
            let cluster = snapshot.state.cluster();
            Ok(Response::new(pb::IssueCertificateReply {
                node: issued.node.to_pb(),
                cluster: issued.cluster.to_pb(),
                role: issued.role.to_pb(),
                chain: issued.chain,
                managers,
                unlock_key: issued.unlock_key.to_pb(),
                root: issued.root,
                warnings: issued.warnings,
                neighbours: if message.token.is_empty() {
                    Vec::new()
                } else {
                    crate::cluster::sites::neighbours(&self.core.consensus).to_pb()
                },
                snapshot_interval: cluster.map_or(0, |cluster| cluster.spec.snapshot_interval),
                entries_kept: cluster.map_or(0, |cluster| cluster.spec.entries_kept),
            }))
        })
    }

    fn enter_site(&self, request: Request<pb::EnterSiteRequest>) -> Reply<'_, pb::EnterSiteReply> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            crate::cluster::sites::enter(&self.core.consensus, node, source(&request), request.into_inner())
                .await
                .map(Response::new)
        })
    }

    fn certificate_status(
        &self,
        request: Request<pb::CertificateStatusRequest>,
    ) -> Reply<'_, pb::IssueCertificateReply> {
        Box::pin(async move {
            self.pass(&request)?;
            let hash: [u8; 32] = Wire::from_pb(request.into_inner().key_hash).map_err(status::from_wire)?;
            let snapshot = self.core.consensus.local();
            let node = snapshot
                .state
                .node_of_key(&hash)
                .ok_or_else(|| Status::not_found("no node has joined with this key"))?;
            Ok(Response::new(pb::IssueCertificateReply {
                node: node.id.to_pb(),
                cluster: snapshot.state.cluster().map(|c| c.id).unwrap_or_default().to_pb(),
                role: node.membership.role.to_pb(),
                ..Default::default()
            }))
        })
    }
}

/// Returns the caller's identity, if it has a certificate from the cluster's root. Does not check whether the node is
/// still in the cluster.
fn bearer_of<T>(request: &Request<T>) -> Result<Identity, Status> {
    check_own_call(request.metadata())?;
    match Peer::of(request)? {
        Peer::Node(identity) => Ok(identity),
        _ => Err(Status::unauthenticated("a certificate of this cluster is required")),
    }
}

/// Returns the identity of a caller that is a node of this cluster.
fn node_of<T>(core: &Core, request: &Request<T>) -> Result<Identity, Status> {
    let identity = bearer_of(request)?;
    access::node(&core.consensus.local(), &identity).map_err(|why| denied(&why))?;
    Ok(identity)
}

fn manager_of<T>(core: &Core, request: &Request<T>) -> Result<Identity, Status> {
    let identity = bearer_of(request)?;
    core.check_manager(&identity).map_err(|why| denied(&why))?;
    Ok(identity)
}

/// Serves the sessions of workers, and the streams that they open.
#[derive(Clone)]
pub struct DispatcherService {
    core: Core,
    peers: GrpcPeers,
}

impl DispatcherService {
    pub fn new(core: Core, peers: GrpcPeers) -> Self {
        Self { core, peers }
    }
}

impl pb::dispatcher_server::Dispatcher for DispatcherService {
    type SessionStream = futures::stream::BoxStream<'static, Result<pb::DownMessage, Status>>;
    type CarryStream = ReceiverStream<Result<pb::StreamTaken, Status>>;
    type EnterStream = ReceiverStream<Result<pb::EnterMessage, Status>>;
    type FetchBlobStream = PartStream;
    type SendVolumesStream = ReceiverStream<Result<pb::EnterMessage, Status>>;

    fn session(&self, request: Request<Streaming<pb::UpMessage>>) -> Reply<'_, Self::SessionStream> {
        Box::pin(async move {
            // Also accept removed nodes. The session then tells them that they were removed.
            let identity = bearer_of(&request)?;
            if let Err(why @ Denied::Foreign) = access::node(&self.core.consensus.local(), &identity) {
                return Err(denied(&why));
            }
            let address = source(&request);
            let mut messages = request.into_inner();
            let (up, up_receiver) = mpsc::channel(UP_QUEUE);
            let (down, down_receiver) = mpsc::channel(DOWN_QUEUE);
            let stop = self.core.stopping();
            self.core.tasks().spawn(async move {
                loop {
                    let message = tokio::select! {
                        () = stop.cancelled() => return,
                        message = messages.message() => message,
                    };
                    let Ok(Some(message)) = message else { return };
                    match Up::from_pb(message) {
                        Ok(message) => {
                            if up.send(message).await.is_err() {
                                return;
                            }
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot read a worker's message; closing its session");
                            return;
                        }
                    }
                }
            });
            self.core.serve(Arrival { identity, address, up: up_receiver, down });
            let parts = |message: Down| futures::stream::iter(rswarm_api::orders::split(message));
            Ok(Response::new(ReceiverStream::new(down_receiver).flat_map(parts).map(Ok).boxed()))
        })
    }

    fn carry(&self, request: Request<Streaming<pb::StreamData>>) -> Reply<'_, Self::CarryStream> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            log_streams::carry(&self.core, node, request.into_inner()).await.map(Response::new)
        })
    }

    fn enter(&self, request: Request<Streaming<pb::EnterMessage>>) -> Reply<'_, Self::EnterStream> {
        Box::pin(async move {
            use pb::enter_message::Message;
            let node = node_of(&self.core, &request)?.node;
            let mut says = request.into_inner();
            let Some(Message::Id(id)) = says.message().await?.and_then(|message| message.message) else {
                return Err(Status::invalid_argument("the first message must contain the call's id"));
            };
            let id = Wire::from_pb(id).map_err(status::from_wire)?;
            let (hears, receiver) = mpsc::channel(1);
            let caller = self.core.entries.claim(id, node);
            if caller.is_some_and(|caller| caller.send(Entry { says, hears }).is_ok()) {
                Ok(Response::new(ReceiverStream::new(receiver)))
            } else {
                Err(Status::not_found("this call was not requested"))
            }
        })
    }

    fn examined(&self, request: Request<pb::ExaminedRequest>) -> Reply<'_, pb::ExaminedReply> {
        Box::pin(async move {
            let identity = node_of(&self.core, &request)?;
            let message = request.into_inner();
            let run = Wire::from_pb(message.run).map_err(status::from_wire)?;
            let examination = message.examination.ok_or_else(|| Status::invalid_argument("no examination"))?;
            let examination = Wire::from_pb(examination).map_err(status::from_wire)?;
            if self.core.examinations.replies.answer(run, identity.node, examination) {
                Ok(Response::new(pb::ExaminedReply {}))
            } else {
                Err(Status::not_found("this examination was not requested"))
            }
        })
    }

    fn report_load(&self, request: Request<pb::ReportLoadRequest>) -> Reply<'_, pb::ReportLoadReply> {
        Box::pin(async move {
            let identity = node_of(&self.core, &request)?;
            let pb::ReportLoadRequest { run, samples } = request.into_inner();
            let run = Wire::from_pb(run).map_err(status::from_wire)?;
            let samples = samples.ok_or_else(|| Status::invalid_argument("no samples"))?;
            self.core.take_samples(run, identity.node, samples)?;
            Ok(Response::new(pb::ReportLoadReply {}))
        })
    }

    fn wake(&self, request: Request<pb::WakeRequest>) -> Reply<'_, pb::WakeReply> {
        Box::pin(async move {
            node_of(&self.core, &request)?;
            let services = Wire::from_pb(request.into_inner().services).map_err(status::from_wire)?;
            let woken = crate::cluster::edge::wake::wake(&self.core.consensus, services).await;
            woken.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(Response::new(pb::WakeReply {}))
        })
    }

    fn set_place(&self, request: Request<pb::SetPlaceRequest>) -> Reply<'_, pb::SetPlaceReply> {
        Box::pin(async move {
            let identity = node_of(&self.core, &request)?;
            let id = crate::control::request_id(&request)?;
            let pb::SetPlaceRequest { task, name, networks } = request.into_inner();
            let place = ContainerNetworks {
                task: Wire::from_pb(task).map_err(status::from_wire)?,
                node: identity.node,
                name,
                networks: Wire::from_pb(networks).map_err(status::from_wire)?,
            };
            let caller = Caller { node: identity.node, role: identity.role };
            match self.core.consensus.propose(Body::SetPlace(Box::new(place)), id, caller).await {
                Ok((_, command::Answer::Place(networks))) => {
                    Ok(Response::new(pb::SetPlaceReply { networks: networks.to_pb(), has_wanted_addresses: true }))
                }
                Ok(_) => Err(Status::internal("unexpected answer from the state")),
                Err(ProposeError::Refused(refusal)) => Err(status::from_refusal(&refusal)),
                Err(error @ ProposeError::NoLeader(_)) => Err(crate::control::not_proposed(error)),
                Err(error) => Err(Status::unavailable(error.to_string())),
            }
        })
    }

    fn fetch_blob(&self, request: Request<pb::FetchBlobRequest>) -> Reply<'_, Self::FetchBlobStream> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            images::fetch(&self.core, &self.peers, node, request.into_inner()).await.map(Response::new)
        })
    }

    fn send_volumes(&self, request: Request<Streaming<pb::EnterMessage>>) -> Reply<'_, Self::SendVolumesStream> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            crate::server::volume_relay::connect(&self.core, &self.peers, node, request.into_inner())
                .await
                .map(Response::new)
        })
    }

    fn newest_image(&self, request: Request<pb::NewestImageRequest>) -> Reply<'_, pb::NewestImageReply> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            crate::cluster::images::names::newest_for_node(&self.core, &self.peers, node, request.into_inner())
                .await
                .map(Response::new)
        })
    }

    fn get_repository_access(&self, request: Request<pb::RepositoryAccessRequest>) -> Reply<'_, pb::RepositoryAccess> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            let pb::RepositoryAccessRequest { group, is_restore } = request.into_inner();
            let group = Wire::from_pb(group).map_err(status::from_wire)?;
            let state = self.core.consensus.read().await.map_err(Status::from)?.state;
            let access = rswarm_reconcile::volumes::repositories::access_for_node(&state, node, group, is_restore);
            access.map(Response::new).map_err(Status::failed_precondition)
        })
    }

    fn needed_images(&self, request: Request<pb::NeededImagesRequest>) -> Reply<'_, pb::NeededImagesReply> {
        Box::pin(async move {
            node_of(&self.core, &request)?;
            let snapshot = self.core.consensus.read().await.map_err(Status::from)?;
            let needed = rswarm_reconcile::images::needed(&snapshot.state, &request.into_inner().images);
            Ok(Response::new(pb::NeededImagesReply { needed }))
        })
    }

    fn needed_volumes(&self, request: Request<pb::VolumeNames>) -> Reply<'_, pb::VolumeNames> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            let state = self.core.consensus.read().await.map_err(Status::from)?.state;
            let node = state.node(node).ok_or_else(|| Status::not_found("this node is not in the cluster"))?;
            let names = rswarm_reconcile::volumes::needed(&state, node, request.into_inner().names);
            Ok(Response::new(pb::VolumeNames { names }))
        })
    }

    fn look_up(&self, request: Request<pb::LookupRequest>) -> Reply<'_, pb::LookupReply> {
        Box::pin(async move {
            let node = node_of(&self.core, &request)?.node;
            let state = self.core.consensus.read().await.map_err(Status::from)?.state;
            rswarm_review::lookup::answer(&state, node, request.into_inner())
                .map(Response::new)
                .map_err(status::from_wire)
        })
    }
}

/// Serves calls from other managers.
#[derive(Clone)]
pub struct ManagersService {
    core: Core,
    /// The daemon's feature level.
    level: u32,
}

impl ManagersService {
    pub fn new(core: Core, level: u32) -> Self {
        Self { core, level }
    }
}

/// Handles a Raft message from another manager.
async fn hear(core: &Core, caller: &Identity, address: Option<IpAddr>, message: Bytes) -> Result<Bytes, Status> {
    if core.consensus.peek(|snapshot| core.consensus.door().shuts_out(&snapshot.state, caller.node)) {
        let version = rswarm_types::level::version_of(rswarm_types::limits::FEATURE_LEVEL);
        return Err(Status::unavailable(format!("the cluster is upgrading; install rswarm {version} on this node")));
    }
    let answer = core.take_raft(caller, message).await;
    if let (Err(_), Some(address)) = (&answer, address) {
        // The caller may belong to an earlier era without knowing it.
        core.announcements.note_stray(SocketAddr::new(address, CONTROL_PORT));
    }
    answer.map_err(|why| denied(&why))
}

impl pb::managers_server::Managers for ManagersService {
    type RaftStreamStream = futures::stream::BoxStream<'static, Result<pb::RaftTurn, Status>>;
    type CollectLoadStream = futures::stream::BoxStream<'static, Result<pb::NodeSamples, Status>>;

    fn raft(&self, request: Request<pb::RaftMessage>) -> Reply<'_, pb::RaftMessage> {
        Box::pin(async move {
            let (caller, address) = (bearer_of(&request)?, source(&request));
            let body = hear(&self.core, &caller, address, request.into_inner().body).await?;
            Ok(Response::new(pb::RaftMessage { body }))
        })
    }

    fn raft_stream(&self, request: Request<Streaming<pb::RaftTurn>>) -> Reply<'_, Self::RaftStreamStream> {
        Box::pin(async move {
            let (caller, address) = (bearer_of(&request)?, source(&request));
            let core = self.core.clone();
            let connected = core.when_dropped(caller.node);
            let answers = request.into_inner().map(move |turn| {
                let _ = &connected;
                let core = core.clone();
                async move {
                    let pb::RaftTurn { number, body } = turn?;
                    let body = hear(&core, &caller, address, body).await?;
                    Ok(pb::RaftTurn { number, body })
                }
            });
            // The reply to a log entry has to wait for the disk. Handle later messages in the meantime.
            let answers = answers.buffer_unordered(TURNS_AT_ONCE).take_until(self.core.stopping().cancelled_owned());
            Ok(Response::new(answers.boxed()))
        })
    }

    fn propose(&self, request: Request<pb::ProposeRequest>) -> Reply<'_, pb::ProposeReply> {
        Box::pin(async move {
            use pb::propose_reply::{NotLeader, Reply as Outcome};
            let caller = bearer_of(&request)?;
            let command = request.into_inner().command.ok_or_else(|| Status::invalid_argument("no command"))?;
            let command = Wire::from_pb(command).map_err(status::from_wire)?;
            let taken = self.core.take_proposal(&caller, command).await.map_err(|why| denied(&why))?;
            let (reply, index) = match taken {
                Ok(crate::cluster::consensus::peers::Proposed::Applied { index, result }) => {
                    (Outcome::Result(result.to_pb()), index)
                }
                Ok(crate::cluster::consensus::peers::Proposed::NotLeader) => {
                    (Outcome::NotLeader(NotLeader { leader: None }), 0)
                }
                Err(text) => return Err(Status::unavailable(text)),
            };
            Ok(Response::new(pb::ProposeReply { reply: Some(reply), index }))
        })
    }

    fn read_index(&self, request: Request<pb::ReadIndexRequest>) -> Reply<'_, pb::ReadIndexReply> {
        Box::pin(async move {
            use pb::read_index_reply::Reply as Outcome;
            let caller = bearer_of(&request)?;
            let reply = match self.core.take_read_index(&caller).await.map_err(|why| denied(&why))? {
                Some(index) => Outcome::Index(index),
                None => Outcome::NotLeader(String::new()),
            };
            Ok(Response::new(pb::ReadIndexReply { reply: Some(reply) }))
        })
    }

    fn relay(&self, request: Request<pb::RelayRequest>) -> Reply<'_, pb::RelayReply> {
        Box::pin(async move {
            let caller = bearer_of(&request)?;
            let facts: Result<Vec<_>, _> = request.into_inner().sessions.into_iter().map(fact_from_pb).collect();
            let answer =
                self.core.take_facts(&caller, &facts.map_err(status::from_wire)?).map_err(|why| denied(&why))?;
            Ok(Response::new(relayed_to_pb(answer)))
        })
    }

    fn pass_request(&self, request: Request<pb::LogsOfTask>) -> Reply<'_, pb::StreamEnd> {
        Box::pin(async move {
            manager_of(&self.core, &request)?;
            let message = request.into_inner();
            let node: NodeId = Wire::from_pb(message.node).map_err(status::from_wire)?;
            let wanted = message.request.ok_or_else(|| Status::invalid_argument("no request"))?;
            let wanted = StreamRequest::from_pb(wanted).map_err(status::from_wire)?;
            match self.core.sessions.pass(node, Down::Stream(wanted)).await {
                true => Ok(Response::new(pb::StreamEnd {})),
                false => Err(Status::not_found(format!("node {node} is not connected to this manager"))),
            }
        })
    }

    fn examine(&self, request: Request<pb::ExamineRequest>) -> Reply<'_, pb::Examination> {
        Box::pin(async move {
            manager_of(&self.core, &request)?;
            let wanted = Wire::from_pb(request.into_inner()).map_err(status::from_wire)?;
            match self.core.examinations.ask(&self.core.sessions, wanted).await {
                Ok(examination) => Ok(Response::new(examination.to_pb())),
                Err(error @ NoReply::NotHere(_)) => Err(Status::not_found(error.to_string())),
                Err(error @ NoReply::Silent(_)) => Err(Status::deadline_exceeded(error.to_string())),
            }
        })
    }

    fn collect_load(&self, request: Request<pb::CollectLoadRequest>) -> Reply<'_, Self::CollectLoadStream> {
        Box::pin(async move {
            manager_of(&self.core, &request)?;
            Ok(Response::new(self.core.take_load_request(request.into_inner())?.map(Ok).boxed()))
        })
    }

    fn explain_scaling(&self, request: Request<pb::ExplainScalingRequest>) -> Reply<'_, pb::ScalingVerdicts> {
        Box::pin(async move {
            manager_of(&self.core, &request)?;
            let services: Vec<rswarm_types::ServiceId> =
                Wire::from_pb(request.into_inner().services).map_err(status::from_wire)?;
            Ok(Response::new(pb::ScalingVerdicts { verdicts: self.core.scaling.of(&services) }))
        })
    }

    fn give_way(&self, request: Request<pb::GiveWayRequest>) -> Reply<'_, pb::GiveWayReply> {
        Box::pin(async move {
            let caller = bearer_of(&request)?;
            let managers = request.into_inner().managers.iter().filter_map(|address| address.parse().ok()).collect();
            let taken = self.core.announcements.take(&self.core.consensus.local(), &caller, managers);
            taken.map_err(|why| denied(&why))?;
            Ok(Response::new(pb::GiveWayReply {}))
        })
    }

    fn ready(&self, request: Request<pb::ReadyRequest>) -> Reply<'_, pb::ReadyReply> {
        Box::pin(async move {
            manager_of(&self.core, &request)?;
            let status = self.core.consensus.engine().status();
            let is_ready = status.member.0 == request.into_inner().member && status.fatal.is_none();
            let jumps_to =
                self.core.consensus.peek(|now| crate::cluster::consensus::upgrade::jumps_to(&now.state, self.level));
            Ok(Response::new(pb::ReadyReply { is_ready, address: String::new(), jumps_to }))
        })
    }
}
