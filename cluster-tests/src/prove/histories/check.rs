//! Decides whether a history is linearizable: whether each operation could have taken effect at one instant between its
//! call and its answer.
//!
//! `todc-utils` does the search. This file has the rules of one key, and adds unknown outcomes and a limit.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use todc_utils::{Action as Event, History, Specification, WGLChecker};

/// Maximum number of steps of the search for each operation. Rejecting 1,300 operations with 145 unknown outcomes takes
/// more than 100.
const STEPS_PER_OPERATION: u64 = 1_000;

/// A call of a client, with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    pub key: usize,
    /// Index of the manager that was asked last.
    pub manager: usize,
    /// Time before the call and after the answer, in microseconds on one clock for all clients.
    pub began_us: u64,
    pub ended_us: u64,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates the key with the value 0.
    Create {
        version: u64,
    },
    Read {
        version: u64,
        value: u64,
    },
    /// Sets the value if the key has the version `from`. A client only uses versions from answers that it has received.
    Update {
        from: u64,
        value: u64,
        outcome: Outcome,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The key now has this version.
    Applied(u64),
    /// The key had this version instead of `from`.
    Stale(u64),
    /// The managers said that nothing has changed, because they have no leader.
    NoLeader,
    /// There was no answer. The update may take effect at any later time, or never.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// No order explains the operations on this key.
    Impossible(usize),
    /// The search for this key has reached its limit.
    Undecided(usize),
}

/// Checks each key alone. A history is linearizable exactly if that of each key is.
pub fn check(history: &[Operation]) -> Verdict {
    check_within(history, STEPS_PER_OPERATION)
}

fn check_within(history: &[Operation], steps_per_operation: u64) -> Verdict {
    for key in history.iter().map(|operation| operation.key).collect::<BTreeSet<_>>() {
        let operations: Vec<&Operation> = history.iter().filter(|operation| operation.key == key).collect();
        let steps_left = Rc::new(Cell::new(steps_per_operation * operations.len() as u64));
        if !WGLChecker::<Register>::is_linearizable(events(&operations, &steps_left)) {
            return if steps_left.get() == 0 { Verdict::Undecided(key) } else { Verdict::Impossible(key) };
        }
    }
    Verdict::Linearizable
}

/// Returns the operations of one key, with a read that misses the last write acknowledged before it. `choice` selects
/// the read. `None`: no read follows two writes.
pub fn with_stale_read(history: &[Operation], choice: u64) -> Option<Vec<Operation>> {
    let first = choice.checked_rem(history.len() as u64)? as usize;
    (first..history.len()).chain(0..first).find_map(|at| {
        let read = history[at];
        let Action::Read { .. } = read.action else { return None };
        let earlier = history.iter().filter(|other| other.key == read.key && other.ended_us < read.began_us);
        let written = earlier.filter_map(|other| match other.action {
            Action::Update { value, outcome: Outcome::Applied(version), .. } => Some((version, value)),
            _ => None,
        });
        let (version, value) = written.collect::<BTreeSet<_>>().into_iter().nth_back(1)?;
        let mut broken = history.to_vec();
        broken[at].action = Action::Read { version, value };
        broken.retain(|operation| operation.key == read.key);
        Some(broken)
    })
}

/// Returns the calls and answers in the order of their times.
///
/// Updates with an unknown outcome end after an additional last step. Before that step, they may only take effect, and
/// after it they do nothing. If they could do nothing at any time, the search would try every subset of them.
fn events(operations: &[&Operation], steps_left: &Rc<Cell<u64>>) -> History<Step> {
    let spans = operations.iter().map(|operation| {
        let is_open = matches!(operation.action, Action::Update { outcome: Outcome::Unknown, .. });
        (operation.began_us, if is_open { u64::MAX } else { operation.ended_us }, Some(operation.action))
    });
    let mut events = Vec::new();
    for (id, (began, ended, action)) in spans.chain([(u64::MAX - 1, u64::MAX - 1, None)]).enumerate() {
        let step = Step { action, steps_left: Rc::clone(steps_left) };
        // At equal times, calls come first, because the clock cannot tell the order.
        events.push(((began, 0), id, Event::Call(step.clone())));
        events.push(((ended, 1), id, Event::Response(step)));
    }
    events.sort_by_key(|(time, ..)| *time);
    History::from_actions(events.into_iter().map(|(_, id, event)| (id, event)).collect())
}

