//! The parts of a running manager that its API and its leader both use, from the bottom to the top.

pub(crate) mod aside;
pub mod environment;

pub mod changes;
pub mod consensus;
pub mod trust;

pub(crate) mod edge;
pub mod liveness;
pub(crate) mod sites;

pub mod recover;

pub mod core;
pub mod dispatcher;
pub(crate) mod images;
pub(crate) mod load;
