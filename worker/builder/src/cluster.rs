//! Gets cache records and base images from other nodes.
//!
//! Requests go through a manager, which allows them only for nodes that may change the cluster. A node without that right,
//! or without a cluster, builds on its own.

use std::io::{BufRead as _, BufReader, Cursor, Read as _};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream};
use futures::{StreamExt as _, TryStreamExt as _};
use rswarm_api::pb::enter_message::{End, Message};
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Wire, pb};
use rswarm_client::Daemon;
use rswarm_image::{
    Digest, ImageStore, Layer, NeighbourError, Neighbours, Piece, WantedPart, can_run, is_same_platform,
};
use rswarm_types::NodeId;
use rswarm_types::parse::ImageName;
use rswarm_worker::Caller;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Streaming;

use crate::base_image;
use crate::build::Build;
use crate::builder::Shared;
use crate::cache::CachedStep;
use crate::client::Pieces;
use crate::failure::{Failure, Result, blocking};
use crate::limits::{CACHE_NODES_MAX, CLUSTER_TIMEOUT, PIECE_BYTES, TRANSFER_SILENCE_MAX};
use crate::progress::StepLog;
use crate::request::platform;
use crate::this_node::ThisNode;

/// The other nodes of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(Daemon);

/// A node of the cluster.
#[derive(Clone, Debug)]
pub struct Node {
    pub id: String,
    pub name: String,
    is_ready: bool,
    is_active: bool,
    is_self: bool,
    /// Whether the node may change the cluster. Only such nodes influence builds that do not name them.
    is_trusted: bool,
    platform: String,
    cpus: u64,
    images: Vec<pb::HeldImage>,
}

/// The first line of the answer to a request for a cache record.
#[derive(Serialize, Deserialize)]
struct Header {
    diff_id: Digest,
    /// Size of the archive in bytes.
    size: u64,
    /// Nanoseconds since 1970.
    created: u64,
}

fn platform_name(platform: Option<&pb::Platform>) -> String {
    platform.map(|platform| format!("{}/{}", platform.os, platform.architecture)).unwrap_or_default()
}

impl Node {
    fn of(view: pb::NodeView) -> Option<Self> {
        let node = view.node?;
        let (spec, description) = (node.spec?, node.description?);
        Some(Self {
            id: NodeId::from_pb(node.id).ok()?.to_string(),
            is_ready: node.status?.state() == pb::NodeState::Ready,
            is_active: spec.availability() == pb::Availability::Active,
            is_self: view.is_self,
            is_trusted: node.membership?.role() == pb::Role::Manager || spec.control() == pb::Control::Full,
            platform: platform_name(description.platform.as_ref()),
            cpus: description.cpus,
            images: description.images,
            name: description.hostname,
        })
    }

    fn image(&self, name: &str) -> Option<&pb::HeldImage> {
        let name = ImageName::of(name).name;
        self.images.iter().find(|image| image.names.contains(&name)).filter(|_| self.is_ready && !self.is_self)
    }
}

impl Cluster {
    pub fn new(daemon: Daemon) -> Self {
        Self(daemon)
    }

