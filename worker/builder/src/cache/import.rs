//! Takes steps from the caches that `--cache-from` names.
//!
//! A build first reads only their lists of keys, and later gets the layers that it needs. Each layer must have the digest
//! that the list states. No problem with a cache fails a build: it becomes a warning, and the steps run.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use rswarm_api::pb::build_cache_location::{Folder, Location};
use rswarm_api::pb::channel_message::Message;
use rswarm_api::pb::open_channel::{CacheBlob, Wants};
use rswarm_image::limits::JSON_MAX;
use rswarm_image::{Blob, Digest, Layer, Reference, RegistryAuth};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::CachedStep;
use super::listing::{self, Listing, Manifest};
use crate::base_image;
use crate::build::Build;
use crate::client::{Pieces, unexpected};
use crate::failure::{Failure, Result, blocking};
use crate::limits::{IMPORT_TIMEOUT, PLATFORMS_MAX, TRANSFER_SILENCE_MAX};
use crate::progress::{Step, StepLog};
use crate::push::credentials;

/// The caches that a build has found, in the order of its request.
pub struct Imports(Vec<Import>);

/// The cache of one image. An index has one for each platform.
struct Import {
    name: String,
    listing: Listing,
    layers: Layers,
    /// Set after a failure, so that the build does not wait for this cache again.
    is_broken: AtomicBool,
}

enum Layers {
    /// This node has the image.
    Stored(Vec<Layer>),
    Outside(Origin, Vec<Blob>),
}

#[derive(Clone)]
enum Origin {
    Registry(Reference, Option<RegistryAuth>),
    Folder(String),
}

impl Import {
    fn new(name: &str, listing: Listing, layers: Layers) -> Self {
        Self { name: name.to_owned(), listing, layers, is_broken: AtomicBool::new(false) }
    }
}

impl Imports {
    pub async fn read(build: &Build) -> Self {
        let read = async |location: &Location| {
            let (Location::Image(name) | Location::Folder(Folder { name, .. })) = location;
            let step = Step::start(&build.client, format!("importing cache manifest from {name}"));
            let found = match location {
                Location::Image(name) => of_image(build, name).await,
                Location::Folder(folder) => in_time(of_folder(build, folder)).await,
            };
            let found = found.inspect_err(|failure| warn(build, name, failure)).unwrap_or_default();
            step.end(Ok(found)).unwrap_or_default()
        };
        let mut reading = Vec::new();
        for import in &build.request.cache_imports {
            if let Some(location) = &import.location {
                reading.push(read(location));
            }
        }
        Self(join_all(reading).await.into_iter().flatten().collect())
    }

    /// Returns the result of a step, stored on top of `below`.
    pub async fn fetch(&self, build: &Build, key: Digest, below: Option<&Layer>, log: &StepLog) -> Option<CachedStep> {
        for import in &self.0 {
            let found = import.listing.get(&key).filter(|_| !import.is_broken.load(Ordering::Relaxed));
            let Some((entry, position)) = found else { continue };
            match import.layers.fetch(build, *position, entry.diff_id, below.cloned(), log).await {
                Ok(layer) => return Some(CachedStep { layer, created: entry.created }),
                Err(failure) if !import.is_broken.swap(true, Ordering::Relaxed) => warn(build, &import.name, &failure),
                Err(_) => {}
            }
        }
        None
    }
}

fn warn(build: &Build, name: &str, failure: &Failure) {
    build.client.warn(format!("cannot use the cache {name}: {failure}"));
}

async fn in_time<T>(reading: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Failure::new(format!("it did not arrive within {} s", IMPORT_TIMEOUT.as_secs()));
    timeout(IMPORT_TIMEOUT, reading).await.map_err(late)?
}

/// Reads the caches of the image with this name on this node and in its registry.
async fn of_image(build: &Build, name: &str) -> Result<Vec<Import>> {
    let reference = Reference::parse(name)?;
    let (images, text) = (build.shared.config.images.clone(), name.to_owned());
    let (stored, is_unpublished) = blocking(move || {
        let is_unpublished = images.get(&text).is_some_and(|image| image.repo_digests.is_empty());
        let stored = images.image_layers(&text).map_err(Failure::from).and_then(|(json, layers)| {
            Ok(Import::new(&text, listing::read_config(&json, layers.len())?, Layers::Stored(layers)))
        });
        Ok((stored, is_unpublished))
    })
    .await?;
    let reading = async {
        let auth = credentials(&build.client, &reference).await?;
        Origin::Registry(reference.clone(), auth).read(build, name, None).await
    };
    // If an image of this cluster has a name such as `shop/web:1`, that name may belong to a stranger on Docker Hub.
    let is_short = reference.name().starts_with("docker.io/");
    let is_on_node = is_short && build.shared.cluster.has_unpublished_image(name).await;
    let is_own = is_on_node || is_short && is_unpublished;
    match (stored, if is_own { None } else { Some(in_time(reading).await) }) {
        (stored, Some(Ok(published))) => Ok(stored.into_iter().chain(published).collect()),
        (Ok(stored), _) => Ok(vec![stored]),
        // The build asks that node for its records.
        _ if is_on_node => Ok(Vec::new()),
        (Err(failure), None) | (_, Some(Err(failure))) => Err(failure),
    }
}

