//! Makes an image name that no registry has mean the same on this node as in the cluster: the image that got it last.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use rswarm_api::pb::dispatcher_client::DispatcherClient;
use rswarm_api::pb::enter_message::End;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_image::{
    Digest, ImageError, ImageId, ImageStore, Origin, OwnName, PullProgress, Reference, RegistryAuth, can_run,
    host_platform, is_same_platform,
};
use rswarm_types::TimestampMs;
use rswarm_types::errors::chain;
use rswarm_types::node::Naming;
use rswarm_types::parse::ImageName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::enter::Caller;
use crate::limits::{NEWEST_NEXT_MANAGER, NEWEST_POLL, NEWEST_REGISTRY_TIMEOUT, NEWEST_TIMEOUT};
use crate::neighbours::OtherNodes;
use crate::worker::Worker;

/// This node's images together with those of the other nodes.
#[derive(Clone)]
pub struct ClusterImages {
    pub(crate) store: ImageStore,
    pub(crate) credentials: Credentials,
    pub(crate) managers: watch::Receiver<Vec<SocketAddr>>,
    pub(crate) handover: rswarm_netd::handover::Handover,
    /// The manager to ask first.
    pub(crate) connected: Option<SocketAddr>,
    pub(crate) kept: KeptChannel,
}

/// The connection to the manager that is asked first, for the next command.
pub(crate) type KeptChannel = Arc<Mutex<Option<(SocketAddr, Channel)>>>;

/// The purpose for which a node needs an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageUse<'a> {
    /// A task. Names from nodes that may not change the cluster count, if no other node has the name.
    Task,
    /// A command on this node.
    Command,
    /// A build for this platform.
    Build(&'a str),
}

/// An image that came from another node.
#[derive(Clone, Debug)]
pub struct CopiedImage {
    pub id: ImageId,
    /// Name of a node that has it too.
    pub node: String,
}

/// The reason why this node may not have the newest image with a name.
#[derive(Debug, thiserror::Error)]
pub enum NewestError {
    #[error("cannot ask the managers for the newest image {name}: {why}")]
    NoManager { name: String, why: String },
    #[error(
        "the newest image {name} is only on {nodes}, which is down; start that node, or build, load or tag the image again"
    )]
    Lost { name: String, nodes: String },
    #[error("cannot copy the newest image {name} from node {node}")]
    Copy { name: String, node: String, source: Box<ImageError> },
}

impl ClusterImages {
    /// Copies the image that `reference` means in the cluster, if no registry has it and this node has none or an older
    /// one. Returns `None` if this node's own image or the registry decides.
    ///
    /// # Errors
    ///
    /// If the managers cannot say which image is the newest, or if it cannot be copied.
    pub async fn fetch(
        &self,
        reference: &str,
        purpose: ImageUse<'_>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Option<CopiedImage>, NewestError> {
        let is_id = reference.parse::<Digest>().is_ok() || Digest::from_hex(reference).is_some();
        if is_id || Reference::parse(reference).is_err() {
            return Ok(None);
        }
        let (wanted, host) = (ImageName::of(reference), host_platform());
        let platform = if let ImageUse::Build(platform) = purpose { platform } else { &host };
        let is_native = is_same_platform(platform, &host);
        let own = self.store.own_name(reference).filter(|_| is_native);
        if own.is_some_and(|own| own.origin == Some(Origin::Registry)) {
            return Ok(None);
        }
        // Without a name of its own, the text may be a digest or the beginning of an id, which mean one image forever.
        if own.is_none() && is_native && self.has(reference).await {
            return Ok(None);
        }
        let is_untrusted = own.is_some_and(|own| own.origin == Some(Origin::UntrustedCopy));
        let found = self.ask(reference, platform, purpose == ImageUse::Task || is_untrusted).await?;
        let Ok(digest) = found.digest.parse::<Digest>() else { return Ok(None) };
        let (naming, its_platform) = (naming_in(&found), platform_in(&found));
        let fits = if is_native { can_run(&its_platform) } else { is_same_platform(&its_platform, platform) };
        let is_newer = |own: OwnName| own.manifest != digest && naming.iter().any(|it| own.yields_to(it));
        if wanted.digest.is_none() && !(fits && own.is_none_or(is_newer)) {
            return Ok(None);
        }
        if wanted.digest.is_none() && registry_comes_first(own, purpose) && self.is_in_registry(reference).await {
            return Ok(None);
        }
        // A task finds its image under the reference in its spec, which is also how other nodes ask for parts of it.
        let pinned = if wanted.digest.is_some() { reference.to_owned() } else { format!("{}@{digest}", wanted.name) };
        let store = self.store.clone();
        if found.nodes.is_empty() && !rswarm_runtime::blocking(move || store.has_local(digest)).await.unwrap_or(false) {
            return Err(NewestError::Lost { name: wanted.name, nodes: found.lost.join(", ") });
        }
        let node = found.nodes.iter().chain(&found.lost).next().cloned().unwrap_or_default();
        match self.copy(&pinned, naming.filter(|_| is_native && fits), progress).await {
            Ok(id) => Ok(Some(CopiedImage { id, node })),
            Err(error) => Err(NewestError::Copy { name: wanted.name, node, source: Box::new(error) }),
        }
    }

