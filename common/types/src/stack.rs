//! The record of a stack. It outlives the stack's services for as long as their data exists.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::NodeId;
use crate::history::{Deploy, IMAGE_FIELD, Origin};
use crate::preview::{Expiry, Removal, Unprepared};
use crate::service_data::ServiceData;
use crate::spec::{Mount, ServiceSpec, file_volume, folder_volume};
use crate::units::TimestampMs;
use crate::volume::{EntryId, Operation};
use crate::volume::{MountBackup, SavedPath};

/// The value of `--backup` and of `x-rswarm.backup` that turns backups off.
pub const NO_BACKUP: &str = "none";
/// Label of a service whose user has accepted a new project folder. Its value is a [`ProjectOrigin::identity`].
pub const ACCEPTED_FOLDER_LABEL: &str = "rswarm.stack.accepted-folder";
/// Time within which a migration or a failed deploy and the next deploy count as one upgrade.
pub const SAME_UPGRADE: Duration = Duration::from_secs(24 * 3_600);

/// The facts about a stack that belong to none of its services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StackRecord {
    pub name: String,
    pub meaning: Meaning,
    /// The folder with the project's data, or else that of the last deploy from a folder.
    pub origin: Option<ProjectOrigin>,
    /// The services in the files of the last deploy.
    pub services: Vec<ListedService>,
    /// The node with the project's folders, host paths and devices. It may have been removed.
    pub home: Option<NodeId>,
    /// Something ties the stack to its home, so the next deploy must not choose another one.
    pub uses_home: bool,
    /// Sorted by path, so a folder comes before those inside it.
    pub folders: Vec<ProjectFolder>,
    /// The backup target for all data without settings of its own; empty = none.
    pub backup: String,
    /// The volumes with `backup: none`.
    pub without_backup: Vec<String>,
    /// Oldest first. Only the last one can be incomplete.
    pub save_points: Vec<SavePoint>,
    /// The volumes that a restore has not replaced yet. Until then, no task of the stack starts.
    pub restoring: Vec<String>,
    /// Services with one task prefer the home, and mount the project's own files there. Projects from before feature
    /// level 6 stay spread.
    pub stays_together: bool,
    /// The sites at which the ports of new services open, unless their files name others; empty = all.
    pub port_sites: Vec<String>,
    /// The ports of removed services that had lists or sites. The next service with such a port gets them.
    pub left_ports: Vec<crate::spec::port_access::LeftAccess>,
    /// Each removed group's last backup, oldest first. Deploys keep this list, because a rollback's check reads it.
    pub last_backups: Vec<SavedGroup>,
    /// Docker's volumes that a takeover has copied. Their files are outdated since.
    pub copied_volumes: Vec<CopiedVolume>,
    /// The volumes with backups that were deleted since the last deploy. A restore of the stack brings them back.
    pub removed: Vec<RemovedGroup>,
    /// The secrets and configs whose files are on the home.
    pub source_files: Vec<SourceFile>,
    /// The compose files of the last deploy from [`Self::origin`], relative to that folder.
    pub compose_files: Vec<String>,
    /// Those of `without_backup` that the backups of their groups leave out too. Since level 7, like the fields below.
    pub left_out: Vec<String>,
    /// Each group needs a backup that starts after this log index.
    pub round_asked: Option<u64>,
    pub operation: Option<Operation>,
    /// A deployer has changed a container since an admin's last deploy, so no folder returns to its path.
    pub is_changed_by_deployer: bool,
    /// The lists of clients that deployers cannot widen, sorted by their places. Since level 8, like the fields below.
    pub admin_lists: Vec<crate::spec::port_access::AdminList>,
    /// The allow lists and logins that `service update` has added to the stack's domains. Sorted.
    pub typed_guards: Vec<crate::edge::typed_guards::TypedGuard>,
    /// The stack was deployed at level 8, so its backups have the paths of its hosts.
    pub saves_host_paths: bool,
    pub saved_paths: Vec<SavedPath>,
    /// Sorted by path.
    pub mount_backups: Vec<MountBackup>,
    /// The stack's compose files and files of variables, which no restore replaces.
    pub own_files: Vec<String>,
    /// Sorted by path.
    pub tracked: Vec<Arc<TrackedFolder>>,
    pub unprepared: Option<Unprepared>,
    pub expiry: Option<Expiry>,
    pub removal: Option<Removal>,
}

