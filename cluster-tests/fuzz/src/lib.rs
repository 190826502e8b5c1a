//! Fuzz targets for the parsers of rswarm. `docs/internals/reliability.md` describes how to run them.
//!
//! A [`Target`] passes any bytes to a parser, and panics if the result breaks a rule. The program `fuzzer` searches for
//! such bytes with libFuzzer. The tests of this crate run the same targets without it.

mod jail;
mod sys;
mod target;

mod archive;
mod compose;
mod dns;
mod dockerfile;
mod gossip;
mod logs;
mod proxy;
mod raft;
mod sops;
mod traefik;

#[cfg(test)]
mod tests;

pub use target::{Runner, Target};

/// All targets.
pub static TARGETS: &[Target] = &[
    archive::BYTES,
    archive::ENTRIES,
    compose::TARGET,
    dns::TARGET,
    dockerfile::TARGET,
    dockerfile::IGNORE,
    gossip::SEALED,
    gossip::PLAIN,
    logs::TARGET,
    proxy::TARGET,
    raft::LOG,
    raft::SNAPSHOT,
    sops::TARGET,
    traefik::TARGET,
];
