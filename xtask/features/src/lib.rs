//! An empty crate that makes Cargo compile each crate only once.
//!
//! Cargo enables the features of a library that the selected crates ask for. `cargo test -p rswarm-store` and
//! `cargo build --workspace` would therefore compile the libraries differently, and with them all our crates. This
//! crate depends on every library, and the tests of every crate depend on it, so all these commands enable the same
//! features. The program `rswarm` does not depend on it.
