//! The side effects of managed volumes, behind one trait. The real host and the simulator implement it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use rswarm_types::id::{GroupId, KeptId};
use rswarm_types::service::RegistryAuth;
use rswarm_types::volume::{
    BackupItem, BackupResult, BackupSettings, CopyId, CopyLabel, EntryId, FolderIdentity, Hook, KeptCopy, Mark, Place,
    Progress, Restore, VolumeOrders,
};
use rswarm_types::volume::{FoundPath, PathKind};
use rswarm_types::{Bytes, NodeId, TaskId};
use tokio::sync::watch;

/// What a node's disk has of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// `None` also if it is an owner's mark, and a volume that existed under it is gone.
    pub mark: Option<Mark>,
    /// The entry of an owner's mark whose volume is gone. An interrupted release also leaves such a mark.
    pub invalid_mark: Option<EntryId>,
    /// The last complete copy that this node has received.
    pub copy: Option<CopyLabel>,
    /// The restore whose new folder is complete.
    pub restored: Option<EntryId>,
    /// The places of that restore that the node has refused.
    pub refused: Vec<Place>,
    /// Kept copies. Their field `node` is zero.
    pub kept: Vec<KeptCopy>,
    /// While a change is stuck, only the kept copies are known.
    pub stuck: Option<StuckChange>,
}

/// A stored change of the folders that waits for space, file descriptors, memory or a project's folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckChange {
    pub volumes: Vec<String>,
    pub problem: String,
}

/// The folders that a new owner puts in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The node's complete copy.
    Copy,
    /// The folder of the restore that began with this entry.
    Restored(EntryId),
}

/// What a former owner does with its folders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leftover {
    /// They become the node's copy, with this label.
    Copy(CopyLabel),
    /// They become a kept copy, for this reason.
    Kept(String),
}

/// One transfer from the owner.
#[derive(Debug)]
pub struct Transfer {
    pub group: GroupId,
    pub volumes: Vec<String>,
    /// The receiver, which may be this node.
    pub to: NodeId,
    /// Label of the copy. Its times are those of now: the host advances them to the instant of the copy.
    pub label: CopyLabel,
    pub kind: TransferKind,
    /// Bytes per second; 0 = no limit.
    pub limit: Bytes,
    /// Hooks around the last pass, with the containers in which they run.
    pub before: Option<(TaskId, Hook)>,
    pub after: Option<(TaskId, Hook)>,
    /// Set for the copy of a backup.
    pub backup: Option<ForBackup>,
    /// The group's seat in its round.
    pub seat: Option<super::Seat>,
}

/// What a backup asks of its copy.
#[derive(Clone, Debug, Default)]
pub struct ForBackup {
    /// The items that restic may read where they are.
    pub items: Vec<BackupItem>,
    /// The folders in place at the last backup.
    pub folders: Vec<FolderIdentity>,
    /// The copy goes on without the folders that are missing, as long as it has anything else.
    pub skips_missing: bool,
    /// `None` = the copy has its folders whole, or fails.
    pub left_out: Option<LeftOut>,
}

/// What the copy for a backup leaves out of its folders in place, besides the node's own state.
#[derive(Clone, Debug, Default)]
pub struct LeftOut {
    pub paths: Vec<String>,
    /// Also the disks that are mounted inside.
    pub has_disks: bool,
}

/// The result of a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    /// Error of the `after` hook.
    pub hook_error: Option<String>,
    /// The folders in place, if the copy is for a backup.
    pub folders: Vec<FolderIdentity>,
    /// The mount points of the disks that the copy has left out.
    pub disks: Vec<String>,
}

/// How a transfer deals with running containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferKind {
    /// Sends most of the data beside them. The result is no complete copy.
    Draft,
    /// Freezes them for the last pass, at most for this time.
    Paused(Duration),
    /// Does not freeze them, so the copy shows no single instant. It must never become a standby's copy.
    Unpaused,
    /// No container runs.
    Still,
}

/// Why a transfer or restore failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// A connection broke, or the other node is not ready. The next attempt continues.
    #[error("{0}")]
    Interrupted(String),
    /// For example a full disk, an unreadable file or a failed hook.
    #[error("{0}")]
    Failed(String),
    /// A backup finds these folders missing, or newly empty.
    #[error("{why}")]
    Missing { volumes: Vec<String>, why: String },
}

/// A transfer that another node, or this one, wants to begin. Dropping it refuses the transfer.
#[async_trait]
pub trait Offer: Send {
    fn group(&self) -> GroupId;

    /// Returns the sender, as the manager has identified it.
    fn from(&self) -> NodeId;

    fn copy(&self) -> CopyId;

    /// Returns the entry that began the restore whose data this transfer delivers; `None` = it brings a copy.
    fn restore(&self) -> Option<EntryId>;

    /// Receives the transfer. If the future is dropped, the last complete copy stays complete.
    async fn accept(self: Box<Self>) -> Result<(), TransferError>;

    /// Tells the sender why it must try again later.
    async fn refuse(self: Box<Self>, reason: String);
}

