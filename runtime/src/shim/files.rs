//! Copies files from and to a container, whether it is running or not.

use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use rustix::fs::OFlags;
use rustix::mount::{MountPropagationFlags, UnmountFlags};

use super::Failure;
use super::detached::Detached;
use super::exec::init_of;
use super::line::Line;
use super::prepare;
use super::prepare::{pinned, put_pinned};
use super::remap::Remap;
use crate::enter::{FRAME_BYTES_MAX, Inward, Outward, WriteOrder};
use crate::plan::MountSource;
use crate::state::{LAID_OUT, Order, StateDir};
use rswarm_image::rootfs::Root;
use rswarm_image::{CopyError, Destination, mount_rootfs, pack_files, unpack_files};

/// Maximum time to wait for another process that has locked a stopped container.
const LOCK_MAX: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(20);

pub(super) fn read(dir: &StateDir, order: &Order, path: &str, follows: bool, line: &mut Line) -> Result<(), Failure> {
    let tree = Files::of(dir, order)?;
    let out = BufWriter::with_capacity(FRAME_BYTES_MAX, Sink(line));
    pack_files(&tree.root, path, follows, out).map_err(|e| refused(&e))?;
    // Unmount first, because the caller may start the container as soon as the copy is reported as complete.
    drop(tree);
    Ok(line.tell(&Outward::Ended(0))?)
}

pub(super) fn write(dir: &StateDir, order: &Order, wanted: &WriteOrder, line: &mut Line) -> Result<(), Failure> {
    let tree = Files::of(dir, order)?;
    let owner = if wanted.is_for_user && !order.plan.user.is_empty() {
        let root = Root::open(&tree.root).map_err(|e| Failure::of("cannot open the container's files", &e))?;
        let user = prepare::find_user(&root, &order.plan)?;
        Some((user.uid, user.gid))
    } else {
        (!wanted.keeps_owner).then_some((0, 0))
    };
    let WriteOrder { path, is_whole, replaces_folders, .. } = wanted;
    let to = Destination { root: &tree.root, path, is_whole: *is_whole, owner, replaces_folders: *replaces_folders };
    unpack_files(to, Source { line, rest: Vec::new(), has_ended: false }).map_err(|e| refused(&e))?;
    drop(tree);
    Ok(line.tell(&Outward::Ended(0))?)
}

fn refused(error: &CopyError) -> Failure {
    let text = error.to_string();
    std::error::Error::source(error).map_or_else(|| Failure::other(&text), |source| Failure::of(&text, source))
}

/// The container's files, as its processes see them.
struct Files {
    root: PathBuf,
    /// Whether the files are mounted for this process only.
    is_mounted: bool,
    /// A pidfd of the running container, or the lock of the stopped one, which keeps it from being started.
    _held: OwnedFd,
}

impl Drop for Files {
    fn drop(&mut self) {
        if self.is_mounted {
            // If this fails, the kernel removes the mounts when this process exits.
            let _ = rustix::mount::unmount(&self.root, UnmountFlags::DETACH);
        }
    }
}

impl Files {
    fn of(dir: &StateDir, order: &Order) -> Result<Self, Failure> {
        if let Some((init, alive)) = init_of(dir)? {
            // Inside the container's user namespace, files have the owners that the archive needs.
            if let Some(remap) = Remap::of_running(&order.plan, init.pid)? {
                remap.enter().map_err(|e| Failure::of("cannot enter the user namespace", &e))?;
            }
            return Ok(Self { root: format!("/proc/{}/root", init.pid).into(), is_mounted: false, _held: alive });
        }
        // The lock prevents a shim from starting in the meantime, because two overlay mounts must not write to the same
        // folder.
        let since = Instant::now();
        let held = loop {
            match dir.lock() {
                Ok(held) => break held,
                Err(_) if since.elapsed() < LOCK_MAX => sleep(STEP),
                Err(_) => {
                    return Err(Failure::other(
                        "the container is being started, or its files are being copied; try again",
                    ));
                }
            }
        };
        unshare(CloneFlags::CLONE_NEWNS).map_err(io::Error::from)?;
        rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)
            .map_err(|e| Failure::of("cannot make the mounts private", &e))?;
        let rootfs = dir.rootfs();
        // A start that has failed early has not created these folders again.
        [&rootfs, &dir.join("work"), &dir.join("files")].into_iter().try_for_each(std::fs::create_dir_all)?;
        // The kernel refuses a work folder with the mark of a volatile mount.
        let mark = dir.join("work/work/incompat");
        if mark.exists() {
            std::fs::remove_dir_all(mark)?;
        }
        mount_rootfs(&order.plan.layers, &dir.join("upper"), &dir.join("work"), &rootfs, false)
            .map_err(|e| Failure::of("cannot mount the root file system", &e))?;
        if dir.join(LAID_OUT).exists() {
            prepare::lay_out(dir, &rootfs, &order.plan)?;
        }
        let files = Self { root: rootfs, is_mounted: true, _held: held.into() };
        mount_others(dir, order, &files.root)?;
        Ok(files)
    }
}

