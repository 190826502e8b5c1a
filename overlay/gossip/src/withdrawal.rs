//! Endpoints that their own node has withdrawn, so that they get no new connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rswarm_types::{NodeId, TaskId};

use super::dice::mix;
use super::limits::{WITHDRAWAL_AGE_MAX, WITHDRAWALS_MAX};

/// A node's statement that one of its endpoints is withdrawn or restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Withdrawal {
    pub task: TaskId,
    /// The node that runs the task. Statements of other nodes have no effect: see [`Withdrawals::is_withdrawn`].
    pub author: NodeId,
    /// The version of the endpoint in the managers' table. Once the table contains a later version, the withdrawal has
    /// no effect.
    pub version: u64,
    /// A sequence number, which the author increases with each withdrawal.
    pub seq: u64,
    /// False if the endpoint was restored.
    pub is_withdrawn: bool,
}

/// The withdrawals that a node knows, up to [`WITHDRAWALS_MAX`].
#[derive(Clone, Debug, Default)]
pub struct Withdrawals {
    held: BTreeMap<(TaskId, NodeId), Held>,
    /// The same withdrawals, sorted by creation time. The oldest comes first.
    by_age: BTreeSet<(Moment, TaskId, NodeId)>,
}

/// Milliseconds since the starting point of `now`. Negative for earlier times.
type Moment = i64;

#[derive(Clone, Copy, Debug)]
struct Held {
    withdrawal: Withdrawal,
    made_at: Moment,
}

impl Withdrawals {
    /// Stores a withdrawal if it is newer than the known one. Returns whether it was.
    pub fn learn(&mut self, withdrawal: Withdrawal, age: Duration, now: Duration) -> bool {
        let key = (withdrawal.task, withdrawal.author);
        let order = |w: &Withdrawal| (w.version, w.seq);
        if self.held.get(&key).is_some_and(|held| order(&held.withdrawal) >= order(&withdrawal)) {
            return false;
        }
        self.remove(key);
        if self.held.len() >= WITHDRAWALS_MAX
            && let Some((_, task, author)) = self.by_age.first().copied()
        {
            self.remove((task, author));
        }
        let made_at = moment(now).saturating_sub(moment(age));
        self.held.insert(key, Held { withdrawal, made_at });
        self.by_age.insert((made_at, key.0, key.1));
        true
    }

    fn remove(&mut self, key: (TaskId, NodeId)) {
        if let Some(held) = self.held.remove(&key) {
            self.by_age.remove(&(held.made_at, key.0, key.1));
        }
    }

    /// Removes withdrawals that are no longer needed. `row` returns the node and version of a task's endpoint if it is
    /// in this node's table.
    ///
    /// If the table contains a newer version of the endpoint, the withdrawal is removed. If it contains the same
    /// version, the withdrawal stays. If the endpoint is not in the table, the withdrawal stays for
    /// [`WITHDRAWAL_AGE_MAX`], so that other nodes can still get it.
    pub fn sweep(&mut self, row: impl Fn(TaskId) -> Option<(NodeId, u64)>, now: Duration) {
        let is_over = |held: &Held| match row(held.withdrawal.task) {
            Some((node, version)) if node == held.withdrawal.author => version > held.withdrawal.version,
            _ => age(held.made_at, now) >= WITHDRAWAL_AGE_MAX,
        };
        let over: Vec<_> = self.held.iter().filter(|(_, held)| is_over(held)).map(|(key, _)| *key).collect();
        for key in over {
            self.remove(key);
        }
    }

    /// Returns whether this version of the task's endpoint on this node is withdrawn.
    pub fn is_withdrawn(&self, task: TaskId, node: NodeId, version: u64) -> bool {
        let held = self.held.get(&(task, node)).map(|held| &held.withdrawal);
        held.is_some_and(|held| held.is_withdrawn && held.version >= version)
    }

    /// Returns all withdrawals and their ages.
    pub fn iter(&self, now: Duration) -> impl Iterator<Item = (Withdrawal, Duration)> {
        self.held.values().map(move |held| (held.withdrawal, age(held.made_at, now)))
    }

    pub fn get(&self, task: TaskId, author: NodeId, now: Duration) -> Option<(Withdrawal, Duration)> {
        self.held.get(&(task, author)).map(|held| (held.withdrawal, age(held.made_at, now)))
    }

