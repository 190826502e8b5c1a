//! A daemon's access to the simulated disk of its host.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use rswarm_api::pb::StoredBackup;
use rswarm_types::service::RegistryAuth;
use rswarm_types::volume::MarkRole;
use rswarm_types::volume::{
    BackupResult, BackupSettings, CopyId, EntryId, KeptCopy, Mark, Place, Progress, Restore, RestoreSource,
    VolumeOrders,
};
use rswarm_types::{Bytes, GroupId, KeptId, NodeId, TaskId};
use rswarm_worker::volumes::{
    Copied, Holding, Leftover, Offer, RoundStep, Seat, Source, Transfer, TransferError, TransferKind, VolumeHost,
};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::storage::{Contents, Delivery, Folders, Parcel, Storage};
use crate::invariants::Violation;
use crate::sim::host::CLUSTER;
use crate::sim::kernel::{Kernel, wall};
use crate::sim::network::{Network, Process};

const OFFERS_QUEUE: usize = 16;
/// Time after which a sender gives up on a silent receiver.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The disk as one daemon sees it. It stops working when the daemon dies.
#[derive(Clone)]
struct Disk {
    storage: Storage,
    process: Arc<Process>,
}

struct Access {
    disk: Disk,
    node: NodeId,
    kernel: Kernel,
    network: Network,
    offers: Mutex<mpsc::Receiver<Delivery>>,
}

struct Incoming {
    disk: Disk,
    delivery: Delivery,
}

impl Storage {
    /// Returns the access for a new worker, which forbids starts at first.
    pub fn open(&self, node: NodeId, kernel: Kernel, process: Arc<Process>, network: Network) -> Arc<dyn VolumeHost> {
        let (sender, offers) = mpsc::channel(OFFERS_QUEUE);
        let mut disks = self.disks();
        let machine = disks.of(process.host);
        (machine.daemon, machine.open) = (Some((node, sender)), Default::default());
        machine.paused.clear();
        let disk = Disk { storage: self.clone(), process };
        Arc::new(Access { disk, node, kernel, network, offers: Mutex::new(offers) })
    }
}

impl Disk {
    /// Waits for a random time. Never returns if the daemon has died in the meantime.
    async fn take_time(&self, low_ms: u64, high_ms: u64) {
        sleep(self.storage.dice.millis(low_ms, high_ms)).await;
        if self.process.is_dead() {
            std::future::pending::<()>().await;
        }
    }

    fn read<T>(&self, read: impl FnOnce(&Folders) -> T) -> T {
        read(&self.storage.disks().of(self.process.host).folders)
    }

    /// Changes the disk. The daemon may die before or after that.
    async fn change(&self, change: impl FnOnce(&mut Folders) -> Result<(), String> + Send) -> Result<(), String> {
        self.take_time(1, 20).await;
        let result = self.storage.change(self.process.host, change);
        self.take_time(1, 20).await;
        result
    }
}

impl Access {
    fn note(&self, text: &str) {
        self.disk.storage.trace.note(format!("disk {} {text}", self.disk.process.host.0));
    }

    fn users_in(&self, folders: &Folders, volumes: &[String]) -> Vec<TaskId> {
        volumes.iter().flat_map(|name| self.kernel.users(folders.source_of(name))).collect()
    }

    fn check_unused(&self, folders: &Folders, mark: &Mark) -> Result<(), String> {
        if self.users_in(folders, &mark.volumes).is_empty() {
            Ok(())
        } else {
            Err("a container still uses the volume".into())
        }
    }

    /// Takes the steps of a round up to its pause, in which the caller reads the volumes.
    async fn pause<'a>(&'a self, seat: &Seat, volumes: &'a [String]) -> Paused<'a> {
        for step in [RoundStep::Drafted, RoundStep::Listed, RoundStep::CaughtUp, RoundStep::Hooked] {
            seat.reach(step).await;
            self.disk.take_time(1, 20).await;
        }
        self.disk.storage.disks().of(self.disk.process.host).paused.extend_from_slice(volumes);
        let paused = Paused(&self.disk, volumes);
        seat.reach(RoundStep::Frozen).await;
        paused
    }

