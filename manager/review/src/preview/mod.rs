//! Previews: what a deploy, an update, a drain or the loss of nodes would do with tasks.
//!
//! A preview runs the real reconcilers and the real scheduler on a copy of the state (`trial`), with nodes on which
//! everything succeeds (`nodes`). It then compares the result with the present state (`effects`, `drain`, `loss`).

mod drain;
mod effects;
mod loss;
mod nodes;
#[cfg(test)]
mod tests;
mod trial;

pub use drain::add as add_tasks;
pub use effects::add as add_effects;
pub use loss::plan as plan_loss;
