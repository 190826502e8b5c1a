//! The state folder of a container, which contains its plan, its processes and its exit status.
//!
//! ```text
//! plan.json   the orders for the shim             (daemon, before the shim)
//! lock        flocked while the shim is running   (shim)
//! shim, init  "pid start-time"                    (shim)
//! exit        "wait-status ns"                    (reaper, created atomically)
//! again       exists while an exited container is restarted; its files are kept even if this fails (daemon)
//! bundle/     config.json and the mount point     (shim)
//! upper/ work/ files/                             (shim)
//! files/docker/containers/ID  see `etc_files`     (shim)
//! volumes/0 1 2  anonymous volumes of releases up to 0.2.0; symlinks to where they are now
//! held        exists while the container is paused for reading its files; the next daemon unpauses it (daemon)
//! shut-down   start time of the run that a shutdown of the host has stopped (daemon)
//! logs/0 1 2  newest first                        (reaper; can outlive the container)
//! ```

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::FlockOperation;
use rustix::process::{Pid, PidfdFlags};
use serde::{Deserialize, Serialize};

use rswarm_types::TaskId;

use crate::host_path::{DeployerFolders, Pinned};
use crate::plan::ContainerPlan;
use crate::proc;

/// Name of the file that marks a restart in progress; see the module's documentation.
pub(crate) const AGAIN: &str = "again";
/// Name of the file that marks a container as paused while its files are read; see the module's documentation.
pub(crate) const HELD: &str = "held";
/// Name of the file that marks a container that was never started. Its state folder exists only so that files can be
/// copied to and from the container.
pub(crate) const LAID_OUT: &str = "laid-out";

/// The program that creates containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Backend {
    /// The shim itself.
    Embedded,
    /// An OCI runtime such as runc, by path or name.
    Oci(PathBuf),
}

/// The orders for a shim, stored in `plan.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub plan: ContainerPlan,
    pub backend: Backend,
    /// Absolute path of the cgroup in every hierarchy, without the mount point.
    pub cgroup: String,
    /// Folder for the backend's own state, which does not survive a reboot.
    pub run_dir: PathBuf,
    /// Whether a client is about to attach. No output is read before that.
    #[serde(default)]
    pub is_awaited: bool,
}

/// The state folder of one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StateDir(pub PathBuf);

impl StateDir {
    pub fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns the folder from which `hosts`, `hostname` and `resolv.conf` are mounted in the container's `/etc`. It
    /// contains hard links to the files in `files/`.
    ///
    /// Programs read the id of their own container from this path, which they see in `/proc/self/mountinfo`. They look
    /// for 64 hexadecimal digits after `docker/containers/`.
    pub fn etc_files(&self, id: &str) -> PathBuf {
        let id = id.parse().map_or_else(|_| id.to_owned(), TaskId::container_id);
        self.join("files/docker/containers").join(id)
    }

    /// Opens the source of a bind mount; see [`DeployerFolders::pin`].
    pub fn pin(&self, source: &Path, creates: bool) -> io::Result<Option<Pinned>> {
        DeployerFolders::read(self.0.parent().unwrap_or(&self.0))?.pin(source, creates)
    }

    pub fn rootfs(&self) -> PathBuf {
        self.0.join("bundle/rootfs")
    }

    pub fn order(&self) -> io::Result<Order> {
        let text = fs::read(self.join("plan.json"))?;
        let order = serde_json::from_slice(&text).or_else(|_| self.former_order(&text));
        order.map_err(|e| io::Error::new(ErrorKind::InvalidData, e))
    }

    /// Takes the lock that marks this container as having a shim.
    ///
    /// # Errors
    /// Returns `WouldBlock` if another process holds the lock.
    pub fn lock(&self) -> io::Result<File> {
        let file = File::options().create(true).truncate(false).write(true).open(self.join("lock"))?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(file)
    }

    /// Returns the process that the file `name` describes, if the file exists.
    pub fn process(&self, name: &str) -> io::Result<Option<ProcessId>> {
        Ok(self.text(name)?.and_then(|text| ProcessId::parse(&text)))
    }

    /// Returns the time of the container's last start.
    pub fn started_at_ns(&self) -> io::Result<Option<u64>> {
        Ok(self.text("started")?.and_then(|text| text.trim().parse().ok()))
    }

    /// Returns the container's exit status, if it has exited.
    pub fn exit(&self) -> io::Result<Option<RawExit>> {
        Ok(self.text("exit")?.and_then(|text| {
            let (status, at) = text.trim().split_once(' ')?;
            Some(RawExit { wait_status: status.parse().ok()?, at_ns: at.parse().ok()? })
        }))
    }

    /// Reads a file. A damaged file counts as missing, but one that cannot be read is an error.
    fn text(&self, name: &str) -> io::Result<Option<String>> {
        match proc::text(self.join(name)) {
            Err(error) if proc::is_gone(&error) => Ok(None),
            read => read.map(Some),
        }
    }
}

