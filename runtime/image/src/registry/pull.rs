//! Pulls images from registries.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use rswarm_types::node::Naming;

use crate::auth::RegistryAuth;
use crate::config::{self, ConfigError};
use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::limits::{DOWNLOADS_AT_ONCE, INDEX_LOOKS_MAX};
use crate::manifest::{self, Descriptor, Document, Manifest};
use crate::neighbours::Neighbours;
use crate::platform::{HOST, Machine, Platform, places};
use crate::reference::Reference;
use crate::registry::search::Search;
use crate::registry::source::Source;
use crate::registry::{Fetched, News, Purpose};
use crate::store::index::LayerRecord;
use crate::store::{Activity, Arrived, Image, ImageStore, LayerPlan, PullProgress, PullStep, Report};
use crate::tarball::compression::TooLong;

/// The image that a name referred to when the registry was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// Short name with the tag and without the digest: `nginx:latest`.
    pub reference: String,
    /// Digest of the manifest or index: `sha256:…`.
    pub digest: String,
    /// Platforms of the image as (operating system, architecture), in Go's spelling.
    pub platforms: Vec<(String, String)>,
}

impl Resolved {
    /// Returns the name with the digest for tasks: `nginx:latest@sha256:…`.
    #[must_use]
    pub fn pinned(&self) -> String {
        format!("{}@{}", self.reference, self.digest)
    }
}

impl ImageStore {
    /// Asks the registry for the digest and the platforms of an image. An unchanged image only costs a HEAD request.
    ///
    /// # Errors
    ///
    /// If the name is not valid, if the registry is unreachable or refuses the request, or if the name does not refer
    /// to an image.
    ///
    /// # Cancel safety
    ///
    /// Garbage collection removes everything that remains.
    pub async fn resolve(&self, reference: &str, auth: Option<&RegistryAuth>) -> Result<Resolved, ImageError> {
        let reference = Reference::parse(reference)?;
        let silent = |_| {};
        let source = Source::new(&self.inner, &reference, auth, Purpose::Resolve, None);
        let fetched = source.manifest(source.digest().await?, &silent).await?;
        let activity = self.begin().await;
        let platforms = self.platforms(&source, &fetched).await;
        self.end(activity).await;
        let platforms = places(&platforms?);
        let short = reference.familiar();
        let short = short.split_once('@').map_or(short.as_str(), |(name, _)| name);
        Ok(Resolved { reference: short.to_owned(), digest: fetched.digest.to_string(), platforms })
    }

    /// Returns the platforms in the stored index of a pulled image. Without an index, returns that of the image itself.
    /// This call blocks.
    #[must_use]
    pub fn platforms_of(&self, reference: &str, digest: Digest) -> Vec<(String, String)> {
        match self.inner.folders.read(digest).map(|bytes| manifest::parse(&bytes)) {
            Ok(Ok(Document::Index(entries))) => {
                let stated: Vec<Platform> = entries.into_iter().filter_map(|entry| entry.platform).collect();
                places(&stated)
            }
            _ => self.get(reference).map(|image| (image.config.os, image.config.arch)).into_iter().collect(),
        }
    }

    /// Returns the paths at which an image gets volumes. Reads only its config from the registry, unless it is here.
    ///
    /// # Errors
    ///
    /// Like [`ImageStore::resolve`].
    pub async fn volumes_of(&self, reference: &str, auth: Option<&RegistryAuth>) -> Result<Vec<String>, ImageError> {
        let paths =
            |config: config::ImageConfig| rswarm_types::service_data::image_volumes(&Vec::from_iter(config.volumes));
        if let Some(image) = self.get(reference) {
            return Ok(paths(image.config));
        }
        let (reference, silent) = (Reference::parse(reference)?, |_| {});
        let source = Source::new(&self.inner, &reference, auth, Purpose::Refresh, None);
        let named = source.manifest(source.digest().await?, &silent).await?;
        let activity = self.begin().await;
        let reading = async {
            let (.., manifest) = self.choose(&source, named, &silent).await?;
            self.bring_blob(&source, &manifest.config, &|_| {}).await?;
            self.read_config(&reference, manifest.config.digest)
        };
        let read = reading.await;
        self.end(activity).await;
        Ok(paths(read?.0))
    }