#[derive(Clone, Debug)]
struct Step {
    /// `None` is the last step.
    action: Option<Action>,
    steps_left: Rc<Cell<u64>>,
}

/// State of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Register {
    Missing,
    At {
        version: u64,
        value: u64,
    },
    /// An update without an answer has taken effect, and nobody has seen its version yet.
    After {
        from: u64,
        value: u64,
    },
    Ended,
}

impl Register {
    /// Returns the value, if the key can have this version.
    fn value_at(self, seen: u64) -> Option<u64> {
        match self {
            Self::At { version, value } if seen == version => Some(value),
            Self::After { from, value } if seen > from => Some(value),
            _ => None,
        }
    }

    /// Returns the next state, or `None` if the action cannot happen in this one.
    fn after(self, action: Action) -> Option<Register> {
        match action {
            _ if self == Self::Ended => Some(self),
            Action::Create { version } => (self == Self::Missing).then_some(Self::At { version, value: 0 }),
            Action::Read { version, value } => {
                (self.value_at(version)? == value).then_some(Self::At { version, value })
            }
            Action::Update { from, value, outcome } => {
                let is_current = matches!(self, Self::At { version, .. } if version == from);
                match outcome {
                    Outcome::Applied(version) => (is_current && version > from).then_some(Self::At { version, value }),
                    Outcome::Stale(version) => {
                        self.value_at(version).filter(|_| version != from).map(|value| Self::At { version, value })
                    }
                    Outcome::NoLeader => Some(self),
                    Outcome::Unknown => is_current.then_some(Self::After { from, value }),
                }
            }
        }
    }
}

impl Specification for Register {
    type State = Register;
    type Operation = Step;

    fn init() -> Register {
        Register::Missing
    }

    fn apply(step: &Step, state: &Register) -> (bool, Register) {
        // At the limit, no step is possible, so the search ends soon.
        let Some(left) = step.steps_left.get().checked_sub(1) else { return (false, *state) };
        step.steps_left.set(left);
        let next = step.action.map_or(Some(Register::Ended), |action| state.after(action));
        (next.is_some(), next.unwrap_or(*state))
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Applied, NoLeader, Stale, Unknown};
    use super::*;
    use crate::sim::dice::Dice;

    fn read(version: u64, value: u64) -> Action {
        Action::Read { version, value }
    }

    fn update(from: u64, value: u64, outcome: Outcome) -> Action {
        Action::Update { from, value, outcome }
    }

    /// Returns a history of a key that starts with the version 1.
    fn history(spans: &[(u64, u64, Action)]) -> Vec<Operation> {
        let spans = [(0, 0, Action::Create { version: 1 })].into_iter().chain(spans.iter().copied());
        spans.map(|(began_us, ended_us, action)| Operation { key: 0, manager: 0, began_us, ended_us, action }).collect()
    }

    #[test]
    fn concurrent_operations_and_unknown_outcomes_are_accepted() {
        for (what, spans) in [
            ("reads during a write", &[(1, 9, update(1, 7, Applied(5))), (2, 3, read(1, 0)), (4, 5, read(5, 7))][..]),
            ("equal times", &[(1, 2, update(1, 7, Applied(5))), (2, 3, read(1, 0))]),
            ("the later call wins", &[(1, 9, update(1, 7, Stale(5))), (2, 8, update(1, 8, Applied(5)))]),
            ("never applied", &[(1, 2, update(1, 7, Unknown)), (3, 4, update(1, 8, Applied(5))), (5, 6, read(5, 8))]),
            ("applied long after", &[(1, 2, update(1, 7, Unknown)), (3, 4, read(1, 0)), (5, 6, read(9, 7))]),
            (
                "seen only by a refusal",
                &[(1, 2, update(1, 7, Unknown)), (3, 4, update(1, 8, Stale(9))), (5, 6, update(9, 6, Applied(10)))],
            ),
            ("no leader", &[(1, 2, update(1, 7, NoLeader)), (3, 4, read(1, 0))]),
        ] {
            assert_eq!(check(&history(spans)), Verdict::Linearizable, "{what}");
        }
    }

