//! The managers' decisions about volumes. `docs/design/volumes.md` explains the protocol.

mod needed;
pub use needed::needed;

pub(crate) mod adopt;
pub(crate) mod drain;
mod standbys;
pub mod steps;
pub(crate) mod target;
pub(crate) mod usage;