    /// Makes the names that were just given on this node the newest ones, and waits until the managers know them, or
    /// know that they were removed. A command on any node that follows then uses the right image.
    ///
    /// # Errors
    ///
    /// If the managers do not know the names in time. They then learn them later.
    pub async fn publish(&self, names: &[String]) -> Result<(), NewestError> {
        for name in names.iter().filter(|name| !name.is_empty() && !name.contains('@')) {
            let failed = |why: String| NewestError::NoManager { name: name.clone(), why };
            let publishing = async {
                let (began, mut found) = (Instant::now(), self.ask(name, "", false).await?);
                let (store, own, rival) = (self.store.clone(), name.clone(), TimestampMs(found.rival_at));
                let renamed = rswarm_runtime::blocking(move || store.name_after(&own, rival)).await;
                renamed.map_err(ImageError::from).flatten().map_err(|error| failed(chain(&error)))?;
                while found.own_at != self.store.own_name(name).map_or(0, |own| own.at.0) {
                    sleep(NEWEST_POLL.max(began.elapsed() / 10)).await;
                    found = self.ask(name, "", false).await?;
                }
                Ok(())
            };
            timeout(NEWEST_TIMEOUT, publishing).await.map_err(|_| failed("they do not know it yet".into()))??;
        }
        Ok(())
    }

    /// Tells a manager which images of this node have a name or a digest.
    pub(crate) async fn answer_find(&self, order: pb::ImageOrder, caller: Caller) {
        let store = self.store.clone();
        match rswarm_runtime::blocking(move || store.held_as(&order.image)).await {
            Ok(held) => caller.send(&pb::HeldImages { images: held.to_pb() }.encode_to_vec()[..]).await,
            Err(error) => caller.refuse(pb::EnterFailure::Other, error.to_string()).await,
        }
    }

    /// Copies an image that a service needs, so that the image survives the loss of another node.
    pub(crate) async fn answer_keep(&self, order: pb::ImageOrder, mut caller: Caller) {
        let keeping = async {
            let found = self.ask(&order.image, "", false).await.map_err(|error| chain(&error))?;
            let naming = naming_in(&found).filter(|_| can_run(&platform_in(&found)));
            self.copy(&order.image, naming, |_| {}).await.map_err(|error| chain(&error))
        };
        let kept = tokio::select! {
            kept = keeping => kept,
            // The manager no longer waits. Another attempt continues with the data that has arrived.
            () = async { while caller.says.next().await.is_some() {} } => return,
        };
        match kept {
            Ok(_) => caller.end(End::default()).await,
            Err(why) => caller.refuse(pb::EnterFailure::Other, why).await,
        }
    }

    /// Tells a manager which image a registry gives to a login.
    pub(crate) async fn answer_resolve(&self, order: pb::ResolveImageOrder, mut caller: Caller) {
        let resolving = Box::pin(async {
            let auth = RegistryAuth::from_docker_header(&order.registry_auth).map_err(|error| chain(&error))?;
            Ok::<_, String>(self.store.resolve(&order.image, auth.as_ref()).await)
        });
        let resolved = tokio::select! {
            resolved = resolving => resolved,
            // The manager no longer waits.
            () = async { while caller.says.next().await.is_some() {} } => return,
        };
        match resolved {
            Ok(Ok(resolved)) => {
                let reference = resolved.pinned();
                let platforms =
                    resolved.platforms.into_iter().map(|(os, architecture)| pb::Platform { os, architecture });
                let answer = pb::ResolvedImage { reference, platforms: platforms.collect(), warning: String::new() };
                caller.send(&answer.encode_to_vec()[..]).await;
            }
            Ok(Err(error)) if error.is_passing() => {
                let answer = pb::ResolvedImage { warning: chain(&error), ..Default::default() };
                caller.send(&answer.encode_to_vec()[..]).await;
            }
            Ok(Err(rswarm_image::ImageError::Registry(error))) => {
                caller.refuse(pb::EnterFailure::Other, error.for_service()).await
            }
            Ok(Err(error)) => caller.refuse(pb::EnterFailure::Other, chain(&error)).await,
            Err(why) => caller.refuse(pb::EnterFailure::Other, why).await,
        }
    }

    async fn has(&self, reference: &str) -> bool {
        let (store, reference) = (self.store.clone(), reference.to_owned());
        rswarm_runtime::blocking(move || store.get(&reference).is_some()).await.unwrap_or(false)
    }

