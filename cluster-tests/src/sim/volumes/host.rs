//! A daemon's access to the simulated disk of its host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use rswarm_types::service::RegistryAuth;
use rswarm_types::volume::{
    BackupResult, BackupSettings, CopyId, KeptCopy, Mark, Progress, Restore, RestoreSource, VolumeOrders,
};
use rswarm_types::{Bytes, GroupId, KeptId, NodeId, TaskId};
use rswarm_worker::volumes::{Holding, Leftover, Offer, Source, Transfer, TransferError, TransferKind, VolumeHost};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::VOLUME;
use super::storage::{Delivery, Folders, Parcel, Storage};
use crate::invariants::Violation;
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
        (machine.daemon, machine.allows_starts) = (Some((node, sender)), false);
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

    fn check_unused(&self) -> Result<(), String> {
        if self.kernel.users(VOLUME).is_empty() { Ok(()) } else { Err("a container still uses the volume".into()) }
    }

    fn kept_copy(&self, reason: &str) -> KeptCopy {
        let storage = &self.disk.storage;
        let (id, volumes) = (KeptId(storage.dice.wide()), vec![VOLUME.to_owned()]);
        KeptCopy { id, volumes, wall: wall(&storage.trace), reason: reason.to_owned(), ..KeptCopy::default() }
    }
}

fn put_mark(folders: &mut Folders, mark: &Mark) {
    (folders.group, folders.mark) = (Some(mark.group), Some(mark.clone()));
    folders.has_existed = folders.is_in_place() && folders.volume.is_some();
}

#[async_trait]
impl VolumeHost for Access {
    fn uptime(&self) -> Duration {
        self.disk.storage.uptime(self.disk.process.host)
    }

    async fn holdings(&self) -> Result<BTreeMap<GroupId, Holding>, String> {
        self.disk.take_time(1, 5).await;
        let holding = self.disk.read(|folders| {
            let is_gone = folders.volume.is_none() && folders.has_existed;
            let holding = Holding {
                mark: folders.mark.clone().filter(|_| !is_gone),
                copy: folders.copy.as_ref().map(|copy| copy.0),
                restored: folders.restored.as_ref().map(|restored| restored.0),
                kept: folders.kept.iter().map(|kept| kept.0.clone()).collect(),
                invalid_mark: folders.mark.as_ref().filter(|_| is_gone).map(|mark| mark.entry),
                stuck: None,
            };
            folders.group.zip(Some(holding).filter(|holding| *holding != Holding::default()))
        });
        // The answer may be outdated when it arrives.
        self.disk.take_time(1, 5).await;
        Ok(holding.into_iter().collect())
    }

    async fn size(&self, _: &[String]) -> Result<Bytes, String> {
        self.disk.take_time(1, 50).await;
        Ok(self.disk.read(|folders| Bytes(folders.volume.as_ref().map_or(0, Vec::len) as u64)))
    }

    async fn write_mark(&self, mark: &Mark) -> Result<(), String> {
        self.note(&format!("marks {:?} at {}", mark.role, mark.entry.index));
        let change = |folders: &mut Folders| {
            put_mark(folders, mark);
            Ok(())
        };
        self.disk.change(change).await
    }

    async fn take_over(&self, mark: &Mark, source: Source) -> Result<(), String> {
        self.note(&format!("takes over {source:?}"));
        let change = |folders: &mut Folders| {
            self.check_unused()?;
            let new = match source {
                Source::Copy => folders.copy.take().map(|copy| copy.1),
                Source::Restored(_) => folders.restored.take().map(|restored| restored.1),
            };
            let old = folders.volume.replace(new.ok_or("there is nothing to put in place")?);
            folders.kept.extend(old.map(|old| (self.kept_copy("replaced"), old)));
            put_mark(folders, mark);
            Ok(())
        };
        self.disk.change(change).await
    }

    async fn step_down(&self, mark: &Mark, leftover: Leftover) -> Result<(), String> {
        self.note(&format!("steps down to {leftover:?}"));
        let change = |folders: &mut Folders| {
            self.check_unused()?;
            match (folders.volume.take(), &leftover) {
                (Some(volume), Leftover::Copy(label)) => folders.copy = Some((*label, volume)),
                (Some(volume), Leftover::Kept(reason)) => folders.kept.push((self.kept_copy(reason), volume)),
                (None, _) => {}
            }
            put_mark(folders, mark);
            Ok(())
        };
        self.disk.change(change).await
    }

    async fn remove_copy(&self, _: GroupId) -> Result<(), String> {
        let change = |folders: &mut Folders| {
            folders.copy = None;
            Ok(())
        };
        self.disk.change(change).await
    }

