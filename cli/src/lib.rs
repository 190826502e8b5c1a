//! The command line. The program in `cli/program/` adds the daemon.

use std::ffi::OsString;
use std::process::ExitCode;

use args::{Command, Lazy};
pub use local_daemon::Daemon;
use rswarm_client::visible;
use rswarm_docker_api::{docker_json, json, trust, view};
pub use sealed::open as open_backup;

mod args;
mod browser;
mod builder;
mod client;
mod commands;
mod complete;
mod config;
mod confirm;
mod credential_helper;
mod docker_context;
mod enter;
mod errors;
#[cfg(test)]
mod every_field;
mod failure;
mod files;
mod filter;
mod host;
mod https;
mod human;
mod inspect;
mod install;
mod listing;
mod local_daemon;
mod logs;
mod output;
mod patience;
mod platform;
mod progress;
mod questions;
mod render;
mod sealed;
mod secret;
mod specs;
mod table;
mod template;
mod token;
mod volume_wait;
mod wait;
mod watch;

/// Returns the arguments of this process. A link with Compose's name stands for `rswarm compose`.
pub fn arguments() -> Vec<OsString> {
    args::compose::with_command(std::env::args_os().collect())
}

/// Runs a command line, and prints its errors.
pub fn run(line: Vec<OsString>, daemon: &Daemon) -> ExitCode {
    complete::answer();
    let cli = match args::parse(line) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version are normal output. It is not an error if the reader closes it early.
            let text = |is_coloured| args::help::shown(&error.render(), is_coloured);
            match error.use_stderr() {
                true => output::note(&errors::shortened(&args::mistake::brief(&text(false)))),
                false => drop(output::out(&text(output::is_coloured()))),
            }
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    if let Command::Daemon(Lazy(options)) = cli.command {
        return local_daemon::run(daemon, *options);
    }
    match run_command(cli, daemon) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(&error.report());
            error.exit_code()
        }
    }
}

fn run_command(cli: args::Cli, daemon: &Daemon) -> errors::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| errors::Error::Failed(format!("the operating system gives no event queue: {e}")))?;
    let result = runtime.block_on(patience::during(commands::run(cli, daemon)));
    // Do not wait for a thread that is still reading standard input.
    runtime.shutdown_background();
    result
}
