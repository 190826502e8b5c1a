//! Arranges the transfers of images between nodes, and decides which node may have which image. The data passes through
//! this manager only if the sender cannot connect to the receiver.

pub(crate) mod claims;
pub(crate) mod copies;
pub(crate) mod names;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::image_fetch::FetchState;
use rswarm_types::node::{HeldImage, Node, NodeState};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Role;
use rswarm_types::tag::{TagRecord, TagSource};
use rswarm_types::task::Task;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, ServiceId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::consensus::grpc_peers::GrpcPeers;
use crate::core::Core;
use crate::dispatcher::{Turn, call};
use crate::images::claims::Claim;
use crate::images::names::Holdings;

/// Maximum number of chunks that wait for the receiving node. Each has up to 256 KiB.
const QUEUE_LENGTH: usize = 4;
/// Maximum time between two chunks. After that, another node is tried.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Number of nodes for whose downloads of a part another node waits. After their failures, it downloads the part itself.
const CLAIMS_AWAITED_MAX: usize = 2;

pub type PartStream = BoxStream<'static, Result<pb::BlobPart, Status>>;

/// Returns whether an image on a node has the wanted name or digest.
fn is_named(held: &HeldImage, wanted: &ImageName) -> bool {
    wanted.digest.as_ref() == Some(&held.digest) || held.names.contains(&wanted.name)
}

