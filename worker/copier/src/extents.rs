//! Snapshots on btrfs, and the ranges that a file shares with its previous snapshot.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::error::Context as _;
use crate::sys::{self, Extent};
use crate::{Error, Result, Volume, folder};

/// `FIEMAP_EXTENT_LAST` and `FIEMAP_EXTENT_SHARED`. With any other flag, an extent's address does not identify its
/// data.
const HARMLESS_FLAGS: u32 = 0x1 | 0x2000;

/// Takes a snapshot of each volume in the new folder `into`. Returns `false` if that is impossible on this host.
pub fn snapshot(volumes: &[Volume], into: &Path) -> Result<bool> {
    let mut sources = Vec::new();
    for volume in volumes {
        let source = File::open(&volume.folder).cannot("open", volume.folder.display())?;
        // The paths that a volume leaves out may be mount points.
        if !volume.except.is_empty() || !folder::is_subvolume(&source).cannot("examine", volume.folder.display())? {
            return Ok(false);
        }
        refuse_mounts(&volume.folder)?;
        sources.push(source);
    }
    let parent = fs::create_dir(into).and_then(|()| File::open(into)).cannot("create", into.display())?;
    for (volume, source) in volumes.iter().zip(sources) {
        match sys::create_snapshot(parent.as_fd(), volume.name.as_bytes(), source.as_fd()) {
            // The state is on another file system, privileges are missing, or the volume holds a swap file.
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EXDEV | libc::ENOTTY | libc::EPERM | libc::ETXTBSY)) =>
            {
                return folder::remove_folder(into).map(|()| false);
            }
            taken => taken.cannot("take a snapshot of", volume.folder.display())?,
        }
    }
    Ok(true)
}

/// A snapshot shows what lies under a mount point, so only the list of mounts reveals one.
fn refuse_mounts(volume: &Path) -> Result<()> {
    let volume = fs::canonicalize(volume).cannot("find", volume.display())?;
    let mut start = Vec::new();
    for byte in volume.as_os_str().as_bytes() {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => start.extend(format!("\\{byte:03o}").bytes()),
            _ => start.push(*byte),
        }
    }
    start.push(b'/');
    let mounts = fs::read("/proc/self/mountinfo").cannot("read", "the list of mounts")?;
    let mut points = mounts.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    match points.find(|point| point.starts_with(&start)) {
        Some(point) => Err(Error::MountPoint(format!("{:?}", String::from_utf8_lossy(point)))),
        None => Ok(()),
    }
}

/// Compares the extents of a file in two snapshots.
pub struct Shared<'a>([Extents<'a>; 2]);

impl<'a> Shared<'a> {
    pub fn new(files: [&'a File; 2]) -> Shared<'a> {
        Shared(files.map(|file| Extents { file, rest: Vec::new(), is_at_end: false }))
    }

    /// Returns whether both files keep a range in the same place on disk. Ranges must be asked for in order.
    pub fn covers(&mut self, mut at: u64, end: u64) -> io::Result<bool> {
        while at < end {
            let [one, other] = &mut self.0;
            let (Some(one), Some(other)) = (one.containing(at)?, other.containing(at)?) else { return Ok(false) };
            let place = |extent: Extent| extent.physical.wrapping_add(at - extent.logical);
            if (one.flags | other.flags) & !HARMLESS_FLAGS != 0 || place(one) != place(other) {
                return Ok(false);
            }
            at = (one.logical + one.length).min(other.logical + other.length);
        }
        Ok(true)
    }
}

struct Extents<'a> {
    file: &'a File,
    /// In reverse order.
    rest: Vec<Extent>,
    is_at_end: bool,
}

impl Extents<'_> {
    fn containing(&mut self, at: u64) -> io::Result<Option<Extent>> {
        while self.rest.pop_if(|extent| extent.logical + extent.length <= at).is_some() {}
        if self.rest.is_empty() && !self.is_at_end {
            self.rest = sys::extents(self.file.as_fd(), at)?;
            self.rest.reverse();
            self.is_at_end = self.rest.is_empty();
        }
        Ok(self.rest.last().copied().filter(|extent| (extent.logical..extent.logical + extent.length).contains(&at)))
    }
}