/// The exit status that the reaper recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RawExit {
    /// Status as returned by wait(2).
    pub wait_status: u32,
    pub at_ns: u64,
}

impl RawExit {
    /// Returns the signal that killed the process, if any.
    pub fn signal(self) -> Option<i32> {
        Some((self.wait_status & 0x7f) as i32).filter(|signal| *signal != 0)
    }

    /// Returns the exit code, or 128 + N after signal N, as in shells.
    pub fn code(self) -> i32 {
        self.signal().map_or(((self.wait_status >> 8) & 0xff) as i32, |signal| 128 + signal)
    }
}

/// Identifies a process, even if its pid is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId {
    pub pid: u32,
    /// Start time in clock ticks since boot.
    pub start_time: u64,
}

impl ProcessId {
    /// Returns the process that has this pid now.
    pub fn of(pid: u32) -> io::Result<Self> {
        let stat = proc::text(format!("/proc/{pid}/stat"))?;
        // The command may contain spaces and brackets, but the fields after its last bracket cannot.
        let start_time = stat
            .rsplit_once(')')
            .and_then(|(_, rest)| rest.split_whitespace().nth(19))
            .and_then(|field| field.parse().ok())
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, format!("/proc/{pid}/stat has no start time")))?;
        Ok(Self { pid, start_time })
    }

    fn parse(text: &str) -> Option<Self> {
        let (pid, start_time) = text.trim().split_once(' ')?;
        Some(Self { pid: pid.parse().ok()?, start_time: start_time.parse().ok()? })
    }

    /// Saves the process's identity in a file.
    pub fn save(self, path: &Path) -> io::Result<()> {
        write_whole(path, format!("{} {}\n", self.pid, self.start_time).as_bytes())
    }

    /// Opens a pidfd of exactly this process. Returns `None` if it has exited, even if it is still a zombie.
    pub fn open(self) -> io::Result<Option<OwnedFd>> {
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else { return Ok(None) };
        let fd = match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => fd,
            Err(rustix::io::Errno::SRCH) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // Compare after opening: the pidfd keeps referring to the same process.
        match Self::of(self.pid) {
            Ok(now) if now == self && !has_ended(&fd)? => Ok(Some(fd)),
            // For example, the pidfd has taken the last free descriptor.
            Err(error) if !proc::is_gone(&error) => Err(error),
            _ => Ok(None),
        }
    }
}

/// Returns whether the caller lacks descriptors or memory. Such an error says nothing about a container.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

/// Returns whether the process of a pidfd has exited.
pub(crate) fn has_ended(pidfd: &OwnedFd) -> io::Result<bool> {
    let mut fds = [PollFd::new(pidfd, PollFlags::IN)];
    Ok(rustix::event::poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))? > 0)
}

/// Creates a file atomically. The file is not synced, so it may be missing after a power failure.
pub(crate) fn write_whole(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut aside = path.as_os_str().to_owned();
    aside.push(".tmp");
    rswarm_files::replace_unsynced(path, Path::new(&aside), content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_status_becomes_a_code_and_a_signal() {
        for (wait_status, code, signal) in [(0, 0, None), (42 << 8, 42, None), (9, 137, Some(9)), (139, 139, Some(11))]
        {
            let raw = RawExit { wait_status, at_ns: 0 };
            assert_eq!((raw.code(), raw.signal()), (code, signal), "{wait_status}");
        }
    }

    #[test]
    fn a_process_is_known_by_its_start_time() {
        let me = ProcessId::of(std::process::id()).unwrap();
        assert!(me.open().unwrap().is_some());
        assert!(ProcessId { start_time: me.start_time + 1, ..me }.open().unwrap().is_none());
        let dir = tempfile::tempdir().unwrap();
        me.save(&dir.path().join("shim")).unwrap();
        assert_eq!(StateDir(dir.path().to_owned()).process("shim").unwrap(), Some(me));
    }

    #[test]
    fn a_lock_is_held_once() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir(dir.path().to_owned());
        let held = state.lock().unwrap();
        assert_eq!(state.lock().unwrap_err().kind(), ErrorKind::WouldBlock);
        drop(held);
        state.lock().unwrap();
    }

    #[test]
    fn a_process_does_not_count_as_ended_if_descriptors_run_out() {
        const IN_CHILD: &str = "RSWARM_TEST_FEW_FILES";
        // The test runs again in a child, so that other tests keep their descriptors.
        if std::env::var_os(IN_CHILD).is_none() {
            let mut child = std::process::Command::new("sh");
            child.args(["-c", r#"ulimit -n 32 && exec "$0" if_descriptors_run_out"#]);
            let output = child.arg(std::env::current_exe().unwrap()).env(IN_CHILD, "1").output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
            return;
        }
        let me = ProcessId::of(std::process::id()).unwrap();
        let mut files: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
        files.pop();
        assert!(is_shortage(&me.open().unwrap_err()));
    }
}
