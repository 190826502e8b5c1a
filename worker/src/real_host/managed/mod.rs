//! Managed volumes on a real node.

mod direct;
mod folders;
mod hooks;
mod in_place;
mod journals;
mod link;
mod restore;
mod room;
mod survey;
mod transfer;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_api::pb::stored_change::Kind;
use rswarm_api::{Wire, pb};
use rswarm_runtime::Runtime;
use rswarm_runtime::volume::Volumes;
use rswarm_types::image_fetch::NextImage;
use rswarm_types::service::RegistryAuth;
use rswarm_types::sort::CollectExt;
use rswarm_types::volume::FoundPath;
use rswarm_types::volume::{
    BackupResult, BackupSettings, CopyId, CopyLabel, KeptCopy, Mark, MarkRole, Progress, Restore, VolumeOrders,
};
use rswarm_types::{Bytes, GroupId, KeptId, NodeId, TaskId};
use tokio::sync::{mpsc, watch};

use super::{RealHost, lock};
use crate::backup::live::Live;
use crate::host::Host;
use crate::volumes::LeftOut;
use crate::volumes::{Copied, Holding, Leftover, Offer, Source, Transfer, TransferError, VolumeHost};
use folders::{Folders, Marked, label_of};
use hooks::Hooks;
use room::Spare;
use transfer::Incoming;

pub(crate) use folders::copies_in;
pub use folders::is_empty as is_empty_path;

/// Maximum number of transfers that wait for an answer.
const OFFERS_QUEUE: usize = 64;

/// What a real host needs for managed volumes.
pub struct Managed {
    folders: Folders,
    spare: Spare,
    /// The daemon's own program, also after an upgrade has replaced its file. It contains the copier.
    exe: PathBuf,
    hooks: Hooks,
    marks: Arc<Marks>,
    /// The items that restic reads where they are, for each group's last copy with placeholders.
    live: Mutex<BTreeMap<GroupId, (CopyId, Live)>>,
    offers: (mpsc::Sender<Incoming>, tokio::sync::Mutex<mpsc::Receiver<Incoming>>),
    freezing: tokio::sync::Mutex<()>,
}

/// The marks on the disk, and the groups whose containers may start.
struct Marks {
    runtime: Runtime,
    folders: Folders,
    known: Mutex<(BTreeMap<GroupId, Marked>, BTreeSet<GroupId>)>,
    /// The groups whose marks count; `None` = all, because the node has no orders yet. Lock it after `known`.
    claimed: Mutex<Option<BTreeSet<GroupId>>>,
    /// Locked while a mark is written or folders change places.
    changing: Mutex<()>,
}

impl Marks {
    /// Changes a group on the disk, and then reads its mark again. Blocks the thread.
    fn change(&self, group: GroupId, work: impl FnOnce(&Folders) -> io::Result<()>) -> io::Result<()> {
        let _changing = lock(&self.changing);
        let result = self.folders.with_room(|| work(&self.folders));
        result.and(self.read(group))
    }

    fn counts(&self, group: GroupId) -> bool {
        lock(&self.claimed).as_ref().is_none_or(|claimed| claimed.contains(&group))
    }

    fn read(&self, group: GroupId) -> io::Result<()> {
        let marked = self.folders.marked(group)?;
        self.update(|marks, _| match marked {
            Some(marked) => drop(marks.insert(group, marked)),
            None => drop(marks.remove(&group)),
        });
        self.guard_folders()
    }

    /// Tells the runtime which bind mounts count as volumes. Blocks the thread.
    fn guard_folders(&self) -> io::Result<()> {
        let folders = lock(&self.known).0.values().flat_map(|marked| marked.mark.in_place.clone()).collect();
        self.runtime.guard_folders(folders)
    }

    /// Changes the marks or the allowed groups, and tells the runtime which volumes are closed.
    fn update(&self, change: impl FnOnce(&mut BTreeMap<GroupId, Marked>, &mut BTreeSet<GroupId>)) {
        let (marks, allowed) = &mut *lock(&self.known);
        change(marks, allowed);
        let names = |is_open: bool| {
            let may_write = |Marked { mark, is_filling_inside, .. }: &Marked| {
                allowed.contains(&mark.group) && mark.role == MarkRole::Owner && !is_filling_inside
            };
            let marks = marks.values().filter(|marked| self.counts(marked.mark.group) && may_write(marked) == is_open);
            marks.flat_map(|marked| marked.mark.volumes.clone()).collect_tree::<BTreeSet<_>>()
        };
        // A group that another one has absorbed still has its old mark for a moment.
        self.runtime.close_volumes(&names(false) - &names(true));
    }

