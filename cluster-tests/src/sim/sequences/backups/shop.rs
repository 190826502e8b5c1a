//! The program of the enumeration, and the rules for its rows. It stores a file, and then a row that names the file.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use rswarm_types::TaskId;
use rswarm_types::volume::OperationPhase;

use super::commands::{FILES, FILES_PATH, NEW_IMAGE, ORDERS};
use super::{Before, Order, Outcome, Simulated};
use crate::invariants::Violation;
use crate::sim::network::HostId;

pub(super) const ROW_EVERY: Duration = Duration::from_millis(50);

/// What the shop had at its last row.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    rows: Vec<u64>,
    pub is_new: bool,
    tasks: [TaskId; 2],
    /// The volume or folder with the files, and its host.
    files: (String, u8),
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (image, (files, host)) = (if self.is_new { "new" } else { "old" }, &self.files);
        write!(f, "the {image} image has {} rows, and its files in {files} on host {host}", self.rows.len())
    }
}

#[derive(Default)]
pub(super) struct Shop {
    pub seen: Seen,
    /// Number of the last row.
    pub written: u64,
    pub is_target_failing: bool,
    /// The rows that the user has deleted with their volume. Their files may stay.
    deleted: BTreeSet<u64>,
    /// The rows that the new image has written.
    of_new_image: BTreeSet<u64>,
    /// A restore has begun, and the shop has not seen its data yet.
    may_find_backup: bool,
    /// The rows that the shop has found in place of its own, since the last order.
    found: Option<Vec<u64>>,
    has_drained: bool,
}

/// A running container: its task, its host, the source of its mount, and whether it has the new image.
type Writer = (TaskId, HostId, String, bool);

fn writer(stage: &Simulated, service: &str) -> Option<Writer> {
    stage.cluster.hosts.iter().find_map(|host| {
        let (task, _, mounts) = host
            .kernel
            .running()
            .into_iter()
            .find(|(task, ..)| task.spec.key() == service && !task.spec.is_one_off())?;
        Some((task.id, host.id, mounts.first()?.source.clone(), task.spec.task.container.image == NEW_IMAGE))
    })
}

fn writers(stage: &Simulated) -> Option<[Writer; 2]> {
    Some([writer(stage, "db")?, writer(stage, "web")?])
}

impl Shop {
    /// Checks what the containers see, and adds a row, unless one of them is missing or paused.
    pub fn write(&mut self, stage: &Simulated) {
        let storage = &stage.storage;
        let Some(both) = writers(stage) else { return };
        if both.iter().any(|(_, host, source, _)| storage.is_frozen(*host, source)) {
            return;
        }
        let [mut rows, files] = both.each_ref().map(|(_, host, source, _)| storage.rows(*host, source));
        if let Err(violation) = self.check(&rows, &files) {
            stage.cluster.witness.accuse(violation);
        }
        self.written += 1;
        for (_, host, source, _) in &both {
            storage.append(*host, source, self.written);
        }
        rows.push(self.written);
        let [(database, _, _, is_new), (web, host, source, _)] = both;
        self.of_new_image.extend(is_new.then_some(self.written));
        self.seen = Seen { rows, is_new, tasks: [database, web], files: (source, host.0) };
    }

    fn check(&mut self, rows: &[u64], files: &[u64]) -> Result<(), Violation> {
        if rows != files {
            let (rows, files) = (BTreeSet::from_iter(rows), BTreeSet::from_iter(files));
            let strays = files.difference(&rows).filter(|file| !self.deleted.contains(file));
            if let Some(row) = rows.difference(&files).chain(strays).next() {
                return Err(Violation::new("two instants", format!("only the database or only the folder has {row}")));
            }
        }
        if rows != self.seen.rows {
            if !std::mem::take(&mut self.may_find_backup) {
                return Err(Violation::new(
                    "lost rows",
                    format!("{} rows follow {}", rows.len(), self.seen.rows.len()),
                ));
            }
            self.found = Some(rows.to_vec());
        }
        Ok(())
    }

