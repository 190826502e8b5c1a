//! Pauses containers, either at the user's request or while their files are read.

use std::io;
use std::sync::Arc;

use super::remove::gone;
use super::{ContainerState, ExecError, Inner, OperateError, Runtime};
use crate::state::HELD;

impl Runtime {
    /// Unpauses a container, so that it can react to signals that ask it to stop.
    ///
    /// # Errors
    /// Returns an error if the kernel refuses.
    pub fn wake(&self, id: &str) -> Result<(), OperateError> {
        if !self.is_paused(id) {
            return Ok(());
        }
        self.inner.sleep(id, false).map_err(|source| OperateError::Io { id: id.to_owned(), source })
    }

    /// Pauses or unpauses all processes of a running container.
    ///
    /// # Errors
    /// Returns an error if the container is not running or already in this state, or if the kernel refuses.
    pub async fn pause(&self, id: &str, is_paused: bool) -> Result<(), ExecError> {
        let (inner, name) = (Arc::clone(&self.inner), id.to_owned());
        let done = crate::blocking_in(&self.inner.tasks, move || {
            if !matches!(inner.state_of(&name), Some(ContainerState::Running { .. })) {
                return Err(ExecError::NotRunning(name));
            }
            if inner.hierarchies.is_frozen(&inner.cgroup(&name)) == is_paused {
                let how = if is_paused { "already paused" } else { "not paused" };
                return Err(ExecError::Other(format!("container {name} is {how}")));
            }
            if !is_paused && inner.leases().has_expired(&name) && !inner.dir(&name).join(HELD).exists() {
                let why = "it stays paused until the managers renew the lease of its volume";
                return Err(ExecError::Other(format!("container {name}: {why}")));
            }
            inner.sleep(&name, is_paused).map_err(|e| ExecError::Other(format!("container {name}: {e}")))
        });
        done.await.unwrap_or_else(|e| Err(ExecError::Other(e.to_string())))
    }

    /// Pauses a running container before its files are read, or unpauses it afterwards if `is_held` is false.
    ///
    /// If the daemon stops in the meantime, the next one unpauses the container. If a user has unpaused the container
    /// in the meantime, nothing is changed.
    ///
    /// # Errors
    /// Returns an error if the container is not running or already paused, or if the kernel refuses.
    pub async fn hold(&self, id: &str, is_held: bool) -> Result<(), ExecError> {
        let mark = self.inner.dir(id).join(HELD);
        let io = |e: io::Error| ExecError::Other(format!("container {id}: {e}"));
        if !is_held {
            return if mark.exists() { self.pause(id, false).await } else { Ok(()) };
        }
        if self.is_paused(id) {
            return Err(ExecError::Other(format!("container {id} is already paused")));
        }
        // Create the mark first, so that no container stays paused without it.
        std::fs::write(&mark, "").map_err(io)?;
        let held = self.pause(id, true).await;
        if held.is_err() {
            gone(std::fs::remove_file(mark)).map_err(io)?;
        }
        held
    }

    /// Returns whether a running container is paused.
    pub fn is_paused(&self, id: &str) -> bool {
        let is_running = matches!(self.inner.state_of(id), Some(ContainerState::Running { .. }));
        is_running && self.inner.hierarchies.is_frozen(&self.inner.cgroup(id))
    }
}

impl Inner {
    /// Pauses or unpauses a container. Unpausing also removes the [`HELD`] mark.
    pub(super) fn sleep(&self, id: &str, is_asleep: bool) -> io::Result<()> {
        let cgroup = self.cgroup(id);
        if is_asleep {
            return self.hierarchies.freeze(&cgroup, true);
        }
        self.leases().thaw(&self.hierarchies, &self.dir(id), id, &cgroup)
    }
}
