//! Limits for images.
//!
//! Registries and archives are not trusted, so there is a limit for everything that they can make the daemon read or
//! remember. Error messages name the limit. Disk usage is limited by the free space.

/// Images leave 1/`DISK_RESERVE_SHARE` of the disk free for the daemon's logs and records: 100 means 1 %.
pub const DISK_RESERVE_SHARE: u64 = 100;
/// Maximum size of this reserve in bytes.
pub const DISK_RESERVE_MAX: u64 = 1 << 30;
/// Maximum number of files, folders and links in a layer, including parent folders that are missing in the archive. The
/// largest known layers have a million.
pub const LAYER_ENTRIES_MAX: u64 = 10_000_000;
/// Maximum length of a path in an archive in bytes: `PATH_MAX` of Linux.
pub const PATH_MAX: usize = 4096;
/// Maximum depth of nested folders. Removing a tree needs one file descriptor for each level, and the default limit is
/// 1,024.
pub const DEPTH_MAX: usize = 256;
/// Maximum memory in bytes for the names of a layer's folders, whose times can only be set at the end.
pub const DIRECTORY_NAMES_MAX: usize = 64 << 20;
/// Maximum size in bytes of a tar extension header, which contains long names and extended attributes. Linux limits
/// each attribute to 64 KiB.
pub const TAR_EXTENSION_MAX: u64 = 1 << 20;
/// Maximum number of segments in a sparse file. Each one needs 16 bytes of memory.
pub const SPARSE_SEGMENTS_MAX: usize = 1 << 20;
/// Maximum size in bytes of a manifest, an index or a config, as recommended by the registry specification.
pub const JSON_MAX: u64 = 4 << 20;
/// Maximum size in bytes of other responses, such as tokens and error messages.
pub const ANSWER_MAX: u64 = 256 << 10;
/// Maximum number of layers in an image. overlayfs supports 500 lower folders.
pub const LAYERS_MAX: usize = 499;
/// Maximum number of layers that Linux before 6.5 can mount, because all their names must fit into one page.
pub const OLD_KERNEL_LAYERS_MAX: usize = 200;
/// Maximum number of files and folders in a new layer that are synced one by one. Each one can cost a write of the
/// journal, so a larger layer syncs its whole file system instead.
pub const SYNCED_ENTRIES_MAX: usize = 200;
/// Maximum number of files in an archive for `image load`. Docker's oldest layout has four files per layer, so this is
/// enough for 40 images of the maximum size.
pub const ARCHIVE_ENTRIES_MAX: u64 = 100_000;
/// Maximum number of symbolic links in a path, as in Linux.
pub const SYMLINKS_MAX: u32 = 40;

/// Maximum number of parallel downloads of all pulls. Docker's `max-concurrent-downloads` allows 3 for each image.
pub const DOWNLOADS_AT_ONCE: usize = 6;
/// Maximum number of documents that are read from an index and its nested indexes to find the image for this host.
pub const INDEX_LOOKS_MAX: u32 = 64;
/// Maximum number of manifests and indexes that a node remembers without their images.
pub const DOCUMENTS_MAX: usize = 4_096;
/// Maximum number of tags for `pull --all-tags`, because a registry could return an endless list.
pub const TAGS_MAX: usize = 10_000;
/// Maximum number of attempts for a request.
pub const TRIES_MAX: u32 = 4;
/// Maximum number of attempts for a blob without progress in between. With the pauses, this covers an outage of half a
/// minute.
pub const BLOB_TRIES_MAX: u32 = 8;
/// Maximum number of attempts to download a part of an image from other nodes without progress in between. Then the
/// registry is used.
pub const NEIGHBOUR_TRIES_MAX: u32 = 4;
/// Pause before the second attempt in milliseconds. It doubles with each further attempt.
pub const RETRY_DELAY_MS: u64 = 250;
/// Pause in milliseconds after "too many requests" without a `Retry-After` header.
pub const BUSY_DELAY_MS: u64 = 1_000;
/// Maximum `Retry-After` in seconds. A longer one is reported to the user as an error.
pub const RETRY_AFTER_MAX_S: u64 = 300;
/// Maximum total wait in seconds that a registry can request, per request or per blob without progress.
pub const RETRY_AFTER_SUM_S: u64 = 900;
/// Like [`RETRY_AFTER_SUM_S`], for lookups during another operation, such as `service create`.
pub const RETRY_AFTER_SHORT_S: u64 = 10;
/// Connection timeout for a registry in milliseconds. An unreachable address must not block a command for minutes.
pub const CONNECT_TIMEOUT_MS: u64 = 10_000;
/// Maximum pause within a response in milliseconds.
pub const READ_TIMEOUT_MS: u64 = 60_000;
/// Maximum time in milliseconds for a registry to answer after the last byte of an upload. It may first copy the blob.
pub const UPLOAD_ANSWER_TIMEOUT_MS: u64 = 10 * READ_TIMEOUT_MS;
/// Maximum time in milliseconds for a registry to name a tag's digest, if this node or another one may have the image.
pub const TAG_TIMEOUT_MS: u64 = 5_000;
/// Time in milliseconds after which other nodes no longer wait for a download that makes no progress.
pub const CLAIM_STALL_MS: u64 = 2 * READ_TIMEOUT_MS;
/// Number of bytes between two progress reports for a blob.
pub const PROGRESS_STEP: u64 = 1 << 20;

const _: () = assert!(LAYERS_MAX < 500);
const _: () = assert!(TAR_EXTENSION_MAX > 2 * PATH_MAX as u64);
const _: () = assert!(RETRY_AFTER_MAX_S < RETRY_AFTER_SUM_S);
