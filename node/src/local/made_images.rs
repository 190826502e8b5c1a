//! Calls that create images from containers and archives, list changed files, and search registries.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_image::{Change, ChangeKind, Committed, ImageError, ImageId, NewImage, changes, pack_whole};
use rswarm_types::standalone::Standalone;
use tokio_util::io::StreamReader;
use tonic::{Status, Streaming};

use super::LocalApi;
use super::image_store::{ArchiveStream, blocking, outgoing};
use super::images::{auth, refused};
use crate::errors::chain;

/// Maximum number of search results, as in Docker.
const RESULTS_MAX: u32 = 100;
/// Default number of search results.
const RESULTS: u32 = 25;

fn new_image(image: Option<pb::NewImage>) -> Result<NewImage, Status> {
    let pb::NewImage { reference, author, comment, changes, config } = image.unwrap_or_default();
    let config = if config.is_empty() { Ok(serde_json::Map::new()) } else { serde_json::from_str(&config) };
    let config = config.map_err(|error| Status::invalid_argument(format!("the image's config is none: {error}")))?;
    Ok(NewImage { reference, author, comment, changes, config })
}

/// Files of a container: the layers of its image, bottom first, and its own layer.
struct Files {
    record: Standalone,
    layers: Vec<PathBuf>,
    own: PathBuf,
}

impl LocalApi {
    async fn files_of(&self, name: &str) -> Result<Files, Status> {
        let (worker, id) = self.running_or_named(name).await?;
        let standing = worker.standing(id).await;
        let record = standing.ok_or_else(|| Status::not_found(format!("no such container: {name}")))?.record;
        let (images, image) = (self.daemon.images.clone(), record.spec.task.container.image.clone());
        let found = blocking(move || images.get(&image).ok_or(ImageError::Unknown(image))).await?;
        let own = self.daemon.runtime.own_layer(&id.to_string());
        Ok(Files { record, layers: found.layers, own })
    }

    pub(super) async fn changes_of_one(&self, request: pb::Ref) -> Result<pb::PathChanges, Status> {
        let Files { layers, own, .. } = self.files_of(&request.name).await?;
        let found = blocking(move || changes(&layers, &own).map_err(ImageError::Files)).await?;
        let shown = |Change { path, kind }: Change| {
            let kind = match kind {
                ChangeKind::Modified => pb::path_change::Kind::Modified,
                ChangeKind::Added => pb::path_change::Kind::Added,
                ChangeKind::Deleted => pb::path_change::Kind::Deleted,
            };
            pb::PathChange { kind: kind.into(), path: path.to_string_lossy().into_owned() }
        };
        Ok(pb::PathChanges { changes: found.into_iter().map(shown).collect() })
    }

    pub(super) async fn export_one(&self, request: pb::Ref) -> Result<ArchiveStream, Status> {
        let Files { record, layers, own } = self.files_of(&request.name).await?;
        let id = record.id.to_string();
        self.tell("container", "export", &id, &[("name", record.name()), ("image", &record.image)]);
        Ok(outgoing(&self.daemon.tasks, move |out| pack_whole(&layers, &own, out).map_err(ImageError::Files)))
    }

    pub(super) async fn commit_one(&self, request: pb::CommitRequest) -> Result<pb::ImageMade, Status> {
        let Files { record, own, .. } = self.files_of(&request.container).await?;
        let id = record.id;
        let new = new_image(request.image)?;
        let (reference, comment) = (new.reference.clone(), new.comment.clone());
        let committed = Committed {
            id: id.to_string(),
            image: record.spec.task.container.image.clone(),
            spec: Arc::clone(&record.spec),
            own,
        };
        let worker = self.daemon.worker().await.map_err(|error| Status::failed_precondition(chain(&*error)))?;
        // Pause the container, so that its files do not change. A container that is stopped or already paused stays as
        // it is.
        let is_asleep = !request.runs_on && worker.hold_container(id, true).await.is_ok();
        let images = self.daemon.images.clone();
        // Run this as a separate task, so that the container is always resumed, even if the client disconnects.
        let made = self.daemon.tasks.spawn(
            async move {
                let made = images.commit(committed, new).await;
                if is_asleep && let Err(error) = worker.hold_container(id, false).await {
                    // The container was stopped or resumed in the meantime.
                    tracing::warn!(task.id = %id, %error, "a container is not woken after its commit");
                }
                made
            }
            .boxed(),
        );
        let image = made.await.map_err(|e| Status::internal(e.to_string()))?.map_err(|e| refused(&e))?.to_string();
        self.publish_names(std::slice::from_ref(&reference)).await;
        let attributes =
            [("name", record.name()), ("comment", &comment), ("imageID", &image), ("imageRef", &reference)];
        self.tell("container", "commit", &id.to_string(), &attributes);
        Ok(pb::ImageMade { id: image })
    }

    pub(super) async fn import(&self, mut parts: Streaming<pb::ImportPart>) -> Result<pb::ImageMade, Status> {
        use pb::import_part::Part;
        let Some(Part::Request(request)) = parts.message().await?.and_then(|part| part.part) else {
            return Err(Status::invalid_argument("an import begins with what is said of the image"));
        };
        let new = new_image(request.image)?;
        let reference = new.reference.clone();
        if !request.url.is_empty() {
            let made = self.daemon.images.import_from(&request.url, &request.platform, new).await;
            return self.imported(made, &reference).await;
        }
        // Pass errors on, so that an interrupted archive is not mistaken for a complete one.
        let data = parts.filter_map(|part| {
            std::future::ready(match part.map(|part| part.part) {
                Ok(Some(Part::Data(data))) => Some(Ok(data)),
                Ok(_) => None,
                Err(status) => Some(Err(io::Error::other(status))),
            })
        });
        let made = self.daemon.images.import(StreamReader::new(data), &request.platform, new).await;
        self.imported(made, &reference).await
    }

    async fn imported(&self, made: Result<ImageId, ImageError>, reference: &str) -> Result<pb::ImageMade, Status> {
        let id = made.map_err(|e| refused(&e))?.to_string();
        self.publish_names(&[reference.to_owned()]).await;
        self.tell("image", "import", &id, &[("name", if reference.is_empty() { &id } else { reference })]);
        Ok(pb::ImageMade { id })
    }

    pub(super) async fn search(&self, request: pb::SearchRequest) -> Result<pb::SearchReply, Status> {
        let limit = if request.limit == 0 { RESULTS } else { request.limit };
        if limit > RESULTS_MAX {
            return Err(Status::invalid_argument(format!("limit {limit} is outside the range of [1, {RESULTS_MAX}]")));
        }
        if request.term.trim().is_empty() {
            return Err(Status::invalid_argument("nothing was said to search for"));
        }
        let auth = auth(&request.registry_auth)?;
        let found = self.daemon.images.search_registry(&request.term, limit, auth.as_ref()).await;
        let shown = |image: rswarm_image::HubImage| pb::HubImage {
            name: image.name,
            description: image.description,
            stars: image.stars,
            is_official: image.is_official,
            is_automated: image.is_automated,
        };
        Ok(pb::SearchReply { images: found.map_err(|e| refused(&e))?.into_iter().map(shown).collect() })
    }
}
