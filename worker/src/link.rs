//! Connections to managers: gRPC over mutual TLS, or the simulator's channels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use rswarm_api::orders::Joiner;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_types::examination::Examination;
use rswarm_types::session::{Down, LogBatch, StreamRequest, Up};
use rswarm_types::standalone::ContainerNetworks;
use rswarm_types::{NetworkId, Refusal, RequestId, ServiceId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::enter::Caller;
use crate::limits::{MESSAGE_BYTES_MAX, UP_QUEUE};
use crate::streams;

const NO_CLUSTER: &str = "this node is not in a cluster";
/// Metadata key of the request id.
const REQUEST_KEY: &str = "rswarm-request";

/// An open stream to a manager. It closes when either half is dropped.
pub struct Connection {
    pub up: mpsc::Sender<Up>,
    /// Messages from the manager. An error ends the stream.
    pub down: BoxStream<'static, Result<Down, String>>,
}

/// Access to the managers.
#[async_trait]
pub trait Link: Send + Sync + 'static {
    /// Returns whether the node belongs to a cluster.
    fn leads_anywhere(&self) -> bool {
        true
    }

    /// Opens a stream for a session.
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, String>;

    /// Returns the number of bytes that have arrived on the connections of sessions. While it grows, a manager is not
    /// silent, even if a large message takes long. `None`: the link only knows whole messages.
    fn bytes_received(&self) -> Option<u64> {
        None
    }

    /// Sends the log lines that a manager has requested on a separate connection, until they end or the reader
    /// disconnects.
    async fn stream(
        &self,
        manager: SocketAddr,
        wanted: StreamRequest,
        lines: BoxStream<'static, LogBatch>,
    ) -> Result<(), String>;

    /// Connects to a manager at its request, to serve a client that wants to use a container of this node.
    async fn enter(&self, _manager: SocketAddr, _id: u128) -> Result<Caller, String> {
        Err("this node cannot connect clients to its containers".to_owned())
    }

    /// Returns which of these images services use, as indexes in `_images`.
    async fn needed_images(&self, _manager: SocketAddr, _images: Vec<pb::OwnImage>) -> Result<BTreeSet<usize>, String> {
        Ok(BTreeSet::new())
    }

    /// Returns which of these volumes services use or wait for.
    async fn needed_volumes(&self, _manager: SocketAddr, _names: Vec<String>) -> Result<Vec<String>, String> {
        Err("this node cannot ask managers about volumes".to_owned())
    }

    /// Returns the cluster's records that concern this node's own containers.
    async fn look_up(&self, _manager: SocketAddr, _request: pb::LookupRequest) -> Result<pb::LookupReply, String> {
        Err("this node cannot ask managers".to_owned())
    }

    /// Sends the results of an examination to a manager.
    async fn examined(&self, manager: SocketAddr, run: u128, examination: Examination) -> Result<(), String>;

    /// Sends a manager the samples that it has asked for.
    async fn report_load(&self, _manager: SocketAddr, _run: u128, _samples: pb::NodeSamples) -> Result<(), String> {
        Err("this node cannot report its load".to_owned())
    }

    /// Asks for a task of each of these services that sleeps.
    async fn wake(&self, _manager: SocketAddr, _services: Vec<ServiceId>) -> Result<(), String> {
        Err("this node cannot wake services".to_owned())
    }

    /// Attaches a standalone container to networks of the cluster or detaches it, and returns these networks. Repeated
    /// calls with the same request id take effect only once.
    async fn set_place(
        &self,
        manager: SocketAddr,
        request: RequestId,
        place: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError>;
}

/// A container could not be attached to a network.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlaceError {
    /// The cluster refused the request.
    #[error("{0}")]
    Refused(Refusal),
    /// No manager answered. The request may have succeeded.
    #[error("{0}")]
    Unreachable(String),
}

/// Used by a node without a cluster: there are no managers.
pub struct Nowhere;

#[async_trait]
impl Link for Nowhere {
    fn leads_anywhere(&self) -> bool {
        false
    }

    async fn connect(&self, _manager: SocketAddr) -> Result<Connection, String> {
        Err(NO_CLUSTER.to_owned())
    }

    async fn stream(&self, _: SocketAddr, _: StreamRequest, _: BoxStream<'static, LogBatch>) -> Result<(), String> {
        Err(NO_CLUSTER.to_owned())
    }

    async fn examined(&self, _manager: SocketAddr, _run: u128, _examination: Examination) -> Result<(), String> {
        Err(NO_CLUSTER.to_owned())
    }

    async fn set_place(
        &self,
        _manager: SocketAddr,
        _request: RequestId,
        place: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        let missing = place.networks.first().map(|network| Refusal::not_found("network", &network.target));
        missing.map_or(Ok(Vec::new()), |refusal| Err(PlaceError::Refused(refusal)))
    }
}

/// Used by a node that is locked or has no address: no manager can be reached.
pub struct ShutOut;

const LOCKED: &str = "this node is locked, or has no address; look at: rswarm info";

#[async_trait]
impl Link for ShutOut {
    async fn connect(&self, _manager: SocketAddr) -> Result<Connection, String> {
        Err(LOCKED.to_owned())
    }

    async fn stream(&self, _: SocketAddr, _: StreamRequest, _: BoxStream<'static, LogBatch>) -> Result<(), String> {
        Err(LOCKED.to_owned())
    }

    async fn examined(&self, _manager: SocketAddr, _run: u128, _examination: Examination) -> Result<(), String> {
        Err(LOCKED.to_owned())
    }

    async fn set_place(
        &self,
        _manager: SocketAddr,
        _request: RequestId,
        _place: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        Err(PlaceError::Unreachable(LOCKED.to_owned()))
    }
}

