//! A checksum of the whole state, with which tests compare managers. It may differ between two builds of rswarm.
//!
//! The digest is computed on demand. Each row caches its hash, so that the next call only hashes the rows that changed.

use std::hash::{Hash, Hasher};

use sha2::{Digest as _, Sha256};

use crate::rows::Row;
use crate::state::State;

impl State {
    /// Returns the checksum of the state. It is equal on all managers with equal [`Self::index`].
    pub fn digest(&self) -> u64 {
        let tables = [
            sum_rows(&self.cluster),
            sum_rows(self.nodes.values()),
            sum_rows(self.networks.values()),
            sum_rows(self.payloads.values()),
            sum_rows(self.services.values()),
            sum_rows(self.tasks.values()),
            sum_rows(self.deploys.values()),
            sum_rows(self.restarts.values()),
            sum_rows(self.requests.values()),
            sum_rows(self.retired.values()),
            sum_rows(self.certificates.values()),
            sum_rows(&self.edge_keys),
            sum_rows(&self.alerts),
            sum_rows(self.groups.values()),
            sum_rows(self.locations.rows.values()),
            sum_rows(self.policies.values()),
            sum_rows(self.targets.values()),
            sum_rows(self.subjects.values()),
            sum_rows(self.tokens.values()),
            sum_rows(self.allowances.values()),
            sum_rows(self.follows.values()),
            sum_rows(self.stacks.values()),
            sum_rows(self.service_data.values()),
            sum_rows(self.tag_records.values()),
            sum_rows(self.audit_entries.values()),
        ];
        hash_value(&(tables, &self.address_cursors, self.position))
    }
}

fn sum_rows<'a, T: Hash + 'a>(rows: impl IntoIterator<Item = &'a Row<T>>) -> u64 {
    rows.into_iter().fold(0, |sum, row| sum.wrapping_add(*row.hash.get_or_init(|| hash_value(&row.record))))
}

fn hash_value(value: &impl Hash) -> u64 {
    let mut hasher = Buffered(Vec::with_capacity(1_024));
    value.hash(&mut hasher);
    hasher.finish()
}

/// Hashes all bytes in one call. The standard hasher is slow in the simulator, which is built without optimisation.
struct Buffered(Vec<u8>);

impl Hasher for Buffered {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        Sha256::digest(&self.0).first_chunk().copied().map_or(0, u64::from_le_bytes)
    }
}
