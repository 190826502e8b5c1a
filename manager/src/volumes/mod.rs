//! The managers' decisions about volumes. `docs/design/volumes.md` explains the protocol.

pub mod backups;
pub mod repositories;

mod needed;
pub use needed::needed;
