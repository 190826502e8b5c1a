//! The managers' decisions about volumes. `docs/internals/design/volumes.md` explains the protocol.

pub mod adopt;
pub mod backups;
pub mod constrained;
pub mod copy;
pub mod drain;
pub mod folders;
pub mod host_paths;
mod needed;
pub mod operations;
pub mod removal;
pub mod removed;
pub mod replaced;
pub mod repositories;
pub mod requests;
pub mod rounds;
pub mod snapshots;
mod split;
pub mod stack_list;
mod standbys;
pub mod steps;
pub mod target;
pub mod usage;
pub mod views;

pub use needed::needed;
