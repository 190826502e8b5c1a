//! Creates images without a build: from the changes of a container, or from an archive of files.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::path::PathBuf;
use std::sync::Arc;

use gzp::ZWriter as _;
use gzp::deflate::Gzip;
use gzp::par::compress::ParCompressBuilder;
use rswarm_types::spec::ServiceSpec;
use serde_json::{Map, Value, json};
use tokio::io::AsyncRead;

use crate::built::ImageDraft;
use crate::config;
use crate::digest::{Digest, ImageId, Sealing};
use crate::error::ImageError;
use crate::layer::changed::{changes, pack_changes};
use crate::manifest;
use crate::platform::architecture;
use crate::store::blobs::Folders;
use crate::store::index::{LayerRecord, Record};
use crate::store::of_container::{container_config, put_over};
use crate::store::{Activity, Arrived, ImageStore, Inner, LayerPlan};
use crate::tarball::compression::{Bounded, Compression, TooLong, decoder};

const WRITE_BUFFER: usize = 256 << 10;
/// Threads that compress one layer, at most. More would wait for the thread that reads the files.
const COMPRESSORS_MAX: usize = 4;

/// Options for a new image.
#[derive(Clone, Debug, Default)]
pub struct NewImage {
    /// Name of the image; the default tag is `latest`. Empty means no name.
    pub reference: String,
    pub author: String,
    pub comment: String,
    /// Dockerfile instructions to apply.
    pub changes: Vec<String>,
    /// Defaults for the image's containers as a Docker `Config`, which overrides the container's own values.
    pub config: Map<String, Value>,
}

impl NewImage {
    fn tag(&self) -> Result<Option<String>, ImageError> {
        (!self.reference.is_empty()).then(|| ImageDraft::tag(&self.reference)).transpose()
    }
}

/// The container to create an image from.
pub struct Committed {
    pub id: String,
    /// Id of the container's image, which becomes the `Parent` of the new image.
    pub image: String,
    pub spec: Arc<ServiceSpec>,
    /// The container's own layer, which exists after its first start.
    pub own: PathBuf,
}

/// An unfinished image: its config, and the existing layers below the new one.
struct Draft {
    document: Map<String, Value>,
    below: Vec<LayerRecord>,
}

/// A new layer in the store.
pub(crate) struct Written {
    pub blob: Digest,
    pub diff_id: Digest,
}

/// An image whose blobs are all in the store, but whose new layer is not unpacked yet.
struct Stored {
    id: ImageId,
    manifest: Digest,
    created: String,
    below: Vec<LayerRecord>,
    layer: Option<LayerPlan>,
}

fn now() -> String {
    jiff::Timestamp::now().to_string()
}

impl ImageStore {
    /// Creates an image from a container: the layers of its image, and a layer with its changes.
    ///
    /// # Errors
    ///
    /// If a change or the name is not valid, or if files cannot be read.
    ///
    /// # Cancel safety
    ///
    /// The image is still completed in the background, but gets no name.
    pub async fn commit(&self, container: Committed, new: NewImage) -> Result<ImageId, ImageError> {
        let tag = new.tag()?;
        let draft = move |inner: &Inner| {
            let record = inner.find(&container.image)?;
            let layers = inner.image(&record)?.layers;
            let mut document = document_of(inner, &record)?;
            let of_image = document.remove("config").unwrap_or_default();
            let mut config = container_config(of_image, &container.spec);
            let command = config.get("Cmd").and_then(Value::as_array).cloned().unwrap_or_default();
            let command: Vec<&str> = command.iter().filter_map(Value::as_str).collect();
            let created = now();
            let changed = changes(&layers, &container.own).map_err(ImageError::Files)?;
            let step = json!({ "created": created, "created_by": command.join(" "), "author": new.author,
                "comment": new.comment, "empty_layer": changed.is_empty() });
            put_over(&mut config, new.config);
            rswarm_dockerfile::apply_changes(&mut config, &new.changes)?;
            for (key, value) in [
                ("config", config.into()),
                ("created", created.into()),
                ("author", new.author.into()),
                ("container", container.id.into()),
                ("parent", container.image.into()),
            ] {
                document.insert(key.into(), value);
            }
            add_step(&mut document, record.layers.len(), step);
            let written = match changed.is_empty() {
                true => None,
                false => Some(write_layer(&inner.folders, flate2::Compression::fast(), |out| {
                    pack_changes(&container.own, &changed, out).map_err(ImageError::Files)
                })?),
            };
            Ok((Draft { document, below: record.layers }, written))
        };
        self.make(tag, draft).await
    }