    /// Returns the content of a kept copy or a backup.
    fn stored(&self, source: &RestoreSource) -> Option<Contents> {
        match source {
            RestoreSource::Kept { id, .. } => self.disk.read(|folders| {
                let mut all = folders.groups.values().flat_map(|group| &group.kept);
                all.find(|kept| kept.0.id == *id).map(|kept| kept.1.clone())
            }),
            RestoreSource::Snapshot(wanted) => {
                let disks = self.disk.storage.disks();
                let mut contents = disks.backups.iter().find(|(backup, _)| backup.id == wanted.id)?.1.clone();
                contents.retain(|name, _| wanted.volumes.contains(name));
                Some(contents)
            }
            // `save_folders` adds the content when the tasks have stopped.
            RestoreSource::Folder { .. } | RestoreSource::Volumes { .. } => Some(Contents::new()),
            // Only clusters below feature level 5 ask for this.
            RestoreSource::Backup { .. } => None,
        }
    }

    fn set_aside(&self, folders: &mut Folders, group: GroupId, old: Contents, reason: &str) {
        let storage = &self.disk.storage;
        if !old.is_empty() {
            let (id, volumes) = (KeptId(storage.dice.wide()), old.keys().cloned().collect());
            let kept =
                KeptCopy { id, volumes, wall: wall(&storage.trace), reason: reason.to_owned(), ..KeptCopy::default() };
            folders.of(group).kept.push((kept, old));
        }
    }
}

fn put_mark(folders: &mut Folders, mark: &Mark) {
    let is_placed = |name: &&String| mark.role != MarkRole::Standby && folders.volumes.contains_key(*name);
    let existing = mark.volumes.iter().filter(is_placed).cloned().collect();
    let group = folders.of(mark.group);
    let former = group.mark.replace(mark.clone()).map(|former| former.in_place).unwrap_or_default();
    group.existing = existing;
    folders.outdated.extend(former.into_iter().map(|folder| folder.path));
    folders.outdated.retain(|path| mark.in_place.iter().all(|folder| folder.path != *path));
}

/// Returns the place with the reason, if a restore must leave its path untouched.
fn refused(folders: &Folders, place: &Place) -> Option<Place> {
    let path = &place.folder.path;
    let why = match folders.volumes.get(path) {
        _ if !place.is_arriving || folders.outdated.contains(path) => return None,
        Some(rows) if !rows.is_empty() => "it has other content",
        _ if folders.volumes.keys().any(|known| Path::new(known).starts_with(&place.project)) => return None,
        _ => "the project's folder does not exist",
    };
    Some(Place { refusal: why.to_owned(), ..place.clone() })
}

/// Holds the writers of some volumes, until it is dropped.
struct Paused<'a>(&'a Disk, &'a [String]);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.storage.disks().of(self.0.process.host).paused.retain(|name| !self.1.contains(name));
    }
}

impl VolumeHost for Access {
    fn uptime(&self) -> Duration {
        self.disk.storage.uptime(self.disk.process.host)
    }

