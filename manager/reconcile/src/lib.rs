//! Decides the next commands and the nodes' orders from the replicated state.
//!
//! The crate is pure: it has no clock, no randomness and no I/O. The leader, previews and the simulator run the same
//! functions.

pub mod orchestrate;

pub mod autoscale;
pub mod condition;
pub mod deploy_watch;
pub mod explain;
pub mod floating;
pub mod follow;
pub mod inherit;
pub mod jobs;

pub mod cluster_backup;
pub mod images;
pub mod volumes;

pub mod assign;

// The tests of the crates above include the harness too, so it names this crate as they do.
#[cfg(test)]
extern crate self as rswarm_reconcile;
#[cfg(test)]
#[path = "../tests/harness/mod.rs"]
mod harness;
