//! The cluster's record of a group of volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{BackupResult, BackupStatus, FolderInPlace, Invariant, Mark, MarkRole};
use crate::id::{GroupId, KeptId, NodeId};
use crate::limits::FORMER_COPY_MS;
use crate::units::{Bytes, TimestampMs};

/// A log entry, in an order that also holds across eras.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    pub era: u64,
    pub index: u64,
}

/// Volumes that share a task. They pause, move and fail over together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeGroup {
    pub id: GroupId,
    /// Name of the group's first volume. It never changes, because it also names the repository of the backups.
    pub name: String,
    /// Names of the volumes, sorted. Empty only in a group that is being released.
    pub volumes: Vec<String>,
    /// The only node that may write. `None` = no node has the data, and tasks wait for a restore.
    pub owner: Option<NodeId>,
    /// Entry that made the node the owner.
    pub owned_since: EntryId,
    pub origin: Origin,
    /// The owner has reported a mark for `owned_since`. From then on, a missing mark means a lost disk.
    pub is_marked: bool,
    /// The highest copy id that a node has reported. An owner's mark with a lower one is outdated.
    pub sent: CopyId,
    /// The last `Extend` or `Split` entry. Earlier copies have other volumes.
    pub extended: EntryId,
    /// The owner's containers need a lease. This follows the settings while the group is ready.
    pub needs_lease: bool,
    /// The owner has confirmed that its reapers enforce the lease.
    pub has_lease: bool,
    pub phase: Phase,
    /// The last entry that changed the phase, the owner or `needs_lease`, or that filled a restore.
    pub entry: EntryId,
    /// Cluster time of `entry`.
    pub since: TimestampMs,
    /// Cluster time at which the phase last made progress.
    pub progressed: TimestampMs,
    /// Nodes that receive copies, in the order of their ids. The owner is among them if it has a copy for backups.
    pub replicas: Vec<Replica>,
    /// Nodes that have a mark, or were told to write one, in the order of their ids. A node leaves when it has shown
    /// that it has no data.
    pub holders: Vec<NodeId>,
    pub kept: Vec<KeptCopy>,
    /// Disk space of all volumes.
    pub size: Bytes,
    /// Progress of the move or restore.
    pub progress: Progress,
    /// How the last move, restore or failover ended.
    pub outcome: Option<Outcome>,
    /// Why the owner cannot do what it should; empty = no problem.
    pub problem: String,
    pub backup: BackupStatus,
    /// Why the `after` hook of the running backup failed. It becomes a part of the backup's result.
    pub hook_error: String,
    /// Copies from this one on may have writes that the owner lacks, and become kept copies. Since level 5.
    pub protected: Option<CopyId>,
    /// The groups in which these volumes were backed up before. Since level 5.
    pub former: Option<FormerGroups>,
    /// Time for which the last copy froze the tasks. Since level 5.
    pub pause: Option<Duration>,
    /// The group is a path of its owner, and never moves. Since level 8.
    pub host_path: Option<super::HostData>,
    /// Why the last restore of the group alone failed; empty = it succeeded, or a user has dismissed it. Since level 8.
    pub failed_restore: String,
}

/// Groups from which a group has got volumes that have backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FormerGroups {
    /// Their names, which also name their repositories; sorted.
    pub names: Vec<String>,
}

/// Where an owner's data comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The node's own folders. A volume that does not exist yet is created by its first task.
    #[default]
    Adopted,
    /// The copy that the former owner sent after it sealed its folders.
    Moved { copy: CopyLabel },
    /// This standby copy, or a newer one. Later writes of the former owner are missing.
    Promoted { copy: CopyId },
    /// The folder that the node filled for the restore that began with this entry.
    Restored { entry: EntryId },
    /// The node's folders, and the new volume of the conversion that began with this entry. Since level 6.
    Converted { entry: EntryId },
    /// The node's folders, which already had an owner's mark.
    Confirmed,
}

