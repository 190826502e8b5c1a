//! The copier's limits.

use std::time::Duration;

/// Version of the stream between the ends.
pub const VERSION: u32 = 1;

/// Size of the blocks that the ends compare. It is PostgreSQL's page size; 64 KiB would send three times as much.
pub const BLOCK_BYTES: u64 = 8 << 10;
/// Size of a block's hash. The key is secret from containers, so they cannot prepare a collision.
pub const HASH_BYTES: usize = 16;
/// Number of blocks that a thread reads at once. They fit in the processor's cache until they are hashed.
pub const CHUNK_BLOCKS: usize = 32;

/// Size from which a frame is sent.
pub const FRAME_BYTES: usize = 256 << 10;
/// Maximum size of a label, of a volume's metadata, and of all extended attributes of a file.
pub const OPAQUE_MAX_BYTES: usize = 1 << 20;
/// Maximum size of a frame, before and after compression.
pub const FRAME_MAX_BYTES: usize = 4 << 20;
const _: () = assert!(FRAME_BYTES + 3 * OPAQUE_MAX_BYTES <= FRAME_MAX_BYTES);

/// Maximum number of nested folders. Each one needs an open file at both ends.
pub const DEPTH_MAX: usize = 2_048;
const _: () = assert!(DEPTH_MAX * 256 <= OPAQUE_MAX_BYTES);
/// Number of names in a folder that are sorted in memory. Larger folders are sorted on disk.
pub const SORTED_NAMES_MAX: usize = 32_768;

/// Maximum number of passes before the last one.
pub const DRAFTS_MAX: u32 = 5;
/// Duration of a draft from which another one is worthwhile.
pub const DRAFT_SHORT: Duration = Duration::from_millis(250);
/// Maximum number of drafts that wait beside a complete copy. They pile up if the last pass keeps failing.
pub const DRAFT_JOURNALS_MAX: usize = 100;
/// Age from which a file's change time can be trusted, in seconds. Older kernels have coarse clocks.
pub const STAMP_AGE_S: i64 = 2;
/// Maximum time for the freeze that begins a draft.
pub const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of files that the receiver syncs one by one. For more, it is faster to sync the whole file system.
pub const SYNCED_FILES_MAX: usize = 512;

/// Interval at which each end shows that it is alive.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(5);
/// Time after which a silent link counts as broken.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which an end waits until its last message has arrived.
pub const LINGER: Duration = Duration::from_secs(1);
/// Interval of the sender's progress reports.
pub const PROGRESS_PERIOD: Duration = Duration::from_millis(250);

/// Time to wait for a lock. It allows the process of a cancelled transfer to exit.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait while another process applies journals.
pub const APPLY_TIMEOUT: Duration = Duration::from_secs(600);

/// A draft that reads at most this many bytes is the last one, because another would be no shorter.
pub const DRAFT_LITTLE_BYTES: u64 = 4 << 20;
