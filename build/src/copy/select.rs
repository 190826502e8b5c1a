//! Finds the files that a source of `COPY` or a mount names, and computes the digest of their content.

use std::collections::HashMap;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rswarm_dockerfile::{Patterns, has_wildcards, matches_name};
use rswarm_image::{Digest, Hasher, Kind, Merged, MergedFile};
use tokio_util::sync::CancellationToken;

use crate::context::clean;
use crate::failure::{Failure, Result};
use crate::key::Key;
use crate::limits::{DIGESTS_MAX, PIECE_BYTES};

/// The files that one source names.
pub struct Selection {
    pub files: Merged,
    pub matches: Vec<Match>,
    excludes: Patterns,
    ended: CancellationToken,
}

/// A file or folder that matches a source.
pub struct Match {
    /// The path as the source spells it, with wildcards filled in.
    pub named: PathBuf,
    /// The path with all symbolic links resolved.
    pub path: PathBuf,
    pub is_folder: bool,
}

/// Identifies a version of a file: device, inode, size, and the times of its last modification and change.
type Version = (u64, u64, i64, [i64; 4]);

/// The digests of files that earlier builds have read.
#[derive(Default)]
pub struct FileDigests(Mutex<HashMap<Version, Digest>>);

impl FileDigests {
    /// Returns the digest of a regular file's content and extended attributes.
    fn of(&self, file: &MergedFile<'_>, buffer: &mut [u8]) -> io::Result<Digest> {
        let stat = &file.stat;
        let nanoseconds = [stat.st_mtime_nsec, stat.st_ctime_nsec].map(|ns| i64::try_from(ns).unwrap_or(0));
        let version =
            (stat.st_dev, stat.st_ino, stat.st_size, [stat.st_mtime, stat.st_ctime, nanoseconds[0], nanoseconds[1]]);
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(digest) = known().get(&version) {
            return Ok(*digest);
        }
        let (mut opened, mut content) = (file.open()?, Hasher::default());
        while let length @ 1.. = io::Read::read(&mut opened, buffer)? {
            content.update(&buffer[..length]);
        }
        let digest = match MergedFile::attributes(&opened) {
            attributes if attributes.is_empty() => content.finish(),
            attributes => Key::new("attributes").with(&(content.finish(), attributes)).finish(),
        };
        let mut known = known();
        if known.len() >= DIGESTS_MAX {
            *known = HashMap::new();
        }
        known.insert(version, digest);
        Ok(digest)
    }
}

/// Returns the paths that match a pattern with wildcards. With `is_deep`, `**` matches any number of folders.
fn expand(files: &Merged, parts: &[&str], is_deep: bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = vec![PathBuf::new()];
    for part in parts {
        let mut next = Vec::new();
        for path in paths {
            if is_deep && *part == "**" {
                files.walk(&files.resolve(&path)?, &mut |below, file| {
                    next.extend((file.kind() == Some(Kind::Directory)).then(|| path.join(below)));
                    Ok(true)
                })?;
                next.push(path);
            } else {
                let names = files.names(&path)?.into_iter().filter(|name| matches_name(part, &name.to_string_lossy()));
                next.extend(names.map(|name| path.join(name)));
            }
        }
        next.sort();
        next.dedup();
        paths = next;
    }
    Ok(paths)
}

/// How the path of a source is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    Literal,
    Wildcards,
    /// Wildcards including `**`, for `--parents`.
    DeepWildcards,
}

impl Selection {
    /// Finds the files of `folders` (layers, bottom first) that `pattern` names. This call blocks.
    pub fn find(
        folders: &[PathBuf],
        (pattern, syntax): (&str, Syntax),
        excludes: &[String],
        ended: CancellationToken,
    ) -> Result<Self> {
        let (files, parts, excludes) = (Merged::open(folders)?, clean(pattern), Patterns::new(excludes)?);
        let is_pattern = syntax != Syntax::Literal && has_wildcards(pattern);
        let paths = if is_pattern {
            expand(&files, &parts, syntax == Syntax::DeepWildcards)?
        } else {
            vec![parts.iter().collect()]
        };
        let mut matches = Vec::new();
        for named in paths {
            let path = files.resolve(&named)?;
            let is_folder = files.is_folder(&path)?;
            if !is_folder && !files.walk(&path, &mut |_, _| Ok(false))? {
                if is_pattern {
                    continue;
                }
                // Scripts look for BuildKit's wording.
                return Err(Failure::new(format!("\"/{}\": not found", parts.join("/"))));
            }
            if is_folder || !excludes.excludes(&named.file_name().unwrap_or_default().to_string_lossy()) {
                matches.push(Match { named, path, is_folder });
            }
        }
        Ok(Self { files, matches, excludes, ended })
    }

