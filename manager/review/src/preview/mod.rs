//! Previews: what a deploy, an update or a drain would do with tasks.
//!
//! A preview runs the real reconcilers and the real scheduler on a copy of the state (`trial`), with nodes on which
//! everything succeeds (`nodes`). It then compares the result with the present state (`effects`, `drain`).

mod drain;
mod effects;
mod nodes;
#[cfg(test)]
mod tests;
mod trial;

pub use drain::add as add_tasks;
pub use effects::add as add_effects;
