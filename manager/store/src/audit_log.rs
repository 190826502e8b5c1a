//! The audit log: its entries, and which of them make room for new ones.

use std::ops::Bound;
use std::sync::Arc;

use rswarm_types::access::audit::{AuditEntry, AuthorKind};
use rswarm_types::limits::{AUDIT_BYTES_MAX, AUDIT_REPEAT_MS};

use crate::state::State;

/// Number of a caller's latest entries with which a new one is compared, to find a repeat.
const REPEATS_SEARCHED: usize = 32;

/// The entries that push each other out of a full log: the refusals of one caller, or its other entries. Refusals are
/// separate, so that a caller cannot hide its own changes behind them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Share {
    kind: AuthorKind,
    name: String,
    is_refused: bool,
}

impl Share {
    pub fn of(entry: &AuditEntry) -> Self {
        // Callers who can choose their names must not get a new share with each name.
        let name = match entry.author.kind {
            AuthorKind::Anonymous => "",
            AuthorKind::Oidc => entry.subject.as_str(),
            _ => entry.author.name.as_str(),
        };
        Self { kind: entry.author.kind, name: name.into(), is_refused: !entry.note.refusal.is_empty() }
    }
}

impl State {
    /// Returns the entries of the audit log, oldest first.
    pub fn audit_log(&self) -> impl DoubleEndedIterator<Item = &Arc<AuditEntry>> {
        self.audit_after(0)
    }

    /// Returns the entries of the audit log with a higher log index, oldest first.
    pub fn audit_after(&self, index: u64) -> impl DoubleEndedIterator<Item = &Arc<AuditEntry>> {
        self.audit_entries.range::<_, u64>((Bound::Excluded(index), Bound::Unbounded)).map(|(_, row)| &row.record)
    }

    pub fn audit_entry(&self, index: u64) -> Option<&Arc<AuditEntry>> {
        self.audit_entries.get(&index).map(|row| &row.record)
    }

    /// Adds an entry, or counts it in the entry that it repeats. Returns the stored entry.
    pub(crate) fn add_to_audit_log(&mut self, entry: AuditEntry) -> Arc<AuditEntry> {
        let entry = entry.limited();
        if let Some(first) = self.repeated_by(&entry) {
            let counted = AuditEntry { count: first.count + 1, ..first.clone() };
            return self.put_audit_entry(counted);
        }
        while self.indexes.audit_weight + entry.weight() > AUDIT_BYTES_MAX
            && let Some(index) = self.oldest_of_largest_share()
        {
            self.remove_audit_entry(index);
        }
        self.put_audit_entry(entry)
    }

    fn repeated_by(&self, entry: &AuditEntry) -> Option<&AuditEntry> {
        if entry.is_change {
            return None;
        }
        let is_same = |first: &&AuditEntry| {
            !first.is_change
                && entry.at.0.abs_diff(first.at.0) < AUDIT_REPEAT_MS
                && (&first.author, &first.note, &first.changes) == (&entry.author, &entry.note, &entry.changes)
        };
        let latest = self.entries_of(Share::of(entry)).rev().take(REPEATS_SEARCHED);
        latest.filter_map(|index| self.audit_entries.get(&index)).map(|row| &*row.record).find(is_same)
    }

    fn oldest_of_largest_share(&self) -> Option<u64> {
        let (_, (_, entries)) = self.indexes.audit_shares.iter().max_by_key(|(_, (weight, _))| *weight)?;
        entries.get_min().copied()
    }

