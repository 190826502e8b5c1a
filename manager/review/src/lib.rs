//! Judges a change or a state: its problems, its preview, and the diagnosis of a cluster.
//!
//! The crate is pure: it has no clock, no randomness and no I/O.

mod admit;
mod change;
pub mod problems;

pub mod diagnose;
pub mod lookup;
pub mod preview;
pub mod troubles;

#[cfg(test)]
#[path = "../../reconcile/tests/harness/mod.rs"]
mod harness;

pub use admit::{Asker, admit};
pub use change::Change;
