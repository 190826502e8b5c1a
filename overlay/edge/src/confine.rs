//! Takes away everything from the processes of the edge and the dashboard that they do not need to answer requests.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use libc::sock_filter;
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use rustix::process::{DumpableBehavior, Resource, Rlimit};

use crate::sys;

/// User and group of the edge. Distributions leave this number unassigned.
pub const EDGE_USER: u32 = 65_532;
/// The dashboard has another user, so that neither process can send signals to the other.
pub const DASHBOARD_USER: u32 = 65_531;
/// Number of descriptors to ask for. A request needs two.
const DESCRIPTORS: u64 = 1 << 20;
/// The edge may use a quarter of the host's memory, but at least this.
const MEMORY_BYTES_MIN: u64 = 256 << 20;

/// Value of `AUDIT_ARCH_*` for this program (`linux/audit.h`).
const ARCHITECTURE: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(0xc000_003e)
} else if cfg!(target_arch = "aarch64") {
    Some(0xc000_00b7)
} else {
    None
};

/// System calls for memory, threads, time, sockets, and the resolver of the C library.
#[rustfmt::skip]
const ALLOWED: &[libc::c_long] = {
    use libc::*;
    &[
        SYS_recvfrom, SYS_writev, SYS_sendto, SYS_epoll_pwait, SYS_futex, SYS_read, SYS_write, SYS_readv, SYS_close,
        SYS_epoll_ctl, SYS_epoll_create1, SYS_epoll_pwait2, SYS_eventfd2, SYS_ppoll, SYS_fcntl, SYS_ioctl,
        SYS_accept4, SYS_socket, SYS_socketpair, SYS_connect, SYS_bind, SYS_shutdown, SYS_setsockopt, SYS_getsockopt,
        SYS_getsockname, SYS_getpeername, SYS_sendmsg, SYS_sendmmsg, SYS_recvmsg,
        SYS_mmap, SYS_munmap, SYS_mremap, SYS_mprotect, SYS_madvise, SYS_brk,
        SYS_set_robust_list, SYS_rseq, SYS_sched_getaffinity, SYS_sched_yield, SYS_prctl, SYS_gettid,
        SYS_getpid, SYS_exit, SYS_exit_group, SYS_tgkill, SYS_tkill, SYS_restart_syscall,
        SYS_rt_sigaction, SYS_rt_sigprocmask, SYS_rt_sigreturn, SYS_sigaltstack,
        SYS_clock_gettime, SYS_gettimeofday, SYS_clock_nanosleep, SYS_nanosleep, SYS_getrandom,
        SYS_openat, SYS_fstat, SYS_newfstatat, SYS_lseek, SYS_uname,
        #[cfg(target_arch = "x86_64")] SYS_epoll_wait,
        #[cfg(target_arch = "x86_64")] SYS_poll,
        #[cfg(target_arch = "x86_64")] SYS_open,
        #[cfg(target_arch = "x86_64")] SYS_stat,
    ]
};

/// Adds what was attempted to an error.
pub trait Context<T> {
    fn context(self, what: &str) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: &str) -> io::Result<T> {
        self.map_err(Into::into).map_err(|error| io::Error::new(error.kind(), format!("{what}: {error}")))
    }
}

/// Moves the process out of the daemon's session and cgroups, and limits its memory.
pub fn detach(cgroups: &[PathBuf]) -> io::Result<()> {
    rustix::process::setsid().context("cannot start a session")?;
    let memory = memory_bytes().to_string();
    for cgroup in cgroups {
        let entered = fs::create_dir_all(cgroup).and_then(|()| fs::write(cgroup.join("cgroup.procs"), "0"));
        entered.context(&format!("cannot move to cgroup {}", cgroup.display()))?;
        // Ignore errors: a hierarchy has at most one of the files. On cgroup v2, the parent must enable the controller.
        let _ = fs::write(cgroup.join("../cgroup.subtree_control"), "+memory");
        let _ = fs::write(cgroup.join("memory.max"), &memory);
        let _ = fs::write(cgroup.join("memory.limit_in_bytes"), &memory);
    }
    // The OOM killer spares the daemon, but must not spare a process whose memory depends on its clients.
    if let Err(error) = fs::write("/proc/self/oom_score_adj", "0") {
        tracing::warn!(%error, "cannot set oom_score_adj");
    }
    let allowed = rustix::process::getrlimit(Resource::Nofile).maximum.unwrap_or(DESCRIPTORS);
    let raise = |n| rustix::process::setrlimit(Resource::Nofile, Rlimit { current: Some(n), maximum: Some(n) });
    raise(DESCRIPTORS).or_else(|_| raise(allowed)).context("cannot raise the limit of open files")
}

