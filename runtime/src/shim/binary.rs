//! Creates and starts containers with the commands of an OCI runtime such as runc or crun, from the same bundle.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;

use super::embedded::Stdio;
use super::executor::classify;
use super::{Failure, ParentStdio, Started, console, now_ns, save_init};
use crate::cgroup::Hierarchies;
use crate::state::{Order, StateDir};
use crate::sys;

/// Runs `create` and `start`. The container's first process becomes a child of this process, which is a subreaper.
pub(super) fn start(
    dir: &StateDir,
    order: &Order,
    hierarchies: &Hierarchies,
    program: &Path,
) -> Result<Started, Failure> {
    // With both cgroup versions, enter the container's cgroup of version 2, so that all child processes start in it.
    // This process leaves it again before it becomes the reaper.
    let home =
        hierarchies.enter_unified(&order.cgroup).map_err(|e| Failure::of("cannot enter the container's cgroup", &e))?;
    let started = create_and_start(dir, order, hierarchies, program);
    if let Some(home) = home {
        fs::write(home.join("cgroup.procs"), "0")
            .map_err(|e| Failure::of("cannot leave the container's cgroup", &e))?;
    }
    started
}

fn create_and_start(
    dir: &StateDir,
    order: &Order,
    hierarchies: &Hierarchies,
    program: &Path,
) -> Result<Started, Failure> {
    let plan = &order.plan;
    let pid_file = order.run_dir.join("pid");
    let pipes = Stdio::new(plan.open_stdin && !plan.tty)?;
    let console = if plan.tty { Some(console::Listener::bind(order.run_dir.join("console"))?) } else { None };
    let mut create = command(order, program);
    create.arg("create").arg("--bundle").arg(dir.join("bundle")).arg("--pid-file").arg(&pid_file);
    let Stdio { input, output, errors, child_input, child_output, child_errors } = pipes;
    if let Some(console) = &console {
        create.arg("--console-socket").arg(console.path());
    }
    create.arg(&plan.id).stdin(child_input).stdout(child_output).stderr(child_errors);
    run(create, dir, "create")?;
    let pid: u32 = fs::read_to_string(&pid_file)?
        .trim()
        .parse()
        .map_err(|_| Failure::other(format!("{} does not contain a pid", pid_file.display())))?;
    let stdio = match console {
        Some(console) => ParentStdio { output: console.accept_sized(plan.host.window)?, errors: None, input: None },
        None => ParentStdio {
            output: File::from(OwnedFd::from(output)),
            errors: Some(File::from(OwnedFd::from(errors))),
            input: input.map(|input| File::from(OwnedFd::from(input))),
        },
    };
    hierarchies.limit_rest(&order.cgroup, plan).map_err(Failure::other)?;
    let started_at_ns = now_ns();
    save_init(dir, pid, started_at_ns)?;
    let mut start = command(order, program);
    start.arg("start").arg(&plan.id).stdin(std::process::Stdio::null());
    run(start, dir, "start")?;
    Ok(Started { pid, started_at_ns, stdio })
}

/// Returns the runtime's command with the options that all subcommands need. Its messages go to a file, because the
/// standard streams belong to the container.
pub(super) fn command(order: &Order, program: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .arg("--root")
        .arg(&order.run_dir)
        .arg("--log")
        .arg(order.run_dir.join("log"))
        .args(["--log-format", "json"]);
    sys::with_default_signals(&mut command);
    command
}

fn run(mut command: Command, dir: &StateDir, verb: &str) -> Result<(), Failure> {
    let order = dir.order()?;
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.status().map_err(|e| Failure::of(&format!("cannot run {program}"), &e))?;
    if status.success() {
        return Ok(());
    }
    let said = last_message(&order.run_dir.join("log")).unwrap_or_else(|_| status.to_string());
    Err(classify(format!("{program} {verb}: {said}")))
}

/// Returns the last message in a log of JSON lines.
pub(super) fn last_message(log: &Path) -> io::Result<String> {
    let text = crate::proc::text(log)?;
    let last = text.lines().last().ok_or(io::ErrorKind::UnexpectedEof)?;
    let line: serde_json::Value = serde_json::from_str(last)?;
    Ok(line["msg"].as_str().unwrap_or(last).to_owned())
}
