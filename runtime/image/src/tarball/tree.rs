//! Unpacks an untrusted archive to a folder.
//!
//! Parent folders are resolved within the root by `confined`, and the last component of a path is never followed. No
//! name or symbolic link can therefore lead outside the root.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, RawMode, Stat, Timespec, Timestamps, Uid, chmodat, chownat, linkat,
    makedev, mkdirat, openat, readlinkat, statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;

use crate::confined::{self, Depth};
use crate::limits::{DEPTH_MAX, LAYER_ENTRIES_MAX, SYMLINKS_MAX};
use crate::tarball::{Member, TarError, printable};

/// Attribute that hides the content of the same folder in lower layers. It is never copied from an archive.
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";

/// The archive could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The archive is not valid.
    #[error(transparent)]
    Archive(#[from] TarError),
    /// A system call failed.
    #[error("cannot {action} \"{path}\"")]
    Kernel {
        /// The operation, e.g. "create the folder".
        action: &'static str,
        /// Path within the layer.
        path: String,
        #[source]
        source: io::Error,
    },
}

/// What existed at the path of a new file.
enum Found {
    Nothing,
    /// A folder, which is kept.
    Directory,
    /// Another file, which was removed.
    Removed {
        was_whiteout: bool,
    },
}

/// The folder to which the archive is unpacked.
pub(crate) struct Tree {
    root: Rc<OwnedFd>,
    depth: Depth,
    /// The most recently used parent folder. Archives usually list all files of a folder together, so it is often
    /// needed again.
    cached: Option<(Vec<u8>, Rc<OwnedFd>)>,
    made: u64,
    skipped_xattrs: u64,
}

fn failed<'a>(action: &'static str, path: &'a [u8]) -> impl Fn(Errno) -> TreeError + 'a {
    move |errno| TreeError::Kernel { action, path: printable(path), source: errno.into() }
}

fn refused(path: &[u8], reason: &'static str) -> TreeError {
    TarError::refused(path, reason).into()
}

fn timestamps((seconds, nanoseconds): (i64, i64)) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds };
    Timestamps { last_access: time, last_modification: time }
}

