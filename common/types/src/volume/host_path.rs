//! Paths of a host that stacks write. Each one has a group of its own, which never leaves its node. Since level 8.

use std::path::Path;

use crate::limits::LARGE_HOST_PATH_BYTES;
use crate::spec::path_name;
use crate::units::Bytes;

/// The path that is a group's only item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HostData {
    pub path: String,
    /// `None` = the owner has not looked at the path yet.
    pub found: Option<FoundPath>,
}

/// A path of a host, as its node has first found it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FoundPath {
    pub kind: PathKind,
    /// The node stops counting above [`LARGE_HOST_PATH_BYTES`].
    pub size: Bytes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PathKind {
    #[default]
    Folder,
    File,
    /// A socket, a device, or a part of rswarm's own state.
    WithoutData,
}

/// A host path that a stack's backups have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SavedPath {
    /// The name of its group.
    pub volume: String,
    /// The source of the mount through which the stack writes it, or the project's folder around it, such as `./data`.
    pub source: String,
}

/// The setting `backup` of a path that a stack's files mount for writing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MountBackup {
    /// A path of the host, or a path in the project such as `./data`.
    pub path: String,
    /// A target, or [`crate::stack::NO_BACKUP`]; empty = the stack's target.
    pub target: String,
}

impl HostData {
    /// Returns the name by which backups know a path of a host.
    #[must_use]
    pub fn volume(host: &str, path: &str) -> String {
        format!("host.{}.{}", path_name(Path::new(host)), path_name(Path::new(path)))
    }

    /// Returns whether the path may be a library of films. It then has its own backups, and nothing waits for these.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.found.is_some_and(|found| found.size.0 > LARGE_HOST_PATH_BYTES)
    }

    /// Returns whether the path is known to be a folder or a file.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.found.is_some_and(|found| found.kind != PathKind::WithoutData)
    }
}

/// Returns whether a path lies inside another one, and is not that path itself.
#[must_use]
pub fn is_inside(inner: &str, outer: &str) -> bool {
    Path::new(inner).starts_with(outer) && Path::new(inner) != Path::new(outer)
}
