//! Finds what a container uses of other containers: their IPC and PID namespaces, and their `/dev/shm`.

use std::io;
use std::path::{Path, PathBuf};

use super::Failure;
use super::detached::Detached;
use crate::oci::{Joined, SHARED_MEMORY};
use crate::plan::PlannedHost;
use crate::state::StateDir;

/// Namespaces and shared memory of other containers that a new container will use.
#[derive(Default)]
pub(super) struct Others {
    ipc: Option<PathBuf>,
    pid: Option<PathBuf>,
    shared_memory: Option<Detached>,
    /// First process of the container whose PID namespace is joined, or else of the one whose IPC namespace is.
    pub process: Option<u32>,
}

impl Others {
    /// Finds the containers that the plan names. The process must have only one thread.
    pub fn find(dir: &StateDir, host: &PlannedHost) -> Result<Self, Failure> {
        let mut others = Self::default();
        if !host.pid_of.is_empty() {
            let pid = first_process(dir, &host.pid_of)?;
            (others.pid, others.process) = (Some(namespace(pid, "pid")), Some(pid));
        }
        if !host.ipc_of.is_empty() {
            let pid = first_process(dir, &host.ipc_of)?;
            others.ipc = Some(namespace(pid, "ipc"));
            others.process.get_or_insert(pid);
            let memory = Detached::of_process(pid, Path::new(SHARED_MEMORY));
            let failed =
                |e: io::Error| Failure::of(&format!("cannot share {SHARED_MEMORY} of container {}", host.ipc_of), &e);
            others.shared_memory = Some(memory.map_err(failed)?);
        }
        Ok(others)
    }

    /// Mounts the shared memory at the folder that `place` creates.
    pub fn join(self, place: impl FnOnce() -> io::Result<PathBuf>) -> Result<Joined, Failure> {
        let Self { ipc, pid, shared_memory, .. } = self;
        let attach = |memory: Detached| {
            let place = place()?;
            memory.put(&place)?;
            io::Result::Ok(place)
        };
        let shared_memory = shared_memory.map(attach).transpose();
        let shared_memory = shared_memory.map_err(|e| Failure::of("cannot mount the shared memory", &e))?;
        Ok(Joined { ipc, pid, shared_memory })
    }
}

fn namespace(pid: u32, kind: &str) -> PathBuf {
    format!("/proc/{pid}/ns/{kind}").into()
}

/// Returns the first process of another container. All containers have their state folders side by side.
fn first_process(dir: &StateDir, container: &str) -> Result<u32, Failure> {
    let other = dir.0.parent().map(|all| StateDir(all.join(container)));
    match other.map(|other| other.process("init")).transpose()?.flatten() {
        Some(process) if process.open()?.is_some() => Ok(process.pid),
        _ => Err(Failure::other(format!("container {container} is not running"))),
    }
}
