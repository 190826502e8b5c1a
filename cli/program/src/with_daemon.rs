//! The program with the daemon and its processes.

use std::ffi::OsString;
use std::process::ExitCode;

use rswarm_cli::Daemon;

const DAEMON: Daemon =
    Daemon { run: rswarm_node::run_daemon, convert_docker_settings: rswarm_node::convert_docker_settings };

pub fn run(line: Vec<OsString>) -> ExitCode {
    start_process(&line).unwrap_or_else(|| rswarm_cli::run(line, &DAEMON))
}

/// Prepares this process. If the daemon has started it for one of its parts, runs that part and returns its exit code.
fn start_process(line: &[OsString]) -> Option<ExitCode> {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static")
        && let Err(error) = rswarm_runtime::use_built_in_lookups()
    {
        eprintln!("error: cannot set up name resolution: {error}");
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