    #[test]
    fn each_kind_of_broken_history_is_rejected() {
        let (write, open) = ((1, 2, update(1, 7, Applied(5))), (1, 2, update(1, 7, Unknown)));
        for (what, spans) in [
            ("a lost write or a stale read", &[write, (3, 4, read(1, 0))][..]),
            ("two winners", &[write, (1, 2, update(1, 8, Applied(6)))]),
            ("a value that nobody wrote", &[write, (3, 4, read(5, 8))]),
            ("a read of the future", &[(1, 2, read(5, 7)), (3, 4, update(1, 7, Applied(5)))]),
            ("reads go back", &[(1, 9, update(1, 7, Applied(5))), (2, 3, read(5, 7)), (4, 5, read(1, 0))]),
            ("the version goes back", &[write, (3, 4, update(5, 8, Applied(4)))]),
            ("a refusal of the current version", &[(1, 2, update(1, 7, Stale(1)))]),
            ("a refusal by an old state", &[write, (3, 4, update(5, 8, Stale(1)))]),
            ("a retry is refused by its first attempt", &[(1, 2, update(1, 7, Stale(5)))]),
            ("a refused update took effect", &[write, (3, 4, update(1, 8, Stale(5))), (5, 6, read(6, 8))]),
            ("an update without a leader took effect", &[(1, 2, update(1, 7, NoLeader)), (3, 4, read(5, 7))]),
            ("an unknown update is undone", &[open, (3, 4, read(5, 7)), (5, 6, read(1, 0))]),
            ("an unknown update is applied twice", &[open, (3, 4, read(5, 7)), (5, 6, read(6, 7))]),
            ("an unknown update ignores its version", &[open, (3, 4, update(1, 8, Applied(5))), (5, 6, read(6, 7))]),
            ("an unknown update is seen before its call", &[(1, 2, read(5, 7)), (3, 4, update(1, 7, Unknown))]),
        ] {
            assert_eq!(check(&history(spans)), Verdict::Impossible(0), "{what}");
        }
    }

    #[test]
    fn a_search_that_reaches_its_limit_is_undecided() {
        assert_eq!(check_within(&history(&[(1, 2, read(1, 0))]), 1), Verdict::Undecided(0));
    }

    /// Returns the history of six clients of a correct register. A fifth of the updates get no answer.
    fn generated(dice: &Dice, length: u64) -> Vec<Operation> {
        let (mut version, mut value) = (1, 0);
        // The version that each client has seen last, and the time of its last answer.
        let mut clients = [(1, 0); 6];
        let mut spans = Vec::new();
        for now in (1..=length).map(|step| step * 10) {
            let (seen, free_at) = &mut clients[dice.below(6) as usize];
            if *free_at >= now {
                continue;
            }
            let (from, kind) = (*seen, dice.below(10));
            let is_applied = kind < 5 && from == version && (kind > 0 || dice.chance(50));
            if is_applied {
                (version, value) = (now, now);
            }
            let action = match kind {
                0 => update(from, now, Unknown),
                1..5 => update(from, now, if is_applied { Applied(version) } else { Stale(version) }),
                _ => read(version, value),
            };
            let began = dice.between(*free_at, now) + 1;
            (*seen, *free_at) = (if kind == 0 { from } else { version }, now + dice.below(30));
            spans.push((began, *free_at, action));
        }
        history(&spans)
    }

    #[test]
    fn generated_histories_pass_and_fail_with_one_stale_read() {
        for seed in 0..20 {
            let dice = Dice::new(seed);
            let history = generated(&dice, 150);
            assert_eq!(check(&history), Verdict::Linearizable, "seed {seed}");
            let broken = with_stale_read(&history, dice.number()).unwrap();
            assert_eq!(check(&broken), Verdict::Impossible(0), "seed {seed}");
        }
        assert_eq!(with_stale_read(&history(&[(1, 2, read(1, 0))]), 3), None);
        assert_eq!(with_stale_read(&[], 3), None);
    }
}
