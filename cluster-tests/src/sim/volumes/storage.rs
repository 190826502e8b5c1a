//! The volumes, marks and copies on all simulated hosts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rswarm_types::volume::{CopyLabel, EntryId, KeptCopy, Mark, MarkRole};
use rswarm_types::{GroupId, NodeId};
use tokio::sync::{mpsc, oneshot};

use super::history::{History, Writes};
use crate::sim::dice::Dice;
use crate::sim::host::lock;
use crate::sim::network::HostId;
use crate::sim::trace::Trace;
use crate::sim::witness::Witness;

/// All disks of a run. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    disks: Arc<Mutex<Disks>>,
    pub(super) witness: Witness,
    pub(super) trace: Trace,
    pub(super) dice: Dice,
}

#[derive(Default)]
pub(super) struct Disks {
    hosts: BTreeMap<HostId, Machine>,
    pub history: History,
    /// Complete copies that were sent, with their receivers. The network may deliver them again much later.
    pub sent: Vec<(HostId, Parcel)>,
}

/// What one host has.
#[derive(Default)]
pub(super) struct Machine {
    pub folders: Folders,
    /// The speed of the host's clock, in percent.
    pub speed: u32,
    /// Uptime at which the watchdog freezes the containers.
    pub lease: Option<Duration>,
    pub allows_starts: bool,
    /// The node of the last daemon, and its queue of offers.
    pub daemon: Option<(NodeId, mpsc::Sender<Delivery>)>,
}

/// The content of a disk.
#[derive(Clone, Default)]
pub(super) struct Folders {
    pub group: Option<GroupId>,
    pub mark: Option<Mark>,
    pub volume: Option<Writes>,
    /// The volume has had a folder under the owner's mark.
    pub has_existed: bool,
    pub copy: Option<(CopyLabel, Writes)>,
    pub restored: Option<(EntryId, Writes)>,
    pub kept: Vec<(KeptCopy, Writes)>,
}

/// One transfer.
#[derive(Clone)]
pub(super) struct Parcel {
    pub group: GroupId,
    pub from: NodeId,
    pub label: CopyLabel,
    /// `None` = a draft.
    pub writes: Option<Writes>,
}

/// A parcel, and the channel for the receiver's answer.
pub(super) type Delivery = (Parcel, oneshot::Sender<Result<(), String>>);

impl Folders {
    pub fn contents(&self) -> impl Iterator<Item = &Writes> {
        let (copy, restored) = (self.copy.iter().map(|copy| &copy.1), self.restored.iter().map(|restored| &restored.1));
        self.volume.iter().chain(copy).chain(restored).chain(self.kept.iter().map(|kept| &kept.1))
    }

    /// Returns whether the disk has an owner's or a sealed mark.
    pub fn is_in_place(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| mark.role != MarkRole::Standby)
    }
}

impl Disks {
    pub fn of(&mut self, host: HostId) -> &mut Machine {
        self.hosts.entry(host).or_default()
    }

    /// Returns the host whose daemon runs, or last ran, as this node.
    pub fn host_of(&self, node: NodeId) -> Option<HostId> {
        let runs = |machine: &Machine| machine.daemon.as_ref().is_some_and(|(own, _)| *own == node);
        self.hosts.iter().find(|(_, machine)| runs(machine)).map(|(host, _)| *host)
    }

    /// Hands a parcel to the daemon of a host, and returns the channel for its answer.
    pub fn deliver(&mut self, to: HostId, parcel: Parcel) -> oneshot::Receiver<Result<(), String>> {
        let (reply, answer) = oneshot::channel();
        if let Some((_, offers)) = &self.of(to).daemon {
            // If the daemon is gone, the answer's channel closes.
            let _ = offers.try_send((parcel, reply));
        }
        answer
    }
}

impl Storage {
    /// Creates empty disks, and clocks that are up to a tenth too slow or too fast.
    pub(super) fn new(hosts: impl Iterator<Item = HostId>, dice: Dice, witness: Witness, trace: Trace) -> Self {
        let machine = |host| (host, Machine { speed: dice.between(90, 111) as u32, ..Machine::default() });
        let disks = Disks { hosts: hosts.map(machine).collect(), ..Disks::default() };
        Self { disks: Arc::new(Mutex::new(disks)), witness, trace, dice }
    }

    pub(super) fn disks(&self) -> MutexGuard<'_, Disks> {
        lock(&self.disks)
    }

    pub(super) fn uptime(&self, host: HostId) -> Duration {
        self.trace.elapsed() * self.disks().of(host).speed / 100
    }

    pub(super) fn is_frozen(&self, host: HostId) -> bool {
        let uptime = self.uptime(host);
        self.disks().of(host).lease.is_some_and(|until| until <= uptime)
    }

    /// Lets a container start with the volume, and creates the volume if the host has none.
    ///
    /// # Errors
    /// Returns an error if the host has a mark, and its keeper has not allowed starts.
    pub fn mount(&self, host: HostId) -> Result<(), String> {
        let mut disks = self.disks();
        let Machine { folders, allows_starts, .. } = disks.of(host);
        if folders.mark.as_ref().is_some_and(|mark| mark.role != MarkRole::Owner || !*allows_starts) {
            return Err("the volume is closed on this node".into());
        }
        folders.volume.get_or_insert_default();
        folders.has_existed = folders.mark.is_some();
        Ok(())
    }

    /// Changes a disk as rswarm asks, and checks that this destroys no write.
    pub(super) fn change<T>(&self, host: HostId, change: impl FnOnce(&mut Folders) -> T) -> T {
        let mut disks = self.disks();
        let result = change(&mut disks.of(host).folders);
        let violation = disks.history.check_stored(disks.hosts.values().flat_map(|machine| machine.folders.contents()));
        drop(disks);
        violation.into_iter().for_each(|violation| self.witness.accuse(violation));
        result
    }

    /// Replaces a disk, as a fault.
    pub(super) fn replace(&self, host: HostId, folders: Folders) {
        let mut disks = self.disks();
        let old = std::mem::replace(&mut disks.of(host).folders, folders);
        disks.history.excuse(old.contents());
    }
}
