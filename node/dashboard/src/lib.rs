//! The dashboard's server. It is a client of the daemon with the rights of its user, and has none of its own.
//!
//! `docs/internals/design/dashboard.md` explains how the parts work together, and how to add a page or an action.

mod limits;

mod door;
mod files;
mod server;
mod sign_in;

mod answers;
pub mod calls;
mod feed;
pub mod mirror;
mod patch;
mod socket;
mod tab;

pub mod chart;
mod pages;
pub mod scene;
mod search;
pub mod view;

pub mod actions;
mod streams;
mod styled;
mod terminal;

#[cfg(test)]
pub mod example;

pub use feed::Context;
pub use server::Dashboard;

#[cfg(test)]
#[path = "../../../common/types/tests/shared/histories.rs"]
mod histories;
