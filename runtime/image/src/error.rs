//! Errors of operations on images, as users see them.

use std::io;
use std::path::{Path, PathBuf};

use crate::config::ConfigError;
use crate::copy::CopyError;
use crate::digest::{Digest, ImageId};
use crate::layer::unpack::LayerError;
use crate::manifest::ManifestError;
use crate::reference::ReferenceError;
use crate::registry::error::RegistryError;
use crate::store::archive::ArchiveError;
use crate::store::disk::NoRoom;
use rswarm_dockerfile::ChangeError;

/// An operation on images failed. `Display` shows only this level, so print the chain of sources too.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The name of the image is not valid.
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    /// The registry is unreachable or refused the request.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// An archive could not be downloaded.
    #[error("cannot download {url}: {reason}")]
    Download { url: String, reason: String },
    /// The archive for `image load` is not valid.
    #[error("cannot load the archive")]
    Archive(#[from] ArchiveError),
    /// An instruction in `--change` is not valid.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// Not all files of a container can be read.
    #[error("cannot read the container's files")]
    Files(#[source] CopyError),
    /// The files of a build step cannot be stored or read as a layer.
    #[error(transparent)]
    Layered(io::Error),
    /// The manifest of the image cannot be used.
    #[error("image \"{reference}\" cannot be used")]
    Manifest {
        reference: String,
        #[source]
        source: ManifestError,
    },
    /// The config of the image cannot be used.
    #[error("image \"{reference}\" cannot be used")]
    Config {
        reference: String,
        #[source]
        source: ConfigError,
    },
    /// A layer could not be unpacked.
    #[error("cannot unpack layer {} of image \"{reference}\"", layer.short())]
    Layer {
        reference: String,
        /// Digest of the layer's blob.
        layer: Digest,
        #[source]
        source: Box<LayerError>,
    },
    /// The disk does not have enough space for the image.
    #[error("not enough disk space for image \"{reference}\"")]
    NoRoom {
        reference: String,
        /// Required and free space.
        #[source]
        source: NoRoom,
    },
    /// The image is not in this store.
    #[error("no such image: {0}")]
    Unknown(String),
    /// A short id matches several images.
    #[error("image id {0} is ambiguous: use more digits")]
    Ambiguous(String),
    /// A container uses the image.
    #[error("image \"{reference}\" ({}) is used by a container: remove the container first", id.0.short())]
    InUse {
        /// Name or id in the request.
        reference: String,
        id: ImageId,
    },
    /// The image has names in several repositories.
    #[error("image {} has names in several repositories ({names}): remove these, or use force", id.0.short())]
    SeveralNames { id: ImageId, names: String },
    /// The target of `tag` or `push` contains a digest. Only tags can be assigned to an image, because a digest follows
    /// from the content.
    #[error("\"{0}\" contains a digest: use a tag instead")]
    Pinned(String),
    /// A blob of the image is missing, so it cannot be pushed.
    #[error(
        "blob {digest} of image \"{reference}\" is not in this store, or is damaged: remove the image, then pull or load it again"
    )]
    BlobMissing { reference: String, digest: Digest },
    /// A name stands for several platforms, and the image for one of them no longer exists.
    #[error("\"{0}\" was built for several platforms, but one of its images was removed: build it again")]
    PlatformMissing(String),
    /// Another process uses the store's folder.
    #[error("the image store {} is in use by another process", path.display())]
    Locked {
        /// Folder of the store.
        path: PathBuf,
    },
    /// The value of `--insecure-registry` is not a registry.
    #[error("invalid insecure registry \"{0}\": must be HOST[:PORT], or a network such as 10.0.0.0/8")]
    Insecure(String),
    /// An archive could not be written.
    #[error("cannot write the archive")]
    Write {
        #[source]
        source: io::Error,
    },
    /// A file operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, e.g. "open".
        action: &'static str,
        /// File or folder of the operation.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A background task panicked, or the daemon is stopping.
    #[error("the operation on the image was interrupted: try again")]
    CutOff(#[from] tokio::task::JoinError),
}

impl ImageError {
    /// Returns whether the same operation may succeed later, without any change by the user.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Registry(error) => error.is_transient(),
            Self::Io { .. } | Self::CutOff(_) => true,
            _ => false,
        }
    }

    /// Returns a function for `map_err` that adds the operation and the path.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }

    pub(crate) fn layer(reference: &str, layer: Digest, source: LayerError) -> Self {
        Self::Layer { reference: reference.to_owned(), layer, source: Box::new(source) }
    }
}