    /// Creates an image with one layer from an archive of files, which may be compressed. `platform` has the form
    /// `OS/ARCHITECTURE[/VARIANT]`. If it is empty, the image is for the platform of this host.
    ///
    /// # Errors
    ///
    /// Like [`ImageStore::commit`], and if the archive is not valid.
    ///
    /// # Cancel safety
    ///
    /// Like [`ImageStore::commit`].
    pub async fn import(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        platform: &str,
        new: NewImage,
    ) -> Result<ImageId, ImageError> {
        let tag = new.tag()?;
        let mut archive = tokio_util::io::SyncIoBridge::new(archive);
        let mut config = Map::new();
        rswarm_dockerfile::apply_changes(&mut config, &new.changes)?;
        let mut platform = platform.split('/').filter(|part| !part.is_empty());
        let os = platform.next().unwrap_or("linux");
        let architecture = platform.next().map_or_else(architecture, str::to_owned);
        let created = now();
        let mut document = json!({ "os": os, "architecture": architecture, "created": created, "author": new.author,
            "config": config, "rootfs": { "type": "layers", "diff_ids": [] },
            "history": [{ "created": created, "comment": new.comment }] });
        if let Some(variant) = platform.next() {
            document["variant"] = variant.into();
        }
        let draft = move |inner: &Inner| {
            let written = write_layer(&inner.folders, flate2::Compression::fast(), |out| {
                let unreadable = |source| ImageError::Archive(crate::tarball::TarError::Read(source).into());
                let (mut disk, mut buffer) = (inner.folders.disk(), vec![0; WRITE_BUFFER]);
                let max = inner.policy.layer_max.unwrap_or_else(|| disk.size());
                let mut tar = Bounded::new(decoder(&mut archive).map_err(unreadable)?, TooLong { max });
                loop {
                    let length = tar.read(&mut buffer).map_err(unreadable)?;
                    if length == 0 {
                        return Ok(());
                    }
                    let written = disk.look(length as u64, 0).and_then(|()| out.write_all(&buffer[..length]));
                    written.map_err(|source| ImageError::Write { source })?;
                }
            })?;
            let document = if let Value::Object(document) = document { document } else { Map::new() };
            Ok((Draft { document, below: Vec::new() }, Some(written)))
        };
        self.make(tag, draft).await
    }

    async fn make(
        &self,
        tag: Option<String>,
        draft: impl FnOnce(&Inner) -> Result<(Draft, Option<Written>), ImageError> + Send + 'static,
    ) -> Result<ImageId, ImageError> {
        let activity = self.begin().await;
        let made = self.make_with(tag, draft, &activity).await;
        self.end(activity).await;
        made
    }

    async fn make_with(
        &self,
        tag: Option<String>,
        draft: impl FnOnce(&Inner) -> Result<(Draft, Option<Written>), ImageError> + Send + 'static,
        activity: &Activity,
    ) -> Result<ImageId, ImageError> {
        let (inner, held) = (Arc::clone(&self.inner), Arc::clone(activity));
        let stored = crate::blocking(move || {
            let _held = held;
            let (draft, written) = draft(&inner)?;
            draft.store(&inner.folders, written)
        });
        let Stored { id, manifest, created, below: mut layers, layer } = stored.await??;
        if let Some(layer) = layer {
            let name = tag.clone().unwrap_or_else(|| id.to_string());
            layers.push(self.unpack(&name, layer, activity, &|_| {}).await?);
        }
        let tags = tag.into_iter().collect();
        let arrived = Arrived { id, manifest, index: None, created: Some(created), layers, tags, repo_digest: None };
        let inner = Arc::clone(&self.inner);
        crate::blocking(move || inner.commit(arrived)).await??;
        Ok(id)
    }
}

fn document_of(inner: &Inner, record: &Record) -> Result<Map<String, Value>, ImageError> {
    let refused =
        |error: serde_json::Error| ImageError::Config { reference: record.id.to_string(), source: error.into() };
    let mut document: Map<String, Value> =
        serde_json::from_slice(&inner.folders.read(record.id.0)?).map_err(refused)?;
    // Remove the config of the container from which the parent image was created.
    document.remove("container_config");
    Ok(document)
}