pub(crate) fn is_whiteout(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

impl Tree {
    /// Opens an existing, empty folder.
    pub(crate) fn open(path: &Path) -> Result<Self, TreeError> {
        let shown = path.as_os_str().as_encoded_bytes();
        let root = confined::enter(CWD, shown).map_err(failed("open the folder", shown))?;
        let depth = Depth::below(&root).map_err(failed("find the folder", shown))?;
        Ok(Self { root: Rc::new(root), depth, cached: None, made: 0, skipped_xattrs: 0 })
    }

    /// Returns the number of skipped extended attributes, which have no meaning on this host or are not supported by
    /// the file system.
    pub(crate) fn skipped_xattrs(&self) -> u64 {
        self.skipped_xattrs
    }

    /// Counts a new file towards the limit of the layer.
    pub(crate) fn count(&mut self, path: &[u8]) -> Result<(), TreeError> {
        self.made += 1;
        if self.made > LAYER_ENTRIES_MAX {
            Err(refused(path, "the layer has more than 10,000,000 entries"))
        } else {
            Ok(())
        }
    }

    fn open_directory(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        confined::folder_in(&self.root, path)
    }

    /// Returns the folder at a path. Missing parent folders are created.
    pub(crate) fn directory(&mut self, parts: &[&[u8]]) -> Result<Rc<OwnedFd>, TreeError> {
        if parts.is_empty() {
            return Ok(Rc::clone(&self.root));
        }
        let path = parts.join(&b'/');
        if let Some((cached, fd)) = &self.cached
            && *cached == path
        {
            return Ok(Rc::clone(fd));
        }
        let opened = match self.open_directory(&path) {
            Err(Errno::NOENT | Errno::NOTDIR) => {
                self.make_directories(parts, SYMLINKS_MAX)?;
                self.open_directory(&path)
            }
            other => other,
        };
        let fd = Rc::new(opened.map_err(failed("open the folder", &path))?);
        self.check_depth(&fd, &path)?;
        self.cached = Some((path, Rc::clone(&fd)));
        Ok(fd)
    }

    /// Returns the folder at a path, if it exists.
    fn existing_directory(&self, parts: &[&[u8]]) -> Result<Option<Rc<OwnedFd>>, TreeError> {
        if parts.is_empty() {
            return Ok(Some(Rc::clone(&self.root)));
        }
        let path = parts.join(&b'/');
        match self.open_directory(&path) {
            Ok(fd) => Ok(Some(Rc::new(fd))),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(errno) => Err(failed("open the folder", &path)(errno)),
        }
    }

    /// Checks the depth of the real path, because symbolic links can make a short path deep.
    fn check_depth(&self, fd: &OwnedFd, path: &[u8]) -> Result<(), TreeError> {
        match self.depth.of(fd) {
            Ok(Some(..=DEPTH_MAX)) => Ok(()),
            Ok(None) => Err(refused(path, "its folder is outside the layer")),
            Ok(Some(_)) | Err(Errno::NAMETOOLONG) => Err(refused(path, "it is more than 256 folders deep")),
            Err(errno) => Err(failed("find the folder", path)(errno)),
        }
    }

    /// Creates all missing folders of a path. If the path contains a symbolic link to a folder that only exists in a
    /// lower layer, that folder is created in this layer too.
    fn make_directories(&mut self, parts: &[&[u8]], links_left: u32) -> Result<(), TreeError> {
        if parts.len() > DEPTH_MAX {
            return Err(refused(&parts.join(&b'/'), "it is more than 256 folders deep"));
        }
        for end in 1..=parts.len() {
            let path = parts[..end].join(&b'/');
            match self.open_directory(&path) {
                Ok(_) => continue,
                Err(Errno::NOENT | Errno::NOTDIR) => {}
                Err(errno) => return Err(failed("open the folder", &path)(errno)),
            }
            let name = parts[end - 1];
            let parent = self
                .existing_directory(&parts[..end - 1])?
                .ok_or_else(|| refused(&path, "its parent is not a folder"))?;
            self.check_depth(&parent, &path)?;
            match statat(&*parent, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => self.make_directory(&parent, name, &path, false)?,
                Err(errno) => return Err(failed("look at", &path)(errno)),
                Ok(stat) if is_whiteout(&stat) => {
                    unlinkat(&*parent, name, AtFlags::empty()).map_err(failed("replace", &path))?;
                    self.make_directory(&parent, name, &path, true)?;
                }
                Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink => {
                    if links_left == 0 {
                        return Err(refused(&path, "too many symbolic links"));
                    }
                    let target = readlinkat(&*parent, name, Vec::new()).map_err(failed("read the link", &path))?;
                    let resolved = resolve(&parts[..end - 1], target.as_bytes());
                    self.make_directories(&resolved, links_left - 1)?;
                }
                Ok(_) => return Err(refused(&path, "its parent is not a folder")),
            }
        }
        Ok(())
    }

    fn make_directory(&mut self, parent: &OwnedFd, name: &[u8], path: &[u8], opaque: bool) -> Result<(), TreeError> {
        self.count(path)?;
        mkdirat(parent, name, Mode::from_raw_mode(0o755)).map_err(failed("create the folder", path))?;
        // Set the mode explicitly, so that it does not depend on the daemon's umask.
        chmodat(parent, name, Mode::from_raw_mode(0o755), AtFlags::empty()).map_err(failed("set the mode of", path))?;
        if opaque { set_opaque(parent, name, path) } else { Ok(()) }
    }

    /// Removes an existing file at the path of a new one. An existing folder stays if the new file is a folder too.
    fn clear(&mut self, parent: &OwnedFd, name: &[u8], path: &[u8], wants_directory: bool) -> Result<Found, TreeError> {
        let stat = match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(Found::Nothing),
            other => other.map_err(failed("look at", path))?,
        };
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        if is_directory && wants_directory {
            return Ok(Found::Directory);
        }
        self.cached = None;
        if is_directory {
            remove_tree(parent, name).map_err(failed("replace the folder", path))?;
        } else {
            unlinkat(parent, name, AtFlags::empty()).map_err(failed("replace", path))?;
        }
        Ok(Found::Removed { was_whiteout: is_whiteout(&stat) })
    }

    /// Creates a file with its content.
    pub(crate) fn file(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        member: &Member,
        copy: impl FnOnce(&std::fs::File) -> io::Result<u64>,
    ) -> Result<(), TreeError> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let create = || openat(parent, name, flags, Mode::from_raw_mode(0o600));
        let opened = match create() {
            Err(Errno::EXIST) => {
                self.clear(parent, name, &member.path, false)?;
                create()
            }
            other => other,
        };
        let file = std::fs::File::from(opened.map_err(failed("create the file", &member.path))?);
        let copied = copy(&file).map_err(|source| TreeError::Kernel {
            action: "write",
            path: printable(&member.path),
            source,
        })?;
        if copied != member.size {
            return Err(refused(&member.path, "the archive ends in the middle of it"));
        }
        drop(file);
        self.dress(parent, name, member)
    }

    /// Creates a folder, or uses the existing one.
    pub(crate) fn folder(&mut self, parent: &OwnedFd, name: &[u8], member: &Member) -> Result<(), TreeError> {
        let opaque = match self.clear(parent, name, &member.path, true)? {
            Found::Directory => None,
            Found::Nothing => Some(false),
            Found::Removed { was_whiteout } => Some(was_whiteout),
        };
        if let Some(opaque) = opaque {
            mkdirat(parent, name, Mode::from_raw_mode(0o700)).map_err(failed("create the folder", &member.path))?;
            let fd = confined::enter(parent, name);
            self.check_depth(&fd.map_err(failed("open the folder", &member.path))?, &member.path)?;
            if opaque {
                set_opaque(parent, name, &member.path)?;
            }
        }
        self.dress(parent, name, member)
    }

    /// Sets the owner, mode and attributes of the layer's root folder.
    pub(crate) fn root_folder(&mut self, member: &Member) -> Result<(), TreeError> {
        let root = Rc::clone(&self.root);
        self.dress(&root, b".", member)
    }

    /// Creates a symbolic link. Any target is allowed, because links are never followed outside the root.
    pub(crate) fn symlink(&mut self, parent: &OwnedFd, name: &[u8], member: &Member) -> Result<(), TreeError> {
        self.clear(parent, name, &member.path, false)?;
        symlinkat(member.link.as_slice(), parent, name).map_err(failed("create the link", &member.path))?;
        self.dress(parent, name, member)
    }

    /// Creates a hard link to a file of this layer.
    pub(crate) fn hard_link(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        member: &Member,
        target: &[&[u8]],
    ) -> Result<(), TreeError> {
        let missing = || refused(&member.path, "it is a hard link to a file that is not in this layer");
        let (target_name, target_parent) = target.split_last().ok_or_else(missing)?;
        let target_parent = self.existing_directory(target_parent)?.ok_or_else(missing)?;
        let found = match statat(&*target_parent, *target_name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Err(missing()),
            other => other.map_err(failed("look at the target of", &member.path))?,
        };
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory || is_whiteout(&found) {
            return Err(refused(&member.path, "it is a hard link to something that is not a file"));
        }
        let here = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW);
        if here.is_ok_and(|here| (here.st_dev, here.st_ino) == (found.st_dev, found.st_ino)) {
            return Ok(());
        }
        self.clear(parent, name, &member.path, false)?;
        linkat(&*target_parent, *target_name, parent, name, AtFlags::empty()).map_err(failed("link", &member.path))
    }

    /// Creates a device file or a named pipe.
    pub(crate) fn node(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        member: &Member,
        kind: FileType,
    ) -> Result<(), TreeError> {
        self.clear(parent, name, &member.path, false)?;
        let device = makedev(member.device.0, member.device.1);
        confined::make_node(parent, name, kind, Mode::from_raw_mode(0o600), device)
            .map_err(failed("create the device", &member.path))?;
        self.dress(parent, name, member)
    }

    /// Hides a file of the lower layers. If this layer has a folder with the same name, its own content stays visible.
    pub(crate) fn whiteout(&mut self, parent: &OwnedFd, name: &[u8], path: &[u8]) -> Result<(), TreeError> {
        match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => set_opaque(parent, name, path),
            Ok(_) => Ok(()),
            Err(Errno::NOENT) => confined::make_node(parent, name, FileType::CharacterDevice, Mode::empty(), 0)
                .map_err(failed("create the whiteout", path)),
            Err(errno) => Err(failed("look at", path)(errno)),
        }
    }

    /// Hides the content of the same folder in lower layers.
    pub(crate) fn opaque(&mut self, folder: &OwnedFd, path: &[u8]) -> Result<(), TreeError> {
        set_opaque(folder, b".", path)
    }

    /// Sets the modification time of a folder, after all files in it were created.
    pub(crate) fn set_time(&self, parts: &[&[u8]], modified: (i64, i64)) -> Result<(), TreeError> {
        let path = parts.join(&b'/');
        let times = timestamps(modified);
        let Some((name, parent)) = parts.split_last() else {
            return utimensat(&*self.root, c".", &times, AtFlags::empty()).map_err(failed("set the time of", b"/"));
        };
        let Some(parent) = self.existing_directory(parent)? else { return Ok(()) };
        match utimensat(&*parent, *name, &times, AtFlags::SYMLINK_NOFOLLOW) {
            // The folder was replaced by a later entry.
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(errno) => Err(failed("set the time of", &path)(errno)),
        }
    }

    /// Sets the metadata in this order: owner, mode (because `chown` clears set-user-id), attributes (because `chown`
    /// clears capabilities), and time.
    fn dress(&mut self, parent: &OwnedFd, name: &[u8], member: &Member) -> Result<(), TreeError> {
        use crate::tarball::Kind;
        let path = &member.path;
        let (uid, gid) = (Uid::from_raw(member.uid), Gid::from_raw(member.gid));
        chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(failed("set the owner of", path))?;
        if member.kind != Kind::Symlink {
            // The file was just created by this process, so it cannot be a symbolic link.
            chmodat(parent, name, Mode::from_raw_mode(member.mode as RawMode), AtFlags::empty())
                .map_err(failed("set the mode of", path))?;
        }
        for (key, value) in &member.xattrs {
            self.set_xattr(parent, name, path, key, value)?;
        }
        if member.kind != Kind::Directory {
            utimensat(parent, name, &timestamps(member.modified), AtFlags::SYMLINK_NOFOLLOW)
                .map_err(failed("set the time of", path))?;
        }
        Ok(())
    }

    /// Sets an extended attribute if containers may have it: file capabilities and `user.*`. Attributes of overlayfs
    /// would redirect lookups, and security labels of another host have no meaning here.
    fn set_xattr(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        path: &[u8],
        key: &[u8],
        value: &[u8],
    ) -> Result<(), TreeError> {
        let is_ours = key == b"security.capability" || key.starts_with(b"user.") && !key.starts_with(b"user.overlay.");
        if !is_ours {
            self.skipped_xattrs += 1;
            return Ok(());
        }
        match confined::set_attribute(parent, name, key, value) {
            Err(Errno::NOTSUP | Errno::PERM) if key.starts_with(b"user.") => {
                self.skipped_xattrs += 1;
                Ok(())
            }
            other => other.map_err(failed("set an attribute of", path)),
        }
    }
}

