//! Managed volumes on a node: its marks, the copies that it sends and receives, and its leases.
//!
//! `docs/internals/design/volumes.md` explains the protocol.

mod host;
pub use host::*;

mod plan;
mod round;

mod keeper;
pub(crate) use keeper::Keeper;

mod channels;
pub(crate) use channels::{Channels, Outbox, Reports};

mod group;
mod jobs;
pub use round::{RoundStep, Seat};
