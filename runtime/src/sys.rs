//! System calls that have no safe wrapper.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use nix::sched::CloneFlags;
use nix::unistd::Pid;
use rustix::mount::MountAttrFlags;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::enter::WindowSize;

/// Installs a system call filter for this thread, which needs `CAP_SYS_ADMIN` or `no_new_privs`.
pub(crate) fn install_seccomp(program: &[libc::sock_filter]) -> io::Result<()> {
    let length = u16::try_from(program.len()).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
    let program = libc::sock_fprog { len: length, filter: program.as_ptr().cast_mut() };
    // SAFETY: the program has `len` entries and stays valid during the call. The kernel copies it and writes nothing.
    let result =
        unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, std::ptr::from_ref(&program)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes glibc look up users and groups only in their files, and host names in /etc/hosts and in DNS.
///
/// A statically linked program must call this before its first lookup. Otherwise, glibc loads the modules that the
/// host's nsswitch.conf names, such as `systemd`, and they crash.
///
/// # Errors
/// Returns an error if glibc refuses the setting.
#[cfg(target_env = "gnu")]
pub fn use_built_in_lookups() -> io::Result<()> {
    unsafe extern "C" {
        /// Declared in `nss.h`.
        fn __nss_configure_lookup(database: *const libc::c_char, sources: *const libc::c_char) -> libc::c_int;
    }
    for (database, sources) in [(c"passwd", c"files"), (c"group", c"files"), (c"hosts", c"files dns")] {
        // SAFETY: both strings end with a null byte and are never freed.
        if unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Limits the number of heaps that glibc's allocator creates for threads.
pub fn limit_arenas(count: u16) {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and accepts any count.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, count.into());
    }
}

/// Returns the allocator's free pages to the kernel. Other threads may have to wait for their allocations meanwhile.
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and locks each heap while it works on it.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Restores the default action of all signals. Rust programs ignore SIGPIPE, glibc's `posix_spawn` makes new processes
/// ignore signals 32 and 33, and child processes inherit both.
pub(crate) fn default_signals() -> io::Result<()> {
    /// The kernel's own `struct sigaction`. Zero means SIG_DFL, no flags and an empty mask. This value is larger than
    /// the struct on any architecture.
    const DEFAULT: [u64; 8] = [0; 8];
    const SIGNAL_SET_BYTES: usize = 8;
    for signal in (1..=64).filter(|s| ![libc::SIGKILL, libc::SIGSTOP].contains(s)) {
        // SAFETY: the action is at least as large as the kernel's struct, and the pointer for the old action is null.
        // SIG_DFL does not install a handler. The call is async-signal-safe.
        let result = unsafe {
            libc::syscall(libc::SYS_rt_sigaction, signal, DEFAULT.as_ptr(), std::ptr::null::<u64>(), SIGNAL_SET_BYTES)
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Makes a command start with the default actions of all signals.
pub(crate) fn with_default_signals(command: &mut Command) {
    // SAFETY: the closure makes system calls only, on constants, and allocates nothing.
    unsafe { command.pre_exec(default_signals) };
}

/// Gives this process the session keyring with this name, and creates it if necessary.
pub(crate) fn join_session_keyring(name: &CStr) -> io::Result<()> {
    const JOIN_SESSION_KEYRING: libc::c_long = 1;
    const SETPERM: libc::c_long = 5;
    /// Processes of the same user can search for the keyring, and can therefore join it (`KEY_USR_SEARCH`).
    const USER_SEARCH: libc::c_ulong = 0x8_0000;
    /// Permissions of a new keyring: its possessor can do everything, and its user can view, read and link it.
    const OF_NEW: libc::c_ulong = 0x3f13_0000;
    // SAFETY: the name ends with a NUL and stays valid during the call, which only reads it.
    let keyring = unsafe { libc::syscall(libc::SYS_keyctl, JOIN_SESSION_KEYRING, name.as_ptr()) };
    if keyring < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: all arguments are numbers.
    let result = unsafe { libc::syscall(libc::SYS_keyctl, SETPERM, keyring, OF_NEW | USER_SEARCH) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Allows programs to open a new terminal, from its master end.
pub(crate) fn unlock_terminal(master: &File) -> io::Result<()> {
    let is_locked: libc::c_int = 0;
    // SAFETY: the descriptor is open, and TIOCSPTLCK reads an int, which stays valid during the call.
    let result = unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK as _, std::ptr::from_ref(&is_locked)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Opens the end of a terminal that its programs use, from its master end.
pub(crate) fn terminal_of(master: &File) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is open, and the argument is a number.
    let peer = unsafe {
        libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER as _, libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC)
    };
    if peer < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just created this descriptor, and nothing else uses it.
    Ok(unsafe { OwnedFd::from_raw_fd(peer) })
}

/// Returns whether the kernel can set mount attributes by descriptor.
pub(crate) fn has_mount_setattr() -> bool {
    // SAFETY: all arguments are numbers and null pointers, with a size of 0: the kernel reads nothing.
    let result =
        unsafe { libc::syscall(libc::SYS_mount_setattr, -1, std::ptr::null::<u8>(), 0, std::ptr::null::<u8>(), 0) };
    result == 0 || io::Error::last_os_error().raw_os_error() != Some(libc::ENOSYS)
}

/// Sets the size of a terminal. The kernel notifies its foreground processes.
pub(crate) fn set_window(terminal: BorrowedFd<'_>, size: WindowSize) -> io::Result<()> {
    let size = libc::winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the descriptor is open, and TIOCSWINSZ reads a whole winsize, which stays valid during the call.
    let result = unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ as _, std::ptr::from_ref(&size)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the number of bytes in a socket that the other host has not acknowledged yet. For a Unix socket, this is the
/// number of bytes that have not been read.
pub(crate) fn untaken_bytes(socket: BorrowedFd<'_>) -> io::Result<u64> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and TIOCOUTQ writes an int, which stays valid during the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ as _, std::ptr::from_mut(&mut bytes)) };
    if result == 0 { Ok(u64::try_from(bytes).unwrap_or_default()) } else { Err(io::Error::last_os_error()) }
}

/// The kernel's `struct mount_attr`.
#[repr(C)]
struct Attributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

/// Makes a mount and the mounts below it private, and read-only if requested.
pub(crate) fn keep_apart(mount: &OwnedFd, is_read_only: bool) -> io::Result<()> {
    let set = if is_read_only { libc::MOUNT_ATTR_RDONLY } else { 0 };
    set_attributes(mount, &Attributes { set, clear: 0, propagation: libc::MS_PRIVATE, user_namespace: 0 }, true)
}

/// Makes a detached mount and the mounts below it shift the owners of files by the map of a user namespace.
pub(crate) fn map_owners(mount: &OwnedFd, namespace: BorrowedFd<'_>) -> io::Result<()> {
    let user_namespace = u64::try_from(namespace.as_raw_fd()).map_err(io::Error::other)?;
    let set = libc::MOUNT_ATTR_IDMAP;
    set_attributes(mount, &Attributes { set, clear: 0, propagation: libc::MS_PRIVATE, user_namespace }, true)
}

/// Adds attributes to a mount, and to the mounts below it if `is_whole`.
pub(crate) fn add_attributes(mount: &OwnedFd, wanted: MountAttrFlags, is_whole: bool) -> io::Result<()> {
    // The kernel accepts a rule for access times only if the same call removes the old one.
    let times = MountAttrFlags::MOUNT_ATTR__ATIME;
    let clear = if wanted.intersects(times) { times.bits().into() } else { 0 };
    set_attributes(mount, &Attributes { set: wanted.bits().into(), clear, propagation: 0, user_namespace: 0 }, is_whole)
}

fn set_attributes(mount: &OwnedFd, attributes: &Attributes, is_whole: bool) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if is_whole { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the descriptor is open, the path is empty and ends with a NUL, and the kernel reads as many bytes of the
    // attributes as the last argument says.
    let result = unsafe {
        let (path, size) = (c"".as_ptr(), size_of::<Attributes>());
        libc::syscall(libc::SYS_mount_setattr, mount.as_raw_fd(), path, flags, std::ptr::from_ref(attributes), size)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Opens the user namespace that another namespace belongs to.
pub(crate) fn owner_of(namespace: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is open, and NS_GET_USERNS takes no argument.
    let owner = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS as _) };
    if owner < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just created this descriptor, and nothing else uses it.
    Ok(unsafe { OwnedFd::from_raw_fd(owner) })
}

/// Starts a copy of this process in new namespaces, and in a cgroup of version 2. The copy runs `child` and exits,
/// without dropping any value that existed before.
///
/// This process must have only one thread. The C library does not learn of the copy, and so releases no lock in it.
pub(crate) fn fork(
    namespaces: CloneFlags,
    cgroup: Option<BorrowedFd<'_>>,
    child: &mut dyn FnMut(),
) -> io::Result<rustix::process::Pid> {
    const INTO_CGROUP: u64 = 1 << 33;
    let wide = |number: libc::c_int| u64::from(number.unsigned_abs());
    let (flags, signal) = (wide(namespaces.bits()), wide(libc::SIGCHLD));
    let pid = match cgroup {
        Some(cgroup) => {
            // The kernel's `struct clone_args`.
            let arguments: [u64; 11] = [flags | INTO_CGROUP, 0, 0, 0, signal, 0, 0, 0, 0, 0, wide(cgroup.as_raw_fd())];
            // SAFETY: the arguments have the given size and contain no pointer. The child has a copy of the memory.
            unsafe { libc::syscall(libc::SYS_clone3, arguments.as_ptr(), size_of_val(&arguments)) }
        }
        // SAFETY: all pointers are null, so the child continues with a copy of the memory and of the stack.
        None => unsafe { libc::syscall(libc::SYS_clone, flags | signal, 0usize, 0usize, 0usize, 0usize) },
    };
    if pid == 0 {
        // After a panic, the copy must not return to the code of its parent.
        let _ = catch_unwind(AssertUnwindSafe(child));
        // SAFETY: the call ends the process, and runs no other code.
        unsafe { libc::_exit(1) }
    }
    let pid = i32::try_from(pid).ok().filter(|pid| *pid > 0);
    pid.and_then(rustix::process::Pid::from_raw).ok_or_else(io::Error::last_os_error)
}

/// Closes all descriptors except the standard streams and `kept`.
///
/// Only the child of [`fork`] may call this, and only if it never uses or drops the owners of these descriptors again.
pub(crate) fn close_all_but(kept: BorrowedFd<'_>) -> io::Result<()> {
    let kept = kept.as_raw_fd().unsigned_abs();
    for (first, last) in [(3, kept.saturating_sub(1)), (kept.max(2) + 1, u32::MAX)] {
        // SAFETY: all arguments are numbers, and the caller no longer uses the descriptors.
        if first <= last && unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Makes an eBPF program decide which devices a cgroup of version 2 can use. The programs of its parents still apply.
pub(crate) fn filter_devices(cgroup: BorrowedFd<'_>, program: &[[u8; 8]]) -> io::Result<()> {
    const LOAD: libc::c_int = 5;
    const ATTACH: libc::c_int = 8;
    const TYPE_DEVICE: u32 = 15;
    const HOOK_DEVICE: i32 = 6;
    const ALLOW_MORE: i32 = 2;
    /// The beginning of the kernel's `union bpf_attr` for loading a program.
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        instructions: u64,
        licence: u64,
    }
    let load = Load {
        kind: TYPE_DEVICE,
        count: u32::try_from(program.len()).map_err(io::Error::other)?,
        instructions: program.as_ptr().expose_provenance() as u64,
        licence: c"Apache-2.0".as_ptr().expose_provenance() as u64,
    };
    // SAFETY: the argument has the given size. It points to `count` instructions and to a string that ends with a NUL.
    let loaded = unsafe { libc::syscall(libc::SYS_bpf, LOAD, std::ptr::from_ref(&load), size_of::<Load>()) };
    let loaded = i32::try_from(loaded).ok().filter(|fd| *fd >= 0).ok_or_else(io::Error::last_os_error)?;
    // SAFETY: the kernel has just created this descriptor, and nothing else uses it.
    let loaded = unsafe { OwnedFd::from_raw_fd(loaded) };
    let attach = [cgroup.as_raw_fd(), loaded.as_raw_fd(), HOOK_DEVICE, ALLOW_MORE];
    // SAFETY: the argument has the given size, and contains only numbers.
    let result = unsafe { libc::syscall(libc::SYS_bpf, ATTACH, attach.as_ptr(), size_of_val(&attach)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Size of the stack of a child process that only makes a few system calls.
const CHILD_STACK_BYTES: usize = 256 * 1_024;

/// Starts a child process in new namespaces. It does nothing until it is killed, or until the calling thread ends.
pub(crate) fn spawn_idle(namespaces: CloneFlags) -> io::Result<Pid> {
    let parent = nix::unistd::getpid();
    let idle = move || {
        let _ = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL);
        while nix::unistd::getppid() == parent {
            nix::unistd::pause();
        }
        0
    };
    // With one table of descriptors for both processes, the child keeps no file open that the parent closes.
    let (flags, mut stack) = (namespaces | CloneFlags::CLONE_FILES, vec![0; CHILD_STACK_BYTES]);
    // SAFETY: the child has a copy of the memory, makes system calls only, allocates nothing and needs little stack.
    Ok(unsafe { nix::sched::clone(Box::new(idle), &mut stack, flags, Some(libc::SIGCHLD)) }?)
}

/// Starts a child process that enters a user namespace and exits.
pub(crate) fn spawn_visitor(namespace: BorrowedFd<'_>) -> io::Result<Pid> {
    let visit = || isize::from(nix::sched::setns(namespace, CloneFlags::CLONE_NEWUSER).is_err());
    let mut stack = vec![0; CHILD_STACK_BYTES];
    // SAFETY: the child has a copy of the memory, makes one system call, allocates nothing and needs little stack.
    Ok(unsafe { nix::sched::clone(Box::new(visit), &mut stack, CloneFlags::empty(), Some(libc::SIGCHLD)) }?)
}

/// Enables the loopback device of the current network namespace.
pub(crate) fn loopback_up(socket: &OwnedFd) -> io::Result<()> {
    // SAFETY: an all-zero ifreq is valid: integers and byte arrays.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = libc::c_char::try_from(*from).unwrap_or(0);
    }
    request.ifr_ifru.ifru_flags = libc::c_short::try_from(libc::IFF_UP | libc::IFF_RUNNING).unwrap_or(1);
    // SAFETY: SIOCSIFFLAGS reads a whole ifreq, which stays valid during the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, std::ptr::from_ref(&request)) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sends a signal, which can be a real-time signal, to the process of a pidfd. Does nothing if it has exited.
pub(crate) fn send_signal(pidfd: &OwnedFd, signal: i32) -> io::Result<()> {
    let none = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open, and with a null siginfo, the kernel uses the same values as for kill(2).
    let result = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), signal, none, 0) };
    match io::Error::last_os_error() {
        _ if result == 0 => Ok(()),
        error if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        error => Err(error),
    }
}

/// Makes a pidfd that async tasks can wait for.
pub(crate) fn watchable(pidfd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` is open until it is dropped, always gives the same descriptor, and is moved in.
    Ok(unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }?)
}