    /// Returns all nodes, or none if no manager answers in time.
    async fn nodes(&self) -> Vec<Node> {
        match timeout(CLUSTER_TIMEOUT, self.0.control().list_nodes(pb::ListNodesRequest::default())).await {
            Ok(Ok(list)) => list.into_inner().nodes.into_iter().filter_map(Node::of).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether another node has an image with this name, and has neither pulled nor pushed the name.
    pub async fn has_unpublished_image(&self, name: &str) -> bool {
        let (nodes, familiar) = (self.nodes().await, ImageName::of(name).name);
        let mut images = nodes.iter().filter_map(|node| node.image(name));
        images.any(|image| image.is_local && image.namings.iter().all(|it| it.is_local || it.name != familiar))
    }

    /// Returns the node that builds an image, or `None` for this node.
    pub async fn choose(&self, here: &ThisNode, request: &pb::BuildRequest) -> Result<Option<Node>> {
        let platform = platform(request)?;
        if !request.node.is_empty() {
            let found = self
                .0
                .read(rswarm_client::reference(&request.node), |mut api, name| async move { api.get_node(name).await })
                .await;
            let node =
                Node::of(found.map_err(|status| Failure::invalid(format!("invalid --on: {}", status.message())))?);
            let node = node.ok_or_else(|| Failure::new(format!("node {} has never connected", request.node)))?;
            return Ok(Some(node).filter(|node| node.id != here.id.to_string()));
        }
        if can_run(&platform) {
            return Ok(None);
        }
        // Without such a node, this one builds: it may have an emulator, or the Dockerfile may compile for the platform.
        let fits = |node: &Node| node.is_ready && node.is_active && is_same_platform(&node.platform, &platform);
        let has_cache = |node: &Node| request.tags.iter().any(|tag| node.image(tag).is_some());
        Ok(self.nodes().await.into_iter().filter(fits).max_by_key(|node| (has_cache(node), node.is_trusted, node.cpus)))
    }

    /// Waits until the managers know the names of a new image. Otherwise, a service that is updated right after the
    /// build could get the previous image with such a name.
    pub async fn publish(here: &ThisNode, names: &[String]) {
        let Some(images) = (here.cluster_images)() else { return };
        if let Err(error) = Box::pin(images.publish(names)).await {
            tracing::warn!(%error, "other nodes learn the new image name later");
        }
    }

    /// Sends an order to a node, followed by `input`. The call stays open until its answers are dropped.
    pub fn ask(
        &self,
        node: &Node,
        what: What,
        input: BoxStream<'static, Message>,
    ) -> BoxFuture<'static, Result<Answers>> {
        let (order, closes) =
            (Message::Order(pb::EnterOrder { container: node.id.clone(), what: Some(what) }), CancellationToken::new());
        let messages =
            stream::iter([order]).chain(input).chain(stream::pending()).take_until(closes.clone().cancelled_owned());
        let messages = Outgoing(messages.boxed());
        let (mut control, closes) = (self.0.control(), closes.drop_guard());
        Box::pin(async move {
            let answers = control.enter(messages).await.map_err(|status| Failure::new(status.message()))?;
            Ok(Answers { messages: answers.into_inner(), _closes: closes })
        })
    }

    /// Copies the image with this manifest digest from a node, without a name. Returns the image's id.
    pub async fn copy_image(&self, images: &ImageStore, node: &Node, digest: &str, log: &StepLog) -> Result<String> {
        let source = OneNode { cluster: self.clone(), node: node.clone(), image: digest.to_owned() };
        let image = images.copy_from(&source, digest, |progress| base_image::report(log, progress)).await;
        let failed = |error| {
            Failure::passing(format!("cannot copy the image from node {}: {}", node.name, Failure::from(error)))
        };
        Ok(image.map_err(failed)?.id.to_string())
    }
}

/// The messages to a node. With a plain boxed stream, the compiler cannot prove that the call is `Send`.
struct Outgoing(BoxStream<'static, Message>);

impl Stream for Outgoing {
    type Item = pb::EnterMessage;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context).map(|next| next.map(|message| pb::EnterMessage { message: Some(message) }))
    }
}

/// The answers of a node.
pub struct Answers {
    messages: Streaming<pb::EnterMessage>,
    _closes: DropGuard,
}

impl Answers {
    /// Returns the next piece, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let message = self.messages.message().await.map_err(|status| Failure::new(status.message()))?;
        match message.and_then(|message| message.message) {
            Some(Message::Output(data)) => Ok(Some(data)),
            Some(Message::End(end)) if end.error.is_empty() => Ok(None),
            Some(Message::End(end)) => Err(Failure::new(end.error)),
            _ => Err(Failure::new("the connection was lost")),
        }
    }

    /// Like [`Answers::next`], but fails if the node is silent for too long.
    async fn next_in_time(&mut self) -> Result<Option<Bytes>> {
        timeout(TRANSFER_SILENCE_MAX, self.next()).await.map_err(|_| Failure::new("the node stopped responding"))?
    }
}

/// A node as the source of an image.
struct OneNode {
    cluster: Cluster,
    node: Node,
    image: String,
}

impl Neighbours for OneNode {
    fn part(&self, wanted: WantedPart) -> BoxStream<'static, std::result::Result<Piece, NeighbourError>> {
        if wanted.except.contains(&self.node.id) {
            return stream::iter([Err(NeighbourError::Nobody)]).boxed();
        }
        let digest = wanted.digest.map(|digest| digest.to_string()).unwrap_or_default();
        let order = What::ReadBaseImage(pb::ReadBlobOrder {
            is_claimed: false,
            image: self.image.clone(),
            digest,
            offset: wanted.offset,
            receiver: None,
        });
        let from = self.node.id.clone();
        let pieces = stream::once(self.cluster.ask(&self.node, order, stream::empty().boxed())).map_ok(|answers| {
            stream::try_unfold(answers, |mut answers: Answers| async move {
                Ok(answers.next_in_time().await?.map(|data| (data, answers)))
            })
        });
        let pieces = pieces.try_flatten().map_ok(move |bytes| Piece { from: from.clone(), bytes });
        pieces.map_err(|failure: Failure| NeighbourError::Broken(failure.message)).boxed()
    }
}

