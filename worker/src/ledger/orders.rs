//! Stores orders on disk as a complete table, followed by numbered changes.

use rswarm_api::Encoded;
use rswarm_api::{Wire, pb};
use rswarm_types::Table;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::delta::Delta;
use rswarm_types::volume::VolumeOrders;
use sled::{Batch, Db};

use crate::limits::LEDGER_CHANGES_BYTES_MIN;

const WHOLE: &[u8] = b"orders";
/// Prefix of the keys of changes. The number follows in big-endian order, so that the keys are sorted.
const CHANGE: &[u8] = b"change";

/// The orders on disk, and their size.
#[derive(Debug, Default)]
pub struct Written {
    /// `None` if there are no orders, or after a failed write.
    pub orders: Option<Assignments>,
    whole_bytes: usize,
    changes_bytes: usize,
    changes: u64,
}

impl Written {
    /// Reads the orders.
    ///
    /// # Errors
    ///
    /// Returns the reason if the content is not valid.
    pub fn read(db: &Db) -> Result<Self, String> {
        let mut written = Self::default();
        if let Some(bytes) = db.get(WHOLE).map_err(|e| e.to_string())? {
            written.orders = Some(decode::<pb::Assignments, _>(&bytes)?);
            written.whole_bytes = bytes.len();
        }
        for entry in db.scan_prefix(CHANGE) {
            let (key, bytes) = entry.map_err(|e| e.to_string())?;
            if *key != *key_of(written.changes) {
                return Err(format!("change {} of the orders is missing", written.changes));
            }
            let change: Delta = decode::<pb::AssignmentChanges, _>(&bytes)?;
            let next = written.orders.take().and_then(|orders| change.apply(orders));
            written.orders =
                Some(next.ok_or_else(|| format!("change {} does not match the orders before it", written.changes))?);
            written.note_change(bytes.len());
        }
        Ok(written)
    }

    /// Writes orders without registry credentials and secrets. Only the changes are written, until they are larger than
    /// the complete table.
    ///
    /// # Errors
    ///
    /// If the write fails. The next call then writes the complete table.
    pub fn put(&mut self, db: &Db, orders: &Assignments) -> sled::Result<()> {
        let orders = &without_payloads(orders);
        let change = self.orders.take().map(|last| {
            let mut change = Delta::between(&last, orders);
            change.changed.tasks = without_credentials(&change.changed.tasks);
            change.to_pb().to_vec()
        });
        let most = self.whole_bytes.max(LEDGER_CHANGES_BYTES_MIN);
        match change.filter(|bytes| self.changes_bytes + bytes.len() <= most) {
            Some(bytes) => {
                let length = bytes.len();
                db.insert(key_of(self.changes), bytes)?;
                self.note_change(length);
            }
            None => self.put_whole(db, orders)?,
        }
        self.orders = Some(orders.clone());
        Ok(())
    }

    /// Returns the size of the complete table, if no change follows it.
    pub fn unchanged_bytes(&self) -> Option<u64> {
        (self.changes == 0).then_some(self.whole_bytes as u64)
    }

    fn put_whole(&mut self, db: &Db, orders: &Assignments) -> sled::Result<()> {
        let orders = Assignments { tasks: without_credentials(&orders.tasks), ..orders.clone() };
        let bytes = orders.to_pb().to_vec();
        let whole_bytes = bytes.len();
        // Use one transaction, so that old changes are never applied to the new table.
        let mut batch = Batch::default();
        for key in db.scan_prefix(CHANGE).keys() {
            batch.remove(key?);
        }
        batch.insert(WHOLE, bytes);
        db.apply_batch(batch)?;
        *self = Self { whole_bytes, ..Self::default() };
        Ok(())
    }

    fn note_change(&mut self, bytes: usize) {
        self.changes += 1;
        self.changes_bytes += bytes;
    }
}

fn key_of(change: u64) -> Vec<u8> {
    [CHANGE, &change.to_be_bytes()].concat()
}

fn decode<Pb: Encoded, T: Wire<Pb = Pb>>(bytes: &[u8]) -> Result<T, String> {
    let message = Pb::from_bytes(bytes.to_vec().into()).map_err(|e| e.to_string())?;
    T::from_pb(message).map_err(|e| e.to_string())
}

