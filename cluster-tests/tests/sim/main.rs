//! Tests of whole clusters in the simulator.

mod backups;
mod seeds;
mod sequences;
mod volumes;
