//! Timers that are found by their key and by their time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rswarm_types::TimestampMs;

/// At most one cluster time for each key. No operation looks at timers that it does not concern.
#[derive(Debug)]
pub(super) struct Timers<K> {
    by_key: BTreeMap<K, TimestampMs>,
    by_time: BTreeSet<(TimestampMs, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> Timers<K> {
    /// Sets a timer, unless the key has an earlier one.
    pub fn set(&mut self, key: K, at: TimestampMs) {
        let known = self.by_key.entry(key).or_insert(at);
        self.by_time.remove(&(*known, key));
        *known = at.min(*known);
        self.by_time.insert((*known, key));
    }

    pub fn clear(&mut self, keys: RangeInclusive<K>) {
        while let Some((key, at)) = self.by_key.range(keys.clone()).next().map(|(key, at)| (*key, *at)) {
            self.by_key.remove(&key);
            self.by_time.remove(&(at, key));
        }
    }

    /// Removes the earliest timer and returns its key, if its time has come.
    pub fn take_due(&mut self, now: TimestampMs) -> Option<K> {
        let (_, key) = self.by_time.first().copied().filter(|(at, _)| *at <= now)?;
        self.clear(key..=key);
        Some(key)
    }

    /// Returns the time of the earliest timer.
    pub fn earliest(&self) -> Option<TimestampMs> {
        self.by_time.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_earliest_time_until_it_is_due_or_cleared() {
        let mut timers = Timers::default();
        for (key, at) in [(1, 30), (1, 20), (1, 40), (2, 10), (3, 5), (4, 25)] {
            timers.set(key, TimestampMs(at));
        }
        timers.clear(2..=3);
        assert_eq!(timers.take_due(TimestampMs(19)), None);
        assert_eq!(timers.take_due(TimestampMs(20)), Some(1));
        assert_eq!(timers.earliest(), Some(TimestampMs(25)));
        assert_eq!([(); 2].map(|()| timers.take_due(TimestampMs(99))), [Some(4), None]);
    }
}