    fn holdings(&self) -> BoxFuture<'_, Result<BTreeMap<GroupId, Holding>, String>> {
        Box::pin(async move {
            self.disk.take_time(1, 5).await;
            let mut holdings = BTreeMap::new();
            self.disk.read(|folders| {
                for (id, group) in &folders.groups {
                    let is_gone = group.existing.iter().any(|name| !folders.volumes.contains_key(name));
                    let holding = Holding {
                        mark: group.mark.clone().filter(|_| !is_gone),
                        copy: group.copy.as_ref().map(|copy| copy.0),
                        restored: group.restored.as_ref().map(|restored| restored.0),
                        kept: group.kept.iter().map(|kept| kept.0.clone()).collect(),
                        invalid_mark: group.mark.as_ref().filter(|_| is_gone).map(|mark| mark.entry),
                        stuck: None,
                        refused: group.restored.iter().flat_map(|_| group.refused.clone()).collect(),
                    };
                    holdings.extend((holding != Holding::default()).then_some((*id, holding)));
                }
            });
            // The answer may be outdated when it arrives.
            self.disk.take_time(1, 5).await;
            Ok(holdings)
        })
    }

    fn size<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            self.disk.take_time(1, 50).await;
            Ok(Bytes(self.disk.read(|folders| folders.copy(names))?.values().flatten().count() as u64))
        })
    }

    fn write_mark<'a>(&'a self, mark: &'a Mark) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.note(&format!("marks {:?} at {}", mark.role, mark.entry.index));
            let change = |folders: &mut Folders| {
                put_mark(folders, mark);
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn take_over<'a>(&'a self, mark: &'a Mark, source: Source) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.note(&format!("takes over {source:?}"));
            let change = |folders: &mut Folders| {
                self.check_unused(folders, mark)?;
                let new = match source {
                    Source::Copy => folders.of(mark.group).copy.take().map(|copy| copy.1),
                    Source::Restored(_) => folders.of(mark.group).restored.take().map(|restored| restored.1),
                };
                let new = new.ok_or("there is nothing to put in place")?;
                let is_replaced = |name: &&String| source == Source::Copy || new.contains_key(*name);
                // A folder that the new mark lacks stays as it is, and a volume gets the data.
                let place = |name: &String| mark.folder(name).map_or(name, |folder| &folder.path).clone();
                let replaced = mark.volumes.iter().filter(is_replaced);
                let old =
                    replaced.filter_map(|name| Some((name.clone(), folders.volumes.remove(&place(name))?))).collect();
                self.set_aside(folders, mark.group, old, "replaced");
                // A volume that has stood for a folder ends when the data is at that path.
                let arriving = mark.in_place.iter().filter(|folder| new.contains_key(&folder.volume));
                let mut former = folders.take(&Vec::from_iter(arriving.map(|folder| folder.volume.clone())));
                former.retain(|name, rows| new.get(name) != Some(rows));
                self.set_aside(folders, mark.group, former, "replaced");
                let own = new.into_iter().filter(|(name, _)| mark.volumes.contains(name));
                folders.volumes.extend(own.map(|(name, writes)| (place(&name), writes)));
                put_mark(folders, mark);
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn step_down<'a>(&'a self, mark: &'a Mark, leftover: Leftover) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.note(&format!("steps down to {leftover:?}"));
            let change = |folders: &mut Folders| {
                self.check_unused(folders, mark)?;
                match &leftover {
                    Leftover::Copy(label) => folders.of(mark.group).copy = Some((*label, folders.take(&mark.volumes))),
                    Leftover::Kept(reason) => {
                        let old = folders.take(&mark.volumes);
                        self.set_aside(folders, mark.group, old, reason);
                    }
                }
                put_mark(folders, mark);
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn remove_copy(&self, group: GroupId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let change = |folders: &mut Folders| {
                folders.of(group).copy = None;
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn keep_copy<'a>(&'a self, group: GroupId, reason: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let change = |folders: &mut Folders| {
                let old = folders.of(group).copy.take().map(|copy| copy.1).unwrap_or_default();
                self.set_aside(folders, group, old, reason);
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn remove_restore(&self, group: GroupId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let change = |folders: &mut Folders| {
                folders.of(group).restored = None;
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn release(&self, group: GroupId, removes_data: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.note("releases");
            let change = |folders: &mut Folders| {
                let own = folders.of(group);
                (own.mark, own.copy) = (None, None);
                let placed = std::mem::take(&mut own.existing);
                folders.volumes.retain(|name, _| !(removes_data && placed.contains(name)));
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn remove_kept(&self, group: GroupId, id: KeptId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let change = |folders: &mut Folders| {
                folders.of(group).kept.retain(|kept| kept.0.id != id);
                Ok(())
            };
            self.disk.change(change).await
        })
    }

    fn users(&self, volumes: &[String]) -> Vec<TaskId> {
        self.disk.read(|folders| self.users_in(folders, volumes))
    }

    fn allow_starts(&self, group: GroupId, is_allowed: bool) {
        if !self.disk.process.is_dead() {
            let mut disks = self.disk.storage.disks();
            let open = &mut disks.of(self.disk.process.host).open;
            open.remove(&group);
            open.extend(is_allowed.then_some(group));
        }
    }

    fn set_lease(&self, group: GroupId, until: Option<Duration>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            self.disk.take_time(1, 10).await;
            let mut disks = self.disk.storage.disks();
            let machine = disks.of(self.disk.process.host);
            for name in machine.folders.of(group).mark.iter().flat_map(|mark| &mark.volumes) {
                machine.leases.remove(name);
                machine.leases.extend(until.map(|until| (name.clone(), until)));
            }
            Ok(true)
        })
    }

    fn kill_users<'a>(&'a self, volumes: &'a [String]) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.disk.take_time(1, 10).await;
            self.users(volumes).into_iter().for_each(|task| self.kernel.end(task, 137));
            Ok(())
        })
    }

    fn send(
        &self,
        transfer: Transfer,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'_, Result<Copied, TransferError>> {
        Box::pin(async move {
            let (storage, here) = (&self.disk.storage, self.disk.process.host);
            let broken = |why: &str| TransferError::Interrupted(why.to_owned());
            let is_draft = transfer.kind == TransferKind::Draft;
            progress.send_modify(|progress| progress.pass = 1);
            self.disk.take_time(20, if is_draft { 1_200 } else { 150 }).await;
            let (mut label, mut paused) = (transfer.label, None);
            if let Some(seat) = &transfer.seat {
                paused = Some(self.pause(seat, &transfer.volumes).await);
                label.wall = seat.instant(wall(&storage.trace));
            }
            let contents = self.disk.read(|folders| folders.copy(&transfer.volumes)).map_err(TransferError::Failed)?;
            drop(paused);
            let writes = (!is_draft).then_some(contents);
            let parcel = Parcel { group: transfer.group, from: self.node, label, writes };
            let there = storage.disks().host_of(transfer.to).ok_or_else(|| broken("the receiver is unknown"))?;
            if !self.network.travel(here, there).await {
                return Err(broken("the receiver is unreachable"));
            }
            self.note(&format!("sends {:?} {} to {}", transfer.kind, parcel.label.id.number, there.0));
            let answer = {
                let mut disks = storage.disks();
                if !is_draft {
                    disks.history.note_copy(parcel.label);
                    disks.sent.push((there, parcel.clone()));
                }
                disks.deliver(there, parcel)
            };
            let answer = timeout(ANSWER_WITHIN, answer).await.ok().and_then(Result::ok);
            let arrives = self.network.travel(there, here).await;
            self.disk.take_time(1, 5).await;
            let answer = answer.filter(|_| arrives).ok_or_else(|| broken("the connection broke"))?;
            answer.map(|()| Copied::default()).map_err(TransferError::Interrupted)
        })
    }

    fn next_offer(&self) -> BoxFuture<'_, Box<dyn Offer>> {
        Box::pin(async move {
            let delivery = self.offers.lock().await.recv().await;
            match delivery {
                Some(delivery) => Box::new(Incoming { disk: self.disk.clone(), delivery }) as Box<dyn Offer>,
                // A later worker has taken the host over.
                None => std::future::pending().await,
            }
        })
    }

    fn pull<'a>(&'a self, _: &'a str, _: &'a RegistryAuth) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.disk.take_time(1, 800).await;
            Ok(())
        })
    }

    fn back_up(
        &self,
        orders: Arc<VolumeOrders>,
        _: BackupSettings,
        _: watch::Sender<Progress>,
    ) -> BoxFuture<'_, BackupResult> {
        Box::pin(async move {
            let (group, storage) = (&orders.group, &self.disk.storage);
            let copy = self.disk.read(|folders| folders.groups.get(&group.id)?.copy.clone());
            self.disk.take_time(100, 1_200).await;
            let (entry, wall) =
                (group.backup.running.as_ref().map(|run| run.entry).unwrap_or_default(), wall(&storage.trace));
            let failed = |error: &str| BackupResult { entry, wall, error: error.into(), ..BackupResult::default() };
            let (wall, contents) = match copy {
                _ if storage.disks().is_target_failing => return failed("the target does not answer"),
                Some((label, contents)) => (label.wall, contents),
                None => return failed("this node has no copy"),
            };
            let backup = StoredBackup {
                id: format!("{:032x}{:032x}", storage.dice.wide(), storage.dice.wide()),
                at: wall.0,
                volumes: contents.keys().cloned().collect(),
                paths: contents.keys().cloned().collect(),
                cluster: CLUSTER.to_string(),
                group: group.id.to_string(),
                era: entry.era,
                index: entry.index,
                repository: group.name.clone(),
                ..StoredBackup::default()
            };
            let snapshot = backup.id.clone();
            storage.disks().backups.push((backup, contents));
            BackupResult { entry, wall, snapshot, has_repository: true, ..BackupResult::default() }
        })
    }

    fn save_folders<'a>(
        &'a self,
        orders: &'a VolumeOrders,
        restore: &'a Restore,
        _: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(async move {
            let change = |folders: &mut Folders| {
                let mut names = Vec::from_iter(restore.converts().cloned());
                if let RestoreSource::Volumes { takes_folders: false, .. } = restore.source {
                    let taken = restore.places.iter().filter(|place| place.refusal.is_empty());
                    names.extend(taken.map(|place| place.folder.volume.clone()));
                }
                let converted = folders.copy(&names)?;
                let (_, restored) = folders.of(orders.group.id).restored.as_mut().ok_or("the restore is gone")?;
                restored.extend(converted);
                Ok(())
            };
            self.disk.change(change).await.map_err(TransferError::Failed)
        })
    }

    fn deliver<'a>(
        &'a self,
        _: &'a VolumeOrders,
        _: &'a Restore,
        _: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(async move {
            Err(TransferError::Failed("every node can read the simulated target, so none needs a delivery".into()))
        })
    }

    fn restore(
        &self,
        orders: Arc<VolumeOrders>,
        restore: Restore,
        _: watch::Sender<Progress>,
    ) -> BoxFuture<'_, Result<(), TransferError>> {
        Box::pin(async move {
            self.disk.take_time(100, 1_200).await;
            let writes =
                self.stored(&restore.source).ok_or_else(|| TransferError::Failed("the source is gone".into()))?;
            if self.disk.storage.disks().is_target_failing && writes.keys().any(|name| name.contains("_folder.")) {
                self.disk.take_time(5_000, 6_000).await;
                return Err(TransferError::Failed("the target does not answer".into()));
            }
            writes.values().for_each(|volume| self.disk.storage.disks().history.note_restore(volume.clone()));
            let change = |folders: &mut Folders| {
                let refused = restore.places.iter().filter_map(|place| refused(folders, place)).collect();
                let own = folders.of(orders.group.id);
                (own.restored, own.refused) = (Some((restore.began, writes)), refused);
                Ok(())
            };
            self.disk.change(change).await.map_err(TransferError::Failed)
        })
    }
}

