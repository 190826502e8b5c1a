//! Detects failed nodes and spreads withdrawn endpoints between nodes, with the protocols SWIM and Lifeguard. Has no
//! clock, no randomness and no I/O.
//!
//! The managers provide the list of members ([`roster`]); gossip never adds any. Each node regularly probes some
//! members (`probe.rs`) and adds updates to everything it sends (`news.rs`). From time to time, it exchanges its whole
//! state with another node (`exchange.rs`). If several nodes cannot reach a member, and the member does not refute this
//! in time, it is declared dead (`suspicion.rs`). Nodes can also withdraw their own endpoints ([`withdrawal`]).
//!
//! SWIM: Das, Gupta, Motivala 2002. Lifeguard: Dadgar, Phillips, Currey 2018.
//! `docs/internals/adr/0009-own-gossip-core.md` explains why rswarm does not use a library.

pub mod contact;
pub mod engine;
pub mod limits;
pub mod responder;
pub mod roster;
pub mod seal;
pub mod standing;
pub mod withdrawal;

mod bytes;
mod dice;
mod exchange;
mod health;
mod message;
mod news;
mod probe;
mod queue;
mod suspicion;
mod timers;

#[cfg(test)]
mod tests;

pub use bytes::Malformed;
pub use contact::Contact;
pub use engine::{Dropped, Event, Gossip, Output, Tally};
pub use roster::{Member, Roster, RosterError};
pub use standing::{Standing, Status};
pub use withdrawal::{Withdrawal, Withdrawals};