    /// Returns whether the name's registry has an image with this name, and says so in time and without a login.
    async fn is_in_registry(&self, name: &str) -> bool {
        let resolving = Box::pin(self.store.resolve(name, None));
        matches!(timeout(NEWEST_REGISTRY_TIMEOUT, resolving).await, Ok(Ok(_)))
    }

    async fn copy(
        &self,
        pinned: &str,
        naming: Option<Naming>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<ImageId, ImageError> {
        let (credentials, managers) = (self.credentials.clone(), self.managers.clone());
        let (handover, needs_manager) = (self.handover.clone(), Default::default());
        let others =
            OtherNodes { credentials, managers, handover, needs_manager, image: pinned.to_owned(), is_local: true };
        self.store.copy_local(pinned, naming, &others, progress).await
    }

    fn kept_channel(&self, manager: SocketAddr) -> Channel {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.take_if(|(address, _)| *address != manager);
        kept.get_or_insert_with(|| (manager, self.credentials.channel(manager))).1.clone()
    }

    /// Asks one manager after the other, without waiting long for those that do not answer.
    async fn ask(&self, image: &str, platform: &str, trusts_all: bool) -> Result<pb::NewestImageReply, NewestError> {
        let architecture = platform.split('/').nth(1).unwrap_or_default().to_owned();
        let request = pb::NewestImageRequest { image: image.to_owned(), architecture, trusts_all };
        let mut managers = self.managers.borrow().clone();
        managers.retain(|manager| Some(*manager) != self.connected);
        // The kept connection may be dead, so its manager also gets a new one at the end.
        let fresh = managers.into_iter().chain(self.connected).map(|manager| (manager, false));
        let mut asked = FuturesUnordered::new();
        for (place, (manager, is_kept)) in (0..).zip(self.connected.map(|first| (first, true)).into_iter().chain(fresh))
        {
            let request = request.clone();
            asked.push(async move {
                if place > 0 {
                    sleep(NEWEST_NEXT_MANAGER * place).await;
                }
                let channel = if is_kept { self.kept_channel(manager) } else { self.credentials.channel(manager) };
                DispatcherClient::new(channel).newest_image(request).await
            });
        }
        let mut why = "none of them answers".to_owned();
        let answering = async {
            while let Some(answer) = asked.next().await {
                match answer {
                    Ok(found) => return Some(found.into_inner()),
                    Err(status) => status.message().clone_into(&mut why),
                }
            }
            None
        };
        let answer = timeout(NEWEST_TIMEOUT, answering).await.ok().flatten();
        answer.ok_or_else(|| NewestError::NoManager { name: image.to_owned(), why })
    }
}

/// Returns whether another node's image may be used only if the registry does not have the name. Otherwise, an image that
/// one node has tagged `nginx` would replace the registry's on all nodes.
///
/// Tasks and builds always prefer other nodes to a download, and a copy follows the name that it came with.
fn registry_comes_first(own: Option<OwnName>, purpose: ImageUse<'_>) -> bool {
    match own {
        Some(own) => !matches!(own.origin, Some(Origin::Copy | Origin::UntrustedCopy)),
        None => purpose == ImageUse::Command,
    }
}

fn naming_in(found: &pb::NewestImageReply) -> Option<Naming> {
    Naming::from_pb(found.naming.clone()?).ok()
}

fn platform_in(found: &pb::NewestImageReply) -> String {
    found.platform.as_ref().map(|platform| format!("{}/{}", platform.os, platform.architecture)).unwrap_or_default()
}

impl Worker {
    /// Returns the images of the cluster, or `None` if this node has no contact with a manager.
    pub fn cluster_images(&self) -> Option<ClusterImages> {
        let connected = Some(self.connected()?);
        Some(ClusterImages {
            connected,
            kept: Arc::clone(&self.inner.images_channel),
            ..self.inner.host.cluster_images()?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_nodes_image_replaces_neither_a_pull_nor_an_own_image_if_the_registry_has_the_name() {
        let manifest = Digest::from_hex(&"a".repeat(64)).expect("a digest");
        let asks = |own: Option<OwnName>| {
            [ImageUse::Command, ImageUse::Task, ImageUse::Build("linux/amd64")].map(|it| registry_comes_first(own, it))
        };
        let own = |origin: Option<Origin>| Some(OwnName { manifest, at: TimestampMs(0), origin });
        assert_eq!(asks(None), [true, false, false]);
        assert_eq!(asks(own(None)), [true; 3], "an earlier release may have pulled it");
        assert_eq!(asks(own(Some(Origin::Here))), [true; 3]);
        assert_eq!(asks(own(Some(Origin::Copy))), [false; 3]);
    }
}
