//! The limits of the dashboard's server.

use std::time::Duration;

/// Connections that [`crate::Dashboard::serve`] keeps open, without WebSockets. A browser opens six.
pub const CONNECTIONS_MAX: usize = 256;
/// WebSockets of all users, and of one user. Each tab and each terminal has one.
pub const SOCKETS_MAX: usize = 512;
pub const SOCKETS_PER_USER_MAX: usize = 64;
const _: () = assert!(SOCKETS_PER_USER_MAX < SOCKETS_MAX);
/// Tokens in use at the same time, of all users and of one user. Each one has a copy of the cluster.
pub const FEEDS_MAX: usize = 128;
pub const FEEDS_PER_USER_MAX: usize = 8;
const _: () = assert!(FEEDS_PER_USER_MAX < FEEDS_MAX);
/// How often the server looks whether a token's copy of the cluster is still in use. The copy outlives a reload.
pub const FEED_LINGER: Duration = Duration::from_secs(60);
/// After the server has renewed a copy of the cluster, it rests for this many times as long as that took.
pub const MIRROR_REST_FACTOR: u32 = 5;
/// Streams on the socket of one tab.
pub const STREAMS_MAX: usize = 8;

/// Size of a request's body. Only actions can have a large one, with the files of a stack.
pub const BODY_BYTES_MAX: usize = 16 * 1024;
pub const ACTION_BYTES_MAX: usize = 8 * 1024 * 1024;
pub const WEBHOOK_BYTES_MAX: usize = 512 * 1024;
/// Size of a browser's message on a WebSocket, such as text pasted into a terminal.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Length of a page's URL.
pub const URL_BYTES_MAX: usize = 4_096;
/// Previews and actions at the same time, of all users and of one user. Further ones wait.
pub const ACTIONS_MAX: usize = 16;
pub const ACTIONS_PER_USER_MAX: usize = 4;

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
/// Time for which an action waits whether a restore into a new volume fails. Most causes show when it begins.
pub const RESTORE_WAIT: Duration = Duration::from_secs(15);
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

/// Lines of a log that a tab keeps, as in `web/log-lines.js`, and the size of those that wait for a slow browser.
pub const LOG_LINES_MAX: usize = 10_000;
pub const LOG_WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Earlier lines that a tab asks for, divided among the running tasks, and their size, divided among the services.
pub const LOG_HISTORY_LINES: usize = 30_000;
pub const LOG_HISTORY_BYTES: usize = 32 * 1024 * 1024;
/// Size of the new lines that a tab reads from one service in a second. Above it, the tab pauses and skips ahead.
pub const LOG_BYTES_PER_S: usize = 1024 * 1024;
pub const LOG_FLOOD_PAUSE: Duration = Duration::from_secs(2);
/// Length of a line, and its changes of colour. The rest is cut off, or keeps the last colour.
pub const LOG_LINE_BYTES_MAX: usize = 8 * 1024;
pub const LOG_LINE_SPANS_MAX: usize = 200;
/// Size of the lines in one message, and the shortest time between two messages.
pub const LOG_BATCH_BYTES: usize = 256 * 1024;
pub const LOG_BATCH_GAP: Duration = Duration::from_millis(80);
/// Time for which a filter searches the earlier lines of a log.
pub const LOG_SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Services in one merged log. Each needs a call.
pub const LOG_SERVICES_MAX: usize = 50;

/// Size of a terminal in cells.
pub const TERMINAL_COLUMNS_MAX: usize = 400;
pub const TERMINAL_ROWS_MAX: usize = 150;
/// Rows that a terminal keeps above its screen, as in `web/terminal.js`, and the cells of those not sent yet.
pub const SCROLLBACK_ROWS: usize = 2_000;
pub const SCROLLBACK_CELLS_MAX: usize = 200_000;
/// Size of the input that waits for a program that does not read.
pub const TERMINAL_INPUT_BYTES_MAX: usize = 1024 * 1024;
const _: () = assert!(MESSAGE_BYTES_MAX < TERMINAL_INPUT_BYTES_MAX);
/// Shortest time between two frames of a terminal, and the time that each row adds, for the browser to draw it.
pub const FRAME_GAP: Duration = Duration::from_millis(15);
pub const FRAME_ROW_GAP: Duration = Duration::from_micros(250);
/// Time for which a terminal interprets output at once. It then rests three times as long.
pub const TERMINAL_SLICE: Duration = Duration::from_millis(4);

/// Rows on one page of a table.
pub const PAGE_ROWS: usize = 100;
/// Results of a search.
pub const HITS_MAX: usize = 12;
