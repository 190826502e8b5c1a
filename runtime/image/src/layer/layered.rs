//! Reads a stack of layers as overlayfs would show it, but without mounting it. This also works for containers that
//! were never started.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, Stat, fgetxattr, openat};

pub(crate) use crate::tarball::pack::{look, names};
use crate::tarball::tree::{OPAQUE, is_whiteout};

/// A folder of the merged file system: the folders of the individual layers, top layer first.
pub(crate) struct Layered(Vec<OwnedFd>);

/// A file that was found in the layers.
pub(crate) struct Found {
    pub stat: Stat,
    /// Index of the layer that contains the file.
    at: usize,
}

pub(crate) fn is_folder(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

pub(crate) fn open_folder(parent: &OwnedFd, name: &CStr) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?)
}

/// Returns whether a folder hides the content of the same folder in lower layers.
pub(crate) fn is_opaque(folder: &OwnedFd) -> bool {
    let mut value = [0; 1];
    matches!(fgetxattr(folder, OPAQUE, &mut value[..]), Ok(1) if value == *b"y")
}

impl Layered {
    /// Opens the layers, top layer first.
    pub fn open<'a>(layers: impl Iterator<Item = &'a Path>) -> io::Result<Self> {
        let mut folders = Vec::new();
        for layer in layers {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let folder = openat(CWD, layer, flags, Mode::empty())?;
            let hides_others = is_opaque(&folder);
            folders.push(folder);
            if hides_others {
                break;
            }
        }
        Ok(Self(folders))
    }

    /// Returns all names in all layers without duplicates, including hidden ones.
    pub fn names(&self) -> io::Result<BTreeSet<CString>> {
        let mut all = BTreeSet::new();
        for folder in &self.0 {
            all.append(&mut names(folder)?);
        }
        Ok(all)
    }

    pub fn find(&self, name: &CStr) -> io::Result<Option<Found>> {
        for (at, folder) in self.0.iter().enumerate() {
            if let Some(stat) = look(folder, name)? {
                return Ok((!is_whiteout(&stat)).then_some(Found { stat, at }));
            }
        }
        Ok(None)
    }

    /// Returns the folder in the top layer.
    pub fn highest(&self) -> &OwnedFd {
        &self.0[0]
    }

    /// Returns the folder of the layer in which a file was found.
    pub fn holder(&self, found: &Found) -> &OwnedFd {
        &self.0[found.at]
    }

    /// Opens a subfolder, together with the same folder in lower layers.
    pub fn enter(&self, name: &CStr, found: &Found) -> io::Result<Self> {
        let mut folders = Vec::new();
        for folder in &self.0[found.at..] {
            match look(folder, name)? {
                None => continue,
                Some(stat) if !is_folder(&stat) => break,
                Some(_) => {}
            }
            let inside = open_folder(folder, name)?;
            let hides_others = is_opaque(&inside);
            folders.push(inside);
            if hides_others {
                break;
            }
        }
        Ok(Self(folders))
    }
}