/// Adds a step to the image's history. If the history is missing, each existing layer gets an empty step.
fn add_step(document: &mut Map<String, Value>, layers: usize, step: Value) {
    let history = document.entry("history").or_insert(Value::Null);
    if !history.is_array() {
        *history = vec![json!({}); layers].into();
    }
    if let Some(history) = history.as_array_mut() {
        history.push(step);
    }
}

impl Draft {
    /// Stores the config and the manifest, with the new layer on top.
    fn store(mut self, folders: &Folders, written: Option<Written>) -> Result<Stored, ImageError> {
        let diff_ids = self.document.get_mut("rootfs").and_then(|rootfs| rootfs.get_mut("diff_ids"));
        if let (Some(written), Some(diff_ids)) = (&written, diff_ids) {
            match diff_ids.as_array_mut() {
                Some(diff_ids) => diff_ids.push(written.diff_id.to_string().into()),
                None => *diff_ids = json!([written.diff_id.to_string()]),
            }
        }
        let created = self.document.get("created").and_then(Value::as_str).unwrap_or_default().to_owned();
        let json = Value::Object(self.document).to_string().into_bytes();
        let refused = |source| ImageError::Config { reference: "the new image".to_owned(), source };
        let (_, diff_ids) = config::parse(&json).map_err(refused)?;
        let id = folders.put(&json)?;
        let below = self.below.iter().map(|layer| describe(folders, layer));
        let top = written.as_ref().map(|layer| describe_blob(folders, layer.blob));
        let described = below.chain(top).collect::<Result<Vec<_>, _>>()?;
        let manifest = folders.put(&manifest::compose((id, json.len() as u64), &described))?;
        let chain = config::chain_ids(&diff_ids).pop();
        let layer = written.zip(chain).map(|(Written { blob, diff_id }, chain)| LayerPlan { blob, diff_id, chain });
        Ok(Stored { id: ImageId(id), manifest, created, below: self.below, layer })
    }
}

/// Returns the digest, the size and the compression of a layer's blob, as needed for a manifest.
pub(crate) fn describe(folders: &Folders, layer: &LayerRecord) -> Result<(Digest, u64, Compression), ImageError> {
    match layer.tar_size {
        Some(size) => Ok((layer.blob, size, Compression::None)),
        None => describe_blob(folders, layer.blob),
    }
}

pub(crate) fn describe_blob(folders: &Folders, blob: Digest) -> Result<(Digest, u64, Compression), ImageError> {
    let path = folders.blob(blob);
    let missing = |_| ImageError::BlobMissing { reference: "the base image".to_owned(), digest: blob };
    let mut file = File::open(&path).map_err(missing)?;
    let mut first = [0; 4];
    let known = crate::tarball::frame::fill(&mut file, &mut first).map_err(ImageError::io("read the blob", &path))?;
    let size = file.metadata().map_err(ImageError::io("read the blob", &path))?.len();
    Ok((blob, size, Compression::of(&first[..known])))
}

/// Stores the tar file that `pack` writes as the blob of a new layer. The blob is compressed, so that long runs of
/// zeros take little space.
pub(crate) fn write_layer(
    folders: &Folders,
    level: flate2::Compression,
    pack: impl FnOnce(&mut dyn Write) -> Result<(), ImageError>,
) -> Result<Written, ImageError> {
    let unfinished = folders.unfinished("layer");
    let path = unfinished.path();
    let file = File::create(path).map_err(ImageError::io("make", path))?;
    let failed = |error| ImageError::io("compress", path)(io::Error::other(error));
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(COMPRESSORS_MAX);
    let gzip = ParCompressBuilder::<Gzip>::new().compression_level(level).num_threads(threads).map_err(failed)?;
    let gzip = gzip.buffer_size(WRITE_BUFFER).map_err(failed)?;
    let mut tar = Sealing::new(gzip.from_writer(LateError(Ok(Sealing::new(file)))));
    pack(&mut tar)?;
    let diff_id = tar.digest();
    let blob = tar.inner.finish().map_err(failed)?.0.map_err(ImageError::io("write", path))?;
    let blob = blob.digest();
    if !folders.has_blob(blob) {
        folders.adopt(path, blob)?;
    }
    Ok(Written { blob, diff_id })
}

/// Keeps a writer's first error for the end, because the compressor panics if it is dropped over a writer that fails.
struct LateError<W>(io::Result<W>);

impl<W: Write> Write for LateError<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Ok(Err(error)) = self.0.as_mut().map(|inner| inner.write_all(bytes)) {
            self.0 = Err(error);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
