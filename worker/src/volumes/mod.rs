//! Managed volumes on a node: its marks, the copies that it sends and receives, and its leases.

mod host;
pub use host::*;