/// Mounts everything else that the container has mounted, except for tmpfs, whose content no longer exists.
fn mount_others(dir: &StateDir, order: &Order, rootfs: &Path) -> Result<(), Failure> {
    let own = ["hosts", "hostname", "resolv.conf"]
        .map(|name| (format!("/etc/{name}"), Ok(dir.join("files").join(name)), false));
    let root = Root::open(rootfs)?;
    // A container gets its mount points at its first start.
    let is_new = |target: &str| root.open_in(target, OFlags::PATH).is_err();
    let of_user = order.plan.mounts.iter().enumerate().filter_map(|(number, mount)| {
        let source = match &mount.source {
            MountSource::Bind { path, create, .. } => check_disk(dir, path, mount.read_only)
                .and_then(|()| match *create && is_new(&mount.target) {
                    true => prepare::bind_source(dir, &order.plan, path, true),
                    false => dir.pin(path, false),
                })
                .and_then(|found| found.map_or(Ok(path.clone()), |found| put_pinned(dir, &found, number))),
            MountSource::Volume { path, subpath, .. } if subpath.is_empty() => Ok(path.clone()),
            MountSource::Volume { path, subpath, .. } => pinned(dir, path, subpath, number),
            MountSource::Tmpfs { .. } | MountSource::Layers { .. } => return None,
        };
        Some((mount.target.clone(), source, mount.read_only))
    });
    for (target, source, is_read_only) in own.into_iter().chain(of_user) {
        let failed = |e: io::Error| Failure::of(&format!("mount {target}"), &e);
        let source = match source {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            source => source.map_err(failed)?,
        };
        // The source was removed after the container exited.
        if !source.exists() {
            continue;
        }
        let made = match (is_new(&target), source.is_dir()) {
            (false, _) => Ok(()),
            (true, true) => root.make_dirs(&target),
            (true, false) => root.make_file(&target),
        };
        // Another mount covers the target, and is read-only.
        let Ok(place) = made.and_then(|()| root.open_in(&target, OFlags::PATH)) else { continue };
        Detached::apart(&source, is_read_only).and_then(|mount| mount.put_over(&place)).map_err(failed)?;
    }
    Ok(())
}

/// Fails if the disk with a bind mount's source is missing.
fn check_disk(dir: &StateDir, source: &Path, is_read_only: bool) -> io::Result<()> {
    if !is_read_only && let Some(disk) = crate::disks::awaited_for(source)? {
        return Err(io::Error::other(disk));
    }
    let used = crate::disks::UsedDisks::new(dir.0.parent().unwrap_or(&dir.0));
    if !is_read_only && let Some(disk) = used.missing_for(source)? {
        return Err(io::Error::other(disk));
    }
    Ok(())
}

/// Sends an archive to the caller.
struct Sink<'a>(&'a mut Line);

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(FRAME_BYTES_MAX)];
        self.0.tell(&Outward::Output(bytes.to_vec())).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Receives an archive from the caller.
struct Source<'a> {
    line: &'a mut Line,
    rest: Vec<u8>,
    has_ended: bool,
}

impl Read for Source<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() && !self.has_ended {
            match self.line.next()? {
                Some(Inward::Input(bytes)) => self.rest = bytes,
                Some(Inward::InputEnd) => self.has_ended = true,
                // The archive is incomplete.
                None | Some(Inward::Kill | Inward::Leave | Inward::Signal(_)) => {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                Some(Inward::Window(_)) => {}
            }
        }
        let count = into.len().min(self.rest.len());
        into[..count].copy_from_slice(&self.rest[..count]);
        self.rest.drain(..count);
        Ok(count)
    }
}
