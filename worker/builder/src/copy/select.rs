//! Finds the files that a source of `COPY` or a mount names, and computes the digest of their content.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rswarm_client::now_ns;
use rswarm_dockerfile::{Patterns, has_wildcards, matches_name};
use rswarm_image::{Digest, Hasher, Kind, Member, Merged, MergedFile};
use rswarm_types::sort::SortExt;
use tokio_util::sync::CancellationToken;

use crate::context::clean;
use crate::failure::{Failure, Result};
use crate::key::Key;
use crate::limits::{DIGESTS_MAX, FILE_CLOCK_TICK_MAX, PIECE_BYTES};

/// The files that one source names.
pub struct Selection {
    pub files: Merged,
    pub matches: Vec<Match>,
    /// With `--parents`, the number of leading path components that are left out.
    skipped_parents: Option<usize>,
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

/// Receives an entry with its file. The file is `None` for a folder that is needed only as the parent of others.
pub type Visit<'a> = &'a mut dyn FnMut(Member, Option<&MergedFile<'_>>) -> io::Result<()>;

pub fn path_of(member: &Member) -> &Path {
    Path::new(OsStr::from_bytes(&member.path))
}

/// Identifies a version of a file: device, inode, size, and the times of its last modification and change.
type Version = (u64, u64, i64, [i64; 4]);

/// The digests of files that earlier builds have read.
#[derive(Default)]
pub struct FileDigests(Mutex<HashMap<Version, Digest>>);

/// Returns whether no later file can get the same time of change. The clock of a file system moves in ticks, and a new
/// file often gets the inode of the one that was just removed. Some file systems even count whole seconds.
fn is_unique((seconds, nanoseconds): (i64, i64), now: Duration) -> bool {
    let (Ok(seconds), Ok(nanoseconds)) = (u64::try_from(seconds), u64::try_from(nanoseconds)) else { return false };
    let changed = Duration::from_secs(seconds).saturating_add(Duration::from_nanos(nanoseconds));
    nanoseconds != 0 && now.saturating_sub(changed) > FILE_CLOCK_TICK_MAX
}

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
        let is_kept = is_unique((stat.st_ctime, nanoseconds[1]), Duration::from_nanos(now_ns()));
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
        if is_kept {
            known.insert(version, digest);
        }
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
        next.order();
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
        let skipped = pattern.split_once("/./").map_or(0, |(skipped, _)| clean(skipped).len());
        let skipped_parents = (syntax == Syntax::DeepWildcards).then_some(skipped);
        Ok(Self { files, matches, skipped_parents, excludes, ended })
    }

    /// With `--parents`, returns the path of a match below the destination.
    pub fn kept_path(&self, found: &Match) -> Option<PathBuf> {
        self.skipped_parents.map(|skipped| found.named.iter().skip(skipped).collect())
    }

    /// Returns the folders on [`Selection::kept_path`], outermost first, including a match that is a folder.
    pub fn kept_folders(&self, found: &Match) -> io::Result<Vec<Member>> {
        let Some(kept) = self.kept_path(found) else { return Ok(Vec::new()) };
        let mut folders = Vec::new();
        for (path, source) in
            kept.ancestors().zip(found.named.ancestors()).filter(|(path, _)| path.file_name().is_some())
        {
            let folder = self.files.member(&self.files.resolve(source)?)?.filter(|is| is.kind == Kind::Directory);
            folders.extend(folder.map(|folder| Member { path: path.as_os_str().as_bytes().to_vec(), ..folder }));
        }
        folders.reverse();
        Ok(folders)
    }

    /// Visits a matching file, or the content of a matching folder, without excluded files. Paths are relative to the
    /// match.
    pub fn visit(&self, found: &Match, visit: Visit<'_>) -> io::Result<()> {
        // Excluded folders above the current file. They are visited as soon as something in them is included again.
        let mut parents: Vec<Member> = Vec::new();
        let walked = self.files.walk(&found.path, &mut |path, file| {
            if self.ended.is_cancelled() {
                return Err(io::Error::other(Failure::cancelled()));
            }
            let text = path.to_string_lossy();
            if text.is_empty() && found.is_folder {
                return Ok(true);
            }
            let is_excluded = !text.is_empty() && self.excludes.excludes(&text);
            if is_excluded && !(file.kind() == Some(Kind::Directory) && self.excludes.may_include_below(&text)) {
                return Ok(false);
            }
            let Some(member) = file.member(path)? else { return Ok(false) };
            parents.retain(|parent| path.starts_with(path_of(parent)));
            if is_excluded {
                parents.push(member);
            } else {
                parents.drain(..).try_for_each(|parent| visit(parent, None))?;
                visit(member, Some(file))?;
            }
            Ok(true)
        });
        walked.map(drop)
    }

