//! Finds existing containers after a restart of the daemon, from their state folders and running processes.

use std::fs;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rswarm_types::message::HOST_RESTARTED;

use super::{ContainerState, Entry, Inner, OpenError, Outcome, RuntimeConfig, is_good_id, remove, watch};
use crate::state::{AGAIN, HELD, LAID_OUT, Order, ProcessId, StateDir};

/// Maximum time to wait for a container start that the previous daemon began.
const SETTLE_MAX: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(5);

pub(super) fn adopt_all(inner: &Arc<Inner>) -> Result<(), OpenError> {
    let path = &inner.config.containers_dir;
    let io = |source| OpenError::Io { path: path.clone(), source };
    for entry in fs::read_dir(path).map_err(io)? {
        let name = entry.map_err(io)?.file_name();
        let Some(id) = name.to_str().filter(|id| is_good_id(id)) else { continue };
        if let Err(error) = adopt(inner, id) {
            if crate::state::is_shortage(&error) {
                return Err(io(error));
            }
            tracing::warn!(container.id = id, %error, "cannot read a container's state");
            if let Err(error) = kill(inner, id) {
                tracing::error!(container.id = id, %error, "cannot kill the processes of a lost container");
            }
            lose(inner, id, None, format!("cannot read the container's state: {error}"));
        }
    }
    Ok(())
}

/// Kills a container that cannot be adopted. Otherwise, it would use its volumes together with its replacement.
fn kill(inner: &Inner, id: &str) -> io::Result<()> {
    inner.hierarchies.kill(&inner.cgroup(id))?;
    // Without the plan, a cgroup below another parent is unknown. After a boot, the stored id may be another
    // process's.
    let init = inner.dir(id).process("init")?.filter(|_| !inner.is_after_boot);
    match init.map(ProcessId::open).transpose()?.flatten() {
        Some(init) => crate::sys::send_signal(&init, libc::SIGKILL),
        None => Ok(()),
    }
}

/// Returns containers that were started since the host's last boot, but whose state folder no longer exists.
pub(super) fn without_files(config: &RuntimeConfig) -> Vec<String> {
    let entries = fs::read_dir(&config.run_dir).into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|id| is_good_id(id));
    ids.filter(|id| !config.containers_dir.join(id).exists()).collect()
}

fn adopt(inner: &Arc<Inner>, id: &str) -> io::Result<()> {
    let dir = inner.dir(id);
    if !dir.join("plan.json").exists() {
        // The container was removed, perhaps not completely. Only its logs may remain.
        return remove::remove_files(inner, id, !dir.join("logs").exists());
    }
    if dir.join(LAID_OUT).exists() {
        return Ok(());
    }
    if dir.process("shim")?.is_none() && dir.exit()?.is_none() {
        // A power failure empties or removes the files that were not synced, although the container has run.
        if inner.is_after_boot {
            lose(inner, id, dir.order().ok().as_ref(), HOST_RESTARTED.to_owned());
            return Ok(());
        }
        // The container was never created. While this function holds the lock, no delayed shim can start either.
        match dir.lock() {
            Ok(_held) if dir.join(AGAIN).exists() => {
                let why = "the daemon stopped while the container was being restarted";
                lose(inner, id, dir.order().ok().as_ref(), why.to_owned());
                return Ok(());
            }
            Ok(held) => {
                // No shim starts without the plan, and the removal needs the lock.
                fs::remove_file(dir.join("plan.json"))?;
                drop(held);
                return remove::remove_files(inner, id, true);
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            Err(e) => return Err(e),
        }
    }
    let order = dir.order()?;
    let (shim, started_at_ns) = match live_shim(&dir)? {
        Some((shim, started_at_ns)) => (shim, started_at_ns),
        None => {
            match watch::outcome(inner, id, dir.exit()?) {
                Outcome::Exited(exit) => {
                    end(inner, id, Some(&order), ContainerState::Exited(exit));
                    inner.forward(&order);
                }
                Outcome::Lost(_) if inner.is_after_boot => {
                    lose(inner, id, Some(&order), HOST_RESTARTED.to_owned());
                }
                Outcome::Lost(why) => lose(inner, id, Some(&order), why),
            }
            return Ok(());
        }
    };
    let (Some(started_at_ns), Some(init)) = (started_at_ns, dir.process("init")?) else {
        // The shim is still running, but has not finished the start in time. It is unknown what it has done, so kill
        // everything.
        let _ = inner.hierarchies.kill(&order.cgroup);
        crate::sys::send_signal(&shim, libc::SIGKILL)?;
        lose(inner, id, Some(&order), "the daemon stopped while the container was being started".to_owned());
        return Ok(());
    };
    if dir.join(HELD).exists()
        && let Err(error) = inner.sleep(id, false)
    {
        tracing::warn!(container.id = id, %error, "cannot unpause a container that the previous daemon paused");
    }
    inner.watch(&order, init, started_at_ns, shim);
    Ok(())
}

type LiveShim = (std::os::fd::OwnedFd, Option<u64>);

/// Returns the shim if it is running and has not written the exit status. Waits for a start that is in progress.
fn live_shim(dir: &StateDir) -> io::Result<Option<LiveShim>> {
    let since = Instant::now();
    loop {
        if dir.exit()?.is_some() {
            return Ok(None);
        }
        let is_late = since.elapsed() > SETTLE_MAX;
        match dir.process("shim")? {
            Some(shim) => match shim.open()? {
                None => return Ok(None),
                Some(pidfd) => {
                    let started = dir.started_at_ns()?;
                    if started.is_some() || is_late {
                        return Ok(Some((pidfd, started)));
                    }
                }
            },
            None if is_late => return Ok(None),
            None => {}
        }
        sleep(STEP);
    }
}

fn lose(inner: &Inner, id: &str, order: Option<&Order>, why: String) {
    end(inner, id, order, ContainerState::Lost(why));
}

fn end(inner: &Inner, id: &str, order: Option<&Order>, state: ContainerState) {
    let init = ProcessId { pid: 0, start_time: 0 };
    inner.table().insert(id, Entry::of(order, init), state);
}
