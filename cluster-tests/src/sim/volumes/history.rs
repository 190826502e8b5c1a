//! Remembers every acknowledged write, and checks what the invariants of volumes promise.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::TimestampMs;
use rswarm_types::volume::{CopyId, CopyLabel, EntryId, Origin, VolumeGroup};

use super::MAX_LOSS;
use crate::invariants::Violation;

/// The content of a volume: the wall times of its writes, in order.
pub type Writes = Vec<TimestampMs>;

#[derive(Default)]
pub struct History {
    /// The volume after the last write.
    latest: Writes,
    /// Writes that some disk must have.
    owed: BTreeSet<TimestampMs>,
    /// Every complete copy that was sent, with the time in its label. A failover announces this time.
    copies: BTreeMap<CopyId, TimestampMs>,
    /// The contents that restores have produced.
    restored: Vec<Writes>,
    /// Failovers and restores after which the new owner has not written yet.
    replacements: Vec<Origin>,
    owned_since: EntryId,
}

impl History {
    pub fn note_copy(&mut self, label: CopyLabel) {
        self.copies.insert(label.id, label.wall);
    }

    pub fn note_restore(&mut self, writes: Writes) {
        self.restored.push(writes);
    }

    /// Notes a change of the owner that may lose writes.
    pub fn note_record(&mut self, group: &VolumeGroup) {
        if group.owned_since > self.owned_since {
            self.owned_since = group.owned_since;
            let may_lose = matches!(group.origin, Origin::Promoted { .. } | Origin::Restored { .. });
            self.replacements.extend(may_lose.then_some(group.origin));
        }
    }

    /// Writes to a volume, which must have all earlier writes unless the user has given them up.
    pub fn write(&mut self, host: &str, volume: &mut Writes, now: TimestampMs, is_owner: bool) -> Option<Violation> {
        let is_allowed = *volume == self.latest || self.replacements.iter().any(|origin| self.allows(*origin, volume));
        let violation = (!is_allowed).then(|| {
            let (has, all, after) = (volume.len(), self.latest.len(), &self.replacements);
            Violation::new("older data", format!("{host} runs with {has} of {all} writes, after {after:?}"))
        });
        if is_owner {
            self.replacements.clear();
        }
        volume.push(now);
        self.latest.clone_from(volume);
        self.owed.insert(now);
        violation
    }

    fn allows(&self, origin: Origin, volume: &Writes) -> bool {
        match origin {
            Origin::Promoted { copy } => self.copies.get(&copy).is_some_and(|announced| {
                let before = self.latest.partition_point(|write| write < announced);
                let is_recent = self.latest.last().is_none_or(|last| last.since(*announced) <= MAX_LOSS);
                volume.starts_with(&self.latest[..before]) && is_recent
            }),
            _ => self.restored.contains(volume),
        }
    }

    /// Notes that a fault has destroyed these writes on one disk. No rule could have saved them.
    pub fn excuse<'a>(&mut self, destroyed: impl Iterator<Item = &'a Writes>) {
        for write in destroyed.flatten() {
            self.owed.remove(write);
        }
    }

    /// Checks that every write is on some disk.
    pub fn check_stored<'a>(&self, stored: impl Iterator<Item = &'a Writes>) -> Option<Violation> {
        let stored: BTreeSet<&TimestampMs> = stored.flatten().collect();
        let gone = self.owed.iter().filter(|write| !stored.contains(write)).count();
        (gone > 0).then(|| Violation::new("destroyed write", format!("{gone} acknowledged writes are on no disk")))
    }

    pub fn latest(&self) -> &Writes {
        &self.latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a history with writes at the times 1 to 4, and a copy from the time 3.
    fn history() -> (History, Writes) {
        let (mut history, mut volume) = (History::default(), Writes::new());
        for at in 1..=4 {
            assert_eq!(history.write("a", &mut volume, TimestampMs(at), true), None);
        }
        history.note_copy(CopyLabel { wall: TimestampMs(3), ..CopyLabel::default() });
        (history, volume)
    }

    #[test]
    fn only_a_failover_may_lose_writes_and_only_those_that_it_announced() {
        let failover = Origin::Promoted { copy: CopyId::default() };
        for (origin, kept, is_allowed) in [(Origin::Confirmed, 3, false), (failover, 2, true), (failover, 1, false)] {
            let (mut history, volume) = history();
            history.note_record(&VolumeGroup {
                owned_since: EntryId { era: 0, index: 9 },
                origin,
                ..Default::default()
            });
            let violation = history.write("b", &mut volume[..kept].to_vec(), TimestampMs(5), true);
            assert_eq!(violation.is_none(), is_allowed, "{origin:?} with {kept} writes");
        }
    }

    #[test]
    fn a_write_on_no_disk_is_found() {
        let (history, volume) = history();
        assert_eq!(history.check_stored([&volume].into_iter()), None);
        assert!(history.check_stored([&volume[..3].to_vec()].into_iter()).is_some());
    }
}
