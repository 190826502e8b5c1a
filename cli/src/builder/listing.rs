//! Lists the part of a context that the node asks for. Neither `..` nor a symlink leads out of the context.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rswarm_api::pb::ContextEntry;
use rswarm_api::pb::open_channel::ReadFolder;
use rswarm_dockerfile::{Patterns, has_wildcards, matches_name};
use rswarm_types::sort::SortExt;
use rustix::fs::{lgetxattr, llistxattr};

/// Maximum number of symlinks on the way to a file, as in the kernel.
const SYMLINKS_MAX: usize = 40;
/// Maximum depth of nested folders.
const DEPTH_MAX: usize = 256;
/// Maximum size of an extended attribute, and of the list of their names.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// Calls `found` for each wanted entry, in the order of their names. A folder comes before its content.
pub fn list(root: &Path, wanted: &ReadFolder, found: &mut dyn FnMut(ContextEntry) -> io::Result<()>) -> io::Result<()> {
    let selection = Selection::of(root, &wanted.paths)?;
    let is_whole = wanted.paths.is_empty() || selection.whole.contains(Path::new(""));
    let mut walk = Walk {
        root,
        selection,
        excludes: Patterns::new(&wanted.excludes).map_err(io::Error::other)?,
        found,
        excluded_parents: Vec::new(),
        hard_links: BTreeMap::new(),
        buffer: vec![0; XATTR_BYTES_MAX],
    };
    walk.folder(Path::new(""), is_whole, 0)
}

pub fn unreadable(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}

/// The wanted paths after wildcards and symlinks are resolved.
#[derive(Default)]
struct Selection {
    /// Paths that are wanted with everything below them.
    whole: BTreeSet<PathBuf>,
    /// The folders and symlinks on the way to them.
    on_the_way: BTreeSet<PathBuf>,
}

/// One name in a wanted path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Name(OsString),
    Pattern(String),
}

impl Selection {
    fn of(root: &Path, paths: &[String]) -> io::Result<Self> {
        let part = |name: &str| match has_wildcards(name) || name.contains('\\') {
            true => Part::Pattern(name.to_owned()),
            false => Part::Name(name.into()),
        };
        let parts = |path: &String| path.rsplit('/').filter(|name| !matches!(*name, "" | ".")).map(part).collect();
        // Each item has a path without symlinks, the remaining parts in reverse order, and the symlinks so far.
        let mut open: Vec<(PathBuf, Vec<Part>, usize)> =
            paths.iter().map(|path| (PathBuf::new(), parts(path), 0)).collect();
        let (mut selection, mut seen) = (Self::default(), BTreeSet::new());
        while let Some((at, mut rest, symlinks)) = open.pop() {
            if symlinks > SYMLINKS_MAX || !seen.insert((at.clone(), rest.clone())) {
                continue;
            }
            match rest.pop() {
                None => drop(selection.whole.insert(at)),
                Some(Part::Pattern(pattern)) if pattern.contains("**") => drop(selection.whole.insert(at)),
                Some(Part::Pattern(pattern)) => {
                    // A folder that cannot be read may be excluded. If not, the walk reports it.
                    for (name, _) in sorted_entries(&root.join(&at)).unwrap_or_default() {
                        if name == *pattern || matches_name(&pattern, &name.to_string_lossy()) {
                            open.push((at.clone(), [&rest[..], &[Part::Name(name)]].concat(), symlinks));
                        }
                    }
                }
                Some(Part::Name(name)) if name == ".." => {
                    open.push((at.parent().unwrap_or(&at).into(), rest, symlinks))
                }
                Some(Part::Name(name)) if name == "/" => open.push((PathBuf::new(), rest, symlinks)),
                Some(Part::Name(name)) if name == "." => open.push((at, rest, symlinks)),
                Some(Part::Name(name)) => {
                    let (path, full) = (at.join(&name), root.join(&at).join(&name));
                    let Ok(found) = full.symlink_metadata() else { continue };
                    selection.on_the_way.insert(path.clone());
                    if found.is_symlink() {
                        let target = fs::read_link(&full).map_err(unreadable(&full))?;
                        rest.extend(target.iter().rev().map(|name| Part::Name(name.into())));
                        open.push((at, rest, symlinks + 1));
                    } else if found.is_dir() {
                        open.push((path, rest, symlinks));
                    }
                }
            }
        }
        Ok(selection)
    }
}

struct Walk<'a> {
    root: &'a Path,
    selection: Selection,
    excludes: Patterns,
    found: &'a mut dyn FnMut(ContextEntry) -> io::Result<()>,
    /// Excluded folders above the current one. They are listed as soon as something in them is included again.
    excluded_parents: Vec<ContextEntry>,
    /// Files with several names, by device and inode, each with the path that was listed first.
    hard_links: BTreeMap<(u64, u64), Bytes>,
    buffer: Vec<u8>,
}

