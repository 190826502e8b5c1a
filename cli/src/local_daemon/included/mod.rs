//! The program with the daemon.

mod docker_settings;
pub mod folders;
mod links;

use std::ffi::OsString;
use std::process::ExitCode;

pub use docker_settings::import as import_settings;
pub use links::remove_links;
pub use rswarm_node::{DaemonOptions as Options, run_daemon as run};

use crate::errors::Error;

pub const IS_INCLUDED: bool = true;
/// The text of `--version`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The help for `--program`.
pub const PROGRAM_HELP: &str =
    "Program to install on hosts with its processor; can be repeated [default: this program]";

/// Prepares this process. If the daemon has started it for one of its parts, runs that part and returns its exit code.
pub fn start_process(line: &[OsString]) -> Option<ExitCode> {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static")
        && let Err(error) = rswarm_runtime::use_built_in_lookups()
    {
        crate::output::note(&Error::Failed(format!("cannot set up name resolution: {error}")).report());
        return Some(ExitCode::FAILURE);
    }
    // The daemon starts this program as `rswarm shim`, `rswarm copier`, `rswarm netd`, `rswarm edge --run-dir` and
    // `rswarm dashboard --run-dir`. They fork or give up rights, so they must start before any other thread exists.
    Some(match line.get(1).and_then(|word| word.to_str()) {
        Some("shim") => rswarm_runtime::shim_main(line.get(2..).unwrap_or_default()),
        Some("copier") if line.len() == 2 => rswarm_copier::main(),
        Some("netd") => rswarm_netd::main(line.get(2..).unwrap_or_default()),
        Some("host-step") => rswarm_node::run_host_step(line.get(2..).unwrap_or_default()),
        Some("tied") => rswarm_runtime::tied_main(line.get(2..).unwrap_or_default()),
        Some("edge") if line.get(2).is_some_and(|word| word == "--run-dir") => rswarm_edge::main(&line[3..]),
        Some("dashboard") if line.get(2).is_some_and(|word| word == "--run-dir") => {
            rswarm_node::run_dashboard(&line[3..])
        }
        _ => return None,
    })
}
