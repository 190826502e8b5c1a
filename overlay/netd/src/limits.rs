//! All limits of netd and its client, each with its unit and its reason.

use std::time::Duration;

/// Maximum size of a frame, in bytes. A table with 100,000 tasks has about 20 MB.
pub const FRAME_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// Maximum size of a query, in bytes. Longer messages cannot be valid queries.
pub const QUERY_BYTES_MAX: usize = 4096;
/// Maximum size of a UDP answer, in bytes, even if the client accepts more. Larger packets are fine on loopback, which
/// does not fragment them.
pub const UDP_ANSWER_BYTES_MAX: u16 = 4096;
/// Maximum size of a UDP answer to clients without EDNS, in bytes (RFC 1035 §4.2.1).
pub const UDP_ANSWER_BYTES_MIN: u16 = 512;

/// Maximum number of open TCP connections per sandbox. Others wait in the backlog.
pub const TCP_CONNECTIONS_MAX: usize = 64;
/// Maximum time between two queries on a TCP connection, for receiving a query, and for sending an answer.
pub const TCP_IDLE: Duration = Duration::from_secs(10);
/// Replaces [`TCP_IDLE`] while more than half of the connections are in use, so that some of them become free soon.
pub const TCP_IDLE_BUSY: Duration = Duration::from_secs(1);
const _: () = assert!(TCP_IDLE_BUSY.as_millis() < TCP_IDLE.as_millis());
/// Maximum number of queries from one TCP connection that are handled at the same time. Others wait in the socket.
pub const TCP_PIPELINE_MAX: usize = 16;
/// Pause after a failed `accept`, for example because no descriptors are left.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of queries from one sandbox that wait for external servers (Docker's limit). Others get SERVFAIL.
pub const FORWARDS_PER_SANDBOX: usize = 1024;
/// Maximum number of queries from all sandboxes that wait for external servers. Each query needs descriptors. This
/// limit leaves some for other purposes, even if four sandboxes reach their own limit.
pub const FORWARDS_MAX: usize = 4 * FORWARDS_PER_SANDBOX;
const _: () = assert!(FORWARDS_PER_SANDBOX < FORWARDS_MAX);
/// Maximum number of external servers to ask per query (the limit of Docker and of the C library's resolver).
pub const UPSTREAMS_MAX: usize = 3;
/// Maximum time for all external servers together (Docker allows this time for each). Resolvers in containers give up
/// after 5 s.
pub const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(4);
/// How long netd waits for a DNS server before it also asks the next one. At the same time, it repeats a UDP query,
/// because the packet may have been lost.
pub const UPSTREAM_HEDGE: Duration = Duration::from_secs(1);
const _: () = assert!(UPSTREAM_HEDGE.as_millis() * (UPSTREAMS_MAX as u128 - 1) < UPSTREAM_TIMEOUT.as_millis());
/// Number of consecutive failures after which a server is asked last. Fewer failures may just be lost packets.
pub const UPSTREAM_FAILURES_MAX: u32 = 3;
/// How long netd asks a failing server last, before one query tries it at its normal position again.
pub const UPSTREAM_PENALTY: Duration = Duration::from_secs(5);
const _: () = assert!(UPSTREAM_HEDGE.as_millis() < UPSTREAM_PENALTY.as_millis());
/// Minimum time between two checks of the host's resolv.conf.
pub const RESOLV_CONF_PERIOD: Duration = Duration::from_secs(1);

/// How often netd tries again to bind published ports on IPv6. Binding fails while IPv6 is disabled or another program
/// uses the port.
pub const PORTS_PERIOD: Duration = Duration::from_secs(5);

