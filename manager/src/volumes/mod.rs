//! The managers' decisions about volumes. `docs/design/volumes.md` explains the protocol.

pub mod backups;
pub mod repositories;

mod needed;
pub use needed::needed;

pub(crate) mod adopt;
pub(crate) mod drain;
pub(crate) mod target;
pub(crate) mod usage;

pub(crate) mod events;
pub(crate) mod requests;
pub(crate) mod troubles;
pub(crate) mod views;
mod standbys;
pub mod steps;
pub(crate) mod target;
pub(crate) mod usage;
