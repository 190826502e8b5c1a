//! Pulls, stores and unpacks images, and mounts them as the root file system of containers.
//!
//! The digest of its config identifies an image. A name is resolved to a digest once, at its registry. Blobs are
//! checked against their digests during the download, and layers against the config while they are unpacked.
//!
//! Without the feature `store`, the crate only has what a client needs, and also compiles for macOS.
#![cfg_attr(not(feature = "store"), expect(dead_code, reason = "the store uses the rest of the shared modules"))]

mod auth;
mod confined;
mod copy;
mod digest;
pub mod limits;
mod reference;
mod tarball;

#[cfg(feature = "store")]
mod blocking;
#[cfg(feature = "store")]
mod built;
#[cfg(feature = "store")]
mod config;
#[cfg(feature = "store")]
mod error;
#[cfg(feature = "store")]
mod fetched;
#[cfg(feature = "store")]
mod layer;
#[cfg(feature = "store")]
mod manifest;
#[cfg(feature = "store")]
mod neighbours;
#[cfg(feature = "store")]
mod platform;
#[cfg(feature = "store")]
mod registry;
#[cfg(feature = "store")]
pub mod rootfs;
#[cfg(feature = "store")]
mod store;

pub use auth::{AuthError, RegistryAuth};
pub use copy::{CopyError, Destination, pack_files, unpack_files};
pub use digest::{Digest, DigestError, Hasher, ImageId};
pub use reference::{Reference, ReferenceError, ReferenceProblem};
pub use rswarm_dockerfile::ChangeError;
pub use tarball::compression::TooLong;
pub use tarball::tree::TreeError;
pub use tarball::{Kind, Member, TarError};

#[cfg(feature = "store")]
pub use self::{
    blocking::{Blocking, blocking, blocking_in},
    built::{Blob, BuiltImage, Bundle, ImageDraft, Layer, LayerId, remove_mount_points},
    config::{ConfigError, ImageConfig, ImageHealthcheck},
    error::ImageError,
    fetched::{Download, without_password},
    layer::changed::{Change, ChangeKind, INIT_PATH, changes, pack_whole},
    layer::merged::{Merged, MergedFile},
    layer::mount::{MountError, Writes, mount_layers, mount_rootfs, unmount_rootfs},
    layer::unpack::LayerError,
    layer::writer::{LayerWriter, is_archive},
    manifest::ManifestError,
    neighbours::{Arrival, NeighbourError, Neighbours, Piece, WantedPart},
    platform::{can_run, host_platform, is_same_platform},
    registry::error::RegistryError,
    registry::hub::HubImage,
    registry::policy::RegistryPolicy,
    registry::pull::Resolved,
    registry::push::Pushed,
    registry::trust::Trust,
    store::archive::{ArchiveError, LoadedImage},
    store::disk::{NoRoom, is_disk_full},
    store::leftovers::{Leftover, RoomRequest, Stored},
    store::make::{Committed, NewImage},
    store::names::{Origin, OwnName},
    store::remove::Removed,
    store::save::ImageDetails,
    store::{DigestLocks, Image, ImageStore, ImageSummary, PullProgress, PullStep},
};

// For the fuzz targets.
#[cfg(feature = "store")]
#[doc(hidden)]
pub use layer::unpack::unpack_stream as unpack_layer;
