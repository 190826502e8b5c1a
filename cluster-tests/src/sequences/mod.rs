//! A random administrator, who types commands while tasks write numbered rows. `docs/internals/reliability.md` has the
//! promises.
//!
//! The checks know only what the user typed and was told, and what the tasks themselves report. To cover a new feature,
//! add an [`Action`] to a theme in `script.rs`, turn it into commands in `play/`, and teach both stages any new
//! [`Command`]. If the command may lose rows, it needs a permit from `permits.rs`.

mod command;
mod failure;
mod file;
mod lab;
mod permits;
mod play;
mod rows;
mod script;
pub mod tags;

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use command::{Command, Deploy, Typed, Way};
pub use failure::Failure;
pub use file::{FOLDER, File, Image, LOCALTIME, Place, Project, Protection, STACK, Store, TARGET};
pub use lab::in_lab;
pub use play::{Played, play};
pub use rows::{Rows, Writer};
pub use script::{Action, Script, Step};

/// A problem that `doctor` reports.
#[derive(Clone, Debug)]
pub struct Finding {
    pub code: String,
    pub problem: String,
    pub advice: String,
}

/// The cluster in which a script plays: the simulator or the lab.
#[async_trait::async_trait(?Send)]
pub trait Stage {
    /// Types a command. Returns what it printed, as an error if it failed.
    async fn run(&self, typed: &Typed) -> Result<String, String>;

    /// Returns the names of the hosts, managers first. The first one has the projects' folders. The last one is not in
    /// the cluster at the start.
    fn hosts(&self) -> Vec<String>;

    /// Returns the problems that `status` reports.
    async fn problems(&self) -> Vec<String>;

    /// Returns the findings about services and volumes.
    async fn findings(&self) -> Vec<Finding>;

    /// Returns the output of `service ps --explain`.
    async fn explain(&self, service: &str) -> String;

    /// Returns the services and running containers that exist.
    async fn leftovers(&self) -> Vec<String>;

    async fn sleep(&self, time: Duration);

    /// Returns the place to which tasks report.
    fn rows(&self) -> &Arc<Mutex<Rows>>;
}
