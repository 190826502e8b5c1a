//! Stores the images of this node.

pub(crate) mod archive;
pub(crate) mod blobs;
pub(crate) mod disk;
pub(crate) mod durable;
pub(crate) mod index;
pub(crate) mod layout;
pub(crate) mod leftovers;
pub(crate) mod make;
pub(crate) mod names;
pub(crate) mod of_container;
pub(crate) mod remove;
pub(crate) mod save;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rswarm_types::sort::SortExt;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, RwLock, Semaphore, watch};

use crate::built::Holds;
use crate::config::{self, ImageConfig};
use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::limits::DOWNLOADS_AT_ONCE;
use crate::neighbours::Offers;
use crate::reference::{Reference, familiar_name, repository_of};
use crate::registry::documents::Documents;
use crate::registry::endpoint::Endpoint;
use crate::registry::policy::RegistryPolicy;
use crate::registry::retry::{Patience, retry};
use crate::store::blobs::Folders;
use crate::store::index::{Index, LayerRecord, Record};
use crate::store::names::Origin;

/// The image store of this node. Clones are cheap and share the same store.
#[derive(Clone)]
pub struct ImageStore {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub folders: Folders,
    pub index: Index,
    pub policy: RegistryPolicy,
    /// Locked for reading while content is added, and for writing while unused content is removed.
    pub activity: Arc<RwLock<()>>,
    /// A cleanup is due, but was impossible because content was being added.
    pub sweep_wanted: AtomicBool,
    pub downloads: Semaphore,
    pub unpacks: Semaphore,
    pub blob_locks: DigestLocks,
    pub layer_locks: DigestLocks,
    pub offers: Offers,
    pub documents: Documents,
    pub holds: Holds,
    /// Compressed blobs that a push has created, by the digest of the uncompressed layer.
    pub compressed: Mutex<HashMap<Digest, Digest>>,
    /// The platforms of the images that the node has described. Each change of a name describes all of them again.
    pub platforms: Mutex<BTreeMap<ImageId, rswarm_types::spec::Platform>>,
    /// Leads to the code that cleans the disk, if there is any.
    pub cleaner: std::sync::OnceLock<tokio::sync::mpsc::Sender<leftovers::RoomRequest>>,
    /// Lock file that prevents a second daemon from using the folder.
    _lock: File,
}

/// An unpacked image.
#[derive(Clone, Debug)]
pub struct Image {
    /// Digest of the image's config.
    pub id: ImageId,
    /// Defaults for containers.
    pub config: ImageConfig,
    /// Folders of the unpacked layers, bottom first, for [`mount_rootfs`](crate::mount_rootfs).
    pub layers: Vec<PathBuf>,
    /// Names with a tag, e.g. `nginx:latest`.
    pub repo_tags: Vec<String>,
    /// Names with a digest, e.g. `nginx@sha256:…`.
    pub repo_digests: Vec<String>,
    /// Total size of the files in bytes.
    pub size: u64,
}

/// An output line of `image ls`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    /// Digest of the image's config.
    pub id: ImageId,
    /// Names with a tag, e.g. `nginx:latest`. The list is empty if another image took over the name.
    pub repo_tags: Vec<String>,
    /// Names with a digest, e.g. `nginx@sha256:…`. The list is empty if the image was never in a registry.
    pub repo_digests: Vec<String>,
    /// Build time according to the image, in RFC 3339 format.
    pub created: Option<String>,
    /// Total size of the unpacked files in bytes.
    pub size: u64,
    /// The part of `size` that other images have too. Only [`ImageStore::list`] sets it.
    pub shared_size: u64,
}

/// Progress of a pull, load or push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullProgress {
    /// Digest of the blob, or `None` for the whole image.
    pub layer: Option<Digest>,
    pub step: PullStep,
}

