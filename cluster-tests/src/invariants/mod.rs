//! Invariants that must hold even if faults occur. Each checker uses only facts that are visible from outside: states,
//! digests, containers and answers.
//!
//! The simulator calls the checkers after every entry and at the end. The tests of each checker use artificial data to
//! show that it detects violations.

pub mod i01_acknowledged_writes;
pub mod i02_one_leader;
pub mod i04_nothing_forgotten;
pub mod i05_fresh_reads;
pub mod i06_equal_digests;
pub mod i10_one_task_per_slot;
pub mod i12_convergence;
pub mod i14_only_forward;
pub mod i16_capacity;
pub mod i20_unique_addresses;
pub mod i21_one_writer;
pub mod i22_updates;

#[cfg(test)]
mod fixture;

use std::fmt;

/// Violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant, e.g. `I6`.
    pub invariant: &'static str,
    pub text: String,
}

impl Violation {
    pub fn new(invariant: &'static str, text: impl Into<String>) -> Self {
        Self { invariant, text: text.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.text)
    }
}
