//! Calls for stored images: inspect, tag, save, remove and prune.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use futures::StreamExt as _;
use futures::stream::BoxStream;
use rswarm_api::pb;
use rswarm_image::{Digest, ImageDetails, ImageError, ImageId, Removed};
use rswarm_types::sort::CollectExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::Status;

use super::images::{listed, refused};
use super::{LocalApi, NS_PER_MS};

/// Size in bytes of the pieces in which an archive is sent.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of pieces that wait for a slow reader.
const CHUNKS_QUEUE: usize = 4;

pub(super) type ArchiveStream = BoxStream<'static, Result<pb::ImageChunk, Status>>;

/// Runs blocking work, and converts its error to a status.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, Status> {
    rswarm_runtime::blocking(work).await.map_err(|e| Status::internal(e.to_string()))?.map_err(|e| refused(&e))
}

/// Streams an archive to a reader while it is being written.
pub(super) fn outgoing(
    tasks: &TaskTracker,
    write: impl FnOnce(Outgoing) -> Result<(), ImageError> + Send + 'static,
) -> ArchiveStream {
    let (chunks, receiver) = mpsc::channel(CHUNKS_QUEUE);
    rswarm_runtime::blocking_in(tasks, move || {
        if let Err(error) = write(Outgoing { chunks: chunks.clone(), buffer: Vec::new() }) {
            // Ignore errors: the reader may have disconnected.
            let _ = chunks.blocking_send(Err(refused(&error)));
        }
    });
    ReceiverStream::new(receiver).boxed()
}

/// A writer that sends an archive to a reader.
pub(super) struct Outgoing {
    chunks: mpsc::Sender<Result<pb::ImageChunk, Status>>,
    buffer: Vec<u8>,
}

impl Outgoing {
    fn send(&mut self) -> io::Result<()> {
        let data = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES)).into();
        self.chunks.blocking_send(Ok(pb::ImageChunk { data })).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Outgoing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.send()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() { Ok(()) } else { self.send() }
    }
}

/// Returns whether an image has a label, given as `KEY` or `KEY=VALUE`.
fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|own| own == value),
        None => labels.contains_key(wanted),
    }
}

/// Returns whether an image matches the filters of a prune. Images in use are excluded later.
fn is_meant(request: &pb::PruneImagesRequest, details: &ImageDetails) -> bool {
    let (image, labels) = (listed(details.summary.clone()), &details.config.labels);
    let is_nameless = image.tags.is_empty() && image.digests.is_empty();
    (request.all || is_nameless)
        && (request.until == 0 || image.created_at.saturating_mul(NS_PER_MS) < request.until)
        && request.labels.iter().all(|label| has_label(labels, label))
        && !request.without_labels.iter().any(|label| has_label(labels, label))
}

pub(super) fn own_image(details: &ImageDetails) -> pb::OwnImage {
    let known = details.summary.repo_digests.iter().filter_map(|name| name.split_once('@'));
    let digests = known.map(|(_, digest)| digest.to_owned()).chain([details.manifest.to_string()]);
    let index = details.index.map(|index| index.to_string());
    pb::OwnImage {
        names: details.summary.repo_tags.clone(),
        digests: digests.chain(index).collect(),
        ..Default::default()
    }
}

impl LocalApi {
    pub(super) async fn image_details(&self, request: pb::Ref) -> Result<pb::ImageDetails, Status> {
        let images = self.daemon.images.clone();
        let details = blocking(move || images.details(&request.name)).await?;
        let layer = |(digest, size): (Digest, u64)| pb::ImageLayer { digest: digest.to_string(), size };
        Ok(pb::ImageDetails {
            image: Some(listed(details.summary)),
            config: details.document.into(),
            layers: details.layers.into_iter().map(layer).collect(),
            manifest: details.manifest.to_string(),
            folders: details.folders.iter().map(|folder| folder.display().to_string()).collect(),
        })
    }

    pub(super) async fn name_image(&self, request: pb::TagImageRequest) -> Result<pb::Empty, Status> {
        let (images, target) = (self.daemon.images.clone(), request.target.clone());
        self.follow_name(&request.source).await?;
        blocking(move || images.tag(&request.source, &request.target)).await?;
        self.publish_names(std::slice::from_ref(&target)).await;
        self.tell("image", "tag", &target, &[("name", &target)]);
        Ok(pb::Empty {})
    }

