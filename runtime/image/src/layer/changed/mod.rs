//! Finds the files that a container has changed, and packs them as a layer. It can also pack all files of a container.

use std::ffi::{CStr, OsStr};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, OFlags, Stat};

use crate::copy::CopyError;
use crate::layer::layered::{Layered, is_folder, is_opaque, look, names, open_folder};
use crate::limits::DEPTH_MAX;
use crate::rootfs::Root;
use crate::tarball::pack::{Found, Packer, attribute, capability};
use crate::tarball::tree::is_whiteout;

/// Path in the container at which rswarm's own init process is mounted.
pub const INIT_PATH: &str = "/.rswarm-init";
/// Paths that rswarm mounts or creates in every container, so they are not changes.
pub(crate) const MOUNTED: [&str; 9] = [
    "dev",
    "proc",
    "sys",
    "etc/hosts",
    "etc/hostname",
    "etc/resolv.conf",
    "etc/mtab",
    ".dockerenv",
    INIT_PATH.split_at(1).1,
];
/// Attribute that overlayfs sets on a folder that was renamed without copying its content.
const REDIRECT: &str = "trusted.overlay.redirect";

/// How a file has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// For a folder, this also means that something in it changed.
    Modified,
    Added,
    Deleted,
}

/// One changed file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Path without a leading slash.
    pub path: PathBuf,
    pub kind: ChangeKind,
}

fn failed(path: &Path) -> impl Fn(io::Error) -> CopyError {
    move |source| CopyError::Io { path: format!("/{}", path.display()), source }
}

fn child(path: &Path, name: &CStr) -> PathBuf {
    path.join(OsStr::from_bytes(name.to_bytes()))
}

fn check_depth(path: &Path, depth: usize) -> Result<(), CopyError> {
    if depth <= DEPTH_MAX {
        return Ok(());
    }
    Err(failed(path)(io::Error::other(format!("folders are nested more than {DEPTH_MAX} deep"))))
}

/// Lists the differences between a container's own layer and its image, sorted by path, with each folder before its
/// content. `layers` are the image's layers, bottom first. A container that was never started has no layer of its own,
/// and therefore no changes.
///
/// # Errors
/// If a file or folder cannot be read.
pub fn changes(layers: &[PathBuf], own: &Path) -> Result<Vec<Change>, CopyError> {
    if !own.exists() {
        return Ok(Vec::new());
    }
    let own = Layered::open(std::iter::once(own)).map_err(failed(Path::new("")))?;
    let image = Layered::open(layers.iter().rev().map(PathBuf::as_path)).map_err(failed(Path::new("")))?;
    let mut comparing = Comparing(Vec::new());
    comparing.folder(own.highest(), Some(&image), Path::new(""), 0)?;
    Ok(comparing.0)
}

struct Comparing(Vec<Change>);

impl Comparing {
    /// Records the changes in a folder of the container's own layer. `before` is the same folder in the image, if there
    /// is one.
    fn folder(&mut self, own: &OwnedFd, before: Option<&Layered>, path: &Path, depth: usize) -> Result<(), CopyError> {
        check_depth(path, depth)?;
        if attribute(own, REDIRECT).is_some() {
            let text = "the folder was renamed in a way that an image cannot store (overlayfs redirect)";
            return Err(failed(path)(io::Error::other(text)));
        }
        let mut all = names(own).map_err(failed(path))?;
        if let Some(before) = before.filter(|_| is_opaque(own)) {
            all.append(&mut before.names().map_err(failed(path))?);
        }
        for name in all {
            let path = child(path, &name);
            if !MOUNTED.iter().any(|mounted| Path::new(mounted) == path) {
                self.entry(own, before, &name, &path, depth)?;
            }
        }
        Ok(())
    }

