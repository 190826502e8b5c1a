//! The daemon in this program. A build without the feature `daemon`, or for another system than Linux, is only a client.
//!
//! No other module imports crates that need Linux.

#[cfg(not(all(feature = "daemon", target_os = "linux")))]
mod absent;
#[cfg(all(feature = "daemon", target_os = "linux"))]
mod included;

#[cfg(not(all(feature = "daemon", target_os = "linux")))]
pub use absent::*;
#[cfg(all(feature = "daemon", target_os = "linux"))]
pub use included::*;

use crate::errors::Error;

/// Returns once every `write` that was in progress at its call has ended.
pub type Barrier<'a> = &'a (dyn Fn() -> futures::future::BoxFuture<'a, Result<(), String>> + Sync);

/// Advice for a client that has no daemon to talk to.
pub const USE_A_CONTEXT: &str =
    "to use a cluster: rswarm context create NAME --docker host=ssh://USER@HOST, then: rswarm context use NAME";

/// Returns the error of a client for something that only the program with the daemon can do.
pub fn refusal(what: &str, advice: &str) -> Error {
    Error::Usage(format!(
        "{what} needs rswarm's Linux program with the daemon, and this one is only a client\n       {advice}"
    ))
}