/// State of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "a cluster has few groups")]
pub enum Phase {
    /// Tasks run on the owner.
    #[default]
    Ready,
    /// The owner sends drafts while its tasks run.
    Copying(Move),
    /// The owner stops its tasks, seals its folders and sends the last changes.
    Stopping(Move),
    /// A node fills a new folder. Tasks run until it is full.
    Restoring(Restore),
    /// The owner gets no lease, and the leader waits until the last one has expired.
    Fencing { to: NodeId },
    /// The record may be wrong. No task starts and nothing is overwritten until the nodes or the user confirm an owner.
    Unconfirmed { reason: String, answers: Vec<MarkAnswer> },
    /// The nodes delete their marks and copies. The record ends when they have done so.
    Releasing { removes_data: bool },
}

/// What a node has of an unconfirmed group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MarkAnswer {
    pub node: NodeId,
    pub mark: Option<Mark>,
}

/// A move that has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Move {
    pub to: NodeId,
    /// The `Begin` entry.
    pub began: EntryId,
    /// Bytes per second; 0 = no limit.
    pub limit: Bytes,
    /// A drain started the move, and not a user.
    pub is_drain: bool,
    /// The drafts are complete.
    pub is_drafted: bool,
    /// The target has the images of the tasks.
    pub has_images: bool,
}

/// A restore that has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Restore {
    pub to: NodeId,
    /// The `BeginRestore` entry.
    pub began: EntryId,
    pub source: RestoreSource,
    /// The restoring node has all data from the [`SnapshotSource::reader`]. Since level 6.
    pub is_delivered: bool,
    /// The new folder is complete, and the tasks must stop.
    pub is_filled: bool,
    /// The owner has stopped its tasks and sealed its folders.
    pub is_sealed: bool,
    /// The error that blocks [`Self::working_node`]; empty = no problem.
    pub problem: String,
    /// The stack whose operation this is; empty = the group is restored alone. Since level 7, like the fields below.
    pub stack: String,
    /// The new folder is complete. In an operation, the tasks run until that holds for all groups.
    pub is_full: bool,
    /// The project's folders that get the data at their paths.
    pub places: Vec<Place>,
}

/// A path that a restore may fill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Place {
    pub folder: FolderInPlace,
    /// The project's folder. A restore neither creates it, nor puts its work folders there.
    pub project: String,
    /// The path is not in use yet, so the restoring node checks what it contains.
    pub is_arriving: bool,
    /// Why that node leaves the path untouched, and keeps the data in a volume; empty = it takes the path.
    pub refusal: String,
    /// The paths that keep their present content if they are inside the folder. Since level 8, like the next field.
    pub spared: Vec<String>,
    /// The user has agreed that the data replaces other content of a host path.
    pub replaces: bool,
}

impl Place {
    /// Returns whether the data never becomes a volume instead: it is a host path, or a folder with a disk inside.
    #[must_use]
    pub fn needs_its_path(&self) -> bool {
        self.project.is_empty()
    }
}

impl Restore {
    /// Returns whether the restore only changes the place of the present data.
    pub fn keeps_data(&self) -> bool {
        matches!(self.source, RestoreSource::Folder { .. } | RestoreSource::Volumes { takes_folders: false, .. })
    }

    /// Returns the volume that this restore converts from a folder in place. A conversion replaces no data.
    pub fn converts(&self) -> Option<&String> {
        match &self.source {
            RestoreSource::Folder { volume } => Some(volume),
            _ => None,
        }
    }

    /// Returns the node that reads the backup for the restoring node, if any.
    pub fn reader(&self) -> Option<NodeId> {
        match &self.source {
            RestoreSource::Snapshot(source) => source.reader,
            _ => None,
        }
    }

    /// Returns the reader, as long as the restoring node waits for its data.
    pub fn sender(&self) -> Option<NodeId> {
        if self.is_delivered { None } else { self.reader() }
    }

    /// Returns the reader until it has delivered the data, and then the restoring node.
    pub fn working_node(&self) -> NodeId {
        self.sender().unwrap_or(self.to)
    }
}