/// Returns the memory that the edge may use.
pub fn memory_bytes() -> usize {
    usize::try_from((host_memory_bytes().unwrap_or(0) / 4).max(MEMORY_BYTES_MIN)).unwrap_or(usize::MAX)
}

fn host_memory_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let kibibytes: u64 = text.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

/// Enters the network namespace and the root folder, changes the user, and filters system calls. Without `netns`, the
/// process has no network.
pub fn give_up_rights(netns: Option<&Path>, root: &Path, user: u32) -> io::Result<()> {
    if let Some(netns) = netns {
        let namespace = File::open(netns).context("cannot open the edge's network namespace")?;
        setns(namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the edge's network namespace")?;
    } else {
        unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    }
    create_root(root).context("cannot create the root folder")?;
    rswarm_files::change_root(root).context("cannot change the root folder")?;
    let (user, group) = (Uid::from_raw(user), Gid::from_raw(user));
    let changed = setgroups(&[]).and_then(|()| setresgid(group, group, group));
    changed.and_then(|()| setresuid(user, user, user)).context("cannot change the user")?;
    // The memory contains private keys or tokens.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).context("cannot forbid core dumps")?;
    rustix::thread::set_no_new_privs(true).context("cannot forbid new privileges")?;
    let architecture = ARCHITECTURE.ok_or_else(|| io::Error::other("the edge only runs on amd64 and arm64"))?;
    sys::filter_system_calls(&filter(architecture)).context("cannot filter system calls")
}

/// Creates a root folder whose only file names the DNS server of the edge's namespace.
fn create_root(root: &Path) -> io::Result<()> {
    let (etc, file) = (root.join("etc"), root.join("etc/resolv.conf"));
    fs::create_dir_all(&etc)?;
    fs::write(&file, "nameserver 127.0.0.11\n")?;
    let modes = [(root, 0o755), (&etc, 0o755), (&file, 0o644)];
    modes.into_iter().try_for_each(|(path, mode)| fs::set_permissions(path, Permissions::from_mode(mode)))
}

/// Returns the seccomp program. Other calls fail with `ENOSYS`, after which libraries use their alternatives.
fn filter(architecture: u32) -> Vec<sock_filter> {
    // Offsets in `struct seccomp_data`.
    const NUMBER_AT: u32 = 0;
    const ARCHITECTURE_AT: u32 = 4;
    const FIRST_ARGUMENT_AT: u32 = 16;
    const NEW_NAMESPACES: u32 = 0x7e02_0000;
    let step = |code: u32, k, jt, jf| sock_filter { code: code as u16, jt, jf, k };
    let load = |offset| step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, 0, 0);
    let skip = |value, if_equal, otherwise| step(libc::BPF_JMP | libc::BPF_JEQ, value, if_equal, otherwise);
    let allow = step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0, 0);
    let refuse = step(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32, 0, 0);
    let mut program = vec![load(ARCHITECTURE_AT), skip(architecture, 1, 0), refuse, load(NUMBER_AT)];
    // `clone` must not create namespaces, in which the process would have capabilities again.
    let has_namespaces = step(libc::BPF_JMP | libc::BPF_JSET, NEW_NAMESPACES, 0, 1);
    program.extend([skip(libc::SYS_clone as u32, 0, 4), load(FIRST_ARGUMENT_AT), has_namespaces, refuse, allow]);
    program.extend(ALLOWED.iter().flat_map(|number| [skip(*number as u32, 0, 1), allow]));
    program.push(refuse);
    program
}