/// Returns the orders without the content of secrets and configs, without the edge's table, which contains keys,
/// and without the images of moves, which come with credentials.
pub fn without_payloads(orders: &Assignments) -> Assignments {
    let mut volumes = orders.volumes.clone();
    let moving = orders.volumes.iter().filter(|volume| !volume.images.is_empty());
    volumes.extend(moving.map(|volume| VolumeOrders { images: Vec::new(), ..volume.clone() }));
    Assignments { payloads: Table::default(), edge: Default::default(), volumes, ..orders.clone() }
}

/// Returns the tasks without registry credentials, and without the downloads that need them.
pub fn without_credentials(tasks: &Table<AssignedTask>) -> Table<AssignedTask> {
    let mut kept = tasks.clone();
    let secret = tasks.iter().filter(|task| !task.registry_auth.0.is_empty() || task.next_image.is_some());
    kept.extend(secret.map(|task| AssignedTask {
        registry_auth: Default::default(),
        fallback_auth: Default::default(),
        next_image: None,
        ..task.clone()
    }));
    kept
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;
    use rswarm_types::assignment::LogId;
    use rswarm_types::service::RegistryAuth;
    use rswarm_types::{ServiceId, TaskId};

    use super::*;

    fn open(path: &Path) -> Db {
        crate::ledger::folder::open_db(path).unwrap()
    }

    fn orders(index: u64, stops: &[u64]) -> Assignments {
        let task = |(id, stop_at): (u128, &u64)| AssignedTask {
            id: TaskId(id),
            service: ServiceId(1),
            stop_at: *stop_at,
            registry_auth: RegistryAuth("hunter2".into()),
            ..AssignedTask::default()
        };
        let tasks = (0..).zip(stops).map(task).collect();
        Assignments { log_id: LogId { era: 1, term: 1, index }, tasks, ..Assignments::default() }
    }

    fn remembered(orders: &Assignments) -> Assignments {
        Assignments { tasks: without_credentials(&orders.tasks), ..orders.clone() }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

        /// The input is large enough for several complete tables.
        #[test]
        fn the_last_stored_assignments_are_read_back(tables in prop::collection::vec(prop::collection::vec(0..3u64, 0..300), 1..40), reopen in 1..9usize) {
            let dir = tempfile::tempdir().unwrap();
            let mut db = open(dir.path());
            let mut written = Written::default();
            for (at, stops) in tables.iter().enumerate() {
                let next = orders(at as u64, stops);
                written.put(&db, &next).unwrap();
                if at % reopen == 0 {
                    drop(db);
                    db = open(dir.path());
                    written = Written::read(&db).unwrap();
                    prop_assert_eq!(written.orders.as_ref(), Some(&remembered(&next)));
                }
                prop_assert!(written.changes_bytes <= written.whole_bytes.max(LEDGER_CHANGES_BYTES_MIN));
            }
        }
    }

    #[test]
    fn a_small_change_among_many_tasks_is_a_small_write_with_its_position() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path());
        let mut written = Written::default();
        let mut stops = vec![0; 1_000];
        written.put(&db, &orders(1, &stops)).unwrap();
        stops[500] = 9;
        written.put(&db, &orders(2, &stops)).unwrap();
        let first = written.changes_bytes;
        assert!(first < written.whole_bytes / 100, "{first} bytes");
        written.put(&db, &orders(3, &stops)).unwrap();
        assert!(written.changes_bytes < 2 * first);
        assert_eq!(Written::read(&db).unwrap().orders.unwrap().log_id.index, 3);
    }

    #[test]
    fn changes_after_a_gap_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path());
        let mut written = Written::default();
        for index in 1..5 {
            written.put(&db, &orders(index, &[index])).unwrap();
        }
        let removed = db.remove(key_of(1)).unwrap().unwrap();
        assert_eq!(Written::read(&db).unwrap_err(), "change 1 of the orders is missing");
        db.insert(key_of(1), &removed[..removed.len() / 2]).unwrap();
        assert!(Written::read(&db).is_err(), "it is torn");
        db.insert(key_of(1), db.get(key_of(2)).unwrap().unwrap()).unwrap();
        assert_eq!(Written::read(&db).unwrap_err(), "change 1 does not match the orders before it");
    }
}
