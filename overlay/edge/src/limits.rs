//! Limits and timeouts of the edge.

use std::time::Duration;

/// Maximum size of a request's line and headers.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the buffers of an HTTP/1 connection to a task, and therefore of a response's headers.
pub const TASK_BUFFER_BYTES: usize = 128 * 1024;
/// Amount of a response that waits for an HTTP/2 client.
pub const SEND_BUFFER_BYTES: usize = 128 * 1024;
/// Amount of request bodies that an HTTP/2 client may send ahead of the tasks, per connection.
pub const UPLOAD_WINDOW_BYTES: usize = 1024 * 1024;
/// Estimated memory of a connection, and of an open request with its connection to a task.
pub const CONNECTION_BYTES: usize = 32 * 1024;
/// Size from which a head or a part of a body makes the buffers of a connection grow.
pub const LARGE_PART_BYTES: usize = 8 * 1024;
/// Estimated memory of the grown buffers of a body, and of the state of gzip.
pub const LARGE_BODY_BYTES: usize = 256 * 1024;
/// Size from which a part of a response is charged until it is sent. The estimate for a connection covers smaller ones.
pub const CHARGED_PART_BYTES: usize = 512;
/// Maximum number of large, unfinished heads per client.
pub const LARGE_HEADS_MAX: usize = 256;
/// Memory up to which a client is still served when others have used up theirs.
pub const LIGHT_CLIENT_BYTES: usize = 4 * 1024 * 1024;
/// Number of requests in the access log.
pub const LOGGED_REQUESTS: usize = 10_000;
/// Number of older requests with a status from 500 in the access log.
pub const LOGGED_FAILURES: usize = 1_000;
/// Maximum length of a path or a cause in the access log.
pub const LOGGED_TEXT_BYTES: usize = 256;
/// Maximum number of concurrent requests on one HTTP/2 connection, from a client or to a task.
pub const STREAMS_MAX: u32 = 100;
/// Amount of a response that a task may send ahead of its client over HTTP/2.
pub const STREAM_WINDOW_BYTES: u32 = 512 * 1024;
/// Maximum number of idle connections to one port of a task.
pub const IDLE_CONNECTIONS_MAX: usize = 1_024;
/// Time for which a task gets no requests after a connection to it failed, if other tasks are ready.
pub const AVOID_PERIOD: Duration = Duration::from_secs(2);
/// Time after which a request counts as failed for canaries and old tasks, if its client then stops waiting.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(3);
/// Time between two attempts while a request waits for a task.
pub const HOLD_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of requests that wait for one port of a sleeping service.
pub const HELD_REQUESTS_MAX: usize = 1_000;
/// Time after which the edge asks again for a task of a sleeping service, in case the question was lost.
pub const WAKE_PERIOD: Duration = Duration::from_secs(1);
/// Shortest and longest time between two attempts of a held request to connect to a task that does not listen yet.
pub const KNOCK_PAUSE_MIN: Duration = Duration::from_millis(2);
pub const KNOCK_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Pause after `accept` failed, for example because no descriptor is free.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Idle time after which the kernel checks whether the other end of a connection still exists.
pub const KEEPALIVE: Duration = Duration::from_secs(15);
/// Time after which the kernel gives up on a client that accepts no data.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for the answer of a forward-auth server.
pub const FORWARD_AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a correct password is not checked again. A check with bcrypt takes 50 ms or more.
pub const PASSWORD_KEPT: Duration = Duration::from_secs(300);
/// Maximum time that a password waits for its check.
pub const PASSWORD_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of passwords that are checked at a time. One client or route gets only one of these places.
pub const PASSWORD_CHECKS_MAX: usize = 2;
/// Maximum number of remembered passwords per route.
pub const PASSWORDS_MAX: usize = 4_096;
/// Maximum number of clients that one rate limit counts separately. Further clients share one count.
pub const RATED_CLIENTS_MAX: usize = 65_536;
/// Time after which a replaced edge ends, even if it still has connections.
pub const RETIRED_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of threads for requests.
pub const THREADS_MAX: usize = 16;
/// Maximum time for the edge to start, or to answer the daemon.
pub const CONTROL_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for the edge to report its numbers of requests. The node's sample of its load waits for them.
pub const COUNTS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the edge to report the counts of its canaries. The leader waits 2 s for the node.
pub const SPLIT_COUNTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a port of another program must be free before the edge takes it. The program may only be restarting.
pub const PORT_REST: Duration = Duration::from_secs(10);

/// Timeouts for clients and tasks. A response has none.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Time for the TLS handshake, and for the line and headers of a request.
    pub head: Duration,
    /// Time between two parts of a request's body, and for an HTTP/2 client to accept a part of a response.
    pub body: Duration,
    /// Lifetime of a client's connection without requests. Common load balancers close theirs earlier, after 60 s.
    pub idle: Duration,
    /// Time to connect to a task.
    pub connect: Duration,
    /// Lifetime of an unused connection to a task. Node.js servers close theirs after 5 s. A request that
    /// cannot be repeated accepts only a quarter of this, because gunicorn closes after 2 s without saying so.
    pub pooled: Duration,
    /// Time for which a request waits for a task to start.
    pub hold: Duration,
    /// Like `hold`, for a service that can sleep.
    pub wake: Duration,
    /// Time for a task to answer `Expect: 100-continue`. Then it gets the body anyway.
    pub proceed: Duration,
    /// Time for which an HTTP/2 client may go on sending a body that the edge or the task has refused.
    pub unread: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self {
            head: seconds(10),
            body: seconds(60),
            idle: seconds(180),
            connect: seconds(3),
            pooled: seconds(4),
            hold: seconds(15),
            wake: seconds(30),
            proceed: seconds(1),
            unread: seconds(1),
        }
    }
}