    pub(super) async fn save(&self, request: pb::SaveImagesRequest) -> Result<ArchiveStream, Status> {
        let (images, references) = (self.daemon.images.clone(), request.references);
        // A name without a tag means all tags of the repository on this node.
        for reference in references.iter().filter(|name| name.rsplit('/').next().is_some_and(|it| it.contains(':'))) {
            self.follow_name(reference).await?;
        }
        // Check that all images exist before writing anything.
        let (known, asked) = (images.clone(), references.clone());
        blocking(move || asked.iter().try_for_each(|name| known.check_saved(name))).await?;
        Ok(outgoing(&self.daemon.tasks, move |out| images.save(&references, out)))
    }

    pub(super) async fn prune(&self, request: pb::PruneImagesRequest) -> Result<pb::PruneImagesReply, Status> {
        let used: BTreeSet<ImageId> = self.images_in_use().await?.into_iter().collect_tree();
        let store = self.daemon.images.clone();
        let meant = blocking(move || {
            let images = store.list().into_iter().filter(|image| !used.contains(&image.id));
            let details = images.filter_map(|image| store.details(&image.id.to_string()).ok());
            Ok(details.filter(|details| is_meant(&request, details)).collect::<Vec<_>>())
        })
        .await?;
        let needed = self.needed_by_services(meant.iter().map(own_image).collect()).await.map_err(|why| {
            self.note_lock(Status::unavailable(format!(
                "nothing was removed: services may need these images, and {why}"
            )))
        })?;
        let (store, mut reply) = (self.daemon.images.clone(), pb::PruneImagesReply::default());
        let mut gone = Vec::new();
        for (place, details) in meant.into_iter().enumerate() {
            match needed.contains(&place) {
                true => reply
                    .kept
                    .push(details.summary.repo_tags.first().cloned().unwrap_or(details.summary.id.to_string())),
                false => gone.push(details.summary),
            }
        }
        let removed = blocking(move || {
            let (before, mut removed) = (store.stored(), Vec::new());
            for image in gone {
                match store.remove(&image.id.to_string(), true, &|_| false) {
                    Ok(lines) => removed.extend(lines),
                    // Another call has removed the image.
                    Err(ImageError::Unknown(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok((removed, before, store.stored()))
        });
        let (removed, before, after) = removed.await?;
        reply.reclaimed = before.total.saturating_sub(after.total);
        reply.still_cached = after.of_builds.saturating_sub(before.of_builds);
        self.tell_removal(removed, &mut reply).await;
        Ok(reply)
    }

    /// Publishes the removal of images, and adds it to a reply.
    pub(super) async fn tell_removal(&self, removed: Vec<Removed>, reply: &mut pb::PruneImagesReply) {
        for line in removed {
            let (action, name, lines) = match line {
                Removed::Untagged(name) => ("untag", name, &mut reply.untagged),
                Removed::Deleted(id) => ("delete", id, &mut reply.deleted),
            };
            self.tell("image", action, &name, &[("name", &name)]);
            lines.push(name);
        }
        self.publish_names(&reply.untagged).await;
    }

    /// Returns the indexes of the images that the cluster's services use, or why that is unknown.
    pub(super) async fn needed_by_services(&self, images: Vec<pb::OwnImage>) -> Result<BTreeSet<usize>, String> {
        let member = self
            .daemon
            .membership
            .view()
            .member
            .as_ref()
            .map(|own| (own.worker.clone(), own.credentials.identity().node));
        // A locked node has no member's worker either, but its cluster has services.
        if images.is_empty() || member.is_none() && matches!(self.daemon.data.node(), Ok(None)) {
            return Ok(BTreeSet::new());
        }
        let (worker, node) = member.ok_or("this node cannot ask its managers; rswarm info says why")?;
        worker.needed_images(images.clone()).await.or_else(|why| {
            // A full disk stops the only manager, and must be cleaned without it.
            let last = self.daemon.last_state.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
            let state = last.map(|last| last.state).filter(|state| state.node(node).is_some()).ok_or(why)?;
            Ok(rswarm_reconcile::images::needed(&state, &images).into_iter().map(|place| place as usize).collect())
        })
    }
}