impl Walk<'_> {
    fn folder(&mut self, folder: &Path, is_whole: bool, depth: usize) -> io::Result<()> {
        let full = self.root.join(folder);
        if depth > DEPTH_MAX {
            return Err(unreadable(&full)(io::Error::other(format!("folders are nested more than {DEPTH_MAX} deep"))));
        }
        for (name, child) in sorted_entries(&full).map_err(unreadable(&full))? {
            let path = folder.join(name);
            if !is_whole && !self.selection.on_the_way.contains(&path) {
                continue;
            }
            let text = path.to_string_lossy();
            let is_excluded = self.excludes.excludes(&text);
            if is_excluded && !self.excludes.may_include_below(&text) {
                continue;
            }
            let found = match child.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                found => found.map_err(|error| unreadable(&child.path())(error))?,
            };
            let kind = found.file_type();
            let is_copyable = kind.is_file() || kind.is_symlink() || kind.is_fifo();
            if !kind.is_dir() && (is_excluded || !is_copyable) {
                continue;
            }
            let entry = self.entry(&path, &child.path(), &found)?;
            self.excluded_parents.push(entry);
            if !is_excluded {
                self.excluded_parents.drain(..).try_for_each(&mut *self.found)?;
            }
            if kind.is_dir() {
                self.folder(&path, is_whole || self.selection.whole.contains(&path), depth + 1)?;
                self.excluded_parents.pop();
            }
        }
        Ok(())
    }

    fn entry(&mut self, path: &Path, full: &Path, found: &Metadata) -> io::Result<ContextEntry> {
        let bytes = |path: &Path| Bytes::copy_from_slice(path.as_os_str().as_bytes());
        let mut link = Bytes::new();
        if found.is_symlink() {
            link = bytes(&fs::read_link(full).map_err(unreadable(full))?);
        } else if found.is_file() && found.nlink() > 1 {
            let first = self.hard_links.entry((found.dev(), found.ino()));
            first.and_modify(|first| link = first.clone()).or_insert_with(|| bytes(path));
        }
        let in_ns = |seconds: i64, ns| seconds.saturating_mul(1_000_000_000).saturating_add(ns);
        Ok(ContextEntry {
            path: bytes(path),
            mode: found.mode(),
            size: if found.is_file() { found.len() } else { 0 },
            modified_ns: in_ns(found.mtime(), found.mtime_nsec()),
            inode: found.ino(),
            changed_ns: in_ns(found.ctime(), found.ctime_nsec()),
            link,
            xattrs: self.xattrs(full),
        })
    }

    /// Returns the extended attributes that can be read, except for those that only this machine's SELinux or macOS knows.
    fn xattrs(&mut self, full: &Path) -> BTreeMap<String, Bytes> {
        let length = llistxattr(full, &mut self.buffer[..]).unwrap_or(0);
        let names = String::from_utf8_lossy(&self.buffer[..length]).into_owned();
        let attribute = |name: &str| {
            let length = lgetxattr(full, name, &mut self.buffer[..]).ok()?;
            Some((name.to_owned(), Bytes::copy_from_slice(&self.buffer[..length])))
        };
        let is_sent = |name: &&str| *name != "security.selinux" && !name.starts_with("com.apple.");
        names.split_terminator('\0').filter(is_sent).filter_map(attribute).collect()
    }
}

fn sorted_entries(folder: &Path) -> io::Result<Vec<(OsString, DirEntry)>> {
    let named = fs::read_dir(folder)?.map(|entry| entry.map(|entry| (entry.file_name(), entry)));
    let mut entries = named.collect::<io::Result<Vec<_>>>()?;
    entries.order_by(|(a, _), (b, _)| a.cmp(b));
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wanted_entries_inside_the_context_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("context");
        for file in ["../private/key", "a.c", "b.h", "d/e/f", "d/g", "private/own"] {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), file).unwrap();
        }
        let outside = dir.path().join("private");
        for (link, target) in
            [("abs", outside.to_str().unwrap()), ("d/up", "../../private"), ("loop", "loop/x"), ("to", "/d/e")]
        {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        fs::hard_link(root.join("a.c"), root.join("z.c")).unwrap();
        for (paths, excludes, expected) in [
            ("", "d abs loop to private", "a.c b.h z.c=a.c"),
            ("/", "* !d/e/f !private/none", "d d/e d/e/f"),
            ("*.c missing/x", "a.c", "z.c"),
            ("d/e", "", "d d/e d/e/f"),
            ("to", "", "d d/e d/e/f to"),
            ("d/**/f", "d/up", "d d/e d/e/f d/g"),
            ("../private/key ../../b.h", "", "b.h private"),
            ("abs/key abs/* loop", "", "abs loop"),
            ("d/up", "", "d d/up private private/own"),
        ] {
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let mut listed = Vec::new();
            list(
                &root,
                &ReadFolder { name: String::new(), paths: words(paths), excludes: words(excludes) },
                &mut |entry| {
                    let is_hard_link = entry.size > 0 && !entry.link.is_empty();
                    let shown =
                        if is_hard_link { [&entry.path[..], b"=", &entry.link].concat() } else { entry.path.into() };
                    listed.push(String::from_utf8(shown).unwrap());
                    Ok(())
                },
            )
            .unwrap();
            assert_eq!(listed.join(" "), expected, "{paths}");
        }
    }
}