/// Connects with gRPC and this node's certificate.
pub struct GrpcLink {
    wants_shared_rows: bool,
    credentials: Credentials,
    received: Arc<AtomicU64>,
    /// The latest connection to each manager. Small calls share the connection of the session.
    channels: Mutex<BTreeMap<SocketAddr, Channel>>,
}

impl GrpcLink {
    pub fn new(credentials: Credentials) -> Self {
        Self { wants_shared_rows: true, credentials, received: Arc::default(), channels: Mutex::default() }
    }

    /// Skips the services, endpoints and peers in orders without decoding them, for workers that run nothing.
    #[must_use]
    pub fn own_rows_only(self) -> Self {
        Self { wants_shared_rows: false, ..self }
    }

    fn remember(&self, manager: SocketAddr, channel: Channel) {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        // There is only one session at a time, so older connections are no longer needed.
        channels.clear();
        channels.insert(manager, channel);
    }

    fn channel(&self, manager: SocketAddr) -> Channel {
        let channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.get(&manager).cloned().unwrap_or_else(|| self.credentials.channel(manager))
    }
}

fn words(status: &tonic::Status) -> String {
    let message = status.message();
    let mut cause = std::error::Error::source(status);
    let mut text = if message.is_empty() { status.code().to_string() } else { message.to_owned() };
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    // gRPC reports this error if the peer closes the connection during a message.
    if text.contains("h2 protocol error") { "the connection broke".into() } else { text }
}

#[async_trait]
impl Link for GrpcLink {
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, String> {
        // Create a new channel for each session, so that a renewed certificate is used.
        let channel = self.credentials.session_channel(manager, Arc::clone(&self.received));
        let mut client = pb::dispatcher_client::DispatcherClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (up, receiver) = mpsc::channel::<Up>(UP_QUEUE);
        let messages = ReceiverStream::new(receiver).map(|up| up.to_pb());
        let answer = client.session(messages).await.map_err(|status| words(&status))?;
        self.remember(manager, channel);
        let mut joiner = Joiner::new(self.wants_shared_rows, MESSAGE_BYTES_MAX);
        let down = answer.into_inner().filter_map(move |message| {
            std::future::ready(match message {
                Ok(message) => joiner.take(message).map_err(|error| error.to_string()).transpose(),
                Err(status) => Some(Err(words(&status))),
            })
        });
        Ok(Connection { up, down: down.boxed() })
    }

    fn bytes_received(&self) -> Option<u64> {
        Some(self.received.load(Ordering::Relaxed))
    }

    async fn stream(
        &self,
        manager: SocketAddr,
        wanted: StreamRequest,
        lines: BoxStream<'static, LogBatch>,
    ) -> Result<(), String> {
        streams::carry(&self.credentials, manager, &wanted, lines).await.map_err(|status| words(&status))
    }

    async fn enter(&self, manager: SocketAddr, id: u128) -> Result<Caller, String> {
        streams::call(&self.credentials, manager, id).await.map_err(|status| words(&status))
    }

    async fn needed_images(&self, manager: SocketAddr, images: Vec<pb::OwnImage>) -> Result<BTreeSet<usize>, String> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        let answer = client.needed_images(pb::NeededImagesRequest { images }).await.map_err(|status| words(&status))?;
        Ok(answer.into_inner().needed.into_iter().filter_map(|place| usize::try_from(place).ok()).collect())
    }

    async fn needed_volumes(&self, manager: SocketAddr, names: Vec<String>) -> Result<Vec<String>, String> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        let answer = client.needed_volumes(pb::VolumeNames { names }).await.map_err(|status| words(&status))?;
        Ok(answer.into_inner().names)
    }

    async fn look_up(&self, manager: SocketAddr, request: pb::LookupRequest) -> Result<pb::LookupReply, String> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        client.look_up(request).await.map(tonic::Response::into_inner).map_err(|status| words(&status))
    }

    async fn examined(&self, manager: SocketAddr, run: u128, examination: Examination) -> Result<(), String> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        let request = pb::ExaminedRequest { run: run.to_pb(), examination: Some(examination.to_pb()) };
        client.examined(request).await.map(drop).map_err(|status| words(&status))
    }

    async fn report_load(&self, manager: SocketAddr, run: u128, samples: pb::NodeSamples) -> Result<(), String> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        let request = pb::ReportLoadRequest { run: run.to_pb(), samples: Some(samples) };
        client.report_load(request).await.map(drop).map_err(|status| words(&status))
    }

    async fn wake(&self, manager: SocketAddr, services: Vec<ServiceId>) -> Result<(), String> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        client.wake(pb::WakeRequest { services: services.to_pb() }).await.map(drop).map_err(|status| words(&status))
    }

    async fn set_place(
        &self,
        manager: SocketAddr,
        request: RequestId,
        place: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        let mut client = pb::dispatcher_client::DispatcherClient::new(self.channel(manager));
        let (task, name, networks) = (place.task.to_pb(), place.name.clone(), place.networks.to_pb());
        let mut message = tonic::Request::new(pb::SetPlaceRequest { task, name, networks });
        let unreachable = |error: String| PlaceError::Unreachable(error);
        let id =
            request.to_string().parse().map_err(|_| unreachable("the request's id is not valid metadata".into()))?;
        message.metadata_mut().insert(REQUEST_KEY, id);
        match client.set_place(message).await {
            Ok(reply) => Wire::from_pb(reply.into_inner().networks).map_err(|error| unreachable(error.to_string())),
            Err(status) => Err(match rswarm_api::status::to_refusal(&status) {
                Some(refusal) => PlaceError::Refused(refusal),
                None => unreachable(words(&status)),
            }),
        }
    }
}