/// One step of a pull, load or push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullStep {
    /// The name was resolved to this digest.
    Resolved(Digest),
    /// The blob already exists on this node (pull) or in the registry (push).
    Exists,
    /// Bytes received.
    Downloading {
        /// Number of transferred bytes.
        done: u64,
        /// Total number of bytes.
        total: u64,
    },
    /// Bytes sent.
    Uploading {
        /// Number of transferred bytes.
        done: u64,
        /// Total number of bytes.
        total: u64,
    },
    /// The request is repeated because of this error.
    Retrying(String),
    /// The layer is being unpacked.
    Unpacking,
    /// The layer is complete.
    Done,
}

pub(crate) type Report<'a> = &'a (dyn Fn(PullProgress) + Send + Sync);

/// Keeps the cleanup from removing new content that has no record yet. Work that continues after its caller was
/// cancelled holds a clone.
pub(crate) type Activity = Arc<OwnedRwLockReadGuard<()>>;

/// Locks by digest, so that parallel pulls download shared blobs only once.
#[derive(Default)]
pub struct DigestLocks(Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>);

impl DigestLocks {
    pub async fn lock(&self, digest: Digest) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            locks.retain(|_, lock| lock.strong_count() > 0);
            match locks.get(&digest).and_then(Weak::upgrade) {
                Some(lock) => lock,
                None => {
                    let lock = Arc::default();
                    locks.insert(digest, Arc::downgrade(&lock));
                    lock
                }
            }
        };
        lock.lock_owned().await
    }
}

/// A new image. The paths of its blobs and layers follow from their digests.
pub(crate) struct Arrived {
    pub id: ImageId,
    pub manifest: Digest,
    pub index: Option<Digest>,
    pub created: Option<String>,
    pub layers: Vec<LayerRecord>,
    pub tags: Vec<String>,
    pub repo_digest: Option<String>,
}

/// A layer to pull: its blob, and the expected digest of its content.
#[derive(Clone, Copy)]
pub(crate) struct LayerPlan {
    pub blob: Digest,
    pub diff_id: Digest,
    pub chain: Digest,
}

