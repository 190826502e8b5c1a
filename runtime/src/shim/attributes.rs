//! Sets mount attributes on kernels before Linux 5.12, which cannot set them by descriptor.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, Mode, OFlags, StatVfsMountFlags, fstatvfs, open};
use rustix::io::Errno;
use rustix::mount::{
    MountAttrFlags, MountFlags, MountPropagationFlags, OpenTreeFlags, mount_bind_recursive, mount_change,
    mount_remount, open_tree,
};

use crate::sys;

/// Clones a mount and the mounts below it, without attaching the clone anywhere.
const TREE: OpenTreeFlags =
    OpenTreeFlags::OPEN_TREE_CLONE.union(OpenTreeFlags::OPEN_TREE_CLOEXEC).union(OpenTreeFlags::AT_RECURSIVE);

/// Returns whether attributes can be set only after the mounts have been attached.
pub(super) fn must_wait() -> bool {
    !sys::has_mount_setattr()
}

/// Makes a mount and the mounts below it private, and read-only if requested.
pub(super) fn keep_apart(target: &Path, is_read_only: bool) -> io::Result<()> {
    mount_change(target, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    if is_read_only { add(target, MountAttrFlags::MOUNT_ATTR_RDONLY, true) } else { Ok(()) }
}

/// Clones the files at `path`, with all mounts below it, as a detached private mount, which is read-only if requested.
pub(crate) fn apart(path: &Path, is_read_only: bool) -> io::Result<OwnedFd> {
    if must_wait() {
        return apart_by_path(path, is_read_only);
    }
    let mount = open_tree(CWD, path, TREE)?;
    sys::keep_apart(&mount, is_read_only)?;
    Ok(mount)
}

/// Does the same as [`apart`] on older kernels. The attributes are set in a temporary mount namespace that only one
/// thread uses.
fn apart_by_path(path: &Path, is_read_only: bool) -> io::Result<OwnedFd> {
    let make = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
        mount_bind_recursive(path, path)?;
        keep_apart(path, is_read_only)?;
        Ok(open_tree(CWD, path, TREE)?)
    };
    let made = std::thread::scope(|scope| scope.spawn(make).join());
    made.unwrap_or_else(|_| Err(io::Error::other("the thread that creates a mount panicked")))
}

/// Adds attributes to the mount at `target`, and to the mounts below it if `is_whole`.
pub(super) fn add(target: &Path, wanted: MountAttrFlags, is_whole: bool) -> io::Result<()> {
    remount(target, wanted)?;
    if !is_whole {
        return Ok(());
    }
    let top = fs::canonicalize(target)?;
    for point in crate::proc::mount_points()?.into_iter().filter(|point| *point != top && point.starts_with(&top)) {
        match remount(&point, wanted) {
            // Another mount covers this one, so no path leads to it.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::INVAL) => {}
            other => other?,
        }
    }
    Ok(())
}

/// Adds attributes to one mount. A remount removes all attributes that are not specified again.
fn remount(point: &Path, wanted: MountAttrFlags) -> rustix::io::Result<()> {
    /// `ST_NOSYMFOLLOW`, which rustix lacks.
    const NOSYMFOLLOW: StatVfsMountFlags = StatVfsMountFlags::from_bits_retain(0x2000);
    // `statvfs` would trigger an automount.
    let has = fstatvfs(open(point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)?.f_flag;
    let known = [
        (MountAttrFlags::MOUNT_ATTR_RDONLY, StatVfsMountFlags::RDONLY, MountFlags::RDONLY),
        (MountAttrFlags::MOUNT_ATTR_NOSUID, StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (MountAttrFlags::MOUNT_ATTR_NODEV, StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (MountAttrFlags::MOUNT_ATTR_NOEXEC, StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
        (MountAttrFlags::MOUNT_ATTR_NOATIME, StatVfsMountFlags::NOATIME, MountFlags::NOATIME),
        (MountAttrFlags::MOUNT_ATTR_NODIRATIME, StatVfsMountFlags::NODIRATIME, MountFlags::NODIRATIME),
        (MountAttrFlags::MOUNT_ATTR_NOSYMFOLLOW, NOSYMFOLLOW, MountFlags::NOSYMFOLLOW),
    ];
    let needed = known.into_iter().filter(|(new, old, _)| wanted.contains(*new) || has.contains(*old));
    mount_remount(point, needed.fold(MountFlags::BIND, |all, (.., flag)| all | flag), "")
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn a_detached_mount_is_executable_and_read_only_on_every_kernel() {
        for make in [apart, apart_by_path] {
            let program = make(Path::new("/bin/true"), true).unwrap();
            let path = format!("/proc/self/fd/{}", program.as_raw_fd());
            assert!(std::process::Command::new(&path).status().unwrap().success());
            let error = fs::File::options().append(true).open(&path).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem);
        }
        // No other process sees the temporary mount.
        assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(" /bin/true "));
    }

    #[test]
    fn a_covered_mount_does_not_keep_a_folder_from_becoming_read_only() {
        let dir = tempfile::tempdir().unwrap();
        let check = || {
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE).unwrap();
            for point in ["", "a/gone", "a/plain", "a", "b"].map(|name| dir.path().join(name)) {
                fs::create_dir_all(&point).unwrap();
                rustix::mount::mount("tmpfs", &point, "tmpfs", MountFlags::empty(), None).unwrap();
            }
            fs::create_dir(dir.path().join("a/plain")).unwrap();
            keep_apart(dir.path(), true).unwrap();
            for file in ["file", "a/plain/file", "b/file"] {
                let error = fs::write(dir.path().join(file), "").unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem, "{file}");
            }
        };
        std::thread::scope(|scope| scope.spawn(check).join().unwrap());
    }
}
