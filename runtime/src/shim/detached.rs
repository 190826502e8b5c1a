//! Mounts that are not attached to any path yet. They can be attached later, in the mount namespace that this process
//! is in at that time.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount_change, move_mount, open_tree,
};

use super::{Failure, attributes};
use crate::oci::Source;
use crate::plan::{ContainerPlan, DEV, MountSource, PlannedMount, is_at_or_below};
use crate::sys;

/// A mount that is not attached to a path.
pub(super) struct Detached {
    mount: OwnedFd,
    /// Attributes that kernels before Linux 5.12 can set only after the mount is attached: `Some(false)` makes it
    /// private, and `Some(true)` private and read-only. See [`attributes`].
    apart: Option<bool>,
}

impl Detached {
    /// Creates a file system of the type `kind`. Its options are `KEY` or `KEY=VALUE`.
    pub fn new(kind: &str, options: &[&str], attributes: MountAttrFlags) -> io::Result<Self> {
        let system = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&system, "source", kind)?;
        for option in options {
            let set = match option.split_once('=') {
                Some((key, value)) => fsconfig_set_string(&system, key, value),
                None => fsconfig_set_flag(&system, *option),
            };
            set.map_err(|error| io::Error::new(error.kind(), format!("option \"{option}\": {error}")))?;
        }
        fsconfig_create(&system)?;
        Ok(Self { mount: fsmount(&system, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?, apart: None })
    }

    /// Creates a bind mount of an open file.
    pub fn of_file(file: impl AsFd) -> io::Result<Self> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
        Ok(Self { mount: open_tree(file, "", flags)?, apart: None })
    }

    /// Clones a mount that this process sees, with the mounts below it if `is_recursive`. Their propagation does not
    /// change.
    pub fn of_host(path: &Path, is_recursive: bool) -> io::Result<Self> {
        let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        if is_recursive {
            flags |= OpenTreeFlags::AT_RECURSIVE;
        }
        Ok(Self { mount: open_tree(CWD, path, flags)?, apart: None })
    }

    /// Clones a mount that another process sees in its own mount namespace.
    pub fn of_process(pid: u32, path: &Path) -> io::Result<Self> {
        let root = rustix::fs::open("/", OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let (own, other) = (File::open("/proc/self/ns/mnt")?, File::open(format!("/proc/{pid}/ns/mnt"))?);
        setns(other, CloneFlags::CLONE_NEWNS)?;
        let cloned = Self::of_host(path, false);
        setns(own, CloneFlags::CLONE_NEWNS)?;
        // Entering a mount namespace also resets the root folder of this process, so restore the previous one.
        rustix::process::fchdir(&root)?;
        rustix::process::chroot(".")?;
        cloned
    }

    /// Clones a mount and all mounts below it as private mounts, which are read-only if requested.
    pub fn apart(path: &Path, is_read_only: bool) -> io::Result<Self> {
        Ok(Self { mount: attributes::apart(path, is_read_only)?, apart: None })
    }

    fn in_memory(bytes: u64, mode: Option<u32>) -> io::Result<Self> {
        let options = [(bytes > 0).then(|| format!("size={bytes}")), mode.map(|mode| format!("mode={mode:o}"))];
        let options: Vec<&str> = options.iter().flatten().map(String::as_str).collect();
        let attributes =
            MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOEXEC;
        Self::new("tmpfs", &options, attributes)
    }

    /// Makes the mount and the mounts below it private, and read-only if requested.
    fn keep_apart(self, is_read_only: bool) -> io::Result<Self> {
        if attributes::must_wait() {
            return Ok(Self { apart: Some(is_read_only), ..self });
        }
        sys::keep_apart(&self.mount, is_read_only)?;
        Ok(self)
    }

    /// Attaches the mount over the file or folder of a descriptor.
    pub fn put_over(&self, place: &OwnedFd) -> io::Result<()> {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
        Ok(move_mount(&self.mount, "", place, "", flags)?)
    }

    /// Attaches the mount over an existing file or folder.
    pub fn put(&self, path: &Path) -> io::Result<()> {
        move_mount(&self.mount, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        self.apart.map_or(Ok(()), |is_read_only| attributes::keep_apart(path, is_read_only))
    }

    pub fn is_folder(&self) -> io::Result<bool> {
        Ok(FileType::from_raw_mode(rustix::fs::fstat(&self.mount)?.st_mode) == FileType::Directory)
    }

    /// Adds attributes to the mount after it was attached, and to the mounts below it if `is_whole`.
    pub fn restrict(&self, wanted: MountAttrFlags, is_whole: bool) -> io::Result<()> {
        if wanted.is_empty() {
            return Ok(());
        }
        match sys::add_attributes(&self.mount, wanted, is_whole) {
            Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => attributes::add(&self.path(), wanted, is_whole),
            other => other,
        }
    }

    /// Changes the propagation of the mount after it was attached.
    pub fn propagate(&self, wanted: MountPropagationFlags) -> io::Result<()> {
        Ok(mount_change(self.path(), wanted)?)
    }

    /// Returns a path that no symlink can redirect. It works only while this process sees the host's `/proc`.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.mount.as_raw_fd()).into()
    }
}

impl AsFd for Detached {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.mount.as_fd()
    }
}

/// Returns the mounts that replace the system's `/dev`, with their targets, outer ones first. The list is empty unless
/// the user mounts a `/dev`.
///
/// These mounts are attached late, because the embedded runtime creates devices in the `/dev` that it finds, and must
/// not change the user's folder.
pub(super) fn own_dev(plan: &ContainerPlan, sources: &[Source]) -> Result<Vec<(String, Detached)>, Failure> {
    let mounts =
        plan.mounts.iter().zip(sources).filter(|(mount, _)| plan.has_own_dev() && is_at_or_below(&mount.target, DEV));
    let detach = |(mount, source): (&PlannedMount, &Source)| {
        let detached = match source {
            Source::Memory { mode } => {
                let bytes = if let MountSource::Tmpfs { bytes, .. } = mount.source { bytes } else { 0 };
                Detached::in_memory(bytes, *mode)
            }
            Source::Host(path) => {
                Detached::of_host(path, !matches!(mount.source, MountSource::Bind { recursive: false, .. }))
            }
        };
        detached
            .and_then(|detached| Ok((mount.target.clone(), detached.keep_apart(mount.read_only)?)))
            .map_err(|e| Failure::of(&format!("mount {}", mount.target), &e))
    };
    mounts.map(detach).collect()
}

/// Returns whether new mounts below this mount also appear elsewhere.
pub(super) fn is_shared(mount_point: &Path) -> io::Result<bool> {
    let table = crate::proc::text("/proc/self/mountinfo")?;
    let fields = table.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let mut found = fields
        .filter(|fields| fields.get(4).is_some_and(|point| crate::proc::unescape(point.as_bytes()) == mount_point));
    Ok(found.next_back().is_some_and(|fields| {
        fields.iter().skip(6).take_while(|field| **field != "-").any(|field| field.starts_with("shared:"))
    }))
}
