//! A random administrator, who types commands while tasks write numbered rows. `docs/internals/reliability.md` has the
//! promises.
//!
//! The checks know only what the user typed and was told, and what the tasks themselves report. To cover a new feature,
//! add an [`Action`], turn it into commands in `play.rs`, and teach both stages any new [`Command`].

mod command;
mod file;
mod lab;
mod play;
mod rows;
mod script;

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use command::Command;
pub use file::{FOLDER, File, Protection, STACK};
pub use lab::in_lab;
pub use play::{Played, play};
pub use rows::{Rows, Writer};
pub use script::{Action, Script, Step};

/// The cluster in which a script plays: the simulator or the lab.
#[async_trait::async_trait(?Send)]
pub trait Stage {
    /// Types a command. Returns what it printed, as an error if it failed.
    async fn run(&self, command: &Command, is_deployer: bool) -> Result<String, String>;

    /// Returns the names of the hosts, managers first. The last one is not in the cluster at the start.
    fn hosts(&self) -> Vec<String>;

    /// Returns the problems that `status` reports.
    async fn problems(&self) -> Vec<String>;

    /// Returns the services and running containers that exist.
    async fn leftovers(&self) -> Vec<String>;

    async fn sleep(&self, time: Duration);

    /// Returns the place to which tasks report.
    fn rows(&self) -> &Arc<Mutex<Rows>>;
}
