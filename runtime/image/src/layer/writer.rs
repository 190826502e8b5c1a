//! Writes files to a new layer as if it were mounted on top of other layers: symbolic links in the lower layers are
//! followed, and their folders are copied up with owner, mode, attributes and time.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, OsStr};
use std::io::{self, Read, Seek as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rswarm_types::errors::chain;
use rustix::fs::FileType;

use crate::layer::layered::{Found, Layered, is_folder, look, open_folder};
use crate::layer::merged::{Merged, MergedFile};
use crate::store::disk::Disk;
use crate::tarball::compression::decoder;
use crate::tarball::frame::next_header;
use crate::tarball::pack::attribute;
use crate::tarball::tree::{Tree, TreeError};
use crate::tarball::{Kind, Member, TarError, each_member, parts, printable};

const BUFFER: usize = 256 << 10;
const SET_GROUP_ID: u32 = 0o2000;

/// Writes a layer.
pub struct LayerWriter {
    tree: Tree,
    /// The new layer on top of the others.
    view: Merged,
    /// The most recently used folder, with the path by which it was requested.
    last: Option<(PathBuf, Folder)>,
    /// Modification times of folders. They are set at the end, because each new file changes the time of its folder.
    times: Vec<(PathBuf, (i64, i64))>,
    /// Times of the folders of lower layers whose own entries have not changed.
    kept_times: BTreeMap<PathBuf, (i64, i64)>,
    disk: Disk,
    buffer: Vec<u8>,
    /// Owner of missing parent folders and of the entries of archives. `None` means root, and the archive's owners.
    pub owner: Option<(u32, u32)>,
}

/// A folder that exists in the new layer.
struct Folder {
    /// Path without symbolic links.
    path: PathBuf,
    /// `None` for the root.
    layers: Option<Layered>,
}

fn failed(error: TreeError) -> io::Error {
    io::Error::other(chain(&error))
}

fn conflict(text: &str, path: &Path) -> io::Error {
    io::Error::other(format!("{text}: /{}", printable(path.as_os_str().as_bytes())))
}

fn path_of(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn names_of(path: &Path) -> Vec<&[u8]> {
    path.iter().map(OsStr::as_bytes).collect()
}

fn folder_attributes(parent: &Layered, name: &CStr, found: &Found) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    Ok(MergedFile::attributes(&open_folder(parent.holder(found), name)?.into()))
}

/// Gives a folder of the new layer the access control lists of the folder that it covers, as overlayfs does.
fn copy_acls(lower: &OwnedFd, parent: &OwnedFd, name: &CStr, mode: u32) -> io::Result<()> {
    let new = open_folder(parent, name)?;
    for acl in ["system.posix_acl_access", "system.posix_acl_default"] {
        match attribute(lower, acl) {
            Some(value) => rustix::fs::fsetxattr(&new, acl, &value, rustix::fs::XattrFlags::empty())?,
            // The new folder may have inherited one from its parent.
            None if attribute(&new, acl).is_some() => rustix::fs::fremovexattr(&new, acl)?,
            None => {}
        }
    }
    Ok(rustix::fs::fchmod(&new, rustix::fs::Mode::from_raw_mode(mode))?)
}

/// Describes a folder as mkdir(2) creates it: a parent with the set-group-id bit passes on that bit and its group.
fn new_folder(parent: &Layered, path: &Path, owner: Option<(u32, u32)>) -> io::Result<Member> {
    let above = rustix::fs::fstat(parent.highest())?;
    let inherited = above.st_mode & SET_GROUP_ID;
    let (uid, gid) = owner.unwrap_or((0, if inherited == 0 { 0 } else { above.st_gid }));
    Ok(Member { uid, gid, ..Member::new(path, Kind::Directory, 0o755 | inherited) })
}

/// Returns whether a file is a tar archive, which may be compressed. Rewinds the file.
///
/// # Errors
/// If the file cannot be rewound.
pub fn is_archive(mut file: &std::fs::File) -> io::Result<bool> {
    let is_archive = decoder(file).is_ok_and(|mut tar| matches!(next_header(&mut tar), Ok(Some(_))));
    file.rewind().map(|()| is_archive)
}

impl LayerWriter {
    /// Starts a layer in the empty folder `layer`, on top of `below` (bottom first).
    ///
    /// # Errors
    /// If a folder cannot be opened.
    pub fn open(layer: &Path, below: &[PathBuf]) -> io::Result<Self> {
        Ok(Self {
            tree: Tree::open(layer).map_err(failed)?,
            view: Merged::open(&[below, &[layer.to_owned()]].concat())?,
            last: None,
            times: Vec::new(),
            kept_times: BTreeMap::new(),
            disk: Disk::of(layer),
            buffer: vec![0; BUFFER],
            owner: None,
        })
    }

    /// Returns the files of all layers, including the new one.
    #[must_use]
    pub fn view(&self) -> &Merged {
        &self.view
    }

    /// Creates a folder and its parents with mode 0755, unless they exist.
    ///
    /// # Errors
    /// If a component of the path is not a folder.
    pub fn make_folder(&mut self, path: &Path) -> io::Result<()> {
        if !self.view.is_folder(path)? {
            self.enter(path, self.owner)?;
        }
        Ok(())
    }

    /// Returns a folder after creating it in the new layer. Folders that no layer has belong to `owner`.
    fn enter(&mut self, path: &Path, owner: Option<(u32, u32)>) -> io::Result<Folder> {
        let mut folder = Folder { path: PathBuf::new(), layers: None };
        for name in &self.view.resolve(path)? {
            let parent = folder.layers.as_ref().unwrap_or(&self.view.root);
            let (path, name) = (folder.path.join(name), CString::new(name.as_bytes())?);
            let mut covered = None;
            let new = match parent.find(&name)? {
                Some(found) if !is_folder(&found.stat) => return Err(conflict("not a folder", &path)),
                Some(_) if look(parent.highest(), &name)?.is_some() => None,
                Some(found) => {
                    let lower = Member::of_stat(&path, Kind::Directory, &found.stat);
                    self.kept_times.insert(path.clone(), lower.modified);
                    covered = Some(open_folder(parent.holder(&found), &name)?);
                    Some(Member { xattrs: folder_attributes(parent, &name, &found)?, ..lower })
                }
                None => {
                    self.kept_times.remove(&folder.path);
                    Some(new_folder(parent, &path, owner)?)
                }
            };
            if let Some(member) = new {
                self.tree.folder(parent.highest(), name.as_bytes(), &member).map_err(failed)?;
                covered.map_or(Ok(()), |lower| copy_acls(&lower, parent.highest(), &name, member.mode))?;
            }
            let found = parent.find(&name)?.ok_or(io::ErrorKind::NotFound)?;
            folder = Folder { layers: Some(parent.enter(&name, &found)?), path };
        }
        Ok(folder)
    }

    /// Adds a file, as `COPY` does: a folder cannot replace a file, nor a file a folder. The target of a hard link is a
    /// path in this layer.
    ///
    /// # Errors
    /// If there is such a conflict, or the disk refuses.
    pub fn add(&mut self, member: &Member, content: &mut dyn Read) -> io::Result<()> {
        self.put(member, content, false)
    }

    /// Unpacks a tar archive, which may be compressed, to a folder. Its entries replace whatever is at their paths.
    ///
    /// # Errors
    /// If the archive is not valid, or the disk refuses.
    pub fn unpack(&mut self, archive: impl Read, folder: &Path) -> io::Result<()> {
        let inside = |path: &[u8]| -> Result<Vec<u8>, TarError> {
            Ok(folder.join(path_of(&parts(path)?.join(&b'/'))).into_os_string().into_encoded_bytes())
        };
        let mut room = self.disk.size();
        let unpacked = each_member(decoder(archive)?, |member, content| {
            // Holes never fill the disk, so nothing else would end a sparse file that claims a huge size.
            let too_large = || TarError::refused(&member.path, "the archive's files are larger than the whole disk");
            room = room.checked_sub(member.size).ok_or_else(too_large)?;
            if parts(&member.path)?.is_empty() {
                return Ok(());
            }
            let link = if member.kind == Kind::HardLink { inside(&member.link)? } else { member.link.clone() };
            let (uid, gid) = self.owner.unwrap_or((member.uid, member.gid));
            let member = Member { path: inside(&member.path)?, link, uid, gid, ..member.clone() };
            self.put(&member, content, true).map_err(TarError::Read)
        });
        unpacked.map_err(|error| match error {
            TarError::Read(error) => error,
            other => io::Error::other(other.to_string()),
        })
    }

    fn put(&mut self, member: &Member, content: &mut dyn Read, is_unpacked: bool) -> io::Result<()> {
        let path = path_of(&member.path);
        let Some((above, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
        self.tree.count(&member.path).map_err(failed)?;
        let folder = match self.last.take() {
            Some((known, folder)) if known == above => folder,
            // As in Docker, the folders that an archive does not list belong to root.
            _ => self.enter(above, self.owner.filter(|_| !is_unpacked))?,
        };
        let layers = folder.layers.as_ref().unwrap_or(&self.view.root);
        let (real, name) = (folder.path.join(name), name.as_bytes());
        let c_name = CString::new(name)?;
        let found = layers.find(&c_name)?;
        let existing = found.as_ref().map(|found| FileType::from_raw_mode(found.stat.st_mode));
        match (existing.filter(|_| !is_unpacked), member.kind) {
            (None, _) | (Some(FileType::Directory), Kind::Directory) => {}
            // The link stays, and the folder's content goes to its target.
            (Some(FileType::Symlink), Kind::Directory) if self.view.is_folder(&real)? => return Ok(()),
            (Some(_), Kind::Directory) => return Err(conflict("cannot replace a file with a folder", &real)),
            (Some(FileType::Directory), _) => return Err(conflict("cannot replace a folder with a file", &real)),
            (Some(_), _) => {}
        }
        let merged = found.filter(|found| is_folder(&found.stat) && member.kind == Kind::Directory);
        if merged.is_none() {
            self.kept_times.remove(&folder.path);
        }
        let (tree, parent) = (&mut self.tree, layers.highest());
        let written = match member.kind {
            Kind::File => {
                let (disk, buffer) = (&mut self.disk, &mut self.buffer);
                tree.file(parent, name, member, |file| disk.copy(content, file, member.size, buffer))
            }
            Kind::Directory => {
                self.times.push((real, member.modified));
                let covered = merged.as_ref().map(|found| open_folder(layers.holder(found), &c_name)).transpose()?;
                let kept = merged.map(|found| folder_attributes(layers, &c_name, &found)).transpose()?;
                let xattrs = [kept.unwrap_or_default(), member.xattrs.clone()].concat();
                tree.folder(parent, name, &Member { xattrs, ..member.clone() }).map_err(failed)?;
                covered.map_or(Ok(()), |lower| copy_acls(&lower, parent, &c_name, member.mode))?;
                Ok(())
            }
            Kind::Symlink => tree.symlink(parent, name, member),
            Kind::HardLink => {
                let target = path_of(&member.link);
                let above = self.view.resolve(target.parent().unwrap_or(target))?;
                tree.hard_link(parent, name, member, &names_of(&above.join(target.file_name().unwrap_or_default())))
            }
            Kind::CharDevice => tree.node(parent, name, member, FileType::CharacterDevice),
            Kind::BlockDevice => tree.node(parent, name, member, FileType::BlockDevice),
            Kind::Fifo => tree.node(parent, name, member, FileType::Fifo),
        };
        self.last = Some((above.to_owned(), folder));
        written.map_err(failed)
    }

    /// Completes the layer.
    ///
    /// # Errors
    /// If the time of a folder cannot be set.
    pub fn finish(self) -> io::Result<()> {
        let mut times = self.kept_times.into_iter().chain(self.times);
        times.try_for_each(|(path, modified)| self.tree.set_time(&names_of(&path), modified)).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sparse_file_that_is_larger_than_the_disk_is_refused_before_it_is_read() {
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_pax_extensions([("GNU.sparse.size", &b"9000000000000000000"[..])]).unwrap();
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        archive.append_data(&mut header, "holes", io::empty()).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let mut writer = LayerWriter::open(folder.path(), &[]).unwrap();
        let error = writer.unpack(&archive.into_inner().unwrap()[..], Path::new("")).unwrap_err();
        assert!(error.to_string().contains("larger than the whole disk"), "{error}");
    }

    #[test]
    fn a_folder_keeps_its_access_control_lists_and_inherits_none() {
        const ACL: &str = "system.posix_acl_default";
        let root = tempfile::tempdir().unwrap();
        let [below, layer] = ["below", "layer"].map(|name| root.path().join(name));
        [&below.join("data/sub"), &layer].into_iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        // The version, and the entries for the owner, the group and others.
        let acl: Vec<u8> = [2, 0x7_0001, !0, 0x5_0004, !0, 0x20, !0].into_iter().flat_map(u32::to_le_bytes).collect();
        rustix::fs::setxattr(below.join("data"), ACL, &acl, rustix::fs::XattrFlags::empty()).unwrap();
        LayerWriter::open(&layer, &[below]).unwrap().make_folder(Path::new("data/sub/new")).unwrap();
        let found = ["data", "data/sub"].map(|path| attribute(&std::fs::File::open(layer.join(path)).unwrap(), ACL));
        assert_eq!(found, [Some(acl), None]);
    }
}
