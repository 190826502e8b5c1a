//! Writes the files of a `COPY` or `ADD` instruction to a new layer.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rswarm_dockerfile::Copy;
use rswarm_image::{Kind, LayerWriter, Member, MergedFile, is_archive};

use super::select::{Match, Selection, path_of};
use crate::failure::{Failure, Result};

/// One source of an instruction, with its files.
pub struct Input {
    pub selection: Selection,
    /// Whether the files keep their owners. Otherwise they belong to root.
    pub has_owners: bool,
    pub unpacks: bool,
}

struct Writing<'a> {
    writer: &'a mut LayerWriter,
    copy: &'a Copy,
    owner: Option<(u32, u32)>,
    /// Where each file with several hard links was copied to, by its device and inode.
    links: HashMap<(u64, u64), Vec<u8>>,
}

impl Input {
    /// Opens a match if it is an archive that is unpacked.
    pub fn archive(&self, found: &Match) -> io::Result<Option<File>> {
        let file = if self.unpacks && !found.is_folder { self.selection.files.open_file(&found.path)? } else { None };
        match file {
            Some(file) if is_archive(&file)? => Ok(Some(file)),
            _ => Ok(None),
        }
    }
}

/// Copies files as `copy` says. `owner` is its resolved `--chown`. Returns the number of files that were copied to the
/// destination itself, each replacing the one before. This call blocks.
pub fn write(writer: &mut LayerWriter, copy: &Copy, owner: Option<(u32, u32)>, inputs: &[Input]) -> Result<usize> {
    writer.owner = owner;
    let destination = Path::new(&copy.destination);
    let (mut is_folder, mut at_destination) = (copy.destination.ends_with('/') || copy.keeps_parents, 0);
    let mut writing = Writing { writer, copy, owner, links: HashMap::new() };
    for input in inputs {
        for found in &input.selection.matches {
            // An earlier source may have created the folder.
            is_folder = is_folder || writing.writer.view().is_folder(destination)?;
            writing.links.clear();
            match (input.archive(found)?, input.selection.kept_path(found)) {
                (Some(archive), _) => {
                    let failed = |error| Failure::new(format!("cannot unpack {}: {error}", found.named.display()));
                    writing.writer.make_folder(destination)?;
                    writing.writer.unpack(archive, destination).map_err(failed)?;
                }
                (_, Some(kept)) => writing.with_parents(input, found, &destination.join(kept))?,
                _ if found.is_folder => writing.tree(input, found, destination)?,
                _ if is_folder => {
                    writing.tree(input, found, &destination.join(found.named.file_name().unwrap_or_default()))?
                }
                _ => {
                    writing.tree(input, found, destination)?;
                    at_destination += 1;
                }
            }
        }
    }
    Ok(at_destination)
}

impl Writing<'_> {
    /// Copies a file to `target`, or the content of a folder into `target`.
    fn tree(&mut self, input: &Input, found: &Match, target: &Path) -> io::Result<()> {
        let target = self.writer.view().resolve(target)?;
        if found.is_folder {
            self.writer.make_folder(&target)?;
        }
        input.selection.visit(found, &mut |member, file| {
            let path = if found.is_folder { target.join(path_of(&member)) } else { target.clone() };
            // A parent of copied files stays as it is, if it exists.
            if file.is_none() && self.writer.view().is_folder(&path)? {
                return Ok(());
            }
            self.add(input, member, file, &path)
        })
    }

    /// Copies a match to `target`, together with those of its parent folders that do not exist there.
    fn with_parents(&mut self, input: &Input, found: &Match, target: &Path) -> io::Result<()> {
        for folder in input.selection.kept_folders(found)? {
            let path = Path::new(&self.copy.destination).join(path_of(&folder));
            if path == target || !self.writer.view().is_folder(&path)? {
                self.add(input, folder, None, &path)?;
            }
        }
        self.tree(input, found, target)
    }

    fn add(&mut self, input: &Input, member: Member, file: Option<&MergedFile<'_>>, path: &Path) -> io::Result<()> {
        let mut member = Member { path: path.as_os_str().as_bytes().to_vec(), ..member };
        (member.uid, member.gid) =
            self.owner.unwrap_or(if input.has_owners { (member.uid, member.gid) } else { (0, 0) });
        if let Some(mode) = &self.copy.mode {
            member.mode = mode.apply(member.mode, member.kind == Kind::Directory);
        }
        let Some(file) = file.filter(|_| member.kind == Kind::File) else {
            return self.writer.add(&member, &mut io::empty());
        };
        if file.stat.st_nlink > 1 {
            match self.links.entry((file.stat.st_dev, file.stat.st_ino)) {
                Entry::Occupied(first) => {
                    let link = Member { kind: Kind::HardLink, link: first.get().clone(), ..member };
                    return self.writer.add(&link, &mut io::empty());
                }
                Entry::Vacant(free) => drop(free.insert(member.path.clone())),
            }
        }
        let mut content = file.open()?;
        member.xattrs = MergedFile::attributes(&content);
        self.writer.add(&member, &mut content)
    }
}