    fn volumes(&self, group: GroupId) -> Vec<String> {
        lock(&self.known).0.get(&group).map(|marked| marked.mark.volumes.clone()).unwrap_or_default()
    }

    /// Returns the mark under which this node has a volume in place.
    fn owning(&self, name: &str) -> Option<Marked> {
        let owns = |mark: &Mark| {
            mark.role != MarkRole::Standby && mark.volumes.iter().any(|other| other == name) && self.counts(mark.group)
        };
        lock(&self.known).0.values().filter(|marked| owns(&marked.mark)).max_by_key(|marked| marked.mark.entry).cloned()
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    rswarm_runtime::blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

impl Managed {
    /// Reads the marks, and closes their volumes. On a node without a cluster, all volumes are ordinary ones.
    pub async fn open(runtime: &Runtime, volumes: &Volumes, run_dir: &Path, is_alone: bool) -> Result<Self, String> {
        let folders = Folders(volumes.path().to_owned(), runtime.host_paths());
        let spare = Spare(Folders(run_dir.join("moves"), runtime.host_paths()));
        let (known, claimed, changing) = Default::default();
        let marks = Arc::new(Marks { runtime: runtime.clone(), folders: folders.clone(), known, claimed, changing });
        volumes.set_alone(is_alone);
        let own = Arc::clone(&marks);
        let opening = blocking(move || {
            own.update(|_, _| {});
            if let Err(error) = own.folders.remove_leftovers() {
                tracing::warn!(%error, "cannot remove the empty folders of managed volumes");
            }
            // This completes changes that a crash has interrupted, and reports damaged marks.
            own.folders.holdings()?;
            for (group, marked) in own.folders.all_marked()? {
                match is_alone {
                    true => own.runtime.set_lease(&marked.mark.volumes, None)?,
                    false => own.update(|marks, _| drop(marks.insert(group, marked))),
                }
            }
            own.guard_folders()
        });
        opening.await?;
        let (sender, receiver) = mpsc::channel(OFFERS_QUEUE);
        let hooks = Hooks::new(runtime.clone(), folders.clone());
        let (exe, live, offers) = (runtime.program(), Mutex::default(), (sender, receiver.into()));
        Ok(Self { folders, spare, exe, hooks, marks, live, offers, freezing: tokio::sync::Mutex::default() })
    }

    /// Waits until no other group is freezing its writers, if the node has a host path. Such a path shares its writers
    /// with other groups.
    async fn turn_to_freeze(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let has_path = lock(&self.marks.known).0.values().flat_map(|own| &own.mark.in_place).any(|own| own.is_of_host);
        if has_path { Some(self.freezing.lock().await) } else { None }
    }

    fn set_live(&self, group: GroupId, copy: CopyId, live: Live) {
        lock(&self.live).insert(group, (copy, live));
    }

    /// Returns the items for which a copy has placeholders. Without their stamps, the copy is of no use.
    fn take_live(&self, group: GroupId, label: &CopyLabel) -> Result<Option<Live>, String> {
        match lock(&self.live).remove(&group).filter(|(copy, _)| *copy == label.id) {
            None if label.has_placeholders => Err("the backup was interrupted after its pause".to_owned()),
            found => Ok(found.map(|(_, live)| live)),
        }
    }

    /// Returns the task that runs the hooks of interrupted backups.
    pub fn keep_hooks(&self) -> impl Future<Output = ()> + Send + use<> {
        self.hooks.clone().keep()
    }

    /// Fails if a managed volume has lost its folder or is a folder in place, so that nobody replaces it with an empty one.
    pub fn check_exists(&self, name: &str) -> Result<(), String> {
        if let Some(folder) = self.folder_of(name) {
            let path = folder.path;
            return Err(format!("the data of volume {name} is still in {path}; mount that path, or move the volume"));
        }
        let volume = self.folders.volume(name);
        let has_existed = self.marks.owning(name).is_some_and(|marked| marked.existing.iter().any(|own| own == name));
        if has_existed && !(volume.data().is_dir() && volume.group_file().exists()) {
            return Err(format!("volume {name} has lost its folder on this node; see: rswarm volume ls --cluster"));
        }
        Ok(())
    }

    /// Records that a managed volume has got its first folder.
    pub async fn note_created(&self, name: &str) -> Result<(), String> {
        let marked = self.marks.owning(name).filter(|marked| !marked.existing.iter().any(|own| own == name));
        let Some(group) = marked.map(|marked| marked.mark.group) else { return Ok(()) };
        let again = move |folders: &Folders| folders.marked(group)?.map_or(Ok(()), |now| folders.write_mark(&now.mark));
        self.change(group, again).await.map_err(|why| format!("volume {name}: {why}"))
    }

    async fn change(
        &self,
        group: GroupId,
        work: impl FnOnce(&Folders) -> io::Result<()> + Send + 'static,
    ) -> Result<(), String> {
        let marks = Arc::clone(&self.marks);
        blocking(move || marks.change(group, work)).await
    }

    /// Runs work that leaves marks and volumes alone, and may take long.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Folders) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let folders = self.folders.clone();
        blocking(move || work(&folders)).await
    }
}

impl RealHost {
    fn new_kept(&self, reason: String) -> KeptCopy {
        let id = KeptId(u128::from(self.random()) << 64 | u128::from(self.random()));
        KeptCopy { id, wall: self.wall(), reason, ..KeptCopy::default() }
    }

