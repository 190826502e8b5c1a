//! Judges a change or a state: its problems, its preview, and the diagnosis of a cluster.
//!
//! The crate is pure: it has no clock, no randomness and no I/O.

pub mod admit;
pub mod review;

pub mod diagnose;
pub mod lookup;
pub mod preview;
pub mod troubles;

#[cfg(test)]
#[path = "../../reconcile/tests/harness/mod.rs"]
mod harness;

pub use admit::admit;