#[async_trait]
impl Offer for Incoming {
    fn group(&self) -> GroupId {
        self.delivery.0.group
    }

    fn from(&self) -> NodeId {
        self.delivery.0.from
    }

    fn copy(&self) -> CopyId {
        self.delivery.0.label.id
    }

    fn restore(&self) -> Option<EntryId> {
        None
    }

    async fn accept(self: Box<Self>) -> Result<(), TransferError> {
        let Self { disk, delivery: (Parcel { group, label, writes, .. }, reply) } = *self;
        disk.take_time(5, 100).await;
        if let Some(writes) = writes {
            let newer = disk.read(|folders| {
                folders.groups.get(&group)?.copy.as_ref().map(|copy| copy.0.id).filter(|id| *id > label.id)
            });
            if let Some(newer) = newer {
                let text = format!("host {} replaces copy {newer:?} with {:?}", disk.process.host.0, label.id);
                disk.storage.witness.accuse(Violation::new("older copy", text));
            }
            disk.storage.change(disk.process.host, |folders| folders.of(group).copy = Some((label, writes)));
        }
        disk.take_time(1, 20).await;
        // The sender may have given up.
        let _ = reply.send(Ok(()));
        Ok(())
    }

    async fn refuse(self: Box<Self>, reason: String) {
        let Self { delivery: (_, reply), .. } = *self;
        // The sender may have given up.
        let _ = reply.send(Err(reason));
    }
}
