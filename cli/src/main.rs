//! `rswarm`: the daemon, and the command line that talks to it.

use std::ffi::OsString;
use std::process::ExitCode;

use args::Command;
use rswarm_client::visible;
use rswarm_docker_api::{docker_json, json, trust, view};

mod args;
mod browser;
mod builder;
mod client;
mod commands;
mod complete;
mod config;
mod confirm;
mod credential_helper;
mod enter;
mod errors;
mod files;
mod filter;
mod host;
mod https;
mod human;
mod inspect;
mod install;
mod listing;
mod logs;
mod output;
mod patience;
mod platform;
mod progress;
mod project_files;
mod render;
mod sealed;
mod secret;
mod specs;
mod table;
mod template;
mod token;
mod volume_wait;
mod wait;

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static")
        && let Err(error) = rswarm_runtime::use_built_in_lookups()
    {
        output::note(&errors::Error::Failed(format!("cannot set up name resolution: {error}")).report());
        return ExitCode::FAILURE;
    }
    let line: Vec<OsString> = std::env::args_os().collect();
    // The daemon starts this program as `rswarm shim`, `rswarm copier`, `rswarm netd`, `rswarm edge --run-dir` and
    // `rswarm dashboard --run-dir`. They fork or give up rights, so they must start before any other thread exists.
    match line.get(1).and_then(|word| word.to_str()) {
        Some("shim") => return rswarm_runtime::shim_main(line.get(2..).unwrap_or_default()),
        Some("copier") if line.len() == 2 => return rswarm_copier::main(),
        Some("netd") => return rswarm_netd::main(line.get(2..).unwrap_or_default()),
        Some("host-step") => return rswarm_node::run_host_step(line.get(2..).unwrap_or_default()),
        Some("tied") => return rswarm_runtime::tied_main(line.get(2..).unwrap_or_default()),
        Some("edge") if line.get(2).is_some_and(|word| word == "--run-dir") => return rswarm_edge::main(&line[3..]),
        Some("dashboard") if line.get(2).is_some_and(|word| word == "--run-dir") => {
            return rswarm_node::run_dashboard(&line[3..]);
        }
        _ => {}
    }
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
    if let Command::Daemon(daemon) = cli.command {
        return rswarm_node::run_daemon(*daemon);
    }
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(&error.report());
            error.exit_code()
        }
    }
}

fn run(cli: args::Cli) -> errors::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| errors::Error::Failed(format!("the operating system gives no event queue: {e}")))?;
    let result = runtime.block_on(patience::during(commands::run(cli)));
    // Do not wait for a thread that is still reading standard input.
    runtime.shutdown_background();
    result
}
