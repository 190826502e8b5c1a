//! On a host without Docker, gives containers what they expect in Docker's folders: the socket, and the logs.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rswarm_runtime::{ContainerPlan, MountSource, PlannedMount};
use rswarm_types::spec::{DOCKER_SOCKETS, Mount, MountKind};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::Errno;
use tokio::sync::Notify;

const DOCKER_ROOT: &str = "/var/lib/docker";
const LOGS: &str = "containers";
const SOCKET: &str = "docker.sock";

pub struct DockerFolders {
    /// The daemon's socket for Docker's clients.
    socket: PathBuf,
    /// The daemon itself listens at Docker's path.
    has_dockers_path: bool,
    /// The folder that stands for [`DOCKER_ROOT`].
    root: PathBuf,
    /// A container mounts the logs.
    pub(super) has_collector: AtomicBool,
    /// Notified when a container has started that the copies of the logs concern.
    pub(super) started: Notify,
}

/// Returns the folder that stands for Docker's folder of logs.
pub(super) fn logs_in(data_dir: &Path) -> PathBuf {
    data_dir.join("docker-view").join(LOGS)
}

impl DockerFolders {
    pub fn new(run_dir: &Path, data_dir: &Path, further_sockets: &[PathBuf]) -> Self {
        let socket = run_dir.join(SOCKET);
        let has_dockers_path = further_sockets.iter().chain([&socket]).any(|path| is_dockers_socket(path));
        let root = logs_in(data_dir).parent().unwrap_or(data_dir).to_owned();
        Self { socket, has_dockers_path, root, has_collector: AtomicBool::new(false), started: Notify::new() }
    }

    pub(super) fn logs(&self) -> PathBuf {
        self.root.join(LOGS)
    }

    /// Returns the daemon's socket, if it must take the place of this path of the host.
    pub(super) fn socket_for(&self, path: &Path) -> Option<&Path> {
        (is_dockers_socket(path) && !is_listening(path) && !is_dockers_socket(&self.socket)).then_some(&self.socket)
    }

    /// Returns whether a mount of this path of the host shows rswarm's logs.
    pub(super) fn has_logs_for(&self, path: &Path) -> bool {
        self.stand_in(path).is_some()
    }

    /// Returns the folder to mount for a path of the host, and its place below the mount's target.
    fn stand_in(&self, path: &Path) -> Option<(PathBuf, &'static str)> {
        let root = Path::new(DOCKER_ROOT);
        let lacks_docker = || self.has_dockers_path || !DOCKER_SOCKETS.iter().any(|own| is_listening(Path::new(own)));
        match path.strip_prefix(root).ok().filter(|_| lacks_docker())?.to_str()? {
            LOGS => Some((self.logs(), "")),
            "" if root.join(LOGS).is_dir() => Some((self.logs(), LOGS)),
            "" if fs::read_dir(root).into_iter().flatten().next().is_none() => Some((self.root.clone(), "")),
            _ => None,
        }
    }

    /// Changes the mounts of a plan that show Docker's folders.
    pub(super) fn add_to(&self, plan: &mut ContainerPlan) {
        for at in (0..plan.mounts.len()).rev() {
            let PlannedMount { source: MountSource::Bind { path, .. }, target, read_only } = &plan.mounts[at] else {
                continue;
            };
            let socket = self.socket_for(&path.join(SOCKET)).map(|socket| (socket.to_owned(), SOCKET));
            let Some((source, below)) = socket.or_else(|| self.stand_in(path)) else { continue };
            let target = Path::new(target).join(below).display().to_string().trim_end_matches('/').to_owned();
            let mount = PlannedMount { target, read_only: *read_only, source: MountSource::of_host(source) };
            if below.is_empty() {
                plan.mounts[at] = mount;
            } else if plan.mounts.iter().all(|other| other.target != mount.target) {
                plan.mounts.insert(at + 1, mount);
            }
        }
    }

    /// Creates the folders and mount points that [`Self::add_to`] needs.
    pub(super) fn provide(&self, plan: &ContainerPlan) -> io::Result<()> {
        for mount in &plan.mounts {
            let MountSource::Bind { path, .. } = &mount.source else { continue };
            if path.starts_with(&self.root) {
                DirBuilder::new().recursive(true).mode(0o710).create(self.logs())?;
            } else if self.socket_for(&path.join(SOCKET)).is_some() {
                make_mount_point(&path.join(SOCKET))?;
            }
        }
        Ok(())
    }

    pub(super) fn is_collector<'a>(&self, mut mounts: impl Iterator<Item = &'a Mount>) -> bool {
        mounts.any(|mount| mount.kind == MountKind::Bind && self.has_logs_for(Path::new(&mount.source)))
    }

    pub(super) fn note_start(&self, mounts: &[Mount]) {
        if self.has_collector.load(Relaxed) || self.is_collector(mounts.iter()) {
            self.started.notify_one();
        }
    }
}

fn is_dockers_socket(path: &Path) -> bool {
    DOCKER_SOCKETS.map(Path::new).contains(&path)
}

/// Returns whether a path has a socket that a program has created. Connecting would wake a Docker that systemd starts on
/// demand.
fn is_listening(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.file_type().is_socket() && file.permissions().mode() & 0o777 != 0)
}

/// Creates a socket that nobody listens on and nobody may use. Docker replaces it like one that its last daemon has left.
fn make_mount_point(path: &Path) -> io::Result<()> {
    // Docker's `-v` creates a folder in the place of a missing socket.
    if path.is_dir() {
        fs::remove_dir(path)?;
    }
    match mknodat(CWD, path, FileType::Socket, Mode::empty(), 0) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
