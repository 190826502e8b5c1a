//! Records to which backends each container has had connections.
//!
//! When a backend ends, rswarm deletes the tracked connections to it, so that clients notice this. The kernel tracks
//! the connections of the whole machine in a single table, so each search for the connections of one container takes
//! milliseconds. Rules therefore add the backend of each new connection to a set in the container's namespace, and
//! rswarm only searches the connections of containers with this backend in their set.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use super::rules::{HOOK_POSTROUTING, PRIORITY_SNAT, base, kind, of, rule};
use crate::model::Version;
use crate::model::ruleset::{ChainKind, Elements, Set, SetShape, Table, Value};

/// Name of a set that is not empty if the container may have had connections to further backends: before the sets
/// existed, or after they were full.
pub const OTHERS: &str = "others";
/// The only possible element of the set [`OTHERS`]. It stands for any backend.
pub const ANYBODY: [u8; 4] = [0; 4];

/// Returns the table, which is the same for all containers. The kernel fills its sets.
pub fn table() -> Arc<Table> {
    static TABLE: LazyLock<Arc<Table>> = LazyLock::new(|| {
        let note = |version| rule().is_version(version).is_dnat().note_destination(version, &set_of(version));
        let mut rules: Vec<_> = Version::BOTH.map(|version| note(version).accept().rule()).into();
        // If the set of backends is full, the rules above do not accept the packet, and this rule records that there
        // are further backends.
        rules.push(rule().is_dnat().note(&ANYBODY, OTHERS).rule());
        let chain = base(ChainKind::Nat, HOOK_POSTROUTING, PRIORITY_SNAT, rules);
        let set = |key_type, key_bytes| {
            let shape = SetShape { key_type, key_bytes, is_filled_by_kernel: true, ..SetShape::default() };
            Set { shape, elements: Elements::new() }
        };
        let of_version = |version: Version| (set_of(version), set(kind::address(version), version.octets()));
        let mut sets = BTreeMap::from(Version::BOTH.map(of_version));
        sets.insert(OTHERS.to_owned(), set(kind::MARK, 4));
        Arc::new(Table { chains: BTreeMap::from([("post".into(), chain)]), sets })
    });
    TABLE.clone()
}

/// Returns the name of the set for addresses of this IP version.
pub fn set_of(version: Version) -> String {
    of(version, "met")
}

/// Returns the content of the set [`OTHERS`] if the container may have had connections to any backend.
pub fn on_anybody() -> Elements {
    Elements::unit(ANYBODY.to_vec(), Value::None)
}