    pub fn len(&self) -> usize {
        self.held.len()
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns a checksum of the withdrawals. It does not depend on their ages.
    pub fn digest(&self) -> u64 {
        let digest = |w: &Withdrawal| {
            let task = mix(w.task.0 as u64) ^ mix((w.task.0 >> 64) as u64).rotate_left(1);
            let author = mix(w.author.0 as u64 ^ (w.author.0 >> 64) as u64).rotate_left(2);
            mix(task ^ author ^ mix(w.version).rotate_left(3) ^ mix(w.seq).rotate_left(4))
        };
        self.held.values().fold(0, |sum, held| sum ^ digest(&held.withdrawal))
    }
}

fn moment(time: Duration) -> Moment {
    time.as_millis().try_into().unwrap_or(Moment::MAX)
}

fn age(made_at: Moment, now: Duration) -> Duration {
    Duration::from_millis(moment(now).saturating_sub(made_at).try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);
    const TASK: TaskId = TaskId(2);
    const NOW: Duration = Duration::from_secs(1);

    fn said(version: u64, seq: u64, is_withdrawn: bool) -> Withdrawal {
        Withdrawal { task: TASK, author: NODE, version, seq, is_withdrawn }
    }

    fn with(list: &[Withdrawal]) -> Withdrawals {
        let mut withdrawals = Withdrawals::default();
        for withdrawal in list {
            withdrawals.learn(*withdrawal, Duration::ZERO, NOW);
        }
        withdrawals
    }

    #[test]
    fn the_author_can_end_a_withdrawal_and_late_updates_change_nothing() {
        let mut withdrawals = with(&[said(5, 1, true)]);
        assert!(withdrawals.is_withdrawn(TASK, NODE, 5));
        assert!(withdrawals.learn(said(5, 2, false), Duration::ZERO, NOW));
        assert!(!withdrawals.is_withdrawn(TASK, NODE, 5));
        assert!(!withdrawals.learn(said(5, 1, true), Duration::ZERO, NOW));
        assert!(!withdrawals.is_withdrawn(TASK, NODE, 5));
    }

    #[test]
    fn only_the_node_that_runs_the_task_withdraws_it() {
        let forged = Withdrawal { author: NodeId(66), seq: 99, ..said(9, 1, true) };
        let withdrawals = with(&[forged]);
        assert!(!withdrawals.is_withdrawn(TASK, NODE, 5));
        let withdrawals = with(&[forged, said(5, 1, true)]);
        assert!(withdrawals.is_withdrawn(TASK, NODE, 5));
    }

    #[test]
    fn a_withdrawal_holds_until_the_table_moves_past_it_however_old() {
        let mut withdrawals = with(&[said(5, 1, true)]);
        let late = NOW + 10 * WITHDRAWAL_AGE_MAX;
        withdrawals.sweep(|_| Some((NODE, 5)), late);
        assert!(withdrawals.is_withdrawn(TASK, NODE, 5));
        assert!(!withdrawals.is_withdrawn(TASK, NODE, 6), "the table moved");
        withdrawals.sweep(|_| Some((NODE, 6)), late);
        assert!(withdrawals.is_empty());
    }

    #[test]
    fn a_withdrawal_of_an_unknown_task_expires_by_its_age() {
        let mut withdrawals = Withdrawals::default();
        withdrawals.learn(said(5, 1, true), WITHDRAWAL_AGE_MAX - Duration::from_secs(10), NOW);
        withdrawals.sweep(|_| None, NOW + Duration::from_secs(9));
        assert_eq!(withdrawals.len(), 1);
        withdrawals.sweep(|_| None, NOW + Duration::from_secs(10));
        assert!(withdrawals.is_empty());
    }

    #[test]
    fn a_flood_pushes_out_the_oldest_only() {
        let mut withdrawals = Withdrawals::default();
        for task in 0..=WITHDRAWALS_MAX as u128 {
            let withdrawal = Withdrawal { task: TaskId(task), ..said(1, 1, true) };
            withdrawals.learn(withdrawal, Duration::ZERO, NOW + Duration::from_millis(task as u64));
        }
        assert_eq!(withdrawals.len(), WITHDRAWALS_MAX);
        assert!(!withdrawals.is_withdrawn(TaskId(0), NODE, 1));
        assert!(withdrawals.is_withdrawn(TaskId(WITHDRAWALS_MAX as u128), NODE, 1));
    }

    #[test]
    fn digests_depend_on_the_set_and_not_on_order_or_age() {
        let other = Withdrawal { task: TaskId(3), ..said(1, 1, true) };
        assert_eq!(with(&[said(1, 1, true), other]).digest(), with(&[other, said(1, 1, true)]).digest());
        assert_ne!(with(&[said(1, 1, true)]).digest(), with(&[said(1, 2, false)]).digest());
        assert_ne!(with(&[other]).digest(), with(&[]).digest());
    }
}
