//! Encoded rows that many sessions share, in the order of their last changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use rswarm_api::orders::RowId;
use rswarm_types::ServiceId;

/// Identifies a session in the [`super::Catalog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReaderId(pub(super) u64);

/// Numbers the changes of all sheets, so that one number tells what a session has sent.
#[derive(Default)]
pub struct Journal {
    pub version: u64,
    /// Readers that were up to date with a sheet until it changed, each with that sheet's source.
    pub outdated: Vec<(ReaderId, Option<ServiceId>)>,
    /// Number of rows that were removed since the last sweep.
    pub removals: usize,
}

struct Entry {
    id: RowId,
    /// `None` = the row was removed, which some readers may not know yet.
    bytes: Option<Box<[u8]>>,
}

/// A set of encoded rows that can tell its changes since an earlier version.
#[derive(Default)]
pub struct Sheet {
    /// The service whose endpoints these rows are; `None` for the peers.
    pub source: Option<ServiceId>,
    /// Rows by the version of their last change.
    entries: BTreeMap<u64, Entry>,
    versions: BTreeMap<RowId, u64>,
    /// Version of the last change.
    pub version: u64,
    /// Sum of the hashes of all rows.
    pub digest: u128,
    /// Version of the last removal that was forgotten. Changes since earlier versions are incomplete.
    pub swept: u64,
    /// Number of entries for removed rows.
    removed: usize,
    /// All rows in one piece, from the first use until the next change.
    whole: Option<Arc<[u8]>>,
    /// Readers that are up to date. The first change takes them out, so that further changes cost nothing per reader.
    pub waiting: BTreeSet<ReaderId>,
}

impl Sheet {
    /// Adds, replaces or removes a row.
    pub fn set(&mut self, id: RowId, row: Option<Vec<u8>>, journal: &mut Journal) {
        let old = self.versions.get(&id).and_then(|version| self.entries.get(version));
        let old = old.and_then(|entry| entry.bytes.as_deref());
        if old == row.as_deref() {
            return;
        }
        self.digest = self.digest.wrapping_sub(old.map_or(0, hash)).wrapping_add(row.as_deref().map_or(0, hash));
        journal.version += 1;
        self.version = journal.version;
        if let Some(entry) = self.versions.insert(id, self.version).and_then(|old| self.entries.remove(&old)) {
            self.removed -= usize::from(entry.bytes.is_none());
        }
        self.removed += usize::from(row.is_none());
        journal.removals += usize::from(row.is_none());
        self.entries.insert(self.version, Entry { id, bytes: row.map(Vec::into_boxed_slice) });
        self.whole = None;
        journal.outdated.extend(std::mem::take(&mut self.waiting).into_iter().map(|reader| (reader, self.source)));
    }

    /// Returns all rows.
    pub fn whole(&mut self) -> Arc<[u8]> {
        let rows = || self.entries.values().filter_map(|entry| entry.bytes.as_deref()).collect::<Vec<_>>();
        Arc::clone(self.whole.get_or_insert_with(|| rows().concat().into()))
    }

    /// Writes the changes after the version `since`.
    pub fn write_changes(&self, since: u64, out: &mut Vec<u8>) {
        for (_, entry) in self.entries.range(since + 1..) {
            match &entry.bytes {
                Some(bytes) => out.extend_from_slice(bytes),
                None => out.extend_from_slice(&entry.id.removal()),
            }
        }
    }

    /// Writes the removal of all rows that a reader with the version `since` may have.
    pub fn write_removal(&self, since: u64, out: &mut Vec<u8>) {
        // A row that was removed earlier may belong to another sheet by now.
        for (_, entry) in self.entries.iter().filter(|(version, entry)| entry.bytes.is_some() || **version > since) {
            out.extend_from_slice(&entry.id.removal());
        }
    }

    /// Forgets the rows that were removed up to the version `until`.
    pub fn sweep(&mut self, until: u64) {
        if self.removed == 0 {
            return;
        }
        self.entries.retain(|version, entry| {
            let is_forgotten = entry.bytes.is_none() && *version <= until;
            if is_forgotten {
                self.versions.remove(&entry.id);
                self.removed -= 1;
                self.swept = *version;
            }
            !is_forgotten
        });
    }
}

pub fn hash(bytes: &[u8]) -> u128 {
    digest(&SHA256, bytes).as_ref().iter().take(16).fold(0, |sum, byte| (sum << 8) | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;

    use super::*;

    const A: RowId = RowId::Peer(NodeId(1));
    const B: RowId = RowId::Peer(NodeId(2));

    #[test]
    fn the_digest_depends_only_on_the_rows() {
        let digest = |edits: &[(RowId, Option<u8>)]| {
            let (mut sheet, mut journal) = (Sheet::default(), Journal::default());
            edits.iter().for_each(|(id, byte)| sheet.set(*id, byte.map(|byte| vec![byte]), &mut journal));
            sheet.digest
        };
        assert_eq!(digest(&[(A, Some(1)), (B, Some(2))]), digest(&[(B, Some(3)), (A, Some(1)), (B, Some(2))]));
        assert_ne!(digest(&[(A, Some(1)), (B, Some(2))]), digest(&[(A, Some(1)), (B, Some(3))]));
        assert_eq!(digest(&[(A, Some(1)), (A, None)]), 0);
    }

    #[test]
    fn changes_merge_and_removals_stay_until_they_are_swept() {
        let (mut sheet, mut journal) = (Sheet::default(), Journal::default());
        sheet.set(A, Some(vec![1]), &mut journal);
        sheet.waiting.insert(ReaderId(7));
        for (id, row) in [(B, Some(vec![2])), (A, None), (B, Some(vec![3])), (B, Some(vec![3]))] {
            sheet.set(id, row, &mut journal);
        }
        assert_eq!((journal.version, journal.outdated), (4, vec![(ReaderId(7), None)]));
        let mut changes = |swept| {
            let mut out = Vec::new();
            sheet.sweep(swept);
            sheet.write_changes(1, &mut out);
            out
        };
        assert_eq!(changes(2), [A.removal().to_vec(), vec![3]].concat());
        assert_eq!(changes(3), [3]);
        assert_eq!((sheet.swept, sheet.whole().to_vec()), (3, vec![3]));
    }
}