async fn of_folder(build: &Build, Folder { name, digest }: &Folder) -> Result<Vec<Import>> {
    let digest =
        digest.parse().map_err(|_| Failure::new("the folder does not exist, or has no cache with this tag"))?;
    Origin::Folder(name.clone()).read(build, name, Some(digest)).await
}

impl Origin {
    /// Reads the caches in the image or the index with this digest, or else with the registry's tag.
    async fn read(&self, build: &Build, name: &str, digest: Option<Digest>) -> Result<Vec<Import>> {
        let listed = match self.manifest(build, digest).await? {
            Manifest::Index(listed) => listed,
            image => return Ok(vec![self.import(build, name, image).await?]),
        };
        let (mut found, mut failure) = (Vec::new(), None);
        for blob in listed.iter().take(PLATFORMS_MAX) {
            let import = async { self.import(build, name, self.manifest(build, Some(blob.digest)).await?).await };
            match import.await {
                Ok(import) => found.push(import),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if found.is_empty() { Err(failure.unwrap_or_else(listing::without_cache)) } else { Ok(found) }
    }

    async fn import(&self, build: &Build, name: &str, manifest: Manifest) -> Result<Import> {
        let Manifest::Image { config, layers } = manifest else { return Err(listing::without_cache()) };
        if config.size > JSON_MAX {
            return Err(Failure::new(format!("its config is larger than {} MiB", JSON_MAX >> 20)));
        }
        let json = match self {
            Self::Registry(image, auth) => {
                build.shared.config.images.fetch_config(image, auth.as_ref(), &config).await?
            }
            Self::Folder(folder) => read_json(build, folder, config.digest).await?,
        };
        Ok(Import::new(name, listing::read_config(&json, layers.len())?, Layers::Outside(self.clone(), layers)))
    }

    async fn manifest(&self, build: &Build, digest: Option<Digest>) -> Result<Manifest> {
        let json = match self {
            Self::Registry(image, auth) => {
                let image = digest.map_or_else(|| image.clone(), |digest| image.with_digest(digest));
                build.shared.config.images.fetch_manifest(&image, auth.as_ref()).await?
            }
            Self::Folder(folder) => read_json(build, folder, digest.ok_or_else(unexpected)?).await?,
        };
        listing::read_manifest(&json)
    }
}

fn wants(folder: &str, digest: Digest) -> Wants {
    Wants::ReadBlob(CacheBlob { folder: folder.to_owned(), digest: digest.to_string(), size: 0 })
}

fn missing(digest: Digest) -> Failure {
    Failure::new(format!("blob {} is missing", digest.short()))
}

/// Reads a manifest or a config from a folder of the client.
async fn read_json(build: &Build, folder: &str, digest: Digest) -> Result<Vec<u8>> {
    let json = build.client.ask(wants(folder, digest), JSON_MAX as usize).await?.ok_or_else(|| missing(digest))?;
    if Digest::of(&json) == digest {
        Ok(json)
    } else {
        Err(Failure::new(format!("blob {} is damaged", digest.short())))
    }
}

impl Layers {
    async fn fetch(
        &self,
        build: &Build,
        position: usize,
        diff_id: Digest,
        below: Option<Layer>,
        log: &StepLog,
    ) -> Result<Layer> {
        let images = build.shared.config.images.clone();
        let (folder, Blob { digest, size, .. }) = match self {
            Self::Stored(layers) => {
                let layer = layers[position].clone();
                let copy = move || images.receive_packed_layer(images.read_layer(&layer)?.0, diff_id, below.as_ref());
                return blocking(move || Ok(copy()?)).await;
            }
            Self::Outside(Origin::Registry(image, auth), blobs) => {
                let (layer, report) = ((&blobs[position], diff_id), |progress| base_image::report(log, progress));
                return Ok(images.fetch_layer((image, auth.as_ref()), layer, below, report).await?);
            }
            Self::Outside(Origin::Folder(folder), blobs) => (folder, blobs[position].clone()),
        };
        let (mut channel, log, name) = (build.client.open(wants(folder, digest)), log.clone(), digest.to_string());
        blocking(move || {
            let mut done = 0;
            let pieces = Pieces::new(|| {
                // The store cannot clean up while it receives a layer, so a suspended client must not hold it up.
                let next = Handle::current().block_on(timeout(TRANSFER_SILENCE_MAX, channel.next()));
                match next.map_err(|_| Failure::new("the client stopped sending it"))?? {
                    Message::Data(data) => {
                        done += data.len() as u64;
                        log.transfer(&name, done, size);
                        Ok(Some(data))
                    }
                    Message::End(_) => Ok(None),
                    Message::Missing(_) => Err(missing(digest)),
                    _ => Err(unexpected()),
                }
            });
            let layer = images.receive_packed_layer(pieces, diff_id, below.as_ref())?;
            log.done(&name, size);
            Ok(layer)
        })
        .await
    }
}
