//! Tests with several members.

mod cluster;
mod common;
mod simulation;
mod slow_disk;
mod slow_links;
mod vacancy;
