//! The managers' decisions about volumes. `docs/design/volumes.md` explains the protocol.

mod needed;
pub use needed::needed;
