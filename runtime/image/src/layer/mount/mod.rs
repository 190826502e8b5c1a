//! Mounts the root file system of a container with overlayfs: the image's layers, and a writable layer on top.

use std::fmt::Write as _;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_fd, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount, move_mount, unmount,
};

/// A root file system could not be mounted or unmounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The list of layers is empty.
    #[error("the image has no layers, so there is nothing to run in it")]
    NoLayers,
    /// A folder could not be opened.
    #[error("cannot open {}", path.display())]
    Open {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The kernel could not mount the layers.
    #[error("cannot mount {layers} layers on {}{}", target.display(), explain(log))]
    Overlay {
        /// Number of layers.
        layers: usize,
        /// Mount point.
        target: PathBuf,
        /// Messages from the kernel about the error; may be empty.
        log: String,
        #[source]
        source: io::Error,
    },
    /// The kernel could not unmount the root file system.
    #[error("cannot unmount {}", target.display())]
    Unmount {
        /// Mount point.
        target: PathBuf,
        #[source]
        source: io::Error,
    },
}

fn explain(log: &str) -> String {
    if log.is_empty() { String::new() } else { format!(": {log}") }
}

fn open_folder(path: &Path) -> Result<OwnedFd, MountError> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        .map_err(|errno| MountError::Open { path: path.to_owned(), source: errno.into() })
}

fn open_folders(layers: &[PathBuf]) -> Result<Vec<OwnedFd>, MountError> {
    layers.iter().rev().map(|layer| open_folder(layer)).collect()
}

/// Mounts layers at `target` in the caller's mount namespace, with `upper` on top. The layers are in the order of
/// [`Image::layers`](crate::Image), bottom first.
///
/// `upper` and `work` are empty folders on the same file system, which is not overlayfs itself. With `read_only`,
/// nothing can be written through `target`, so create mount points in `upper` first.
///
/// # Errors
/// If a folder cannot be opened, or if the kernel rejects the mount. The error contains the kernel's messages.
pub fn mount_rootfs(
    layers: &[PathBuf],
    upper: &Path,
    work: &Path,
    target: &Path,
    read_only: bool,
) -> Result<(), MountError> {
    mount_layers(layers, upper, work, target, if read_only { Writes::Refused } else { Writes::Durable })
}

/// The way in which a root file system handles writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    Refused,
    Durable,
    /// Nothing waits for the disk. Otherwise, unmounting syncs the whole file system of the upper folder. The work
    /// folder cannot be mounted a second time.
    Volatile,
}

/// Like [`mount_rootfs`], with a further choice for writes.
///
/// # Errors
/// Like [`mount_rootfs`].
pub fn mount_layers(
    layers: &[PathBuf],
    upper: &Path,
    work: &Path,
    target: &Path,
    writes: Writes,
) -> Result<(), MountError> {
    if layers.is_empty() {
        return Err(MountError::NoLayers);
    }
    match mount_by_descriptor(layers, upper, work, target, writes) {
        // Linux before 6.5 does not support "lowerdir+".
        Err(MountError::Overlay { source, log, .. }) if is_unknown_parameter(&source, &log) => {
            mount_by_options(layers, upper, work, target, writes)
        }
        other => other,
    }
}

fn is_unknown_parameter(error: &io::Error, log: &str) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw_os_error), Some(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP))
        && (log.is_empty() || log.contains("lowerdir+"))
}

