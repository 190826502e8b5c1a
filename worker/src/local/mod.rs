//! Containers, networks and volumes that belong to this node alone. They continue whatever happens to the cluster.

pub mod containers;
pub mod merge;
pub mod networks;
pub mod rules;
pub mod standing;
pub mod volumes;

mod address_pool;
mod calls;
mod change;
pub(crate) mod durable;
mod find;
pub mod network_requests;

pub use change::cpus;