fn set_opaque(parent: &OwnedFd, name: &[u8], path: &[u8]) -> Result<(), TreeError> {
    confined::set_attribute(parent, name, OPAQUE.as_bytes(), b"y").map_err(failed("make opaque", path))
}

/// Returns the target of a link in `folder`, based only on its text and never above the root.
fn resolve<'a>(folder: &[&'a [u8]], target: &'a [u8]) -> Vec<&'a [u8]> {
    let mut resolved = if target.starts_with(b"/") { Vec::new() } else { folder.to_vec() };
    for part in target.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(resolved.pop()),
            _ => resolved.push(part),
        }
    }
    resolved
}

/// Removes a folder with its content. Its depth is limited, so recursion is safe.
fn remove_tree(parent: &OwnedFd, name: &[u8]) -> Result<(), Errno> {
    match unlinkat(parent, name, AtFlags::REMOVEDIR) {
        Err(Errno::NOTEMPTY | Errno::EXIST) => {}
        other => return other,
    }
    let folder =
        openat(parent, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let names: Vec<_> = Dir::read_from(&folder)?
        .map(|entry| entry.map(|entry| entry.file_name().to_owned()))
        .collect::<Result<_, _>>()?;
    for entry in names {
        if entry.as_bytes() == b"." || entry.as_bytes() == b".." {
            continue;
        }
        match unlinkat(&folder, &entry, AtFlags::empty()) {
            Err(Errno::ISDIR | Errno::PERM) => remove_tree(&folder, entry.as_bytes())?,
            other => other?,
        }
    }
    unlinkat(parent, name, AtFlags::REMOVEDIR)
}
