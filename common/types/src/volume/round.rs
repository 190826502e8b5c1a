//! Rounds, which back up the groups of a stack at one instant, and the way in which a backup reads each item.
//!
//! An *item* is a volume or a project's folder. All of this needs feature level 7.

use super::EntryId;
use crate::id::{GroupId, NodeId};

/// The backups that one log entry starts for a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    pub stack: String,
    /// A new image waits for these backups.
    pub is_save_point: bool,
    pub members: Vec<RoundMember>,
}

/// One group of a round. The fields are those of [`super::BackupRun`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundMember {
    pub group: GroupId,
    pub node: NodeId,
    pub maintains: bool,
    pub is_whole: bool,
}

/// An item, and the way in which a backup reads it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupItem {
    pub volume: String,
    pub reading: Reading,
}

/// How a backup reads an item. A large item that keeps changing passes through the cases from `Checked` to `Tolerated`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Reading {
    /// restic reads a copy of one instant.
    #[default]
    Copied,
    /// restic reads a large item where it is. If a file has changed meanwhile, the snapshot is rejected.
    Checked,
    /// Like `Checked`, after one rejection.
    Rechecked,
    /// Like `Copied` if the copy fits, and otherwise like `Tolerated`.
    CopiedIfItFits,
    /// Like `Checked`, but the snapshot is kept as inexact.
    Tolerated,
    /// restic reads the item where it is, without a check: it has `consistency: none`.
    Unchecked,
    /// The item has `backup: none`.
    LeftOut,
}

impl Reading {
    /// Returns how the next attempt reads an item whose snapshot was rejected.
    #[must_use]
    pub fn after_rejection(self) -> Self {
        match self {
            Self::Checked => Self::Rechecked,
            Self::Rechecked => Self::CopiedIfItFits,
            _ => Self::Tolerated,
        }
    }
}

/// A folder in place, as its owner has found it for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FolderIdentity {
    pub volume: String,
    /// Changes if somebody replaces the folder; see [`crate::stack::ProjectOrigin::identity`].
    pub identity: String,
    pub has_files: bool,
}

/// The folders that an owner has found for the backup that began with an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeenFolders {
    pub run: EntryId,
    pub folders: Vec<FolderIdentity>,
    /// The disks that are mounted inside them, and that the backup lacks. Since level 8.
    pub disks: Vec<String>,
}

/// Returns the item to which a path such as `VOLUME/FILE` belongs.
pub fn item_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(volume, _)| volume)
}