    /// Moves the folders of a group that no container uses. `reason` is for the folders that are set aside.
    async fn change_places(&self, mark: &Mark, kind: Kind, reason: String) -> Result<(), String> {
        let kept = self.new_kept(reason);
        let paths = |name: &String| [self.managed.single_file(name), self.managed.file_in_volume(name)];
        let in_place = mark.in_place.iter().filter(|folder| folder.is_file).map(|folder| PathBuf::from(&folder.path));
        let files: BTreeSet<PathBuf> = mark.volumes.iter().flat_map(paths).flatten().chain(in_place).collect();
        let (mark, marks) = (mark.clone(), Arc::clone(&self.managed.marks));
        let spare = self.managed.spare.clone();
        let changed = self.managed.change(mark.group, move |folders| {
            // The change replaces the group's folders, so a move's hashes of them become invalid.
            spare.forget(mark.group)?;
            // No container may start between the check and the end of the change.
            marks.update(|marks, allowed| {
                allowed.remove(&mark.group);
                marks.entry(mark.group).or_default().mark = Mark { role: MarkRole::Standby, ..mark.clone() };
            });
            if let Some(id) = marks.runtime.writers(&mark.volumes).first() {
                return Err(io::Error::other(format!("container {id} still uses a volume; stop it")));
            }
            // A journal must stay with the data that leaves. In a layer, it could pass for that of the new data.
            files.iter().try_for_each(|file| marks.runtime.shelve_journals(file))?;
            folders.change(&mark, kind, &kept)?;
            for file in &files {
                // The change is complete, and the journals work without their note.
                if let Err(error) = marks.runtime.shelve_journals(file) {
                    tracing::warn!(path = %file.display(), %error, "cannot record which file a journal belongs to");
                }
            }
            Ok(())
        });
        changed.await
    }
}

impl VolumeHost for RealHost {
    fn uptime(&self) -> Duration {
        rswarm_runtime::uptime()
    }

    fn holdings(&self) -> BoxFuture<'_, Result<BTreeMap<GroupId, Holding>, String>> {
        Box::pin(async move {
            let marks = Arc::clone(&self.managed.marks);
            let holdings = blocking(move || {
                let _changing = lock(&marks.changing);
                if let Err(error) = marks.folders.keep_reserve() {
                    tracing::debug!(%error, "cannot reserve room for the marks of volumes; retrying");
                }
                let holdings = marks.folders.holdings()?;
                // That call may have completed a change.
                let is_known = |mark: &Mark| lock(&marks.known).0.get(&mark.group).is_some_and(|own| own.mark == *mark);
                let changed =
                    holdings.values().filter_map(|holding| holding.mark.as_ref()).filter(|mark| !is_known(mark));
                changed.map(|mark| mark.group).try_for_each(|group| marks.read(group))?;
                // An earlier attempt may have failed.
                marks.guard_folders()?;
                Ok(holdings)
            });
            holdings.await
        })
    }

