//! The limits of the dashboard's server.

use std::time::Duration;

/// Connections that [`crate::Dashboard::serve`] keeps open, without WebSockets. A browser opens six.
pub const CONNECTIONS_MAX: usize = 256;
/// WebSockets of all users, and of one token. Each tab and each terminal has one.
pub const SOCKETS_MAX: usize = 512;
pub const SOCKETS_PER_TOKEN_MAX: usize = 64;
const _: () = assert!(SOCKETS_PER_TOKEN_MAX < SOCKETS_MAX);
/// Tokens in use at the same time. Each one has a copy of the cluster.
pub const FEEDS_MAX: usize = 128;
/// How often the server looks whether a token's copy of the cluster is still in use. The copy outlives a reload.
pub const FEED_LINGER: Duration = Duration::from_secs(60);
/// Streams on the socket of one tab.
pub const STREAMS_MAX: usize = 8;

/// Size of a request's body. Only actions can have a large one, with the files of a stack.
pub const BODY_BYTES_MAX: usize = 16 * 1024;
pub const ACTION_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Size of a browser's message on a WebSocket, such as text pasted into a terminal.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Length of a page's URL.
pub const URL_BYTES_MAX: usize = 4_096;
/// Previews and actions at the same time, of all users and of one token. Further ones wait.
pub const ACTIONS_MAX: usize = 16;
pub const ACTIONS_PER_TOKEN_MAX: usize = 4;

/// An address, and a tab's socket, may send 200 requests at once and then 50 a second. Files do not count.
pub const REQUEST_GAP: Duration = Duration::from_millis(20);
pub const REQUEST_BURST: Duration = Duration::from_secs(4);
/// Addresses whose requests are counted at the same time.
pub const ADDRESSES_MAX: usize = 4_096;

/// Time for a browser to send a request's head or body, or to take a message.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the daemon to check a token, or to send the first rows.
pub const DAEMON_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for a page's call, and for an action with its preview. `doctor` and slow registries need the most.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(100);
/// Pause before the server watches the cluster again.
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// Time for tasks to end when the server closes.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Shortest time between two views of a tab: after a change in the cluster, and after the user has changed the URL.
pub const CHANGE_GAP: Duration = Duration::from_millis(250);
pub const NAVIGATION_GAP: Duration = Duration::from_millis(50);
/// Longest time for which a view is reused. Views depend on the time, and building them refreshes their calls.
pub const VIEW_AGE_MAX: Duration = Duration::from_secs(1);
/// Time between two signs of life on a WebSocket. A browser that misses three is gone.
pub const PING_PERIOD: Duration = Duration::from_secs(15);

/// Answers to calls that one token's pages keep, and how many of these calls run at the same time.
pub const ANSWERS_MAX: usize = 64;
pub const CALLS_MAX: usize = 16;
const _: () = assert!(CALLS_MAX < ANSWERS_MAX);
/// Shortest time before a call is repeated because its object has changed, and longest time after an error.
pub const CALL_GAP: Duration = Duration::from_millis(500);
pub const CALL_RETRY: Duration = Duration::from_secs(10);

/// Links of `rswarm ui` that nobody has opened yet, and how long each works.
pub const LINKS_MAX: usize = 16;
pub const LINK_LIFETIME: Duration = Duration::from_secs(60 * 60);

/// Rows on one page of a table.
pub const PAGE_ROWS: usize = 100;
/// Results of a search.
pub const HITS_MAX: usize = 12;