    async fn remove_restore(&self, _: GroupId) -> Result<(), String> {
        let change = |folders: &mut Folders| {
            folders.restored = None;
            Ok(())
        };
        self.disk.change(change).await
    }

    async fn release(&self, _: GroupId, removes_data: bool) -> Result<(), String> {
        self.note("releases");
        let change = |folders: &mut Folders| {
            if removes_data && folders.is_in_place() {
                folders.volume = None;
            }
            (folders.mark, folders.copy, folders.has_existed) = (None, None, false);
            Ok(())
        };
        self.disk.change(change).await
    }

    async fn remove_kept(&self, _: GroupId, id: KeptId) -> Result<(), String> {
        let change = |folders: &mut Folders| {
            folders.kept.retain(|kept| kept.0.id != id);
            Ok(())
        };
        self.disk.change(change).await
    }

    fn users(&self, volumes: &[String]) -> Vec<TaskId> {
        volumes.iter().flat_map(|name| self.kernel.users(name)).collect()
    }

    fn allow_starts(&self, _: GroupId, is_allowed: bool) {
        if !self.disk.process.is_dead() {
            self.disk.storage.disks().of(self.disk.process.host).allows_starts = is_allowed;
        }
    }

    async fn set_lease(&self, _: GroupId, until: Option<Duration>) -> Result<bool, String> {
        self.disk.take_time(1, 10).await;
        self.disk.storage.disks().of(self.disk.process.host).lease = until;
        Ok(true)
    }

    async fn kill_users(&self, volumes: &[String]) -> Result<(), String> {
        self.disk.take_time(1, 10).await;
        self.users(volumes).into_iter().for_each(|task| self.kernel.end(task, 137));
        Ok(())
    }

    async fn send(
        &self,
        transfer: Transfer,
        progress: watch::Sender<Progress>,
    ) -> Result<Option<String>, TransferError> {
        let (storage, here) = (&self.disk.storage, self.disk.process.host);
        let broken = |why: &str| TransferError::Interrupted(why.to_owned());
        let is_draft = transfer.kind == TransferKind::Draft;
        progress.send_modify(|progress| progress.pass = 1);
        self.disk.take_time(20, if is_draft { 1_200 } else { 150 }).await;
        let writes = (!is_draft).then(|| self.disk.read(|folders| folders.volume.clone().unwrap_or_default()));
        let parcel = Parcel { group: transfer.group, from: self.node, label: transfer.label, writes };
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
        answer.map(|()| None).map_err(TransferError::Interrupted)
    }

    async fn next_offer(&self) -> Box<dyn Offer> {
        let delivery = self.offers.lock().await.recv().await;
        match delivery {
            Some(delivery) => Box::new(Incoming { disk: self.disk.clone(), delivery }),
            // A later worker has taken the host over.
            None => std::future::pending().await,
        }
    }

    async fn pull(&self, _: &str, _: &RegistryAuth) -> Result<(), String> {
        self.disk.take_time(1, 800).await;
        Ok(())
    }

    async fn back_up(&self, _: Arc<VolumeOrders>, _: BackupSettings, _: watch::Sender<Progress>) -> BackupResult {
        BackupResult { error: "the simulator has no backups".into(), ..BackupResult::default() }
    }

    async fn restore(
        &self,
        _: Arc<VolumeOrders>,
        restore: Restore,
        _: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        self.disk.take_time(100, 1_200).await;
        let RestoreSource::Kept { id, .. } = restore.source else {
            return Err(TransferError::Failed("the simulator has no backups".into()));
        };
        let kept =
            self.disk.read(|folders| folders.kept.iter().find(|kept| kept.0.id == id).map(|kept| kept.1.clone()));
        let writes = kept.ok_or_else(|| TransferError::Failed("the kept copy is gone".into()))?;
        self.disk.storage.disks().history.note_restore(writes.clone());
        let change = |folders: &mut Folders| {
            folders.restored = Some((restore.began, writes));
            Ok(())
        };
        self.disk.change(change).await.map_err(TransferError::Failed)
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

    async fn accept(self: Box<Self>) -> Result<(), TransferError> {
        let Self { disk, delivery: (Parcel { label, writes, .. }, reply) } = *self;
        disk.take_time(5, 100).await;
        if let Some(writes) = writes {
            let newer = disk.read(|folders| folders.copy.as_ref().map(|copy| copy.0.id).filter(|id| *id > label.id));
            if let Some(newer) = newer {
                let text = format!("host {} replaces copy {newer:?} with {:?}", disk.process.host.0, label.id);
                disk.storage.witness.accuse(Violation::new("older copy", text));
            }
            disk.storage.change(disk.process.host, |folders| folders.copy = Some((label, writes)));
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