/// Everything that a worker does to managed volumes. A method that changes the disk has synced it when it returns. After
/// a crash, its change is complete or absent. Such a future must not be dropped; the others may be.
pub trait VolumeHost: Send + Sync + 'static {
    /// Returns the time since the host started, including sleep.
    fn uptime(&self) -> Duration;

    /// Returns what the disk has. It does not measure folders, so it is cheap.
    fn holdings(&self) -> BoxFuture<'_, Result<BTreeMap<GroupId, Holding>, String>>;

    /// Measures the disk space of volumes.
    fn size<'a>(&'a self, volumes: &'a [String]) -> BoxFuture<'a, Result<Bytes, String>>;

    /// Takes the first look at a group's host path. This future may be dropped.
    fn survey(&self, _group: GroupId, _path: String) -> BoxFuture<'_, Result<FoundPath, String>> {
        Box::pin(async move { Ok(FoundPath { kind: PathKind::WithoutData, ..FoundPath::default() }) })
    }

    /// Writes a mark without moving any folder. With an owner's mark, the volumes of these names become managed as they
    /// are, also if they had the mark of another group. Fails if one of them is not a plain folder.
    fn write_mark<'a>(&'a self, mark: &'a Mark) -> BoxFuture<'a, Result<(), String>>;

    /// Puts folders in place and writes an owner's mark. Volumes of the same names become a kept copy. Fails while a
    /// container uses one of them.
    fn take_over<'a>(&'a self, mark: &'a Mark, source: Source) -> BoxFuture<'a, Result<(), String>>;

    /// Moves the volumes aside and writes a standby's mark. Fails while a container uses one of them.
    fn step_down<'a>(&'a self, mark: &'a Mark, leftover: Leftover) -> BoxFuture<'a, Result<(), String>>;

    /// Turns the node's copy into a kept copy. Leaves the mark and the volumes.
    fn keep_copy<'a>(&'a self, group: GroupId, reason: &'a str) -> BoxFuture<'a, Result<(), String>>;

    /// Deletes the node's copy with its drafts. Leaves the mark, volumes and kept copies.
    fn remove_copy(&self, group: GroupId) -> BoxFuture<'_, Result<(), String>>;

    /// Deletes what the node remembers about its transfers to other nodes than these. This future may be dropped.
    fn forget_receivers(&self, _group: GroupId, _except: Vec<NodeId>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    /// Deletes the folder of a restore and its delivered data, whether or not they are complete.
    fn remove_restore(&self, group: GroupId) -> BoxFuture<'_, Result<(), String>>;

    /// Deletes the mark and the copy. An owner's volumes become ordinary ones, or are deleted with `removes_data`.
    fn release(&self, group: GroupId, removes_data: bool) -> BoxFuture<'_, Result<(), String>>;

    fn remove_kept(&self, group: GroupId, id: KeptId) -> BoxFuture<'_, Result<(), String>>;

    /// Returns the containers that mount one of these volumes and run, are frozen or are starting.
    fn users(&self, volumes: &[String]) -> Vec<TaskId>;

    /// Allows or forbids that containers start with the group's volumes. When the daemon starts, they are forbidden for
    /// every group with a mark. After this returns, [`VolumeHost::users`] includes every start that was allowed.
    fn allow_starts(&self, group: GroupId, is_allowed: bool);

    /// Names the groups that the cluster manages or may take back, with their volumes. The marks of other groups are
    /// left over, usually from another cluster. They forbid no start, and a user may remove their volumes by force.
    fn set_claimed(&self, _groups: &BTreeMap<GroupId, Vec<String>>) {}

    /// Lets the containers of a group run until this uptime, also those that start later, and thaws them. A watchdog
    /// freezes them at that time. `None` ends the lease, so that they run without one.
    ///
    /// Returns whether the lease is enforced. It is not if the node has no mark for these volumes.
    fn set_lease(&self, group: GroupId, until: Option<Duration>) -> BoxFuture<'_, Result<bool, String>>;

    /// Kills the containers that mount these volumes, without letting frozen ones run again.
    fn kill_users<'a>(&'a self, volumes: &'a [String]) -> BoxFuture<'a, Result<(), String>>;

    /// Sends a copy, and returns when the receiver has synced it.
    fn send(
        &self,
        transfer: Transfer,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, Result<Copied, TransferError>>;

    /// Waits for the next transfer to this node. Cancel safe.
    fn next_offer(&self) -> BoxFuture<'_, Box<dyn Offer>>;

    /// Pulls an image for the tasks that will move here.
    fn pull<'a>(&'a self, image: &'a str, auth: &'a RegistryAuth) -> BoxFuture<'a, Result<(), String>>;

    /// Backs up the node's copy, for the run in the orders. Newer copies may arrive as soon as `progress` has changed.
    fn back_up(
        &self,
        orders: Arc<VolumeOrders>,
        settings: BackupSettings,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, BackupResult>;

    /// Completes the copy of the folders in place that a filled restore replaces or converts. No container runs.
    fn save_folders<'a>(
        &'a self,
        _orders: &'a VolumeOrders,
        _restore: &'a Restore,
        _progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Reads the backup of a restore unless an earlier attempt has done so, and sends its data to the restoring node.
    /// Returns when that node has synced it.
    fn deliver<'a>(
        &'a self,
        orders: &'a VolumeOrders,
        restore: &'a Restore,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<(), TransferError>>;

    /// Fills a new folder, from the restore's source or with the delivered data. After that, [`Holding::restored`] names the restore.
    fn restore(
        &self,
        orders: Arc<VolumeOrders>,
        restore: Restore,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, Result<(), TransferError>>;
}
