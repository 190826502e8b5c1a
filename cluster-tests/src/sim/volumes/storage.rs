//! The volumes, marks and copies on all simulated hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rswarm_types::volume::{CopyLabel, EntryId, FolderInPlace, KeptCopy, Mark, MarkRole, Place};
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
    /// The stack in the label of each volume.
    pub stacks: BTreeMap<String, String>,
    /// The content of the backup target, which outlives all hosts.
    pub backups: Vec<(rswarm_api::pb::StoredBackup, Contents)>,
    /// The target takes no backups, and cannot deliver those of a project's folders.
    pub is_target_failing: bool,
}

/// What one host has.
#[derive(Default)]
pub(super) struct Machine {
    pub folders: Folders,
    /// The speed of the host's clock, in percent.
    pub speed: u32,
    /// Uptime at which the watchdog freezes the containers.
    pub leases: BTreeMap<String, Duration>,
    pub open: BTreeSet<GroupId>,
    /// The volumes whose writers wait for the last pass of a copy.
    pub paused: Vec<String>,
    /// The node of the last daemon, and its queue of offers.
    pub daemon: Option<(NodeId, mpsc::Sender<Delivery>)>,
}

/// The content of a disk.
#[derive(Clone, Default)]
pub(super) struct Folders {
    pub volumes: Contents,
    pub groups: BTreeMap<GroupId, GroupFolder>,
    /// The paths whose data has left for a volume.
    pub outdated: BTreeSet<String>,
}

/// Volumes by their names.
pub(super) type Contents = BTreeMap<String, Writes>;

/// What a disk has of a group, beside the volumes that are in place.
#[derive(Clone, Default)]
pub(super) struct GroupFolder {
    pub mark: Option<Mark>,
    /// Volumes that have existed under this mark. Without one of them, the mark is invalid.
    pub existing: BTreeSet<String>,
    pub copy: Option<(CopyLabel, Contents)>,
    pub restored: Option<(EntryId, Contents)>,
    /// The paths that the restore leaves untouched.
    pub refused: Vec<Place>,
    pub kept: Vec<(KeptCopy, Contents)>,
}

/// One transfer.
#[derive(Clone)]
pub(super) struct Parcel {
    pub group: GroupId,
    pub from: NodeId,
    pub label: CopyLabel,
    /// `None` = a draft.
    pub writes: Option<Contents>,
}

/// A parcel, and the channel for the receiver's answer.
pub(super) type Delivery = (Parcel, oneshot::Sender<Result<(), String>>);

impl Folders {
    pub fn contents(&self) -> impl Iterator<Item = &Writes> {
        let aside = self.groups.values().flat_map(|group| {
            let (copy, restored) =
                (group.copy.iter().map(|copy| &copy.1), group.restored.iter().map(|restored| &restored.1));
            copy.chain(restored).chain(group.kept.iter().map(|kept| &kept.1))
        });
        aside.chain([&self.volumes]).flat_map(BTreeMap::values)
    }

    pub fn is_in_place(&self) -> bool {
        self.groups.values().flat_map(|group| &group.mark).any(|mark| mark.role != MarkRole::Standby)
    }

    pub fn of(&mut self, group: GroupId) -> &mut GroupFolder {
        self.groups.entry(group).or_default()
    }

    /// Returns the key of a volume's data in `volumes`: the path of its folder in place, or else its name.
    pub fn source_of<'a>(&'a self, volume: &'a String) -> &'a String {
        self.in_place().find(|folder| folder.volume == *volume).map_or(volume, |folder| &folder.path)
    }

    /// The reverse of [`Self::source_of`].
    fn volume_at<'a>(&'a self, source: &'a str) -> &'a str {
        self.in_place().find(|folder| folder.path == source).map_or(source, |folder| &folder.volume)
    }

    fn in_place(&self) -> impl Iterator<Item = &FolderInPlace> {
        self.groups.values().flat_map(|group| &group.mark).flat_map(|mark| &mark.in_place)
    }

    /// Copies those of these volumes that exist. Fails if a folder in place is missing.
    pub fn copy(&self, names: &[String]) -> Result<Contents, String> {
        let mut contents = Contents::new();
        for name in names {
            let source = self.source_of(name);
            match self.volumes.get(source) {
                Some(writes) => drop(contents.insert(name.clone(), writes.clone())),
                None if source != name => return Err(format!("{source} does not exist")),
                None => {}
            }
        }
        Ok(contents)
    }

    /// Takes those of these volumes that exist out of their place.
    pub fn take(&mut self, names: &[String]) -> Contents {
        names.iter().filter_map(|name| self.volumes.remove_entry(name)).collect()
    }
}

impl Machine {
    /// Returns whether containers may start with a managed volume or folder, and its group.
    fn gate(&self, source: &str) -> Option<(bool, GroupId)> {
        let name = self.folders.volume_at(source).to_owned();
        let marks = self.folders.groups.values().flat_map(|group| &group.mark);
        let is_open = |mark: &Mark| mark.role == MarkRole::Owner && self.open.contains(&mark.group);
        marks.filter(|mark| mark.volumes.contains(&name)).map(|mark| (is_open(mark), mark.group)).max()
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
    pub fn new(hosts: impl Iterator<Item = HostId>, dice: Dice, witness: Witness, trace: Trace) -> Self {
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

    pub fn is_frozen(&self, host: HostId, source: &str) -> bool {
        let uptime = self.uptime(host);
        let mut disks = self.disks();
        let Machine { folders, leases, paused, .. } = disks.of(host);
        let volume = folders.volume_at(source);
        leases.get(volume).is_some_and(|until| *until <= uptime) || paused.iter().any(|name| name == volume)
    }

    pub fn is_closed(&self, host: HostId, source: &str) -> bool {
        self.disks().of(host).gate(source).is_some_and(|(is_open, _)| !is_open)
    }

    /// Lets a container start with these volumes and folders, and creates those that the host lacks.
    ///
    /// # Errors
    /// Returns an error if the host has a mark, and its keeper has not allowed starts.
    pub fn mount(&self, host: HostId, sources: &[String]) -> Result<(), String> {
        let mut disks = self.disks();
        let machine = disks.of(host);
        for source in sources {
            let (gate, folders) = (machine.gate(source), &mut machine.folders);
            let name = folders.volume_at(source).to_owned();
            match gate {
                Some((false, _)) => return Err("the volume is closed on this node".into()),
                Some((true, group)) if name == *source => drop(folders.of(group).existing.insert(name)),
                _ => {}
            }
            folders.volumes.entry(source.clone()).or_default();
        }
        Ok(())
    }

    /// Returns the names of a host's volumes.
    pub fn names(&self, host: HostId) -> Vec<String> {
        self.disks().of(host).folders.volumes.keys().filter(|name| !name.starts_with('/')).cloned().collect()
    }

    /// Writes a numbered row to a volume or to a folder of the host, and returns all its rows.
    pub fn append(&self, host: HostId, source: &str, row: u64) -> BTreeSet<u64> {
        let mut disks = self.disks();
        let writes = disks.of(host).folders.volumes.entry(source.to_owned()).or_default();
        writes.push(rswarm_types::units::TimestampMs(row));
        writes.iter().map(|write| write.0).collect()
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