impl ImageStore {
    /// Opens the store in a folder, which is created if necessary. This call blocks.
    ///
    /// # Errors
    ///
    /// If the folder cannot be used, if another process uses it, or if the policy contains an invalid registry.
    pub fn open(path: &Path, policy: RegistryPolicy) -> Result<Self, ImageError> {
        policy.check()?;
        std::fs::create_dir_all(path).map_err(ImageError::io("create the folder", path))?;
        let path = path.canonicalize().map_err(ImageError::io("find", path))?;
        let lock_path = path.join("lock");
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .map_err(ImageError::io("open", &lock_path))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(ImageError::Locked { path });
        }
        let folders = Folders::open(&path)?;
        let index = Index::open(&path, &folders)?;
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        Ok(Self {
            inner: Arc::new(Inner {
                folders,
                index,
                policy,
                activity: Arc::default(),
                sweep_wanted: AtomicBool::new(false),
                downloads: Semaphore::new(DOWNLOADS_AT_ONCE),
                unpacks: Semaphore::new(processors),
                blob_locks: DigestLocks::default(),
                layer_locks: DigestLocks::default(),
                offers: Offers::default(),
                documents: Documents::default(),
                holds: Holds::default(),
                compressed: Mutex::default(),
                platforms: Mutex::default(),
                cleaner: std::sync::OnceLock::new(),
                _lock: lock,
            }),
        })
    }

    /// Finds an image by name, `name@digest`, id, `sha256:id` or the beginning of an id. Images with missing or damaged
    /// files are not found, so that they are pulled again. This call blocks while it reads a small file.
    #[must_use]
    pub fn get(&self, reference: &str) -> Option<Image> {
        let record = self.inner.find(reference).ok()?;
        self.inner
            .image(&record)
            .inspect_err(|error| tracing::warn!(image = %record.id, %error, "image is damaged"))
            .ok()
    }

    /// Returns all images, most recently named first. This call blocks while it reads the index.
    #[must_use]
    pub fn list(&self) -> Vec<ImageSummary> {
        let mut records = self.inner.index.all();
        records.order_by_key(|record| std::cmp::Reverse(record.named));
        let mut users: BTreeMap<Digest, usize> = BTreeMap::new();
        records.iter().flat_map(|record| &record.layers).for_each(|layer| *users.entry(layer.chain).or_default() += 1);
        let listed = |record: &Arc<Record>| {
            let shared = record.layers.iter().filter(|layer| users.get(&layer.chain) > Some(&1));
            ImageSummary { shared_size: shared.map(|layer| layer.size).sum(), ..summary(record) }
        };
        records.iter().map(listed).collect()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.inner.index.all().len()
    }

    /// Returns the total size of all images in bytes. Shared layers count once. This call blocks.
    #[must_use]
    pub fn size(&self) -> u64 {
        let records = self.inner.index.all();
        let layers: BTreeMap<_, _> =
            records.iter().flat_map(|record| &record.layers).map(|layer| (layer.chain, layer.size)).collect();
        layers.values().sum()
    }

    /// Returns a receiver that is notified when an image is added, removed or renamed.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.inner.index.changes()
    }

    /// Adds a name to an image. This call blocks.
    ///
    /// # Errors
    ///
    /// If the image does not exist, or if the target is not a valid name with a tag.
    pub fn tag(&self, source: &str, target: &str) -> Result<(), ImageError> {
        self.name(source, target, Origin::Here, false)
    }

    /// Like [`Self::tag`], for the result of a build.
    ///
    /// # Errors
    /// Like [`Self::tag`].
    pub fn tag_built(&self, source: &str, target: &str) -> Result<(), ImageError> {
        self.name(source, target, Origin::Here, true)
    }

    /// Like [`Self::tag`], for a name that the image has in its registry.
    ///
    /// # Errors
    /// Like [`Self::tag`].
    pub fn tag_pulled(&self, source: &str, target: &str) -> Result<(), ImageError> {
        self.name(source, target, Origin::Registry, false)
    }

    fn name(&self, source: &str, target: &str, origin: Origin, is_of_build: bool) -> Result<(), ImageError> {
        let target = Reference::parse(target)?;
        let name = match (target.tagged_name(), target.digest()) {
            (Some(name), None) => name,
            _ => return Err(ImageError::Pinned(target.familiar())),
        };
        let _lock = self.inner.index.lock();
        let mut record = self.inner.find(source)?;
        record.copy_platforms(source, &name);
        self.inner.give_name(&mut record, name.clone(), Some(origin));
        record.note_build(is_of_build.then_some(name).as_slice());
        self.inner.index.put(record, &self.inner.folders)
    }

    /// Checks credentials with the registry, for `login`.
    ///
    /// # Errors
    ///
    /// If the registry rejects the credentials or is unreachable.
    pub async fn check_login(&self, registry: &str, auth: &crate::RegistryAuth) -> Result<(), ImageError> {
        let name = registry.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
        let name = name.trim_end_matches("/v1").trim_end_matches("/v2").trim_end_matches('/');
        // Check the registry's name with the parser for image names, so that both accept the same names.
        let reference = Reference::parse(&format!("{name}/login"))?;
        if reference.registry() == "docker.io" && !matches!(name, "docker.io" | "index.docker.io") {
            return Err(crate::ReferenceError {
                text: registry.to_owned(),
                problem: crate::ReferenceProblem::Registry(name.to_owned()),
            }
            .into());
        }
        let (policy, registry) = (&self.inner.policy, reference.registry());
        let endpoint = retry(Patience::short(), |_| {}, || Endpoint::connect(policy, registry)).await?;
        Ok(retry(Patience::short(), |_| {}, || crate::registry::token::check(&endpoint, auth)).await?)
    }

    /// Waits until no cleanup is running, and prevents new ones.
    pub(crate) async fn begin(&self) -> Activity {
        Arc::new(Arc::clone(&self.inner.activity).read_owned().await)
    }

    /// Performs a cleanup that was requested while content was being added.
    pub(crate) async fn end(&self, activity: Activity) {
        drop(activity);
        if self.inner.sweep_wanted.load(Ordering::Acquire) {
            let store = self.clone();
            if let Err(error) =
                crate::blocking(move || store.collect_garbage()).await.map_err(ImageError::from).flatten()
            {
                tracing::warn!(%error, "cannot remove unused image content");
            }
        }
    }

    /// Unpacks a layer, unless this was done before.
    pub(crate) async fn unpack(
        &self,
        reference: &str,
        layer: LayerPlan,
        activity: &Activity,
        report: Report<'_>,
    ) -> Result<LayerRecord, ImageError> {
        let tell = |step| report(PullProgress { layer: Some(layer.blob), step });
        let lock = self.inner.layer_locks.lock(layer.chain).await;
        let inner = Arc::clone(&self.inner);
        let size = if inner.folders.has_layer(layer.chain) {
            match inner.layer_size(layer.chain)? {
                Some(size) => size,
                None => crate::blocking(move || inner.folders.measure(layer.chain)).await?,
            }
        } else {
            let _slot = inner.unpacks.acquire().await.expect("the semaphore is never closed");
            tell(PullStep::Unpacking);
            let (reference, activity) = (reference.to_owned(), Arc::clone(activity));
            let work = Arc::clone(&self.inner);
            crate::blocking(move || {
                // The work continues even if the caller is cancelled, so it keeps the locks.
                let _held = (lock, activity);
                work.folders.unpack(&reference, layer.blob, layer.diff_id, layer.chain, work.policy.layer_max)
            })
            .await??
        };
        tell(PullStep::Done);
        Ok(LayerRecord { blob: layer.blob, chain: layer.chain, size, tar_size: None })
    }
}

