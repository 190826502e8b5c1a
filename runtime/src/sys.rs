//! System calls that have no safe wrapper.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sched::CloneFlags;
use nix::unistd::Pid;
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
    set_attributes(mount, &Attributes { set, clear: 0, propagation: libc::MS_PRIVATE, user_namespace: 0 })
}

/// Makes a detached mount and the mounts below it shift the owners of files by the map of a user namespace.
pub(crate) fn map_owners(mount: &OwnedFd, namespace: BorrowedFd<'_>) -> io::Result<()> {
    let user_namespace = u64::try_from(namespace.as_raw_fd()).map_err(io::Error::other)?;
    let set = libc::MOUNT_ATTR_IDMAP;
    set_attributes(mount, &Attributes { set, clear: 0, propagation: libc::MS_PRIVATE, user_namespace })
}

fn set_attributes(mount: &OwnedFd, attributes: &Attributes) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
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
