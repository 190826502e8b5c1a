//! The manager's shell: replicates the cluster's state, runs the reconcilers, and serves the API.
//!
//! The decisions are in the crates `rswarm-reconcile` and `rswarm-review`. The modules are listed from the bottom to
//! the top, and none imports one above it.

pub mod cluster;

pub mod leader;

mod control;

mod server;

pub mod manager;

#[cfg(test)]
#[path = "../reconcile/tests/harness/mod.rs"]
mod harness;

pub use cluster::consensus::machine::{Machine, Snapshot};
pub use cluster::consensus::peers::NodeCalls;
pub use cluster::core::Core;
pub use cluster::environment::Environment;
pub use control::ControlService;
pub use manager::{InitRequest, Manager, ManagerConfig, ManagerError};
pub use rswarm_raft::{ELECTION_MAX_MS, ELECTION_MIN_MS, HEARTBEAT_MS, WrapKey, in_step, keep_in_step};
