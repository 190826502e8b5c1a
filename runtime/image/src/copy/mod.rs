//! Copies files between a directory tree and a tar archive, as `docker cp` does. The tree may be in use by a container.
//!
//! All paths are resolved by `confined`, so that no path or symbolic link can leave the tree.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, OFlags, Stat, statat};

use crate::confined::{self, Located};
use crate::tarball::compression::decoder;
use crate::tarball::pack::{Found, Packer, look, names, open};
use crate::tarball::tree::{Tree, TreeError};
use crate::tarball::{Kind, Member, TarError, each_member, parts};

/// Maximum depth of nested folders.
const DEPTH_MAX: usize = 256;

/// The components of a path.
type PathParts = Vec<Vec<u8>>;

/// Reasons why files cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("no such file or directory: {0}")]
    NotFound(String),
    #[error("not a directory: {0}")]
    NotFolder(String),
    #[error("cannot copy a directory to a file: {0}")]
    FolderToFile(String),
    #[error("cannot overwrite directory with non-directory: {0}")]
    FileOverFolder(String),
    #[error("cannot overwrite non-directory with directory: {0}")]
    FolderOverFile(String),
    #[error("neither a directory nor a regular file: {0}")]
    Special(String),
    #[error("the archive is empty")]
    Empty,
    #[error("{path}")]
    Io { path: String, source: io::Error },
    #[error(transparent)]
    Tree(#[from] TreeError),
}

impl From<TarError> for CopyError {
    fn from(error: TarError) -> Self {
        Self::Tree(error.into())
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> CopyError {
    move |source| CopyError::Io { path: path.display().to_string(), source }
}

fn looked(path: &str) -> impl Fn(io::Error) -> CopyError {
    move |source| match source.kind() {
        io::ErrorKind::NotFound => CopyError::NotFound(path.to_owned()),
        io::ErrorKind::NotADirectory => CopyError::NotFolder(path.to_owned()),
        _ => CopyError::Io { path: path.to_owned(), source },
    }
}

/// Opens the root of a tree, which may be a symbolic link.
fn open_root(root: &Path) -> Result<OwnedFd, CopyError> {
    confined::enter(CWD, root.join(".").as_os_str().as_bytes()).map_err(|errno| failed(root)(errno.into()))
}

fn find(root: &OwnedFd, path: &str, follows: bool) -> io::Result<Located> {
    Ok(Located::find(root, path.as_bytes(), follows)?)
}

/// Returns the last component of a path, or `None` if the path means the content of a folder (`dir/.`, `/`).
fn last_name(path: &str) -> Option<&str> {
    let trimmed = path.trim_end_matches('/');
    let name = trimmed.rsplit('/').next().unwrap_or("");
    (!matches!(name, "" | "." | "..")).then_some(name)
}

/// Writes an archive of the file or folder at `path` below `root`. Its entries begin with the last component of the
/// path, or with `.` if the path means the content of a folder. A symbolic link is copied as a link, unless `follows`
/// is set.
///
/// # Errors
/// If the file or folder does not exist, if a part of it cannot be read, or if `out` cannot be written.
pub fn pack_files(root: &Path, path: &str, follows: bool, out: impl Write) -> Result<(), CopyError> {
    let tree = open_root(root)?;
    let name = last_name(path);
    // With a slash or a dot at the end, the path means a folder. In this case, the last component may be a symbolic
    // link to the folder.
    let found = find(&tree, path, follows || path.ends_with('/') || name.is_none()).map_err(looked(path))?;
    let stat = found.stat;
    if path.ends_with('/') && FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
        return Err(CopyError::NotFolder(path.to_owned()));
    }
    let mut packing = Packing(Packer::new(out, false));
    packing.entry(&found.to_pack(), &stat, Path::new(name.unwrap_or(".")), 0)?;
    packing.0.finish().map_err(failed(Path::new(path)))
}

struct Packing<W: Write>(Packer<W>);

impl<W: Write> Packing<W> {
    fn entry(&mut self, found: &Found<'_>, stat: &Stat, path: &Path, depth: usize) -> Result<(), CopyError> {
        let failed = failed(path);
        if depth > DEPTH_MAX {
            return Err(failed(io::Error::other(format!("folders are nested more than {DEPTH_MAX} deep"))));
        }
        self.0.entry(found, stat, path).map_err(&failed)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            return Ok(());
        }
        match found {
            Found::Open(folder) => self.folder(folder, path, depth),
            Found::In(parent, name) => {
                self.folder(&open(parent, name, OFlags::DIRECTORY).map_err(&failed)?, path, depth)
            }
        }
    }

