//! Tests that place tasks on nodes.

mod common;
mod explain;
mod place;
mod random;
