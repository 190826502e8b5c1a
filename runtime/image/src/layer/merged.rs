//! Reads files from a stack of layers by path. Symbolic links are resolved as in a container, so no path leads outside.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, OFlags, Stat, major, minor, readlinkat};

use crate::layer::layered::{Found, Layered, is_folder};
use crate::limits::{DEPTH_MAX, SYMLINKS_MAX};
use crate::tarball::pack::{attributes, open};
use crate::tarball::{Kind, Member};

/// The files of a stack of layers.
pub struct Merged {
    pub(crate) root: Layered,
}

/// A file, folder or link in a stack of layers.
pub struct MergedFile<'a> {
    folder: &'a OwnedFd,
    name: &'a CStr,
    pub stat: Stat,
}

/// Receives a file with its path below the start of a walk. Returns whether to visit the content of a folder.
pub type Visit<'a> = &'a mut dyn FnMut(&Path, &MergedFile<'_>) -> io::Result<bool>;

/// The components of a resolved path. Those that are existing folders are open.
type Trail = Vec<(CString, Option<Layered>)>;

/// Splits a path into its names, including `..`.
pub(crate) fn components(path: &[u8]) -> io::Result<Vec<CString>> {
    let names = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
    names.map(|name| Ok(CString::new(name)?)).collect()
}

fn too_deep() -> io::Error {
    io::Error::other(format!("folders are nested more than {DEPTH_MAX} deep"))
}

impl Merged {
    /// Opens layers, bottom first.
    ///
    /// # Errors
    /// If a layer cannot be opened.
    pub fn open(layers: &[PathBuf]) -> io::Result<Self> {
        Ok(Self { root: Layered::open(layers.iter().rev().map(PathBuf::as_path))? })
    }

    fn last<'a>(&'a self, trail: &'a Trail) -> Option<&'a Layered> {
        trail.last().map_or(Some(&self.root), |(_, folder)| folder.as_ref())
    }

    fn follow(&self, path: &Path) -> io::Result<Trail> {
        let mut waiting = components(path.as_os_str().as_bytes())?;
        waiting.reverse();
        let (mut trail, mut links) = (Trail::new(), 0);
        while let Some(name) = waiting.pop() {
            if name.as_c_str() == c".." {
                trail.pop();
                continue;
            }
            if trail.len() >= DEPTH_MAX {
                return Err(too_deep());
            }
            let folder = self.last(&trail);
            let found = folder.map(|folder| folder.find(&name)).transpose()?.flatten();
            match folder.zip(found) {
                Some((folder, found)) if FileType::from_raw_mode(found.stat.st_mode) == FileType::Symlink => {
                    links += 1;
                    if links > SYMLINKS_MAX {
                        return Err(rustix::io::Errno::LOOP.into());
                    }
                    let target = readlinkat(folder.holder(&found), &name, Vec::new())?;
                    if target.as_bytes().starts_with(b"/") {
                        trail.clear();
                    }
                    waiting.extend(components(target.as_bytes())?.into_iter().rev());
                }
                Some((folder, found)) if is_folder(&found.stat) => {
                    let inside = folder.enter(&name, &found)?;
                    trail.push((name, Some(inside)));
                }
                _ => trail.push((name, None)),
            }
        }
        Ok(trail)
    }

    /// Returns a path without symbolic links, `..` and a leading slash. The file need not exist.
    ///
    /// # Errors
    /// If a folder cannot be read, or the links form a loop.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(self.follow(path)?.iter().map(|(name, _)| OsStr::from_bytes(name.as_bytes())).collect())
    }

    /// Returns whether a path leads to a folder.
    ///
    /// # Errors
    /// Like [`Merged::resolve`].
    pub fn is_folder(&self, path: &Path) -> io::Result<bool> {
        Ok(self.last(&self.follow(path)?).is_some())
    }

    /// Returns the sorted names in a folder, or none if the path does not lead to a folder.
    ///
    /// # Errors
    /// Like [`Merged::resolve`].
    pub fn names(&self, path: &Path) -> io::Result<Vec<OsString>> {
        let trail = self.follow(path)?;
        let Some(folder) = self.last(&trail) else { return Ok(Vec::new()) };
        let mut names = Vec::new();
        for name in folder.names()? {
            if folder.find(&name)?.is_some() {
                names.push(OsString::from_vec(name.into_bytes()));
            }
        }
        Ok(names)
    }

    /// Opens the regular file that a path leads to, if there is one.
    ///
    /// # Errors
    /// Like [`Merged::resolve`].
    pub fn open_file(&self, path: &Path) -> io::Result<Option<File>> {
        let mut opened = None;
        self.walk(&self.resolve(path)?, &mut |below, file| {
            if below.as_os_str().is_empty() && file.kind() == Some(Kind::File) {
                opened = Some(file.open()?);
            }
            Ok(false)
        })?;
        Ok(opened)
    }

    /// Describes the file at `path` like [`MergedFile::member`]. The last component of `path` is not followed.
    ///
    /// # Errors
    /// Like [`Merged::resolve`].
    pub fn member(&self, path: &Path) -> io::Result<Option<Member>> {
        let mut member = None;
        if path.file_name().is_some() {
            self.walk(path, &mut |_, file| file.member(path).map(|found| member = found).map(|()| false))?;
        }
        Ok(member)
    }

    /// Visits the file at `path`, and then everything below it in the order of names. The last component of `path` is
    /// not followed, and the root itself is not visited. Returns whether the file exists.
    ///
    /// # Errors
    /// Like [`Merged::resolve`], and the first error of `visit`.
    pub fn walk(&self, path: &Path, visit: Visit<'_>) -> io::Result<bool> {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return walk_content(&self.root, Path::new(""), 0, visit).map(|()| true);
        };
        let (trail, name) = (self.follow(parent)?, CString::new(name.as_bytes())?);
        let Some(folder) = self.last(&trail) else { return Ok(false) };
        let Some(found) = folder.find(&name)? else { return Ok(false) };
        walk_file(folder, (&name, &found), Path::new(""), trail.len(), visit).map(|()| true)
    }
}