fn mount_by_descriptor(
    layers: &[PathBuf],
    upper: &Path,
    work: &Path,
    target: &Path,
    writes: Writes,
) -> Result<(), MountError> {
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).map_err(|errno| MountError::Overlay {
        layers: layers.len(),
        target: target.to_owned(),
        log: String::new(),
        source: errno.into(),
    })?;
    let refused = |errno: Errno| MountError::Overlay {
        layers: layers.len(),
        target: target.to_owned(),
        log: read_log(&context),
        source: errno.into(),
    };
    fsconfig_set_string(&context, "source", "overlay").map_err(refused)?;
    // Without redirects, the container's own layer contains complete copies of changed files, so that an image can be
    // created from it.
    fsconfig_set_string(&context, "redirect_dir", "off").map_err(refused)?;
    if writes == Writes::Volatile {
        fsconfig_set_flag(&context, "volatile").map_err(refused)?;
    }
    for lower in open_folders(layers)? {
        // Pass descriptors, because fsconfig limits strings to 256 bytes. Linux 6.5 to 6.12 only accepts strings.
        match fsconfig_set_fd(&context, "lowerdir+", &lower) {
            Ok(()) => {}
            // Linux before 6.5 accepts any string here, and only fails when it mounts.
            Err(Errno::OPNOTSUPP) => return Err(refused(Errno::OPNOTSUPP)),
            Err(_) => fsconfig_set_string(&context, "lowerdir+", short_name(&lower)).map_err(refused)?,
        }
    }
    for (key, path) in [("upperdir", upper), ("workdir", work)] {
        let folder = open_folder(path)?;
        fsconfig_set_fd(&context, key, &folder)
            .or_else(|_| fsconfig_set_string(&context, key, short_name(&folder)))
            .map_err(refused)?;
    }
    fsconfig_create(&context).map_err(refused)?;
    let attributes =
        if writes == Writes::Refused { MountAttrFlags::MOUNT_ATTR_RDONLY } else { MountAttrFlags::empty() };
    let mounted = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes).map_err(refused)?;
    move_mount(&mounted, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).map_err(refused)
}

/// Mounts with the old system call. Its options are limited to one page, so the layers are named by their descriptors.
/// This is enough for 200 layers.
fn mount_by_options(
    layers: &[PathBuf],
    upper: &Path,
    work: &Path,
    target: &Path,
    writes: Writes,
) -> Result<(), MountError> {
    let lowers = open_folders(layers)?;
    let (upper, work) = (open_folder(upper)?, open_folder(work)?);
    let mut options = String::from("lowerdir=");
    for (position, lower) in lowers.iter().enumerate() {
        if position > 0 {
            options.push(':');
        }
        options.push_str(&short_name(lower));
    }
    let _ = write!(options, ",redirect_dir=off,upperdir={},workdir={}", short_name(&upper), short_name(&work));
    options.push_str(if writes == Writes::Volatile { ",volatile" } else { "" });
    let flags = if writes == Writes::Refused { MountFlags::RDONLY } else { MountFlags::empty() };
    let options = std::ffi::CString::new(options).expect("descriptor numbers have no NUL");
    mount("overlay", target, "overlay", flags, Some(options.as_c_str())).map_err(|errno| MountError::Overlay {
        layers: layers.len(),
        target: target.to_owned(),
        log: if options.as_bytes().len() > 4000 {
            "this kernel stacks at most 200 layers, Linux 6.5 and later 500".to_owned()
        } else {
            String::new()
        },
        source: errno.into(),
    })
}

fn short_name(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

/// Reads the kernel's messages about the last error. Each read returns one message, such as `e overlay: …`.
fn read_log(context: &OwnedFd) -> String {
    let mut messages = Vec::new();
    let mut buffer = [0_u8; 1024];
    while let Ok(length @ 1..) = rustix::io::read(context, &mut buffer) {
        let message = String::from_utf8_lossy(&buffer[..length]);
        let message = message.trim();
        messages.push(message.strip_prefix("e ").unwrap_or(message).to_owned());
    }
    messages.join("; ")
}

/// Unmounts a root file system. If it is still in use, it becomes invisible now and is released by its last user. It is
/// not an error if nothing is mounted there.
///
/// # Errors
/// If the kernel cannot unmount the file system.
pub fn unmount_rootfs(target: &Path) -> Result<(), MountError> {
    let unmounted = match unmount(target, UnmountFlags::NOFOLLOW) {
        Err(Errno::BUSY) => unmount(target, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH),
        other => other,
    };
    match unmounted {
        // The path is not a mount point, or does not exist.
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(errno) => Err(MountError::Unmount { target: target.to_owned(), source: errno.into() }),
    }
}

#[cfg(test)]
mod tests;
