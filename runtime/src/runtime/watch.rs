//! Detects when a container ends: its shim exits, normally after writing an exit status.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use rswarm_image::is_disk_full;
use rustix::process::{WaitId, WaitIdOptions};

use super::{ContainerState, Exit, ExitEvent, Inner, Outcome};
use crate::state::{RawExit, StateDir};
use crate::sys;

/// Maximum time to wait for a file descriptor or memory. The container counts as running, and is not replaced, until then.
const SHORTAGE_MAX: Duration = Duration::from_secs(5);
const SHORTAGE_PAUSE: Duration = Duration::from_millis(50);

/// Waits until the shim exits, and then determines the container's final state.
pub(super) async fn watch(inner: Arc<Inner>, id: String, shim: OwnedFd) {
    let shim = match sys::watchable(shim) {
        Ok(shim) => shim,
        Err(error) => {
            tracing::error!(container.id = id, %error, "cannot watch a container");
            return;
        }
    };
    // Both branches are cancel-safe. A pidfd that is ready stays ready.
    tokio::select! {
        () = inner.stop.cancelled() => return,
        ready = shim.readable() => {
            if let Err(error) = ready {
                tracing::error!(container.id = id, %error, "cannot watch a container");
                return;
            }
        }
    }
    let shim = shim.into_inner();
    let settling = Arc::clone(&inner);
    crate::blocking_in(&inner.tasks, move || {
        // This succeeds only if the shim is a child of this daemon. Process 1 reaps the shims of earlier daemons.
        let _ = rustix::process::waitid(WaitId::PidFd(shim.as_fd()), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
        settle(&settling, &id);
    });
}

/// Records and reports how a container ended. Call this after its shim has exited.
fn settle(inner: &Inner, id: &str) {
    let outcome = outcome(inner, id, read_exit(inner, id));
    // Before the new state, so that these hooks do not overlap with those of the next start.
    crate::shim::run_poststop(&inner.dir(id));
    let state = match &outcome {
        Outcome::Exited(exit) => ContainerState::Exited(*exit),
        Outcome::Lost(why) => ContainerState::Lost(why.clone()),
    };
    inner.table().set_state(id, state);
    // The send fails only if there are no listeners.
    let _ = inner.exits.send(ExitEvent { id: id.to_owned(), outcome });
}

/// Reads a container's exit status, and retries while the daemon lacks file descriptors or memory.
fn read_exit(inner: &Inner, id: &str) -> Option<RawExit> {
    let began = Instant::now();
    loop {
        match inner.dir(id).exit() {
            Ok(exit) => return exit,
            Err(_) if began.elapsed() < SHORTAGE_MAX => std::thread::sleep(SHORTAGE_PAUSE),
            Err(error) => {
                tracing::error!(container.id = id, %error, "cannot read a container's exit code");
                return None;
            }
        }
    }
}

/// Returns how a container ended. Call this after its shim has exited. If the shim has left no exit status, this kills
/// the container's remaining processes.
pub(super) fn outcome(inner: &Inner, id: &str, exit: Option<RawExit>) -> Outcome {
    let cgroup = inner.cgroup(id);
    match exit {
        Some(raw) => {
            let oom = raw.wait_status != 0 && inner.has_fatal_kill(id, raw.at_ns);
            // The kernel kills a container's other processes only if the first one was process 1 of its pid namespace.
            if inner.dir(id).order().is_ok_and(|order| !order.plan.host.has_own_pids())
                && let Err(error) = inner.hierarchies.kill(&cgroup)
            {
                tracing::warn!(container.id = id, %error, "cannot kill the remaining processes of an exited container");
            }
            Outcome::Exited(Exit { code: raw.code(), signal: raw.signal(), oom, at_ns: raw.at_ns })
        }
        None => {
            let cause = cause_of_loss(try_write(&inner.dir(id)));
            Outcome::Lost(match inner.hierarchies.kill(&cgroup) {
                Ok(()) => format!("{cause}; the container's remaining processes were killed"),
                Err(error) => format!("{cause}; {error}"),
            })
        }
    }
}

/// Repeats the write with which the reaper saves an exit status, because the reaper cannot report its error.
fn try_write(dir: &StateDir) -> io::Result<()> {
    let path = dir.join("exit.tmp");
    fs::write(&path, "\n").and_then(|()| fs::remove_file(&path))
}

/// Explains a missing exit status with the result of [`try_write`].
fn cause_of_loss(written: io::Result<()>) -> String {
    match written {
        Err(error) if is_disk_full(&error) => format!("the node's disk is full, so the exit code was lost: {error}"),
        _ => "the container's shim died without an exit code".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::message::Cause;

    use super::*;

    #[test]
    fn a_full_disk_is_not_blamed_on_the_shim() {
        let cause = cause_of_loss(Err(io::Error::from_raw_os_error(libc::ENOSPC)));
        assert!(Cause::DiskFull.is_in(&cause) && !cause.contains("shim"), "{cause}");

        let dir = tempfile::tempdir().unwrap();
        assert!(cause_of_loss(try_write(&StateDir(dir.path().to_owned()))).contains("shim died"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