    /// Asks for the digest of a tag with a HEAD request.
    ///
    /// # Errors
    ///
    /// If the name is not valid, or if the registry is unreachable or refuses the request.
    pub async fn digest_of_tag(&self, reference: &str, auth: Option<&RegistryAuth>) -> Result<String, ImageError> {
        let reference = Reference::parse(reference)?;
        Ok(Source::new(&self.inner, &reference, auth, Purpose::Resolve, None).digest().await?.to_string())
    }

    /// Pulls an image (`name[:tag][@digest]`) and unpacks it.
    ///
    /// Blobs are downloaded in parallel and verified. Interrupted downloads continue, and parallel pulls share their
    /// blobs. If an image with a digest is already here, the registry is not asked.
    ///
    /// # Errors
    ///
    /// The error names the image, the registry, its answer and the fix.
    ///
    /// # Cancel safety
    ///
    /// The next pull uses the downloaded data. Incomplete images never become visible.
    pub async fn pull(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Image, ImageError> {
        self.bring(reference, auth, None, progress).await
    }

    /// Like [`ImageStore::pull`], but downloads as much as possible from other nodes.
    ///
    /// # Errors
    ///
    /// The registry's error, if the other nodes do not have the complete image.
    ///
    /// # Cancel safety
    ///
    /// Like [`ImageStore::pull`].
    pub async fn bring(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
        neighbours: Option<&dyn Neighbours>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Image, ImageError> {
        let parsed = Reference::parse(reference)?;
        let mut source = Source::new(&self.inner, &parsed, auth, Purpose::Pull, neighbours);
        source.asked = reference;
        self.pull_from(reference, &source, &progress).await
    }

    /// Pulls a tag again if it no longer means the `known` image, and returns whether it has. Sends each request only once.
    ///
    /// # Errors
    ///
    /// Like [`ImageStore::pull`]. `Ok(None)` = the registry has not named the tag's digest in time.
    pub async fn refresh(
        &self,
        reference: &str,
        known: &Image,
        auth: Option<&RegistryAuth>,
        neighbours: Option<&dyn Neighbours>,
    ) -> Result<Option<bool>, ImageError> {
        let parsed = Reference::parse(reference)?;
        let mut source = Source::new(&self.inner, &parsed, auth, Purpose::Refresh, neighbours);
        source.asked = reference;
        let limit = std::time::Duration::from_millis(crate::limits::TAG_TIMEOUT_MS);
        let Ok(digest) = tokio::time::timeout(limit, Box::pin(source.digest())).await else { return Ok(None) };
        let digest = digest?.to_string();
        if known.repo_digests.iter().any(|name| name.ends_with(&digest)) {
            return Ok(Some(false));
        }
        self.pull_from(reference, &source, &|_| {}).await.map(|_| Some(true))
    }

    /// Copies the image with this manifest digest from other nodes. It gets no name, and no registry is asked.
    ///
    /// # Errors
    ///
    /// If the nodes do not send the complete image.
    pub async fn copy_from(
        &self,
        neighbours: &dyn Neighbours,
        digest: &str,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Image, ImageError> {
        self.copy(&format!("image@{digest}"), neighbours, &progress).await
    }

    /// Makes sure that this node has an image that no registry has, and that others can get it from here. `reference`
    /// has a digest. With `naming`, the image also gets that name, unless a newer image has it.
    ///
    /// # Errors
    ///
    /// If the nodes do not send the complete image.
    ///
    /// # Cancel safety
    ///
    /// Like [`ImageStore::pull`].
    pub async fn copy_local(
        &self,
        reference: &str,
        naming: Option<Naming>,
        neighbours: &dyn Neighbours,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<ImageId, ImageError> {
        let (inner, parsed) = (Arc::clone(&self.inner), Reference::parse(reference)?);
        let digest = parsed.digest().ok_or_else(|| ImageError::Unknown(reference.to_owned()))?;
        let id = match crate::blocking(move || inner.local(digest)).await? {
            Some(record) => record.id,
            None => self.copy(reference, neighbours, &progress).await?.id,
        };
        let inner = Arc::clone(&self.inner);
        crate::blocking(move || inner.adopt(id, &parsed, naming.as_ref())).await??;
        Ok(id)
    }

    async fn copy(
        &self,
        reference: &str,
        neighbours: &dyn Neighbours,
        report: Report<'_>,
    ) -> Result<Image, ImageError> {
        let parsed = Reference::parse(reference)?;
        let mut source = Source::new(&self.inner, &parsed, None, Purpose::Pull, Some(neighbours));
        (source.is_copy, source.asked) = (true, reference);
        self.pull_from(reference, &source, report).await.map_err(|error| match error {
            ImageError::Registry(_) => {
                ImageError::Download { url: reference.to_owned(), reason: "the transfer failed".into() }
            }
            other => other,
        })
    }

    /// Like [`ImageStore::pull`], for a platform `OS/ARCHITECTURE[/VARIANT]` other than that of this host. The image gets
    /// no tag, so that containers do not use it by mistake.
    ///
    /// # Errors
    ///
    /// Like [`ImageStore::pull`].
    pub async fn pull_for(
        &self,
        platform: &str,
        reference: &str,
        auth: Option<&RegistryAuth>,
        progress: impl Fn(PullProgress) + Send + Sync,
    ) -> Result<Image, ImageError> {
        let parsed = Reference::parse(reference)?;
        let mut source = Source::new(&self.inner, &parsed, auth, Purpose::Pull, None);
        source.foreign = Some(Machine::of(platform));
        self.pull_from(reference, &source, &progress).await
    }

    /// The future is boxed, so that other crates do not compile the pull again.
    fn pull_from<'a>(
        &'a self,
        asked: &'a str,
        source: &'a Source<'_>,
        report: Report<'a>,
    ) -> BoxFuture<'a, Result<Image, ImageError>> {
        Box::pin(async move {
            let activity = self.begin().await;
            let pulled = self.pull_in(asked, source, &activity, report).await;
            self.end(activity).await;
            pulled
        })
    }

    async fn pull_in(
        &self,
        asked: &str,
        source: &Source<'_>,
        activity: &Activity,
        report: Report<'_>,
    ) -> Result<Image, ImageError> {
        let reference = source.reference;
        let is_native = source.foreign.is_none();
        if let Some(digest) = reference.digest().filter(|_| is_native) {
            let (store, name) = (self.clone(), reference.digested_name(digest));
            // A pulled image counts as a copy only if the other node really has it. Otherwise, a node could get an image
            // that needs a password by claiming that no registry has it.
            let suffices = |image: &Image| !source.is_copy || image.repo_digests.is_empty();
            if let Some(image) = crate::blocking(move || store.get(&name)).await?.filter(suffices) {
                report(PullProgress { layer: None, step: PullStep::Exists });
                return Ok(image);
            }
        }
        // Progress is reported per layer. The config and the manifests do not belong to a layer, so report only their
        // retries.
        let troubles = troubles(report);
        let named = source.named(&troubles).await?;
        report(PullProgress { layer: None, step: PullStep::Resolved(named.digest) });
        let (index, chosen, manifest) = self.choose(source, named, &troubles).await?;
        let index = match index.filter(|_| is_native) {
            Some(index) => Some(self.put_blob(index.bytes).await?),
            None => None,
        };
        let manifest_digest = self.put_blob(chosen.bytes).await?;
        let parts = manifest.layers.iter().map(|layer| layer.digest).chain([manifest.config.digest, manifest_digest]);
        // Nodes that pull the same image at the same time can download finished layers from this node.
        let _offer = self.inner.offers.begin(asked.to_owned(), parts.chain(index).collect());
        let of_config = |progress: PullProgress| {
            if matches!(progress.step, PullStep::Retrying(_)) {
                report(progress);
            }
        };
        self.bring_blob(source, &manifest.config, &of_config).await?;
        let (config, diff_ids) = self.read_config(reference, manifest.config.digest)?;
        let layers = plan_layers(reference, &diff_ids, &manifest)?;
        self.check_size(reference, &layers)?;
        // Clone the blobs: with borrowed ones, the compiler cannot prove that the stream is `Send`.
        let layers: Vec<(Descriptor, LayerPlan)> =
            layers.into_iter().map(|(blob, plan)| (blob.clone(), plan)).collect();
        let layers = futures::stream::iter(layers.into_iter().map(|(blob, plan)| async move {
            self.bring_blob(source, &blob, report).await?;
            let record = self.unpack(&reference.familiar(), plan, activity, report).await?;
            // A copy of a built layer counts as built too, so that a push compresses it.
            let tar_size = (source.is_copy && plan.blob == plan.diff_id).then_some(blob.size);
            Ok::<_, ImageError>(LayerRecord { tar_size, ..record })
        }));
        let layers = layers.buffered(2 * DOWNLOADS_AT_ONCE).try_collect().await?;
        let arrived = Arrived {
            id: ImageId(manifest.config.digest),
            manifest: manifest_digest,
            index,
            created: config.created,
            layers,
            tags: reference.tagged_name().filter(|_| is_native && reference.digest().is_none()).into_iter().collect(),
            repo_digest: (!source.is_copy).then(|| reference.digested_name(index.unwrap_or(manifest_digest))),
        };
        let (inner, origin) = (Arc::clone(&self.inner), source.origin());
        let image = crate::blocking(move || inner.commit_from(arrived, origin)).await??;
        report(PullProgress { layer: None, step: PullStep::Done });
        Ok(image)
    }

    async fn put_blob(&self, bytes: Vec<u8>) -> Result<Digest, ImageError> {
        let inner = Arc::clone(&self.inner);
        crate::blocking(move || inner.folders.put(&bytes)).await?
    }

    /// Downloads a blob, unless it already exists.
    pub(crate) async fn bring_blob(
        &self,
        source: &Source<'_>,
        blob: &Descriptor,
        report: Report<'_>,
    ) -> Result<(), ImageError> {
        let tell = |step| report(PullProgress { layer: Some(blob.digest), step });
        let _lock = self.inner.blob_locks.lock(blob.digest).await;
        let folders = &self.inner.folders;
        if folders.has_blob(blob.digest) {
            tell(PullStep::Exists);
            return Ok(());
        }
        let _slot = self.inner.downloads.acquire().await.expect("the semaphore is never closed");
        tell(PullStep::Downloading { done: 0, total: blob.size });
        let partial = folders.partial(blob.digest);
        let download = self.inner.offers.download(source.asked, blob.digest);
        let told = |news| {
            tell(match news {
                News::Moved(done) => {
                    download.note_progress();
                    PullStep::Downloading { done, total: blob.size }
                }
                News::Retrying(why) => PullStep::Retrying(why),
            });
        };
        source.download(blob, &partial, &told).await?;
        let (inner, digest) = (Arc::clone(&self.inner), blob.digest);
        crate::blocking(move || inner.folders.adopt(&partial, digest)).await?
    }

    /// Rejects an image that does not fit on the disk before the download starts. The required space is the size of the
    /// blobs, and at least the same again for the content of compressed ones.
    fn check_size(&self, reference: &Reference, layers: &[(&Descriptor, LayerPlan)]) -> Result<(), ImageError> {
        let (folders, mut needed, mut counted) = (&self.inner.folders, 0_u64, BTreeSet::new());
        for (blob, plan) in layers {
            if let Some(max) = self.inner.policy.layer_max.filter(|max| blob.size > *max) {
                return Err(ImageError::layer(&reference.familiar(), blob.digest, TooLong { max }.into()));
            }
            if counted.insert(blob.digest) && !folders.has_blob(blob.digest) {
                let here = std::fs::metadata(folders.partial(blob.digest)).map_or(0, |partial| partial.len());
                needed = needed.saturating_add(blob.size.saturating_sub(here));
            }
            let is_packed = ["gzip", "zstd"].iter().any(|packed| blob.media_type.ends_with(packed));
            if is_packed && !folders.has_layer(plan.chain) {
                needed = needed.saturating_add(blob.size);
            }
        }
        folders.disk().check(needed).map_err(|source| ImageError::NoRoom { reference: reference.familiar(), source })
    }

    /// Selects the image for this host. Returns the digest of the index, if any, and the manifest in raw and parsed
    /// form.
    async fn choose(
        &self,
        source: &Source<'_>,
        named: Fetched,
        troubles: crate::registry::Report<'_>,
    ) -> Result<(Option<Fetched>, Fetched, Manifest), ImageError> {
        let refused = |error| ImageError::Manifest { reference: source.reference.familiar(), source: error };
        let entries = match manifest::parse(&named.bytes).map_err(refused)? {
            Document::Image(manifest) => return Ok((None, named, manifest)),
            Document::Index(entries) => entries,
        };
        let mut search = Search::new(source.foreign.as_ref().unwrap_or(&HOST), entries);
        while let Some(candidate) = search.next() {
            let fetched = source.manifest(candidate.descriptor.digest, troubles).await?;
            match manifest::parse(&fetched.bytes) {
                Ok(Document::Index(entries)) => search.expand(&candidate, entries),
                Ok(Document::Image(manifest)) => {
                    if candidate.is_stated || search.suits(self.platform(source, &manifest).await?) {
                        return Ok((Some(named), fetched, manifest));
                    }
                }
                Err(error) if !candidate.is_stated => search.refuse(error),
                Err(error) => return Err(refused(error)),
            }
        }
        Err(refused(search.into_error()))
    }

    /// Reads the platform of an image from its config.
    async fn platform(&self, source: &Source<'_>, manifest: &Manifest) -> Result<Platform, ImageError> {
        self.bring_blob(source, &manifest.config, &|_| {}).await?;
        let json = self.inner.folders.read(manifest.config.digest)?;
        serde_json::from_slice(&json)
            .map_err(|error| ImageError::Config { reference: source.reference.familiar(), source: error.into() })
    }

    /// Returns all platforms of an image. If the index does not state them, they are read from the configs.
    async fn platforms(&self, source: &Source<'_>, named: &Fetched) -> Result<Vec<Platform>, ImageError> {
        let refused = |error| ImageError::Manifest { reference: source.reference.familiar(), source: error };
        let mut waiting = match manifest::parse(&named.bytes).map_err(refused)? {
            Document::Image(manifest) => return Ok(vec![self.platform(source, &manifest).await?]),
            Document::Index(entries) => entries,
        };
        let (mut platforms, mut looks) = (Vec::new(), 0);
        while let Some(entry) = waiting.pop() {
            if let Some(platform) = entry.platform.filter(Platform::is_stated) {
                platforms.push(platform);
                continue;
            }
            looks += 1;
            if looks > INDEX_LOOKS_MAX {
                break;
            }
            match manifest::parse(&source.manifest(entry.digest, &|_| {}).await?.bytes) {
                Ok(Document::Index(entries)) => waiting.extend(entries),
                Ok(Document::Image(manifest)) => platforms.push(self.platform(source, &manifest).await?),
                // The entry is not an image, but for example a signature.
                Err(_) => {}
            }
        }
        Ok(platforms)
    }

    fn read_config(
        &self,
        reference: &Reference,
        digest: Digest,
    ) -> Result<(config::ImageConfig, Vec<Digest>), ImageError> {
        let json = self.inner.folders.read(digest)?;
        config::parse(&json).map_err(|source| ImageError::Config { reference: reference.familiar(), source })
    }
}

/// Returns a reporter for requests that do not belong to a layer. It reports only retries.
pub(crate) fn troubles(report: Report<'_>) -> impl Fn(News) + Sync {
    move |news| {
        if let News::Retrying(why) = news {
            report(PullProgress { layer: None, step: PullStep::Retrying(why) });
        }
    }
}

/// Combines the manifest's layers with the digests of the uncompressed layers in the config.
fn plan_layers<'a>(
    reference: &Reference,
    diff_ids: &[Digest],
    manifest: &'a Manifest,
) -> Result<Vec<(&'a Descriptor, LayerPlan)>, ImageError> {
    if diff_ids.len() != manifest.layers.len() {
        let source = ConfigError::LayerCount { diff_ids: diff_ids.len(), layers: manifest.layers.len() };
        return Err(ImageError::Config { reference: reference.familiar(), source });
    }
    let chains = config::chain_ids(diff_ids);
    let pairs = manifest.layers.iter().zip(diff_ids).zip(chains);
    Ok(pairs
        .map(|((layer, diff_id), chain)| (layer, LayerPlan { blob: layer.digest, diff_id: *diff_id, chain }))
        .collect())
}