fn may_give(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

/// Returns the nodes that may have a service's image: nodes that reported it, and nodes that run it.
fn holders(state: &State, service: ServiceId, image: &str) -> Vec<NodeId> {
    let wanted = ImageName::of(image);
    let told = state.nodes().filter(|node| node.description.images.iter().any(|held| is_named(held, &wanted)));
    let has_it = |task: &&Arc<Task>| {
        let fetch = task.status.fetch.as_ref();
        (TaskState::Ready..=TaskState::Complete).contains(&task.status.state) && task.spec.task.container.image == image
            || fetch.is_some_and(|fetch| fetch.state == FetchState::Present && fetch.image == image)
    };
    let run = state.tasks_of_service(service).filter(has_it).filter_map(|task| task.node);
    let nodes: BTreeSet<NodeId> = told.map(|node| node.id).chain(run).collect_tree();
    nodes.into_iter().filter(|id| state.node(*id).is_some_and(|node| may_give(node))).collect()
}

/// Returns which of a node's images are used by services. Includes images that a rollback would need.
/// A node with a full disk asks about fewer rollbacks.
pub fn needed(state: &State, images: &[pb::OwnImage]) -> Vec<u32> {
    let earlier =
        state.services().flat_map(|own| own.revisions.iter().map(|revision| &revision.spec).chain(&own.previous));
    let earlier = earlier.chain(state.deploys().flat_map(|deploy| deploy.specs()));
    let for_rollbacks = needs(state, &mut earlier.map(|spec| &spec.task.container.image));
    // A project that is down returns with the image of its rollback, which may have no name and be in no registry.
    let is_awaited = |record: &&TagRecord| {
        record.source == TagSource::Rollback
            && state.stack(&record.stack).is_some_and(|stack| stack.lists(&record.service))
            && state.service_named(&record.service).is_none()
    };
    let awaited: Vec<String> = state.tag_records().filter(is_awaited).map(TagRecord::reference).collect();
    let present = state.services().map(|service| &service.spec.task.container.image).chain(&awaited);
    let at_present = needs(state, &mut present.chain(state.backup_targets().map(|target| &target.image)));
    let last = state.services().flat_map(|own| {
        let good = own.revisions.iter().rfind(|revision| revision.was_up && revision.spec.task != own.spec.task);
        good.map(|revision| &revision.spec).into_iter().chain(&own.previous)
    });
    // After `down` and `up`, the services have no revisions.
    let saved = state.stacks().filter_map(|stack| state.deploy(&stack.name, stack.save_points.last()?.deploy));
    let last = last.chain(saved.flat_map(|deploy| deploy.specs()));
    let of_removed = images_of_stacks_that_are_down(state);
    let for_return = needs(state, &mut last.map(|spec| &spec.task.container.image).chain(&of_removed));
    let is_needed = |image: &pb::OwnImage| match image.rollbacks() {
        _ if at_present(image) => true,
        pb::own_image::Rollbacks::All => for_rollbacks(image),
        // Only the cleaning asks in this way. A registry may have lost these images, so it never takes them.
        pb::own_image::Rollbacks::Last | pb::own_image::Rollbacks::None => for_return(image),
    };
    (0..).zip(images).filter(|(_, image)| is_needed(image)).map(|(place, _)| place).collect()
}

/// Returns the last image of each service that a stack would start again.
fn images_of_stacks_that_are_down(state: &State) -> Vec<String> {
    let is_down = |stack: &str, service: &str| {
        !stack.is_empty()
            && state.service_named(service).is_none()
            && state.stack(stack).is_none_or(|own| own.lists(service))
    };
    let mut latest = std::collections::BTreeMap::new();
    for record in state.tag_records().filter(|record| is_down(&record.stack, &record.service)) {
        let known = latest.entry(&record.service).or_insert(record);
        *known = std::cmp::max_by_key(*known, record, |one| one.index);
    }
    let with_data = state.all_service_data().filter(|data| is_down(&data.stack, &data.service));
    latest.into_values().map(TagRecord::reference).chain(with_data.map(|data| data.image.clone())).collect()
}

/// Returns a test for the images with these names.
fn needs(state: &State, references: &mut dyn Iterator<Item = &String>) -> impl Fn(&pb::OwnImage) -> bool + use<> {
    let (mut names, mut digests) = (BTreeSet::new(), BTreeSet::new());
    for reference in references {
        let ImageName { name, digest } = ImageName::of(reference);
        match digest {
            Some(digest) => digests.insert(digest),
            None => names.insert(name),
        };
    }
    // A copy of the newest image may lack the name.
    let holdings = Holdings::listed(state);
    let newest = |name: &String| holdings.newest(&ImageName { name: name.clone(), digest: None }, NodeId::default());
    digests.extend(names.iter().filter_map(newest).map(|newest| newest.image.digest.clone()));
    move |image| {
        image.names.iter().any(|name| names.contains(name)) || image.digests.iter().any(|d| digests.contains(d))
    }
}

/// Returns a service with this image whose data is moving to a node. The node gets the image before the task.
fn arriving_service(state: &State, node: NodeId, image: &str) -> Option<ServiceId> {
    let groups = state.volume_groups().filter(|group| crate::assign::rows::is_moving_to(group, node));
    let mut services = groups.flat_map(|group| crate::volumes::usage::services(state, &group.volumes));
    services.find(|service| service.spec.task.container.image == image).map(|service| service.id)
}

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
        matches!(task.desired, DesiredState::Ready | DesiredState::Running) && task.spec.task.container.image == image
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
        let holdings = Holdings::survey(core, peers, &state, &wanted).await;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::names::tests::{hold, image};
    use crate::orchestrate::harness::{Lab, replicated};

    #[test]
    fn images_of_every_kept_revision_are_needed() {
        let mut lab = Lab::new(1);
        let name = |number| {
            move |spec: &mut rswarm_types::spec::ServiceSpec| spec.task.container.image = format!("app:{number}")
        };
        let mut spec = replicated("app", 1);
        name(1)(&mut spec);
        let app = lab.create(50, spec);
        for number in 2..=4 {
            lab.update(app, name(number));
        }
        let own = |number| pb::OwnImage { names: vec![format!("app:{number}")], ..Default::default() };
        assert_eq!(needed(&lab.state, &[1, 2, 3, 4, 5].map(own)), [0, 1, 2, 3]);
    }

    #[test]
    fn the_image_of_a_pruned_service_is_needed_while_the_stacks_history_has_it() {
        use rswarm_types::command::{Body, StackChange, StackService};
        let mut lab = Lab::new(1);
        for (id, name) in [(50, "old"), (51, "new")] {
            let mut spec = replicated(name, 1);
            spec.task.container.image = format!("{name}:1");
            spec.labels.insert(rswarm_types::spec::STACK_LABEL.into(), "shop".into());
            let services = vec![StackService { id: ServiceId(id), spec: spec.into(), auth: Default::default() }];
            let change = StackChange { name: "shop".into(), services, prune: true, ..StackChange::default() };
            lab.run(Body::DeployStack(Box::new(change))).unwrap();
            lab.settle();
        }
        assert!(lab.state.service(ServiceId(50)).is_none());
        let own = [pb::OwnImage { names: vec!["old:1".into()], ..Default::default() }];
        assert_eq!(needed(&lab.state, &own), [0]);
        lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
        assert!(needed(&lab.state, &own).is_empty());
    }

    #[test]
    fn a_copy_without_a_name_is_needed_if_it_is_the_newest_image_of_a_service() {
        let mut lab = Lab::new(2);
        hold(&mut lab, 2, image("web:1", "a", 10));
        hold(&mut lab, 3, image("web:1", "b", 20));
        let mut spec = replicated("app", 1);
        spec.task.container.image = "web:1".into();
        lab.create(50, spec);
        let own = |digest: &str| pb::OwnImage { digests: vec![digest.into()], ..Default::default() };
        assert_eq!(needed(&lab.state, &["a", "b"].map(own)), [1]);
        assert_eq!(holders(&lab.state, ServiceId(1), "web:1@b"), [NodeId(2), NodeId(3)]);
    }
}
