//! The Dockerfile language: turns a Dockerfile into the plan of a build, as BuildKit understands it. Does no I/O.
//!
//! A Dockerfile passes through these modules in order:
//!
//! 1. `lines` joins continued lines and collects directives and heredocs.
//! 2. `command` parses each instruction, with its variables still in it.
//! 3. `stages` finds the stages and images that the target needs.
//! 4. `planner` follows each stage, expands variables, and records steps, config and history.

mod changes;
mod checks;
mod chmod;
mod command;
mod copy;
mod expand;
mod git_url;
mod glob;
pub mod limits;
mod lines;
mod names;
mod patterns;
mod plan;
mod planner;
mod run;
mod setting;
mod stages;
mod words;

#[cfg(test)]
mod tests;

pub use changes::{ChangeError, apply_changes};
pub use chmod::Chmod;
pub use git_url::GitUrl;
pub use glob::{has_wildcards, matches_name};
pub use lines::with_line_feeds;
pub use patterns::Patterns;
pub use plan::*;
pub use planner::plan;