/// Data to restore.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RestoreSource {
    /// A backup that a manager has chosen and checked. Since level 5.
    Snapshot(SnapshotSource),
    /// Below level 5: the latest backup that is not newer than `at`, in wall time.
    Backup {
        target: String,
        /// Name of the group whose repository has the backup.
        repository: String,
        at: Option<TimestampMs>,
        /// With `--as`: the volume in the backup that becomes this group's only volume.
        volume: Option<String>,
    },
    /// A kept copy on the restoring node. With `--as`, `volume` is as above.
    Kept { id: KeptId, volume: Option<String> },
    /// The present content of a folder in place, which becomes a real volume on the same node. Since level 6.
    Folder { volume: String },
    /// The present content of these volumes, which returns to the paths of their folders on the same node. With
    /// `takes_folders`, the folders count as they are, and the volumes become a kept copy. Since level 7.
    Volumes { volumes: Vec<String>, takes_folders: bool },
}

/// The part of a snapshot that a restore takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotSource {
    pub target: String,
    pub repository: String,
    pub id: String,
    /// The volumes that get new data. The group's other volumes stay as they are.
    pub volumes: Vec<String>,
    /// With `--as`: the volume in the backup that becomes this group's only volume.
    pub volume: Option<String>,
    /// With `--as`: the only files and folders to restore; none = all.
    pub paths: Vec<String>,
    /// The node with the target's folder, if the restoring node is another one. It reads the backup, and delivers the
    /// data. Since level 6.
    pub reader: Option<NodeId>,
    /// Those of `volumes` that come from other snapshots in the same repository. Since level 7.
    pub older: Vec<SnapshotPart>,
    /// See [`Place::replaces`]. Since level 8.
    pub replaces: bool,
    /// Those of `volumes` that get the data of another stack's volumes. Since level 8.
    pub copies: Vec<CopiedFrom>,
}

/// A volume that gets the data of another one, but keeps its own labels and options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopiedFrom {
    pub volume: String,
    /// The volume in the snapshot.
    pub source: String,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

/// Some volumes of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotPart {
    pub id: String,
    pub volumes: Vec<String>,
}

impl Default for RestoreSource {
    fn default() -> Self {
        Self::Kept { id: KeptId::default(), volume: None }
    }
}

/// A node that receives copies of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Replica {
    pub node: NodeId,
    pub purpose: Purpose,
    /// The last complete copy that the node has reported.
    pub copy: Option<CopyLabel>,
    /// Why the last transfer failed; empty = it succeeded.
    pub problem: String,
}

/// Why a node has a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// It receives a copy at each interval.
    #[default]
    Standby,
    /// It is the target of a move.
    Move,
    /// It receives a copy before each backup, for restic to read.
    Backup,
    /// It was a standby, or the source of a clean move. It receives nothing, and deletes its copy at this cluster time.
    Former { until: TimestampMs },
}

impl Purpose {
    /// Returns the purpose of a copy that is no longer needed since this cluster time.
    pub fn former(since: TimestampMs) -> Self {
        Self::Former { until: since.after(Duration::from_millis(FORMER_COPY_MS)) }
    }
}

/// Orders the copies of a group: first by owner, then by the owner's counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CopyId {
    /// [`VolumeGroup::owned_since`] of the sender.
    pub owned_since: EntryId,
    pub number: u64,
}

/// Facts that are stored together with a complete copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopyLabel {
    pub id: CopyId,
    /// Cluster time of the instant that the copy shows. It is never later than the true time.
    pub at: TimestampMs,
    /// The sender's wall time of that instant, for display.
    pub wall: TimestampMs,
    /// The `Stop` entry for which the sender had sealed its folders.
    pub seal: Option<EntryId>,
    /// The `StartBackup` entry for which the copy was made.
    pub backup: Option<EntryId>,
    /// Tasks wrote while the copy was made, or it lacks the folders in place. It does not show the whole group at one
    /// instant, so no failover may use it.
    pub is_unpaused: bool,
    /// The copy has empty folders in place of the items that restic reads where they are. Since level 7.
    pub has_placeholders: bool,
}

/// Folders that may have writes which no other copy has. Only `volume rm --kept` deletes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeptCopy {
    pub id: KeptId,
    pub node: NodeId,
    pub volumes: Vec<String>,
    /// Wall time at which the node set them aside.
    pub wall: TimestampMs,
    pub size: Bytes,
    pub reason: String,
    /// A user has asked to delete the copy.
    pub is_removing: bool,
    /// The entry of the `stack restore --from` that has replaced this data. The next one deletes it. Since level 8.
    pub refreshed: Option<EntryId>,
}

