//! The mounted paths of a source: those that an earlier deploy has recorded, and those that a browser has uploaded.

use std::io;
use std::path::{Path, PathBuf};

use rswarm_types::source::{HIDDEN, StackSource, hidden};

use super::{KINDS, key, missing};
use crate::{Found, Stack};

/// The files of a source that services may mount. Files from the history do not qualify, because they lack secrets,
/// comments and unused variables.
pub struct Uploads {
    pub names: Vec<String>,
    /// Returns the archive of these files and empty folders. A single file has an empty path.
    pub pack: Packer,
}

type Packer = fn(&[(PathBuf, &[u8])], &[PathBuf]) -> io::Result<Vec<u8>>;

impl Uploads {
    pub(super) const NONE: Self = Self { names: Vec::new(), pack: |_, _| Err(missing()) };

    pub(super) fn look(&self, source: &StackSource, path: &Path) -> io::Result<Found> {
        match &self.below(source, path)[..] {
            [] => {}
            [(rest, _)] if rest.as_os_str().is_empty() => return Ok(Found::File),
            _ => return Ok(Found::Folder),
        }
        let name = key(source, path);
        let recorded = source.mounted.get(&name).map(String::as_str);
        if let Some((kind, _)) = KINDS.iter().find(|(_, word)| Some(*word) == recorded) {
            return Ok(*kind);
        }
        // A forgotten `nginx.conf` must not become an empty volume, which would hide the file in all later deploys.
        let is_file = path.extension().is_some() || name.ends_with(".env") || name.ends_with("file");
        let has_content = source.files.keys().any(|file| Path::new(file).starts_with(&name));
        // Only the home knows what is in its own folder.
        if source.is_at_home || is_file || has_content { Err(missing()) } else { Ok(Found::Nothing) }
    }

    pub(super) fn archive(&self, source: &StackSource, path: &Path, folders: &[PathBuf]) -> io::Result<Vec<u8>> {
        let files = self.below(source, path);
        if files.is_empty() && source.packed.contains(&key(source, path)) {
            return Ok(hidden(&[]).into_bytes());
        }
        if files.is_empty() && folders.is_empty() {
            return Err(missing());
        }
        if files.iter().any(|(_, content)| String::from_utf8_lossy(content).contains(HIDDEN)) {
            return Err(io::Error::other(format!("it needs the value behind {HIDDEN}…)")));
        }
        (self.pack)(&files, folders)
    }

    /// Names the uploads that have no effect, and those that remove other files.
    pub(super) fn warnings(&self, source: &StackSource, stack: &Stack) -> Vec<String> {
        let mut all = Vec::new();
        for path in &source.packed {
            if self.below(source, Path::new(path)).iter().any(|(rest, _)| !rest.as_os_str().is_empty()) {
                all.push(format!("warning: the uploaded files replace the whole folder ./{path}"));
            }
        }
        for mount in stack.services.iter().flat_map(|spec| &spec.task.container.mounts) {
            let path = &mount.bind.project_path;
            if source.is_at_home && !path.is_empty() && !self.below(source, Path::new(path)).is_empty() {
                all.push(format!("warning: {path} is {} on the stack's home; uploads do not reach it", mount.source));
            }
        }
        all
    }

    /// Returns the uploads at or below a path, with the rest of their paths.
    fn below<'a>(&self, source: &'a StackSource, path: &Path) -> Vec<(PathBuf, &'a [u8])> {
        let outer = key(source, path);
        let mut files = Vec::new();
        for (name, content) in self.names.iter().filter_map(|name| source.files.get_key_value(name)) {
            match Path::new(&key(source, name)).strip_prefix(&outer) {
                Ok(rest) if !rest.starts_with("..") => files.push((rest.to_owned(), content.as_slice())),
                _ => {}
            }
        }
        files
    }
}