    /// Returns a digest of everything that copying or mounting the files would keep, except their times. This call
    /// blocks.
    pub fn digest(&self, known: &FileDigests, has_owners: bool) -> Result<Digest> {
        let (mut key, mut buffer) = (Key::new("files"), vec![0; PIECE_BYTES]);
        for found in &self.matches {
            key = key.with(&(&found.named, found.is_folder));
            // The first path of each file with several hard links.
            let mut links = HashMap::new();
            let mut add = |member: Member, file: Option<&MergedFile<'_>>| {
                let (uid, gid) = if has_owners { (member.uid, member.gid) } else { (0, 0) };
                let (is_parent, attributes) = (file.is_none().into(), member.xattrs.len().try_into().unwrap_or(0));
                let (major, minor) = member.device;
                let numbers = [member.kind as u32, member.mode, uid, gid, major, minor, is_parent, attributes];
                key.bytes(numbers.map(u32::to_le_bytes).as_flattened());
                key.bytes(&member.path);
                member.xattrs.iter().flat_map(|(name, value)| [name, value]).for_each(|part| key.bytes(part));
                let Some(file) = file.filter(|_| member.kind == Kind::File) else {
                    key.bytes(&member.link);
                    return Ok(());
                };
                key.bytes(known.of(file, &mut buffer)?.as_bytes());
                match file.stat.st_nlink {
                    1 => key.bytes(&member.path),
                    _ => key.bytes(links.entry((file.stat.st_dev, file.stat.st_ino)).or_insert(member.path)),
                }
                Ok(())
            };
            // A mount also shows the folder that it names.
            let own = if found.is_folder { self.files.member(&found.path)? } else { None };
            let own = own.map(|folder| Member { path: Vec::new(), ..folder });
            self.kept_folders(found)?.into_iter().chain(own).try_for_each(|folder| add(folder, None))?;
            self.visit(found, &mut add)?;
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

    #[test]
    fn the_digest_of_a_file_that_has_just_changed_is_not_remembered() {
        for (changed, now_ms, expected) in
            [((7, 1), 8_000, true), ((7, 1), 7_009, false), ((7, 1), 6_000, false), ((7, 0), 9_000, false)]
        {
            assert_eq!(is_unique(changed, Duration::from_millis(now_ms)), expected, "{changed:?} {now_ms}");
        }
    }

    #[test]
    fn the_digest_follows_the_folders_and_hard_links_that_reach_the_layer() {
        let close = |path: PathBuf| fs::set_permissions(path, fs::Permissions::from_mode(0o700)).expect("changed");
        let excludes = ["deep".to_owned(), "!deep/d.txt".to_owned()];
        for (pattern, syntax, excludes, folder) in [
            ("src", Syntax::Literal, &[][..], "src"),
            ("src/deep/d.txt", Syntax::DeepWildcards, &[], "src"),
            ("absolute/c.txt", Syntax::DeepWildcards, &[], "src"),
            ("src", Syntax::Wildcards, &excludes, "src/deep"),
        ] {
            let root = context();
            let digest = || select(root.path(), pattern, syntax, excludes)?.digest(&FileDigests::default(), false);
            let before = digest().expect("read");
            close(root.path().join(folder));
            assert_ne!(digest().expect("read"), before, "{pattern}");
        }
        let root = context();
        let digest = || select(root.path(), ".", Syntax::Wildcards, &[])?.digest(&FileDigests::default(), false);
        let (first, second) = (root.path().join("a.txt"), root.path().join("same.txt"));
        fs::copy(&first, &second).expect("copied");
        let before = digest().expect("read");
        fs::remove_file(&second).and_then(|()| fs::hard_link(&first, &second)).expect("linked");
        assert_ne!(digest().expect("read"), before);
    }
}
