//! I4: after a restart, a Raft member still has its vote, and every log entry that it has applied.
//!
//! A member that forgets does harm only if further faults follow at the right moment. This check does not need them.

use std::collections::BTreeMap;

use rswarm_raft::MemberId;

use super::Violation;

const NAME: &str = "I4";

/// The Raft state that a member must still have after a restart.
#[derive(Clone, Copy, Debug, Default)]
pub struct Knowledge {
    /// Term of its vote.
    pub term: u64,
    /// Index of its last entry.
    pub entry: Option<u64>,
}

/// The Raft state of each member at the end of its process.
#[derive(Clone, Debug, Default)]
pub struct Members {
    known: BTreeMap<MemberId, Knowledge>,
}

impl Members {
    /// Records what a member must still know after its restart.
    pub fn ended(&mut self, member: MemberId, knowledge: Knowledge) {
        self.known.insert(member, knowledge);
    }

    /// Checks what a member has read from its disk.
    pub fn started(&self, manager: &str, member: MemberId, now: Knowledge) -> Option<Violation> {
        let before = self.known.get(&member)?;
        let text = if now.term < before.term {
            format!("{manager} has forgotten its vote of term {}, and starts in term {}", before.term, now.term)
        } else {
            let lost = before.entry.filter(|_| now.entry < before.entry)?;
            format!("{manager} had applied entry {lost}, and starts without it")
        };
        Some(Violation::new(NAME, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_vote_and_a_lost_entry_are_caught_and_a_new_member_is_not() {
        let mut members = Members::default();
        members.ended(MemberId(1), Knowledge { term: 3, entry: Some(9) });
        for (member, term, entry, is_caught) in [
            (1, 3, Some(9), false),
            (1, 4, Some(12), false),
            (1, 2, Some(9), true),
            (1, 3, Some(8), true),
            (1, 3, None, true),
            (2, 0, None, false),
        ] {
            let violation = members.started("m", MemberId(member), Knowledge { term, entry });
            assert_eq!(violation.is_some(), is_caught, "member {member}, term {term}, entry {entry:?}");
        }
    }
}
