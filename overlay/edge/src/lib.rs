//! The edge: a process on each node that ends TLS and forwards HTTP requests to the tasks of services.
//!
//! ```text
//! client ─▶ proxy::connection ─▶ proxy::request ─▶ middleware ─▶ upstream ─▶ task
//!                  tls               routes
//! ```
//!
//! The daemon's [`Supervisor`] opens the ports, starts the process and sends it the table and the endpoints.

pub mod dashboard;
pub mod endpoints;
pub mod limits;
mod threads;

mod access_log;
mod body;
mod counts;
mod headers;
mod matcher;
mod memory;
mod metrics;
mod middleware;
mod proxy;
mod routes;
mod stall;
mod tls;
mod upstream;

mod confine;
mod control;
mod ports;
mod process;
mod supervisor;
mod sys;

pub use access_log::{Page, Query};
pub use control::{decode_table, encode_table, logs};
pub use counts::{Counts, ServiceCounts, SplitCounts, TaskCounts};
pub use ports::Published;
pub use process::main;
pub use proxy::{Port, Proxy};
pub use supervisor::{CountReader, Launch, LogReader, Processes, Supervisor, Wanted, split_counts};

// For the fuzz targets.
#[doc(hidden)]
pub use proxy::preamble::read_header as read_proxy_header;

/// Locks a mutex. The data stays usable after a panic, because no holder leaves it half changed.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
