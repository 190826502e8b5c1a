//! Resolves the relative paths in a file, and shortens paths for messages.

use std::path::{Component, Path, PathBuf};

use crate::merge;
use crate::tree::{Entry, Node, Value};

/// The folder of a compose file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Folder {
    /// The path for messages, relative to the current folder. Empty for the current folder itself.
    shown: PathBuf,
    /// The absolute path.
    full: PathBuf,
}

/// The path of a file that another file refers to, for messages and for reading.
pub struct FileName {
    pub shown: PathBuf,
    pub full: PathBuf,
}

impl Folder {
    /// Returns the folder of a file that the user named. `full` is the folder's absolute path.
    pub fn of(file: &Path, full: &Path) -> Self {
        Self { shown: file.parent().unwrap_or(Path::new("")).to_owned(), full: full.to_owned() }
    }

    /// Resolves a path relative to this folder, including `.` and `..`.
    pub fn join(&self, path: impl AsRef<Path>) -> FileName {
        let path = path.as_ref();
        FileName { shown: clean(&self.shown.join(path)), full: clean(&self.full.join(path)) }
    }

    /// Returns the folder of a file that was resolved with [`Folder::join`].
    pub fn folder_of(&self, file: &FileName) -> Self {
        let parent = |path: &Path| path.parent().unwrap_or(path).to_owned();
        Self { shown: parent(&file.shown), full: parent(&file.full) }
    }

    /// Makes the relative paths in a service absolute, so that the service can be merged into a file in another folder.
    pub fn anchor_service(&self, service: &mut Node) {
        if let Some(build) = service.get_mut("build") {
            self.anchor_build(build);
        }
        for key in ["env_file", "label_file"] {
            self.anchor_each(service, key, |folder, node| {
                let is_long = matches!(node.value, Value::Map(_));
                folder.anchor(if is_long { node.get_mut("path") } else { Some(node) });
            });
        }
        self.anchor_each(service, "volumes", |folder, node| {
            if node.get("type").and_then(Node::scalar) == Some("bind") {
                folder.anchor(node.get_mut("source"));
            } else if let Value::Text(text) = &mut node.value
                && let Some((source, rest)) = text.split_once(':').filter(|(source, _)| source.starts_with('.'))
            {
                *text = format!("{}:{rest}", folder.join(source).full.display());
            }
        });
    }

    /// Gives a `build:` section its long form, with absolute paths for its contexts and sockets.
    pub fn anchor_build(&self, build: &mut Node) {
        *build = merge::long_build(build.clone());
        if build.get("context").is_none() {
            build.take("context");
            let place = build.place;
            if let Value::Map(entries) = &mut build.value {
                entries.insert(0, Entry { key: "context".into(), place, value: Node::text(place, ".") });
            }
        }
        let anchor_local = |node: &mut Node| {
            if !node.scalar().is_some_and(is_remote_context) {
                self.anchor(Some(node));
            }
        };
        for entry in build.entries_mut() {
            match entry.key.as_str() {
                "context" => anchor_local(&mut entry.value),
                "additional_contexts" | "ssh" => {
                    entry.value = merge::pairs_as_map(entry.value.clone());
                    entry.value.entries_mut().iter_mut().for_each(|pair| anchor_local(&mut pair.value));
                }
                _ => {}
            }
        }
    }

    /// Makes the paths of the files for secrets and configs absolute.
    pub fn anchor_files(&self, section: &mut Node) {
        if let Value::Map(entries) = &mut section.value {
            entries.iter_mut().for_each(|entry| self.anchor(entry.value.get_mut("file")));
        }
    }

    fn anchor_each(&self, service: &mut Node, key: &str, change: impl Fn(&Self, &mut Node)) {
        match service.get_mut(key) {
            Some(Node { value: Value::List(items), .. }) => items.iter_mut().for_each(|item| change(self, item)),
            Some(node) => change(self, node),
            None => {}
        }
    }

    fn anchor(&self, node: Option<&mut Node>) {
        if let Some(Node { value: Value::Text(text), .. }) = node
            && !text.is_empty()
            && !text.starts_with('~')
        {
            *text = self.join(&*text).full.to_string_lossy().into_owned();
        }
    }
}

/// Returns whether a build context is a URL, an image or a service, and not a folder.
pub fn is_remote_context(text: &str) -> bool {
    text.contains("://") || ["git@", "github.com/", crate::SERVICE_CONTEXT].iter().any(|start| text.starts_with(start))
}

/// Removes `.` from a path, and `..` together with the name before it.
fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        let is_named = matches!(clean.components().next_back(), Some(Component::Normal(_)));
        match part {
            Component::CurDir => {}
            Component::ParentDir if is_named => {
                clean.pop();
            }
            Component::ParentDir if clean.has_root() => {}
            part => clean.push(part),
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_resolve_against_their_folder() {
        let folder = Folder::of(Path::new("../app/compose.yml"), Path::new("/srv/app"));
        for (path, shown, full) in [
            ("x.env", "../app/x.env", "/srv/app/x.env"),
            ("./a/./b", "../app/a/b", "/srv/app/a/b"),
            ("../b/../c", "../c", "/srv/c"),
            ("../../../../x", "../../../../x", "/x"),
            ("/etc/x", "/etc/x", "/etc/x"),
        ] {
            let file = folder.join(path);
            assert_eq!((file.shown.to_str(), file.full.to_str()), (Some(shown), Some(full)), "{path}");
        }
    }
}
