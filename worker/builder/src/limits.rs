//! Limits for builds. The crate `dockerfile` has those for the Dockerfile itself.

use std::time::Duration;

/// Maximum number of files, folders and links in a context. The node keeps their list in memory.
pub const CONTEXT_ENTRIES_MAX: usize = 1_000_000;
/// Maximum size in bytes of all paths, link targets and attributes in that list.
pub const CONTEXT_LIST_BYTES_MAX: usize = 256 << 20;
/// Maximum number of files that a client may send at the same time. Each one needs a descriptor.
pub const OPEN_FILES_MAX: usize = 256;
/// Maximum size in bytes of an ignore file that the node reads from a context, and of a stage's list of users or groups.
pub const TEXT_BYTES_MAX: u64 = 4 << 20;
/// Maximum size in bytes of a secret, as in BuildKit.
pub const SECRET_BYTES_MAX: usize = 500 << 10;
/// Number of bytes that are written between two checks of the free disk space.
pub const ROOM_CHECK_BYTES: u64 = 64 << 20;

/// Output of a step in bytes that is sent while the step runs. Of the rest, only the end is sent.
pub const LOG_BYTES_MAX: usize = 8 << 20;
/// Size in bytes of that end, which usually contains the reason of a failure.
pub const LOG_TAIL_BYTES: usize = 64 << 10;
/// Maximum number of `RUN` steps that run at the same time on a node. Further ones wait.
pub const RUNS_AT_ONCE: usize = 16;
/// Time after which a step tells what it waits for.
pub const WAIT_NOTE_DELAY: Duration = Duration::from_secs(1);
/// Maximum time for an answer of the client's ssh agent, because other builds may wait for the step. The user may have
/// to confirm a key, but sshd does not wait longer either.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size in bytes of an entry in an image's history, without its instruction.
pub const HISTORY_ENTRY_BYTES: usize = 120;
/// Size in bytes of a layer's digest in an image's config.
pub const LAYER_ENTRY_BYTES: usize = 74;

/// Size in bytes of the pieces in which data is sent.
pub const PIECE_BYTES: usize = 256 << 10;
/// Maximum number of such pieces that wait for a slow client.
pub const PIECES_AHEAD: usize = 16;
/// Maximum number of messages from the client that wait in each channel.
pub const CHANNEL_QUEUE: usize = 16;
/// Minimum time between two reports about the same transfer.
pub const PROGRESS_PERIOD: Duration = Duration::from_millis(100);

/// Default time after which an unused cache record is removed.
pub const CACHE_AGE_DEFAULT: Duration = Duration::from_secs(60 * 24 * 3_600);
/// By default, the cache may use 1/`CACHE_DISK_SHARE` of the disk: 10 means 10 %.
pub const CACHE_DISK_SHARE: u64 = 10;
/// Minimum time between two cleanups of the cache, which measure the folders that have changed.
pub const TRIM_PAUSE: Duration = Duration::from_secs(10);
/// Maximum time between two cleanups.
pub const TRIM_PERIOD: Duration = Duration::from_secs(3_600);
/// Maximum number of files, and of instructions, whose digests the node remembers. Each one needs about 100 bytes.
pub const DIGESTS_MAX: usize = 250_000;
/// Maximum time in which two changes of files can get the same time. The kernel's clock for them ticks every 1 to 10 ms.
pub const FILE_CLOCK_TICK_MAX: Duration = Duration::from_millis(50);

/// Maximum number of other nodes that a build asks for cache records.
pub const CACHE_NODES_MAX: usize = 3;
/// Maximum time to wait for the list of nodes, or for a node's first answer. A build then continues without them.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to read the list of steps in a cache that `--cache-from` names. A build then continues without it.
pub const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of platforms in a build, and of the images in an index whose inline caches a build reads.
pub const PLATFORMS_MAX: usize = 32;
/// Maximum pause while another node sends a layer.
pub const TRANSFER_SILENCE_MAX: Duration = Duration::from_secs(30);

const _: () = assert!(LOG_TAIL_BYTES < LOG_BYTES_MAX);
