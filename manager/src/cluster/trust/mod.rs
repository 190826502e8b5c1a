//! Decides which nodes belong to the cluster: join tokens, certificates and keys.

pub mod access;
pub mod admission;
pub mod autolock;
pub mod ca;
pub(crate) mod disconnect;
pub(crate) mod gossip_keys;
pub(crate) mod root_change;
pub mod token;
