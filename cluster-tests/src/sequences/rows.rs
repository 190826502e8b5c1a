//! Collects the tasks' reports, and detects lost rows and databases that write at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{File, Place, Store};

/// A task, as it describes itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer {
    pub task: String,
    /// Name in the compose file.
    pub service: String,
    pub slot: u64,
    pub host: String,
    pub version: u64,
    pub secret: u64,
    /// The user expected Compose's meaning for the task's file.
    pub is_compose: bool,
    pub store: Option<Store>,
    /// The [`File::data_mark`] of a database.
    pub mark: String,
}

impl Writer {
    pub fn is_database(&self) -> bool {
        ["db", "postgres"].contains(&self.service.as_str())
    }

    /// Returns `false` for a database that an update has yet to give the mounts of this file.
    pub fn has_data_of(&self, file: &File) -> bool {
        !self.is_database() || self.mark == file.data_mark() && self.service == file.database()
    }

    /// Returns whether the task must find all rows. Further replicas and the sharer are only guests.
    pub fn is_owner(&self) -> bool {
        self.slot == 1 && self.service != "sharer"
    }

    /// Returns whether the task's data at a place ends with the task, as Swarm's unnamed volumes do.
    pub fn is_fleeting(&self, place: Place) -> bool {
        !self.is_compose && (place == Place::Pages || place == Place::Orders && self.store == Some(Store::Anonymous))
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { task, service, slot, host, version, .. } = self;
        let meaning = if self.is_compose { "Compose" } else { "Swarm" };
        let store = self.store.map(|store| format!(", orders in {store:?}")).unwrap_or_default();
        write!(f, "{service}.{slot} on {host} (task {task:.5}, version {version}, {meaning}{store})")
    }
}

/// A task did not find acknowledged rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub place: Place,
    /// The previous owner of the rows.
    pub before: Writer,
    pub by: Writer,
    pub lost: BTreeSet<u64>,
    /// The earlier rows that the task found instead.
    pub found: BTreeSet<u64>,
}

/// Something that needs an excuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incident {
    Loss(Loss),
    /// A database wrote to data in which a later one had written.
    Overlap {
        place: Place,
        old: Writer,
        new: Writer,
    },
}

/// The state of one place.
#[derive(Default)]
struct Ledger {
    /// The rows, with the moments of their acknowledgement.
    owed: BTreeMap<u64, u64>,
    /// The last row of the newest owner.
    last: Option<u64>,
    /// Guests and former owners whose last report lacked rows, because they have other data.
    apart: BTreeSet<String>,
}

/// The reports of all tasks. The numbers of rows also serve as a clock.
#[derive(Default)]
pub struct Rows {
    /// The task that asked for each number.
    writers: Vec<Writer>,
    /// The number of each task's first row, which gives the order in which the tasks started.
    first: BTreeMap<String, u64>,
    ledgers: BTreeMap<Place, Ledger>,
    /// The pairs of tasks whose overlap is known, by their first rows.
    overlaps: BTreeSet<(u64, u64)>,
    /// New tasks belong to another stack with the same file, so they own no rows of the first one.
    pub has_second_stack: bool,
    of_second_stack: BTreeSet<String>,
    pub incidents: Vec<Incident>,
}

impl Rows {
    /// Returns the number of the next row.
    pub fn now(&self) -> u64 {
        self.writers.len() as u64
    }

    /// Returns the tasks that have asked for a row since this moment.
    pub fn since(&self, moment: u64) -> BTreeSet<Writer> {
        self.writers[moment as usize..].iter().cloned().collect()
    }

    pub fn writer(&self, row: u64) -> &Writer {
        &self.writers[row as usize]
    }

    /// Returns the host on which the database ran last.
    pub fn database_host(&self) -> Option<String> {
        self.writers.iter().rfind(|writer| writer.is_database()).map(|writer| writer.host.clone())
    }

    /// Returns the acknowledged rows of a place.
    pub fn owed(&self, place: Place) -> BTreeSet<u64> {
        self.ledgers.get(&place).into_iter().flat_map(|ledger| ledger.owed.keys()).copied().collect()
    }

    /// Returns the last owner that has written to a place.
    pub fn owner(&self, place: Place) -> Option<Writer> {
        Some(self.writers[self.ledgers.get(&place)?.last? as usize].clone())
    }

    /// Returns whether a guest has other data than the owner.
    pub fn is_apart(&self, place: Place, guest: &Writer) -> bool {
        self.ledgers.get(&place).is_some_and(|ledger| ledger.apart.contains(&guest.task))
    }