    pub fn begin(&mut self, order: Order, stage: &Simulated) -> Before {
        self.found = None;
        self.may_find_backup |= matches!(order, Order::Restore | Order::RollBackWithData);
        self.has_drained |= order == Order::Drain;
        let saved = stage.storage.saved_rows(ORDERS).pop().unwrap_or_default();
        Before { seen: self.seen.clone(), was_writing: writers(stage).is_some(), saved }
    }

    /// Notes that the user is about to delete the database, with all rows that it has ever had.
    pub fn delete_rows(&mut self) {
        self.deleted.extend(1..=self.written);
        self.seen.rows.clear();
    }

    /// Returns whether the shop must run after an order. Only a new image waits for a backup.
    pub fn must_write(&self, order: Order, before: &Before, outcome: &Outcome) -> bool {
        match order {
            Order::Stop | Order::Down | Order::DownWithVolumes => false,
            Order::UpOld | Order::UpNew => {
                let is_same = before.seen.is_new == (order == Order::UpNew);
                is_same || outcome.is_accepted && !self.is_target_failing
            }
            _ => before.was_writing,
        }
    }

    pub fn has_wanted_image(&self, order: Order) -> bool {
        !matches!(order, Order::UpOld | Order::UpNew) || self.seen.is_new == (order == Order::UpNew)
    }

    /// Judges an order after the cluster has carried it out.
    pub fn judge(
        &mut self,
        order: Order,
        before: &Before,
        outcome: &Outcome,
        stage: &Simulated,
    ) -> Result<(), Violation> {
        let fail = |rule, text: &str| Err(Violation::new(rule, format!("after {order:?}, {text}")));
        let has_failed = outcome.operation.as_ref().is_some_and(|own| own.phase == OperationPhase::Failed);
        if !outcome.has_replaced_data()
            && self.found.is_some()
            && matches!(order, Order::Restore | Order::RollBackWithData)
        {
            return fail("half a restore", "the data has changed although the restore has failed");
        }
        if has_failed && !outcome.has_loss && before.was_writing && self.seen.tasks != before.seen.tasks {
            return fail("needless stop", "tasks have stopped for a restore whose data never arrived");
        }
        if outcome.has_replaced_data() && before.was_writing {
            let found = self.found.as_ref().unwrap_or(&self.seen.rows);
            if order == Order::Restore && *found != before.saved {
                return fail("other backup", "the database lacks the rows of its latest backup");
            }
            let is_by_new = |row: &u64| self.of_new_image.contains(row);
            if order == Order::RollBackWithData && found.last().is_some_and(|row| is_by_new(row) != self.seen.is_new) {
                return fail("rejected version", "an image runs on the data of the other one");
            }
        }
        for volume in [ORDERS, FILES].map(str::to_owned) {
            let hosts = stage.cluster.hosts.iter();
            let kept: BTreeSet<u64> = hosts.flat_map(|host| stage.storage.kept_rows(host.id, &volume)).collect();
            let is_lost = |row: &u64| !kept.contains(row) && !self.deleted.contains(row);
            if let Some(row) = (1..=self.written).find(is_lost) {
                return fail("destroyed row", &format!("no node has {row} of {volume}"));
            }
        }
        // Data that a drain has brought back waits for the user.
        let is_called = !self.has_drained || outcome.is_accepted && matches!(order, Order::UpOld | Order::UpNew);
        let home = stage.cluster.witness.newest().stack(super::STACK).and_then(|stack| stack.home);
        let is_at_home = self.seen.files.1 == 0 && home == Some(stage.desk().node());
        if writers(stage).is_some() && is_at_home && is_called && self.seen.files.0 != FILES_PATH {
            return fail("unused folder", "the data is on the home, but not at its path");
        }
        Ok(())
    }
}
