//! Limits of this crate, with their units and reasons.

/// Interval between a leader's heartbeats, in milliseconds.
pub const HEARTBEAT_MS: u64 = 125;

/// Minimum time without a leader after which a voter starts an election, in milliseconds.
pub const ELECTION_MIN_MS: u64 = 250;

/// Maximum time without a leader after which a voter starts an election, in milliseconds. Also the duration of the
/// leader's lease.
pub const ELECTION_MAX_MS: u64 = 310;

/// Size of a log segment, in bytes. Large enough that new segments are rare, because each needs two more flushes. Small
/// enough that purged entries soon free disk space.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;

/// Number of bytes that are filled with zeros ahead of the log's end. One slower flush then prepares the space for
/// several hundred others.
pub(crate) const FILL_BYTES: u64 = 256 << 10;

/// Size at which a group of records is written, in bytes. Keeps each flush short, and lets several groups fit into a
/// segment.
pub(crate) const GROUP_BYTES: usize = 4 << 20;
const _: () = assert!(GROUP_BYTES as u64 * 2 <= SEGMENT_BYTES);

/// Maximum size of a command, in bytes. A segment grows for a group that does not fit into it.
pub const COMMAND_BYTES: usize = 16 << 20;

/// Approximate maximum size of a message with log entries, in bytes. A larger entry is sent alone.
pub(crate) const APPEND_BYTES: usize = 1 << 20;

/// Maximum number of entries in a message to a peer.
pub(crate) const APPEND_ENTRIES: u64 = 4096;

/// Maximum size of a snapshot chunk, in bytes.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Maximum size of a message passed to [`crate::Transport`], in bytes. Transports must support it.
pub const MESSAGE_BYTES: usize = 18 << 20;
const _: () = assert!(APPEND_BYTES + COMMAND_BYTES + (64 << 10) < MESSAGE_BYTES);

/// Minimum bandwidth between members, in bytes per millisecond. Timeouts for long messages assume this value: 1 Mbit/s,
/// minus a part for other traffic.
pub const SLOWEST_BYTES_PER_MS: u64 = 100;

/// Maximum total size of log entries kept in memory, in bytes. Older entries are read from their segments.
pub(crate) const CACHE_BYTES: usize = 64 << 20;

/// Size of the entries since the last snapshot at which a member takes the next one, in bytes, however few they are. A
/// restart applies them again. A large state waits for half of its snapshot's size, because writing it takes longer.
pub(crate) const SNAPSHOT_AFTER_BYTES: u64 = 16 << 20;

/// Maximum number of concurrent proposals on a member. Further proposals wait.
pub(crate) const PROPOSALS: usize = 16 << 10;

/// Idle time of the log before a marker group is written, in milliseconds. The marker protects the last entries: damage
/// at the very end of the log would look like an unfinished write.
pub(crate) const MARKER_IDLE_MS: u64 = 100;

/// Number of bytes that are encrypted together in a snapshot file.
pub(crate) const FRAME_BYTES: usize = 64 << 10;

/// Maximum number of recent entries that a learner may lack when it gets a vote: less than a second of writes under
/// load. It must have all entries from before it was added.
pub(crate) const PROMOTION_LAG: u64 = 1_000;

/// Maximum time since a learner's last answer when it gets a vote, in milliseconds. Allows for several heartbeats.
pub(crate) const PROMOTION_CONTACT_MS: u64 = 1_000;

/// Maximum time to send a whole snapshot, in milliseconds. Enough for 600 MB at 1 MB/s.
pub(crate) const SNAPSHOT_TRANSFER_MS: u64 = 10 * 60 * 1000;

/// Delay before a snapshot is requested again, in milliseconds. The engine ignores requests while it takes a snapshot.
pub(crate) const SNAPSHOT_RETRY_MS: u64 = 200;

/// Maximum time that a membership change waits for an earlier change, or for a new leader's first commit, in
/// milliseconds.
pub(crate) const CHANGE_WAIT_MS: u64 = 2_000;

/// Delay between attempts to change the membership, in milliseconds.
pub(crate) const CHANGE_RETRY_MS: u64 = 20;

/// Interval at which the sender of a snapshot asks whether it is installed, in milliseconds.
pub(crate) const SNAPSHOT_POLL_MS: u64 = 100;
