//! A checksum of the whole state. Two managers at the same log index must have the same digest.
//!
//! The digest is computed on demand. Each row caches its hash, so that the next call only hashes the rows that changed.

use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::spec::ServiceSpec;
use sha2::{Digest as _, Sha256};

use crate::canonical::{Canonical, WithSpec};
use crate::rows::Row;
use crate::state::{Position, State};

/// SHA-256 of one row: the number of its table, then the record, which starts with its key.
pub(crate) type RowHash = [u8; 32];

/// The tables of the state. Each row's hash includes the number of its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Table {
    Cluster = 1,
    Nodes = 2,
    Networks = 3,
    Services = 4,
    Tasks = 5,
    Restarts = 6,
    Requests = 7,
    Retired = 8,
    Cursor = 9,
    AddressCursors = 10,
    Payloads = 11,
    Certificates = 12,
    EdgeKeys = 13,
    Alerts = 25,
    Groups = 14,
    Policies = 15,
    Targets = 16,
    Subjects = 17,
    Tokens = 18,
    Allowances = 19,
    Audit = 20,
    Deploys = 24,
    Locations = 30,
    Follows = 31,
    Stacks = 32,
    ServiceData = 33,
    Tags = 34,
}

/// Wrapping 256-bit sum of row hashes. The order of the rows does not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum([u64; 4]);

impl Sum {
    fn add(&mut self, row: &RowHash) {
        let mut carry = false;
        for (limb, other) in self.0.iter_mut().zip(limbs(row)) {
            let (sum, over) = limb.overflowing_add(other);
            let (sum, over_carry) = sum.overflowing_add(u64::from(carry));
            *limb = sum;
            carry = over || over_carry;
        }
    }

    fn add_rows<'a, T: Canonical + 'a>(&mut self, table: Table, rows: impl IntoIterator<Item = &'a Row<T>>) {
        for row in rows {
            self.add(row.hash.get_or_init(|| hash_row(table, &row.record)));
        }
    }

    fn to_bytes(self) -> [u8; 32] {
        let mut out = [0; 32];
        for (place, limb) in out.chunks_exact_mut(8).zip(self.0) {
            place.copy_from_slice(&limb.to_le_bytes());
        }
        out
    }
}

impl State {
    /// Returns the checksum of the state. It is equal on all managers with equal [`Self::index`].
    pub fn digest(&self) -> [u8; 32] {
        let mut sum = Sum::default();
        sum.add_rows(Table::Cluster, &self.cluster);
        sum.add_rows(Table::Nodes, self.nodes.values());
        sum.add_rows(Table::Networks, self.networks.values());
        sum.add_rows(Table::Payloads, self.payloads.values());
        for row in self.services.values() {
            let spec = || row.spec_hash.get_or_init(|| hash_value(&row.record.spec));
            sum.add(row.hash.get_or_init(|| hash_row(Table::Services, &WithSpec(&*row.record, spec()))));
        }
        for row in self.tasks.values() {
            let spec = || self.hash_of_spec(row.record.service, &row.record.spec);
            sum.add(row.hash.get_or_init(|| hash_row(Table::Tasks, &WithSpec(&*row.record, &spec()))));
        }
        sum.add_rows(Table::Deploys, self.deploys.values());
        sum.add_rows(Table::Restarts, self.restarts.values());
        sum.add_rows(Table::Requests, self.requests.values());
        sum.add_rows(Table::Retired, self.retired.values());
        sum.add_rows(Table::Certificates, self.certificates.values());
        sum.add_rows(Table::EdgeKeys, &self.edge_keys);
        sum.add_rows(Table::Alerts, &self.alerts);
        sum.add_rows(Table::Groups, self.groups.values());
        sum.add_rows(Table::Locations, self.locations.rows.values());
        sum.add_rows(Table::Policies, self.policies.values());
        sum.add_rows(Table::Targets, self.targets.values());
        sum.add_rows(Table::Subjects, self.subjects.values());
        sum.add_rows(Table::Tokens, self.tokens.values());
        sum.add_rows(Table::Allowances, self.allowances.values());
        sum.add_rows(Table::Follows, self.follows.values());
        sum.add_rows(Table::Stacks, self.stacks.values());
        sum.add_rows(Table::ServiceData, self.service_data.values());
        sum.add_rows(Table::Tags, self.tag_records.values());
        sum.add_rows(Table::Audit, self.audit_entries.values());
        for (network, last) in &self.address_cursors {
            sum.add(&hash_row(Table::AddressCursors, &(*network, *last)));
        }
        let Position { at, index, node_number, vni } = self.position;
        sum.add(&hash_row(Table::Cursor, &((at, index), (node_number, vni))));
        sum.to_bytes()
    }

    /// Returns the hash of a spec. Uses the hash cached in the service's row if that row shares the spec's allocation.
    fn hash_of_spec(&self, service: ServiceId, spec: &Arc<ServiceSpec>) -> RowHash {
        match self.services.get(&service) {
            Some(row) if Arc::ptr_eq(&row.record.spec, spec) => {
                *row.spec_hash.get_or_init(|| hash_value(&row.record.spec))
            }
            _ => hash_value(spec),
        }
    }
}

fn limbs(row: &RowHash) -> [u64; 4] {
    let mut out = [0; 4];
    for (limb, bytes) in out.iter_mut().zip(row.chunks_exact(8)) {
        *limb = u64::from_le_bytes(bytes.try_into().expect("chunks of exactly 8 bytes"));
    }
    out
}

fn hash_row(table: Table, record: &impl Canonical) -> RowHash {
    let mut bytes = Vec::with_capacity(512);
    bytes.push(table as u8);
    record.write(&mut bytes);
    Sha256::digest(&bytes).into()
}

/// Returns the hash of a value without a table number, such as a spec that many rows share.
fn hash_value(value: &impl Canonical) -> RowHash {
    let mut bytes = Vec::with_capacity(1_024);
    value.write(&mut bytes);
    Sha256::digest(&bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_does_not_depend_on_order_and_carries_across_limbs() {
        let rows: Vec<RowHash> = (0u8..50).map(|n| Sha256::digest([n, 255]).into()).collect();
        let sum_of = |rows: &mut dyn Iterator<Item = &RowHash>| {
            let mut sum = Sum::default();
            rows.for_each(|row| sum.add(row));
            sum
        };
        let full = sum_of(&mut rows.iter());
        assert_eq!(full, sum_of(&mut rows.iter().rev()));
        assert_ne!(full, sum_of(&mut rows.iter().skip(1)));
        let mut one = [0; 32];
        one[0] = 1;
        // Adding 1 to the highest value carries through every limb.
        assert_eq!(sum_of(&mut [[255; 32], one].iter()), Sum::default());
    }
}
