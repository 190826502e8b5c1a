//! The managers' decisions about volumes. `docs/internals/design/volumes.md` explains the protocol.

pub(crate) mod adopt;
pub mod backups;
pub(crate) mod constrained;
pub(crate) mod drain;
pub(crate) mod events;
pub(crate) mod folders;
pub(crate) mod host_paths;
mod needed;
pub(crate) mod operations;
pub(crate) mod relay;
pub(crate) mod removed;
pub(crate) mod replaced;
pub mod repositories;
pub(crate) mod requests;
pub(crate) mod rounds;
pub(crate) mod snapshots;
mod split;
pub(crate) mod stack_list;
mod standbys;
pub mod steps;
pub(crate) mod target;
pub(crate) mod troubles;
pub(crate) mod usage;
pub(crate) mod views;

pub use needed::needed;
