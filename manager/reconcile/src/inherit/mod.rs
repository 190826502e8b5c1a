//! Completes a deploy with the protections that users have typed, and that its files lack.

pub mod guards;
pub mod ports;
