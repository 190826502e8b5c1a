//! All limits of the worker, with units and reasons.

use std::time::Duration;

use rswarm_types::limits::{HEARTBEAT_TIMEOUT_MS, STOP_GRACE_MS};

/// Maximum number of containers that start in parallel. More would only compete for the disk and the processors.
pub const STARTS_AT_ONCE: usize = 16;
/// Interval for comparing the kernel's state with the desired state, in addition to notifications.
pub const REPAIR_PERIOD: Duration = Duration::from_secs(3);
/// Pause between two attempts to set up container networks.
pub const CONVERGE_RETRY: Duration = Duration::from_millis(500);
/// Time in milliseconds after which a task fails if its network cannot be set up.
pub const NETWORK_PATIENCE_MS: u64 = 10_000;
/// Time in milliseconds after which a signal without effect is repeated.
pub const KILL_AGAIN_MS: u64 = 5_000;
/// Time in milliseconds after which a failed removal is retried.
pub const REMOVE_AGAIN_MS: u64 = 2_000;
/// Time between the stop signal and SIGKILL for an unknown container.
pub const STRAY_GRACE: Duration = Duration::from_millis(STOP_GRACE_MS);
/// Maximum time that a stopping container may take to answer open requests before it gets the stop signal. After that,
/// its own shutdown has to handle them. Idle connections that clients keep open delay the stop by this time.
pub const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// Maximum time that a task waits for the end of the edges' requests, unless its domain sets a longer `drain`.
pub const EDGE_ANSWER_WAIT: Duration = Duration::from_secs(30);

/// Longest time between two checks for such requests. Each check makes the kernel search all connections of the host.
pub const EDGE_ANSWER_PERIOD: Duration = Duration::from_secs(1);
/// Interval for checking the connections of a stopping container. The container counts as idle after two checks in a
/// row without an open request.
pub const ANSWER_PERIOD: Duration = Duration::from_millis(20);
/// Maximum time for containers to stop when the node leaves the cluster.
pub const LEAVE_GRACE: Duration = Duration::from_millis(STOP_GRACE_MS);
/// Maximum time to wait after SIGKILL. If a process exists for longer, it is stuck in the kernel.
pub const KILL_WAIT: Duration = Duration::from_secs(10);

/// Largest size factor that a worker accepts from a manager. The factor multiplies the heartbeat period, and the
/// timeouts and pauses of sessions.
pub const SIZE_FACTOR_MAX: u32 = 200;
/// Longest pause that a manager can demand before the next attempt.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// If a timer fires later than this, the host was busy, and an answer may still be unread.
pub const TIMER_LATE: Duration = Duration::from_millis(100);
/// Timeout for opening a connection to a manager.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for opening a session. The manager may have to wait for an election.
pub const OPENED_TIMEOUT: Duration = Duration::from_millis(2_500);
const _: () = assert!(CONNECT_TIMEOUT.as_millis() < HEARTBEAT_TIMEOUT_MS as u128);
/// Time after which the next manager is tried in parallel, so that a node reconnects quickly after a network failure.
/// Nodes of large clusters try one manager at a time.
pub const NEXT_TRY_AFTER: Duration = Duration::from_millis(250);
const _: () = assert!(NEXT_TRY_AFTER.as_millis() < CONNECT_TIMEOUT.as_millis());
/// Pause after all managers were tried once. It doubles with each round.
pub const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Maximum pause before all managers are tried again.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
const _: () = assert!(RETRY_PAUSE_MAX.as_millis() < HEARTBEAT_TIMEOUT_MS as u128);
/// Time after which a node without a manager also listens for announcements of other managers.
pub const LOOKOUT_AFTER: Duration = Duration::from_secs(2);
/// Pause between two attempts to open the port for announcements of managers.
pub const LISTEN_AGAIN: Duration = Duration::from_secs(1);
/// Timeout for ending a session properly.
pub const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the managers' confirmation that this host shuts down.
pub const HEARD_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without a manager after which a host that shuts down stops waiting for its tasks to move. An election takes less.
pub const MANAGERS_GONE: Duration = Duration::from_secs(10);
/// Time after which unconfirmed statuses are sent again.
pub const RESEND_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of queued messages to a manager.
pub const UP_QUEUE: usize = 64;
/// Maximum number of queued events for the daemon.
pub const EVENTS_QUEUE: usize = 16;
/// Maximum number of queued messages for the agent.
pub const INBOX_QUEUE: usize = 64;
/// Maximum size of a message in bytes. The complete table of assignments must fit.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Interval for reporting the addresses that the host uses outside the cluster's networks. Each change is an entry in
/// the Raft log, and some hosts often change their routes.
pub const HOST_NETWORK_PERIOD: Duration = Duration::from_secs(60);
/// Timeout for the examination of a node, so that `rswarm doctor` can check ten nodes within ten seconds.
pub const EXAMINE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one part of an examination.
pub const EXAMINE_PART_TIMEOUT: Duration = Duration::from_secs(4);
const _: () = assert!(EXAMINE_PART_TIMEOUT.as_millis() < EXAMINE_TIMEOUT.as_millis());
/// Timeout for a test connection to a manager.
pub const EXAMINE_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of small writes for measuring the disk. The median counts.
pub const EXAMINE_SYNCS: usize = 5;
/// Maximum number of parallel examinations per session.
pub const EXAMINATIONS_AT_ONCE: usize = 2;
/// Timeout for a part of a sample that can hang. Managers wait twice as long for a node's samples.
pub const SAMPLE_PART_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of questions about the load that a session answers at once: eight from each of eight managers.
pub const LOAD_QUESTIONS_AT_ONCE: usize = 64;
/// Maximum number of open log streams of a node. Each one has its own connection.
pub const STREAMS_MAX: usize = 2_560;
/// Maximum number of batches of log lines (about 64 KiB each) that were sent, but not yet received by the reader.
pub const BATCHES_AHEAD: u32 = 8;
/// Cache size of the ledger in bytes. It is small, because the ledger is read only once.
pub const LEDGER_CACHE_BYTES: u64 = 1 << 20;
/// The ledger is rebuilt when its files exceed this many bytes, plus this many times the size of the orders.
pub const LEDGER_SLACK_BYTES: u64 = 16 << 20;
pub const LEDGER_GROWTH_MAX: u64 = 16;
/// Minimum total size in bytes of the changes in the ledger before the complete orders are written again.
pub const LEDGER_CHANGES_BYTES_MIN: usize = 64 << 10;
/// Maximum time for running work to finish when the daemon stops.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for attaching a standalone container to networks of the cluster.
pub const PLACE_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two attempts to report a container's attachments.
pub const PLACE_PAUSE: Duration = Duration::from_millis(500);
/// Maximum time to connect to a node that receives a part of an image. After that, the manager forwards the data.
pub const DIRECT_OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time without progress on such a connection.
pub const DIRECT_STALL_MAX: Duration = Duration::from_secs(10);
/// Time between two messages that tell the manager that such a transfer continues. The manager waits for 10 s.
pub const DIRECT_SIGN_PERIOD: Duration = Duration::from_secs(2);
/// How long a request for a part waits until this node has verified and stored it. The manager sends the next nodes as
/// soon as the last byte has arrived.
pub const PART_STORED_WITHIN: Duration = Duration::from_secs(5);
/// Time between two checks whether the part is stored.
pub const PART_STORED_POLL: Duration = Duration::from_millis(20);
const _: () = assert!(PART_STORED_WITHIN.as_secs() + DIRECT_OPEN_TIMEOUT.as_secs() < 10);
/// Timeout for asking a manager which images the services use.
pub const NEEDED_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two such questions of a node that has more images than it lists.
pub const NEEDED_PERIOD: Duration = Duration::from_secs(5);
/// Maximum number of images in one such question.
pub const NEEDED_AT_ONCE: usize = 2_000;
/// Time for which a node retries the image of an update after passing errors. Then the update has failed.
pub const FETCH_RETRY_WITHIN: Duration = Duration::from_secs(120);
/// First and longest pause between these attempts.
pub const FETCH_PAUSE: Duration = Duration::from_secs(1);
pub const FETCH_PAUSE_MAX: Duration = Duration::from_secs(20);
/// Longest pause after the update has failed.
pub const FETCH_PAUSE_LATE: Duration = Duration::from_secs(600);

