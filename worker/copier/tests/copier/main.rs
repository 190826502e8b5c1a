//! Tests that copy real folders.

mod common;
mod disks;
mod transfers;