    fn entry(
        &mut self,
        own: &OwnedFd,
        before: Option<&Layered>,
        name: &CStr,
        path: &Path,
        depth: usize,
    ) -> Result<(), CopyError> {
        let failed = failed(path);
        let was = before.map(|before| before.find(name)).transpose().map_err(&failed)?.flatten();
        let is = look(own, name).map_err(&failed)?.filter(|stat| !is_whiteout(stat));
        let Some(is) = is else {
            if was.is_some() {
                self.0.push(Change { path: path.to_owned(), kind: ChangeKind::Deleted });
            }
            return Ok(());
        };
        let kind = if was.is_some() { ChangeKind::Modified } else { ChangeKind::Added };
        let at = self.0.len();
        self.0.push(Change { path: path.to_owned(), kind });
        if is_folder(&is) {
            let inside = match open_folder(own, name) {
                // The container's processes have removed the folder in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.0.truncate(at);
                    return Ok(());
                }
                other => other.map_err(&failed)?,
            };
            let was_folder = before.zip(was.as_ref()).filter(|(_, was)| is_folder(&was.stat));
            let below = was_folder.map(|(before, was)| before.enter(name, was)).transpose().map_err(&failed)?;
            self.folder(&inside, below.as_ref(), path, depth + 1)?;
            // `/etc` was created only as a mount point, because the image does not have it.
            if was.is_none() && path == Path::new("etc") && self.0.len() == at + 1 {
                self.0.truncate(at);
                return Ok(());
            }
        }
        // A file in this layer is not necessarily changed: overlayfs also copies files that were only opened for
        // writing, and all parent folders of changed files.
        let is_same = before.zip(was.as_ref()).is_some_and(|(before, was)| {
            is_same(&was.stat, &is)
                && (FileType::from_raw_mode(is.st_mode) != FileType::RegularFile
                    || capability(before.holder(was), name) == capability(own, name))
        });
        if is_same && self.0.len() == at + 1 {
            self.0.truncate(at);
        }
        Ok(())
    }
}

/// Compares metadata only, as Docker does, not contents.
pub(crate) fn is_same(was: &Stat, is: &Stat) -> bool {
    let time = |stat: &Stat| (stat.st_mtime, stat.st_mtime_nsec);
    (was.st_mode, was.st_uid, was.st_gid, was.st_rdev) == (is.st_mode, is.st_uid, is.st_gid, is.st_rdev)
        && (is_folder(is) || (was.st_size == is.st_size && time(was) == time(is)))
}

/// Writes the changes as an image layer.
///
/// # Errors
/// If a changed file cannot be read, or `out` cannot be written.
pub fn pack_changes(own: &Path, changes: &[Change], out: impl Write) -> Result<(), CopyError> {
    let mut packer = Packer::new(out, true);
    let mut folder: Option<(PathBuf, OwnedFd)> = None;
    for Change { path, kind } in changes {
        if *kind == ChangeKind::Deleted {
            packer.whiteout(path).map_err(failed(path))?;
            continue;
        }
        let (above, name) = (path.parent().unwrap_or(Path::new("")), path.file_name().unwrap_or_default());
        if folder.as_ref().is_none_or(|(known, _)| known != above) {
            let place = Path::new(".").join(above);
            let opened = Root::open(own).and_then(|root| root.open_in(&place, OFlags::RDONLY | OFlags::DIRECTORY));
            match opened {
                Err(error) if is_gone(&error) => continue,
                other => folder = Some((above.to_owned(), other.map_err(failed(above))?)),
            }
        }
        let Some((_, parent)) = &folder else { continue };
        let name = std::ffi::CString::new(name.as_bytes()).map_err(|error| failed(path)(error.into()))?;
        pack(&mut packer, parent, &name, path)?;
    }
    packer.finish().map_err(failed(Path::new("")))
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Packs one file, unless the container's processes have removed it in the meantime.
fn pack(packer: &mut Packer<impl Write>, parent: &OwnedFd, name: &CStr, path: &Path) -> Result<(), CopyError> {
    let Some(stat) = look(parent, name).map_err(failed(path))?.filter(|stat| !is_whiteout(stat)) else { return Ok(()) };
    match packer.entry(&Found::In(parent, name), &stat, path) {
        Err(error) if is_gone(&error) => Ok(()),
        done => done.map_err(failed(path)),
    }
}

/// Writes an archive of all files of a container, except mounted ones. `layers` are the image's layers, bottom first.
/// `own` exists only after the container's first start.
///
/// # Errors
/// If a file cannot be read, or `out` cannot be written.
pub fn pack_whole(layers: &[PathBuf], own: &Path, out: impl Write) -> Result<(), CopyError> {
    let own = own.exists().then_some(own);
    let all = own.into_iter().chain(layers.iter().rev().map(PathBuf::as_path));
    let root = Layered::open(all).map_err(failed(Path::new("")))?;
    let mut packer = Packer::new(out, true);
    pack_folder(&mut packer, &root, Path::new(""), 0)?;
    packer.finish().map_err(failed(Path::new("")))
}

fn pack_folder(packer: &mut Packer<impl Write>, folder: &Layered, path: &Path, depth: usize) -> Result<(), CopyError> {
    check_depth(path, depth)?;
    for name in folder.names().map_err(failed(path))? {
        let path = child(path, &name);
        let Some(found) = folder.find(&name).map_err(failed(&path))? else { continue };
        pack(packer, folder.holder(&found), &name, &path)?;
        if is_folder(&found.stat) {
            let inside = folder.enter(&name, &found).map_err(failed(&path))?;
            pack_folder(packer, &inside, &path, depth + 1)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
