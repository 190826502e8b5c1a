//! Tests that run the benchmarks and the proof on the hosts of a lab.

mod compare;
mod meter;
mod prove;
mod scale;
mod speed;
