//! Arranges the transfers of images between nodes, and decides which node may have which image. The data passes through
//! this manager only if the sender cannot connect to the receiver.

pub(crate) mod claims;
pub(crate) mod names;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::{Wire, pb, status};
use rswarm_store::rules;
use rswarm_types::parse::ImageName;
use rswarm_types::spec::Role;
use rswarm_types::task::Task;
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NodeId, ServiceId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;
use crate::cluster::dispatcher::{Turn, call};
use crate::cluster::images::claims::Claim;
use crate::cluster::images::names::survey;
use rswarm_reconcile::images::{arriving_service, holders, may_give};

/// Maximum number of chunks that wait for the receiving node. Each has up to 256 KiB.
const QUEUE_LENGTH: usize = 4;
/// Maximum time between two chunks. After that, another node is tried.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Number of nodes for whose downloads of a part another node waits. After their failures, it downloads the part itself.
const CLAIMS_AWAITED_MAX: usize = 2;

pub type PartStream = BoxStream<'static, Result<pb::BlobPart, Status>>;

/// Sends a part of an image to a node. If a registry has the image, one of the node's tasks must use it, because
/// other nodes may have pulled it with a password.
pub async fn fetch(
    core: &Core,
    peers: &GrpcPeers,
    asker: NodeId,
    request: pb::FetchBlobRequest,
) -> Result<PartStream, Status> {
    let pb::FetchBlobRequest { image, digest, offset, except, is_local, ticket } = request;
    // The worker may have learned about its task before this manager did.
    let state = core.consensus.read().await.map_err(Status::from)?.state;
    let names_it = |task: &&Arc<Task>| {
        matches!(task.desired, DesiredState::Ready | DesiredState::Running)
            && task.spec.task.container.images().any(|own| *own == image)
            || state.next_image(task).is_some_and(|next| next.image == image)
    };
    let service = state.tasks_on_node(asker).find(names_it).map(|task| task.service);
    let service = service.or_else(|| arriving_service(&state, asker, &image)).filter(|_| !is_local);
    if service.is_none() && !is_local {
        return Err(Status::permission_denied("no task on this node uses this image"));
    }
    let (wanted, mut known) = (ImageName::of(&image), Vec::new());
    if let Some(manifest) = &wanted.digest
        && service.is_none_or(|service| holders(&state, service, &image).is_empty())
    {
        let holdings = survey(core, peers, &state, &wanted).await;
        known.extend(holdings.with(manifest, is_local).into_iter().filter(|node| may_give(node)).map(|node| node.id));
    }
    let of_site = service.and_then(|id| state.service(id)).zip(state.node(asker));
    let claim = of_site.filter(|_| !digest.is_empty()).map(|(service, node)| {
        let owner = rules::stack_of_service(service).map_or_else(|| format!("/{}", service.id), str::to_owned);
        Claim { site: node.site.clone(), digest: digest.clone(), image: image.clone(), owner, node: asker }
    });
    // The manager that has looked the image up still has its index.
    if claim.is_some() && wanted.digest.as_ref() == Some(&digest) {
        known.extend(
            state.nodes().filter(|node| node.membership.role == Role::Manager && may_give(node)).map(|node| node.id),
        );
    }
    let address = state.node(asker).and_then(|node| node.data_path());
    // No digest proves a manifest that is requested by name, so it always passes through this manager.
    let address = address.filter(|_| !ticket.is_empty() && !digest.is_empty());
    let direct = address.map(|address| pb::BlobReceiver { node: asker.to_pb(), address: address.to_string(), ticket });
    drop(state);
    let except: Vec<NodeId> = Wire::from_pb(except).map_err(status::from_wire)?;
    let tried = except.into_iter().chain([asker]).collect();
    let (parts, receiver) = mpsc::channel(QUEUE_LENGTH);
    let errand = Errand {
        core: core.clone(),
        peers: peers.clone(),
        service,
        known,
        claim,
        trouble: None,
        image,
        digest,
        offset,
        direct,
        tried,
        parts,
    };
    let (stop, wanted) = (core.stopping(), errand.parts.clone());
    core.tasks().spawn(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = wanted.closed() => {}
            () = errand.run(asker) => {}
        }
    });
    Ok(ReceiverStream::new(receiver).boxed())
}

/// A transfer of one part of an image.
struct Errand {
    core: Core,
    peers: GrpcPeers,
    /// The service whose task needs the image. `None`: only nodes that say that no registry has the image provide it.
    service: Option<ServiceId>,
    /// Nodes that had the image when the transfer began.
    known: Vec<NodeId>,
    /// The receiver's claim, for the case that no node of its site has the part. `None`: sites do not matter.
    claim: Option<Claim>,
    /// The last failure of a transfer.
    trouble: Option<Status>,
    image: String,
    digest: String,
    /// Number of bytes that the receiver had, plus those that this manager has forwarded.
    offset: u64,
    /// Where a node can send the part itself. `None` after a node has begun to send, in one way or the other.
    direct: Option<pb::BlobReceiver>,
    /// Nodes that must not be tried, or have been tried already.
    tried: BTreeSet<NodeId>,
    parts: mpsc::Sender<Result<pb::BlobPart, Status>>,
}

/// Why a node did not send the whole part.
enum Failure {
    /// The node does not have this part.
    NotThere,
    /// The node is still downloading this part.
    Coming,
    /// The node is unreachable, or the connection was lost.
    Broken(String),
}

impl Errand {
    async fn run(mut self, asker: NodeId) {
        // Nodes that got the part for a task may have needed a password, so they do not provide it to all nodes.
        let part = if self.service.is_some() { self.digest.clone() } else { format!("local {}", self.digest) };
        match self.transfer(&part).await {
            Ok(()) if self.digest.is_empty() => {}
            Ok(()) => self.core.givers.note(&part, asker),
            // Sending fails if the receiving node is gone. The error is then not needed.
            Err(status) => drop(self.parts.send(Err(status)).await),
        }
    }

