//! Values that are shared between copies until they are changed, and fast comparison of maps that share most of their
//! content.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::ordset::DiffItem as SetDiffItem;
use imbl::{OrdMap, OrdSet};

/// A value that copies share until one of them is changed. Shared values are compared quickly.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shared<T>(Arc<T>);

impl<T> Shared<T> {
    /// Returns whether both share the same value, which means that they are equal.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    /// Copies the value if it is shared, so check first whether a change is necessary.
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

/// Returns the entries of `one` that `other` does not have or that have another value there.
pub fn entries_beyond<K: Clone + Ord, V: Clone + PartialEq>(one: &OrdMap<K, V>, other: &OrdMap<K, V>) -> Vec<(K, V)> {
    let differing = other.diff(one).filter_map(|item| match item {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => Some((key.clone(), value.clone())),
        DiffItem::Remove(..) => None,
    });
    differing.collect()
}

/// Returns the entries of `one` whose keys `other` does not have.
pub fn keys_beyond<K: Clone + Ord, V: Clone + PartialEq>(one: &OrdMap<K, V>, other: &OrdMap<K, V>) -> Vec<(K, V)> {
    let missing = other.diff(one).filter_map(|item| match item {
        DiffItem::Add(key, value) => Some((key.clone(), value.clone())),
        DiffItem::Update { .. } | DiffItem::Remove(..) => None,
    });
    missing.collect()
}

/// Returns the keys whose entries differ between two maps.
pub fn differing<'a, K: Copy + Ord, V: PartialEq>(
    one: &'a OrdMap<K, V>,
    other: &'a OrdMap<K, V>,
) -> impl Iterator<Item = K> + 'a {
    one.diff(other)
        .map(|(DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } | DiffItem::Remove(key, _))| *key)
}

/// Returns the members of `one` that `other` does not have.
pub fn members_beyond<T: Clone + Ord>(one: &OrdSet<T>, other: &OrdSet<T>) -> Vec<T> {
    let missing = other.diff(one).filter_map(|item| match item {
        SetDiffItem::Add(member) => Some(member.clone()),
        SetDiffItem::Remove(_) => None,
    });
    missing.collect()
}

/// Removes the entries that do not match. The rest stays shared.
pub fn retain<K: Clone + Ord, V: Clone>(map: &mut OrdMap<K, V>, fits: impl Fn(&K) -> bool) {
    let gone: Vec<K> = map.keys().filter(|key| !fits(key)).cloned().collect();
    gone.iter().for_each(|key| drop(map.remove(key)));
}

/// Removes the members that do not match. The rest stays shared.
pub fn retain_members<T: Clone + Ord>(set: &mut OrdSet<T>, fits: impl Fn(&T) -> bool) {
    let gone: Vec<T> = set.iter().filter(|member| !fits(member)).cloned().collect();
    gone.iter().for_each(|member| drop(set.remove(member)));
}