impl Inner {
    pub(crate) fn find(&self, text: &str) -> Result<Record, ImageError> {
        let unknown = || ImageError::Unknown(text.to_owned());
        let full = text.parse::<Digest>().ok().or_else(|| Digest::from_hex(text));
        if let Some(digest) = full {
            if let Some(record) = self.index.by_id(ImageId(digest)) {
                return Ok(record);
            }
            let suffix = format!("@{digest}");
            let by_manifest = |record: &Record| {
                record.manifest == digest || record.repo_digests.iter().any(|name| name.ends_with(&suffix))
            };
            return self.index.find(by_manifest).ok_or_else(unknown);
        }
        let reference = Reference::parse(text)?;
        let name = match reference.digest() {
            Some(digest) => reference.digested_name(digest),
            None => reference.tagged_name().ok_or_else(unknown)?,
        };
        if let Some(record) = self.index.by_name(&name) {
            return Ok(record);
        }
        if let Some(digest) = reference.digest() {
            // An image that was loaded from an archive has no name with a digest, and another image may have lost its
            // name to a newer one. Find such an image by its digest, which guarantees the same content. A built image
            // may have had any name.
            let repository = reference.name();
            let is_it = |record: &Record| {
                (record.manifest == digest || record.index == Some(digest))
                    && (record.is_built()
                        || record.origins.has_repository(&repository)
                        || record.tags.iter().any(|tag| repository_of(tag) == repository)
                        || (record.tags.is_empty() && record.repo_digests.is_empty()))
            };
            return self.index.find(is_it).ok_or_else(unknown);
        }
        if text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            let mut found = self.index.by_prefix(text);
            if found.len() > 1 {
                return Err(ImageError::Ambiguous(text.to_owned()));
            }
            return found.pop().ok_or_else(unknown);
        }
        Err(unknown())
    }

    pub(crate) fn image(&self, record: &Record) -> Result<Image, ImageError> {
        let json = self.folders.read(record.id.0)?;
        let (config, _) =
            config::parse(&json).map_err(|source| ImageError::Config { reference: record.id.to_string(), source })?;
        let mut layers = Vec::with_capacity(record.layers.len());
        for layer in &record.layers {
            let path = self.folders.layer(layer.chain);
            std::fs::symlink_metadata(&path).map_err(ImageError::io("find the layer", &path))?;
            layers.push(path);
        }
        let ImageSummary { id, repo_tags, repo_digests, size, .. } = summary(record);
        Ok(Image { id, config, layers, repo_tags, repo_digests, size })
    }

    fn layer_size(&self, chain: Digest) -> Result<Option<u64>, ImageError> {
        let records = self.index.all();
        Ok(records.iter().flat_map(|record| &record.layers).find(|layer| layer.chain == chain).map(|layer| layer.size))
    }

    /// Adds an image with its names to the index. This call blocks.
    pub(crate) fn commit(&self, arrived: Arrived) -> Result<Image, ImageError> {
        self.commit_from(arrived, Some(Origin::Here))
    }

    /// Like [`Inner::commit`], for an image from elsewhere.
    pub(crate) fn commit_from(&self, arrived: Arrived, origin: Option<Origin>) -> Result<Image, ImageError> {
        self.record(arrived, origin, false)
    }

    /// Like [`Inner::commit`], for the result of a build.
    pub(crate) fn commit_built(&self, arrived: Arrived) -> Result<Image, ImageError> {
        self.record(arrived, Some(Origin::Here), true)
    }

    fn record(&self, arrived: Arrived, origin: Option<Origin>, is_of_build: bool) -> Result<Image, ImageError> {
        let _lock = self.index.lock();
        let before = self.index.by_id(arrived.id);
        let is_by_hand = origin == Some(Origin::Here) && !is_of_build;
        let is_derived = !is_by_hand
            && before.as_ref().map_or(is_of_build || origin == Some(Origin::Copy), |known| known.origins.is_derived);
        let (tags, repo_digests, origins) =
            before.clone().map(|before| (before.tags, before.repo_digests, before.origins)).unwrap_or_default();
        let platforms = before.as_ref().map(|before| before.platforms.clone()).unwrap_or_default();
        // A built or loaded image keeps its manifest when it is pulled, and every image that no registry has keeps it
        // when it is copied, because services may refer to it by that digest.
        let repositories = origins.repositories.clone();
        let is_pulled_over = arrived.repo_digest.is_some() && !repositories.is_empty();
        let stays = |before: &Record| {
            before.is_built()
                || origin == Some(Origin::Copy) && before.is_local()
                || is_pulled_over && before.manifest != arrived.manifest
        };
        let mut record = before.filter(|before| stays(before) && self.image(before).is_ok()).unwrap_or(Record {
            id: arrived.id,
            manifest: arrived.manifest,
            index: arrived.index,
            layers: arrived.layers,
            tags,
            repo_digests,
            created: arrived.created,
            named: 0,
            platforms,
            origins,
        });
        record.platforms.retain(|tag, _| !arrived.tags.contains(tag));
        arrived.tags.iter().for_each(|tag| self.give_name(&mut record, tag.clone(), origin));
        if record.manifest != arrived.manifest {
            // The registry still lacks this node's manifest.
            record.origins.repositories.extend(repositories);
        }
        record.note_build(if is_of_build { &arrived.tags } else { &[] });
        record.origins.is_derived = is_derived;
        // A build from the cache gives the same image again, which no service has used under its new name.
        record.origins.is_deployed &= !is_of_build;
        record.repo_digests.extend(arrived.repo_digest);
        self.index.put(record.clone(), &self.folders)?;
        self.image(&record)
    }
}

pub(crate) fn summary(record: &Record) -> ImageSummary {
    let familiar = |names: &BTreeSet<String>| names.iter().map(|name| familiar_name(name).to_owned()).collect();
    ImageSummary {
        id: record.id,
        repo_tags: familiar(&record.tags),
        repo_digests: familiar(&record.repo_digests),
        created: record.created.clone(),
        size: record.layers.iter().map(|layer| layer.size).sum(),
        shared_size: 0,
    }
}