    fn folder(&mut self, folder: &OwnedFd, path: &Path, depth: usize) -> Result<(), CopyError> {
        for name in names(folder).map_err(failed(path))? {
            let path = path.join(OsStr::from_bytes(name.to_bytes()));
            // The container's processes may have removed the file in the meantime.
            if let Some(stat) = look(folder, &name).map_err(failed(&path))? {
                self.entry(&Found::In(folder, &name), &stat, &path, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// Destination for the files of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// Root of the directory tree.
    pub root: &'a Path,
    /// Path below the root.
    pub path: &'a str,
    /// If true, the archive is unpacked into an existing folder. Otherwise, it contains one file or folder, as written
    /// by [`pack_files`]. If `path` does not exist yet, its last component becomes the name of this file or folder.
    pub is_whole: bool,
    /// Owner and group of all unpacked files. `None` keeps those in the archive.
    pub owner: Option<(u32, u32)>,
    /// Whether a file may replace a folder with all its content, and a folder may replace a file.
    pub replaces_folders: bool,
}

/// Unpacks an archive, which may be compressed.
///
/// # Errors
///
/// If the kind of the destination does not match the archive, if an entry would leave the destination, or if a file
/// cannot be written.
pub fn unpack_files(to: Destination<'_>, archive: impl Read) -> Result<(), CopyError> {
    // The root may be a symbolic link. The added `.` makes the kernel follow it.
    let mut tree = Tree::open(&to.root.join("."))?;
    let root = open_root(to.root)?;
    let whole = to.is_whole.then(|| folder_there(&root, to.path)).transpose()?;
    let mut place: Option<Target> = whole.map(|()| Target { above: owned(to.path), renames: None, is_made: false });
    let mut times: Vec<(PathParts, (i64, i64))> = Vec::new();
    let archive = decoder(archive).map_err(failed(Path::new(to.path)))?;
    each_member(archive, |member, content| {
        let place = match &mut place {
            Some(place) => place,
            none => none.insert(Target::of(&root, to.path, member)?),
        };
        let Some(path) = place.of_member(&member.path)? else { return Ok(()) };
        let path: Vec<&[u8]> = path.iter().map(Vec::as_slice).collect();
        let Some((name, parent)) = path.split_last() else { return Ok(()) };
        let mut member = member.clone();
        if let Some((uid, gid)) = to.owner {
            (member.uid, member.gid) = (uid, gid);
        }
        let parent = tree.directory(parent)?;
        if !to.replaces_folders {
            check_kind(&parent, name, &member)?;
        }
        match member.kind {
            Kind::File => tree.file(&parent, name, &member, |file| io::copy(content, &mut &*file))?,
            Kind::Directory => {
                tree.folder(&parent, name, &member)?;
                times.push((path.iter().map(|part| part.to_vec()).collect(), member.modified));
            }
            Kind::Symlink => tree.symlink(&parent, name, &member)?,
            Kind::HardLink => {
                let target = place.of_member(&member.link)?.unwrap_or_default();
                let target: Vec<&[u8]> = target.iter().map(Vec::as_slice).collect();
                tree.hard_link(&parent, name, &member, &target)?;
            }
            Kind::CharDevice => tree.node(&parent, name, &member, FileType::CharacterDevice)?,
            Kind::BlockDevice => tree.node(&parent, name, &member, FileType::BlockDevice)?,
            Kind::Fifo => tree.node(&parent, name, &member, FileType::Fifo)?,
        }
        Ok::<(), CopyError>(())
    })?;
    for (path, modified) in times.iter().rev() {
        tree.set_time(&path.iter().map(Vec::as_slice).collect::<Vec<_>>(), *modified)?;
    }
    if place.is_some() { Ok(()) } else { Err(CopyError::Empty) }
}

/// Checks that an entry does not replace a folder by something else, or the other way round.
fn check_kind(parent: &OwnedFd, name: &[u8], member: &Member) -> Result<(), CopyError> {
    let Ok(stat) = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) else { return Ok(()) };
    let is_folder = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    let path = || String::from_utf8_lossy(name).into_owned();
    match (is_folder, member.kind == Kind::Directory) {
        (true, false) => Err(CopyError::FileOverFolder(path())),
        (false, true) => Err(CopyError::FolderOverFile(path())),
        _ => Ok(()),
    }
}

fn folder_there(root: &OwnedFd, path: &str) -> Result<(), CopyError> {
    confined::folder_in(root, path.as_bytes()).map(drop).map_err(|errno| looked(path)(errno.into()))
}

fn owned(path: &str) -> PathParts {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).map(|part| part.as_bytes().to_vec()).collect()
}

/// Target of the entries in an archive.
struct Target {
    above: PathParts,
    /// New name that replaces the first component of each entry.
    renames: Option<Vec<u8>>,
    /// The target folder does not exist yet.
    is_made: bool,
}

impl Target {
    /// Applies Docker's rules for the destination, based on the archive's first entry.
    fn of(root: &OwnedFd, path: &str, first: &Member) -> Result<Self, CopyError> {
        let is_folder = first.kind == Kind::Directory;
        let is_content = parts(&first.path)?.is_empty();
        match find(root, path, true) {
            Ok(found) => {
                match FileType::from_raw_mode(found.stat.st_mode) {
                    FileType::Directory => return Ok(Self { above: owned(path), renames: None, is_made: false }),
                    FileType::RegularFile => {}
                    // Do not replace a device or socket with a regular file.
                    _ => return Err(CopyError::Special(path.to_owned())),
                }
                if is_folder {
                    return Err(CopyError::FolderToFile(path.to_owned()));
                }
                // Replace the file that a symbolic link leads to, not the link.
                let real = found.path(root).map_err(failed(Path::new(path)))?;
                let mut above: PathParts = parts(&real)?.into_iter().map(<[u8]>::to_vec).collect();
                let renames = above.pop();
                Ok(Self { above, renames, is_made: false })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if path.ends_with('/') && !is_folder {
                    return Err(CopyError::NotFolder(path.to_owned()));
                }
                let mut above = owned(path);
                let name = above.pop().filter(|name| name != b"..").ok_or_else(|| looked(path)(error))?;
                let parent = String::from_utf8_lossy(&above.join(&b'/')).into_owned();
                folder_there(root, &format!("/{parent}"))?;
                if is_content {
                    // The archive has the content of a folder, but not the folder's own name. There is no name to
                    // replace, so put the entries into a new folder.
                    above.push(name);
                    return Ok(Self { above, renames: None, is_made: true });
                }
                Ok(Self { above, renames: Some(name), is_made: false })
            }
            Err(error) => Err(looked(path)(error)),
        }
    }

    /// Returns the target path of an entry, or `None` if the entry is the destination folder itself, which already
    /// exists.
    fn of_member(&self, path: &[u8]) -> Result<Option<PathParts>, CopyError> {
        let mut parts: PathParts = parts(path)?.into_iter().map(<[u8]>::to_vec).collect();
        if let (Some(name), Some(first)) = (&self.renames, parts.first_mut()) {
            first.clone_from(name);
        }
        let is_there = parts.is_empty() && !self.is_made;
        Ok((!is_there).then(|| self.above.iter().cloned().chain(parts).collect()))
    }
}

#[cfg(test)]
mod tests;
