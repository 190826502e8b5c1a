//! Collects the tasks' reports, and detects lost rows and databases that write at the same time.

use std::collections::{BTreeMap, BTreeSet};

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
}

impl Writer {
    pub fn is_database(&self) -> bool {
        ["db", "postgres"].contains(&self.service.as_str())
    }
}

/// Something that is wrong unless the user was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incident {
    /// A task did not find these acknowledged rows.
    Loss { by: Writer, volume: String, rows: BTreeSet<u64> },
    /// A database wrote after a later one had started on its host.
    Overlap { old: Writer, new: Writer },
}

/// The reports of all tasks. The numbers of rows also serve as a clock.
#[derive(Default)]
pub struct Rows {
    /// The task that asked for each number.
    writers: Vec<Writer>,
    /// The number of each task's first row, which gives the order in which the tasks started.
    first: BTreeMap<String, u64>,
    /// For each volume, its rows with the moments of their acknowledgement.
    owed: BTreeMap<String, BTreeMap<u64, u64>>,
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

    /// Returns the host on which the database ran last.
    pub fn database_host(&self) -> Option<String> {
        self.writers.iter().rfind(|writer| writer.is_database()).map(|writer| writer.host.clone())
    }

    /// Returns the acknowledged rows of a volume.
    pub fn owed(&self, volume: &str) -> BTreeSet<u64> {
        self.owed.get(volume).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Gives a task the number of its next row. The task reads its volumes only after this.
    pub fn begin(&mut self, writer: Writer) -> u64 {
        let row = self.now();
        let first = *self.first.entry(writer.task.clone()).or_insert(row);
        let meanwhile = self.writers[first as usize..].iter().rev().take_while(|other| other.task != writer.task);
        for new in meanwhile.filter(|new| writer.is_database() && new.is_database() && new.host == writer.host) {
            if self.first[&new.task] > first {
                self.incidents.push(Incident::Overlap { old: writer.clone(), new: new.clone() });
            }
        }
        self.writers.push(writer);
        row
    }

    /// Acknowledges a row in a volume, in which its task has found these rows.
    pub fn wrote(&mut self, row: u64, volume: &str, found: &BTreeSet<u64>) {
        let now = self.now();
        let owed = self.owed.entry(volume.to_owned()).or_default();
        let missing = owed.iter().filter(|(other, at)| **at <= row && !found.contains(other));
        let rows: BTreeSet<u64> = missing.map(|(other, _)| *other).collect();
        owed.retain(|other, _| !rows.contains(other));
        owed.insert(row, now);
        if !rows.is_empty() {
            let by = self.writers[row as usize].clone();
            self.incidents.push(Incident::Loss { by, volume: volume.to_owned(), rows });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(task: &str, service: &str) -> Writer {
        Writer { task: task.into(), service: service.into(), ..Writer::default() }
    }

    #[test]
    fn only_rows_that_were_acknowledged_before_a_read_are_owed() {
        let mut rows = Rows::default();
        let (one, two) = (rows.begin(writer("a", "db")), rows.begin(writer("b", "sharer")));
        rows.wrote(one, "v", &[one].into());
        rows.wrote(two, "v", &[two].into());
        assert_eq!(rows.incidents, []);
        let three = rows.begin(writer("b", "sharer"));
        rows.wrote(three, "v", &[two, three].into());
        assert_eq!(
            rows.incidents,
            [Incident::Loss { by: writer("b", "sharer"), volume: "v".into(), rows: [one].into() }]
        );
    }

    #[test]
    fn a_database_that_writes_beside_its_successor_is_noticed() {
        let (mut rows, old, new) = (Rows::default(), writer("a", "db"), writer("b", "postgres"));
        for one in [&old, &new, &new] {
            rows.begin(one.clone());
        }
        assert_eq!(rows.incidents, []);
        rows.begin(old.clone());
        assert_eq!(rows.incidents[0], Incident::Overlap { old, new });
    }
}