/// The files that the last deploy from elsewhere had in a project's writable folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TrackedFolder {
    /// The path in the project, such as `./conf`.
    pub path: String,
    /// A checksum for each path inside. A single file has the empty path.
    pub files: BTreeMap<String, String>,
}

/// The file from which an admin's deploy on a project's home has read a secret or config.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SourceFile {
    pub kind: crate::payload::PayloadKind,
    pub name: String,
    /// The version with the file's content. Managers fill in both.
    pub id: crate::PayloadId,
    pub version: u64,
    pub node: NodeId,
    pub path: String,
}

/// A deleted group of volumes, with the location of its backups and its former node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RemovedGroup {
    /// Sorted, and never empty. Folders in place are not listed, because nothing deletes them.
    pub volumes: Vec<String>,
    pub target: String,
    /// The repositories of the group, and of the groups to which its volumes belonged before.
    pub repositories: Vec<String>,
    /// The node that had the data. It may have been removed.
    pub node: Option<NodeId>,
    /// The records of the services that wrote the volumes, with only these paths. A restore brings them back too.
    pub writers: Vec<ServiceData>,
}

/// The rules by which a stack's files are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Meaning {
    #[default]
    Swarm,
    Compose,
}

/// A project's folder on a client's machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProjectOrigin {
    /// The machine's host name; empty = unknown.
    pub host: String,
    pub folder: String,
    /// Stays the same when the folder is renamed; empty = unknown.
    pub identity: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ListedService {
    pub name: String,
    /// See [`crate::spec::ServiceSpec::image_name`].
    pub image_name: String,
}

/// A folder or file of the project that services mount on the stack's home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProjectFolder {
    /// The path in the project, such as `./data`.
    pub path: String,
    /// The path on the home.
    pub source: String,
    pub is_file: bool,
    /// A task has had it for writing.
    pub is_written: bool,
    pub state: FolderState,
    /// The mounts that the folder had when it left its path. Since level 7, like the fields below.
    pub binds: Vec<FolderBind>,
    /// The folder is away, and the leader is about to return it to its path.
    pub is_returning: bool,
    /// Why the folder has not returned although its data is on the home; empty = no reason is known.
    pub why_away: String,
    /// The user's answer for a deploy from another folder on the home, if both places have content: whether the new one
    /// counts. Since level 8.
    pub follows_project: Option<bool>,
}

/// A service's bind mount of a project's folder, or of a path inside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FolderBind {
    pub service: String,
    pub mount: Mount,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum FolderState {
    /// The folder has no backups, and keeps its services on the home.
    #[default]
    Plain,
    /// The folder is backed up where it is. A move turns it into a volume.
    InPlace,
    /// The volume has the data for good, and the folder is outdated.
    Volume,
    /// The volume has the data until that returns to the folder's path. Since level 7.
    Away,
}

impl FolderState {
    /// Returns whether a volume has the data now.
    #[must_use]
    pub fn is_volume(self) -> bool {
        matches!(self, Self::Volume | Self::Away)
    }
}

/// The backups of all data of a stack from before an image changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SavePoint {
    /// The entry of the history whose images wrote this data; 0 = the stack was down.
    pub deploy: u64,
    /// Versions of services from this log index on wait until the save point is complete.
    pub holds_from: u64,
    /// Only backups that start after this log index count.
    pub asked: u64,
    /// Empty until all backups have succeeded.
    pub backups: Vec<SavedGroup>,
    /// The volumes that were removed before the upgrade. A service that keeps its image may create them again at once,
    /// but that is not the data of `deploy`. Since level 7.
    pub lacks: Vec<String>,
}

/// One backup of a group of volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SavedGroup {
    pub volumes: Vec<String>,
    pub target: String,
    pub snapshot: String,
    pub wall: TimestampMs,
    /// The log entry that began the first restore of these volumes after their removal. Later backups have that data.
    pub restored: Option<EntryId>,
}

/// The facts that only a client with the project's folder knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectFacts {
    pub origin: ProjectOrigin,
    /// The user has chosen the stack's name. Otherwise, it is only the folder's name.
    pub is_named: bool,
    /// The stacks whose folders are gone from the client's machine. This stack is listed if its folder was replaced.
    pub vanished: Vec<String>,
    /// The project's data is now where the services of this deploy say, as after `--here`.
    pub relocates: bool,
    /// The paths in the project that are single files.
    pub files: Vec<String>,
    /// The user's choice for [`StackRecord::port_sites`]; empty = keep it.
    pub port_sites: Vec<String>,
    /// See [`StackRecord::source_files`].
    pub source_files: Vec<SourceFile>,
    /// The paths for which the user has chosen this folder; see [`ProjectFolder::follows_project`].
    pub following: Vec<String>,
    /// The paths for which the user has chosen their old place.
    pub staying: Vec<String>,
}

