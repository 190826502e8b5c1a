//! Writes the files of a `COPY` or `ADD` instruction to a new layer.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_dockerfile::Copy;
use rswarm_image::{Kind, LayerWriter, Member, MergedFile, is_archive};

use super::select::{Match, Selection};
use crate::failure::{Failure, Result};

/// One source of an instruction, with its files.
pub struct Input {
    pub selection: Selection,
    /// Whether the files keep their owners. Otherwise they belong to root.
    pub has_owners: bool,
    pub unpacks: bool,
    /// Number of leading path components that `--parents` leaves out.
    pub skipped_parents: usize,
}

struct Writing<'a> {
    writer: &'a mut LayerWriter,
    copy: &'a Copy,
    owner: Option<(u32, u32)>,
    /// Where each file with several hard links was copied to, by its device and inode.
    links: HashMap<(u64, u64), Vec<u8>>,
}

/// Copies files as `copy` says. `owner` is its resolved `--chown`. This call blocks.
pub fn write(writer: &mut LayerWriter, copy: &Copy, owner: Option<(u32, u32)>, inputs: &[Input]) -> Result<()> {
    writer.owner = owner.unwrap_or_default();
    let destination = Path::new(&copy.destination);
    let is_folder = copy.destination.ends_with('/') || copy.keeps_parents || writer.view().is_folder(destination)?;
    let count: usize = inputs.iter().map(|input| input.selection.matches.len()).sum();
    let mut writing = Writing { writer, copy, owner, links: HashMap::new() };
    for input in inputs {
        for found in &input.selection.matches {
            let archive = if input.unpacks { input.selection.files.open_file(&found.path)? } else { None };
            writing.links.clear();
            match archive {
                Some(archive) if is_archive(&archive)? => {
                    let failed = |error| Failure::new(format!("cannot unpack {}: {error}", found.named.display()));
                    writing.writer.make_folder(destination)?;
                    writing.writer.unpack(archive, destination).map_err(failed)?;
                }
                _ if copy.keeps_parents => writing.with_parents(input, found)?,
                _ if found.is_folder => writing.tree(input, found, destination)?,
                _ if is_folder => {
                    writing.tree(input, found, &destination.join(found.named.file_name().unwrap_or_default()))?
                }
                _ if count == 1 => writing.tree(input, found, destination)?,
                _ => {
                    return Err(Failure::new(format!(
                        "several files cannot be copied to the file \"{0}\": to copy them into a folder, write \"{0}/\"",
                        copy.destination
                    )));
                }
            }
        }
    }
    Ok(())
}

impl Writing<'_> {
    /// Copies a file to `target`, or the content of a folder into `target`.
    fn tree(&mut self, input: &Input, found: &Match, target: &Path) -> io::Result<()> {
        let target = self.writer.view().resolve(target)?;
        if found.is_folder {
            self.writer.make_folder(&target)?;
        }
        input.selection.visit(found, &mut |path, file| {
            let path = if found.is_folder { target.join(path) } else { target.clone() };
            self.file(input, file, &path)
        })
    }

    /// Copies a match together with its parent folders.
    fn with_parents(&mut self, input: &Input, found: &Match) -> io::Result<()> {
        let files = &input.selection.files;
        let (mut source, mut target) = (PathBuf::new(), PathBuf::from(&self.copy.destination));
        for (depth, name) in found.named.iter().enumerate() {
            source.push(name);
            if depth < input.skipped_parents {
                continue;
            }
            target.push(name);
            if files.is_folder(&source)? {
                files.walk(&files.resolve(&source)?, &mut |_, folder| {
                    self.file(input, folder, &target).map(|()| false)
                })?;
            }
        }
        self.tree(input, found, &target)
    }

    fn file(&mut self, input: &Input, file: &MergedFile<'_>, path: &Path) -> io::Result<()> {
        let Some(mut member) = file.member(path)? else { return Ok(()) };
        (member.uid, member.gid) =
            self.owner.unwrap_or(if input.has_owners { (member.uid, member.gid) } else { (0, 0) });
        if let Some(mode) = &self.copy.mode {
            member.mode = mode.apply(member.mode, member.kind == Kind::Directory);
        }
        if member.kind != Kind::File {
            return self.writer.add(&member, &mut io::empty());
        }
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
