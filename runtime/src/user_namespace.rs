//! Creates user namespaces, and mounts through which files have the owners that they have outside of the namespace.
//!
//! Files on disk always have the container's ids, with and without `userns-remap`. Only the mounts shift them.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
use nix::unistd::Pid;
use rswarm_image::{is_disk_full, mount_rootfs};
use rswarm_types::sort::SortExt;
use rustix::fs::CWD;
use rustix::mount::{MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, move_mount, open_tree};

use crate::sys;
use crate::user_map::UserMap;

/// An open user namespace.
pub(crate) struct UserNamespace(pub OwnedFd);

/// The reason why a host cannot run containers in user namespaces.
#[derive(Debug, thiserror::Error)]
pub enum RemapError {
    #[error("it needs the embedded runtime; remove the setting \"runtime\"")]
    Runtime,
    #[error("the kernel refuses to create a user namespace; check the sysctl user.max_user_namespaces")]
    Namespace(#[source] io::Error),
    #[error("it needs Linux 5.19 or newer, and a data folder on a file system with idmapped mounts (ext4, XFS, Btrfs)")]
    Mounts(#[source] io::Error),
}

/// A child process that only exists to be in a namespace. It is killed when this value is dropped.
struct Child(Pid);

impl Drop for Child {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGKILL);
        while waitpid(self.0, None) == Err(nix::Error::EINTR) {}
    }
}

impl UserMap {
    /// Creates a network namespace that belongs to a new user namespace with this map. A container in this network
    /// namespace gets that user namespace, and can therefore use its capabilities for its network.
    ///
    /// # Errors
    /// If the kernel refuses to create the namespaces.
    pub fn new_network_namespace(&self) -> io::Result<OwnedFd> {
        self.create(CloneFlags::CLONE_NEWNET, "net")
    }

    /// Creates a user namespace and the namespaces in `more`, and opens the one of type `kind`.
    fn create(&self, more: CloneFlags, kind: &str) -> io::Result<OwnedFd> {
        let child = Child(sys::spawn_idle(CloneFlags::CLONE_NEWUSER | more)?);
        for (name, content) in self.files() {
            fs::write(format!("/proc/{}/{name}", child.0), content)?;
        }
        Ok(File::open(format!("/proc/{}/ns/{kind}", child.0))?.into())
    }

    /// Checks that this host can run containers with this map. `scratch` is a temporary folder on the containers' disk.
    pub(crate) fn check(&self, scratch: &Path) -> Result<(), RemapError> {
        let namespace = UserNamespace::new(self).map_err(RemapError::Namespace)?;
        let mount = || {
            let [layer, upper, work, root] = ["layer", "upper", "work", "root"].map(|name| scratch.join(name));
            [&layer, &upper, &work, &root].into_iter().try_for_each(fs::create_dir_all)?;
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
            namespace.mount(&layer, &layer, false)?;
            mount_rootfs(&[layer], &upper, &work, &root, true).map_err(io::Error::other)
        };
        // The mounts disappear with the thread's own mount namespace.
        let mounted = std::thread::scope(|scope| scope.spawn(mount).join());
        let _ = fs::remove_dir_all(scratch);
        match mounted.unwrap_or_else(|_| Err(io::Error::other("the check panicked"))) {
            // The daemon must also start on a full disk, so that users can remove something.
            Err(error) if !is_disk_full(&error) => Err(RemapError::Mounts(error)),
            _ => Ok(()),
        }
    }
}

impl UserNamespace {
    pub fn new(map: &UserMap) -> io::Result<Self> {
        map.create(CloneFlags::empty(), "user").map(Self)
    }

    /// Opens the user namespace that a process is in.
    pub fn of_process(pid: u32) -> io::Result<Self> {
        Ok(Self(File::open(format!("/proc/{pid}/ns/user"))?.into()))
    }

    /// Opens the user namespace that a network namespace belongs to.
    pub fn of_network(path: &Path) -> io::Result<Self> {
        sys::owner_of(File::open(path)?.as_fd()).map(Self)
    }

    /// Returns whether this is another namespace than the caller's, and has exactly this map.
    pub fn has(&self, map: &UserMap) -> io::Result<bool> {
        if rustix::fs::fstat(&self.0)?.st_ino == fs::metadata("/proc/self/ns/user")?.ino() {
            return Ok(false);
        }
        // The kernel shows a map only for a process in the namespace. That process may have exited.
        let child = Child(sys::spawn_visitor(self.0.as_fd())?);
        waitid(Id::Pid(child.0), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT)?;
        let sorted = |text: &str| {
            let mut lines: Vec<String> =
                text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
            lines.order();
            lines
        };
        for (name, content) in map.files() {
            if sorted(&fs::read_to_string(format!("/proc/{}/{name}", child.0))?) != sorted(&content) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Mounts the folder `source` at `target`, so that processes in this namespace see and write the owners on disk.
    ///
    /// Fails with `EINVAL` if the file system does not support this.
    pub fn mount(&self, source: &Path, target: &Path, is_recursive: bool) -> io::Result<()> {
        let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        flags.set(OpenTreeFlags::AT_RECURSIVE, is_recursive);
        let mount = open_tree(CWD, source, flags)?;
        sys::map_owners(&mount, self.0.as_fd())?;
        Ok(move_mount(&mount, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }
}