/// The facts that only a takeover from Docker knows. They are part of its deploy, so no interruption can lose them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TakeoverFacts {
    /// The paths at which stopped services have data, as `SERVICE:/PATH`.
    pub stopped_data: Vec<String>,
    pub copied_volumes: Vec<CopiedVolume>,
}

/// One of Docker's volumes, as a takeover has copied it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopiedVolume {
    pub docker_name: String,
    /// The latest `ctime` of its files, in nanoseconds since the Unix epoch.
    pub last_change_ns: u64,
}

/// A change of a stack's record without a deploy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackEdit {
    pub stack: String,
    pub verb: StackVerb,
    /// Paths for `ManageFolders`, volumes for `AwaitRestores`, and otherwise services.
    pub names: Vec<String>,
    /// The node for `SetHome`.
    pub node: Option<NodeId>,
    /// The signal and the grace period with which `Stop` and `Restart` end the tasks.
    pub order: crate::standalone::StopOrder,
    /// Edited files of the project, which `Restart` first gives to the services that mount copies of them.
    pub files: Vec<crate::command::NewPayload>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StackVerb {
    /// Lets these folders have backups and move; no names = all folders with data.
    #[default]
    ManageFolders,
    SetHome,
    /// Sets [`StackRecord::restoring`].
    AwaitRestores,
    /// Lets new images start without their save point.
    SkipSavePoint,
    /// Removes the record of a stack without services. Its data stays.
    Forget,
    /// Stops these services until a user starts them.
    Stop,
    /// Starts those of these services that are stopped or have ended.
    Start,
    /// Gives these services new containers that keep their files.
    Restart,
    /// Removes the stack, and the volumes that it has created. Since level 8, like the next verb.
    RemoveWithVolumes,
    /// Does the same if the stack's [`Expiry`] is due.
    Expire,
}

impl StackVerb {
    /// Returns whether the verb stops or starts services.
    #[must_use]
    pub fn switches_services(self) -> bool {
        matches!(self, Self::Stop | Self::Start | Self::Restart)
    }
}

/// The effect of a deploy on whether its services run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Starting {
    /// Stopped services stay stopped, and new ones run.
    #[default]
    Keep,
    /// Stopped services start too.
    All,
    /// New and changed services are stopped, as after `compose create`.
    None,
}

impl StackRecord {
    /// Returns the restore or move that is under way.
    #[must_use]
    pub fn open_operation(&self) -> Option<&Operation> {
        self.operation.as_ref().filter(|operation| operation.is_open())
    }

    /// Returns one volume of each group that a restore of the stack has yet to replace.
    pub fn volumes_to_restore(&self) -> impl Iterator<Item = &String> {
        let operation = self.operation.iter().filter(|own| own.is_before_switch());
        self.restoring.iter().chain(operation.flat_map(|own| &own.volumes))
    }

    /// Returns the volumes whose restore keeps all tasks of the stack from starting.
    #[must_use]
    pub fn awaited_volumes(&self) -> &[String] {
        self.operation.as_ref().filter(|own| own.holds_tasks()).map_or(&self.restoring, |own| &own.volumes)
    }

    /// Returns the save point for which services wait.
    #[must_use]
    pub fn open_save_point(&self) -> Option<&SavePoint> {
        self.save_points.last().filter(|point| point.backups.is_empty())
    }

    /// Returns the save point from before the first attempt at the last upgrade, if a later one exists. A failed deploy,
    /// or a new image for jobs alone, may have migrated the data in between. `members` are the stack's present services.
    #[must_use]
    pub fn before_first_attempt(&self, history: &[&Deploy], members: &[&ServiceSpec]) -> Option<&SavePoint> {
        let is_job =
            |name: &str| members.iter().any(|spec| spec.name == name && spec.mode.is_job() && spec.schedule.is_none());
        let is_midway = |point: &SavePoint| {
            let entry = history.iter().find(|entry| entry.number == point.deploy)?;
            let mut images = entry.changes.iter().filter(|change| change.field == IMAGE_FIELD).peekable();
            let is_unfinished = match entry.origin {
                Origin::Rollback => entry.author.is_empty(),
                Origin::Deploy | Origin::Other => {
                    images.peek().is_some() && images.all(|change| is_job(&change.object))
                }
            };
            Some(is_unfinished && point.backups.iter().all(|saved| saved.wall.since(entry.at) < SAME_UPGRADE))
        };
        let (last, earlier) = self.save_points.split_last()?;
        if !is_midway(last)? {
            return None;
        }
        earlier.iter().rfind(|point| is_midway(point) == Some(false))
    }

