//! Builds the files that a container sees: its mounts, its devices, and the paths that it must not read or change.
//!
//! The container's first process runs this code in a new mount namespace. The image may contain any symlink, so every
//! target is opened through [`Root`], and mounts are attached to the descriptor.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use rswarm_image::rootfs::Root;
use rustix::fs::{AtFlags, Dev, FileType, Gid, Mode, OFlags, Uid, chownat, makedev, mknodat, symlinkat};
use rustix::io::Errno;
use rustix::mount::{
    MountAttrFlags, MountFlags, MountPropagationFlags, UnmountFlags, mount_bind_recursive, mount_change, mount_remount,
};
use rustix::process::{fchdir, umask};

use super::bundle::{Config, Device, Linux, Mount, Propagation};
use super::detached::Detached;
use super::mount_options::Options;
use super::{Failure, attributes};
use crate::cgroup::Hierarchies;
use crate::device;
use crate::plan::DEV;
use crate::state::Order;

const FOLDER: OFlags = OFlags::PATH.union(OFlags::DIRECTORY);
/// Symlinks in `/dev`, with their targets.
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// A root file system that this process has not entered yet.
pub(super) struct Rootfs {
    root: Root,
    propagation: Propagation,
    /// Mounts that become read-only when all mount points in them exist.
    unsealed: Vec<Detached>,
}

impl Rootfs {
    /// Adds all mounts and devices to the root file system at `path`.
    pub fn build(path: &Path, config: &Config, order: &Order, hierarchies: &Hierarchies) -> Result<Self, Failure> {
        let propagation = config.linux.rootfs_propagation;
        // Otherwise, the mounts stay as the shim has prepared them: they follow the host, or are shared on request.
        if propagation == Propagation::Private {
            mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
                .map_err(|e| Failure::of("cannot make the mounts private", &e))?;
        }
        let mut rootfs = Self { root: Root::open(path)?, propagation, unsealed: Vec::new() };
        for mount in &config.mounts {
            let options = Options::parse(&mount.options);
            let mounted = match mount.kind.as_str() {
                "bind" => rootfs.bind(&mount.source, &mount.destination, &options),
                "cgroup" => rootfs.cgroups(&mount.destination, &options, order, hierarchies),
                _ => rootfs.create(mount, &options),
            };
            mounted.map_err(|e| Failure::of(&format!("mount {}", mount.destination), &e))?;
        }
        let cwd = &order.plan.cwd;
        match rootfs.folder(cwd, FOLDER) {
            // On a file server, root may lack the access that the container's user has.
            Err(e) if e.kind() != ErrorKind::PermissionDenied => {
                return Err(Failure::of(&format!("cannot create the working directory \"{cwd}\""), &e));
            }
            _ => {}
        }
        let former = umask(Mode::empty());
        rootfs.fill_dev(&config.linux.devices)?;
        umask(former);
        for mount in rootfs.unsealed.drain(..) {
            mount
                .restrict(MountAttrFlags::MOUNT_ATTR_RDONLY, false)
                .map_err(|e| Failure::of("cannot make a mount read-only", &e))?;
        }
        Ok(rootfs)
    }

