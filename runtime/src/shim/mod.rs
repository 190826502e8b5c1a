//! `rswarm shim`: the single-threaded process between the daemon and a container.
//!
//! The shim prepares the root file system in its own mount namespace, creates and starts the container, reports this on
//! its standard output, and becomes the reaper.
//!
//! It must be called before the program has a second thread. Otherwise, the container's process, which is a copy of
//! the shim, could wait forever for a lock.

mod attach;
mod attributes;
mod binary;
mod bundle;
mod child;
mod console;
mod detached;
mod embedded;
mod exec;
mod executor;
mod files;
mod hooks;
mod line;
mod mount_options;
mod namespaces;
mod others;
mod port;
mod prepare;
mod pump;
mod reap;
mod remap;
mod rootfs;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::fs::Mode;
use serde::{Deserialize, Serialize};

pub(crate) use self::attributes::apart;
pub(crate) use self::hooks::{POSTSTOP, run_poststop};
use crate::cgroup::Hierarchies;
use crate::state::{Backend, ProcessId, StateDir};

/// The umask 0022, with which every process of a container starts, as in Docker.
const UMASK: Mode = Mode::WGRP.union(Mode::WOTH);

/// A report from the shim to the daemon, as one JSON document per line. Only the last one counts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Started { pid: u32, started_at_ns: u64 },
    Failed(Failure),
}

/// The reason why a container or an additional process could not be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub kind: FailureKind,
    pub text: String,
}

/// Types of failures that Docker distinguishes by exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FailureKind {
    /// Exit code 127.
    NotFound,
    /// Exit code 126.
    NotExecutable,
    /// The container is not running. The text contains its id.
    NotRunning,
    Other,
}

impl Failure {
    pub fn other(text: impl Into<String>) -> Self {
        Self { kind: FailureKind::Other, text: text.into() }
    }

    /// Combines an error with all of its causes, but leaves out a cause whose text is already included.
    pub fn of(context: &str, error: &dyn std::error::Error) -> Self {
        let mut text = context.to_owned();
        let mut next = Some(error);
        while let Some(error) = next {
            let level = error.to_string();
            if !text.ends_with(&level) {
                text.push_str(": ");
                text.push_str(level.trim_end_matches('\0'));
            }
            next = error.source();
        }
        Self::other(text)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::other(error.to_string())
    }
}

/// The entry point of `rswarm shim STATE_DIR`, of `rswarm shim enter STATE_DIR` and of the watchdogs. `args` contains
/// the arguments after `shim`.
///
/// Call this first in `main`, because the process must have only one thread.
pub fn shim_main(args: &[OsString]) -> ExitCode {
    match args {
        [dir] => {
            let failure = match run(&StateDir(PathBuf::from(dir))) {
                Ok(never) => match never {},
                Err(failure) => failure,
            };
            report(&Report::Failed(failure));
            ExitCode::FAILURE
        }
        [verb, dir] if verb == "enter" => exec::enter_main(&StateDir(PathBuf::from(dir))),
        [verb, rest @ ..] if verb == "thaw" || verb == "fence" => crate::watchdog::main(&verb.to_string_lossy(), rest),
        _ => {
            let _ = writeln!(io::stderr(), "usage: shim STATE_DIR | shim enter STATE_DIR");
            ExitCode::from(64)
        }
    }
}

/// Sends a report to the daemon. Errors are ignored, because the container also runs without the daemon.
fn report(report: &Report) {
    let mut line = serde_json::to_vec(report).unwrap_or_default();
    line.push(b'\n');
    let mut stdout = io::stdout();
    let _ = stdout.write_all(&line).and_then(|()| stdout.flush());
}

/// Reads a container's order, and adds the variables that the disk must not have.
fn order_with_secrets(dir: &StateDir) -> Result<crate::state::Order, Failure> {
    let mut order = dir.order().map_err(|e| Failure::of("cannot read the container's plan", &e))?;
    let Some(path) = &order.plan.host.secret_env else { return Ok(order) };
    let secrets = std::fs::read(path).and_then(|text| Ok(serde_json::from_slice::<Vec<String>>(&text)?));
    let secrets = secrets.map_err(|e| Failure::of("cannot read the secret variables", &e))?;
    let names = std::collections::HashSet::<_>::from_iter(secrets.iter().map(|own| own.split('=').next()));
    order.plan.env.retain(|own| !names.contains(&own.split('=').next()));
    order.plan.env.extend(secrets);
    Ok(order)
}

fn run(dir: &StateDir) -> Result<std::convert::Infallible, Failure> {
    // This would fail if the process were a group leader, but a child of the daemon never is.
    rustix::process::setsid().map_err(io::Error::from)?;
    rustix::process::umask(UMASK);
    let lock = dir.lock().map_err(|e| Failure::other(format!("another shim has this container's lock: {e}")))?;
    let order = order_with_secrets(dir)?;
    ProcessId::of(std::process::id()).and_then(|me| me.save(&dir.join("shim")))?;
    // This process adopts the container's orphans, and the first process that an OCI runtime leaves behind.
    rustix::process::set_child_subreaper(rustix::process::Pid::from_raw(1)).map_err(io::Error::from)?;
    let reaper = reap::Reaper::load()?;

    let prepared = prepare::prepare(dir, &order)?;
    let hierarchies = Hierarchies::of_this_machine()?;
    hierarchies.make(&order.cgroup).map_err(|e| Failure::of("cannot create the container's cgroup", &e))?;
    hooks::Hooks { dir, plan: &order.plan, config: &prepared.config }.save_poststop()?;
    let started = match &order.backend {
        Backend::Embedded => embedded::start(dir, &order, &hierarchies, &prepared),
        Backend::Oci(program) => binary::start(dir, &order, &hierarchies, program),
    }?;
    report(&Report::Started { pid: started.pid, started_at_ns: started.started_at_ns });
    Err(reaper.become_it(dir, &order, started, lock))
}

/// A running container, and the ends of its streams that the reaper takes over.
struct Started {
    pid: u32,
    started_at_ns: u64,
    stdio: ParentStdio,
}

/// The shim's ends of the container's standard streams.
struct ParentStdio {
    output: File,
    /// `None` if the container has a terminal.
    errors: Option<File>,
    /// Write end of stdin, which stays open with `open_stdin`.
    input: Option<File>,
}

/// Returns the current time in nanoseconds since 1970.
fn now_ns() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

/// Records the container's first process and its start time for the daemon.
fn save_init(dir: &StateDir, pid: u32, started_at_ns: u64) -> io::Result<()> {
    ProcessId::of(pid)?.save(&dir.join("init"))?;
    crate::state::write_whole(&dir.join("started"), started_at_ns.to_string().as_bytes())
}
