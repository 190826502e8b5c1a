//! Unsafe code of netd's client: waiting for the end of a process.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Watches a descriptor, such as a pidfd, which becomes readable when its process ends. Must be called in a tokio
/// runtime.
///
/// # Errors
/// Returns an error if the runtime cannot watch the descriptor.
pub fn watch_readable(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` is open and always returns the same descriptor. Nobody else can close or replace it while
    // the `AsyncFd` owns it.
    let watched = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
    Ok(watched?)
}
