//! The manager: replicates the cluster's state, reconciles it, and serves the API.

mod alerts;
mod aside;
mod assign;
mod autoscale;
pub mod changes;
pub mod cluster_backup;
pub mod consensus;
mod control;
pub mod core;
mod deploy_watch;
mod diagnose;
pub mod dispatcher;
mod edge;
pub mod environment;
mod images;
mod jobs;
mod leader;
pub mod liveness;
pub mod load;
pub mod manager;
pub mod orchestrate;
mod preview;
pub mod recover;
mod roles;
mod server;
mod sign_in;
pub mod troubles;
pub mod trust;
mod volumes;

pub use assign::{Catalog, ReaderId, whole_orders};
pub use consensus::machine::{Machine, Snapshot};
pub use core::Core;
pub use environment::Environment;
pub use manager::{InitRequest, Manager, ManagerConfig, ManagerError};
pub use rswarm_raft::{ELECTION_MAX_MS, ELECTION_MIN_MS, HEARTBEAT_MS, WrapKey, in_step, keep_in_step};
pub use volumes::needed as needed_volumes;