/// Timeout for asking the managers for the newest image with a name. They may have to ask other nodes first.
pub const NEWEST_TIMEOUT: Duration = Duration::from_secs(6);
/// Time after which the next manager gets that question too.
pub const NEWEST_NEXT_MANAGER: Duration = Duration::from_millis(700);
/// Time for which a task repeats that question before it fails.
pub const NEWEST_RETRY_WITHIN: Duration = Duration::from_secs(300);
/// Pause before it asks again.
pub const NEWEST_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for asking a registry whether it has a name that another node has given to an image.
pub const NEWEST_REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest time between two checks whether the managers know a new name. It grows to a tenth of the wait so far.
pub const NEWEST_POLL: Duration = Duration::from_millis(1);
/// Maximum time for a manager to accept that a service wakes up. The edge repeats its question anyway.
pub const WAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of such questions that are under way.
pub const WAKES_AT_ONCE: usize = 16;
/// Maximum number of attempts to attach a standalone container to networks of the cluster while a user waits.
pub const PLACE_TRIES: usize = 6;
/// Interval for checking whether a container has stopped.
pub const CONTAINER_POLL: Duration = Duration::from_millis(50);
/// Timeout for starting or killing a container. After that, the caller is told that it takes longer.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Time between two readings of the marks of volumes. They find a disk that has disappeared.
pub const DISK_PERIOD: Duration = Duration::from_secs(10);
/// Minimum time between two reports about the progress of a transfer. Each report is a log entry.
pub const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
/// Time between two checks whether the containers of a volume have ended, in case the agent does not notice it.
pub const USERS_PERIOD: Duration = Duration::from_millis(100);
/// Time before a failed change of a volume is tried again.
pub const VOLUME_RETRY: Duration = Duration::from_secs(3);
/// Time before an interrupted transfer continues. It doubles with each attempt, up to the maximum.
pub const TRANSFER_RETRY_MIN: Duration = Duration::from_millis(100);
pub const TRANSFER_RETRY_MAX: Duration = Duration::from_secs(5);
/// Number of interrupted attempts after which a last pass, a pull, a restore or the copy for a backup fails. They take
/// about half a minute.
pub const TRANSFER_ATTEMPTS: u32 = 12;
/// Time before an owner sends its first standby copy and measures its volumes.
pub const FIRST_COPY_AFTER: Duration = Duration::from_secs(3);
/// Minimum time between two measurements of a volume's size.
pub const MEASURE_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of reports about volumes in one message.
pub const VOLUME_REPORTS_MAX: usize = 100;

/// Time after which a node restarts a pinned task whose end no manager has recorded, in milliseconds. Managers that can
/// be reached need less than a second.
pub const MANAGERS_LATE_MS: u64 = 10_000;
