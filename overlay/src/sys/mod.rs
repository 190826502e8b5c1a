//! Unsafe code for netlink sockets and eBPF.

pub mod bpf;

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use netlink_sys::Socket;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Returns an asynchronous socket. Call this in a tokio runtime.
///
/// # Errors
///
/// If the runtime cannot monitor the socket.
pub fn watch_socket(socket: Socket) -> io::Result<AsyncFd<Socket>> {
    // SAFETY: a `Socket` owns its descriptor, always returns the same one, and closes it only when
    // it is dropped, which the `AsyncFd` does after it has deregistered it.
    let watched = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) };
    Ok(watched?)
}

/// Like [`watch_socket`], for a socket of any family.
///
/// # Errors
///
/// If the runtime cannot monitor the socket.
pub fn watch_raw_socket(socket: socket2::Socket) -> io::Result<AsyncFd<socket2::Socket>> {
    // SAFETY: as in `watch_socket`, the socket owns its descriptor until the `AsyncFd` drops it.
    let watched = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) };
    Ok(watched?)
}

/// Adds a socket to a multicast group, or removes it.
///
/// # Errors
///
/// Returns the kernel's error.
pub fn set_membership(socket: &Socket, group: u32, hears: bool) -> io::Result<()> {
    let option = if hears { libc::NETLINK_ADD_MEMBERSHIP } else { libc::NETLINK_DROP_MEMBERSHIP };
    let length = libc::socklen_t::try_from(size_of::<u32>()).map_err(io::Error::other)?;
    // SAFETY: the value is a number of this length, which outlives the call, and the descriptor is open.
    let done = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_NETLINK, option, std::ptr::from_ref(&group).cast(), length)
    };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the cookie of a socket's network namespace, which no other namespace gets until the host reboots.
///
/// # Errors
///
/// Before Linux 5.14.
pub fn namespace_cookie(socket: impl AsFd) -> io::Result<u64> {
    const NETNS_COOKIE: libc::c_int = 71;
    let (mut cookie, mut length) = (0u64, 8);
    let (socket, value) = (socket.as_fd().as_raw_fd(), (&raw mut cookie).cast());
    // SAFETY: the value is a number of this length, which outlives the call, and the descriptor is open.
    let done = unsafe { libc::getsockopt(socket, libc::SOL_SOCKET, NETNS_COOKIE, value, &raw mut length) };
    if done == 0 { Ok(cookie) } else { Err(io::Error::last_os_error()) }
}
