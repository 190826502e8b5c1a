//! Tests that call Docker's API.

mod answers;
mod fields;
mod port;