    /// Returns the log indexes of a share's entries, oldest first.
    fn entries_of(&self, share: Share) -> impl DoubleEndedIterator<Item = u64> {
        self.indexes.audit_shares.get(&share).into_iter().flat_map(|(_, entries)| entries.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::TimestampMs;
    use rswarm_types::access::audit::{Author, FieldChange, Note};
    use rswarm_types::limits::AUDIT_ENTRIES_MAX;

    use super::*;

    /// Returns the next entry. Each one has another object, so none repeats an earlier one.
    fn entry(state: &State, kind: AuthorKind, name: &str, refusal: &str) -> AuditEntry {
        let index = state.audit_log().next_back().map_or(1, |last| last.index + 1);
        AuditEntry {
            index,
            author: Author { kind, name: name.into(), ..Author::default() },
            note: Note { object: index.to_string(), refusal: refusal.into(), ..Note::default() },
            is_change: refusal.is_empty(),
            count: 1,
            ..AuditEntry::default()
        }
    }

    fn add(state: &mut State, kind: AuthorKind, name: &str, refusal: &str) {
        let entry = entry(state, kind, name, refusal);
        state.add_to_audit_log(entry);
    }

    /// Adds an entry of about 16 KiB, so that a few hundred fill the log.
    fn add_large(state: &mut State, kind: AuthorKind, name: &str, refusal: &str) {
        let change = FieldChange { after: "x".repeat(400), ..FieldChange::default() };
        let entry = AuditEntry { changes: vec![change; 40], ..entry(state, kind, name, refusal) };
        state.add_to_audit_log(entry);
    }

    #[test]
    fn a_busy_caller_pushes_out_only_its_own_oldest_entries() {
        let mut state = State::empty();
        (0..10).for_each(|_| add(&mut state, AuthorKind::User, "ops", ""));
        (0..AUDIT_ENTRIES_MAX).for_each(|_| add(&mut state, AuthorKind::Token, "ci", ""));
        let indexes: Vec<u64> = state.audit_log().map(|entry| entry.index).collect();
        assert!((19_900..=AUDIT_ENTRIES_MAX).contains(&indexes.len()), "{}", indexes.len());
        assert!(indexes[9] == 10 && indexes[10] > 11, "{:?}", &indexes[..11]);
        assert_eq!(indexes.last(), Some(&20_010));
        assert_eq!(state.audit_after(20_008).count(), 2);
        assert_eq!(state.audit(), [""; 0]);
    }

    #[test]
    fn a_copy_without_logs_has_no_entries_and_matching_indexes() {
        let mut state = State::empty();
        add(&mut state, AuthorKind::User, "ops", "");
        let copy = state.clone().without_logs();
        assert_eq!((state.audit_log().count(), copy.audit_log().count()), (1, 0));
        assert_eq!(copy.audit(), [""; 0]);
    }

    #[test]
    fn refusals_and_changing_names_push_out_no_changes() {
        let floods = [(AuthorKind::Token, false), (AuthorKind::Anonymous, true), (AuthorKind::Oidc, true)];
        for (kind, changes_name) in floods {
            let mut state = State::empty();
            (0..5).for_each(|_| add_large(&mut state, AuthorKind::Token, "ci", ""));
            for number in 0..600 {
                let name = if changes_name { number.to_string() } else { "ci".into() };
                add_large(&mut state, kind, &name, "denied");
            }
            assert_eq!(state.audit_log().filter(|entry| entry.is_change).count(), 5, "{kind}");
            let bytes: usize = state.audit_log().map(|entry| entry.weight()).sum();
            assert!(bytes <= AUDIT_BYTES_MAX && state.audit_log().count() < 605, "{kind}: {bytes}");
        }
    }

    #[test]
    fn repeats_within_a_minute_are_counted_and_changes_never() {
        let mut state = State::empty();
        let mut repeat = |at: u64, address: &str, refusal: &str| {
            let mut entry = entry(&state, AuthorKind::User, "ops", refusal);
            (entry.at, entry.note.object, entry.author.address) = (TimestampMs(at), "web".into(), address.into());
            let stored = state.add_to_audit_log(entry);
            (stored.index, stored.count)
        };
        assert_eq!(repeat(0, "a", "denied"), (1, 1));
        assert_eq!(repeat(1, "b", "denied"), (2, 1));
        assert_eq!(repeat(AUDIT_REPEAT_MS - 1, "a", "denied"), (1, 2));
        assert_eq!(repeat(AUDIT_REPEAT_MS, "a", "denied"), (3, 1));
        assert_eq!([repeat(0, "a", ""), repeat(0, "a", "")], [(4, 1), (5, 1)]);
        assert_eq!(state.audit(), [""; 0]);
    }
}
