//! Pulls, stores and unpacks images, and mounts them as the root file system of containers.
//!
//! The digest of its config identifies an image. A name is resolved to a digest once, at its registry. Blobs are
//! checked against their digests during the download, and layers against the config while they are unpacked.

mod blocking;
mod built;
mod config;
mod copy;
mod digest;
mod error;
mod fetched;
mod layer;
pub mod limits;
mod manifest;
mod neighbours;
mod platform;
mod reference;
mod registry;
pub mod rootfs;
mod store;
mod tarball;

pub use blocking::{Blocking, blocking, blocking_in};
pub use built::{Blob, BuiltImage, Bundle, ImageDraft, Layer, LayerId, remove_mount_points};
pub use config::{ConfigError, ImageConfig, ImageHealthcheck};
pub use copy::{CopyError, Destination, pack_files, unpack_files};
pub use digest::{Digest, DigestError, Hasher, ImageId};
pub use error::ImageError;
pub use fetched::{Download, without_password};
pub use layer::changed::{Change, ChangeKind, INIT_PATH, changes, pack_whole};
pub use layer::merged::{Merged, MergedFile};
pub use layer::mount::{MountError, Writes, mount_layers, mount_rootfs, unmount_rootfs};
pub use layer::unpack::LayerError;
pub use layer::writer::{LayerWriter, is_archive};
pub use manifest::ManifestError;
pub use neighbours::{NeighbourError, Neighbours, Piece, WantedPart};
pub use platform::{can_run, host_platform, is_same_platform};
pub use reference::{Reference, ReferenceError, ReferenceProblem};
pub use registry::auth::{AuthError, RegistryAuth};
pub use registry::error::RegistryError;
pub use registry::hub::HubImage;
pub use registry::policy::RegistryPolicy;
pub use registry::pull::Resolved;
pub use registry::push::Pushed;
pub use registry::trust::Trust;
pub use rswarm_dockerfile::ChangeError;
pub use store::archive::{ArchiveError, LoadedImage};
pub use store::disk::{NoRoom, is_disk_full};
pub use store::make::{Committed, NewImage};
pub use store::names::{Origin, OwnName};
pub use store::remove::Removed;
pub use store::save::ImageDetails;
pub use store::{DigestLocks, Image, ImageStore, ImageSummary, PullProgress, PullStep};
pub use tarball::compression::TooLong;
pub use tarball::tree::TreeError;
pub use tarball::{Kind, Member, TarError};

// For the fuzz targets.
#[doc(hidden)]
pub use layer::unpack::unpack_stream as unpack_layer;
