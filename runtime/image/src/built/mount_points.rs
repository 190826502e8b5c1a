//! Removes the files and folders that a container's layer contains only because something was mounted on them.

use std::ffi::CString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rswarm_types::sort::SortExt;
use rustix::fs::{AtFlags, FileType, unlinkat};
use rustix::io::Errno;

use crate::layer::changed::{MOUNTED, is_same};
use crate::layer::layered::{Layered, is_folder, is_opaque, look, open_folder};
use crate::layer::merged::{Merged, components};

/// Removes from the layer `own` the mount points of `targets` and of the mounts that every container has. Parent folders
/// are removed too if nothing else has changed in them. `below` are the container's other layers, bottom first.
///
/// # Errors
/// If a file cannot be read or removed.
pub fn remove_mount_points(own: &Path, below: &[PathBuf], targets: &[String]) -> io::Result<()> {
    let (own, image): (OwnedFd, _) = (std::fs::File::open(own)?.into(), Merged::open(below)?);
    let all = targets.iter().map(String::as_str).chain(MOUNTED);
    let mut paths = all.map(|target| image.resolve(Path::new(target))).collect::<io::Result<Vec<_>>>()?;
    // The image may have links at these paths, which the runtime has replaced.
    paths.extend(MOUNTED.map(PathBuf::from));
    // A mount point comes before the one that contains it.
    paths.order_by(|a, b| b.cmp(a));
    paths.iter().try_for_each(|path| remove(&own, Some(&image.root), &components(path.as_os_str().as_bytes())?))
}

fn remove(own: &OwnedFd, below: Option<&Layered>, path: &[CString]) -> io::Result<()> {
    let Some((name, rest)) = path.split_first() else { return Ok(()) };
    let Some(is) = look(own, name)? else { return Ok(()) };
    let was = below.map(|below| below.find(name)).transpose()?.flatten();
    let is_unchanged = was.as_ref().is_some_and(|was| is_same(&was.stat, &is));
    if !is_folder(&is) {
        let was_no_file = was.as_ref().is_none_or(|was| FileType::from_raw_mode(was.stat.st_mode) == FileType::Symlink);
        let is_ours = match FileType::from_raw_mode(is.st_mode) {
            FileType::RegularFile => is_unchanged || was_no_file && is.st_size == 0,
            FileType::Symlink => was.is_none() && name.as_bytes() == b"mtab",
            _ => false,
        };
        if rest.is_empty() && is_ours {
            unlinkat(own, name, AtFlags::empty())?;
        }
        return Ok(());
    }
    let inside = open_folder(own, name)?;
    let shows_through = |was: &&crate::layer::layered::Found| is_folder(&was.stat) && !is_opaque(&inside);
    let lower = below.zip(was.as_ref().filter(shows_through));
    let lower = lower.map(|(below, was)| below.enter(name, was)).transpose()?;
    remove(&inside, lower.as_ref(), rest)?;
    if was.is_none() || is_unchanged && lower.is_some() {
        match unlinkat(own, name, AtFlags::REMOVEDIR) {
            Ok(()) | Err(Errno::NOTEMPTY) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}