    /// Gives a task the number of its next row. The task reads its volumes only after this.
    pub fn begin(&mut self, writer: Writer) -> u64 {
        let row = self.now();
        if self.has_second_stack && !self.first.contains_key(&writer.task) {
            self.of_second_stack.insert(writer.task.clone());
        }
        self.first.entry(writer.task.clone()).or_insert(row);
        self.writers.push(writer);
        row
    }

    /// Acknowledges a row in a place, in which its task has found these rows.
    pub fn wrote(&mut self, row: u64, place: Place, found: &BTreeSet<u64>) {
        let (now, by, before) = (self.now(), self.writers[row as usize].clone(), self.owner(place));
        self.note_overlaps(row, place, found);
        let has_successor = before.as_ref().is_some_and(|owner| self.first[&owner.task] > self.first[&by.task]);
        let ledger = self.ledgers.entry(place).or_default();
        let missing = ledger.owed.iter().filter(|(other, at)| **at <= row && !found.contains(other));
        let lost: BTreeSet<u64> = missing.map(|(other, _)| *other).collect();
        if !by.is_owner() || has_successor || self.of_second_stack.contains(&by.task) {
            // The owner can only be asked for a guest's rows if both have the same data.
            if !lost.is_empty() {
                ledger.apart.insert(by.task);
            } else if ledger.last.is_some_and(|last| found.contains(&last)) {
                ledger.apart.remove(&by.task);
                ledger.owed.insert(row, now);
            }
            return;
        }
        if let Some(before) = before
            && !lost.is_empty()
        {
            ledger.owed = found.iter().map(|row| (*row, now)).collect();
            let found = found.range(..row).copied().collect();
            self.incidents.push(Incident::Loss(Loss { place, before, by, lost, found }));
        }
        ledger.owed.insert(row, now);
        ledger.last = Some(row);
    }

    /// Looks for other databases among the rows that were added since a database's previous row.
    fn note_overlaps(&mut self, row: u64, place: Place, found: &BTreeSet<u64>) {
        let old = &self.writers[row as usize];
        if !old.is_database() {
            return;
        }
        let first = self.first[&old.task];
        let meanwhile = found.range(first..row).rev().map(|other| &self.writers[*other as usize]);
        for new in meanwhile.take_while(|other| other.task != old.task) {
            let later = self.first[&new.task];
            if new.is_database() && later > first && self.overlaps.insert((first, later)) {
                self.incidents.push(Incident::Overlap { place, old: old.clone(), new: new.clone() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(task: &str, service: &str) -> Writer {
        Writer { task: task.into(), service: service.into(), slot: 1, ..Writer::default() }
    }

    /// Lets tasks write one row each, to one of two disks.
    fn written(writes: &[(&Writer, usize)]) -> Rows {
        let (mut rows, mut disks) = (Rows::default(), [BTreeSet::new(), BTreeSet::new()]);
        for &(writer, disk) in writes {
            let row = rows.begin(writer.clone());
            disks[disk].insert(row);
            rows.wrote(row, Place::Orders, &disks[disk]);
        }
        rows
    }

    #[test]
    fn only_rows_that_were_acknowledged_before_a_read_are_owed() {
        let mut rows = Rows::default();
        let (one, two) = (rows.begin(writer("a", "db")), rows.begin(writer("b", "db")));
        rows.wrote(one, Place::Orders, &[one].into());
        rows.wrote(two, Place::Orders, &[two].into());
        assert_eq!(rows.incidents, []);
    }

    #[test]
    fn a_change_of_data_is_one_loss_although_old_tasks_still_write() {
        let (old, sharer, new) = (writer("a", "db"), writer("b", "sharer"), writer("c", "db"));
        let rows = written(&[(&old, 0), (&sharer, 0), (&new, 1), (&old, 0), (&sharer, 0), (&new, 1)]);
        let loss = Loss { place: Place::Orders, before: old, by: new, lost: [0, 1].into(), found: [].into() };
        assert_eq!(rows.incidents, [Incident::Loss(loss)]);
        assert!(rows.is_apart(Place::Orders, &sharer));
    }

    #[test]
    fn a_database_that_writes_beside_its_successor_is_noticed() {
        let (old, new) = (writer("a", "db"), writer("b", "postgres"));
        assert_eq!(written(&[(&old, 0), (&new, 0), (&new, 0)]).incidents, []);
        let rows = written(&[(&old, 0), (&new, 0), (&old, 0)]);
        assert_eq!(rows.incidents, [Incident::Overlap { place: Place::Orders, old, new }]);
    }
}
