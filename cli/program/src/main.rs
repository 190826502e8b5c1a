//! `rswarm`: joins the daemon and the command line that talks to it.

use std::process::ExitCode;

#[cfg(all(feature = "daemon", target_os = "linux"))]
mod with_daemon;

#[cfg(all(feature = "daemon", target_os = "linux"))]
fn main() -> ExitCode {
    with_daemon::run(rswarm_cli::arguments())
}

#[cfg(not(all(feature = "daemon", target_os = "linux")))]
fn main() -> ExitCode {
    rswarm_cli::run(rswarm_cli::arguments(), &rswarm_cli::Daemon)
}
