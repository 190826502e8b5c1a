//! Lets the groups of a round pause at one instant on this node.
//!
//! Each group's copy takes the same steps, and waits after each one until the others have taken it. A group that fails
//! leaves, and the others go on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::volume::Invariant;
use rswarm_types::{GroupId, TaskId, TimestampMs};
use tokio::sync::watch;

/// What a group of a round has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoundStep {
    /// It has sent its first drafts.
    Drafted,
    /// It has listed the files of its large items.
    Listed,
    /// It has caught up with the changes since its first drafts.
    CaughtUp,
    /// Its `before` hook has run.
    Hooked,
    Frozen,
    /// Its writers may run again.
    Read,
}

#[derive(Debug, Default)]
struct Meeting {
    /// The groups for which the others wait.
    expected: BTreeSet<GroupId>,
    steps: BTreeMap<GroupId, RoundStep>,
    /// All groups have caught up. From now on, no group joins, and a second attempt gets an instant of its own.
    is_closed: bool,
    writers: BTreeMap<GroupId, Vec<TaskId>>,
    instant: Option<TimestampMs>,
}

/// The groups of one round on this node.
#[derive(Debug, Default)]
pub(super) struct Round(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    meeting: watch::Sender<Meeting>,
    freezing: tokio::sync::Mutex<()>,
}

impl Round {
    /// Sets the groups that may still make their copy.
    pub fn expect(&self, groups: BTreeSet<GroupId>) {
        self.0.meeting.send_if_modified(|meeting| {
            let next = if meeting.is_closed { &meeting.expected & &groups } else { groups };
            std::mem::replace(&mut meeting.expected, next) != meeting.expected
        });
    }

    /// Returns the seat for one attempt of a group, unless that comes too late.
    pub fn seat(&self, group: GroupId) -> Option<Seat> {
        let is_open = !self.0.meeting.borrow().is_closed && Invariant::RoundPausesTogether.is_on();
        is_open.then(|| Seat { round: Arc::clone(&self.0), group })
    }
}

/// One attempt of a group in a round.
#[derive(Debug)]
pub struct Seat {
    round: Arc<Shared>,
    group: GroupId,
}

impl Seat {
    /// Notes a step, and waits until all groups have taken it. Cancel safe.
    pub async fn reach(&self, step: RoundStep) {
        let meeting = &self.round.meeting;
        meeting.send_modify(|meeting| _ = meeting.steps.insert(self.group, step));
        let is_reached = |meeting: &Meeting| meeting.expected.iter().all(|id| meeting.steps.get(id) >= Some(&step));
        // This value has the sender, so the wait cannot fail.
        drop(meeting.subscribe().wait_for(is_reached).await);
        meeting.send_modify(|meeting| meeting.is_closed |= step >= RoundStep::CaughtUp);
    }

    /// Names the containers that the group is going to freeze. Call this before [`RoundStep::Hooked`].
    pub fn set_writers(&self, writers: Vec<TaskId>) {
        self.round.meeting.send_modify(|meeting| drop(meeting.writers.insert(self.group, writers)));
    }

    /// Returns whether a container writes to two groups, as one that mounts a folder around both does. The groups must
    /// then freeze in turns, and thaw together.
    pub fn shares_writers(&self) -> bool {
        let (meeting, mut seen) = (self.round.meeting.borrow(), BTreeSet::new());
        meeting.writers.values().flatten().any(|writer| !seen.insert(*writer))
    }

    /// Waits until no other group is freezing a writer of this one.
    pub async fn turn_to_freeze(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if self.shares_writers() { Some(self.round.freezing.lock().await) } else { None }
    }

    /// Returns the wall time of the round's instant. The first group that asks sets it.
    pub fn instant(&self, now: TimestampMs) -> TimestampMs {
        let mut instant = now;
        self.round.meeting.send_modify(|meeting| instant = *meeting.instant.get_or_insert(now));
        instant
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.round.meeting.send_modify(|meeting| match meeting.is_closed {
            true => _ = meeting.expected.remove(&self.group),
            // The others wait for its next attempt.
            false => _ = meeting.steps.remove(&self.group),
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

    fn seats() -> (Round, [Seat; 2]) {
        let round = Round::default();
        round.expect(GROUPS.into());
        let seats = GROUPS.map(|group| round.seat(group).unwrap());
        (round, seats)
    }

    fn passes(seat: &Seat, step: RoundStep) -> bool {
        seat.reach(step).now_or_never().is_some()
    }

    #[test]
    fn a_group_waits_for_the_next_attempt_of_another_until_the_node_gives_that_up() {
        let (round, [one, other]) = seats();
        drop(other);
        assert!(!passes(&one, RoundStep::Drafted));
        round.expect([GROUPS[0]].into());
        assert!(passes(&one, RoundStep::Drafted));
    }

    #[test]
    fn no_group_stays_frozen_for_one_that_has_failed() {
        let (round, [one, other]) = seats();
        assert!(!passes(&one, RoundStep::CaughtUp) && passes(&other, RoundStep::CaughtUp));
        assert!(!passes(&one, RoundStep::Frozen));
        drop(other);
        round.expect(GROUPS.into());
        assert!(passes(&one, RoundStep::Frozen));
        assert!(round.seat(GROUPS[1]).is_none());
    }

    #[test]
    fn the_groups_share_their_instant() {
        let (_round, [one, other]) = seats();
        assert_eq!([one.instant(TimestampMs(5)), other.instant(TimestampMs(7))], [TimestampMs(5); 2]);
    }
}