    fn size<'a>(&'a self, volumes: &'a [String]) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let sources = self.managed.sources_without(volumes, Some(LeftOut::default())).await?;
            let all: Vec<PathBuf> = sources.volumes.iter().map(|volume| volume.folder.clone()).collect();
            let sizes = move || all.iter().map(|data| rswarm_copier::usage(data)).sum();
            blocking(move || rswarm_copier::Result::map_err(sizes(), io::Error::other)).await.map(Bytes)
        })
    }

    fn survey(&self, group: GroupId, path: String) -> BoxFuture<'_, Result<FoundPath, String>> {
        Box::pin(async move {
            let cannot = format!("cannot look at {path}");
            self.managed
                .work(move |all| all.survey(group, Path::new(&path)))
                .await
                .map_err(|why| format!("{cannot}: {why}"))
        })
    }

    fn write_mark<'a>(&'a self, mark: &'a Mark) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let mark = mark.clone();
            self.managed.change(mark.group, move |folders| folders.write_mark(&mark)).await
        })
    }

    fn take_over<'a>(&'a self, mark: &'a Mark, source: Source) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let (kind, reason) = match source {
                Source::Copy => (Kind::FromCopy(pb::Plain {}), "the node already had a volume of this name"),
                Source::Restored(_) => (Kind::FromRestore(pb::Plain {}), "a restore replaced this data"),
            };
            self.change_places(mark, kind, reason.to_owned()).await
        })
    }

    fn step_down<'a>(&'a self, mark: &'a Mark, leftover: Leftover) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            match leftover {
                Leftover::Copy(label) => self.change_places(mark, Kind::ToCopy(label.to_pb()), String::new()).await,
                Leftover::Kept(reason) => self.change_places(mark, Kind::ToKept(pb::Plain {}), reason).await,
            }
        })
    }

    fn keep_copy<'a>(&'a self, group: GroupId, reason: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let (mark, kept) = (Mark { group, ..Mark::default() }, self.new_kept(reason.to_owned()));
            self.managed
                .change(group, move |folders| folders.change(&mark, Kind::CopyToKept(pb::Plain {}), &kept))
                .await
        })
    }

    fn remove_copy(&self, group: GroupId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.managed
                .work(move |all| all.retry_with_room(|| all.copy(group).remove().map_err(io::Error::other)))
                .await
        })
    }

    fn forget_receivers(&self, group: GroupId, except: Vec<NodeId>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let all = [self.managed.spare.0.clone(), self.managed.folders.clone()];
            blocking(move || all.iter().try_for_each(|folders| folders.forget_receivers(group, &except))).await
        })
    }

    fn remove_restore(&self, group: GroupId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.managed.work(move |all| all.remove_restore(group).and_then(|()| all.remove_placed(group))).await?;
            // The restore has closed these volumes, so open them again.
            self.managed.change(group, |_| Ok(())).await
        })
    }

    fn release(&self, group: GroupId, removes_data: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let (runtime, volumes) = (self.runtime.clone(), self.managed.marks.volumes(group));
            let detached = self.managed.change(group, move |folders| {
                let is_owner = folders.marked(group)?.is_some_and(|marked| marked.mark.role != MarkRole::Standby);
                match runtime.writers(&volumes).first().filter(|_| removes_data && is_owner) {
                    Some(id) => Err(io::Error::other(format!("container {id} still uses a volume; stop it"))),
                    None => folders.detach(group, removes_data),
                }
            });
            detached.await?;
            let spare = self.managed.spare.clone();
            self.managed.work(move |folders| spare.forget(group).and_then(|()| folders.purge(group))).await?;
            self.managed.change(group, move |folders| folders.release(group, removes_data)).await
        })
    }

    fn remove_kept(&self, group: GroupId, id: KeptId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.managed.work(move |folders| folders.remove_kept(group, id)).await })
    }

    fn users(&self, volumes: &[String]) -> Vec<TaskId> {
        // A container with another kind of id must count too.
        self.runtime.writers(volumes).iter().map(|id| id.parse().unwrap_or_default()).collect()
    }

    fn allow_starts(&self, group: GroupId, is_allowed: bool) {
        self.managed.marks.update(|_, allowed| match is_allowed {
            true => drop(allowed.insert(group)),
            false => drop(allowed.remove(&group)),
        });
    }

    fn set_claimed(&self, groups: &BTreeMap<GroupId, Vec<String>>) {
        self.volumes.set_claimed(groups.values().flatten().cloned().collect());
        let marks = &self.managed.marks;
        marks.update(|_, _| *lock(&marks.claimed) = Some(groups.keys().copied().collect()));
    }

    fn set_lease(&self, group: GroupId, until: Option<Duration>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let marks = &self.managed.marks;
            let mut volumes = marks.volumes(group);
            // Leave the lease of a group that has absorbed this one.
            volumes.retain(|name| marks.owning(name).is_none_or(|marked| marked.mark.group == group));
            let runtime = self.runtime.clone();
            let is_marked = !volumes.is_empty();
            blocking(move || runtime.set_lease(&volumes, until)).await.map(|()| is_marked)
        })
    }

    fn kill_users<'a>(&'a self, volumes: &'a [String]) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let (runtime, volumes) = (self.runtime.clone(), volumes.to_vec());
            blocking(move || runtime.kill_writers(&volumes)).await
        })
    }

    fn send(
        &self,
        transfer: Transfer,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, Result<Copied, TransferError>> {
        Box::pin(self.send_copy(transfer, progress))
    }

    fn next_offer(&self) -> BoxFuture<'_, Box<dyn Offer>> {
        Box::pin(async move {
            match self.managed.offers.1.lock().await.recv().await {
                Some(offer) => Box::new(offer) as Box<dyn Offer>,
                // This host has the sender, so the queue never ends.
                None => std::future::pending().await,
            }
        })
    }

    fn pull<'a>(&'a self, image: &'a str, auth: &'a RegistryAuth) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let wanted = NextImage { image: image.to_owned(), registry_auth: auth.clone(), ..NextImage::default() };
            self.get_ahead(&wanted).await.map_err(|error| error.to_string())
        })
    }

    fn back_up(
        &self,
        orders: Arc<VolumeOrders>,
        settings: BackupSettings,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, BackupResult> {
        Box::pin(async move {
            let (copy, entry) = (self.managed.folders.copy(orders.group.id), orders.group.backup.running.as_ref());
            let (root, entry) = (copy.root(), entry.map(|run| run.entry).unwrap_or_default());
            let reading = blocking(move || {
                let guard = copy.read().map_err(io::Error::other)?;
                let label = label_of(guard.label())?;
                if label.backup != Some(entry) {
                    return Err(io::Error::other("another copy has replaced the one for this backup"));
                }
                Ok((guard, label))
            });
            let group = orders.group.id;
            let read =
                reading.await.and_then(|(guard, label)| Ok((guard, label, self.managed.take_live(group, &label)?)));
            let (guard, label, live) = match read {
                Ok(read) => read,
                Err(error) => return BackupResult { entry, wall: self.wall(), error, ..BackupResult::default() },
            };
            progress.send_modify(|progress| progress.pass = 1);
            let result = self.run_backup(&orders, &settings, &root, (label, live.as_ref()), progress).await;
            drop(guard);
            if let Err(error) = self.managed.work(move |all| all.copy(group).recover().map_err(io::Error::other)).await
            {
                tracing::warn!(%group, error, "cannot apply the copies that arrived during a backup");
            }
            result
        })
    }

    fn save_folders<'a>(
        &'a self,
        orders: &'a VolumeOrders,
        restore: &'a Restore,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(self.save_in_place(orders, restore, progress))
    }

    fn deliver<'a>(
        &'a self,
        orders: &'a VolumeOrders,
        restore: &'a Restore,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(self.read_and_deliver(orders, restore, progress))
    }

    fn restore(
        &self,
        orders: Arc<VolumeOrders>,
        restore: Restore,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, Result<(), TransferError>> {
        Box::pin(async move { self.fill_restore(&orders, &restore, progress).await })
    }
}
