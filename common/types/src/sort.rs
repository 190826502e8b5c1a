//! Sorting and collecting with little generated code.
//!
//! The compiler copies the standard library's sort, several kilobytes, for each element type and each closure.
//! Collecting into a `BTreeMap` or `BTreeSet` sorts too. The methods here avoid those copies and run slower, so hot
//! paths use the standard library.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Stable sorts for slices. All callers share one copy of the standard library's sort.
pub trait SortExt<T> {
    /// Sorts like [`slice::sort_by`].
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts like [`slice::sort`].
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }

    /// Sorts like [`slice::sort_by_key`].
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Sorts like [`slice::sort_by_cached_key`], which computes each key only once.
    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> SortExt<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let positions = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        permute(positions, &mut |a, b| self.swap(a, b));
    }

    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        if self.len() < 2 {
            return;
        }
        let keys: Vec<K> = self.iter().map(key).collect();
        let positions = sorted_positions(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        permute(positions, &mut |a, b| self.swap(a, b));
    }
}

/// A replacement for [`Iterator::collect`] that builds a `BTreeMap` or `BTreeSet` without a sort.
pub trait CollectExt: Iterator + Sized {
    /// Inserts the items one by one. If keys are equal, the tree keeps the first key and the last value.
    fn collect_tree<C: Tree<Self::Item>>(self) -> C {
        let mut tree = C::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectExt for I {}

/// A `BTreeMap` or `BTreeSet` with items of type `T`.
///
/// `Extend` alone also accepts references to the items, so the compiler could not infer `BTreeSet<_>` from it.
pub trait Tree<T>: Default + Extend<T> {}

impl<T: Ord> Tree<T> for BTreeSet<T> {}
impl<K: Ord, V> Tree<(K, V)> for BTreeMap<K, V> {}

/// Returns the current position of each element, in sorted order.
#[inline(never)]
fn sorted_positions(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..len).collect();
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

/// Moves the element at `sources[i]` to position `i`, one cycle of the permutation at a time.
#[inline(never)]
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        while sources[at] != start {
            let source = std::mem::replace(&mut sources[at], at);
            swap(at, source);
            at = source;
        }
        sources[at] = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns up to 199 pairs of a key and a position. Keys repeat, so an unstable sort gives a different result.
    fn pairs(seed: u64) -> Vec<(u64, u64)> {
        let mut state = seed;
        let mut next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            state >> 33
        };
        let keys = 1 + next() % 50;
        (0..seed % 200).map(|position| (next() % keys, position)).collect()
    }

    #[test]
    fn each_sort_matches_the_standard_stable_sort() {
        for seed in 0..1_000 {
            let mut expected = pairs(seed);
            expected.sort_by_key(|pair| pair.0);
            let mut results = [(); 4].map(|()| pairs(seed));
            results[0].order();
            results[1].order_by(|a, b| a.0.cmp(&b.0));
            results[2].order_by_key(|pair| pair.0);
            results[3].order_by_cached_key(|pair| pair.0);
            for (method, result) in results.iter().enumerate() {
                assert_eq!(*result, expected, "seed {seed}, method {method}");
            }
        }
    }

    #[test]
    fn collect_tree_matches_collect() {
        for seed in 0..200 {
            let pairs = pairs(seed);
            let map: BTreeMap<_, _> = pairs.iter().copied().collect_tree();
            assert_eq!(map, pairs.iter().copied().collect(), "seed {seed}");
            let set = pairs.iter().map(|pair| &pair.0).collect_tree::<BTreeSet<_>>();
            assert_eq!(set, pairs.iter().map(|pair| &pair.0).collect(), "seed {seed}");
        }
    }
}