    /// Returns whether the files of the last deploy had this service.
    #[must_use]
    pub fn lists(&self, service: &str) -> bool {
        self.services.iter().any(|listed| listed.name == service)
    }

    /// Returns the setting that the files give to a path of the host: that of the nearest mount around it, or else that
    /// of the mount with this `source`. Empty = they give none.
    #[must_use]
    pub fn backup_setting(&self, path: &str, source: &str) -> &str {
        let around = self.mount_backups.iter().map(|own| (self.host_path(&own.path), own));
        let nearest =
            around.filter(|(outer, _)| Path::new(path).starts_with(outer)).max_by_key(|(outer, _)| outer.len());
        let of_source = || self.mount_backups.iter().find(|own| own.path == source);
        // A template stands for paths that lie inside of what it begins with.
        let own = if source.contains("{{") { of_source() } else { nearest.map(|(_, own)| own).or_else(of_source) };
        own.map_or("", |own| &own.target)
    }

    /// Returns the target for a path of the host that the stack writes through the mount with this `source`.
    #[must_use]
    pub fn target_for(&self, path: &str, source: &str) -> Option<&str> {
        let target = Some(self.backup_setting(path, source)).filter(|own| !own.is_empty()).unwrap_or(&self.backup);
        Some(target).filter(|target| !target.is_empty() && *target != NO_BACKUP)
    }

    /// Returns the place of a path in the project. Other paths stay as they are.
    #[must_use]
    pub fn host_path<'a>(&'a self, path: &'a str) -> &'a str {
        self.folders.iter().find(|folder| folder.path == path).map_or(path, |folder| &folder.source)
    }

    /// Returns the name of the volume that stands for one of the stack's folders.
    #[must_use]
    pub fn volume_of(&self, folder: &ProjectFolder) -> String {
        let path = Path::new(&folder.path);
        if folder.is_file { file_volume(&self.name, path) } else { folder_volume(&self.name, path) }
    }
}

impl ProjectOrigin {
    /// Returns the identity of a folder. `created` counts from the Unix epoch.
    #[must_use]
    pub fn identity_of(inode: u64, created: Duration) -> String {
        format!("{inode} {}", created.as_nanos())
    }

    /// Returns whether both are one folder, perhaps under two names.
    #[must_use]
    pub fn is_same_folder(&self, other: &Self) -> bool {
        let is_renamed = !self.identity.is_empty() && self.identity == other.identity;
        self.may_share_host(other) && (self.folder == other.folder || is_renamed)
    }

    #[must_use]
    pub fn may_share_host(&self, other: &Self) -> bool {
        self.host.is_empty() || other.host.is_empty() || self.host == other.host
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::audit::FieldChange;
    use crate::spec::ServiceMode;

    #[test]
    fn failed_deploys_and_migrations_of_the_same_day_belong_to_one_upgrade() {
        let job = ServiceSpec { name: "migrate".into(), mode: ServiceMode::GlobalJob, ..ServiceSpec::default() };
        for (origin, author, changed, hours, expected) in [
            (Origin::Rollback, "", "web", 1, Some(1)),
            (Origin::Rollback, "", "web", 25, None),
            (Origin::Rollback, "root", "web", 1, None),
            (Origin::Other, "", "migrate", 1, Some(1)),
            (Origin::Deploy, "root", "web", 1, None),
        ] {
            let saved = SavedGroup { wall: TimestampMs(hours * 3_600_000), ..SavedGroup::default() };
            let points =
                [1, 0, 9].map(|deploy| SavePoint { deploy, backups: vec![saved.clone()], ..SavePoint::default() });
            let stack = StackRecord { save_points: points.into(), ..StackRecord::default() };
            let changes =
                vec![FieldChange { object: changed.into(), field: IMAGE_FIELD.into(), ..FieldChange::default() }];
            let first = Deploy { number: 1, ..Deploy::default() };
            let last = Deploy { number: 9, origin, author: author.into(), changes, ..Deploy::default() };
            assert_eq!(stack.before_first_attempt(&[&first, &last], &[&job]).map(|point| point.deploy), expected);
        }
    }
}
