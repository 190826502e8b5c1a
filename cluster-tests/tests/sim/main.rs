//! Tests of whole clusters in the simulator.

mod seeds;
mod sequences;
mod volumes;
