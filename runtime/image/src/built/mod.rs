//! Layers and images that a build creates.
//!
//! The folder that a build step wrote to becomes the layer. Its tar archive is only hashed, not stored: when a push or
//! another node needs the archive, [`archive`] writes it again from the folder.

mod archive;
mod bundle;
mod images;
mod mount_points;
mod platforms;

use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::config;
use crate::digest::{Digest, Sealing};
use crate::error::ImageError;
use crate::store::blobs::sync_folder;
use crate::store::disk::NoRoom;
use crate::store::index::{LayerRecord, Record};
use crate::store::{ImageStore, Inner};

pub use bundle::{Blob, Bundle};
pub use images::{BuiltImage, ImageDraft};
pub use mount_points::remove_mount_points;

const BUFFER: usize = 256 << 10;

/// A layer in the store. It is not removed while this value or a clone of it exists.
#[derive(Clone, Debug)]
pub struct Layer(Arc<Held>);

#[derive(Debug)]
pub(crate) struct Held {
    pub id: LayerId,
    folder: PathBuf,
}

/// Everything that is needed to find a layer again after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerId {
    /// Digest of the uncompressed archive.
    pub diff_id: Digest,
    pub(crate) record: LayerRecord,
}

/// The layers that are in use outside of images.
#[derive(Default)]
pub(crate) struct Holds(Mutex<Vec<Weak<Held>>>);

impl Holds {
    /// Locks the list. The cleanup holds this lock, so that it never removes a layer that is just being added.
    pub fn lock(&self) -> MutexGuard<'_, Vec<Weak<Held>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Layer {
    #[must_use]
    pub fn id(&self) -> &LayerId {
        &self.0.id
    }

    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.0.folder
    }

    /// Returns the chain id, which identifies this layer together with those below it.
    #[must_use]
    pub fn chain(&self) -> Digest {
        self.0.id.record.chain
    }

    /// Returns the total size of the layer's files in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.0.id.record.size
    }

    /// Returns whether this layer is stored on top of `below`.
    #[must_use]
    pub fn is_on(&self, below: Option<&Self>) -> bool {
        self.chain() == chain_on(below, self.0.id.diff_id)
    }
}

fn with_size(file: File) -> io::Result<(File, u64)> {
    let size = file.metadata()?.len();
    Ok((file, size))
}

fn chain_on(below: Option<&Layer>, diff_id: Digest) -> Digest {
    let ids: Vec<Digest> = below.map(Layer::chain).into_iter().chain([diff_id]).collect();
    config::chain_ids(&ids).pop().unwrap_or(diff_id)
}

impl Inner {
    fn hold(&self, id: LayerId) -> Layer {
        let held = Arc::new(Held { folder: self.folders.layer(id.record.chain), id });
        let mut holds = self.holds.lock();
        if holds.len() == holds.capacity() {
            holds.retain(|held| held.strong_count() > 0);
        }
        holds.push(Arc::downgrade(&held));
        Layer(held)
    }

    /// Opens a blob of an image, like [`Inner::open_blob`].
    pub(crate) fn open_part(&self, image: &Record, blob: Digest) -> io::Result<(File, u64)> {
        match image.layers.iter().find(|layer| layer.blob == blob) {
            Some(layer) => self.open_blob(layer),
            None => with_size(File::open(self.folders.blob(blob))?),
        }
    }

    /// Opens the blob of a layer, and returns it with its size. The result may be a pipe, which ends early if the layer
    /// cannot be read.
    pub(crate) fn open_blob(&self, layer: &LayerRecord) -> io::Result<(File, u64)> {
        match (File::open(self.folders.blob(layer.blob)), layer.tar_size) {
            (Err(error), Some(size)) if error.kind() == io::ErrorKind::NotFound => {
                Ok((archive::stream(self.folders.layer(layer.chain))?, size))
            }
            (opened, _) => with_size(opened?),
        }
    }
}

impl ImageStore {
    /// Returns a layer, if it is still in the store. This call blocks.
    #[must_use]
    pub fn find_layer(&self, id: LayerId) -> Option<Layer> {
        Some(self.inner.hold(id)).filter(|layer| layer.folder().is_dir())
    }

    /// Returns the config document and the layers of an image, bottom first. This call blocks.
    ///
    /// # Errors
    /// If the image does not exist, or is damaged.
    pub fn image_layers(&self, reference: &str) -> Result<(Vec<u8>, Vec<Layer>), ImageError> {
        let record = self.inner.find(reference)?;
        let details = self.details(&record.id.to_string())?;
        let ids = details
            .layers
            .iter()
            .zip(record.layers)
            .map(|((diff_id, _), record)| LayerId { diff_id: *diff_id, record });
        let layers: Option<Vec<Layer>> = ids.map(|id| self.find_layer(id)).collect();
        Ok((details.document, layers.ok_or_else(|| ImageError::Unknown(reference.to_owned()))?))
    }

