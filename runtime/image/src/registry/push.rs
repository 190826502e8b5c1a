//! Pushes images to registries.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, PoisonError};

use futures::TryStreamExt as _;

use crate::auth::RegistryAuth;
use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::layer::unpack::LayerError;
use crate::limits::DOWNLOADS_AT_ONCE;
use crate::manifest;
use crate::reference::Reference;
use crate::registry::pull::troubles;
use crate::registry::{News, Purpose, Session};
use crate::store::index::{LayerRecord, Record};
use crate::store::make::{describe_blob, write_layer};
use crate::store::{Activity, ImageStore, Inner, PullProgress, PullStep, Report};
use crate::tarball::compression::Compression;

/// The manifest or the index that was uploaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    pub digest: String,
    pub manifest_bytes: u64,
    pub media_type: String,
}

impl ImageStore {
    /// Pushes an image to the registry in its name, as in Docker. Returns the manifest for pulling it. If a build for
    /// several platforms has created the name, pushes all its images with an index.
    ///
    /// # Errors
    ///
    /// If the image does not exist, if its name contains a digest, or if the registry refuses the request.
    ///
    /// # Cancel safety
    ///
    /// The registry keeps the uploaded blobs. The name is set last.
    pub async fn push(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Pushed, ImageError> {
        let reference = Reference::parse(reference)?;
        if reference.digest().is_some() {
            return Err(ImageError::Pinned(reference.familiar()));
        }
        let record = self.inner.find(&reference.familiar())?;
        let ids = record.platforms_of(&reference.familiar()).cloned().unwrap_or_else(|| vec![record.id]);
        self.push_images(&ids, &reference, Some(reference.tag().unwrap_or("latest")), auth, progress).await
    }

    /// Pushes one image, or the images for several platforms with an index. Without a tag, the result can only be
    /// pulled by its digest.
    ///
    /// # Errors
    ///
    /// If an image does not exist, or if the registry refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Like [`ImageStore::push`].
    pub async fn push_images(
        &self,
        ids: &[ImageId],
        repository: &Reference,
        tag: Option<&str>,
        auth: Option<&RegistryAuth>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Pushed, ImageError> {
        let activity = self.begin().await;
        let pushed = self.push_in(ids, (repository, tag), auth, &activity, &progress).await;
        self.end(activity).await;
        pushed
    }

    async fn push_in(
        &self,
        ids: &[ImageId],
        (reference, tag): (&Reference, Option<&str>),
        auth: Option<&RegistryAuth>,
        activity: &Activity,
        report: Report<'_>,
    ) -> Result<Pushed, ImageError> {
        let name = reference.familiar();
        let missing = if ids.len() > 1 { ImageError::PlatformMissing } else { ImageError::Unknown };
        let records: Option<Vec<Record>> = ids.iter().map(|id| self.inner.index.by_id(*id)).collect();
        let records = records.ok_or_else(|| missing(name.clone()))?;
        let troubles = troubles(report);
        let session = Session::open(&self.inner.policy, reference, auth, Purpose::Push, &troubles).await?;
        let (inner, held) = (Arc::clone(&self.inner), Arc::clone(activity));
        let Upload { blobs, listed, top } = crate::blocking(move || {
            let _held = held;
            inner.upload_of(&records)
        })
        .await??;
        self.upload(&session, blobs, &name, report).await?;
        let manifests: BTreeSet<Digest> = listed.iter().chain([&top]).map(|manifest| Digest::of(manifest)).collect();
        for manifest in listed {
            put(&session, None, manifest, report).await?;
        }
        let digested = reference.digested_name(Digest::of(&top));
        let pushed = put(&session, tag, top, report).await?;
        let (inner, id) = (Arc::clone(&self.inner), self.main_image(ids));
        let tagged = tag.zip(digested.split('@').next()).map(|(tag, repository)| format!("{repository}:{tag}"));
        crate::blocking(move || {
            let _lock = inner.index.lock();
            // If the image was removed in the meantime, there is no record to update.
            match id.and_then(|id| inner.index.by_id(id)) {
                Some(mut record) => {
                    record.repo_digests.insert(digested);
                    if let Some(tagged) = tagged {
                        record.note_registry(&tagged, manifests.contains(&record.manifest));
                    }
                    inner.index.put(record, &inner.folders)
                }
                None => Ok(()),
            }
        })
        .await??;
        report(PullProgress { layer: None, step: PullStep::Done });
        Ok(pushed)
    }

    /// Uploads the blobs that the repository does not have yet.
    pub(crate) async fn upload(
        &self,
        session: &Session,
        blobs: BTreeSet<Digest>,
        name: &str,
        report: Report<'_>,
    ) -> Result<(), ImageError> {
        let sent = futures::stream::iter(blobs.into_iter().map(Ok)).try_for_each_concurrent(
            DOWNLOADS_AT_ONCE / 2,
            |digest| async move {
                let tell = |step| report(PullProgress { layer: Some(digest), step });
                let blob = self.inner.folders.blob(digest);
                let total = match tokio::fs::metadata(&blob).await {
                    Ok(metadata) => metadata.len(),
                    Err(_) => return Err(ImageError::BlobMissing { reference: name.to_owned(), digest }),
                };
                let told = |news| {
                    tell(match news {
                        News::Moved(done) => PullStep::Uploading { done, total },
                        News::Retrying(why) => PullStep::Retrying(why),
                    });
                };
                let sent = session.upload(digest, &blob, &told).await?;
                tell(if sent { PullStep::Done } else { PullStep::Exists });
                Ok(())
            },
        );
        sent.await
    }
}

/// Uploads a manifest or an index under a tag, or else under its digest.
pub(crate) async fn put(
    session: &Session,
    tag: Option<&str>,
    manifest: Vec<u8>,
    report: Report<'_>,
) -> Result<Pushed, ImageError> {
    let (digest, manifest_bytes) = (Digest::of(&manifest).to_string(), manifest.len() as u64);
    let media_type = manifest::media_type_of(&manifest);
    session.put_manifest(tag.unwrap_or(&digest), manifest, &media_type, &troubles(report)).await?;
    Ok(Pushed { digest, manifest_bytes, media_type })
}

/// The parts of a push, in the order in which a registry needs them.
struct Upload {
    blobs: BTreeSet<Digest>,
    /// The manifests in the index, if there is one.
    listed: Vec<Vec<u8>>,
    /// The manifest or the index that gets the name.
    top: Vec<u8>,
}

impl Inner {
    fn upload_of(&self, images: &[Record]) -> Result<Upload, ImageError> {
        let (mut blobs, mut listed) = (BTreeSet::new(), Vec::new());
        for image in images {
            let (manifest, layers) = self.for_registry(image)?;
            blobs.extend(layers.into_iter().chain([image.id.0]));
            listed.push(manifest);
        }
        if listed.len() == 1 {
            return Ok(Upload { blobs, listed: Vec::new(), top: listed.remove(0) });
        }
        let platforms = images.iter().map(|image| self.platform_of(image.id)).collect::<Result<Vec<_>, _>>()?;
        let top = manifest::compose_index(listed.iter().map(Vec::as_slice).zip(platforms));
        Ok(Upload { blobs, listed, top })
    }

    /// Returns the manifest and the layers' blobs to push. Layers from a build or an archive are compressed first, so
    /// the manifest of such an image differs from the stored one.
    fn for_registry(&self, image: &Record) -> Result<(Vec<u8>, Vec<Digest>), ImageError> {
        let blobs = image.layers.iter().map(|layer| self.compressed(layer)).collect::<Result<Vec<_>, _>>()?;
        if blobs.iter().eq(image.layers.iter().map(|layer| &layer.blob)) {
            return Ok((self.folders.read(image.manifest)?, blobs));
        }
        let described = blobs.iter().map(|blob| describe_blob(&self.folders, *blob)).collect::<Result<Vec<_>, _>>()?;
        let config = (image.id.0, self.folders.read(image.id.0)?.len() as u64);
        Ok((manifest::compose(config, &described), blobs))
    }

    /// Returns the blob to push for a layer. A compressed copy stays in the store until the next cleanup.
    pub(crate) fn compressed(&self, layer: &LayerRecord) -> Result<Digest, ImageError> {
        if layer.tar_size.is_none() && describe_blob(&self.folders, layer.blob)?.2 != Compression::None {
            return Ok(layer.blob);
        }
        let known = || self.compressed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(blob) = known().get(&layer.blob).copied().filter(|blob| self.folders.has_blob(*blob)) {
            return Ok(blob);
        }
        let written = write_layer(&self.folders, flate2::Compression::default(), |out| {
            self.open_blob(layer)
                .and_then(|(mut tar, _)| io::copy(&mut tar, out))
                .map(drop)
                .map_err(ImageError::Layered)
        })?;
        if written.diff_id != layer.blob {
            let changed = LayerError::DiffId { expected: layer.blob, actual: written.diff_id };
            return Err(ImageError::layer("the image to push", layer.blob, changed));
        }
        known().insert(layer.blob, written.blob);
        Ok(written.blob)
    }
}