fn walk_file(
    folder: &Layered,
    (name, found): (&CStr, &Found),
    path: &Path,
    depth: usize,
    visit: Visit<'_>,
) -> io::Result<()> {
    let file = MergedFile { folder: folder.holder(found), name, stat: found.stat };
    if visit(path, &file)? && is_folder(&found.stat) {
        walk_content(&folder.enter(name, found)?, path, depth + 1, visit)?;
    }
    Ok(())
}

fn walk_content(folder: &Layered, path: &Path, depth: usize, visit: Visit<'_>) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(too_deep());
    }
    for name in folder.names()? {
        if let Some(found) = folder.find(&name)? {
            walk_file(folder, (&name, &found), &path.join(OsStr::from_bytes(name.as_bytes())), depth, visit)?;
        }
    }
    Ok(())
}

impl MergedFile<'_> {
    /// Returns the type of the file, or `None` for a socket, which layers cannot store.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        match FileType::from_raw_mode(self.stat.st_mode) {
            FileType::RegularFile => Some(Kind::File),
            FileType::Directory => Some(Kind::Directory),
            FileType::Symlink => Some(Kind::Symlink),
            FileType::CharacterDevice => Some(Kind::CharDevice),
            FileType::BlockDevice => Some(Kind::BlockDevice),
            FileType::Fifo => Some(Kind::Fifo),
            FileType::Socket | FileType::Unknown => None,
        }
    }

    /// Opens a regular file or a folder.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn open(&self) -> io::Result<File> {
        open(self.folder, self.name, OFlags::NONBLOCK).map(File::from)
    }

    /// Returns the extended attributes that layers store.
    #[must_use]
    pub fn attributes(file: &File) -> Vec<(Vec<u8>, Vec<u8>)> {
        attributes(file, true).into_iter().map(|(name, value)| (name.into_bytes(), value)).collect()
    }

    /// Describes the file as an entry at `path`. Only a folder has its extended attributes. Returns `None` for a socket.
    ///
    /// # Errors
    /// If a folder or the target of a link cannot be read.
    pub fn member(&self, path: &Path) -> io::Result<Option<Member>> {
        let (stat, Some(kind)) = (&self.stat, self.kind()) else { return Ok(None) };
        let link = match kind {
            Kind::Symlink => readlinkat(self.folder, self.name, Vec::new())?.into_bytes(),
            _ => Vec::new(),
        };
        let xattrs = if kind == Kind::Directory { Self::attributes(&self.open()?) } else { Vec::new() };
        Ok(Some(Member { link, xattrs, ..Member::of_stat(path, kind, stat) }))
    }
}

impl Member {
    /// Returns an empty entry that belongs to root and was modified now.
    #[must_use]
    pub fn new(path: &Path, kind: Kind, mode: u32) -> Self {
        let now = jiff::Timestamp::now();
        Self {
            path: path.as_os_str().as_bytes().to_vec(),
            link: Vec::new(),
            kind,
            size: 0,
            mode,
            uid: 0,
            gid: 0,
            modified: (now.as_second(), now.subsec_nanosecond().into()),
            device: (0, 0),
            xattrs: Vec::new(),
        }
    }

    pub(crate) fn of_stat(path: &Path, kind: Kind, stat: &Stat) -> Self {
        Self {
            size: if kind == Kind::File { u64::try_from(stat.st_size).unwrap_or(0) } else { 0 },
            uid: stat.st_uid,
            gid: stat.st_gid,
            modified: (stat.st_mtime, i64::try_from(stat.st_mtime_nsec).unwrap_or(0)),
            device: (major(stat.st_rdev), minor(stat.st_rdev)),
            ..Self::new(path, kind, stat.st_mode & 0o7777)
        }
    }
}
