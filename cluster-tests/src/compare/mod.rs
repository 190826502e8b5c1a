//! Plays one shell script on Docker with the stock Compose and on rswarm, and compares facts after each line.
//! `docs/internals/reliability.md` describes the method.
//!
//! To cover another command, add an action to a theme in `plan.rs`. A difference fails the script unless `excuses.rs`
//! has an entry for it.

mod engine;
pub mod excuses;
mod facts;
mod file;
mod plan;
mod play;
mod registry;
mod script;

pub use engine::Dockerd;
pub use plan::Plan;
pub use play::{Failure, Played, play};
pub use script::{Script, Variant, previous_program};