/// The nodes that have built an image with the same name. The build looks for them at its first cache miss.
#[derive(Default)]
pub struct OtherCaches(OnceCell<Mutex<Vec<Node>>>);

impl OtherCaches {
    /// Returns the result of a step from another node, stored on top of `below`. A node that fails is not asked again.
    pub async fn fetch(&self, build: &Build, key: Digest, below: Option<Layer>, log: &StepLog) -> Option<CachedStep> {
        let nodes = self.0.get_or_init(|| async { Mutex::new(holders(build).await) }).await;
        let nodes = || nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let candidates = nodes().clone();
        for node in candidates {
            match fetch_step(&build.shared, &node, key, below.clone(), log).await {
                Ok(None) => {}
                Ok(found) => return found,
                Err(failure) => {
                    log.note(&format!("cannot use the cache of node {}: {failure}", node.name));
                    nodes().retain(|other| other.id != node.id);
                }
            }
        }
        None
    }
}

async fn holders(build: &Build) -> Vec<Node> {
    let request = &build.request;
    if request.tags.is_empty() && request.cache_from.is_empty() {
        return Vec::new();
    }
    let has = |node: &Node, names: &[String]| names.iter().any(|name| node.image(name).is_some());
    let mut nodes = build.shared.cluster.nodes().await;
    nodes.retain(|node| has(node, &request.cache_from) || node.is_trusted && has(node, &request.tags));
    nodes.truncate(CACHE_NODES_MAX);
    nodes
}

/// Returns the result of a step from a node, stored on top of `below`.
pub async fn fetch_step(
    shared: &Shared,
    node: &Node,
    key: Digest,
    below: Option<Layer>,
    log: &StepLog,
) -> Result<Option<CachedStep>> {
    let asking = async {
        let order = What::ReadBuildCache(pb::ReadBuildCacheOrder { key: key.to_string() });
        let mut answers = shared.cluster.ask(node, order, stream::empty().boxed()).await?;
        Ok::<_, Failure>((answers.next().await?, answers))
    };
    let (mut first, mut answers) =
        timeout(CLUSTER_TIMEOUT, asking).await.map_err(|_| Failure::new("it does not answer"))??;
    if first.is_none() {
        return Ok(None);
    }
    let (images, log, name) = (shared.config.images.clone(), log.clone(), format!("copying from node {}", node.name));
    blocking(move || {
        let mut done = 0;
        let mut content = BufReader::new(Pieces::new(|| {
            let piece = first
                .take()
                .map_or_else(|| Handle::current().block_on(answers.next_in_time()), |piece| Ok(Some(piece)))?;
            done += piece.as_ref().map_or(0, |piece| piece.len() as u64);
            log.transfer(&name, done, 0);
            Ok(piece)
        }));
        let mut line = Vec::new();
        content.by_ref().take(PIECE_BYTES as u64).read_until(b'\n', &mut line)?;
        let Header { diff_id, size, created } = serde_json::from_slice(&line).map_err(std::io::Error::from)?;
        let layer = images.receive_layer(content.take(size), diff_id, below.as_ref())?;
        log.done(&name, size);
        Ok(Some(CachedStep { layer, created }))
    })
    .await
}

/// Sends the result of a step to another node, or nothing if the cache does not have it.
pub async fn give_step(shared: &Arc<Shared>, key: &str, caller: Caller) {
    let Some(step) = key.parse().ok().and_then(|key| shared.cache.step(key)) else {
        return caller.end(End::default()).await;
    };
    let (images, layer) = (shared.config.images.clone(), step.layer.clone());
    match blocking(move || Ok(images.read_layer(&layer)?)).await {
        Ok((archive, size)) => {
            let header = Header { diff_id: step.layer.id().diff_id, size, created: step.created };
            let line = serde_json::to_string(&header).unwrap_or_default() + "\n";
            caller.send(tokio::io::AsyncReadExt::chain(Cursor::new(line), tokio::fs::File::from_std(archive))).await;
        }
        Err(failure) => caller.refuse(pb::EnterFailure::Other, failure.message).await,
    }
}