/// Maximum number of connections to published ports on `[::1]` for the whole node. Others wait in the backlog.
///
/// Only processes on the host can use such connections, and most of them use 127.0.0.1 instead.
pub const LOOPBACK_CONNECTIONS_MAX: usize = 1024;
/// Maximum number of waiting connections per port.
pub const LOOPBACK_BACKLOG: i32 = 1024;
/// Size of the buffer for each direction of such a connection, in bytes.
pub const LOOPBACK_BUFFER_BYTES: usize = 64 * 1024;
/// Maximum number of clients per UDP port on `[::1]`. Datagrams from other clients are dropped.
pub const LOOPBACK_CLIENTS_MAX: usize = 256;
/// How long netd remembers a UDP client after the last answer. The kernel's connection tracking uses the same time.
pub const LOOPBACK_CLIENT_IDLE: Duration = Duration::from_secs(120);
/// Maximum size of a datagram in an IP packet, in bytes.
pub const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Number of descriptors that netd requests.
///
/// netd needs three descriptors per sandbox, up to three per published port, two per connection to `[::1]`, and one for
/// each server that a forwarded query waits for. If no server answers, a fifth of the descriptors is still free.
pub const DESCRIPTORS_MIN: u64 = 20_480;
const _: () = assert!((FORWARDS_MAX * UPSTREAMS_MAX + 2 * LOOPBACK_CONNECTIONS_MAX) as u64 * 5 < DESCRIPTORS_MIN * 4);
/// Maximum number of descriptors for a published port: a socket for each IP version, and one for connections to `[::1]`.
pub const DESCRIPTORS_PER_PORT: u64 = 3;
/// Published ports use at most this fraction of the descriptors (1/2). The rest is for DNS, without which no container
/// starts.
pub const PORTS_SHARE: u64 = 2;
/// Size in bytes beyond which the daemon rotates the logs of netd, the edge and the dashboard.
pub const LOG_BYTES_MAX: u64 = 1024 * 1024;
/// `oom_score_adj` of netd. Only few processes have a lower value, so netd is one of the last ones to be killed.
pub const OOM_SCORE: i32 = -900;
/// How long a new netd waits for the lock while the previous one ends.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval for checking a lock or a socket that will be available soon.
pub const POLL_PERIOD: Duration = Duration::from_millis(5);

/// How long the daemon waits for the first answer from a new netd.
pub const START_TIMEOUT: Duration = Duration::from_secs(15);
const _: () = assert!(LOCK_TIMEOUT.as_millis() < START_TIMEOUT.as_millis());
/// Maximum time for one request. After that, the daemon kills netd and starts another one.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the daemon waits for netd to stop before it kills it.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between two starts of netd, in case it keeps dying.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Pause before the daemon gives its sockets to netd again, after netd has ended or was not running.
pub const KEEP_PERIOD: Duration = Duration::from_secs(1);
/// Maximum time to give sockets to netd or to take them back.
pub const KEEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of gossip datagrams to read before other work continues.
pub const GOSSIP_BATCH: usize = 256;
/// Maximum number of simultaneous gossip exchanges, in each direction. In an exchange, two nodes send each other their
/// whole gossip state over TCP.
pub const EXCHANGES_MAX: usize = 16;
/// Maximum duration of a gossip exchange.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between attempts to listen on the gossip port.
pub const LISTEN_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of requests from the daemon that wait for gossip.
pub const GOSSIP_ORDERS: usize = 64;
/// How long netd keeps announcing that this node leaves.
pub const FAREWELL: Duration = Duration::from_millis(200);
/// How long the daemon waits for netd's answer to a gossip request. Containers may be waiting for it.
pub const GOSSIP_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// `rswarm doctor`: how long netd waits for answers from other nodes, which may be busy or may get their request
/// slightly later.
pub const EXAMINE_WINDOW: Duration = Duration::from_millis(2_500);
/// Pauses between the checks for answers. Nodes that have not answered are then asked again, so a lost packet causes
/// only a short delay.
pub const EXAMINE_STEPS: [Duration; 4] =
    [Duration::from_millis(20), Duration::from_millis(80), Duration::from_millis(200), Duration::from_millis(400)];
/// How long the daemon waits for the results.
pub const EXAMINE_TIMEOUT: Duration = Duration::from_millis(3_000);
const _: () = assert!(EXAMINE_WINDOW.as_millis() + EXAMINE_STEPS[3].as_millis() < EXAMINE_TIMEOUT.as_millis());

/// netd appends changes to the saved table. It rewrites the whole file when the file exceeds twice its original size
/// plus this number of bytes.
pub const SAVED_CHANGES_MIN: u64 = 64 << 10;

/// Number of datagrams that wait for a connection to or from a relay, about 256 KiB. Further ones are dropped.
pub const RELAY_QUEUE: usize = 180;
/// Interval at which both ends of such a connection show that they are alive.
pub const RELAY_PERIOD: Duration = Duration::from_millis(500);
/// Silence after which a node prefers another relay.
pub const RELAY_DOUBT: Duration = Duration::from_millis(1_500);
/// Silence after which the connection is closed. It also limits the time to open one.
pub const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
const _: () = assert!(2 * RELAY_PERIOD.as_millis() < RELAY_DOUBT.as_millis());
/// Maximum number of connections to a relay that have not proved their key. A further one replaces the oldest.
pub const RELAY_STRANGERS_MAX: usize = 128;
/// Time for which relayed datagrams are dropped while the direct path is tried. It must exceed a round trip.
pub const RELAY_PAUSE: Duration = Duration::from_millis(500);