    /// Tries the nodes of the receiver's site, then the one that downloads the part for the site, and then all others.
    async fn transfer(&mut self, part: &str) -> Result<(), Status> {
        if let Some(own) = self.claim.clone() {
            if self.take_from_holders(part, Some(&own.site)).await || self.take_from_claims(part, own).await? {
                return Ok(());
            }
            // The receiver has the claim now, and others wait for it. It must not retry a node that is gone.
            self.trouble = None;
        }
        if self.take_from_holders(part, None).await {
            return Ok(());
        }
        Err(self.trouble.take().unwrap_or_else(|| Status::not_found("no other node has this image")))
    }

    /// Returns whether one of the nodes that may have the part has sent it. With `site`, tries only the nodes there.
    async fn take_from_holders(&mut self, part: &str, site: Option<&str>) -> bool {
        loop {
            let state = self.core.consensus.local().state;
            let holders = || {
                let now = self.service.map(|service| holders(&self.core.consensus.local().state, service, &self.image));
                now.into_iter().flatten().chain(self.known.iter().copied()).collect()
            };
            let is_near = |id| site.is_none_or(|site| state.node(id).is_some_and(|node| node.site == site));
            let may = |node| !self.tried.contains(&node) && is_near(node);
            let Some(turn) = self.core.givers.turn(part, holders, may).await else { return false };
            if self.take_from(&turn, None).await.inspect_err(|failure| self.note(turn.node, failure)).is_ok() {
                return true;
            }
        }
    }

    /// Returns whether the node that has claimed the part has sent it. If not, the receiver has the claim.
    ///
    /// # Errors
    /// `ABORTED` while that node is still downloading. The receiver then asks again, with a new ticket.
    async fn take_from_claims(&mut self, part: &str, own: Claim) -> Result<bool, Status> {
        let mut failed = Vec::new();
        loop {
            let state = self.core.consensus.local().state;
            let may = |id| {
                failed.len() < CLAIMS_AWAITED_MAX
                    && !failed.contains(&id)
                    && state.node(id).is_some_and(|node| may_give(node))
            };
            let Some(other) = self.core.claims.join(own.clone(), may) else { return Ok(false) };
            // Nodes that get the part during the wait for a turn can provide it too.
            let is_near = |id| state.node(id).is_some_and(|node| node.site == own.site);
            let may = |node| node == other.node || !self.tried.contains(&node) && is_near(node);
            let Some(turn) = self.core.givers.turn(part, || vec![other.node], may).await else { return Ok(false) };
            let claimed = (turn.node == other.node).then_some(other.image.as_str());
            match self.take_from(&turn, claimed).await {
                Ok(()) => return Ok(true),
                Err(Failure::Coming) => return Err(Status::aborted("another node is downloading it")),
                Err(failure) => self.note(turn.node, &failure),
            }
            failed.extend(claimed.map(|_| other.node));
        }
    }

    fn note(&mut self, node: NodeId, failure: &Failure) {
        if let Failure::Broken(why) = failure {
            tracing::debug!(node.id = %node, why, "requesting image data from another node");
            self.trouble = Some(Status::unavailable(why));
        }
        self.tried.insert(node);
    }

    /// Forwards data from one node, and continues where the previous node stopped. `claimed` is the image for which that
    /// node has claimed the part.
    async fn take_from(&mut self, turn: &Turn, claimed: Option<&str>) -> Result<(), Failure> {
        let broken = |why: &str| Failure::Broken(format!("node {}: {why}", turn.node.short()));
        let mut entry = call(&self.core, &self.peers, turn.node).await.map_err(broken)?;
        let (image, digest) = (claimed.unwrap_or(&self.image).to_owned(), self.digest.clone());
        let receiver = self.direct.clone().and_then(|receiver| {
            let state = self.core.consensus.local().state;
            let address = state
                .node(Wire::from_pb(receiver.node.clone()).ok()?)?
                .address_for(state.node(turn.node)?, state.encrypts_public())?;
            Some(pb::BlobReceiver { address: address.to_string(), ..receiver })
        });
        let wanted = pb::ReadBlobOrder { image, digest, offset: self.offset, receiver, is_claimed: claimed.is_some() };
        let order = pb::EnterOrder { container: String::new(), what: Some(pb::enter_order::What::ReadBlob(wanted)) };
        let order = pb::EnterMessage { message: Some(Message::Order(order)) };
        entry.hears.send(Ok(order)).await.map_err(|_| broken("the connection was lost"))?;
        loop {
            let message = tokio::time::timeout(SILENCE_MAX, entry.says.message()).await;
            let message = message.map_err(|_| broken("it stopped responding"))?;
            match message.map_err(|_| broken("the connection was lost"))?.and_then(|message| message.message) {
                Some(Message::Started(_)) => self.direct = None,
                Some(Message::Output(data)) => {
                    self.direct = None;
                    self.offset += data.len() as u64;
                    let part = pb::BlobPart { from: turn.node.to_pb(), data };
                    // Sending fails if the receiving node is gone. The whole transfer is then cancelled.
                    let _ = self.parts.send(Ok(part)).await;
                }
                Some(Message::End(end)) if end.error.is_empty() => return Ok(()),
                Some(Message::End(end)) if end.failure() == pb::EnterFailure::StillDownloading => {
                    return Err(Failure::Coming);
                }
                Some(Message::End(_)) => return Err(Failure::NotThere),
                _ => return Err(broken("it ended the transfer early")),
            }
        }
    }
}