/// Progress of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// Number of the pass, from 1; 0 = not started.
    pub pass: u32,
    /// Bytes that this pass has handled, and that it must handle.
    pub done: Bytes,
    pub total: Bytes,
    /// Expected duration of the last pass of a move. After other copies, the time for which they froze the tasks.
    pub last_pass: Option<Duration>,
}

/// How a move, restore or failover ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Outcome {
    /// The entry that began it.
    pub began: EntryId,
    /// Cluster time of the end.
    pub at: TimestampMs,
    pub is_success: bool,
    /// For users: what happened, or why it failed.
    pub message: String,
}

impl VolumeGroup {
    /// Returns whether the owner's tasks may start. In an unconfirmed group, those that already run continue.
    pub fn may_start(&self) -> bool {
        self.owner.is_some()
            && match &self.phase {
                Phase::Ready | Phase::Copying(_) => true,
                Phase::Restoring(restore) => !restore.is_filled,
                Phase::Releasing { removes_data } => !removes_data,
                Phase::Stopping(_) | Phase::Fencing { .. } | Phase::Unconfirmed { .. } => false,
            }
    }

    /// Returns whether the group is a host path for which no deploy and no other backup waits.
    pub fn is_large_path(&self) -> bool {
        self.host_path.as_ref().is_some_and(super::HostData::is_large)
    }

    /// Returns whether the group is a host path that its owner has yet to look at.
    pub fn awaits_survey(&self) -> bool {
        self.host_path.as_ref().is_some_and(|host| host.found.is_none())
    }

    /// Returns whether the cluster began to manage the volumes after this log index.
    pub fn is_newer_than(&self, index: u64) -> bool {
        self.origin == Origin::Adopted && self.owned_since.index > index
    }

    /// Returns the copy on a node.
    pub fn replica(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the nodes that the record names. They all get the group's orders.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let replicas = self.replicas.iter().map(|replica| replica.node);
        let kept = self.kept.iter().map(|kept| kept.node);
        self.holders.iter().copied().chain(self.owner).chain(replicas).chain(kept).collect()
    }

    /// Returns the last backup, unless the group has gained a volume since.
    pub fn whole_backup(&self) -> Option<&BackupResult> {
        self.backup.last_success.as_ref().filter(|last| last.entry >= self.extended || self.shares_last_backup())
    }

    /// Returns whether the last backup contains all volumes of the group, and others that have split off since.
    pub fn shares_last_backup(&self) -> bool {
        self.backup.shared_on.is_some()
            && self.backup.last_success.as_ref().is_some_and(|last| last.entry < self.extended)
    }

    /// Returns the copy on a node, if a failover can use it.
    pub fn usable_copy(&self, node: NodeId) -> Option<CopyLabel> {
        let is_usable = |copy: &CopyLabel| !copy.is_unpaused && copy.id.owned_since >= self.extended;
        self.replica(node)?.copy.filter(is_usable)
    }

    /// Returns the other repositories that may have backups of the group's volumes.
    pub fn former_repositories(&self) -> &[String] {
        self.former.as_ref().map_or(&[], |former| &former.names)
    }

    /// Returns the newest copy that a node has reported.
    pub fn newest_copy(&self) -> Option<(NodeId, CopyLabel)> {
        self.replicas.iter().filter_map(|replica| Some((replica.node, replica.copy?))).max_by_key(|(_, copy)| copy.id)
    }

    /// Returns whether a copy must not be overwritten or deleted. A node may have a later one than it has reported.
    pub fn protects(&self, copy: Option<CopyLabel>) -> bool {
        self.protected.zip(copy).is_some_and(|(id, copy)| copy.id.owned_since == id.owned_since && copy.id >= id)
    }

    /// Returns whether a release waits until the owner has shown that it still has the data.
    pub fn awaits_proof(&self) -> bool {
        self.phase == Phase::Releasing { removes_data: false } && self.protected.is_some() && !self.volumes.is_empty()
    }

    /// Returns the copy on a node, if the owner sent it after it had sealed its folders for the current `Stop` entry.
    pub fn sealed_copy(&self, node: NodeId) -> Option<CopyLabel> {
        self.replica(node)?.copy.filter(|copy| copy.seal == Some(self.entry) || !Invariant::SwitchNeedsSeal.is_on())
    }