    /// Visits a matching file, or the content of a matching folder, without excluded files. Paths are relative to the
    /// match.
    pub fn visit(
        &self,
        found: &Match,
        visit: &mut dyn FnMut(&Path, &MergedFile<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let walked = self.files.walk(&found.path, &mut |path, file| {
            if self.ended.is_cancelled() {
                return Err(io::Error::other(Failure::cancelled()));
            }
            let text = path.to_string_lossy();
            if text.is_empty() && found.is_folder {
                return Ok(true);
            }
            let is_folder = file.kind() == Some(Kind::Directory);
            if !text.is_empty() && self.excludes.excludes(&text) {
                return Ok(is_folder && self.excludes.may_include_below(&text));
            }
            visit(path, file).map(|()| true)
        });
        walked.map(drop)
    }

    /// Returns a digest of everything that copying the files would keep, except their times. This call blocks.
    pub fn digest(&self, known: &FileDigests, has_owners: bool) -> Result<Digest> {
        let (mut key, mut buffer) = (Key::new("files"), vec![0; PIECE_BYTES]);
        for found in &self.matches {
            key = key.with(&(&found.named, found.is_folder));
            self.visit(found, &mut |path, file| {
                let stat = &file.stat;
                let (uid, gid) = if has_owners { (stat.st_uid, stat.st_gid) } else { (0, 0) };
                key.bytes(path.as_os_str().as_bytes());
                key.bytes([stat.st_mode, uid, gid].map(u32::to_le_bytes).as_flattened());
                match file.kind() {
                    Some(Kind::File) => key.bytes(known.of(file, &mut buffer)?.as_bytes()),
                    Some(Kind::Symlink) => key.bytes(&file.member(path)?.map(|link| link.link).unwrap_or_default()),
                    _ => key.bytes(&stat.st_rdev.to_le_bytes()),
                }
                Ok(())
            })?;
        }
        Ok(key.finish())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn context() -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(root.path().join("src/deep")).expect("created");
        for file in ["a.txt", "b.log", "src/c.txt", "src/deep/d.txt"] {
            fs::write(root.path().join(file), file).expect("written");
        }
        symlink("/src", root.path().join("absolute")).expect("linked");
        symlink("../../../../../etc/passwd", root.path().join("outside")).expect("linked");
        root
    }

    fn select(root: &Path, pattern: &str, syntax: Syntax, excludes: &[String]) -> Result<Selection> {
        Selection::find(&[root.to_owned()], (pattern, syntax), excludes, CancellationToken::new())
    }

    #[test]
    fn sources_stay_inside_the_context() {
        let root = context();
        let paths = |pattern, syntax| {
            let matches = select(root.path(), pattern, syntax, &[]).map_err(|failure| failure.message)?.matches;
            Ok::<_, String>(matches.iter().map(|found| found.path.display().to_string()).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(paths("../../a.txt", Syntax::Wildcards).as_deref(), Ok("a.txt"));
        assert_eq!(paths("absolute/*.txt", Syntax::Wildcards).as_deref(), Ok("src/c.txt"));
        assert_eq!(paths("**/*.txt", Syntax::DeepWildcards).as_deref(), Ok("a.txt src/c.txt src/deep/d.txt"));
        assert_eq!(paths("*.none", Syntax::Wildcards).as_deref(), Ok(""));
        assert_eq!(paths("outside", Syntax::Wildcards), Err("\"/outside\": not found".into()));
        assert_eq!(paths("*.txt", Syntax::Literal), Err("\"/*.txt\": not found".into()));
    }

    #[test]
    fn the_digest_follows_content_and_mode_but_not_times_or_excluded_files() {
        let (root, known) = (context(), FileDigests::default());
        let digest = || select(root.path(), ".", Syntax::Wildcards, &["*.log".into()])?.digest(&known, false);
        let (first, file) = (digest(), root.path().join("src/c.txt"));
        fs::File::open(&file).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("touched");
        fs::write(root.path().join("b.log"), "other").expect("written");
        assert_eq!(digest(), first);
        fs::write(&file, "src/C.txt").expect("written");
        let second = digest();
        assert_ne!(second, first);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).expect("changed");
        assert_ne!(digest(), second);
    }
}