    /// Makes this the root of the process, and removes all mounts of the host from its namespace.
    pub fn enter(self) -> io::Result<Root> {
        let old = File::open("/")?;
        fchdir(self.root.open_in("/", FOLDER)?)?;
        // The kernel mounts the old root over the new one, so the image needs no folder for it.
        rustix::process::pivot_root(".", ".")?;
        fchdir(&old)?;
        // Without this, the unmount would also reach the host through shared mounts.
        mount_change(".", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;
        rustix::mount::unmount(".", UnmountFlags::DETACH)?;
        std::env::set_current_dir("/")?;
        if self.propagation == Propagation::Shared {
            mount_change("/", MountPropagationFlags::SHARED)?;
        }
        Ok(self.root)
    }

    fn bind(&self, source: &Path, target: &str, options: &Options<'_>) -> io::Result<()> {
        let mount = Detached::of_host(source, options.is_recursive)?;
        let is_folder = mount.is_folder()?;
        let place = if is_folder { self.folder(target, FOLDER)? } else { self.file(target)? };
        // The kernel would only report an invalid argument.
        if !is_folder && FileType::from_raw_mode(rustix::fs::fstat(&place)?.st_mode) == FileType::Directory {
            return Err(io::Error::other("the source is a file, but the target is a directory"));
        }
        mount.put_over(&place)?;
        mount.restrict(options.own, false)?;
        self.finish(&mount, options)
    }

    /// Mounts a new file system.
    fn create(&mut self, mount: &Mount, options: &Options<'_>) -> io::Result<()> {
        let (kind, target) = (mount.kind.as_str(), mount.destination.as_str());
        // A symlink could move these two away from the paths that are masked later.
        let flags = if matches!(kind, "proc" | "sysfs") { FOLDER | OFlags::NOFOLLOW } else { FOLDER };
        let place = self.folder(target, flags)?;
        let later = if kind == "tmpfs" { MountAttrFlags::MOUNT_ATTR_RDONLY } else { MountAttrFlags::empty() };
        let created = Detached::new(kind, &options.data, options.own - later)?;
        created.put_over(&place)?;
        self.finish(&created, options)?;
        // `/dev` stays writable, because the terminal is added later.
        if options.own.intersects(later) && target != DEV {
            self.unsealed.push(created);
        }
        Ok(())
    }

    /// Applies the options that concern a mount together with the mounts below it.
    fn finish(&self, mount: &Detached, options: &Options<'_>) -> io::Result<()> {
        mount.restrict(options.whole, true)?;
        match options.propagation {
            Some(wanted)
                if self.propagation != Propagation::Private || !wanted.contains(MountPropagationFlags::PRIVATE) =>
            {
                mount.propagate(wanted)
            }
            _ => Ok(()),
        }
    }

    /// Shows the container its own cgroups. These are bind mounts, because a new mount of a hierarchy can wait for
    /// other cgroups to disappear, and can change the options of the host's mount.
    fn cgroups(
        &mut self,
        target: &str,
        options: &Options<'_>,
        order: &Order,
        hierarchies: &Hierarchies,
    ) -> io::Result<()> {
        let own = order.cgroup.trim_start_matches('/');
        if let Some(point) = hierarchies.unified() {
            // In the host's cgroup namespace, programs look for their cgroup by its whole path.
            let source = if order.plan.host.shares_cgroups { point.to_owned() } else { point.join(own) };
            return self.bind(&source, target, options);
        }
        let all = Detached::new("tmpfs", &["mode=755"], options.own - MountAttrFlags::MOUNT_ATTR_RDONLY)?;
        all.put_over(&self.folder(target, FOLDER)?)?;
        for (_, point) in &hierarchies.v1 {
            let name = point.file_name().unwrap_or_default().to_string_lossy();
            let path = format!("{target}/{name}");
            self.root.make_dirs(&path)?;
            self.bind(&point.join(own), &path, options)?;
            // Controllers that share a hierarchy, such as `cpu,cpuacct`, also have their own names.
            for controller in name.split(',').filter(|controller| *controller != name) {
                symlinkat(&*name, self.folder(target, FOLDER)?, controller)?;
            }
        }
        if options.own.contains(MountAttrFlags::MOUNT_ATTR_RDONLY) {
            self.unsealed.push(all);
        }
        Ok(())
    }

    fn fill_dev(&self, devices: &[Device]) -> Result<(), Failure> {
        let dev = self.folder(DEV, FOLDER).map_err(|e| Failure::of(DEV, &e))?;
        let core = Path::new("/proc/kcore").exists().then_some(("core", "/proc/kcore"));
        for (name, target) in LINKS.into_iter().chain(core) {
            match symlinkat(target, &dev, name) {
                // The user has mounted something there.
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(Failure::of(&format!("cannot create {DEV}/{name}"), &error)),
            }
        }
        // Create the user's devices first, because they can take the paths of standard devices.
        for device in devices {
            self.device(device).map_err(|e| Failure::of(&format!("cannot create {}", device.path), &e))?;
        }
        for (name, major, minor) in device::STANDARD {
            let path = format!("{DEV}/{name}");
            self.node(&dev, &path, FileType::CharacterDevice, 0o666, makedev(major, minor))
                .map_err(|e| Failure::of(&format!("cannot create {path}"), &e))?;
        }
        Ok(())
    }

    fn device(&self, device: &Device) -> io::Result<()> {
        let (above, name) = device.path.rsplit_once('/').ok_or(ErrorKind::InvalidInput)?;
        let folder = self.folder(if above.is_empty() { "/" } else { above }, FOLDER)?;
        let kind = match device.kind {
            'b' => FileType::BlockDevice,
            'p' => FileType::Fifo,
            _ => FileType::CharacterDevice,
        };
        if self.node(&folder, &device.path, kind, device.file_mode, makedev(device.major, device.minor))? {
            let (user, group) = (Uid::from_raw(device.uid), Gid::from_raw(device.gid));
            chownat(&folder, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }

    /// Provides the device at `path`, which is in `folder`. Returns whether it is a new file, and not one of the host.
    fn node(&self, folder: &OwnedFd, path: &str, kind: FileType, mode: u32, number: Dev) -> io::Result<bool> {
        let name = path.rsplit('/').next().unwrap_or(path);
        match mknodat(folder, name, kind, Mode::from_raw_mode(mode), number) {
            Ok(()) => Ok(true),
            // The user has mounted something there.
            Err(Errno::EXIST) => Ok(false),
            // A host that is itself in a user namespace cannot create devices, but can pass on those that it has.
            Err(Errno::PERM) if fs::metadata(path).is_ok_and(|of_host| of_host.rdev() == number) => {
                Detached::of_host(Path::new(path), false)?.put_over(&self.file(path)?).map(|()| false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a folder, and creates it if it is missing.
    fn folder(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        match self.root.open_in(path, flags) {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                self.root.make_dirs(path).and_then(|()| self.root.open_in(path, flags))
            }
            opened => opened,
        }
    }

    /// Opens a file, and creates it if it is missing.
    fn file(&self, path: &str) -> io::Result<OwnedFd> {
        match self.root.open_in(path, OFlags::PATH) {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                self.root.make_file(path).and_then(|()| self.root.open_in(path, OFlags::PATH))
            }
            opened => opened,
        }
    }
}

/// Opens the container's `/dev/null`. Any other file in its place would be mounted over the masked paths, and so become
/// accessible there.
pub(super) fn null(root: &Root) -> io::Result<File> {
    // A named pipe in its place must not block the start.
    let null = File::from(root.open_in("/dev/null", OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK)?);
    let found = null.metadata()?;
    if found.file_type().is_char_device() && found.rdev() == makedev(1, 3) {
        rustix::fs::fcntl_setfl(&null, OFlags::empty())?;
        Ok(null)
    } else {
        Err(io::Error::other("it is not the null device"))
    }
}

/// Makes paths read-only or empty. Paths that do not exist are skipped. This process must have entered `root`.
pub(super) fn protect(root: &Root, linux: &Linux, is_read_only: bool, null: &File) -> Result<(), Failure> {
    if is_read_only {
        attributes::add(Path::new("/"), MountAttrFlags::MOUNT_ATTR_RDONLY, false)
            .map_err(|e| Failure::of("cannot make the root file system read-only", &e))?;
    }
    for path in &linux.readonly_paths {
        read_only(path).map_err(|e| Failure::of(&format!("cannot make {path} read-only"), &e))?;
    }
    for path in &linux.masked_paths {
        mask(root, path, null).map_err(|e| Failure::of(&format!("cannot mask {path}"), &e))?;
    }
    Ok(())
}

fn read_only(path: &str) -> rustix::io::Result<()> {
    match mount_bind_recursive(path, path) {
        Err(Errno::NOENT) => return Ok(()),
        other => other?,
    }
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount_remount(path, flags | MountFlags::BIND, "")
}

fn mask(root: &Root, path: &str, null: &File) -> io::Result<()> {
    let place = match root.open_in(path, OFlags::PATH) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
        opened => opened?,
    };
    let cover = match FileType::from_raw_mode(rustix::fs::fstat(&place)?.st_mode) {
        FileType::Directory => Detached::new("tmpfs", &["ro"], MountAttrFlags::MOUNT_ATTR_RDONLY)?,
        _ => Detached::of_file(null)?,
    };
    cover.put_over(&place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_pipe_is_not_taken_for_the_null_device() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("dev")).unwrap();
        mknodat(rustix::fs::CWD, dir.path().join("dev/null"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        let error = null(&Root::open(dir.path()).unwrap()).unwrap_err();
        assert_eq!(error.to_string(), "it is not the null device");
    }
}