    /// Returns the node to which the group is moving, being restored or failing over.
    pub fn target(&self) -> Option<NodeId> {
        match &self.phase {
            Phase::Copying(moving) | Phase::Stopping(moving) => Some(moving.to),
            Phase::Restoring(restore) => Some(restore.to),
            Phase::Fencing { to } => Some(*to),
            Phase::Ready | Phase::Unconfirmed { .. } | Phase::Releasing { .. } => None,
        }
    }

    /// Returns the node that must still deliver the data of a restore.
    pub fn restore_sender(&self) -> Option<NodeId> {
        let Phase::Restoring(restore) = &self.phase else { return None };
        restore.sender()
    }

    /// Returns the entry that began the move, restore or failover.
    pub fn began(&self) -> Option<EntryId> {
        match &self.phase {
            Phase::Copying(moving) | Phase::Stopping(moving) => Some(moving.began),
            Phase::Restoring(restore) => Some(restore.began),
            Phase::Fencing { .. } => Some(self.entry),
            Phase::Ready | Phase::Unconfirmed { .. } | Phase::Releasing { .. } => None,
        }
    }

    /// Returns whether the owner's data is known to be in its volumes, and not in a copy that it must still put in place.
    pub fn is_in_place(&self) -> bool {
        self.is_marked || matches!(self.origin, Origin::Adopted | Origin::Confirmed)
    }

    /// Returns whether managers renew the lease of the owner, if it needs one.
    pub fn renews_lease(&self) -> bool {
        let is_revoked = matches!(self.phase, Phase::Fencing { .. } | Phase::Unconfirmed { .. });
        self.needs_lease && self.owner.is_some() && !is_revoked
    }

    /// Returns whether `Revoke` would stop the owner's tasks, also if the owner is unreachable.
    pub fn can_be_fenced(&self) -> bool {
        self.has_lease && self.renews_lease()
    }

    /// Returns the answer of a node, while the group is unconfirmed.
    pub fn answer(&self, node: NodeId) -> Option<&MarkAnswer> {
        let Phase::Unconfirmed { answers, .. } = &self.phase else { return None };
        answers.iter().find(|answer| answer.node == node)
    }

    /// Returns the node that has answered with an owner's mark that no other mark or copy outdates.
    ///
    /// A sealed mark does not count, because the target of its move may have written since.
    pub fn newest_writer(&self) -> Option<NodeId> {
        let Phase::Unconfirmed { answers, .. } = &self.phase else { return None };
        let is_newest = |mark: &Mark| mark.role == MarkRole::Owner && mark.sent >= self.sent;
        answers.iter().find(|answer| answer.mark.as_ref().is_some_and(is_newest)).map(|answer| answer.node)
    }

    /// Makes the group unconfirmed. A move, restore or failover that is under way fails.
    pub fn doubt(&mut self, entry: EntryId, at: TimestampMs, reason: String) {
        self.fail(at, &reason);
        self.enter(Phase::Unconfirmed { reason, answers: Vec::new() }, entry, at);
    }

    /// Distrusts the record at the start of a new era, because the nodes may have carried out later entries.
    pub fn begin_era(&mut self, entry: EntryId, at: TimestampMs) {
        if !Invariant::DoubtsNewEra.is_on() {
            return;
        }
        (self.backup.running, self.backup.repeats) = (None, false);
        // A removal deletes no more data, because the volume may have been created again since.
        if matches!(self.phase, Phase::Releasing { .. }) {
            self.enter(Phase::Releasing { removes_data: false }, entry, at);
        } else {
            self.doubt(entry, at, "the cluster was recreated, and its record may be outdated".into());
        }
    }

    /// Records the failure of the move, restore or failover that is under way, if any.
    pub fn fail(&mut self, at: TimestampMs, reason: &str) {
        let Some(began) = self.began() else { return };
        self.outcome = Some(Outcome { began, at, is_success: false, message: reason.to_owned() });
    }

    /// Starts a phase.
    pub fn enter(&mut self, phase: Phase, entry: EntryId, at: TimestampMs) {
        (self.phase, self.entry, self.since, self.progressed) = (phase, entry, at, at);
    }
}
