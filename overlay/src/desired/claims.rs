//! Maps and sets in which each entry has an owner. All entries of one owner can be replaced at once.

use std::collections::BTreeMap;

use imbl::{OrdMap, OrdSet};
use rswarm_types::sort::SortExt;

/// Values by key and owner. If several owners set the same key, the value of the smallest owner is effective.
#[derive(Clone, Debug)]
pub struct Claims<O, K, V> {
    all: BTreeMap<(K, O), V>,
    keys: BTreeMap<O, Vec<K>>,
}

impl<O, K, V> Default for Claims<O, K, V> {
    fn default() -> Self {
        Self { all: BTreeMap::new(), keys: BTreeMap::new() }
    }
}

/// A key whose value has changed, with its old value.
pub type Turned<K, V> = (K, Option<V>);

impl<O: Copy + Default + Ord, K: Clone + Ord, V: Clone + PartialEq> Claims<O, K, V> {
    /// Returns the effective value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        // The default owner is the smallest one.
        let (first, value) = self.all.range((key.clone(), O::default())..).next()?;
        (first.0 == *key).then_some(value)
    }

    /// Returns all keys with their effective values.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let mut last = None;
        self.all.iter().filter_map(move |((key, _), value)| (last.replace(key) != Some(key)).then_some((key, value)))
    }

    /// Returns the owners with entries, starting with `first`.
    pub fn owners_from(&self, first: O) -> impl Iterator<Item = O> {
        self.keys.range(first..).map(|(owner, _)| *owner)
    }

    /// Replaces the entries of an owner, and returns the keys whose effective value has changed.
    pub fn set(&mut self, owner: O, entries: Vec<(K, V)>) -> Vec<Turned<K, V>> {
        let Some(had) = self.keys.remove(&owner).or_else(|| (!entries.is_empty()).then(Vec::new)) else {
            return Vec::new();
        };
        let is_same = had.len() == entries.len()
            && had
                .iter()
                .zip(&entries)
                .all(|(key, (new, value))| key == new && self.all.get(&(key.clone(), owner)) == Some(value));
        if is_same {
            if !had.is_empty() {
                self.keys.insert(owner, had);
            }
            return Vec::new();
        }
        let keys: Vec<K> = entries.iter().map(|(key, _)| key.clone()).collect();
        let mut touched: Vec<K> = had.iter().chain(&keys).cloned().collect();
        touched.order();
        touched.dedup();
        let before: Vec<_> = touched.into_iter().map(|key| (self.get(&key).cloned(), key)).collect();
        for key in had {
            self.all.remove(&(key, owner));
        }
        for (key, value) in entries {
            self.all.insert((key, owner), value);
        }
        if !keys.is_empty() {
            self.keys.insert(owner, keys);
        }
        let turned = before.into_iter().filter(|(before, key)| self.get(key) != before.as_ref());
        turned.map(|(before, key)| (key, before)).collect()
    }
}

/// Entries with owners, and the resulting map.
#[derive(Clone, Debug)]
pub struct ClaimedMap<O, K: Ord, V> {
    claims: Claims<O, K, V>,
    pub map: OrdMap<K, V>,
}

impl<O, K: Ord, V> Default for ClaimedMap<O, K, V> {
    fn default() -> Self {
        Self { claims: Claims::default(), map: OrdMap::new() }
    }
}

impl<O: Copy + Default + Ord, K: Clone + Ord, V: Clone + PartialEq> ClaimedMap<O, K, V> {
    pub fn set(&mut self, owner: O, entries: Vec<(K, V)>) {
        for (key, _) in self.claims.set(owner, entries) {
            match self.claims.get(&key) {
                Some(value) => drop(self.map.insert(key, value.clone())),
                None => drop(self.map.remove(&key)),
            }
        }
    }
}

/// Entries with owners but without values, and the resulting set.
#[derive(Clone, Debug)]
pub struct ClaimedSet<O, K: Ord> {
    claims: Claims<O, K, ()>,
    pub set: OrdSet<K>,
}

impl<O, K: Ord> Default for ClaimedSet<O, K> {
    fn default() -> Self {
        Self { claims: Claims::default(), set: OrdSet::new() }
    }
}

impl<O: Copy + Default + Ord, K: Clone + Ord> ClaimedSet<O, K> {
    pub fn set(&mut self, owner: O, entries: impl Iterator<Item = K>) {
        for (key, _) in self.claims.set(owner, entries.map(|key| (key, ())).collect()) {
            match self.claims.get(&key) {
                Some(()) => drop(self.set.insert(key)),
                None => drop(self.set.remove(&key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_value_of_the_first_owner_wins_after_any_changes(
            steps in prop::collection::vec((0..4u8, prop::collection::btree_map(0..6u8, 0..3u8, 0..4)), 0..30),
        ) {
            let mut kept = ClaimedMap::default();
            let mut given: BTreeMap<u8, BTreeMap<u8, u8>> = BTreeMap::new();
            for (owner, entries) in steps {
                kept.set(owner, entries.clone().into_iter().collect());
                given.insert(owner, entries);
                let mut expected = BTreeMap::new();
                for (key, value) in given.values().rev().flatten() {
                    expected.insert(*key, *value);
                }
                prop_assert_eq!(kept.map.iter().map(|(k, v)| (*k, *v)).collect::<BTreeMap<_, _>>(), expected.clone());
                prop_assert_eq!(kept.claims.iter().map(|(k, v)| (*k, *v)).collect::<BTreeMap<_, _>>(), expected);
            }
        }
    }
}
