//! The program with the daemon.

mod docker_settings;
pub mod folders;
mod links;

use std::process::ExitCode;

pub use docker_settings::import as import_settings;
pub use links::remove_links;
use rswarm_options::Converted;
pub use rswarm_options::DaemonOptions as Options;

pub const IS_INCLUDED: bool = true;
/// The text of `--version`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The help for `--program`.
pub const PROGRAM_HELP: &str =
    "Program to install on hosts with its processor; can be repeated [default: this program]";

/// The daemon's own functions. The program passes them in, so that this crate does not wait for the daemon to compile.
pub struct Daemon {
    pub run: fn(Options) -> ExitCode,
    /// Takes the content of Docker's `daemon.json` and of `config.toml`, and fails if the latter is not valid.
    pub convert_docker_settings: fn(&DockerSettings, &str) -> Result<Converted, String>,
}

type DockerSettings = serde_json::Map<String, serde_json::Value>;

/// Runs `rswarm daemon`.
pub fn run(daemon: &Daemon, options: Options) -> ExitCode {
    (daemon.run)(options)
}
