//! What managers tell a node about a group of volumes, and what the node stores and reports.

use super::{BackupResult, CopyId, CopyLabel, EntryId, KeptCopy, Progress, SeenFolders, VolumeGroup, VolumeSettings};
use crate::id::{ClusterId, GroupId, NodeId};
use crate::table::Row;
use crate::units::Bytes;

/// A group as one node sees it. Nodes get the groups that name them ([`VolumeGroup::nodes`]) or that their tasks mount.
/// A node acts only on orders that it has received since its daemon started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeOrders {
    pub group: VolumeGroup,
    pub settings: VolumeSettings,
    /// The volumes with `writers: one`.
    pub exclusive: Vec<String>,
    /// Images that the target of a move pulls before the tasks stop, with their credentials.
    pub images: Vec<(String, crate::service::RegistryAuth)>,
    /// The volumes whose data is a project's folder or file on the owner. Since level 6.
    pub in_place: Vec<FolderInPlace>,
    /// Ids of the backups that the retention keeps. Since level 6.
    pub pinned: Vec<String>,
}

impl Row for VolumeOrders {
    type Id = GroupId;
    fn id(&self) -> GroupId {
        self.group.id
    }
}

/// A project's folder or data file that belongs to a group, and stays where it is. Containers bind-mount it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FolderInPlace {
    /// The folder's name in the group, in copies and in backups. A move creates a volume with this name.
    pub volume: String,
    /// Absolute path on the owner. It may be a link or a mount point.
    pub path: String,
    /// Copies have a single file as the entry [`crate::spec::ARCHIVE_ROOT`] of its volume.
    pub is_file: bool,
    /// The path belongs to no project, so other programs may use it. Since level 8.
    pub is_of_host: bool,
}

/// A node's role for a group. It is synced to the disk that has the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Mark {
    pub group: GroupId,
    /// [`VolumeGroup::name`].
    pub name: String,
    pub volumes: Vec<String>,
    pub role: MarkRole,
    /// The entry that gave the node this role. The node ignores older orders.
    pub entry: EntryId,
    /// For an owner: the last copy that it has begun to send. The number is 0 before the first one.
    pub sent: CopyId,
    /// Containers with these volumes need a lease.
    pub needs_lease: bool,
    /// The volumes whose data is a project's folder or file on this node. Since level 6.
    pub in_place: Vec<FolderInPlace>,
    /// The cluster that wrote the mark. It is only on the disk, and never in a report. Since level 6.
    pub cluster: Option<ClusterId>,
}

impl Mark {
    /// Returns the project's folder or file that has a volume's data, if any.
    pub fn folder(&self, volume: &str) -> Option<&FolderInPlace> {
        self.in_place.iter().find(|folder| folder.volume == volume)
    }
}

/// Permission for an owner's tasks to run for [`crate::limits::LEASE_MS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    pub group: GroupId,
    /// [`VolumeGroup::owned_since`].
    pub owned_since: EntryId,
}

/// Role in a [`Mark`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MarkRole {
    /// The volumes are in place, and tasks may write.
    Owner,
    /// The volumes are in place, and nothing has written since the `Stop` entry in the mark. With index 0 in that
    /// entry, the node has been without the record, and containers may have written.
    Sealed,
    /// The node has at most a copy.
    #[default]
    Standby,
}

/// What a node has of one group, and what it has done for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeReport {
    pub group: GroupId,
    /// [`VolumeGroup::entry`] of the orders that the node had carried out; zero = it has none for this group.
    pub seen: EntryId,
    /// `None` = the node has no mark, or an owner's mark whose volumes are gone.
    pub mark: Option<Mark>,
    /// The node's last complete copy.
    pub copy: Option<CopyLabel>,
    pub kept: Vec<KeptCopy>,
    /// Disk space of the volumes, if the node is their owner.
    pub size: Option<Bytes>,
    /// Time for which the last copy froze the tasks. Managers ignore it below level 5.
    pub pause: Option<std::time::Duration>,
    /// The node's reapers enforce the lease.
    pub has_lease: bool,
    /// The node's work for the move or restore that began with this entry.
    pub work: Option<(EntryId, Work)>,
    /// Why the last transfer to a node failed.
    pub failed_sends: Vec<(NodeId, String)>,
    /// The node's work for the backup that began with this entry. Only the last step reports a result with a snapshot.
    pub backup: Option<(EntryId, BackupWork)>,
    /// Why the `after` hook of the backup that began with this entry failed.
    pub hook_error: Option<(EntryId, String)>,
    /// The folders in place at the owner's last copy for a backup. Since level 7.
    pub folders: Option<SeenFolders>,
    /// The places of the filled restore that the node has refused, with the reasons. Since level 7.
    pub refused: Vec<super::Place>,
    /// Why the owner's disk does not have the data that the record describes; empty = it has.
    pub doubt: String,
    /// Why the node cannot take on its role; empty = no problem.
    pub problem: String,
    /// What the owner has found at the group's host path. Since level 8.
    pub found: Option<super::FoundPath>,
}

/// State of a node's part in a move or restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    Running(Progress),
    /// The source has sent its drafts, the target has pulled its images, or the new folder is full.
    Done(Progress),
    /// Another attempt would not help.
    Failed(String),
}

/// State of a node's part in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupWork {
    Running(Progress),
    Ended(BackupResult),
}
