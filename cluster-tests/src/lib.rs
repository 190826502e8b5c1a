//! Tests of whole clusters. The hosts are network namespaces that run the real binary, or parts of a simulation.

pub mod compare;
pub mod growth;
pub mod invariants;
pub mod prove;
pub mod scale;
pub mod sequences;
pub mod sim;