    /// Returns the chain ids of the layers that images use. This call blocks.
    #[must_use]
    pub fn layers_of_images(&self) -> std::collections::BTreeSet<Digest> {
        self.inner.index.all().iter().flat_map(|record| &record.layers).map(|layer| layer.chain).collect()
    }

    /// Turns a folder in the format of overlayfs into a layer on top of `below`. If the folder still exists afterwards,
    /// the caller removes it. This call blocks.
    ///
    /// # Errors
    /// If the folder contains something that a layer cannot store, or the disk refuses.
    pub fn add_layer(&self, folder: &Path, below: Option<&Layer>) -> Result<Layer, ImageError> {
        let mut hashed = BufWriter::with_capacity(BUFFER, Sealing::new(io::sink()));
        let size = archive::write(folder, &mut hashed).map_err(ImageError::Layered)?;
        let (diff_id, tar_size) = (hashed.get_ref().digest(), hashed.get_ref().length());
        if let Some(max) = self.inner.policy.layer_max.filter(|max| size > *max) {
            return Err(ImageError::layer("the new image", diff_id, crate::TooLong { max }.into()));
        }
        let record = LayerRecord { blob: diff_id, chain: chain_on(below, diff_id), size, tar_size: Some(tar_size) };
        let layer = self.inner.hold(LayerId { diff_id, record });
        if layer.folder().is_dir() {
            return Ok(layer);
        }
        // After a power failure, the layer must be either complete or missing.
        crate::store::durable::sync(folder).map_err(ImageError::io("sync", folder))?;
        match renameat_with(CWD, folder, CWD, layer.folder(), RenameFlags::NOREPLACE) {
            Ok(()) | Err(Errno::EXIST) => layer.folder().parent().map_or(Ok(()), sync_folder).map(|()| layer),
            // The folder is on another disk than the store.
            Err(Errno::XDEV) => {
                let archive = archive::stream(folder.to_owned()).map_err(ImageError::Layered)?;
                self.receive_layer(archive, diff_id, below)
            }
            Err(errno) => Err(ImageError::io("store the layer", layer.folder())(errno.into())),
        }
    }

    /// Returns the archive of a layer that [`ImageStore::add_layer`] created, with its size. This call blocks.
    ///
    /// # Errors
    /// If the layer cannot be read.
    pub fn read_layer(&self, layer: &Layer) -> Result<(File, u64), ImageError> {
        self.inner.open_blob(&layer.id().record).map_err(ImageError::Layered)
    }

    /// Stores an archive from [`ImageStore::read_layer`] as a layer on top of `below`. This call blocks.
    ///
    /// # Errors
    /// If the archive does not have this digest, or cannot be unpacked.
    pub fn receive_layer(
        &self,
        mut tar: impl Read,
        diff_id: Digest,
        below: Option<&Layer>,
    ) -> Result<Layer, ImageError> {
        let (folders, chain) = (&self.inner.folders, chain_on(below, diff_id));
        let _activity = self.inner.activity.blocking_read();
        let unfinished = folders.unfinished("layer");
        let path = unfinished.path();
        let mut blob = Sealing::new(File::create(path).map_err(ImageError::io("create", path))?);
        let (mut disk, mut buffer) = (folders.disk(), vec![0; BUFFER]);
        while let length @ 1.. = tar.read(&mut buffer).map_err(ImageError::Layered)? {
            let written = disk.look(length as u64, 0).and_then(|()| blob.write_all(&buffer[..length]));
            written.map_err(ImageError::io("write", path))?;
        }
        if blob.digest() != diff_id {
            let wrong = crate::LayerError::DiffId { expected: diff_id, actual: blob.digest() };
            return Err(ImageError::layer("the new image", diff_id, wrong));
        }
        folders.adopt(path, diff_id)?;
        let unpack = || folders.unpack("the new image", diff_id, diff_id, chain, self.inner.policy.layer_max);
        let size = match (!folders.has_layer(chain)).then(unpack) {
            Some(Ok(size)) => size,
            Some(Err(error)) if !folders.has_layer(chain) => return Err(error),
            // Another build or a pull has stored the same layer.
            _ => folders.measure(chain),
        };
        let record = LayerRecord { blob: diff_id, chain, size, tar_size: Some(blob.length()) };
        Ok(self.inner.hold(LayerId { diff_id, record }))
    }

    /// Checks that the store's disk has room for this number of bytes.
    ///
    /// # Errors
    /// Returns how much space is missing.
    pub fn check_room(&self, bytes: u64) -> Result<(), NoRoom> {
        self.inner.folders.disk().check(bytes)
    }

    /// Returns the size of the store's disk in bytes.
    #[must_use]
    pub fn disk_size(&self) -> u64 {
        self.inner.folders.disk().size()
    }
}
