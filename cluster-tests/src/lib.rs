//! Tests of whole clusters. The hosts are network namespaces that run the real binary, or parts of a simulation.

pub mod invariants;
pub mod lab;
pub mod prove;
pub mod sim;
