//! Layers on the disk: unpacks, reads, writes, compares and mounts them.

pub(crate) mod changed;
pub(crate) mod layered;
pub(crate) mod merged;
pub(crate) mod mount;
pub(crate) mod unpack;
pub(crate) mod writer;
