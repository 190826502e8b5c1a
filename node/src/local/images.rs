//! Calls that pull, push, load and list images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt};
use rswarm_api::{Reason, pb};
use rswarm_client::socket_channel;
use rswarm_image::{
    Digest, ImageError, ImageId, ImageStore, ImageSummary, PullProgress, PullStep, Reference, RegistryAuth,
    RegistryError, Removed,
};
use rswarm_types::spec::MountKind;
use rswarm_types::spec::Platform;
use rswarm_types::tag::TagRecord;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::LocalApi;
use super::service::ProgressStream;
use crate::errors::chain;

/// Maximum number of progress reports that wait for a slow reader. Further ones are dropped, because only the latest
/// state matters.
const PROGRESS_QUEUE: usize = 256;
/// Size in bytes of the buffer between the socket and the unpacker.
const LOAD_BUFFER: usize = 1 << 20;

/// Maximum time for the managers to record a pull. It covers an election.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

type Report = Result<pb::ImageProgress, Status>;

/// Sends progress reports. The string is the status of a finished layer.
struct Teller(mpsc::Sender<Report>, &'static str);

impl Teller {
    async fn warn(&self, warning: Option<String>) {
        let Some(status) = warning.map(|text| format!("Warning: {text}")) else { return };
        // Ignore errors: the client may have disconnected.
        let _ = self.0.send(Ok(pb::ImageProgress { status, ..Default::default() })).await;
    }

    /// Ignore a full queue: only intermediate steps can get lost, never the result.
    fn tell(&self, progress: PullProgress) {
        let _ = self.0.try_send(Ok(shown(progress, self.1)));
    }
}

/// Reported states of the layers in a pull. A layer is reported either as existing or as completed, never as both.
#[derive(Default)]
struct Layers {
    /// Layers whose blob exists, but which may still have to be unpacked.
    held: BTreeSet<Digest>,
    finished: BTreeSet<Digest>,
    /// Digest of the image in its registry.
    manifest: Option<Digest>,
}

impl Layers {
    /// Returns the report for a step, if there is one.
    fn next(&mut self, progress: PullProgress) -> Option<PullProgress> {
        let Some(layer) = progress.layer else {
            if let PullStep::Resolved(digest) = progress.step {
                self.manifest = Some(digest);
            }
            return matches!(progress.step, PullStep::Retrying(_)).then_some(progress);
        };
        if self.finished.contains(&layer) {
            return None;
        }
        match progress.step {
            PullStep::Exists => {
                self.held.insert(layer);
                None
            }
            PullStep::Done => {
                self.finished.insert(layer);
                let step = if self.held.remove(&layer) { PullStep::Exists } else { PullStep::Done };
                Some(PullProgress { layer: Some(layer), step })
            }
            step => {
                self.held.remove(&layer);
                Some(PullProgress { layer: Some(layer), step })
            }
        }
    }
}

/// Returns the complete name of an image, e.g. `docker.io/library/nginx:1.27`.
fn full_name(reference: &Reference) -> String {
    let name = reference.name();
    match (reference.tag(), reference.digest()) {
        (_, Some(digest)) => format!("{name}@{digest}"),
        (Some(tag), None) => format!("{name}:{tag}"),
        (None, None) => name,
    }
}

/// Sender and receiver of progress reports.
struct Reports {
    sender: mpsc::Sender<Report>,
    receiver: mpsc::Receiver<Report>,
}

pub(super) fn refused(error: &ImageError) -> Status {
    let text = chain(error);
    match error {
        ImageError::Unknown(_) => Status::not_found(text),
        ImageError::InUse { .. } | ImageError::SeveralNames { .. } => Status::already_exists(text),
        ImageError::Reference(_) | ImageError::Ambiguous(_) | ImageError::Pinned(_) | ImageError::Change(_) => {
            Status::invalid_argument(text)
        }
        ImageError::Registry(RegistryError::NotFound { .. }) => Reason::NotInRegistry.on(Status::unknown(text)),
        ImageError::Registry(error) if error.lacks_login() => Reason::LoginNeeded.on(Status::unknown(text)),
        _ => Status::unknown(text),
    }
}

/// Converts an image for a list.
pub(super) fn listed(image: ImageSummary) -> pb::Image {
    pb::Image {
        id: image.id.to_string(),
        tags: image.repo_tags,
        digests: image.repo_digests,
        created_at: image.created.as_deref().map(crate::local::info::unix_ms).unwrap_or_default(),
        size: image.size,
        shared_size: image.shared_size,
        ..Default::default()
    }
}

pub(super) fn auth(header: &str) -> Result<Option<RegistryAuth>, Status> {
    RegistryAuth::from_docker_header(header).map_err(|e| Status::invalid_argument(chain(&e)))
}

/// Returns the id of a stored image by its name.
async fn known(images: &ImageStore, reference: &str) -> Option<ImageId> {
    let (images, reference) = (images.clone(), reference.to_owned());
    rswarm_runtime::blocking(move || images.get(&reference).map(|image| image.id)).await.ok().flatten()
}

/// Converts a progress report. `done` is the status of a finished layer.
fn shown(progress: PullProgress, done: &str) -> pb::ImageProgress {
    let layer = progress.layer.map(|d| d.to_string()).unwrap_or_default();
    let (status, current, total) = match progress.step {
        PullStep::Resolved(digest) => (format!("Digest: {digest}"), 0, 0),
        PullStep::Exists => ("Already exists".into(), 0, 0),
        PullStep::Downloading { done, total } => ("Downloading".into(), done, total),
        PullStep::Uploading { done, total } => ("Pushing".into(), done, total),
        PullStep::Retrying(why) => (format!("Retrying: {why}"), 0, 0),
        PullStep::Unpacking => ("Extracting".into(), 0, 0),
        PullStep::Done => (done.into(), 0, 0),
    };
    pb::ImageProgress { layer, status, current, total, done: String::new() }
}

impl LocalApi {
    pub(super) async fn resolve(&self, request: pb::ResolveImageRequest) -> Result<pb::ResolvedImage, Status> {
        let auth = auth(&request.registry_auth)?;
        let resolved = self.daemon.images.resolve(&request.reference, auth.as_ref()).await.map_err(|e| refused(&e))?;
        Ok(pb::ResolvedImage {
            reference: resolved.pinned(),
            platforms: resolved
                .platforms
                .into_iter()
                .map(|(os, architecture)| pb::Platform { os, architecture })
                .collect(),
            warning: String::new(),
        })
    }

    pub(super) async fn pull(&self, request: pb::PullImageRequest) -> Result<ProgressStream, Status> {
        let auth = auth(&request.registry_auth)?;
        let reference = Reference::parse(&request.reference).map_err(|e| refused(&ImageError::Reference(e)))?;
        let api = self.clone();
        let (tell, reports) = Self::reports("Pull complete");
        let pulled = async move {
            if let Some(project) = request.project {
                return api.pull_for_project(&request.reference, auth.as_ref(), project, &tell).await;
            }
            if !request.all_tags {
                return api.pull_one(&reference, auth.as_ref(), !request.is_implied, &tell).await;
            }
            for name in api.daemon.images.tags(&request.reference, auth.as_ref()).await? {
                api.pull_one(&Reference::parse(&name)?, auth.as_ref(), true, &tell).await?;
            }
            Ok(reference.name())
        };
        Ok(self.run(reports, pulled.map(|done| done.map(|done| pb::ImageProgress { done, ..Default::default() }))))
    }

    /// Gives this node the image that a deploy has chosen, under its tag. Returns the image's id.
    async fn pull_for_project(
        &self,
        pinned: &str,
        auth: Option<&RegistryAuth>,
        project: pb::ProjectPull,
        tell: &Teller,
    ) -> Result<String, ImageError> {
        let images = &self.daemon.images;
        if project.may_download && known(images, pinned).await.is_none() {
            self.pull_one(&Reference::parse(pinned)?, auth, false, tell).await?;
        }
        let (store, source) = (images.clone(), pinned.to_owned());
        let tag = move || {
            let image = store.get(&source).ok_or_else(|| ImageError::Unknown(source.clone()))?;
            let (name, digest) = source.split_once('@').unwrap_or_default();
            // An image that was built or loaded has its names already, and they are no registry's.
            let is_pulled = image.repo_digests.iter().any(|own| own.ends_with(digest));
            let is_due = store.get(name).is_none_or(|named| project.moves_tag && named.id != image.id);
            let name = Some(name.to_owned()).filter(|_| project.is_tagged && is_pulled && is_due);
            name.iter().try_for_each(|name| store.tag_pulled(&source, name))?;
            Ok::<_, ImageError>((image.id, name))
        };
        let (id, name) = rswarm_runtime::blocking(tag).await??;
        if let Some(name) = name {
            self.publish_names(&[name]).await;
        }
        Ok(id.to_string())
    }

    /// Tells the managers that a user has removed images, so that the next `up` asks the registry.
    async fn forget_images(&self, digests: Vec<String>) {
        let worker = self.daemon.running_worker().filter(|worker| worker.connected().is_some());
        if digests.is_empty() || worker.is_none() {
            return;
        }
        let daemon = rswarm_client::Daemon::new(socket_channel(&self.daemon.settings.run_dir.join("rswarm.sock")));
        match timeout(RECORD_TIMEOUT, Box::pin(daemon.forget_images(digests))).await {
            Ok(Ok(())) => {}
            // The images of a worker that may not change the cluster count only there.
            Ok(Err(error)) if error.code() == Code::PermissionDenied => {}
            _ => tracing::warn!("the managers have not recorded the removal of an image; the next up may get it again"),
        }
    }

    /// Pulls an image, reports the progress, and returns its complete name.
    async fn pull_one(
        &self,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
        is_recorded: bool,
        tell: &Teller,
    ) -> Result<String, ImageError> {
        let (images, name) = (&self.daemon.images, reference.familiar());
        let say = async |layer: String, status: String| {
            // Ignore errors: the client may have disconnected.
            let _ = tell.0.send(Ok(pb::ImageProgress { layer, status, ..Default::default() })).await;
        };
        let from = format!("Pulling from {}", reference.repository());
        match reference.digest() {
            Some(digest) => say(String::new(), format!("{digest}: {from}")).await,
            None => say(reference.tag().unwrap_or_default().to_owned(), from).await,
        }
        let before = known(images, &name).await;
        let layers = Mutex::new(Layers::default());
        let told = |step| {
            let next = layers.lock().unwrap_or_else(PoisonError::into_inner).next(step);
            if let Some(step) = next {
                tell.tell(step);
            }
        };
        let image = images.pull(&name, auth, told).await?;
        let manifest = layers.into_inner().unwrap_or_else(PoisonError::into_inner).manifest.or(reference.digest());
        if let Some(digest) = manifest {
            say(String::new(), format!("Digest: {digest}")).await;
            if is_recorded {
                tell.warn(self.record_tag(reference, digest, Vec::new()).await).await;
            }
        }
        let is_news = before != Some(image.id);
        let what = if is_news { "Downloaded newer image for" } else { "Image is up to date for" };
        say(String::new(), format!("Status: {what} {name}")).await;
        self.tell("image", "pull", &name, &[("name", &name)]);
        Ok(full_name(reference))
    }

    pub(super) async fn push(&self, request: pb::PullImageRequest) -> Result<ProgressStream, Status> {
        let auth = auth(&request.registry_auth)?;
        self.follow_name(&request.reference).await?;
        let api = self.clone();
        let (tell, reports) = Self::reports("Pushed");
        Ok(self.run(reports, async move {
            let pushed = api.daemon.images.push(&request.reference, auth.as_ref(), |step| tell.tell(step)).await?;
            if let Ok(digest) = pushed.digest.parse() {
                tell.warn(api.record_tag(&Reference::parse(&request.reference)?, digest, Vec::new()).await).await;
            }
            Ok(pb::ImageProgress { done: pushed.digest, total: pushed.manifest_bytes, ..Default::default() })
        }))
    }

    /// Tells the managers what a tag means after a pull or a push, so that the next `up` runs that image. Without
    /// `platforms`, the stored image has them. Returns a warning if the managers have not recorded the tag.
    pub(super) async fn record_tag(
        &self,
        reference: &Reference,
        digest: Digest,
        mut platforms: Vec<(String, String)>,
    ) -> Option<String> {
        if reference.digest().is_some() || self.daemon.running_worker().is_none() {
            return None;
        }
        let (images, name) = (self.daemon.images.clone(), reference.familiar());
        let pull = TagRecord { name: name.clone(), digest: digest.to_string(), ..TagRecord::default() };
        let record = async {
            if platforms.is_empty() {
                let stored = rswarm_runtime::blocking(move || images.platforms_of(&name, digest)).await;
                platforms = stored.map_err(|error| Status::internal(error.to_string()))?;
            }
            let platforms = platforms.into_iter().map(|(os, architecture)| Platform { os, architecture }).collect();
            let daemon = rswarm_client::Daemon::new(socket_channel(&self.daemon.settings.run_dir.join("rswarm.sock")));
            daemon.record_pull(&TagRecord { platforms, ..pull }).await
        };
        let why = match timeout(RECORD_TIMEOUT, Box::pin(record)).await {
            Ok(Ok(())) => return None,
            Ok(Err(error)) if Reason::of(&error) == Some(Reason::NotInSwarm) => return None,
            // The names on a worker that may not change the cluster count only there.
            Ok(Err(error)) if error.code() == Code::PermissionDenied => {
                return Some(
                    "this node is a worker, so stacks do not get this version; for that, pull it on a manager".into(),
                );
            }
            Ok(Err(error)) => error.message().to_owned(),
            Err(_) => "the managers do not answer".to_owned(),
        };
        Some(format!("stacks will not get this image before the next pull: {why}"))
    }

    fn reports(done: &'static str) -> (Teller, Reports) {
        let (sender, receiver) = mpsc::channel(PROGRESS_QUEUE);
        (Teller(sender.clone(), done), Reports { sender, receiver })
    }

    /// Runs a transfer to its end, even if the reader disconnects. The last report contains the result.
    fn run(
        &self,
        reports: Reports,
        transfer: impl Future<Output = Result<pb::ImageProgress, ImageError>> + Send + 'static,
    ) -> ProgressStream {
        let Reports { sender, receiver } = reports;
        self.daemon.tasks.spawn(
            async move {
                let last = transfer.await.map_err(|error| refused(&error));
                // Ignore errors: the client may have disconnected.
                let _ = sender.send(last).await;
            }
            .boxed(),
        );
        ReceiverStream::new(receiver).boxed()
    }

    pub(super) async fn load(&self, mut chunks: Streaming<pb::ImageChunk>) -> Result<pb::LoadImageReply, Status> {
        let (mut writer, reader) = tokio::io::duplex(LOAD_BUFFER);
        let feed = async move {
            while let Some(chunk) = chunks.message().await? {
                if writer.write_all(&chunk.data).await.is_err() {
                    // The unpacker has stopped, and its own error contains the reason.
                    break;
                }
            }
            Ok::<_, Status>(())
        };
        let (fed, loaded) = tokio::join!(feed, self.daemon.images.load(reader));
        let loaded = loaded.map_err(|e| refused(&e))?;
        fed?;
        self.publish_names(&loaded.iter().flat_map(|image| image.references.clone()).collect::<Vec<_>>()).await;
        for image in &loaded {
            let id = image.id.to_string();
            self.tell("image", "load", &id, &[("name", image.references.first().unwrap_or(&id))]);
        }
        let lines = loaded
            .into_iter()
            .flat_map(|image| if image.references.is_empty() { vec![image.id.to_string()] } else { image.references });
        Ok(pb::LoadImageReply { loaded: lines.collect() })
    }

    pub(super) async fn image_list(&self, _: pb::Empty) -> Result<pb::ImageList, Status> {
        let store = self.daemon.images.clone();
        // The labels are in the config of each image.
        let list = rswarm_runtime::blocking(move || {
            let with_labels = |image: ImageSummary| {
                let labels = store.get(&image.id.to_string()).map(|known| known.config.labels).unwrap_or_default();
                pb::Image { labels, ..listed(image) }
            };
            pb::ImageList { images: store.list().into_iter().map(with_labels).collect(), size: store.size() }
        });
        list.await.map_err(|error| Status::internal(error.to_string()))
    }

    pub(super) async fn drop_image(&self, request: pb::RemoveImageRequest) -> Result<pb::RemoveImageReply, Status> {
        let used = self.images_in_use().await?;
        let images = self.daemon.images.clone();
        let pulled_as = images.get(&request.reference).map(|image| image.repo_digests).unwrap_or_default();
        let removed = rswarm_runtime::blocking(move || {
            images.remove(&request.reference, request.force, &|id: &ImageId| used.contains(id))
        })
        .await
        .map_err(|e| Status::internal(e.to_string()))?
        .map_err(|e| refused(&e))?;
        let mut reply = pb::RemoveImageReply::default();
        for line in removed {
            match line {
                Removed::Untagged(name) => {
                    self.tell("image", "untag", &name, &[("name", &name)]);
                    reply.untagged.push(name);
                }
                Removed::Deleted(id) => {
                    self.tell("image", "delete", &id, &[("name", &id)]);
                    reply.deleted.push(id);
                }
            }
        }
        self.publish_names(&reply.untagged).await;
        let gone = pulled_as.iter().filter(|name| !reply.deleted.is_empty() || reply.untagged.contains(name));
        self.forget_images(gone.filter_map(|name| Some(name.split_once('@')?.1.to_owned())).collect()).await;
        Ok(reply)
    }

    pub(super) async fn images_in_use(&self) -> Result<Vec<ImageId>, Status> {
        let containers = match self.worker_of_containers().await? {
            Some(worker) => worker.containers().await,
            None => Vec::new(),
        };
        let one_of_each = BTreeMap::from_iter(containers.iter().map(|own| ((&own.image_id, &own.image), own)));
        let own = one_of_each.into_values().filter_map(|container| self.image_of(container));
        Ok(own.chain(containers.iter().flat_map(|container| self.mounted_images(container))).collect())
    }

    /// Returns the images that a container has mounted, even if their names have moved, and those of its next start.
    pub(super) fn mounted_images(&self, container: &rswarm_api::container::ContainerView) -> Vec<ImageId> {
        let store = &self.daemon.images;
        let mounts = container.mounts.iter().map(|point| &point.mount).filter(|mount| mount.kind == MountKind::Image);
        let named = Vec::from_iter(mounts.map(|mount| store.get(&mount.source)));
        if named.is_empty() {
            return Vec::new();
        }
        let mounted = self.daemon.runtime.mounted_layers(&container.task.to_string());
        let all = store.list().into_iter().filter_map(|image| store.get(&image.id.to_string()));
        let held = all.filter(|image| mounted.contains(&image.layers));
        held.chain(named.into_iter().flatten()).map(|image| image.id).collect()
    }

    pub(super) fn image_of(&self, container: &rswarm_api::container::ContainerView) -> Option<ImageId> {
        let name = if container.image_id.is_empty() { &container.image } else { &container.image_id };
        self.daemon.images.get(name).map(|image| image.id)
    }

    pub(super) async fn login(&self, request: pb::LoginRequest) -> Result<pb::LoginReply, Status> {
        let auth = auth(&request.registry_auth)?
            .ok_or_else(|| Status::invalid_argument("a user name and a password are needed"))?;
        self.daemon.images.check_login(&request.registry, &auth).await.map_err(|e| refused(&e))?;
        Ok(pb::LoginReply { status: "Login Succeeded".into(), identity_token: String::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_exists_already_or_is_completed_never_both() {
        let digest = |digit: &str| format!("sha256:{}", digit.repeat(64)).parse::<Digest>().expect("a digest");
        let (here, blob, new) = (digest("a"), digest("b"), digest("c"));
        let mut layers = Layers::default();
        let mut told = Vec::new();
        for (layer, step) in [
            (None, PullStep::Resolved(digest("f"))),
            (Some(here), PullStep::Exists),
            (Some(blob), PullStep::Exists),
            (Some(new), PullStep::Downloading { done: 0, total: 1 }),
            (Some(here), PullStep::Done),
            (Some(blob), PullStep::Unpacking),
            (Some(blob), PullStep::Done),
            (Some(new), PullStep::Done),
            // The image contains this layer twice.
            (Some(new), PullStep::Exists),
            (Some(new), PullStep::Done),
        ] {
            told.extend(layers.next(PullProgress { layer, step }).map(|p| shown(p, "Pull complete")));
        }
        let told: Vec<String> = told.iter().map(|p| format!("{} {}", &p.layer[7..8], p.status)).collect();
        assert_eq!(told, ["c Downloading", "a Already exists", "b Extracting", "b Pull complete", "c Pull complete"]);
        assert_eq!(layers.manifest, Some(digest("f")));
    }

    #[test]
    fn the_last_line_of_a_pull_names_the_requested_image() {
        for (asked, full) in
            [("nginx", "docker.io/library/nginx:latest"), ("registry:5001/nginx:1.22", "registry:5001/nginx:1.22")]
        {
            assert_eq!(full_name(&Reference::parse(asked).expect("a reference")), full);
        }
    }
}
