//! Confines the process that answers for the dashboard's domain. The daemon starts it on managers as
//! `rswarm dashboard --run-dir DIR DOMAIN [CGROUP]...`.
//!
//! ```text
//! edge ── three sockets in its root folder ─▶ dashboard ── one socket in its root folder ─▶ daemon
//! ```

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::chown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rswarm_types::access::ui::{CONTROL_SOCKET, DOCKER_SOCKET, PAGES_SOCKET};

use crate::confine::{self, Context as _, DASHBOARD_USER, EDGE_USER};
use crate::{control, process};

/// Path of the daemon's second socket in the process's root folder. Calls on it need a token.
pub const DAEMON_SOCKET: &str = "/rswarm-team.sock";

/// Everything that the process keeps. No socket blocks.
pub struct Sockets {
    pub pages: UnixListener,
    pub docker: UnixListener,
    pub control: UnixListener,
    /// Ends when the daemon does.
    pub parent: UnixStream,
}

/// Opens the sockets, gives up all rights, and tells the daemon that the process is ready. Call this before the process
/// starts other threads.
///
/// # Errors
/// If a step fails. The process must then end.
pub fn enter(run_dir: &Path, cgroups: &[PathBuf]) -> io::Result<Sockets> {
    process::start_logging();
    confine::detach(cgroups)?;
    let parent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let listen = |name: &str| -> io::Result<UnixListener> {
        let path = free_path(&control::root(run_dir), name)?;
        let listener = UnixListener::bind(&path)?;
        chown(&path, Some(EDGE_USER), None)?;
        listener.set_nonblocking(true).map(|()| listener)
    };
    let listen = |name: &str| listen(name).context("cannot create a socket for the edge");
    let mut sockets = Sockets {
        pages: listen(PAGES_SOCKET)?,
        docker: listen(DOCKER_SOCKET)?,
        control: listen(CONTROL_SOCKET)?,
        parent,
    };
    let root = control::folder(run_dir).join("dashboard");
    let link = free_path(&root, DAEMON_SOCKET)?;
    // The socket keeps its group. The user gains nothing by owning it, because the filter forbids `chmod`.
    let linked = fs::hard_link(daemon_socket(run_dir), &link).and_then(|()| chown(&link, Some(DASHBOARD_USER), None));
    linked.context("cannot link the daemon's second socket")?;
    confine::give_up_rights(None, &root, DASHBOARD_USER)?;
    sockets.parent.write_all(&[0])?;
    sockets.parent.set_nonblocking(true)?;
    Ok(sockets)
}

/// Returns the path of the daemon's second socket on the host.
pub(crate) fn daemon_socket(run_dir: &Path) -> PathBuf {
    run_dir.join(DAEMON_SOCKET.trim_start_matches('/'))
}

/// Returns the host's path for a name in a root folder, and removes what an earlier process has left there.
fn free_path(root: &Path, name: &str) -> io::Result<PathBuf> {
    fs::create_dir_all(root)?;
    let path = root.join(name.trim_start_matches('/'));
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(path),
    }
}
